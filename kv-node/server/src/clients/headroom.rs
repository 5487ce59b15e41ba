//! Makes the writes that add data wait while the real memory of the node is short.
//!
//! Each [measurement](crate::node::memory) says how much room is left. Writes take their likely
//! cost from that, in the order of their arrival, until the next one. So neither a burst nor the
//! writes that have waited can use more than there is.
//!
//! A node that does not measure its memory, such as a simulated one, always has room.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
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
            patience: watch::Sender::default(),
            turn: Mutex::new(()),
            waiting_count: 0.into(),
            readers: Semaphore::new(READERS_COUNT_MAX),
        }
    }

    /// Replaces what is left of the last measurement.
    pub(crate) fn set(&self, room_bytes: u64, patience: Patience) {
        self.room_bytes.store(room_bytes, Relaxed);
        self.patience.send_replace(patience);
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
        self.waiting_count.load(Relaxed) == 0 && self.take_at_once(request_bytes)
    }

    /// Waits for that room. Returns false if the writes must be refused.
    pub(crate) async fn take(&self, request_bytes: usize) -> bool {
        let _waiting = Waiting::new(&self.waiting_count);
        let mut measurements = self.patience.subscribe();
        let wait_time_max = measurements.borrow().wait_time_max;
        let taking = async {
            let _turn = self.turn.lock().await;
            while !self.take_at_once(request_bytes) {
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
    async fn a_write_without_room_is_refused_or_runs_in_the_end() {
        for ends_in_refusal in [true, false] {
            let headroom = Headroom::new();
            headroom.set(0, Patience { ends_in_refusal, ..REFUSING });
            assert_eq!(headroom.take(1).await, !ends_in_refusal);
        }
    }
}
