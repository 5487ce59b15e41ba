//! Keeps the resident memory near the size of the data, as active defragmentation does in Redis.
//!
//! While the process has much more memory than the data counts, a thread moves the data to new
//! allocations in short steps. The excess may have other causes, such as a checkpoint or large
//! replies, so a pass that gains nothing makes the next one wait longer.

use std::thread;
use std::time::{Duration, Instant};

use kv_node_util::memory::anonymous_bytes;
use kv_repl::ReplicatedStore;
use kv_store::MemoryFormula;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::debug;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// What a node needs beside its data.
const BASE_BYTES: u64 = 16 << 20;
/// A step holds the state for about 0.1 ms, so a pass takes a tenth of a core.
const STEP_BYTES: u32 = 256 << 10;
const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// mimalloc returns pages to the system that have been free for a second. On an idle node, only the
/// exit of a thread makes it look for them.
const PURGE_DELAY: Duration = Duration::from_millis(1100);

#[derive(Clone, Copy, Debug)]
struct Usage {
    resident_bytes: u64,
    data_bytes: u64,
}

impl Usage {
    fn of(store: &ReplicatedStore) -> Usage {
        let data_bytes = store.local(|store, _| store.memory_bytes_by(MemoryFormula::V2));
        Usage { resident_bytes: anonymous_bytes(), data_bytes }
    }

    fn excess_bytes(self) -> u64 {
        self.resident_bytes.saturating_sub(self.data_bytes)
    }

    fn is_wasteful(self) -> bool {
        self.excess_bytes() > self.data_bytes / 8 + BASE_BYTES
    }

    fn has_clearly_more_excess_than(self, other: Usage) -> bool {
        self.excess_bytes() > other.excess_bytes() + self.data_bytes / 32 + BASE_BYTES / 8
    }
}

/// Decides when the next pass is due.
#[derive(Default)]
struct Schedule {
    /// The usage after the last pass.
    last: Option<Usage>,
    backoff: Duration,
}

impl Schedule {
    fn is_due(&self, usage: Usage, since_last: Duration) -> bool {
        let has_changed =
            |last: Usage| usage.has_clearly_more_excess_than(last) || last.has_clearly_more_excess_than(usage);
        usage.is_wasteful() && (since_last >= self.backoff || self.last.is_none_or(has_changed))
    }

    fn note_pass(&mut self, before: Usage, after: Usage) {
        let was_in_vain = !before.has_clearly_more_excess_than(after);
        let is_as_last_time = self.last.is_some_and(|last| !after.has_clearly_more_excess_than(last));
        self.backoff = if was_in_vain && is_as_last_time {
            (2 * self.backoff).clamp(CHECK_INTERVAL, BACKOFF_MAX)
        } else {
            Duration::ZERO
        };
        self.last = Some(after);
    }
}

pub(super) async fn run(store: ReplicatedStore) {
    let mut schedule = Schedule::default();
    let mut last_pass = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let before = Usage::of(&store);
        if schedule.is_due(before, last_pass.elapsed()) {
            pass(store.clone()).await;
            let after = Usage::of(&store);
            debug!(?before, ?after, "defragmented the memory");
            schedule.note_pass(before, after);
            last_pass = Instant::now();
        }
    }
}

/// Dropping the future ends the thread.
async fn pass(store: ReplicatedStore) {
    let (running, ended) = oneshot::channel::<()>();
    // If it cannot start, the pass is one in vain.
    let _ = thread::Builder::new().name("kv-defrag".to_owned()).spawn(move || {
        let mut next = Some(0);
        while let Some(position) = next
            && !running.is_closed()
        {
            next = store.compact(position, STEP_BYTES);
            thread::sleep(STEP_INTERVAL);
        }
        drop(store);
        thread::sleep(PURGE_DELAY);
    });
    let _ = ended.await;
    // The purge follows the thread's last statement.
    sleep(CHECK_INTERVAL / 4).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(resident_mib: u64, data_mib: u64) -> Usage {
        Usage { resident_bytes: resident_mib << 20, data_bytes: data_mib << 20 }
    }

    #[test]
    fn passes_go_on_while_they_gain_and_back_off_until_the_excess_changes() {
        let (mut schedule, second) = (Schedule::default(), Duration::from_secs(1));
        assert!(!schedule.is_due(usage(1100, 1000), BACKOFF_MAX));
        assert!(schedule.is_due(usage(2000, 1000), second));
        schedule.note_pass(usage(2000, 1000), usage(1300, 1000));
        assert!(schedule.is_due(usage(1300, 1000), second));
        for _ in 0..20 {
            schedule.note_pass(usage(1300, 1000), usage(1300, 1000));
        }
        assert!(!schedule.is_due(usage(1310, 1000), BACKOFF_MAX - second));
        assert!(schedule.is_due(usage(1300, 1000), BACKOFF_MAX));
        // Keys were deleted, or a checkpoint has released its copy.
        assert!(schedule.is_due(usage(1300, 500), second) && schedule.is_due(usage(1200, 1000), second));
    }
}
