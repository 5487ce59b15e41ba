//! Keeps the resident memory near the size of the data, as active defragmentation does in Redis.
//!
//! While the process has much more memory than the data counts, a thread moves the data to new
//! allocations in short steps. The excess may have other causes, such as a checkpoint or the
//! program's own data, so a pass that gains nothing makes the next one wait longer.
//!
//! A program that is short of memory can [hurry](crate::unstable::hurry_defragmentation) the
//! passes.
//!
//! The stores of a process share its allocator, so one thread serves them all.

use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::system::anonymous_bytes;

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
/// Replaces the interval and that delay in a hurry. kv-node returns free pages after 50 ms.
const HURRIED_INTERVAL: Duration = Duration::from_millis(60);

type Stores = Vec<Weak<dyn Compactable>>;

/// The watching thread runs while this list is not empty.
static STORES: Mutex<Stores> = Mutex::new(Vec::new());
static IS_HURRIED: AtomicBool = AtomicBool::new(false);
/// Ends the waits of both threads when the hurry begins.
static HURRY: Condvar = Condvar::new();

/// A store behind its lock.
pub trait Compactable: Send + Sync {
    /// The size of its data by [`MemoryFormula::V2`](crate::memory::MemoryFormula::V2).
    fn data_bytes(&self) -> u64;

    /// One step of [`Store::compact`](crate::Store::compact).
    fn compact(&self, position: u64, bytes: u32) -> Option<u64>;
}

/// Defragments a store until it is dropped.
///
/// # Errors
///
/// The thread cannot start.
pub fn register(store: Weak<dyn Compactable>) -> io::Result<()> {
    let mut stores = stores();
    if stores.is_empty() {
        thread::Builder::new().name("kv-memory".to_owned()).spawn(watch)?;
    }
    stores.push(store);
    Ok(())
}

/// Sets whether passes begin at once and run without pauses, which can take a whole core.
pub(crate) fn set_hurried(is_hurried: bool) {
    if !IS_HURRIED.swap(is_hurried, Relaxed) && is_hurried {
        let _stores = stores();
        HURRY.notify_all();
    }
}

/// Sleeps for this time, but only briefly in a hurry.
fn rest(time: Duration) {
    thread::sleep(HURRIED_INTERVAL);
    drop(HURRY.wait_timeout_while(stores(), time - HURRIED_INTERVAL, |_| !IS_HURRIED.load(Relaxed)));
}

#[derive(Clone, Copy, Debug)]
struct Usage {
    resident_bytes: u64,
    data_bytes: u64,
}

impl Usage {
    /// If the system does not report the resident memory, `peak_bytes` stands for it: the most data
    /// since the last pass.
    fn of(stores: &[Weak<dyn Compactable>], peak_bytes: u64) -> Usage {
        let data_bytes = stores.iter().filter_map(Weak::upgrade).map(|store| store.data_bytes()).sum();
        Usage { resident_bytes: anonymous_bytes().unwrap_or(peak_bytes), data_bytes }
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

/// Returns the stores that are left. If there are none, the thread must end.
fn live_stores() -> Option<Stores> {
    let mut stores = stores();
    stores.retain(|store| store.strong_count() > 0);
    (!stores.is_empty()).then(|| stores.clone())
}

fn stores() -> MutexGuard<'static, Stores> {
    STORES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn watch() {
    let mut schedule = Schedule::default();
    let mut last_pass = Instant::now();
    let mut pass_time = Duration::ZERO;
    let mut peak_bytes = 0;
    loop {
        rest(CHECK_INTERVAL);
        let Some(stores) = live_stores() else { return };
        let before = Usage::of(&stores, peak_bytes);
        peak_bytes = peak_bytes.max(before.data_bytes);
        if IS_HURRIED.load(Relaxed) {
            // A checkpoint makes a pass short and useless, but only until it ends.
            schedule.backoff = schedule.backoff.min(4 * pass_time);
        }
        if !schedule.is_due(before, last_pass.elapsed()) {
            continue;
        }

        let started = Instant::now();
        pass(stores.clone());
        pass_time = started.elapsed();
        peak_bytes = before.data_bytes;
        schedule.note_pass(before, Usage::of(&stores, peak_bytes));
        last_pass = Instant::now();
    }
}

/// Moves all data once, on a thread of its own: see [`PURGE_DELAY`].
fn pass(stores: Stores) {
    let started = thread::Builder::new().name("kv-defrag".to_owned()).spawn(move || {
        for store in stores {
            let mut next = Some(0);
            while let Some(position) = next {
                next = store.upgrade().and_then(|store| store.compact(position, STEP_BYTES));
                if !IS_HURRIED.load(Relaxed) {
                    thread::sleep(STEP_INTERVAL);
                }
            }
        }
        rest(PURGE_DELAY);
    });
    // If it cannot start or panics, the pass is one in vain.
    let _ = started.map(thread::JoinHandle::join);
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
