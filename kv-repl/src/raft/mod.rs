//! The Raft core as a pure state machine: no I/O, clock or randomness. Time, seed, messages and
//! disk completions go in, [`Output`]s come out.
//!
//! It follows figure 2 of the Raft paper (Ongaro and Ousterhout, "In Search of an Understandable
//! Consensus Algorithm", extended version), and these sections of Ongaro's thesis: 3.10 (leadership
//! transfer), 4 (membership), 6.2 (a leader without a majority steps down), 6.4 (ReadIndex) and 9.6
//! (pre-vote).
//!
//! ```text
//!                 times out             majority would vote         majority voted
//!   Follower -------------------> PreCandidate ----------> Candidate ----------------> Leader
//!      ^                               |                       |                          |
//!      +--- a leader of this term, a later term, or a majority that fell silent (leader) -+
//! ```
//!
//! # Driving it
//!
//! 1. Pass in every event through the `handle_*` methods, [`Raft::propose`] and [`Raft::read`].
//! 2. Call [`Raft::poll_output`] until it returns `None`, and carry out each output.
//! 3. Sleep until [`Raft::poll_timeout`] at the latest.
//!
//! The core decides what to send and write only when it is polled, so many inputs in a row make one
//! write, and one message to each peer. Times are durations since any fixed moment and never go
//! back.
//!
//! # What makes acknowledgements true
//!
//! `writes` knows what is durable, and only a [`Durable`] teaches it. Everything that depends on
//! the disk is kept as state ("a vote is due", "acknowledged so far"). One function, `release`,
//! emits it when the disk has caught up.

// Where to find what:
//
// | file | what it does |
// |---|---|
// | `io` | inputs and outputs, as plain types |
// | `follower`, `candidate`, `leader` | the roles: data, and the messages that each handles |
// | `progress`, `sending` | what a leader knows of one follower, and what it sends to it |
// | `log`, `writes` | terms and newest entries; what is durable |
// | `configurations`, `membership` | the configurations in the log; changing them |
// | `read_index`, `asking`, `lease` | reads without a log entry |
// | `grant`, `commit_lag` | a follower commits the entries that its clients wait for; when that pays |
// | `failover` | when a leader is given up; fast elections |
// | `connections`, `quiet` | who is connected; rare heartbeats in an idle group |
// | `transfer` | handing leadership over |
// | `snapshot` | a follower's checkpoint |
// | `log_repair`, `entry_repair` | repair of a log that has lost entries |
// | `agreement`, `divergence` | comparison of state hashes; replacing a state that differs |

mod agreement;
mod asking;
mod candidate;
mod cause;
mod commit_lag;
mod configurations;
mod connections;
mod divergence;
mod entry_repair;
mod failover;
mod follower;
mod grant;
mod io;
mod leader;
mod lease;
mod log;
mod log_repair;
mod membership;
mod options;
mod pace;
mod progress;
mod quiet;
mod read_index;
mod rng;
mod sending;
mod snapshot;
mod status;
pub(crate) mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod transfer;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use self::candidate::{Candidate, PreCandidate};
use self::configurations::Configurations;
use self::entry_repair::EntryRepair;
use self::failover::Failover;
use self::follower::Follower;
use self::leader::Leader;
use self::log::Log;
use self::log_repair::{Damage, Fetching};
use self::quiet::Quiet;
use self::rng::Rng;
use self::writes::Writes;
use crate::message::Message;
use crate::planted::{self, Mistake};
use crate::types::{Entries, Entry, EntryId, HardState, Index, Member, Term};

pub use self::agreement::Agreed;
pub(crate) use self::agreement::{Doubt, HashTrust, MARKS_MAX};
pub use self::cause::Cause;
pub use self::io::{
    Apply, Boot, Durable, LogRead, LogReadResult, Lost, Output, ReadLog, Role, RoleChange, SendSnapshot,
    SnapshotProgress, Write,
};
pub use self::leader::ProposeError;
pub use self::membership::ChangeError;
pub use self::options::{Options, OptionsError};
pub(crate) use self::pace::Pace;
pub(crate) use self::progress::LOADING_TIME_MAX;
pub(crate) use self::quiet::QUIET_TIMEOUT;
pub use self::status::{PeerProgress, ProgressKind, RaftStatus};
pub use self::transfer::TransferRefused;

/// How far ahead of this node's term the term of a message may be. With one election a second, a
/// cluster needs more than a century for so many terms, so a term further ahead is not from this
/// cluster. A node that accepted a term near the greatest number could never follow a leader again.
const TERMS_MISSED_MAX: u64 = 1 << 32;

/// One node's part in Raft.
///
#[doc = include_str!("../doc/raft.md")]
pub struct Raft {
    me: Member,
    options: Options,
    configurations: Configurations,
    hard_state: HardState,
    log: Log,
    writes: Writes,
    committed: Index,
    /// What the last leader that this node has heard said to be committed.
    leader_committed: Index,
    /// Entries up to here have been given to the state machine ([`Output::Apply`]), or are in a
    /// checkpoint that has been.
    handed_out: Index,
    /// The checkpoint that the state machine loads when the reset of the log is durable.
    restore: Option<EntryId>,
    state: State,
    /// The last [`Output::Role`].
    announced: RoleChange,
    cause: Cause,
    /// The latest time that was passed in.
    now: Duration,
    election_at: Duration,
    /// How long a leader may be silent. Drawn anew for each election.
    election_timeout: Duration,
    /// The terms that this node has entered since it last knew a leader.
    leaderless_terms: u32,
    /// When this node last heard a leader.
    heard_leader_at: Option<Duration>,
    failover: Failover,
    quiet: Quiet,
    rng: Rng,
    /// The connected nodes, each with the number of its connection.
    connections: BTreeMap<Member, u64>,
    /// The stamp of the last entry.
    stamp_ms: u64,
    is_disk_full: bool,
    is_any_disk_short: bool,
    last_token: u64,
    /// This replica's state differs from the majority's.
    is_diverged: bool,
    /// It has not been replaced since it was found to differ.
    needs_state: bool,
    hash_trust: HashTrust,
    doubt: Doubt,
    /// See [`Raft::take_replaces_state`].
    replaces_state: bool,
    /// The last mark that this replica has applied, and its state hash there.
    marked: Option<Agreed>,
    /// The lost entries of this node's log; `None` if the log is whole.
    damage: Option<Damage>,
    mending: Option<EntryRepair>,
    /// Requests of other nodes for entries that they have lost, which wait for this node's disk.
    fetching: Vec<Fetching>,
    outputs: VecDeque<Output>,
    /// An input has come since the last `flush`.
    has_input: bool,
}

#[expect(clippy::large_enum_variant, reason = "a node has only one")]
enum State {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Raft {
    /// A node that has just started, as a follower. All that its state machine holds is committed.
    ///
    /// # Panics
    ///
    /// If `options` are not valid or the parts of `boot` contradict each other.
    pub fn new(me: Member, options: Options, boot: Boot, now: Duration) -> Raft {
        options.validate().expect("the caller has validated the options");
        let options = options.bounded();
        assert!(boot.base.index <= boot.applied, "the checkpoint reaches the log");
        assert!(boot.applied <= boot.last, "a log that ends before the checkpoint is reset first");
        let is_in_log = |(at, _): &(Index, _)| *at > boot.applied && *at <= boot.last;
        assert!(boot.configurations.iter().all(is_in_log), "configurations are of entries after the checkpoint");
        let log = Log::with_losses(boot.base, boot.terms, boot.last, &boot.lost);
        assert!(boot.lost.iter().all(|lost| lost.first > boot.applied), "entries in the checkpoint are not lost");
        // The checkpoint can be ahead of the hard state. This node has not voted in a term that its
        // hard state does not know.
        let mut hard_state = boot.hard_state;
        if hard_state.term < log.last().term {
            hard_state = HardState { term: log.last().term, voted_for: None };
        }
        let mut rng = Rng::new(&[options.seed, me.id.get(), me.incarnation.get()]);
        // Tokens begin at a random number, so that a late reply to the process before this one
        // matches no request of this one.
        let last_token = rng.next() >> 1;
        let promised_until = options.lease.map_or(now, |_| now + options.election_timeout_min);
        let mut raft = Raft {
            me,
            options,
            configurations: Configurations::new(boot.configuration, boot.configurations),
            hard_state,
            writes: Writes::new(log.last().index),
            log,
            committed: boot.applied,
            leader_committed: boot.applied,
            handed_out: boot.applied,
            restore: None,
            state: State::Follower(Follower::new(None)),
            announced: RoleChange { role: Role::Follower, term: hard_state.term, leader: None },
            cause: Cause::Started,
            now,
            election_at: now,
            election_timeout: Duration::ZERO,
            leaderless_terms: 0,
            heard_leader_at: None,
            failover: Failover::new(promised_until),
            quiet: Quiet::default(),
            rng,
            connections: BTreeMap::new(),
            stamp_ms: boot.stamp_ms,
            is_disk_full: false,
            is_any_disk_short: false,
            last_token,
            is_diverged: boot.is_diverged,
            needs_state: boot.is_diverged,
            hash_trust: HashTrust::Full,
            doubt: Doubt::None,
            replaces_state: false,
            marked: None,
            damage: Damage::new(boot.lost, now),
            mending: None,
            fetching: Vec::new(),
            outputs: VecDeque::new(),
            has_input: true,
        };
        raft.reset_election_timer();
        raft.hurry_first_election();
        raft
    }

    /// Handles a message from another node.
    ///
    /// Requests and entries are accepted from any node: the sender may be a member by a
    /// configuration that this node has not received yet (thesis, section 4.1). Replies that count
    /// towards a majority are accepted only from members of the configuration in force, incarnation
    /// included: a node that lost its disk is not the one that once voted and acknowledged.
    /// Messages from this node itself, or with an impossible term, are ignored.
    pub fn handle_message(&mut self, now: Duration, from: Member, message: Message) {
        self.note_input(now);
        let from = self.configurations.counted_as(from);
        if from.id == self.me.id || (is_counted(&message) && !self.configurations.effective().is_member(from)) {
            return;
        }
        if message.term().get().saturating_sub(self.hard_state.term.get()) > TERMS_MISSED_MAX {
            return;
        }
        self.hear_peer(from);
        if matches!(message, Message::PreVote(_) | Message::RequestVote(_)) {
            self.wake(now);
        }
        match message {
            Message::PreVote(request) => self.handle_pre_vote(from, request),
            Message::PreVoteReply(reply) => self.handle_pre_vote_reply(from, reply),
            Message::RequestVote(request) => self.handle_request_vote(from, request),
            Message::RequestVoteReply(reply) => self.handle_request_vote_reply(from, reply),
            Message::TimeoutNow(order) => self.handle_timeout_now(from, order),
            Message::AppendEntries(append) => self.handle_append_entries(from, append),
            Message::AppendEntriesReply(reply) => self.handle_append_entries_reply(from, reply),
            Message::CommitGrant(grant) => self.handle_commit_grant(from, grant),
            Message::InstallSnapshot(piece) => self.handle_install_snapshot(from, piece),
            Message::InstallSnapshotReply(reply) => self.handle_install_snapshot_reply(from, reply),
            Message::Marked(marked) => self.handle_marked_message(from, marked),
            Message::FetchEntries(request) => self.handle_fetch_entries(from, request),
            Message::FetchEntriesReply(reply) => self.handle_fetch_entries_reply(reply),
            Message::ReadIndex(request) => self.handle_read_index(from, request),
            Message::ReadIndexReply(reply) => self.handle_read_index_reply(from, reply),
            // For the driver: proposals need a time stamp, and only the driver has a clock.
            Message::Forward(_)
            | Message::Introduce(_)
            | Message::IntroduceReply(_)
            | Message::Call(_)
            | Message::CallReply(_)
            | Message::ChangeMember(_)
            | Message::ReadClock(_)
            | Message::ReadClockReply(_)
            | Message::Removed(_)
            | Message::HeldBlocks(_) => {}
        }
    }

    /// Does the work that is due at `now`, if there is any.
    pub fn handle_timeout(&mut self, now: Duration) {
        self.note_input(now);
        if self.stays_quiet() {
            return self.refuse_expired_reads();
        }
        self.watch_leader();
        match self.state {
            State::Leader(_) => self.handle_leader_timeout(),
            _ if self.election_deadline().is_some_and(|at| self.now >= at) => self.start_pre_vote(),
            _ => self.refuse_expired_reads(),
        }
    }

    /// Takes the proof that a write, and all writes before it, are durable.
    pub fn handle_durable(&mut self, now: Duration, done: Durable) {
        self.note_input(now);
        let written_at = self.writes.oldest_since();
        self.writes.complete(&done);
        self.measure_sync(written_at);
        self.release();
    }

    /// The disk has no room for the log, or has room again.
    ///
    /// While it is full, proposals are refused and everything else goes on. A leader steps down
    /// when a write has waited for `write_stall_max`, if the others can commit without it.
    pub fn handle_disk_full(&mut self, now: Duration, is_full: bool) {
        self.note_input(now);
        self.is_disk_full = is_full;
    }

    /// The greatest time stamp in the log. Later entries have no lower one.
    pub fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// Asks whether the log can be removed up to and including `base`, which durable checkpoints
    /// cover. If so, the core forgets these entries and returns true; only then may the driver
    /// remove them.
    ///
    /// Returns false if the log begins after `base` already, if entries up to there have not been
    /// given out to be applied, or if the entry at `base` is still to be written.
    ///
    /// # Panics
    ///
    /// If `base` is another entry than the log's.
    #[must_use = "the log on the disk is removed only if it is forgotten here"]
    pub fn handle_truncated(&mut self, base: EntryId) -> bool {
        let is_written = base.index < self.log.first_unwritten();
        let is_covered = base.index > self.log.base().index && base.index <= self.handed_out && is_written;
        if is_covered {
            self.has_input = true;
            self.log.truncate_prefix(base);
            self.configurations.truncate_prefix(base.index);
            self.no_longer_lost(Index::ZERO, base.index.next());
        }
        is_covered
    }

    /// The index beyond which the log should not be truncated yet: because a follower needs the
    /// entries after it, or because the state is being replaced by that of this entry. Zero if the
    /// state is still to be replaced: the leader may send a checkpoint that is older than this
    /// node's own.
    ///
    /// Otherwise a follower that is being sent a checkpoint would need another one as soon as it
    /// has it, and a follower that is being sent entries would need a checkpoint. The driver
    /// decides how long to respect this, since it knows how large the log may grow.
    pub fn truncation_floor(&self) -> Index {
        let floor = match &self.state {
            State::Leader(leader) => leader.held_by_all(self.now, &self.options),
            _ if !self.needs_state => None,
            State::Follower(follower) => follower.taken_state.or(Some(Index::ZERO)),
            State::PreCandidate(_) | State::Candidate(_) => Some(Index::ZERO),
        };
        floor.unwrap_or(Index::new(u64::MAX))
    }

    /// The next output to carry out, if there is one.
    pub fn poll_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() && mem::take(&mut self.has_input) {
            self.flush();
        } else if cfg!(debug_assertions) && self.outputs.is_empty() {
            self.flush();
            assert!(self.outputs.is_empty(), "without an input there is no output");
        }
        self.outputs.pop_front()
    }

    /// When to call [`Raft::handle_timeout`], if there is no other input before.
    pub fn poll_timeout(&self) -> Option<Duration> {
        let of_role = match &self.state {
            State::Leader(leader) => Some(leader.deadline()),
            State::Follower(follower) => {
                let repair = self.damage.as_ref().and_then(Damage::deadline);
                let election = self.quiet.until.or_else(|| self.election_deadline());
                election.into_iter().chain(follower.reads.deadline()).chain(repair).min()
            }
            State::PreCandidate(_) | State::Candidate(_) => self.election_deadline(),
        };
        let watch = self.failover.deadline().filter(|_| self.quiet.until.is_none());
        of_role.into_iter().chain(self.entry_repair_deadline()).chain(watch).min()
    }

    /// Decides what to write, send and apply, now that all inputs are in. A leader sends before it
    /// writes, so that its followers write at the same time (thesis, section 10.2.1).
    fn flush(&mut self) {
        self.advance_membership();
        self.advance_repair();
        self.advance_entry_repair();
        let write = self.writes.take(self.now, self.log.take_unwritten());
        self.flush_leader();
        if let Some(write) = write {
            self.outputs.push_back(Output::Write(write));
        }
        self.commit_granted();
        self.hand_out();
        self.log.shrink_tail(self.handed_out.min(self.writes.durable()), self.options.tail_bytes_max);
    }

    /// Emits the committed entries to be applied. Waits while a checkpoint is to be restored, which
    /// comes before them.
    fn hand_out(&mut self) {
        let readable = self.lacks_entry_to_apply().map_or(self.committed, |lost| self.committed.min(lost.prev()));
        if self.handed_out >= readable || self.restore.is_some() {
            return;
        }
        let first = self.handed_out.next();
        let last = readable;
        let tail_first = self.log.tail_first();
        if first < tail_first {
            let last = last.min(tail_first.prev());
            assert!(last <= self.writes.durable(), "entries that are not durable stay in memory");
            self.outputs.push_back(Output::Apply(Apply::Stored { first, last }));
        }
        let pieces: Vec<Entries> = self.log.pieces(first.max(tail_first), last).collect();
        if !pieces.is_empty() {
            self.outputs.push_back(Output::Apply(Apply::Entries(pieces)));
        }
        self.handed_out = last;
    }

    /// Emits the outputs that waited for durability, as far as the disk has got.
    fn release(&mut self) {
        if self.writes.is_reset_durable()
            && let Some(last) = self.restore.take()
        {
            self.outputs.push_back(Output::Restore { last });
        }
        match &self.state {
            State::Follower(_) => self.release_follower(),
            State::PreCandidate(_) => {}
            State::Candidate(_) => self.release_own_vote(),
            State::Leader(_) => self.advance_commit(),
        }
    }

    /// Becomes a follower in `term`, of `leader` if it is known. Only a later term clears the vote:
    /// a node that steps down within a term has still voted in it (CCF #8094).
    fn become_follower(&mut self, term: Term, leader: Option<Member>) {
        assert!(term >= self.hard_state.term, "terms never go back");
        if term > self.hard_state.term || planted::is(Mistake::VoteClearedOnStepDown) {
            self.set_hard_state(HardState { term, voted_for: None });
        }
        if matches!(self.state, State::Leader(_)) {
            self.reset_election_timer();
        }
        let mut follower = Follower::new(leader);
        if let State::Follower(before) = &self.state
            && planted::is(Mistake::AcknowledgedToAnother)
        {
            follower.matched = before.matched;
        }
        self.enter(State::Follower(follower));
    }

    /// Another node has shown a later term: becomes a follower in it.
    fn follow_later_term(&mut self, from: Member, term: Term) {
        self.cause = Cause::LaterTerm { node: from.id };
        self.become_follower(term, None);
    }

    fn enter(&mut self, state: State) {
        self.end_quiet();
        let ended = mem::replace(&mut self.state, state);
        self.refuse_readers(ended);
        self.announce();
    }

    /// Emits [`Output::Role`] if role, term or leader have changed.
    fn announce(&mut self) {
        let change = RoleChange { role: self.role(), term: self.term(), leader: self.leader() };
        if self.announced != change {
            self.announced = change;
            self.outputs.push_back(Output::Role(change));
        }
    }

    /// The leader that this node follows, if it is a follower and knows one.
    fn followed(&self) -> Option<Member> {
        if let State::Follower(follower) = &self.state { follower.leader } else { None }
    }

    fn set_hard_state(&mut self, hard_state: HardState) {
        if hard_state.term > self.hard_state.term {
            self.end_watch();
            self.end_quiet_term();
            self.leaderless_terms = self.leaderless_terms.saturating_add(1);
        }
        self.hard_state = hard_state;
        self.writes.set_hard_state(hard_state);
    }

    /// Appends entries to the log, in place of everything from the first of them on.
    fn append(&mut self, entries: Entries) {
        let Some((first, last)) = entries.first().zip(entries.last()).map(|(a, b)| (a.index(), b.index())) else {
            return;
        };
        assert!(first > self.committed, "committed entries are never replaced");
        self.no_longer_lost(first, Index::new(u64::MAX));
        // The stamps of replaced entries no longer count.
        self.stamp_ms = entries.last().map_or(self.stamp_ms, Entry::stamp_ms);
        let may_differ = self.configurations.append(&entries);
        self.writes.append(first, last);
        self.log.append(entries);
        if may_differ {
            self.configuration_changed();
        }
    }

    /// Every input begins with this: it advances the clock, and makes the next poll look for
    /// outputs.
    fn note_input(&mut self, now: Duration) {
        self.now = self.now.max(now);
        self.has_input = true;
    }

    /// Draws a new timeout. It is random so that split votes do not repeat (Raft paper, section
    /// 5.2).
    fn reset_election_timer(&mut self) {
        let min = self.options.election_timeout_min;
        let max = self.options.election_timeout_max;
        self.election_timeout = self.rng.between(min, max);
        self.election_at = self.now + self.election_timeout;
    }

    fn fresh_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    fn send(&mut self, to: Member, message: Message) {
        self.outputs.push_back(Output::Send { to, message });
    }

    /// Sends the same message to every other voter.
    fn send_to_voters(&mut self, message: &Message) {
        for to in self.configurations.effective().all_voters().filter(|voter| *voter != self.me) {
            self.outputs.push_back(Output::Send { to, message: message.clone() });
        }
    }
}

/// Whether a reply counts towards a majority. `ReadIndexReply` does not: only the leader sends it.
fn is_counted(message: &Message) -> bool {
    matches!(
        message,
        Message::PreVoteReply(_)
            | Message::RequestVoteReply(_)
            | Message::AppendEntriesReply(_)
            | Message::InstallSnapshotReply(_)
            | Message::Marked(_)
    )
}
