//! Counts of what a node has done, for `INFO`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_node_resp::{Frame, FrameExt};
use kv_repl::status::Stats;
use kv_store::Space;
use parking_lot::{Mutex, MutexGuard};

/// Most kinds of errors that are counted. Scripts can make up new ones.
const ERROR_CODES_MAX: usize = 128;
/// Most bytes of a kind. Further ones are cut off.
const ERROR_CODE_BYTES_MAX: usize = 32;

/// How often earlier nodes of this process have found their state in memory corrupt. Each time, the
/// node was started again with new counters.
pub static EARLIER_CORRUPTIONS: AtomicU64 = AtomicU64::new(0);

/// How often this process has found the state in memory corrupt.
pub(crate) fn memory_corruptions(stats: &Stats) -> u64 {
    EARLIER_CORRUPTIONS.load(Relaxed) + stats.state_corruptions
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Connections since the start: the last one's id.
    pub(crate) connection_ids: AtomicU64,
    pub(crate) connections_open: AtomicU64,
    /// Checkpoints that clients have asked for and that are being written.
    pub(crate) saves_running: AtomicU64,
    /// Scripts, and other work for the executor, that were handed to the leader.
    pub(crate) jobs_forwarded: AtomicU64,
    /// Those of them that the leader did not answer.
    pub(crate) jobs_unanswered: AtomicU64,
    /// The highest `used_memory` that was seen.
    pub(crate) memory_peak_bytes: AtomicU64,
    /// The others count from the last `CONFIG RESETSTAT`.
    pub(crate) connections_accepted: AtomicU64,
    pub(crate) connections_refused: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) lookups: Lookups,
    errors: Mutex<BTreeMap<Vec<u8>, u64>>,
}

/// The keys that reads have looked up, by database.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<BTreeMap<Space, Hits>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hits {
    pub(crate) found: u64,
    pub(crate) missed: u64,
}

impl Lookups {
    pub(crate) fn add(&self, database: Space, more: Hits) {
        if more == Hits::default() {
            return;
        }
        let mut all = self.0.lock();
        let hits = all.entry(database).or_default();
        hits.found += more.found;
        hits.missed += more.missed;
    }

    pub(crate) fn by_database(&self) -> BTreeMap<Space, Hits> {
        self.0.lock().clone()
    }
}

impl Counters {
    /// Counts a reply if it is an error, by its first word. Returns whether it is.
    pub(crate) fn note(&self, reply: &Frame) -> bool {
        let Some(code) = reply.error_code() else { return false };
        let code = &code[..code.len().min(ERROR_CODE_BYTES_MAX)];
        let mut errors = self.errors();
        if errors.len() < ERROR_CODES_MAX || errors.contains_key(code) {
            *errors.entry(code.to_vec()).or_default() += 1;
        }
        true
    }

    /// The number of error replies by their first word.
    pub(crate) fn errors(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, u64>> {
        self.errors.lock()
    }

    /// Begins to count again.
    pub(crate) fn reset(&self) {
        for counter in [
            &self.connections_accepted,
            &self.connections_refused,
            &self.commands,
            &self.received_bytes,
            &self.sent_bytes,
        ] {
            counter.store(0, Relaxed);
        }
        self.lookups.0.lock().clear();
        self.errors().clear();
    }
}

/// Adds one, and returns the new count.
pub(crate) fn increment(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Relaxed) + 1
}
