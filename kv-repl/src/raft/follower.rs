//! The follower: takes the leader's entries into its log (Raft paper, section 5.3 and figure 2,
//! "Receiver implementation").
//!
//! A follower reports two facts to the leader, and keeps them apart:
//!
//! - *Alive*: this node follows the leader. It answers this at once, however slow its disk is.
//! - *Durable*: the log equals the leader's up to this index, and is on the disk up to there:
//!
//! ```text
//!   min(durable, matched)      matched: up to here the log equals that of the leader of this term
//! ```
//!
//! The follower reports this index whenever it has grown, so one sync gives one acknowledgement,
//! however many messages it covers. `matched` is at least the commit index (Leader Completeness,
//! figure 3). It never falls within a term, because entries of the term's one leader never
//! contradict each other.

use super::log::end_of_chain;
use super::read_index::AskedReads;
use super::{Cause, Raft, State};
use crate::message::{AppendEntries, AppendEntriesReply, AppendResult, LeaseWaiver, Message, VoteReply};
use crate::planted::{self, Mistake};
use crate::types::{Entries, Entry, EntryId, HardState, Index, Member, Term};

#[derive(Default)]
pub(super) struct Follower {
    pub(super) leader: Option<Member>,
    /// The candidate that gets this node's vote as soon as the vote is durable.
    pub(super) vote_due: Option<Member>,
    /// The checkpoint to report as installed as soon as the log is durable up to its end, and the
    /// connection it came on.
    pub(super) installed_due: Option<(EntryId, u64)>,
    /// The connection that the last piece of a checkpoint came on.
    pub(super) snapshot_connection: u64,
    /// The last entry of a checkpoint that is received to replace a wrong state.
    pub(super) taken_state: Option<Index>,
    /// The reads that wait for the leader's answer.
    pub(super) reads: AskedReads,
    /// Up to here the log equals the leader's. Zero until entries have been accepted.
    pub(super) matched: Index,
    /// Entries up to here are committed once they are on this disk; see `grant`.
    pub(super) granted: Index,
    /// The last index that was reported as durable.
    acknowledged: Index,
    /// Round and connection of the last AppendEntries that was accepted.
    round: u64,
    connection: u64,
    /// The last round that was answered.
    answered_round: u64,
}

impl Follower {
    pub(super) fn new(leader: Option<Member>) -> Follower {
        Follower { leader, ..Follower::default() }
    }

    /// Notes an AppendEntries whose entries, up to `upto`, are in the log now. Returns whether its
    /// round has been answered.
    fn accepted(&mut self, upto: Index, committed: Index, round: u64, connection: u64) -> bool {
        self.matched = self.matched.max(upto).max(committed);
        let is_answered = round <= self.answered_round && connection == self.connection;
        self.round = round;
        self.connection = connection;
        is_answered
    }

    /// The answer to entries up to `upto`, where the log is durable up to `durable`. If `upto` is
    /// durable, that is the answer. Otherwise an empty message, or the first one of a round, is
    /// answered at once. `None`: the acknowledgement that follows the sync is enough.
    fn answer(&mut self, upto: Index, durable: Index, is_empty: bool) -> Option<AppendResult> {
        let result = if durable >= upto {
            self.acknowledged = durable;
            AppendResult::Durable(durable)
        } else if is_empty || self.round > self.answered_round {
            AppendResult::Alive
        } else {
            return None;
        };
        self.answered_round = self.answered_round.max(self.round);
        Some(result)
    }
}

impl Raft {
    /// Accepts `from` as the leader of `term`, which is not behind this node's. Returns false if
    /// the term has another leader: then `from` is not a correct node, and its message is ignored.
    pub(super) fn accept_leader(&mut self, from: Member, term: Term, waiver: Option<LeaseWaiver>) -> bool {
        let is_current = term == self.hard_state.term;
        if is_current && self.leader() != Some(from.id) && planted::is(Mistake::VoteClearedOnStepDown) {
            self.set_hard_state(HardState { term, voted_for: None });
        }
        let known = self.followed();
        match &mut self.state {
            State::Leader(_) if is_current => return false,
            State::Follower(_) if is_current && known.is_some_and(|leader| leader != from) => return false,
            State::Follower(follower) if is_current => follower.leader = Some(from),
            _ => self.become_follower(term, Some(from)),
        }
        if known != Some(from) {
            self.cause = Cause::LeaderHeard;
            self.report_mark();
        }
        self.announce();
        self.end_quiet();
        self.hear_leader(from, waiver);
        true
    }

    pub(super) fn handle_append_entries(&mut self, from: Member, append: AppendEntries) {
        let round = append.round;
        let connection = append.connection;
        if append.term < self.hard_state.term {
            return self.reply_to_append(from, round, connection, AppendResult::StaleTerm);
        }
        if !is_well_formed(&append) || !self.accept_leader(from, append.term, append.waiver) {
            return;
        }
        let told_before = self.leader_committed;
        self.leader_committed = told_before.max(append.committed);
        if self.is_damaged() && !planted::is(Mistake::DamagedAcknowledges) {
            return self.reply_to_append(from, round, connection, AppendResult::Alive);
        }
        let prev = append.prev;
        if prev.index > self.committed && !self.log.contains(prev) {
            let hint = self.log.last_within(prev).unwrap_or(EntryId::ZERO);
            return self.reply_to_append(from, round, connection, AppendResult::Mismatch { refused: prev.index, hint });
        }
        let is_empty = append.entries.is_empty();
        let upto = prev.index.plus(append.entries.len() as u64);
        if !self.take_entries(prev, append.entries) {
            return;
        }
        let State::Follower(follower) = &mut self.state else { return };
        let is_answered = follower.accepted(upto, self.committed, round, connection);
        let committed = self.committed.max(append.committed.min(follower.matched));
        // The leader's commit index is news even if this node has got there by a grant.
        let known = if follower.granted > told_before { self.committed.min(told_before) } else { self.committed };
        let is_news = is_empty && append.committed.min(follower.matched) > known;
        self.committed = committed;
        if append.is_quiet {
            self.begin_quiet();
        }
        // An empty message that only tells a new commit index needs no answer, if the leader has
        // one of this round.
        if is_news && is_answered {
            return;
        }
        // A leader that probes sends no entries until it has such an answer. The entry after a lost
        // one is needed to fetch that.
        let upto = self.first_unsound().map_or(upto, |lost| upto.min(lost.prev()));
        let durable = self.durable_match();
        let State::Follower(follower) = &mut self.state else { return };
        if let Some(result) = follower.answer(upto, durable, is_empty) {
            self.reply_to_append(from, round, connection, result);
        }
    }

    /// Skips entries that are in the log already, and appends the rest in place of any that
    /// contradict them. A delayed message may hold only a part of what is in the log, which cuts
    /// nothing off (section 5.3, figure 2, rule 3). Returns false if the entries contradict
    /// committed ones: then they are not from a correct leader.
    fn take_entries(&mut self, prev: EntryId, entries: Entries) -> bool {
        let is_new = |entry: &Entry| entry.index() > self.committed && !self.log.contains(entry.id());
        let Some(first) = entries.iter().position(is_new) else { return true };
        let before = first.checked_sub(1).map_or(prev, |at| entries[at].id());
        if !self.log.contains(before) {
            return false;
        }
        self.append(entries.part(first..entries.len()));
        true
    }

    /// Up to where the log equals the leader's and is durable. Zero while the term of the reply is
    /// not durable.
    pub(super) fn durable_match(&self) -> Index {
        match &self.state {
            State::Follower(follower) if planted::is(Mistake::AcknowledgedBeforeSync) => follower.matched,
            State::Follower(follower) if self.writes.is_hard_state_durable() => {
                follower.matched.min(self.durable_and_sound())
            }
            _ => Index::ZERO,
        }
    }

    /// Sends the vote and the acknowledgements that waited for durability.
    pub(super) fn release_follower(&mut self) {
        if !self.writes.is_hard_state_durable() && !planted::is(Mistake::VoteBeforeSync) {
            return;
        }
        let term = self.hard_state.term;
        let durable = self.durable_match();
        let State::Follower(follower) = &mut self.state else { return };
        if let Some(candidate) = follower.vote_due.take() {
            // The candidate gets a whole election timeout from now on, however long the disk took.
            self.await_election();
            self.send(candidate, Message::RequestVoteReply(VoteReply { term, granted: true }));
        }
        self.release_installed();
        let State::Follower(follower) = &mut self.state else { return };
        if let Some(leader) = follower.leader
            && durable > follower.acknowledged
        {
            follower.acknowledged = durable;
            let round = follower.round;
            let connection = follower.connection;
            self.reply_to_append(leader, round, connection, AppendResult::Durable(durable));
        }
    }

    /// Tells the leader that this node is no longer quiet.
    pub(super) fn ask_for_heartbeat(&mut self) {
        if let State::Follower(Follower { leader: Some(leader), round, connection, .. }) = self.state {
            self.reply_to_append(leader, round, connection, AppendResult::Awake);
        }
    }

    /// Tells the leader that this node runs, as a reply to a round that it has answered already.
    pub(super) fn repeat_alive(&mut self) {
        if let State::Follower(Follower { leader: Some(leader), round, connection, .. }) = self.state {
            self.reply_to_append(leader, round, connection, AppendResult::Alive);
        }
    }

    fn reply_to_append(&mut self, to: Member, round: u64, connection: u64, result: AppendResult) {
        let reply = AppendEntriesReply { term: self.hard_state.term, round, connection, result };
        self.send(to, Message::AppendEntriesReply(reply));
    }
}

/// Whether these can be entries of the sender's log after `prev`.
fn is_well_formed(append: &AppendEntries) -> bool {
    end_of_chain(append.prev, &append.entries).is_some_and(|last| last.term <= append.term)
}
