//! Counters of a node's work since its start, as plain numbers for any metrics system.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts since the start of the node. They only grow. They are read one after the other, so they
/// may not match exactly.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let before = node.stats();
/// node.write_all(["alice 5", "bob 7"].map(str::to_owned)).await;
/// assert_eq!(node.stats().commands_executed - before.commands_executed, 2);
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Stats {
    /// Entries applied, those without a command included.
    pub entries_applied: u64,
    /// Bytes of these entries in the log.
    pub entry_bytes_applied: u64,
    /// Commands executed, from the clients of all nodes.
    pub commands_executed: u64,
    /// Syncs of the log that made entries or votes durable.
    pub log_syncs: u64,
    /// The time that these syncs took together, in microseconds. 0 for a log that never blocks.
    pub log_sync_us_total: u64,
    /// The time of the longest one.
    pub log_sync_us_max: u64,
    /// How many of them took how long: up to 64 microseconds, up to twice that, and so on. The last
    /// range has no end. See [`Stats::log_sync_range_us`].
    pub log_sync_ranges: [u64; LOG_SYNC_RANGES],
    /// Commands of this node's clients that were sent to the leader, another node. One that was
    /// sent again counts again.
    pub commands_forwarded: u64,
    /// Those of them that had been sent before, without an answer: the leader had changed, or a
    /// message was lost.
    pub commands_forwarded_again: u64,
    /// Elections that this node has won.
    pub elections_won: u64,
    /// How often this node learned of a new leader, or became it.
    pub leader_changes: u64,
    /// Entries that its log had lost, and that came back from other nodes, or from memory if the
    /// node still had them.
    pub entries_repaired: u64,
    /// Messages to peers that were dropped because the peer was not connected, or its queue was
    /// full.
    pub messages_dropped: u64,
    /// Checkpoints written here.
    pub checkpoints_written: u64,
    /// Bytes of checkpoints sent to followers.
    pub checkpoint_bytes_sent: u64,
    /// Bytes of checkpoints received from a leader.
    pub checkpoint_bytes_received: u64,
    /// Bytes of those checkpoints that this node had already, and did not receive.
    pub checkpoint_bytes_reused: u64,
    /// How often a comparison has shown that this node's state differs from the majority's.
    pub state_differences: u64,
    /// How often the state was replaced by the leader's because of that.
    pub states_replaced: u64,
    /// How often a checkpoint of the leader has replaced the state, for that reason or to catch up.
    pub checkpoints_installed: u64,
    /// How often all of the log and the checkpoints was verified while the node ran.
    pub scrubs: u64,
    /// Bytes that were read for that. A group does not count those of the shared log.
    pub scrub_bytes: u64,
    /// Corrupt places that this has found.
    pub scrub_flaws: u64,
    /// Entries that were stored again because of that.
    pub scrub_repairs: u64,
    /// Corrupt checkpoints that the node has skipped when it started.
    pub checkpoints_skipped: u64,
    /// How often all of the state in memory was [verified](crate::StateMachine::audit).
    pub audits: u64,
    /// Bytes of the state that were verified.
    pub audit_bytes: u64,
    /// 1 if the state in memory was found to be corrupt, which stops the node. Otherwise 0.
    pub state_corruptions: u64,
}

/// Ranges in [`Stats::log_sync_ranges`]. The last one begins after 4 seconds.
const LOG_SYNC_RANGES: usize = 18;

impl Stats {
    /// The longest time of a range in [`Stats::log_sync_ranges`], in microseconds. The last range
    /// has none.
    ///
    /// ```
    /// assert_eq!([0, 1, 16, 17].map(kv_repl::status::Stats::log_sync_range_us), [Some(64), Some(128), Some(4_194_304), None]);
    /// ```
    pub fn log_sync_range_us(range: usize) -> Option<u64> {
        (range + 1 < LOG_SYNC_RANGES).then(|| 64 << range)
    }

    /// How often this node's state was found wrong or was replaced. If this rises while data is
    /// copied out of the state, a later [confirmation](crate::marks::Marks::confirm) says nothing
    /// about the copy.
    ///
    /// ```
    /// assert_eq!(kv_repl::status::Stats::default().state_invalidations(), 0);
    /// ```
    pub fn state_invalidations(&self) -> u64 {
        self.state_differences + self.checkpoints_installed
    }
}

/// The live counters behind [`Stats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) entries_applied: Counter,
    pub(crate) entry_bytes_applied: Counter,
    pub(crate) commands_executed: Counter,
    pub(crate) log_syncs: Counter,
    pub(crate) log_sync_ns_total: Counter,
    pub(crate) log_sync_ns_max: Counter,
    log_sync_ranges: [Counter; LOG_SYNC_RANGES],
    pub(crate) commands_forwarded: Counter,
    pub(crate) commands_forwarded_again: Counter,
    pub(crate) elections_won: Counter,
    pub(crate) leader_changes: Counter,
    pub(crate) entries_repaired: Counter,
    pub(crate) messages_dropped: Counter,
    pub(crate) checkpoints_written: Counter,
    pub(crate) checkpoint_bytes_sent: Counter,
    pub(crate) checkpoint_bytes_received: Counter,
    pub(crate) checkpoint_bytes_reused: Counter,
    pub(crate) state_differences: Counter,
    pub(crate) states_replaced: Counter,
    pub(crate) checkpoints_installed: Counter,
    pub(crate) scrubs: Counter,
    pub(crate) scrub_bytes: Counter,
    pub(crate) scrub_flaws: Counter,
    pub(crate) checkpoints_skipped: Counter,
    pub(crate) scrub_repairs: Counter,
    pub(crate) audits: Counter,
    pub(crate) audit_bytes: Counter,
    pub(crate) state_corruptions: Counter,
}

/// A count that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, more: u64) {
        self.0.fetch_add(more, Ordering::Relaxed);
    }

    /// Raises the count to this one, if it is greater.
    pub(crate) fn raise(&self, to: u64) {
        self.0.fetch_max(to, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Counters {
    /// Counts a sync of the log that took this time.
    pub(crate) fn synced(&self, took: Duration) {
        let took_ns = took.as_nanos() as u64;
        self.log_syncs.add(1);
        self.log_sync_ns_total.add(took_ns);
        self.log_sync_ns_max.raise(took_ns);
        let is_within = |range: &usize| Stats::log_sync_range_us(*range).is_none_or(|us| took_ns <= us * 1000);
        let range = (0..LOG_SYNC_RANGES).find(is_within).expect("the last range has no end");
        self.log_sync_ranges[range].add(1);
    }

    pub(crate) fn read(&self) -> Stats {
        Stats {
            entries_applied: self.entries_applied.get(),
            entry_bytes_applied: self.entry_bytes_applied.get(),
            commands_executed: self.commands_executed.get(),
            log_syncs: self.log_syncs.get(),
            log_sync_us_total: self.log_sync_ns_total.get() / 1000,
            log_sync_us_max: self.log_sync_ns_max.get() / 1000,
            log_sync_ranges: self.log_sync_ranges.each_ref().map(Counter::get),
            commands_forwarded: self.commands_forwarded.get(),
            commands_forwarded_again: self.commands_forwarded_again.get(),
            elections_won: self.elections_won.get(),
            leader_changes: self.leader_changes.get(),
            entries_repaired: self.entries_repaired.get(),
            messages_dropped: self.messages_dropped.get(),
            checkpoints_written: self.checkpoints_written.get(),
            checkpoint_bytes_sent: self.checkpoint_bytes_sent.get(),
            checkpoint_bytes_received: self.checkpoint_bytes_received.get(),
            checkpoint_bytes_reused: self.checkpoint_bytes_reused.get(),
            state_differences: self.state_differences.get(),
            states_replaced: self.states_replaced.get(),
            checkpoints_installed: self.checkpoints_installed.get(),
            scrubs: self.scrubs.get(),
            scrub_bytes: self.scrub_bytes.get(),
            scrub_flaws: self.scrub_flaws.get(),
            checkpoints_skipped: self.checkpoints_skipped.get(),
            scrub_repairs: self.scrub_repairs.get(),
            audits: self.audits.get(),
            audit_bytes: self.audit_bytes.get(),
            state_corruptions: self.state_corruptions.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncs_are_counted_by_their_time() {
        let counters = Counters::default();
        for took_us in [0, 64, 65, 128, 4_194_304, 4_194_305, u64::MAX / 1000] {
            counters.synced(Duration::from_micros(took_us));
        }
        let ranges = counters.read().log_sync_ranges;
        assert_eq!((ranges[0], ranges[1], ranges[16], ranges[17]), (2, 2, 1, 2));
        assert_eq!(ranges.iter().sum::<u64>(), counters.read().log_syncs);
    }
}
