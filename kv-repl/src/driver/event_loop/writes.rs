//! Takes the writes of this node's clients from their queue, and sends them to the leader.

use std::time::Duration;

use tokio::sync::mpsc;

use super::inboxes::TURN_REQUESTS_MAX;
use super::origin::Submission;
use super::{Task, time};
use crate::driver::shared::Stage;
use crate::driver::state::replicated::SessionCommand;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::{Forward, Message, Proposal};
use crate::planted::{self, Mistake};
use crate::raft::Role;

/// The bytes of commands in one proposal or Forward message.
const FORWARD_BYTES: usize = 1 << 20;
/// A turn takes no more writes once they have this many bytes, so that it delays no heartbeat.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// What each command counts beyond its bytes, because short ones cost time too.
const COMMAND_OVERHEAD_BYTES: usize = BATCH_BYTES_MAX / TURN_REQUESTS_MAX;

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Whether submissions are taken from their queue. Not while they wait for the [last
    /// ones](super::batches), for [announced ones](super::intake_gate) or for a
    /// [lock](super::log_lock), not below the [floor](crate::driver::floor), and not while the log
    /// has no room or this node is removed: a leader could not append them, and a follower would
    /// not learn their outcome. A submission that stays in the queue will never be executed.
    pub(super) fn may_take(&self, now: Duration) -> bool {
        let must_wait = self.lock.holds_writes()
            || (self.batches.must_wait(now, &self.raft) || self.intake.is_holding()) && !self.batches.has_derived();
        let is_open = self.raising.has_floor && !self.is_refusing() && !self.shared.is_halted();
        self.origin.has_room() && is_open && !must_wait && !self.shared.lifecycle.is(Stage::Removed)
    }

    /// Takes the writes of the next batch: those that were `received` already, and then the queued
    /// ones.
    pub(super) fn take_writes(
        &mut self,
        now: Duration,
        received: &mut Vec<Submission<S::Outcome>>,
        queue: &mut mpsc::Receiver<Submission<S::Outcome>>,
    ) {
        let mut received = received.drain(..);
        let bytes_before = self.origin.bytes();
        let mut overhead_bytes = 0;
        let mut count = 0;
        loop {
            let has_room = self.origin.bytes() - bytes_before + overhead_bytes < BATCH_BYTES_MAX;
            let next = received.next().or_else(|| if has_room { queue.try_recv().ok() } else { None });
            let Some(submission) = next else { break };

            // A submission that was given up has no commands.
            let mut commands_count = 1;
            if let Some(numbers) = self.origin.take(&submission.ticket) {
                commands_count = (numbers.end - numbers.start) as usize;
                self.shared.expect(numbers, submission.reply);
            }
            overhead_bytes += commands_count * COMMAND_OVERHEAD_BYTES;
            count += 1;
        }

        self.batches.took(count);
        self.returning.took(now, count);
    }

    /// The requests that were announced for the next commit have come.
    pub(super) fn end_hold(&mut self) {
        // The writes that wait go behind the commands of a lock, in the same commit. If they went
        // first, the lock would wait for theirs.
        if self.intake.end_hold() {
            self.begin_lock();
        }
    }

    /// Counts the writes of this node's clients that have outcomes.
    pub(super) fn see_answers(&mut self, now: Duration) {
        let next = self.shared.next_unanswered();
        self.origin.answered(now, next);
        self.batches.answered(now, next);
        self.intake.follow(now, self.batches.must_wait(now, &self.raft), self.origin.is_idle());
    }

    /// Sends the writes of this node's clients to the leader, as far as it accepts them.
    pub(super) fn pump_writes(&mut self, now: Duration) {
        self.origin.aim(now, self.raft.leader().map(|leader| (leader, self.raft.term())));
        self.origin.resend_if_stuck(now);
        if let Some(request) = self.origin.session_request(now) {
            // If the request fails, the next one has to wait: otherwise the event loop would spin.
            let is_submitted = self.submit(now, vec![request]);
            if is_submitted || !planted::is(Mistake::SessionRequestSpins) {
                self.origin.session_requested(now);
            }
        }
        loop {
            let batch = self.origin.unsent(FORWARD_BYTES);
            let count = batch.len();
            if count == 0 || !self.submit_commands(now, &batch) {
                return;
            }
            let again = self.origin.sent(now, count);
            if self.raft.role() != Role::Leader {
                self.shared.counters.commands_forwarded.add(count as u64);
                self.shared.counters.commands_forwarded_again.add(again);
            }
            self.batches.sent(now, self.origin.next_sent(), self.raft.last().index);
        }
    }

    /// As [`Task::submit`], for commands of this node's clients.
    fn submit_commands(&mut self, now: Duration, commands: &[SessionCommand]) -> bool {
        match self.raft.leader() {
            None => false,
            Some(leader) if leader == self.raft.me().id => {
                self.propose_stamped(now, commands.iter().map(|command| (command.kind, command.payload()))).is_ok()
            }
            Some(_) => self.submit(now, SessionCommand::proposals(commands)),
        }
    }

    /// Sends proposals to the leader, which may be this node. Returns false if that is impossible
    /// now.
    pub(crate) fn submit(&mut self, now: Duration, proposals: Vec<Proposal>) -> bool {
        match self.raft.leader() {
            None => false,
            // As if they were lost. They would be repeated for ever, because none is applied.
            Some(_) if self.shared.is_halted() => true,
            Some(leader) if leader == self.raft.me().id => {
                self.propose_stamped(now, proposals.iter().map(time::parts_of)).is_ok()
            }
            Some(leader) => {
                // A quiet follower would not notice that its leader fails to answer.
                self.raft.wake(now);
                let forward = Message::Forward(Forward { term: self.raft.term(), proposals });
                self.link(leader).is_some_and(|link| link.send(forward))
            }
        }
    }
}
