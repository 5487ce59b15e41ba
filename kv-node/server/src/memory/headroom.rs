//! Makes the writes that add data wait while the real memory of the node is short.
//!
//! Each [measurement](crate::memory::shortage) says how much room is left. Writes take their likely
//! cost from that, in the order of their arrival, until the next one. So neither a burst nor the
//! writes that have waited can use more than there is.
//!
//! The room of an idle follower may be *dormant*: it lacks the leader's limit. The next write wakes
//! the measuring thread, and waits until that has asked the leader.
//!
//! A node that does not measure its memory, such as a simulated one, always has room.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::thread::Thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kv_node_resp::{Code, Effect, Refusal};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::timeout;

pub(crate) const OUT_OF_MEMORY: Refusal = Refusal::new(
    Code::OutOfMemory,
    "this node is out of memory: retry later, delete keys, or give it more memory",
    Effect::NotWritten,
);

/// A write is in memory as an op, as an entry and as data, beside its request.
const COPIES_COUNT: u64 = 3;
/// This much room is enough for any write, which takes the rest from the node's reserve. A full
/// cache might never have more.
const NEEDED_BYTES_MAX: u64 = 8 << 20;
/// What is only read ahead leaves so much room for the writes that it has to wait for.
const SPARE_BYTES_MIN: u64 = 32 << 20;
/// So many connections read ahead at a time, because a measurement sees only what has arrived.
const READERS_COUNT_MAX: usize = 16;

pub(crate) struct Headroom {
    room_bytes: AtomicU64,
    is_dormant: AtomicBool,
    /// Whether a write has arrived since the last measurement.
    is_wanted: AtomicBool,
    /// The thread that measures.
    pub(crate) measurer: OnceLock<Thread>,
    /// Changes with each measurement.
    patience: watch::Sender<Patience>,
    /// The first of the waiting writes holds it.
    turn: Mutex<()>,
    waiting_count: AtomicUsize,
    /// The turns to read a long pipeline ahead after a stall.
    pub(crate) readers: Semaphore,
}

/// What becomes of a write that finds no room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patience {
    pub(crate) wait_time_max: Duration,
    /// Whether it is refused after that time. Otherwise it runs.
    pub(crate) ends_in_refusal: bool,
}

impl Headroom {
    pub(crate) fn new() -> Headroom {
        Headroom {
            room_bytes: u64::MAX.into(),
            is_dormant: false.into(),
            is_wanted: false.into(),
            measurer: OnceLock::new(),
            patience: watch::Sender::default(),
            turn: Mutex::new(()),
            waiting_count: 0.into(),
            readers: Semaphore::new(READERS_COUNT_MAX),
        }
    }

    /// Replaces what is left of the last measurement.
    pub(crate) fn set(&self, room_bytes: u64, patience: Patience) {
        self.room_bytes.store(room_bytes, Relaxed);
        self.is_dormant.store(false, Release);
        self.patience.send_replace(patience);
    }

    /// The same, but writes wait for the next [`Headroom::set`].
    pub(crate) fn set_dormant(&self, room_bytes: u64, patience: Patience) {
        self.is_dormant.store(true, Release);
        self.room_bytes.store(room_bytes, Relaxed);
        self.patience.send_replace(patience);
    }

    /// Whether a write waits, or has arrived since the last call.
    pub(crate) fn take_demand(&self) -> bool {
        self.is_wanted.swap(false, Relaxed) || self.waiting_count.load(Relaxed) > 0
    }

    /// The answer to a follower, whose clients' writes need this room too.
    pub(crate) fn encode(&self) -> Bytes {
        let Patience { wait_time_max, ends_in_refusal } = *self.patience.borrow();
        let numbers = [self.room_bytes.load(Relaxed), wait_time_max.as_millis() as u64, ends_in_refusal.into()];
        Bytes::copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// `None` for the empty answer of release 0.1.6.
    pub(crate) fn decode(mut answer: &[u8]) -> Option<(u64, Patience)> {
        let mut next = || answer.try_get_u64_le().ok();
        Some((next()?, Patience { wait_time_max: Duration::from_millis(next()?), ends_in_refusal: next()? != 0 }))
    }

    /// Whether writes have waited for so long that they are refused at once.
    pub(crate) fn is_refusing(&self) -> bool {
        *self.patience.borrow() == Patience { wait_time_max: Duration::ZERO, ends_in_refusal: true }
    }

    /// Whether there is room for requests that cannot run yet.
    pub(crate) fn has_spare(&self) -> bool {
        self.room_bytes.load(Relaxed) >= SPARE_BYTES_MIN
    }

    /// Takes the room for requests of this size, if there is enough and no other write waits.
    #[inline]
    pub(crate) fn try_take(&self, request_bytes: usize) -> bool {
        self.is_wanted.store(true, Relaxed);
        self.waiting_count.load(Relaxed) == 0 && !self.is_dormant.load(Acquire) && self.take_at_once(request_bytes)
    }

    /// Waits for that room. Returns false if the writes must be refused.
    pub(crate) async fn take(&self, request_bytes: usize) -> bool {
        let _waiting = Waiting::new(&self.waiting_count);
        let mut measurements = self.patience.subscribe();
        let wait_time_max = measurements.borrow().wait_time_max;
        let taking = async {
            let _turn = self.turn.lock().await;
            if let Some(measurer) = self.measurer.get().filter(|_| self.is_dormant.load(Acquire)) {
                measurer.unpark();
            }
            while self.is_dormant.load(Acquire) || !self.take_at_once(request_bytes) {
                measurements.changed().await.expect("the sender outlives it");
            }
        };
        timeout(wait_time_max, taking).await.is_ok()
            || !self.patience.borrow().ends_in_refusal
            || self.take_at_once(request_bytes)
    }

    #[inline]
    fn take_at_once(&self, request_bytes: usize) -> bool {
        let bytes = request_bytes as u64 * COPIES_COUNT;
        let rest = |room: u64| (room >= bytes.clamp(1, NEEDED_BYTES_MAX)).then(|| room.saturating_sub(bytes));
        self.room_bytes.fetch_update(Relaxed, Relaxed, rest).is_ok()
    }
}

/// Counts a write until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Waiting<'a> {
        count.fetch_add(1, Relaxed);
        Waiting(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const REFUSING: Patience = Patience { wait_time_max: Duration::from_secs(4), ends_in_refusal: true };

    #[tokio::test(start_paused = true)]
    async fn writes_share_the_room_of_one_measurement_in_their_order() {
        let headroom = Headroom::new();
        headroom.set(300 << 10, REFUSING);
        assert!(headroom.try_take(60 << 10));
        let mut large = pin!(headroom.take(200 << 10));
        assert!(poll!(&mut large).is_pending());
        assert!(!headroom.try_take(1));

        for _ in 0..3 {
            headroom.set(300 << 10, REFUSING);
            assert!(poll!(&mut large).is_pending());
        }
        headroom.set(700 << 10, REFUSING);
        assert!(large.await);
        assert!(headroom.try_take(30 << 10) && !headroom.try_take(30 << 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dormant_room_admits_no_write_before_the_next_measurement() {
        let headroom = Headroom::new();
        headroom.set_dormant(1 << 30, REFUSING);
        assert!(!headroom.take_demand());
        assert!(!headroom.try_take(1));
        assert!(headroom.take_demand() && !headroom.take_demand());

        let mut write = pin!(headroom.take(1));
        assert!(poll!(&mut write).is_pending());
        assert!(headroom.take_demand());
        headroom.set(1 << 20, REFUSING);
        assert_eq!(poll!(write), true.into());

        // A leader that does not answer is no reason to report a lack of memory.
        headroom.set_dormant(1 << 30, REFUSING);
        assert!(headroom.take(1).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_without_room_is_refused_or_runs_in_the_end() {
        for ends_in_refusal in [true, false] {
            let headroom = Headroom::new();
            headroom.set(0, Patience { ends_in_refusal, ..REFUSING });
            assert_eq!(headroom.take(1).await, !ends_in_refusal);
        }
    }
}
