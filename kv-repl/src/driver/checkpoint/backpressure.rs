//! Keeps apply from outrunning a checkpoint while memory is short.
//!
//! A checkpoint keeps the old version of everything that changes before it gets there. It runs at a
//! low priority, so on a busy node that can be the whole state. While the program reports that
//! memory is short, the checkpoint therefore does not rest, and apply waits for it: for each byte
//! that an entry may have pinned, the checkpoint has to write [`WRITTEN_PER_PINNED`].
//!
//! The checkpoint frees what it has written. So it pins about a sixteenth of the state at
//! most, and apply never waits for all of it, whatever the cause of the shortage.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use super::paced_file::Requests;

const WRITTEN_PER_PINNED: u64 = 4;
/// About what a short entry pins: the page of the state that it changes.
const PINNED_BYTES_PER_ENTRY: u64 = 1 << 10;
/// How far the checkpoint may be behind. Without this, each write would wait for its next piece.
const LAG_BYTES_MAX: u64 = 8 << 20;
/// How often the program is asked, and how often a waiting applier looks at the checkpoint.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// A checkpoint that hangs must not stop the node.
const WAIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The pace of apply during one checkpoint.
pub(super) struct Backpressure {
    is_memory_short: fn(Option<u64>) -> bool,
    /// The limit of the state's data, which that function takes.
    limit_bytes: Option<u64>,
    requests: Arc<Requests>,
    looked_at: Option<Instant>,
    /// What the checkpoint has to have written for the entries so far.
    due_bytes: u64,
}

impl Backpressure {
    pub(super) fn new(
        is_memory_short: fn(Option<u64>) -> bool,
        limit_bytes: Option<u64>,
        requests: Arc<Requests>,
    ) -> Backpressure {
        requests.written_bytes.store(0, Relaxed);
        requests.is_memory_short.store(false, Relaxed);
        Backpressure { is_memory_short, limit_bytes, requests, looked_at: None, due_bytes: 0 }
    }

    /// Notes entries that have been applied.
    pub(super) fn applied(&mut self, entries_count: u64, bytes: u64) {
        let Some(written_bytes) = self.requests.progress() else { return };
        let now = Instant::now();
        if self.looked_at.is_none_or(|at| now - at >= LOOK_INTERVAL) {
            self.looked_at = Some(now);
            self.requests.is_memory_short.store((self.is_memory_short)(self.limit_bytes), Relaxed);
        }

        if self.requests.is_memory_short.load(Relaxed) {
            let pinned_bytes = bytes + entries_count * PINNED_BYTES_PER_ENTRY;
            self.due_bytes = self.due_bytes.max(written_bytes) + WRITTEN_PER_PINNED * pinned_bytes;
        }
    }

    /// Whether the next entries have to wait.
    pub(super) fn is_ahead(&self) -> bool {
        self.requests.progress().is_some_and(|written_bytes| self.due_bytes > written_bytes + LAG_BYTES_MAX)
    }

    /// Blocks until the checkpoint has caught up.
    pub(super) fn wait(&self) {
        let mut waited = Duration::ZERO;
        while self.is_ahead() && waited < WAIT_TIME_MAX {
            thread::sleep(LOOK_INTERVAL);
            waited += LOOK_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn apply_waits_only_while_memory_is_short_and_the_checkpoint_is_behind() {
        let requests = Arc::<Requests>::default();
        let mut roomy = Backpressure::new(|_| false, None, requests.clone());
        roomy.applied(1, 100 * MIB);
        assert!(!roomy.is_ahead());

        let mut short = Backpressure::new(|_| true, None, requests.clone());
        requests.written_bytes.store(100 * MIB, Relaxed);
        short.applied(100, 10_000);
        assert!(!short.is_ahead(), "a few small writes go on");
        short.applied(1, 16 * MIB);
        let is_ahead_at = |mib| {
            requests.written_bytes.store(mib * MIB, Relaxed);
            short.is_ahead()
        };
        assert_eq!([100, 156, 157].map(is_ahead_at), [true, true, false]);

        short.applied(100_000, MIB);
        assert!(short.is_ahead(), "many short entries pin much");
        requests.end();
        assert!(!short.is_ahead());
    }
}
