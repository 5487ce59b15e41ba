//! Decides when the leader advances the replicated clock. Data expires by this clock, which only
//! entries advance. If no command arrives, the leader appends an entry for that when a deadline has
//! passed. An entry removes only so much, so if the last ones have left expired data, it appends
//! twice as many at once.

use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::Task;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::Proposal;
use crate::raft::Role;
use crate::types::kind;

/// The pause before a failed proposal is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The least pause before a quiet leader looks again whether its entries are applied.
const APPLY_PAUSE: Duration = Duration::from_millis(50);
/// Most entries at once. Commands that arrive meanwhile wait until these are applied.
const ENTRIES_MAX: usize = 32;

/// When the leader has to advance the clock next.
#[derive(Default)]
pub(super) struct Clock {
    at: Option<Duration>,
    not_before: Duration,
    /// The timestamp of the entries that were appended last, and their number.
    last: (u64, usize),
}

impl Clock {
    /// The time for the next check.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.at
    }

    /// Nothing has to expire, or another entry is on its way.
    pub(super) fn rest(&mut self) {
        self.at = None;
    }

    /// Entries are still being applied, and no heartbeat will cause the next check.
    pub(super) fn await_apply(&mut self, now: Duration, left: Duration) {
        self.at = Some(now.saturating_add(left.max(APPLY_PAUSE)));
    }

    /// Whether data has expired whose deadline is `left` away. Otherwise sets the time for the next
    /// check.
    pub(super) fn is_due(&mut self, now: Duration, left: Duration) -> bool {
        let due_at = now.saturating_add(left).max(self.not_before);
        self.at = (due_at > now).then_some(due_at);
        self.at.is_none()
    }

    /// How many entries to append with this timestamp, for data that expire from `deadline_ms` on.
    pub(super) fn entries_count(&mut self, deadline_ms: u64, stamp_ms: u64) -> usize {
        let (last_ms, last_count) = self.last;
        let count = if deadline_ms <= last_ms { (2 * last_count).clamp(1, ENTRIES_MAX) } else { 1 };
        self.last = (stamp_ms, count);
        count
    }

    /// The entry could not be proposed.
    pub(super) fn failed(&mut self, now: Duration) {
        self.not_before = now + RETRY_PAUSE;
        self.at = Some(self.not_before);
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Appends entries if data has expired and no other entry is on its way.
    pub(super) fn advance_clock(&mut self, now: Duration) {
        self.clock.rest();
        if self.raft.role() == Role::Leader && !self.lock.is_granted() {
            self.settle_time(now);
        }
        let (stamp_ms, Some(left)) = self.show_time() else { return };
        let is_idle = self.shared.applied() == self.raft.last().index;
        if !self.may_append() {
            return;
        }
        if !is_idle && self.raft.is_resting() {
            self.clock.await_apply(now, left);
        }
        if !is_idle || !self.clock.is_due(now, left) {
            return;
        }
        let count = self.clock.entries_count(self.shared.next_deadline_ms().unwrap_or(u64::MAX), stamp_ms);
        let entries = vec![Proposal { kind: kind::CLOCK, payload: Bytes::new() }; count];
        if let Err(error) = self.raft.propose(now, stamp_ms, &entries) {
            debug!(?error, "could not propose an entry that advances the clock");
            self.clock.failed(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_advances_at_the_deadline_and_again_after_a_pause_if_that_fails() {
        let (mut clock, now) = (Clock::default(), Duration::from_secs(100));
        assert!(!clock.is_due(now, Duration::from_secs(2)));
        assert_eq!(clock.deadline(), Some(now + Duration::from_secs(2)));
        let now = now + Duration::from_secs(2);
        assert!(clock.is_due(now, Duration::ZERO));
        assert_eq!(clock.deadline(), None);
        clock.failed(now);
        assert!(!clock.is_due(now, Duration::ZERO));
        assert_eq!(clock.deadline(), Some(now + RETRY_PAUSE));
        assert!(clock.is_due(now + RETRY_PAUSE, Duration::ZERO));
        clock.rest();
        assert_eq!(clock.deadline(), None);
    }

    #[test]
    fn more_entries_are_appended_only_while_expired_data_are_left() {
        let mut clock = Clock::default();
        let counts: Vec<usize> = (100..107).map(|stamp_ms| clock.entries_count(100, stamp_ms)).collect();
        assert_eq!(counts, [1, 2, 4, 8, 16, 32, 32]);
        assert_eq!(clock.entries_count(107, 107), 1, "this deadline has passed only after the last entries");
    }
}
