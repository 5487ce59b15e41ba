//! The clients that wait for elements, in one queue for each key.
//!
//! Only the first of a node's queue follows its key. It goes on when the key has more elements than
//! are due to others: those of this node that are about to take some, and those of
//! [other nodes](crate::clients::presence) that have waited for longer. So one element
//! wakes one client, and many elements are popped in one batch.
//!
//! The order between nodes is only a hint. The log decides who gets an element.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kv_node_util::test_times::time_for_tests;
use kv_repl::changes::KeyTracker;
use kv_store::values::list::ListRef;
use kv_store::values::sorted_set::SortedSetRef;
use kv_store::values::stream::StreamRef;
use kv_store::{Kind, Space, StoredValueRef};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::clients::presence::{Presence, Present};
use crate::replication::Replication;

/// How often a key is looked at if the backend has no events.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long elements are left to the clients of other nodes.
static DEFERRAL_MAX: LazyLock<Duration> =
    LazyLock::new(|| time_for_tests("KV_TEST_DEFERRAL_MS").unwrap_or(Duration::from_millis(50)));
/// The first byte of the topics of waiters.
const TOPIC: u8 = b'w';

/// What a client waits for.
pub(crate) struct Wanted {
    pub(crate) space: Space,
    pub(crate) keys: Vec<Bytes>,
    /// A list, a sorted set or a stream.
    pub(crate) kind: Kind,
    /// The consumer group of a stream.
    pub(crate) group: Bytes,
    /// Most elements that it takes.
    pub(crate) count: u64,
    /// For a consumer that also takes pending entries: how long they must have been idle.
    pub(crate) claims_idle_ms: Option<u64>,
}

/// The queues of this node. Clients that wait for another type or group have another queue.
pub(crate) struct Waiters {
    replication: Arc<Replication>,
    presence: Presence,
    queues: Mutex<Queues>,
}

impl Waiters {
    pub(crate) fn new(replication: Arc<Replication>, presence: Presence) -> Waiters {
        Waiters { replication, presence, queues: Mutex::default() }
    }
}

#[derive(Default)]
struct Queues {
    by_name: HashMap<Bytes, Queue>,
    places_count: u64,
}

#[derive(Default)]
struct Queue {
    /// The clients in the order of their arrival, without those that hold a claim.
    waiting: BTreeMap<u64, Arc<Notify>>,
    /// How many elements are claimed.
    claimed: u64,
}

/// The place of a client in the queues of its keys. It keeps it if another client was faster.
pub(crate) struct QueuePosition<'a> {
    waiters: &'a Waiters,
    wanted: &'a Wanted,
    number: u64,
    /// When it has begun to wait, by the replicated clock.
    since_ms: u64,
    /// The queue of each key. A client that need not wait hashes few of these names.
    names: Vec<OnceLock<Bytes>>,
    shown: Vec<Present>,
}

/// A client is in a queue, or has claimed so many of its elements.
pub(crate) struct Claim<'a> {
    waiters: &'a Waiters,
    name: &'a Bytes,
    number: u64,
    count: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let queues = &mut self.waiters.queues.lock().by_name;
        let queue = queues.get_mut(self.name).expect("a queue stays while it is used");
        queue.claimed -= self.count;
        queue.leave(self.number);
        if queue.waiting.is_empty() && queue.claimed == 0 {
            queues.remove(self.name);
        }
    }
}

impl Queue {
    fn leave(&mut self, number: u64) {
        self.waiting.remove(&number);
        if let Some((_, first)) = self.waiting.first_key_value() {
            first.notify_one();
        }
    }
}

impl Wanted {
    /// The type of the first key that is present on this node.
    pub(crate) fn first_kind(&self, replication: &Replication) -> Option<Kind> {
        replication
            .backend
            .with_state(|state| self.keys.iter().find_map(|key| Some(state.get_in(self.space, key)?.kind())))
    }

    /// Whether a key has an element on this node.
    pub(crate) fn is_there(&self, replication: &Replication) -> bool {
        self.keys.iter().any(|key| self.available(replication, key) > 0)
    }

    fn available(&self, replication: &Replication, key: &[u8]) -> u64 {
        let count = replication.backend.with_state(|state| self.count_in(state.get_in(self.space, key)));
        count + u64::from(self.time_to_claim(replication, key).is_some_and(|time| time.is_zero()))
    }

    /// For a consumer that claims entries: how long it takes at least until one is idle enough.
    pub(crate) fn time_to_next_claim(&self, replication: &Replication) -> Option<Duration> {
        let idle = Duration::from_millis(self.claims_idle_ms.filter(|ms| *ms > 0)?);
        Some(self.keys.iter().filter_map(|key| self.time_to_claim(replication, key)).fold(idle, Duration::min))
    }

    fn time_to_claim(&self, replication: &Replication, key: &[u8]) -> Option<Duration> {
        let idle_ms = self.claims_idle_ms?;
        let delivered_ms = replication.backend.with_state(|state| {
            let stream = StreamRef::of(state.get_in(self.space, key)).ok()?;
            Some(stream.claimable(&self.group, 1, self.keys.len()).first()?.delivered_ms)
        });
        Some(Duration::from_millis(
            delivered_ms?.saturating_add(idle_ms).saturating_sub(replication.backend.clock_ms()),
        ))
    }

    fn count_in(&self, stored: Option<StoredValueRef<'_>>) -> u64 {
        let undelivered = |stream: StreamRef<'_>| Some(stream.count_after(stream.group(&self.group)?.last_delivered));
        match self.kind {
            Kind::List => ListRef::of(stored).map_or(0, ListRef::len),
            Kind::SortedSet => SortedSetRef::of(stored).map_or(0, SortedSetRef::len),
            // Without the group, everyone goes on to get the error.
            Kind::Stream => StreamRef::of(stored).ok().and_then(undelivered).unwrap_or(u64::MAX),
            other => unreachable!("no command waits for a {}", other.name()),
        }
    }

    /// The name of the queue of a key, which has a fixed length.
    fn queue_name(&self, key: &[u8]) -> Bytes {
        let name = Sha256::new().chain_update([self.kind as u8]).chain_update(self.space.get().to_le_bytes());
        let name = name.chain_update((self.group.len() as u64).to_le_bytes()).chain_update(&self.group);
        // Consumers that claim have queues of their own, because only the first of a queue looks.
        let name = self.claims_idle_ms.into_iter().fold(name, |name, ms| name.chain_update(ms.to_le_bytes()));
        [&[TOPIC], &name.chain_update(key).finalize()[..16]].concat().into()
    }
}

impl<'a> QueuePosition<'a> {
    pub(crate) fn new(waiters: &'a Waiters, wanted: &'a Wanted) -> QueuePosition<'a> {
        let names = vec![OnceLock::new(); wanted.keys.len()];
        let since_ms = waiters.replication.backend.clock_ms();
        let mut queues = waiters.queues.lock();
        queues.places_count += wanted.keys.len() as u64;
        QueuePosition { waiters, wanted, number: queues.places_count, since_ms, names, shown: Vec::new() }
    }

    /// Tells the other nodes that this client waits, unless it has done so.
    pub(crate) fn show(&mut self) {
        if self.shown.is_empty() {
            self.shown =
                (0..self.names.len()).map(|at| self.waiters.presence.add(self.topic(self.name(at)).into())).collect();
        }
    }

    fn name(&self, at: usize) -> &Bytes {
        self.names[at].get_or_init(|| self.wanted.queue_name(&self.wanted.keys[at]))
    }

    fn topic(&self, name: &[u8]) -> Vec<u8> {
        [name, &self.since_ms.to_be_bytes()].concat()
    }

    /// Takes its turn if it need not wait for it. It follows no key that has no elements.
    pub(crate) fn turn_now(&self) -> Option<Claim<'_>> {
        let has_elements = |at: &usize| self.wanted.available(&self.waiters.replication, &self.wanted.keys[*at]) > 0;
        (0..self.names.len()).filter(has_elements).find_map(|at| self.turn_at(at).now_or_never())
    }

    /// Waits until one of the keys has elements for this client. Cancel safe.
    pub(crate) async fn turn(&self) -> Claim<'_> {
        // The set allocates room for one more future than it has.
        if self.names.len() == 1 {
            return Box::pin(self.turn_at(0)).await;
        }
        let mut turns: FuturesUnordered<_> = (0..self.names.len()).map(|at| self.turn_at(at)).collect();
        turns.next().await.expect("a pop has a key")
    }

    async fn turn_at(&self, at: usize) -> Claim<'_> {
        let QueuePosition { waiters, wanted, .. } = self;
        let name = self.name(at);
        let key = &self.wanted.keys[at];
        // A key may be named twice.
        let number = self.number - at as u64;
        let woken = Arc::<Notify>::default();
        waiters.queues.lock().by_name.entry(name.clone()).or_default().waiting.insert(number, Arc::clone(&woken));
        let mut claim = Claim { waiters, name, number, count: 0 };
        let mut changes = None;
        let mut defers_until = None;
        loop {
            let others_changed = waiters.presence.others_changed();
            // Claims first: a pop that ends in between is then never counted as free.
            let claimed = {
                let queue = &waiters.queues.lock().by_name[name];
                queue.waiting.first_key_value().is_some_and(|(first, _)| *first == number).then_some(queue.claimed)
            };
            let Some(claimed) = claimed else {
                woken.notified().await;
                continue;
            };
            let free = wanted.available(&waiters.replication, key).saturating_sub(claimed);
            let is_due_to_others = free > 0 && waiters.presence.count_elsewhere(name, &self.topic(name), free) >= free;
            if !is_due_to_others {
                defers_until = None;
            } else if defers_until.is_none() {
                defers_until = Some(Instant::now() + *DEFERRAL_MAX);
            }
            if free > 0 && defers_until.is_none_or(|until| until <= Instant::now()) {
                let queues = &mut waiters.queues.lock().by_name;
                let queue = queues.get_mut(name).expect("this client is in it");
                claim.count = free.min(wanted.count).min(u64::MAX - queue.claimed);
                if claim.count > 0 {
                    queue.claimed += claim.count;
                    queue.leave(number);
                    return claim;
                }
            }
            // It misses what was changed before it began, so the key is looked at again.
            let Some(changes) = &mut changes else {
                changes = Some(KeyChanges::new(&waiters.replication, wanted.space, key));
                continue;
            };
            let deferral = async {
                let Some(until) = defers_until else { return pending().await };
                tokio::select! { () = others_changed => {}, () = sleep_until(until) => {} }
            };
            tokio::select! { () = changes.next() => {}, () = woken.notified() => {}, () = deferral => {} }
        }
    }
}

/// Tells when a key may have changed on this node.
pub(crate) struct KeyChanges(Option<KeyTracker>);

impl KeyChanges {
    pub(crate) fn new(replication: &Replication, space: Space, key: &[u8]) -> KeyChanges {
        KeyChanges(replication.store().map(|store| store.track_key(space, key).with_removals()))
    }

    /// Cancel safe.
    pub(crate) async fn next(&mut self) {
        match &mut self.0 {
            Some(tracker) => tracker.written().await,
            None => sleep(POLL_INTERVAL).await,
        }
    }
}
