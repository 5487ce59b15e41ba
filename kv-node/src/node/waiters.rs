//! The clients of this node that wait for elements, in one queue for each key.
//!
//! Only the first of a queue follows its key. When the key has more elements than others of this
//! node are about to take, it claims some and leaves the queue. So one element wakes one client,
//! and many elements are popped in one batch.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kv_store::{Kind, ListRef, SortedSetRef, Space};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Node;

/// How often a key is looked at if the backend has no events.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a client waits for.
pub(crate) struct Wanted {
    pub(crate) space: Space,
    pub(crate) keys: Vec<Bytes>,
    /// A list or a sorted set.
    pub(crate) kind: Kind,
    /// Most elements that it takes.
    pub(crate) count: u64,
}

/// Clients that wait for another type must not hold up a queue.
type Name = (Space, Bytes, Kind);

#[derive(Clone, Default)]
pub(crate) struct Waiters(Arc<Mutex<HashMap<Name, Arc<Queue>>>>);

#[derive(Default)]
struct Queue {
    /// The first client holds it. It is granted in the order of arrival.
    head: tokio::sync::Mutex<()>,
    /// How many elements are claimed.
    claimed: AtomicU64,
    released: Notify,
}

/// A share of a queue, and the elements that a client is about to take.
pub(crate) struct Claim {
    waiters: Waiters,
    name: Name,
    /// Only `None` while it is dropped.
    queue: Option<Arc<Queue>>,
    count: u64,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut queues = self.waiters.0.lock();
        let Some(queue) = self.queue.take() else { return };
        if self.count > 0 {
            queue.claimed.fetch_sub(self.count, SeqCst);
            queue.released.notify_one();
        }
        if Arc::strong_count(&queue) == 2 {
            queues.remove(&self.name);
        }
    }
}

impl Wanted {
    /// The type of the first key that is present on this node.
    pub(crate) fn first_kind(&self, node: &Node) -> Option<Kind> {
        let mut kind = None;
        node.backend.read(&mut |state| {
            kind = self.keys.iter().find_map(|key| state.get_in(self.space, key)).map(|pair| pair.kind())
        });
        kind
    }

    fn len_of(&self, node: &Node, key: &[u8]) -> u64 {
        let mut len = 0;
        node.backend.read(&mut |state| {
            let pair = state.get_in(self.space, key).filter(|pair| pair.kind() == self.kind);
            len = ListRef::of(pair).map(ListRef::len).or(SortedSetRef::of(pair).map(SortedSetRef::len)).unwrap_or(0);
        });
        len
    }
}

impl Node {
    /// Waits until one of the keys has elements for this client. Cancel safe.
    pub(crate) async fn wait_for_turn(&self, wanted: &Wanted) -> Claim {
        let mut turns: FuturesUnordered<_> = wanted.keys.iter().map(|key| self.turn_at(wanted, key)).collect();
        turns.next().await.expect("a pop has a key")
    }

    async fn turn_at(&self, wanted: &Wanted, key: &Bytes) -> Claim {
        let (waiters, name) = (self.waiters.clone(), (wanted.space, key.clone(), wanted.kind));
        let queue = Some(Arc::clone(waiters.0.lock().entry(name.clone()).or_default()));
        let mut claim = Claim { waiters, name, queue, count: 0 };
        let queue = claim.queue.as_deref().expect("it is not dropped");
        let head = queue.head.lock().await;
        let free = || {
            // In this order, a pop that ends in between is never counted as free.
            let claimed = queue.claimed.load(SeqCst);
            wanted.len_of(self, key).saturating_sub(claimed)
        };
        let mut count = free();
        if count == 0 {
            let mut tracker = self.store().map(|store| store.track_key(wanted.space, key));
            // The tracker misses what was written before it began.
            count = free();
            while count == 0 {
                let written = async {
                    match &mut tracker {
                        Some(tracker) => tracker.written().await,
                        None => sleep(POLL_INTERVAL).await,
                    }
                };
                tokio::select! {
                    () = written => {}
                    () = queue.released.notified() => {}
                }
                count = free();
            }
        }
        queue.claimed.fetch_add(count.min(wanted.count), SeqCst);
        drop(head);
        claim.count = count.min(wanted.count);
        claim
    }
}
