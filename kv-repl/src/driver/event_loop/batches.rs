//! Lets the requests of clients form batches under load, without timers.
//!
//! Each batch costs a sync on every node and some ten messages and wake-ups, whatever its size. So
//! new writes stay in their queue while the ones before have no outcome yet, and then go together.
//! If that takes long, or a leader's batch spends most of its time in the network, several batches
//! are on their way at a time. But a leader always waits until a disk has the last one.

use std::time::Duration;

use crate::raft::{Pace, Raft, Role};
use crate::types::Index;

/// What decides when the event loop takes the next requests of clients.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// The end of the log when the last writes of this node's clients were sent.
    appended: Index,
    pace: Pace,
    /// Whether the last turn with requests had several.
    are_shared: bool,
    /// Whether this turn has appended derived commands.
    has_derived: bool,
}

impl Batches {
    /// This node has sent writes of its clients to the leader, those before the number `next`. Its
    /// own log ends at `last`.
    pub(super) fn sent(&mut self, now: Duration, next: u64, last: Index) {
        self.appended = last;
        self.pace.sent(now, next);
    }

    /// This leader has appended derived commands, those before the number `next`.
    pub(super) fn sent_derived(&mut self, now: Duration, next: u64) {
        self.has_derived = true;
        self.pace.sent(now, next);
    }

    /// Whether this turn begins a commit anyway, which new writes can share.
    pub(super) fn has_derived(&self) -> bool {
        self.has_derived
    }

    pub(super) fn end_turn(&mut self) {
        self.has_derived = false;
    }

    /// The writes before the number `next` have outcomes.
    pub(super) fn answered(&mut self, now: Duration, next: u64) {
        self.pace.answered(now, next);
        self.pace.give_up_late(now);
    }

    /// A turn has taken this many requests.
    pub(super) fn took(&mut self, requests: usize) {
        if requests > 0 {
            self.are_shared = requests > 1;
        }
    }

    /// Whether several clients are active. Then the tasks that are ready run first, since they may
    /// have requests for this turn. A single client would only wait longer.
    pub(super) fn are_shared(&self) -> bool {
        self.are_shared
    }

    /// Whether new writes wait for the last ones.
    pub(super) fn must_wait(&self, now: Duration, raft: &Raft) -> bool {
        // After a change of leader, the log may be shorter.
        let is_on_no_disk = || raft.stored() < self.appended.min(raft.last().index);
        let awaits_outcomes = self.pace.must_wait(now) && !self.pace.is_bound_by_network(raft.shortest_round_trip());
        awaits_outcomes || raft.role() == Role::Leader && is_on_no_disk()
    }

    /// How long the last writes took, if the majority is near.
    pub(super) fn round(&self) -> Option<Duration> {
        self.pace.round()
    }

    /// When they wait no longer for an outcome.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.pace.deadline()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::message::Proposal;
    use crate::raft::{Boot, Options, Output};
    use crate::types::{Configuration, Incarnation, Member, NodeId, kind};

    #[test]
    fn new_writes_wait_for_the_last_ones() {
        let me = Member::new(NodeId::new(1), Incarnation::new(1));
        let boot = Boot::first(Configuration::new(vec![me]));
        let mut raft = Raft::new(me, Options::default(), boot, Duration::ZERO);
        let now = Duration::from_secs(60);
        raft.handle_timeout(now);
        let store_all = |raft: &mut Raft| {
            while let Some(output) = raft.poll_output() {
                if let Output::Write(write) = output {
                    raft.handle_durable(now, write.into_durable());
                }
            }
        };
        store_all(&mut raft);
        assert_eq!(raft.role(), Role::Leader);
        let mut batches = Batches::default();
        assert!(!batches.must_wait(now, &raft));
        raft.propose(now, 0, &[Proposal { kind: kind::COMMAND, payload: Bytes::from_static(b"x") }]).expect("it leads");
        batches.sent(now, 2, raft.last().index);
        assert!(batches.must_wait(now, &raft));
        let later = batches.deadline().expect("the outcome should come soon");
        assert!(batches.must_wait(later, &raft), "the outcome is late, but no disk has the entry either");
        store_all(&mut raft);
        assert!(!batches.must_wait(later, &raft));
        assert!(batches.must_wait(now, &raft), "there is no outcome yet");
        batches.answered(now, 2);
        assert!(!batches.must_wait(now, &raft));
    }

    #[test]
    fn only_several_requests_at_once_let_other_tasks_run_first() {
        let mut batches = Batches::default();
        let shared = [1, 0, 5, 0, 1].map(|requests| {
            batches.took(requests);
            batches.are_shared()
        });
        assert_eq!(shared, [false, false, true, true, false]);
    }
}
