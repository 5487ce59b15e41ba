//! Publish and subscribe, with typed messages.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use kv_store::collections::{AsElement, Codec, ElementError, Planner, Runner, Step};
use kv_store::journal::Message;
use kv_store::{Op, Outcome};
use thiserror::Error;
use tokio::sync::watch;

use super::{Feed, FeedItem, ReplicatedStore};

/// A Pub/Sub channel of the store `S`. Messages go through the log, so all subscribers get them in
/// one order, and a change of leader loses none. They are not stored: use a
/// [`Stream`](crate::collections::Stream) for readers that may be away.
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// let news = store.channel("news").with(collections::Codec::<String>::text());
/// let mut subscription = news.subscribe();
/// news.publish("hello").await?;
/// assert_eq!(subscription.next().await.expect("the node runs")?, "hello");
#[doc = include_str!("../doc/store_end.md")]
/// ```
pub struct Channel<S, T = Bytes> {
    pub(crate) store: S,
    name: Bytes,
    codec: Codec<T>,
}

impl<S> Channel<S> {
    pub(crate) fn new(store: S, name: &[u8]) -> Self {
        Channel { store, name: Bytes::copy_from_slice(name), codec: Codec::bytes() }
    }
}

impl<S, T> Channel<S, T> {
    /// The same channel, with messages of another type.
    pub fn with<U>(self, codec: Codec<U>) -> Channel<S, U> {
        Channel { store: self.store, name: self.name, codec }
    }

    /// The same channel, but `publish` returns a [`Step`] for a transaction.
    pub fn plan(&self) -> Channel<Planner, T> {
        Channel { store: Planner, name: self.name.clone(), codec: self.codec }
    }

    pub(crate) fn subscribe_on(&self, store: &ReplicatedStore) -> Subscription<T> {
        let feed = store.feed_of_channel(self.name.clone());
        let stopped = store.inner.shared.stopped.subscribe();
        Subscription { feed, ready: VecDeque::new(), codec: self.codec, stopped }
    }
}

impl<S: Runner, T> Channel<S, T> {
    /// Sends a message to the subscribers on all nodes.
    pub fn publish(&self, message: &(impl AsElement<T> + ?Sized)) -> S::Output<()> {
        let read = |outcome: Outcome| if outcome == Outcome::Done { Ok(()) } else { Err(outcome.into()) };
        let step =
            |text: Vec<u8>| Step::new(&Op::Publish { channel: &self.name, text: &text, is_sharded: false }, read);
        self.store.run_step(self.codec.encode(message).map_err(Into::into).and_then(step))
    }
}

impl<T> Channel<ReplicatedStore, T> {
    /// Receives every message that is published after this call. On a node that lags, the first
    /// ones may be older.
    pub fn subscribe(&self) -> Subscription<T> {
        self.subscribe_on(&self.store)
    }
}

impl<S: Clone, T> Clone for Channel<S, T> {
    fn clone(&self) -> Self {
        Channel { store: self.store.clone(), name: self.name.clone(), codec: self.codec }
    }
}

impl<S, T> fmt::Debug for Channel<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The messages of a [`Channel`]. Up to 256 MiB of them wait to be read.
#[derive(Debug)]
pub struct Subscription<T = Bytes> {
    feed: Feed,
    ready: VecDeque<FeedItem>,
    codec: Codec<T>,
    stopped: watch::Receiver<Option<String>>,
}

/// Why a [`Subscription`] has no message at some place. It goes on after either.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The subscription was not read in time, or the node has caught up from a checkpoint.
    #[error("messages may have been lost: they were not read in time, or this node was far behind")]
    Gap,
    /// A message is not of the type.
    #[error(transparent)]
    Element(#[from] ElementError),
}

impl<T> Subscription<T> {
    /// Waits for the next message. Returns `None` when the node has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, MessageError>> {
        loop {
            match self.ready.pop_front() {
                Some(FeedItem::Message(Message::Published { text, .. })) => {
                    return Some(self.codec.decode(&text).map_err(Into::into));
                }
                Some(_) => return Some(Err(MessageError::Gap)),
                None => tokio::select! {
                    biased;
                    () = self.feed.ready() => self.ready = self.feed.take().into(),
                    _ = self.stopped.wait_for(Option::is_some) => return None,
                },
            }
        }
    }
}
