//! The flags: in the store, and in a copy in memory that a watch keeps up to date. So a request
//! never waits for a flag.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use kv_repl::changes::Watch;
use kv_repl::types::Index;
use kv_repl::{ReplicatedStore, StoreError};

const PREFIX: &str = "flag:";

#[derive(Clone)]
pub(crate) struct Flags {
    store: ReplicatedStore,
    copy: Arc<RwLock<BTreeMap<String, String>>>,
}

/// Flags that have changed, or all of them.
pub(crate) struct News {
    /// To continue later, start after it.
    pub(crate) index: Index,
    pub(crate) are_all: bool,
    /// A flag that was removed has an empty value.
    pub(crate) flags: Vec<(String, String)>,
}

/// Where a stream of news is.
enum Position {
    Start,
    Next(Box<Watch>),
}

fn name(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[PREFIX.len()..]).into_owned()
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

impl Flags {
    pub(crate) fn new(store: ReplicatedStore) -> Flags {
        Flags { store, copy: Arc::default() }
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.copy.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    pub(crate) async fn set(&self, name: &str, value: &str) -> Result<(), StoreError> {
        self.store.put(format!("{PREFIX}{name}").as_bytes(), value.as_bytes()).await
    }

    /// Keeps the copy up to date until the node stops.
    pub(crate) async fn follow(self) {
        let mut all_news = std::pin::pin!(self.news(None));
        while let Some(news) = all_news.next().await {
            let mut copy = self.copy.write().unwrap_or_else(PoisonError::into_inner);
            if news.are_all {
                copy.clear();
            }
            copy.extend(news.flags);
            copy.retain(|_, value| !value.is_empty());
        }
    }

    /// The changes after the entry `last`, as they happen. If there is none, or this node no longer
    /// has all changes after it, all flags come first. Ends with the node.
    pub(crate) fn news(&self, last: Option<Index>) -> impl Stream<Item = News> + use<> {
        let watch = |last| Position::Next(Box::new(self.store.watch_prefix(PREFIX.as_bytes()).after(last)));
        let begin = last.map_or(Position::Start, watch);
        stream::unfold((self.store.clone(), begin), |(store, position)| async move {
            if let Position::Next(mut watch) = position {
                match watch.next().await? {
                    Ok(update) => {
                        let change = |pair: Option<kv_repl::StoredValue>| {
                            pair.map_or_else(String::new, |pair| text(&pair.value))
                        };
                        let flags = update.changes.into_iter().map(|one| (name(&one.key), change(one.new))).collect();
                        let news = News { index: update.index, are_all: false, flags };
                        return Some((news, (store, Position::Next(watch))));
                    }
                    Err(_gone) => {}
                }
            }
            let watch = store.watch_prefix(PREFIX.as_bytes());
            // A node that has just been started may have no data yet. It fails when the node has
            // stopped.
            store.wait_ready(Duration::MAX).await.ok()?;
            // The watch begins before this state, so no change is missing between them.
            let (view, index) = store.local(|machine, applied| (machine.view(), applied));
            let flags = view.prefix(PREFIX.as_bytes()).map(|(key, pair)| (name(key), text(pair.value))).collect();
            let news = News { index, are_all: true, flags };
            Some((news, (store, Position::Next(Box::new(watch.after(index))))))
        })
    }
}
