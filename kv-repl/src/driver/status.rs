//! The status that a node reports.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::driver::obstacle::Obstacle;
use crate::raft::{Cause, Role};
use crate::types::{Configuration, EntryId, Index, Levels, Member, NodeId, Term};

/// The role, positions, state hash and peers of a node: see
/// [`Replica::status`](crate::Replica::status).
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let status: ReplicaStatus = node.status();
/// assert_eq!((status.role, status.leader), (Role::Leader, Some(status.me.id)));
/// assert!(status.applied <= status.committed && status.committed <= status.last);
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// This node, with its incarnation.
    pub me: Member,
    /// Its role in the Raft algorithm.
    pub role: Role,
    /// Why it has this role. On a leader, this is the reason of the last election.
    pub cause: Cause,
    /// Its term.
    pub term: Term,
    /// The leader, if it knows one.
    pub leader: Option<NodeId>,
    /// The entry before the first one of its log. A checkpoint has all entries up to it.
    pub base: Index,
    /// The last entry of its log.
    pub last: Index,
    /// The last entry that its log has durably.
    pub durable: Index,
    /// The last entry that it knows to be committed.
    pub committed: Index,
    /// The last committed entry that a leader has told it of. Its own log may not have it yet.
    pub leader_committed: Index,
    /// The last entry that it has applied.
    pub applied: Index,
    /// The last entry that `state_hash` covers. With the default
    /// [digest](crate::StateMachine::digest), or after a panic in `apply`, it is that of the last
    /// comparison or of the node's start. Index and hash are zero if the node has no such hash.
    pub hash_index: Index,
    /// The hash of the replicated state.
    pub state_hash: [u8; 32],
    /// The id of its cluster; `None` before the cluster is bootstrapped.
    pub cluster: Option<[u8; 32]>,
    /// The members of the cluster: the configuration in force on this node.
    pub configuration: Arc<Configuration>,
    /// Whether its log has lost entries that have not been repaired from other nodes yet.
    pub is_damaged: bool,
    /// The other nodes. Once this node is a member, they are the members, the nodes that are being
    /// added, and those in its list of peers that answer.
    pub peers: Vec<PeerStatus>,
    /// Why it cannot answer requests, if it knows a reason.
    pub obstacle: Option<Obstacle>,
    /// The members that keep the cluster at its feature level although this node supports a higher
    /// one: they are not connected, or run an older release. The level itself is in
    /// `configuration`.
    pub level_held_by: Vec<NodeId>,
    /// The highest feature levels that this node supports.
    pub levels_known: Levels,
    /// How far this node's wall clock is ahead of those of a majority, in milliseconds; negative if
    /// it is behind. See [`Replica::clock_ms`](crate::Replica::clock_ms).
    pub clock_ahead_ms: i64,
    /// How far the cluster's time is ahead of the clocks of a majority, in milliseconds; negative
    /// if it is behind. It is zero unless these agree with each other, and differ from it by more
    /// than ten seconds. That lasts only if the time cannot
    /// [step](crate::StateMachine::clock_step).
    pub time_ahead_ms: i64,
    /// The last entry in its newest checkpoint; zero if it has none.
    pub checkpoint: EntryId,
    /// The free space on the disk of its data directory, as it was some seconds ago; `None` if it
    /// is unknown.
    pub disk: Option<DiskSpace>,
    /// Whether this node leads and knows that the nodes have different states, and that no majority
    /// has the same one. Then nothing tells which is right, and none is replaced.
    pub states_undecided: bool,
    /// Whether this node has found that [`save`](crate::StateMachine::save) writes equal states as
    /// different bytes, as for a `HashMap`. It then ignores different state hashes until it
    /// restarts, so it would miss a real divergence. Save in a fixed order, or implement
    /// [`digest`](crate::StateMachine::digest). Only a node that has seen a difference checks this.
    pub is_save_nondeterministic: bool,
    /// Whether the last attempt to write a checkpoint has failed. No write is lost, but the log
    /// grows until one succeeds.
    pub has_checkpoint_failed: bool,
}

/// The free space on the disk of a node: see [`ReplicaStatus::disk`].
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let disk: Option<DiskSpace> = node.status().disk;
/// if disk.is_some_and(DiskSpace::is_low) {
///     println!("free space on the disk of node 1");
/// }
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// What the node can still write.
    pub free_bytes: u64,
    /// The room for two checkpoints of the present state and a segment of the log.
    pub needed_bytes: u64,
}

impl DiskSpace {
    /// Whether there is less than the node needs, so that it may have to refuse writes soon.
    pub fn is_low(self) -> bool {
        self.free_bytes < self.needed_bytes
    }

    /// Whether there is room for four checkpoints: of the present state, and of this size.
    pub(crate) fn is_plenty(self, checkpoint_bytes: u64) -> bool {
        self.free_bytes / 2 >= self.needed_bytes && self.free_bytes / 4 >= checkpoint_bytes
    }
}

impl ReplicaStatus {
    /// The status of a node that has just started and has heard from no other node. Use it in tests
    /// of code that shows a status.
    pub fn initial(me: Member) -> ReplicaStatus {
        ReplicaStatus {
            me,
            role: Role::Follower,
            cause: Cause::Started,
            term: Term::ZERO,
            leader: None,
            base: Index::ZERO,
            last: Index::ZERO,
            durable: Index::ZERO,
            committed: Index::ZERO,
            leader_committed: Index::ZERO,
            applied: Index::ZERO,
            hash_index: Index::ZERO,
            state_hash: [0; 32],
            cluster: None,
            configuration: Arc::default(),
            is_damaged: false,
            peers: Vec::new(),
            obstacle: None,
            level_held_by: Vec::new(),
            levels_known: Levels::FIRST,
            clock_ahead_ms: 0,
            time_ahead_ms: 0,
            checkpoint: EntryId::ZERO,
            disk: None,
            states_undecided: false,
            is_save_nondeterministic: false,
            has_checkpoint_failed: false,
        }
    }
}

/// What a node knows about another one.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let three = [(1, "one"), (2, "two"), (3, "three")];
/// let config = ReplicaConfig::recommended(1, dir.path().join("other"), three);
/// let first = Replica::<Ledger>::open(config, network.transport("one")).await?;
/// let missing = first.status().peers.into_iter().filter(|peer: &PeerStatus| !peer.connected);
/// assert_eq!(missing.map(|peer| peer.peer_address).collect::<Vec<_>>(), ["two", "three"]);
/// # first.shutdown().await;
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The other node.
    pub id: NodeId,
    /// The address at which this node dials it.
    pub peer_address: String,
    /// The address for its clients, from its last greeting.
    pub client_address: Option<String>,
    /// Whether this node has a connection to it.
    pub connected: bool,
    /// How long ago the last connection to it was opened; `None` if there was none.
    pub last_connected: Option<Duration>,
    /// How long ago its last message arrived; `None` if none has. A peer that hangs stays
    /// connected. One that runs sends a message every second, except in an idle group of `Groups`.
    pub last_heard: Option<Duration>,
    /// Connections that this node has opened to it.
    pub connections_opened: u64,
    /// How often this node could not connect to it.
    pub connections_failed: u64,
    /// Why there is no connection to it, if the last attempt has failed.
    pub problem: Option<PeerProblem>,
    /// How many entries of the leader's log it has not stored durably yet. Only the leader knows
    /// this, and only of members.
    pub entries_behind: Option<u64>,
    /// The last entry that its log has durably. Only the leader knows this, and only of members.
    pub durable: Option<Index>,
    /// How long it has lacked entries without storing any; `None` if it lacks none. Only the leader
    /// knows this, and only of members.
    pub stalled_for: Option<Duration>,
}

/// Why a node has no connection to another one: see [`PeerStatus::problem`].
///
/// ```
/// use kv_repl::status::PeerProblem;
/// use kv_repl::NodeId;
///
/// let (here, there) = ([1, 2].map(NodeId::new).to_vec(), vec![NodeId::new(2)]);
/// assert!(PeerProblem::OtherPeers { here, there }.to_string().contains("the same list"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerProblem {
    /// No connection could be opened. The peer may not run yet.
    Unreachable {
        /// The error of the last attempt.
        reason: String,
    },
    /// Both nodes belong to no cluster, and were started with different lists of peers.
    OtherPeers {
        /// The nodes in the list of this one.
        here: Vec<NodeId>,
        /// Those in the list of the peer.
        there: Vec<NodeId>,
    },
    /// One of the two nodes refuses the other.
    Refused {
        /// The reason, and what to do. "You" is the refused node.
        reason: String,
    },
}

impl fmt::Display for PeerProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &[NodeId]| ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
        match self {
            PeerProblem::Unreachable { reason } => f.write_str(reason),
            PeerProblem::OtherPeers { here, there } => write!(
                f,
                "it was started with peers {}, but this node with {}; give every node the same list",
                list(there),
                list(here)
            ),
            PeerProblem::Refused { reason } => write!(f, "refused: {reason}"),
        }
    }
}

impl PeerStatus {
    /// The status of a peer that has not connected yet. Use it in tests of code that shows a
    /// status.
    pub fn initial(id: NodeId, peer_address: impl Into<String>) -> PeerStatus {
        PeerView { peer_address: peer_address.into(), ..PeerView::default() }.status(id, Duration::ZERO, None)
    }
}

/// A peer, as known from its last greeting and the connection to it.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerView {
    pub(crate) peer_address: String,
    pub(crate) client_address: Option<String>,
    /// The member that is connected; its incarnation tells which disk it has.
    pub(crate) connected: Option<Member>,
    /// When the last connection to it was opened, on the monotonic clock.
    pub(crate) connected_at: Option<Duration>,
    /// When its last message or greeting arrived, on the same clock.
    pub(crate) heard_at: Option<Duration>,
    pub(crate) connections_opened: u64,
    pub(crate) connections_failed: u64,
    /// Why there is no connection.
    pub(crate) problem: Option<PeerProblem>,
    /// The last entry that it has durably, as the leader knows it. Out of date on other nodes.
    pub(crate) durable: Option<Index>,
    /// The same, but a member without data counts as having what the leader's log no longer has.
    pub(crate) stored: Option<Index>,
    /// How many bytes it has of the checkpoint that it is being sent. Out of date on other nodes.
    pub(crate) checkpoint_offset: Option<u64>,
    /// Since when `durable` has stayed behind the leader's log without advancing.
    pub(crate) stalled_since: Option<Duration>,
    /// It was removed, and is dialed only to be told so.
    pub(crate) is_removed: bool,
    /// A request has asked for it as a member.
    pub(crate) is_requested: bool,
}

impl PeerView {
    /// Whether anything runs at its address, as far as this node knows.
    pub(crate) fn answers(&self) -> bool {
        self.connected.is_some() || !matches!(self.problem, None | Some(PeerProblem::Unreachable { .. }))
    }

    /// A connection to this member is open.
    pub(crate) fn connected(&mut self, now: Duration, member: Member) {
        self.connected = Some(member);
        self.connected_at = Some(now);
        self.heard_at = Some(now);
        self.problem = None;
        self.connections_opened += 1;
    }

    /// Notes how much of the leader's log it has durably. That log ends at `last`.
    pub(crate) fn note_durable(&mut self, now: Duration, durable: Option<Index>, last: Index) {
        if durable.is_none_or(|durable| durable >= last) {
            self.stalled_since = None;
        } else if durable != self.durable || self.stalled_since.is_none() {
            self.stalled_since = Some(now);
        }
        self.durable = durable;
    }

    /// Notes why there is no connection.
    pub(crate) fn failed(&mut self, problem: PeerProblem) {
        // The peer also refuses this node because of the lists, and says it in words.
        let is_known = matches!(self.problem, Some(PeerProblem::OtherPeers { .. }))
            && matches!(problem, PeerProblem::Refused { .. });
        if !is_known {
            self.problem = Some(problem);
        }
    }

    /// The status for the handle. `leading_to` is the last entry of the log, if this node leads.
    pub(crate) fn status(&self, id: NodeId, now: Duration, leading_to: Option<Index>) -> PeerStatus {
        PeerStatus {
            id,
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            connected: self.connected.is_some(),
            last_connected: self.connected_at.map(|at| now.saturating_sub(at)),
            last_heard: self.heard_at.map(|at| now.saturating_sub(at)),
            connections_opened: self.connections_opened,
            connections_failed: self.connections_failed,
            problem: self.problem.clone().filter(|_| self.connected.is_none()),
            entries_behind: leading_to.zip(self.stored).map(|(last, stored)| last.get().saturating_sub(stored.get())),
            durable: leading_to.and(self.durable),
            stalled_for: leading_to.and(self.stalled_since).map(|since| now.saturating_sub(since)),
        }
    }
}

/// The role and positions of a node: see [`Replica::watch`](crate::Replica::watch).
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let mut summaries = node.watch();
/// node.write("alice 5".to_owned()).await?;
/// let applied = node.local(|_, applied| applied);
/// while let Some(summary) = summaries.next().await {
///     if summary.applied >= applied {
///         break;
///     }
/// }
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StatusSummary {
    /// Its role in the Raft algorithm.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader, if it knows one.
    pub leader: Option<NodeId>,
    /// The last entry that it knows to be committed.
    pub committed: Index,
    /// The last entry that it has applied.
    pub applied: Index,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_lasts_while_a_follower_lacks_entries_and_stores_none() {
        let mut view = PeerView::default();
        for (now_s, durable, last, stalled_s) in [
            (10, 5, 5, None),
            (20, 5, 6, Some(0)),
            (30, 5, 8, Some(10)),
            (40, 6, 8, Some(0)),
            (45, 6, 8, Some(5)),
            (50, 8, 8, None),
        ] {
            let (now, last) = (Duration::from_secs(now_s), Index::new(last));
            view.note_durable(now, Some(Index::new(durable)), last);
            let status = view.status(NodeId::new(2), now, Some(last));
            assert_eq!(status.stalled_for, stalled_s.map(Duration::from_secs), "at {now_s} s");
        }
    }
}
