//! What can be read of the core from outside: its getters, [`RaftStatus`], and the invariants.

use std::collections::BTreeSet;
use std::time::Duration;

use super::io::Output;
use super::progress::{Peer, Progress};
use super::{Raft, Role, State};
use crate::types::{Configuration, EntryId, HardState, Index, Member, NodeId, Term};

/// The state of a node, all in one.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let status = leader().status();
/// assert_eq!((status.role, status.term), (Role::Leader, Term::new(1)));
/// assert_eq!((status.committed, status.last), (Index::new(1), id(1, 1)));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftStatus {
    /// The node.
    pub me: Member,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of this term, if known.
    pub leader: Option<NodeId>,
    /// The entry before the first one in its log.
    pub base: EntryId,
    /// The last entry in its log.
    pub last: EntryId,
    /// Its log is durable up to here.
    pub durable: Index,
    /// Entries up to here are committed, as far as the node knows.
    pub committed: Index,
    /// The configuration in force, which need not be committed yet.
    pub configuration: Configuration,
    /// On a leader, the progress of each other member. Empty on other nodes.
    pub peers: Vec<PeerProgress>,
}

/// What a leader knows of another member.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let behind = |peer: &&PeerProgress| peer.match_index == Index::ZERO;
/// let status = leader().status();
/// assert_eq!(status.peers.iter().find(behind).map(|peer| peer.member), Some(member(3)), "it has not answered yet");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerProgress {
    /// The member.
    pub member: Member,
    /// Whether there is a connection to it.
    pub is_connected: bool,
    /// How the leader sends it entries.
    pub progress: ProgressKind,
    /// Its log equals the leader's up to here, durably.
    pub match_index: Index,
    /// The next entry to send to it.
    pub next_index: Index,
    /// Messages with entries that it has not acknowledged.
    pub in_flight_messages: usize,
}

/// How a leader sends entries to a follower.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let progress: Vec<_> = leader().status().peers.iter().map(|peer| peer.progress).collect();
/// assert_eq!(progress, [ProgressKind::Replicate, ProgressKind::Probe]); // only node 2 has answered
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressKind {
    /// The leader looks for the last common entry.
    Probe,
    /// The leader sends entries.
    Replicate,
    /// The leader sends a checkpoint.
    Snapshot,
}

impl Raft {
    /// This node, with the incarnation of its disk.
    pub fn me(&self) -> Member {
        self.me
    }

    /// The role of this node.
    pub fn role(&self) -> Role {
        match &self.state {
            State::Follower(_) => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// The latest term that this node knows.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Term and vote, durable or not.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The leader of this term, if known. It may be this node.
    pub fn leader(&self) -> Option<NodeId> {
        let leader = if matches!(self.state, State::Leader(_)) { Some(self.me) } else { self.followed() };
        leader.map(|leader| leader.id)
    }

    /// Entries up to here are committed, as far as this node knows.
    pub fn committed(&self) -> Index {
        self.committed
    }

    /// Entries up to here are committed, as far as a leader has told this node. Its own log may not
    /// reach that far.
    pub fn leader_committed(&self) -> Index {
        self.leader_committed.max(self.committed)
    }

    /// The entry before the first one in the log.
    pub fn base(&self) -> EntryId {
        self.log.base()
    }

    /// The last entry in the log, durable or not.
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// The log as it is now is durable up to here.
    pub fn durable(&self) -> Index {
        self.writes.durable()
    }

    /// The shortest time in which a majority has recently answered this leader. Zero if that is
    /// unknown, or this node does not lead.
    pub(crate) fn shortest_round_trip(&self) -> Duration {
        if let State::Leader(leader) = &self.state { leader.distance.round_trip() } else { Duration::ZERO }
    }

    /// The log is durable up to here on at least one node, as far as this one knows.
    pub(crate) fn stored(&self) -> Index {
        let peers = match &self.state {
            State::Leader(leader) => leader.peers.values().map(|peer| peer.match_index).max(),
            _ => None,
        };
        peers.unwrap_or_default().max(self.durable())
    }

    /// Whether this entry is durable on this node, in the log or covered by a checkpoint.
    pub fn holds(&self, id: EntryId) -> bool {
        self.durable() >= id.index && (id.index <= self.log.base().index || self.log.contains(id))
    }

    /// The entry with this index, if it is in the log or the last one before it.
    pub fn id_at(&self, index: Index) -> Option<EntryId> {
        self.log.term(index).map(|term| EntryId::new(term, index))
    }

    /// Whether a received checkpoint waits for the disk before it is loaded; see
    /// [`super::Output::Restore`].
    pub fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// Whether the received checkpoint that ends with `last` will be loaded.
    pub(crate) fn will_restore(&self, last: EntryId) -> bool {
        let is_due = |output: &Output| matches!(output, Output::Restore { last: due } if *due == last);
        self.restore == Some(last) || self.outputs.iter().any(is_due)
    }

    /// Whether the disk has no room for the log.
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// The configuration in force, which need not be committed yet (thesis, section 4.1).
    pub fn configuration(&self) -> &Configuration {
        self.configurations.effective()
    }

    /// Whether the configuration in force is committed.
    pub fn is_configuration_committed(&self) -> bool {
        self.configurations.index() <= self.committed
    }

    /// The state of this node, all in one.
    pub fn status(&self) -> RaftStatus {
        RaftStatus {
            me: self.me,
            role: self.role(),
            term: self.term(),
            leader: self.leader(),
            base: self.base(),
            last: self.last(),
            durable: self.durable(),
            committed: self.committed,
            configuration: self.configuration().clone(),
            peers: self.peers(),
        }
    }

    /// The log of this other member equals the leader's up to here, durably. `None` if this node
    /// does not lead, or no member has this id.
    pub(crate) fn stored_by(&self, id: NodeId) -> Option<Index> {
        self.peer_with(id).map(|peer| peer.match_index)
    }

    /// How many bytes of a checkpoint this other member has, while this leader sends it one.
    pub(crate) fn checkpoint_offset_of(&self, id: NodeId) -> Option<u64> {
        let Progress::Snapshot(transfer) = &self.peer_with(id)?.progress else { return None };
        Some(transfer.wanted.map_or(0, |(_, offset)| offset))
    }

    fn peer_with(&self, id: NodeId) -> Option<&Peer> {
        let State::Leader(leader) = &self.state else { return None };
        // While a lost disk is replaced there are two members with one id. The connected one
        // counts.
        let same = leader.peers.iter().filter(|(member, _)| member.id == id).map(|(_, peer)| peer);
        same.max_by_key(|peer| peer.connection.is_some())
    }

    fn peers(&self) -> Vec<PeerProgress> {
        let State::Leader(leader) = &self.state else { return Vec::new() };
        let summary = |(member, peer): (&Member, &Peer)| {
            let (progress, in_flight_messages) = match &peer.progress {
                Progress::Probe { .. } => (ProgressKind::Probe, 0),
                Progress::Replicate { in_flight, .. } => (ProgressKind::Replicate, in_flight.len()),
                Progress::Snapshot(_) => (ProgressKind::Snapshot, 0),
            };
            PeerProgress {
                member: *member,
                is_connected: peer.connection.is_some(),
                progress,
                match_index: peer.match_index,
                next_index: peer.next_index,
                in_flight_messages,
            }
        };
        leader.peers.iter().map(summary).collect()
    }

    /// Checks the core's invariants. The time this takes grows with the entries in memory, so it is
    /// for tests and simulations.
    ///
    /// # Panics
    ///
    /// If an invariant does not hold: the core has a bug.
    pub fn invariants(&self) {
        self.log.check();
        let base = self.log.base();
        let last = self.log.last();
        let durable = self.writes.durable();
        assert!(last.term <= self.hard_state.term, "no entry is of a later term");
        assert!(base.index <= self.handed_out, "a checkpoint covers applied entries only");
        assert!(self.handed_out <= self.committed, "only committed entries are applied");
        assert!(self.committed <= last.index, "committed entries are in the log");
        assert!(durable <= last.index, "durable entries are in the log");
        let in_log = self.configurations.in_log();
        let is_within = |(at, _): &(Index, _)| *at > base.index && *at <= last.index;
        assert!(in_log.iter().all(is_within), "configurations are of entries in the log");
        let in_memory = self.log.tail_first();
        assert!(in_memory <= durable.max(base.index).next(), "entries that are not durable are in memory");
        if let State::Follower(follower) = &self.state {
            let is_silent = !self.is_damaged() || follower.matched == Index::ZERO;
            assert!(is_silent, "a node with a damaged log has acknowledged nothing");
        }
        if let State::Leader(leader) = &self.state {
            assert_eq!(self.hard_state.voted_for, Some(self.me), "a leader has voted for itself");
            let others = |member: &Member| *member != self.me;
            let members: BTreeSet<Member> = self.configuration().members().filter(others).collect();
            assert!(leader.peers.keys().eq(members.iter()), "the peers are the other members");
            assert!(leader.peers.values().all(|peer| peer.match_index <= last.index), "no peer is ahead of the leader");
            assert!(leader.peers.values().all(|peer| peer.next_index > peer.match_index), "nothing is sent twice");
        }
    }
}
