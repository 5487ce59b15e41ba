//! Limits on the memory that all connections hold together.
//!
//! Each connection reports what it holds to a [`Ledger`]. Above the limit, connections are closed:
//! first those that hold much and have made no progress for long. `CLIENT NO-EVICT` exempts one.

use std::collections::HashMap;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tracing::warn;

use super::connections::Connections;
use super::reservations::Reservations;
use crate::clients::connections::Connection;
use crate::memory::headroom::Headroom;
use crate::node::options::NodeOptions;
use crate::planted::{self, Mistake};
use crate::proxy::attachment::loans::Loans;

/// A connection that holds less is in no ledger, so ordinary requests touch nothing shared.
const COUNTED_BYTES_MIN: usize = 32 << 10;
/// Bounds on the time without progress. Size decides among active connections, and a small idle one
/// stays longer than a large one.
const IDLE_TIME_MIN: Duration = Duration::from_millis(100);
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// So many reads of many elements run at once, or one for each core if those are more.
const READS_COUNT_MIN: usize = 2;
/// How long such a read waits until evicted connections have freed their memory.
const LEAVING_TIME_MAX: Duration = Duration::from_millis(100);

pub(crate) struct Buffers {
    connections: Arc<Connections>,
    /// Replies that wait for their clients, without the values that they share with the store.
    replies: Ledger,
    /// Requests that have not been answered, open transactions, watches and subscriptions.
    requests: Ledger,
    /// Make large writes wait, long before that ledger is full.
    pub(crate) reservations: Arc<Reservations>,
    /// Bound the input that proxies send ahead.
    pub(crate) loans: Arc<Loans>,
    /// Makes writes wait while the real memory is short, whatever the cause.
    pub(crate) headroom: Headroom,
    /// Bound the replies that are being built, which are in no ledger yet. The slowest reads have
    /// their own, so that they hold up no others.
    reads: [Arc<Semaphore>; 2],
    /// The turns of searches, which can take a minute each. No other read waits for them.
    searches: Arc<Semaphore>,
    pub(crate) evicted_count: AtomicU64,
}

/// A kind of memory that a connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Buffer {
    Requests,
    /// The replies of a batch that has not ended.
    Batch,
    Outbox,
}

impl Buffers {
    pub(crate) fn new(connections: Arc<Connections>, options: &NodeOptions) -> Buffers {
        let cores_count = std::thread::available_parallelism().map_or(1, NonZero::get);
        let requests_bytes_max = options.request_bytes_max.saturating_mul(2).max(options.unread_bytes_max / 2);
        Buffers {
            connections,
            // One reply may be larger than the limit.
            replies: Ledger::new(options.unread_bytes_total_max, true),
            requests: Ledger::new(requests_bytes_max, false),
            reservations: Arc::new(Reservations::new(options.request_bytes_max)),
            loans: Arc::new(Loans::new(options.request_bytes_max)),
            headroom: Headroom::new(),
            reads: [(); 2].map(|()| Arc::new(Semaphore::new(cores_count.max(READS_COUNT_MIN)))),
            searches: Arc::new(Semaphore::new(cores_count.max(READS_COUNT_MIN))),
            evicted_count: AtomicU64::new(0),
        }
    }

    fn ledger(&self, buffer: Buffer) -> &Ledger {
        match buffer {
            Buffer::Batch | Buffer::Outbox => &self.replies,
            Buffer::Requests => &self.requests,
        }
    }

    /// The memory that connections hold, in both ledgers.
    pub(crate) fn bytes(&self) -> usize {
        self.unread_bytes() + self.requests.holders.lock().bytes
    }

    /// Each buffer that counts: its bytes, and whether its client is still connected.
    #[cfg(feature = "testing")]
    pub(crate) fn counted(&self) -> Vec<(usize, bool)> {
        let mut counted = Vec::new();
        for ledger in [&self.replies, &self.requests] {
            for ((client, _), holder) in &ledger.holders.lock().by_id {
                counted.push((holder.bytes, self.connections.get(*client).is_some()));
            }
        }
        counted
    }

    /// The memory of the replies that wait for their clients.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.replies.holders.lock().bytes
    }

    /// Waits until a read of many elements may build its reply.
    pub(crate) async fn admit_read(&self, is_slow: bool) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.reads[usize::from(is_slow)]).acquire_owned().await.expect("it is never closed");
        self.wait_for_evicted().await;
        permit
    }

    /// Waits until a search may run. `None` if that takes all its time.
    pub(crate) async fn admit_search(&self, time: impl FnOnce() -> Duration) -> Option<OwnedSemaphorePermit> {
        let permit = take_turn(&self.searches, time).await?;
        self.wait_for_evicted().await;
        Some(permit)
    }

    async fn wait_for_evicted(&self) {
        let left = self.replies.left.notified();
        if self.replies.leaving_count.load(Relaxed) > 0 {
            let _ = timeout(LEAVING_TIME_MAX, left).await;
        }
    }
}

/// Waits for a turn; `None` after the time, which is computed only if no turn is free.
pub(crate) async fn take_turn(turns: &Arc<Semaphore>, time: impl FnOnce() -> Duration) -> Option<OwnedSemaphorePermit> {
    if let Ok(turn) = Arc::clone(turns).try_acquire_owned() {
        return Some(turn);
    }
    timeout(time(), Arc::clone(turns).acquire_owned()).await.ok()?.ok()
}

/// The id of a connection, and which of its buffers.
type HolderId = (u64, Buffer);

struct Ledger {
    bytes_max: usize,
    /// Whether the largest holder does not count.
    spares_largest: bool,
    holders: Mutex<Holders>,
    /// How many evicted connections still hold their memory.
    leaving_count: AtomicUsize,
    /// Notified when no more do.
    left: Notify,
}

#[derive(Default)]
struct Holders {
    by_id: HashMap<HolderId, Holder>,
    /// Of those that are not evicted.
    bytes: usize,
}

struct Holder {
    bytes: usize,
    changed: Instant,
    is_evicted: bool,
}

impl Ledger {
    fn new(bytes_max: usize, spares_largest: bool) -> Ledger {
        let (holders, leaving_count, left) = Default::default();
        Ledger { bytes_max, spares_largest, holders, leaving_count, left }
    }

    /// Notes what a connection holds. Returns the connections to close, with their bytes.
    fn set(&self, id: HolderId, bytes: usize, now: Instant) -> Vec<(u64, usize)> {
        let holders = &mut *self.holders.lock();
        let holder = holders.by_id.entry(id).or_insert(Holder { bytes: 0, changed: now, is_evicted: false });
        if holder.is_evicted {
            return Vec::new();
        }
        holders.bytes = holders.bytes - holder.bytes + bytes;
        (holder.bytes, holder.changed) = (bytes, now);
        std::iter::from_fn(|| self.evict_one(holders, now)).collect()
    }

    fn evict_one(&self, holders: &mut Holders, now: Instant) -> Option<(u64, usize)> {
        let excess_bytes = holders.bytes.checked_sub(self.bytes_max).filter(|bytes| *bytes > 0)?;
        if self.spares_largest && holders.by_id.values().any(|one| !one.is_evicted && one.bytes >= excess_bytes) {
            return None;
        }
        let idle = |one: &Holder| now.duration_since(one.changed).clamp(IDLE_TIME_MIN, IDLE_TIME_MAX);
        let cost = |one: &Holder| one.bytes as u128 * idle(one).as_millis();
        let staying = holders.by_id.iter_mut().filter(|(_, one)| !one.is_evicted);
        let (id, victim) = staying.max_by_key(|(_, one)| cost(one))?;
        victim.is_evicted = true;
        holders.bytes -= victim.bytes;
        self.leaving_count.fetch_add(1, Relaxed);
        Some((id.0, victim.bytes))
    }

    fn remove(&self, id: HolderId) {
        let holders = &mut *self.holders.lock();
        match holders.by_id.remove(&id) {
            Some(Holder { is_evicted: true, .. }) => {
                let was_last = self.leaving_count.fetch_sub(1, Relaxed) == 1;
                if was_last {
                    self.left.notify_waiters();
                }
            }
            Some(holder) => holders.bytes -= holder.bytes,
            None => {}
        }
    }
}

/// The entry of one connection in a ledger, until it is dropped.
pub(crate) struct Share {
    buffers: Arc<Buffers>,
    connection: Arc<Connection>,
    buffer: Buffer,
    bytes: usize,
}

impl Share {
    pub(crate) fn new(buffers: &Arc<Buffers>, connection: &Arc<Connection>, buffer: Buffer) -> Share {
        Share { buffers: Arc::clone(buffers), connection: Arc::clone(connection), buffer, bytes: 0 }
    }

    /// Reports what the connection holds now. This may close any connection, also this one.
    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        let is_counted = bytes >= COUNTED_BYTES_MIN && !self.connection.activity.is_never_evicted.load(Relaxed);
        let bytes = if is_counted { bytes } else { 0 };
        if bytes != self.bytes {
            self.change(bytes);
        }
    }

    fn change(&mut self, bytes: usize) {
        self.bytes = bytes;
        let ledger = self.buffers.ledger(self.buffer);
        let id = (self.connection.id, self.buffer);
        if bytes == 0 {
            return ledger.remove(id);
        }
        let option = match self.buffer {
            Buffer::Batch | Buffer::Outbox => "--max-unread-bytes-total",
            Buffer::Requests => "--max-request-memory",
        };
        for (client, bytes) in ledger.set(id, bytes, Instant::now()) {
            warn!(client, bytes, limit = option, "disconnected a client: client buffers exceed their total limit");
            self.buffers.evicted_count.fetch_add(1, Relaxed);
            self.buffers.connections.kill(client);
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if !planted::is(Mistake::DroppedBufferCounts) {
            self.set(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Buffer::Outbox;
    use super::*;

    #[test]
    fn a_stalled_holder_goes_before_a_larger_one_that_makes_progress() {
        let (ledger, start) = (Ledger::new(100, false), Instant::now());
        let later = start + Duration::from_secs(1);
        assert_eq!(ledger.set((1, Outbox), 30, start), []);
        assert_eq!(ledger.set((2, Outbox), 70, later), []);
        assert_eq!(ledger.set((3, Outbox), 10, later), [(1, 30)]);
        // It is not counted again while it leaves.
        assert_eq!(ledger.set((1, Outbox), 90, later), []);
        assert_eq!(ledger.set((3, Outbox), 31, later), [(2, 70)]);
        [1, 2, 3].into_iter().for_each(|id| ledger.remove((id, Outbox)));
        assert_eq!((ledger.holders.lock().bytes, ledger.leaving_count.load(Relaxed)), (0, 0));
    }

    #[test]
    fn a_small_idle_holder_stays_longer_than_a_large_active_one() {
        let (ledger, start) = (Ledger::new(1000, false), Instant::now());
        assert_eq!(ledger.set((1, Outbox), 10, start), []);
        assert_eq!(ledger.set((2, Outbox), 1000, start + Duration::from_secs(3600)), [(2, 1000)]);
    }

    #[test]
    fn only_one_reply_may_exceed_the_limit() {
        let (ledger, now) = (Ledger::new(100, true), Instant::now());
        assert_eq!(ledger.set((1, Outbox), 500, now), []);
        assert_eq!(ledger.set((2, Outbox), 100, now), []);
        assert_eq!(ledger.set((3, Outbox), 400, now), [(1, 500)]);
    }
}
