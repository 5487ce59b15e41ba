//! The leader: takes proposals, replicates and commits them (Raft paper, sections 5.3, 5.4 and 8,
//! and figure 2, "Leaders").
//!
//! The leader sends entries to the followers and writes them to its own disk at the same time. It
//! is one voter among others, and counts itself only when its own write is durable. An entry is
//! committed when a majority has it durably *and* it is of the leader's own term; earlier entries
//! are committed with it (section 5.4.2, figure 8). So that they need not wait for a client, a new
//! leader appends an entry without effect (section 8).
//!
//! A leader that has heard nothing from a majority for `election_timeout_max` steps down with its
//! next heartbeat (thesis, section 6.2): it could commit nothing, and its clients should ask
//! another node.
//!
//! Heartbeats do not depend on the disk, so a leader whose disk hangs would be followed for ever,
//! while the followers commit entries that it must keep in memory. Two limits prevent that. The
//! leader accepts at most `uncommitted_bytes_max`. And when a write has hung for `write_stall_max`
//! and the others have committed past it, the leader steps down in favour of one of them. If they
//! have committed nothing, its disk is not the worst one, and it stays, so that reads go on.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_wal::record::HEADER_BYTES;
use thiserror::Error;

use super::agreement::Reports;
use super::commit_lag::CommitLag;
use super::io::Output;
use super::lease::Lease;
use super::log::Log;
use super::options::Options;
use super::pace::Distance;
use super::progress::Peer;
use super::quiet::Activity;
use super::read_index::ReadQueue;
use super::{Cause, Raft, State};
use crate::message::{
    AppendEntriesReply, AppendResult, InstallSnapshotReply, PROPOSAL_BYTES_MAX, Proposal, SnapshotResult,
};
use crate::planted::{self, Mistake, rule};
use crate::types::{Configuration, Entries, Entry, EntryId, Index, Kind, Member, NodeId, Term, kind};

pub(super) struct Leader {
    /// The other members of the configuration in force, voters and learners.
    pub(super) peers: BTreeMap<Member, Peer>,
    pub(super) reads: ReadQueue,
    /// First entry of this leader's term.
    pub(crate) first: Index,
    /// The last entry that the clients of any follower wait for.
    pub(super) awaited: Index,
    /// The last entry that any follower was granted in this term; see `grant`.
    pub(super) granted: Index,
    pub(super) commit_lag: CommitLag,
    /// Number of the last round; see `read_index`. Every heartbeat is a round.
    pub(super) round: u64,
    pub(super) heartbeat_at: Duration,
    /// When the followers that a round has left out are asked too; see `asking`.
    pub(super) ask_all_at: Option<Duration>,
    pub(super) activity: Activity,
    /// When this leader was last quiet. Until then no follower owed it a reply.
    pub(super) woke_at: Duration,
    /// How long a majority takes to answer a round: a moving average, as in TCP (RFC 6298).
    pub(super) round_trip: Duration,
    pub(super) distance: Distance,
    /// Bytes of the entries of this term that are not committed.
    uncommitted_bytes: usize,
    pub(super) transfer: Option<Transfer>,
    pub(super) lease: Lease,
    pub(super) reports: Reports,
}

/// Leadership on its way to another node; see `transfer`.
pub(super) struct Transfer {
    pub(super) to: Member,
    /// When the leader gives up and goes on.
    pub(super) until: Duration,
    /// Whether TimeoutNow has been sent.
    pub(super) is_ordered: bool,
}

/// Why nothing was proposed.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let refused = follower().propose(NOW, 0, &[command("count")]);
/// assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// For the caller: this node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// For the caller, later: too many bytes wait to be committed, or to become durable on this
    /// node.
    #[error("{waiting_bytes} bytes are waiting to be committed or written; {bytes} more would exceed the limit")]
    Busy {
        /// Bytes that wait.
        waiting_bytes: usize,
        /// Bytes of the refused proposals.
        bytes: usize,
    },
    /// For the caller, soon: leadership is being transferred to another node, and the next leader
    /// will accept the proposal.
    #[error("leadership is being transferred to node {to}")]
    Transferring {
        /// The node that gets the leadership.
        to: NodeId,
    },
    /// For the operator: this node's log has no room.
    #[error("the disk is full")]
    DiskFull,
    /// For the caller: only the core makes entries of this kind.
    #[error("entries of kind {} cannot be proposed", kind.0)]
    Reserved {
        /// The kind.
        kind: Kind,
    },
    /// For the caller: the payload is too long for an entry.
    #[error("payload of {bytes} bytes exceeds the limit of {PROPOSAL_BYTES_MAX}")]
    TooLarge {
        /// Bytes of the payload.
        bytes: usize,
    },
}

impl Leader {
    /// A leader whose term begins after the last entry in the log.
    pub(super) fn new(raft: &Raft) -> Leader {
        let last = raft.log.last().index;
        let others = raft.configurations.effective().members().filter(|member| *member != raft.me);
        let peer = |member: Member| (member, Peer::new(last, raft.connections.get(&member).copied(), raft.now));
        Leader {
            peers: others.map(peer).collect(),
            reads: ReadQueue::default(),
            first: last.next(),
            awaited: Index::ZERO,
            granted: Index::ZERO,
            commit_lag: CommitLag::default(),
            round: 0,
            heartbeat_at: raft.now,
            ask_all_at: None,
            activity: Activity::Busy,
            woke_at: Duration::ZERO,
            round_trip: Duration::ZERO,
            distance: Distance::default(),
            uncommitted_bytes: 0,
            transfer: None,
            lease: Lease::default(),
            reports: Reports::default(),
        }
    }

    /// When the leader has something to do, if there is no input before.
    pub(super) fn deadline(&self) -> Duration {
        let transfer = self.transfer.as_ref().map(|transfer| transfer.until);
        let reads = self.reads.deadline().into_iter().chain(self.reads.round_at()).chain(self.ask_all_at);
        let commits = self.peers.values().filter_map(|peer| peer.tell_commit_at);
        reads.chain(transfer).chain(commits).fold(self.heartbeat_at, Duration::min)
    }

    /// When the leader steps down, unless more voters answer before: by then a majority has been
    /// silent for too long. The leader itself counts as heard.
    fn silent_at(&self, configuration: &Configuration, me: Member, options: &Options) -> Duration {
        let heard_at = self.majority(configuration, me, Duration::MAX, |peer| peer.heard_at);
        heard_at.max(self.woke_at).saturating_add(options.election_timeout_max)
    }

    pub(crate) fn begin_round(&mut self, now: Duration) {
        self.round += 1;
        self.lease.round_begins(self.round, now);
    }

    /// Whether a peer keeps up with the log; see [`Peer::has_caught_up`].
    pub(super) fn has_caught_up(&self, member: Member, deadline: Duration) -> bool {
        self.peers.get(&member).is_some_and(|peer| peer.has_caught_up(deadline))
    }

    /// First entry of this leader's term.
    pub(super) fn first(&self) -> Index {
        self.first
    }

    /// `peer` has a new connection, or none. A TimeoutNow on the old one may be lost, so a transfer
    /// to `peer` ends.
    pub(super) fn reconnect(&mut self, peer: Member, connection: Option<u64>, last: Index) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.to == peer) {
            self.transfer = None;
        }
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.reconnect(connection, last);
        }
    }

    /// All followers that were heard lately hold every entry up to here, or are receiving or
    /// loading a checkpoint that does.
    pub(super) fn held_by_all(&self, now: Duration, options: &Options) -> Option<Index> {
        self.peers.values().filter_map(|peer| peer.needs_after(now, options)).min()
    }

    /// The greatest value that a majority has reached. The leader itself has reached `own`, which
    /// does not count if it is no voter any more.
    pub(super) fn majority<T: Ord + Copy>(
        &self,
        configuration: &Configuration,
        me: Member,
        own: T,
        of_peer: impl Fn(&Peer) -> T,
    ) -> T {
        let peer = |member: &Member| self.peers.get(member).expect("every other member is a peer");
        configuration.reached(|member| if member == me { own } else { of_peer(peer(&member)) })
    }
}

impl Raft {
    /// Appends entries with these proposals, all of them or none, and returns the last entry.
    ///
    /// Their stamp is the greater of `stamp_ms` (the wall clock) and the last stamp in the log, so
    /// stamps go back only with an entry of the kind [`STEP`](kind::STEP). The outcome is known
    /// when the entries are applied; another leader may have replaced them by then.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]; nothing has been appended then.
    pub fn propose(&mut self, now: Duration, stamp_ms: u64, proposals: &[Proposal]) -> Result<EntryId, ProposeError> {
        self.propose_parts(now, stamp_ms, proposals.iter().map(|one| (one.kind, [&one.payload[..], &[]])))
    }

    /// As [`Raft::propose`], with the kind of each entry and a payload in two parts.
    pub(crate) fn propose_parts<'a>(
        &mut self,
        now: Duration,
        stamp_ms: u64,
        proposals: impl Iterator<Item = (Kind, [&'a [u8]; 2])> + Clone,
    ) -> Result<EntryId, ProposeError> {
        self.note_input(now);
        let leader = self.leader();
        let State::Leader(state) = &self.state else { return Err(ProposeError::NotLeader { leader }) };
        let sizes = proposals.clone().map(|(_, [first, second])| first.len() + second.len());
        if let Some(bytes) = sizes.clone().find(|bytes| *bytes > PROPOSAL_BYTES_MAX) {
            return Err(ProposeError::TooLarge { bytes });
        }
        if let Some((kind, _)) = proposals.clone().find(|(kind, _)| kind::is_reserved(*kind)) {
            return Err(ProposeError::Reserved { kind });
        }
        if let Some(to) = state.transfer_to() {
            return Err(ProposeError::Transferring { to });
        }
        if self.is_disk_full {
            return Err(ProposeError::DiskFull);
        }
        let bytes: usize = sizes.map(|bytes| HEADER_BYTES + bytes).sum();
        let waiting_bytes = state.uncommitted_bytes.max(self.writes.in_flight_bytes() + self.log.unwritten_bytes());
        if waiting_bytes > 0 && waiting_bytes + bytes > self.options.uncommitted_bytes_max {
            return Err(ProposeError::Busy { waiting_bytes, bytes });
        }
        self.append_proposals(stamp_ms, proposals, bytes);
        Ok(self.log.last())
    }

    /// Clients of `peer` wait for these entries, so it must hear at once when they are committed.
    /// Other commit indexes reach a follower with the next entries, or soon after. From feature
    /// level 7 on, `peer` may also get a `CommitGrant` for them.
    pub fn hurry(&mut self, peer: Member, last: Index) {
        self.has_input = true;
        if let State::Leader(leader) = &mut self.state
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.awaited = peer.awaited.max(last);
            leader.awaited = leader.awaited.max(last);
        }
    }

    /// Appends an entry of the core's own.
    pub(super) fn append_own(&mut self, kind: Kind, payload: Bytes) {
        let bytes = HEADER_BYTES + payload.len();
        self.append_proposals(0, std::iter::once((kind, [&payload[..], &[]])), bytes);
    }

    /// Encodes all entries into one piece of memory.
    fn append_proposals<'a>(
        &mut self,
        stamp_ms: u64,
        proposals: impl Iterator<Item = (Kind, [&'a [u8]; 2])>,
        bytes: usize,
    ) {
        let mut last_ms = self.stamp_ms;
        let term = self.hard_state.term;
        let mut index = self.log.last().index;
        let mut buffer = BytesMut::with_capacity(bytes);
        let encode = |(kind, payload): (Kind, [&[u8]; 2])| {
            index = index.next();
            last_ms = if kind == kind::STEP { stamp_ms } else { stamp_ms.max(last_ms) };
            Entry::encode_parts(&mut buffer, EntryId::new(term, index), last_ms, kind, &payload)
        };
        let entries: Entries = proposals.map(encode).collect();
        self.append(entries);
        if let State::Leader(leader) = &mut self.state {
            leader.uncommitted_bytes += bytes;
        }
    }

    /// A candidate has won its election: appends the no-op of this term and sends heartbeats.
    pub(super) fn become_leader(&mut self) {
        let leader = Leader::new(self);
        self.leaderless_terms = 0;
        self.enter(State::Leader(leader));
        self.append_own(kind::NOOP, Bytes::new());
        self.handle_leader_timeout();
        self.report_mark();
    }

    /// Sends heartbeats when they are due. Steps down if a majority has been silent for too long by
    /// then, or if the others commit without this node's disk.
    pub(super) fn handle_leader_timeout(&mut self) {
        let is_outrun = self.is_stalled() && self.committed > self.writes.durable();
        let interval = self.heartbeat_interval();
        let State::Leader(leader) = &mut self.state else { return };
        if is_outrun {
            self.cause = Cause::DiskStalled;
            return self.step_down();
        }
        if self.now >= leader.heartbeat_at {
            if self.quiet.is_allowed {
                leader.count_heartbeat(self.now);
            }
            if self.now >= leader.silent_at(self.configurations.effective(), self.me, &self.options) {
                self.cause = Cause::MajoritySilent;
                return self.become_follower(self.hard_state.term, None);
            }
            leader.heartbeat_at = self.now + interval;
            leader.begin_round(self.now);
            leader.ask_all();
            self.replace_wiped_members();
        }
        self.refuse_expired_reads();
    }

    pub(super) fn handle_append_entries_reply(&mut self, from: Member, reply: AppendEntriesReply) {
        let now = self.now;
        let deadline = self.catch_up_deadline();
        let Some((round, peer, log)) = self.replying_peer(from, reply.term, reply.connection) else { return };
        let is_of_later_round = reply.round > round && !planted::is(Mistake::StaleAcknowledgement);
        if reply.result == AppendResult::StaleTerm || is_of_later_round {
            return;
        }
        if reply.round > peer.answered_round {
            peer.answered_round = reply.round;
            peer.answered_at = now;
        }
        match reply.result {
            AppendResult::Durable(index) => {
                peer.acknowledged(index, log);
                peer.advance_catch_up(log.last().index, now, deadline);
                if index > self.committed {
                    self.advance_commit();
                }
            }
            AppendResult::Mismatch { refused, hint } => peer.refused(refused, hint, log),
            AppendResult::Awake => self.wake(now),
            AppendResult::Alive | AppendResult::StaleTerm => {}
        }
    }

    pub(super) fn handle_install_snapshot_reply(&mut self, from: Member, reply: InstallSnapshotReply) {
        let now = self.now;
        let soon = now + self.options.heartbeat_interval;
        let later = now + self.options.election_timeout_max;
        let Some((_, peer, log)) = self.replying_peer(from, reply.term, reply.connection) else { return };
        match reply.result {
            SnapshotResult::Continue { offset } => peer.snapshot_wanted(reply.last, offset, now, later),
            SnapshotResult::Installed => peer.snapshot_installed(reply.last, log, now, soon),
            SnapshotResult::Failed => {
                // The whole file was sent in vain and will be sent again, so wait for longer.
                peer.snapshot_failed(now, later);
                self.outputs.push_back(Output::VerifySnapshot { last: reply.last });
            }
            SnapshotResult::StaleTerm => {}
        }
        self.advance_commit();
    }

    /// The peer that sent a reply, if this node leads in the reply's term and sent the request on
    /// the present connection. Steps down if the reply has a later term.
    fn replying_peer(&mut self, from: Member, term: Term, connection: u64) -> Option<(u64, &mut Peer, &Log)> {
        if term > self.hard_state.term && matches!(self.state, State::Leader(_)) {
            self.follow_later_term(from, term);
        }
        let State::Leader(leader) = &mut self.state else { return None };
        let peer = leader.peers.get_mut(&from)?;
        let is_present = term == self.hard_state.term && peer.connection == Some(connection);
        if !is_present && !planted::is(Mistake::StaleAcknowledgement) {
            return None;
        }
        peer.heard_at = self.now;
        Some((leader.round, peer, &self.log))
    }

    /// Commits the entries that a majority has durably, if the last of them is of this term
    /// (section 5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let own = self.durable_and_sound();
        let State::Leader(leader) = &mut self.state else { return };
        let reached = leader.majority(self.configurations.effective(), self.me, own, |peer| peer.match_index);
        let is_own_term = self.log.term(reached) == Some(self.hard_state.term);
        if reached <= self.committed || !rule(Mistake::OldTermCommittedByCounting, is_own_term) {
            return;
        }
        // Entries of this term stay in memory until they have been committed and handed out.
        let newly_of_term = self.log.tail_from(self.committed.next().max(leader.first));
        let newly_committed = newly_of_term.take_while(|entry| entry.index() <= reached);
        leader.uncommitted_bytes -= newly_committed.map(|entry| entry.frame().len()).sum::<usize>();
        leader.commit_lag.committed(self.now, reached);
        self.committed = reached;
    }

    /// Answers the reads whose round a majority has answered, and whose index is committed.
    pub(super) fn confirm_reads(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        if !leader.reads.is_asking() && !leader.lease.is_asking() {
            return;
        }
        let own = leader.round;
        let round = leader.majority(self.configurations.effective(), self.me, own, |peer| peer.answered_round);
        if let Some(begun_at) = leader.lease.round_answered(round) {
            leader.round_trip = (leader.round_trip * 7 + (self.now - begun_at)) / 8;
            leader.distance.add(self.now, self.now - begun_at);
            leader.commit_lag.round_answered(self.now - begun_at);
        }
        let round = if planted::is(Mistake::ReadWithoutConfirmation) { u64::MAX } else { round };
        let committed = self.committed_for_reads();
        while let State::Leader(leader) = &mut self.state
            && let Some((index, readers)) = leader.reads.confirmed(self.now, round, committed)
        {
            if !leader.reads.is_asking() {
                leader.ask_all_at = None;
            }
            for reader in readers {
                self.answer_reader(reader, Some(index));
            }
        }
    }

    /// Sends each follower the entries, rounds and commit index that it has not been sent yet.
    pub(super) fn flush_leader(&mut self) {
        self.update_activity();
        self.confirm_reads();
        self.ask_for_reads();
        self.feed_followers();
        self.send_grants();
        self.advance_transfer();
        // A single voter is a majority, and gets no reply that would confirm its reads.
        self.confirm_reads();
    }

    pub(super) fn feed_followers(&mut self) {
        let Some((leader, mut sending)) = self.leading() else { return };
        let round = leader.round;
        for (to, peer) in &mut leader.peers {
            sending.feed(*to, peer, round);
        }
    }
}
