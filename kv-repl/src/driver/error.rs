//! The errors of the handle's calls. Each one says what is certain and who has to act.

use thiserror::Error;

use crate::driver::config::{COMMAND_BYTES_MAX, VOTERS_MAX};
use crate::driver::obstacle::Obstacle;
use crate::message::{CALL_BYTES_MAX, CallRefusal};
use crate::raft;
use crate::types::{ADDRESS_BYTES_MAX, Index, MEMBERS_MAX, NodeId};

/// Why a write has no outcome. Treat a variant that you do not know like [`WriteError::Unknown`].
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let too_large = "x".repeat(COMMAND_BYTES_MAX + 1);
/// assert_eq!(node.write(too_large).await, Err(WriteError::TooLarge));
/// node.shutdown().await;
/// assert_eq!(node.write("alice 5".to_owned()).await, Err(WriteError::Stopped), "certainly not made");
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError {
    /// There was no leader, or no room for more writes, until the write timed out; or this node was
    /// removed. The write has entered no log and will not happen.
    #[error("timed out waiting for a leader; the write was not applied")]
    NoLeader,
    /// The log of this node had no room until the write timed out: its disk is full, or too many
    /// files are open. The write has entered no log and will not happen.
    #[error("the disk is full; the write was not applied")]
    DiskFull,
    /// The write was sent to the leader. It may or may not be executed, now or later; this node
    /// cannot tell. The write has timed out, or the node has stopped, failed or been removed:
    /// [`Health::obstacle`](crate::health::Health::obstacle) tells these apart.
    #[error("the write was not acknowledged; it may or may not have been applied")]
    Unknown,
    /// The command is longer than [`COMMAND_BYTES_MAX`].
    #[error("the command is longer than {COMMAND_BYTES_MAX} bytes")]
    TooLarge,
    /// The state of this node differs from the majority's. The node refuses all requests until its
    /// state has been replaced. The write was not made.
    #[error("this node's state has diverged from the majority; the write was not applied")]
    Diverged,
    /// This node stopped before it sent the write. The write has entered no log and will not
    /// happen.
    #[error("this node has stopped; the write was not applied")]
    Stopped,
    /// The client on whose behalf the task writes has given up. The write will not happen.
    #[error("the client has given up; the write was not applied")]
    GivenUp,
}

/// Why a read was not answered.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let mut config = ReplicaConfig::recommended(2, dir.path().join("two"), [(2, "two"), (3, "three")]);
/// config.read_timeout = std::time::Duration::from_millis(20);
/// let alone = Replica::<Ledger>::open(config, network.transport("two")).await?; // node 3 never comes
/// let refused = alone.read(Consistency::Linearizable, |ledger| ledger.0.len()).await;
/// assert_eq!(refused, Err(ReadError::NoLeader));
/// assert_eq!(alone.local(|ledger, _| ledger.0.len()), 0, "its own state can still be read");
/// # alone.shutdown().await;
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed the read in time.
    #[error("timed out waiting for a leader")]
    NoLeader,
    /// The state of this node differs from the majority's. The node refuses all requests until its
    /// state has been replaced.
    #[error("this node's state has diverged from the majority")]
    Diverged,
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// Why a call to another node's program has no answer. [`CallError::may_have_arrived`] says what is
/// certain.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let refused = node.calls().send(NodeId::new(2), "alice".into()).await.unwrap_err();
/// assert_eq!(refused, CallError::NotConnected { to: NodeId::new(2) });
/// assert!(!refused.may_have_arrived(), "the call can be made again");
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CallError {
    /// This node has no connection to the other one.
    #[error("node {to} is not connected; the request was not sent")]
    NotConnected {
        /// The other node.
        to: NodeId,
    },
    /// The request is longer than [`CALL_BYTES_MAX`].
    #[error("the request is longer than {CALL_BYTES_MAX} bytes")]
    TooLarge,
    /// The program of the other node takes no calls: see
    /// [`Calls::serve`](crate::calls::Calls::serve).
    #[error("the application on the other node does not serve calls")]
    NotServed,
    /// Too many calls waited for an answer, on this node or the other one. The other program has
    /// not seen the request.
    #[error("too many pending calls; the request was not handled")]
    Busy,
    /// This node had stopped before the call.
    #[error("this node has stopped; the request was not sent")]
    Stopped,
    /// The connection has ended, or this node has stopped, before the answer came. The other
    /// program may or may not have handled the request.
    #[error("the connection closed before the reply arrived; the request may or may not have been handled")]
    Lost,
    /// No answer came in time, or it was longer than [`CALL_BYTES_MAX`]. The other program may or
    /// may not have handled the request, or handle it later.
    #[error("timed out waiting for the reply; the request may or may not have been handled")]
    NoAnswer,
}

impl CallError {
    /// Whether the other program may have got the request. If not, the call can be made again
    /// without harm.
    pub fn may_have_arrived(self) -> bool {
        matches!(self, CallError::Lost | CallError::NoAnswer)
    }
}

impl From<CallRefusal> for CallError {
    fn from(refusal: CallRefusal) -> CallError {
        match refusal {
            CallRefusal::NotServed => CallError::NotServed,
            CallRefusal::Busy => CallError::Busy,
            CallRefusal::NoAnswer => CallError::NoAnswer,
        }
    }
}

/// Why leadership was not transferred.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let refused = node.members().transfer_leadership(NodeId::new(2)).await;
/// assert!(matches!(refused, Err(TransferError::Refused(raft::TransferRefused::NotAnotherVoter { .. }))));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The transfer has not begun: the leader refused it, or this node could not ask the leader.
    #[error(transparent)]
    Refused(#[from] raft::TransferRefused),
    /// The target did not become the leader in time: it did not catch up, did not answer, or was
    /// not elected.
    #[error("node {to} did not take over leadership")]
    Failed {
        /// The target.
        to: NodeId,
        /// The present leader, if known.
        leader: Option<NodeId>,
    },
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// The leader's release takes this request from no other node. Nothing has changed.
    #[error("the leader, node {leader}, runs an older release; make this call on that node")]
    OlderLeader {
        /// The leader.
        leader: NodeId,
    },
}

/// Why the membership was not changed, or has not changed yet.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// assert_eq!(node.members().remove(1).await, Err(MembershipError::LastVoter { id: NodeId::new(1) }));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// The request did not reach a leader: none is known, or it has changed. Nothing has changed
    /// in the cluster.
    #[error("this node is not the leader; ask {}", name(*leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader could not accept the request now, or lost leadership before the request was
    /// committed. Try again.
    #[error("the leader could not accept the request now; try again")]
    TryAgain,
    /// A newer request for the same node has replaced this one.
    #[error("superseded by a newer request for the same node")]
    Superseded,
    /// The cluster already has the maximum number of voters.
    #[error("at most {VOTERS_MAX} voters are supported")]
    TooManyVoters,
    /// The cluster already has the maximum number of learners.
    #[error("at most {MEMBERS_MAX} learners are supported")]
    TooManyLearners,
    /// There is nothing to remove: no node had this id. A node that was removed before is no error.
    #[error("node {id} is not a member of the cluster, and never was")]
    NeverAMember {
        /// The requested node.
        id: NodeId,
    },
    /// The last voter cannot be removed.
    #[error("node {id} is the only voter")]
    LastVoter {
        /// The last voter.
        id: NodeId,
    },
    /// The node id is 0, or the address is too long.
    #[error("node ids start at 1, and addresses have at most {ADDRESS_BYTES_MAX} bytes")]
    Invalid,
    /// This node has stopped, or its cluster has not been bootstrapped. If the request was
    /// committed before, the next leader carries it out.
    #[error("this node is not running")]
    Stopped,
    /// This node was removed from its cluster before it saw the outcome. The request may still be
    /// carried out: repeat it on a member.
    #[error("this node was removed from its cluster; the request may still be carried out, so repeat it on a member")]
    Removed,
    /// The node at that address has the data of another cluster, for example because it was opened
    /// with only itself as a peer. The request stays in force until the node is removed.
    #[error("node {id} belongs to another cluster; it is added once it joins with an empty directory")]
    OtherCluster {
        /// The requested node.
        id: NodeId,
    },
    /// There was no connection to the node in time. [`PeerStatus::problem`] says why. The request
    /// stays in force until the node is removed.
    ///
    /// [`PeerStatus::problem`]: crate::status::PeerStatus::problem
    #[error("there is no connection to node {id}; it is added once there is one, so check its address and the status")]
    NotConnected {
        /// The requested node.
        id: NodeId,
    },
    /// The cluster has not made the change in time: it has no quorum, or would have none after the
    /// change. The request may still be carried out.
    #[error("too few nodes are available to change node {id}; the request may still be carried out")]
    NoQuorum {
        /// The requested node.
        id: NodeId,
    },
    /// The node is connected, but has stopped catching up, for example because its disk is full.
    /// Its own [obstacle](crate::health::Health::obstacle) may say why. The request stays in force
    /// until the node is removed.
    #[error("node {id} has stopped catching up; it votes once it has caught up, so check its disk and its status")]
    Stalled {
        /// The requested node.
        id: NodeId,
    },
    /// This node applies no entries, so it cannot learn the outcome. The request may still be
    /// carried out.
    #[error("{0}; the request may still be carried out")]
    Unavailable(Obstacle),
}

/// Why the feature level was not raised.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.shutdown().await;
/// assert_eq!(node.members().raise_level().await, Err(LevelError::NotRunning));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LevelError {
    /// Only the leader accepts this request.
    #[error("this node is not the leader; ask {}", name(*leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// These members are not connected, or run an older release. Start or upgrade them, or remove
    /// them from the cluster.
    #[error("{}", held(by))]
    Held {
        /// The members that hold the level back.
        by: Vec<NodeId>,
    },
    /// This node has stopped, or its cluster has not been bootstrapped.
    #[error("this node is not running")]
    NotRunning,
    /// This node has not applied the new level within the write timeout, and has a lasting
    /// obstacle. The level may still rise.
    #[error("the new feature level is not in force yet: {0}")]
    Unavailable(Obstacle),
}

/// The leader, as an error message names it.
fn name(leader: Option<NodeId>) -> String {
    leader.map_or("the leader".to_owned(), |leader| format!("node {leader}"))
}

fn held(by: &[NodeId]) -> String {
    if let [one] = by {
        return format!("node {one} is not connected, or runs an older release; start or upgrade it");
    }
    let ids: Vec<String> = by.iter().map(NodeId::to_string).collect();
    format!("nodes {} are not connected, or run an older release; start or upgrade them", ids.join(", "))
}

/// Why a stream of changes ended early.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let last = node.checkpoint().await?;
/// node.shutdown().await;
/// let node = Replica::<Ledger>::open(config, network.transport("one")).await?; // it reads the checkpoint
/// let gone = ChangesError::Gone { from: Index::new(1), oldest: last.next() };
/// assert_eq!(node.changes(Index::new(1)).next().await, Some(Err(gone)));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangesError {
    /// This node does not have all changes from that entry on. It started from a later checkpoint,
    /// received one, or has dropped the oldest changes to make room. Read the whole state and its
    /// index with [`Replica::local`](crate::Replica::local), then follow the changes after that
    /// index. A [`Watch`](crate::changes::Watch) also ends with this while the state
    /// [differs](crate::health::Health::is_diverged) from the majority's.
    ///
    /// The cluster may also not have reached that entry yet. Then the index is from another
    /// cluster, or the cluster was set back to older data.
    #[error("{}", gone(*from, *oldest))]
    Gone {
        /// The first entry that was asked for.
        from: Index,
        /// The first entry from which on all changes are kept, or will be.
        oldest: Index,
    },
    /// This node keeps no changes:
    /// [`ReplicaConfig::changes_bytes_max`](crate::ReplicaConfig::changes_bytes_max) is zero.
    #[error("this node keeps no change history")]
    NotKept,
    /// This node cannot serve, and the watch [requires](crate::changes::Watch::require_leader)
    /// that. Continue on another node.
    #[error("this node receives no changes: {0}")]
    Unavailable(Obstacle),
}

fn gone(from: Index, oldest: Index) -> String {
    if from > oldest {
        return format!(
            "this cluster has no entry {from} yet (its next entry is {oldest}): the index is from another cluster, or \
             the cluster was rolled back. Read the state again, and resume after its index"
        );
    }
    format!("changes from entry {from} are no longer retained; the oldest retained entry is {oldest}")
}

/// Why [`Replica::applied_entries`](crate::unstable::ReplicaExt::applied_entries) has no entries.
///
/// ```
/// # use kv_repl::unstable::ReplicaExt;
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// let first = node.first_kept_entry();
/// assert!(node.applied_entries(first, 1 << 20).is_ok());
/// let gone = unstable::EntriesError::Gone { from: first.prev(), oldest: first };
/// assert_eq!(node.applied_entries(first.prev(), 1 << 20), Err(gone));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum EntriesError {
    /// A checkpoint covers the entry, and the log has removed it. Copy the whole state instead.
    #[error("the log no longer has entry {from}; its first entry is {oldest}")]
    Gone {
        /// The first entry that was asked for.
        from: Index,
        /// The first entry that the log still has.
        oldest: Index,
    },
    /// The entry is corrupt. Other nodes have it too.
    #[error("cannot read entry {from}: {reason}")]
    Unreadable {
        /// The first entry that was asked for.
        from: Index,
        /// What the log says.
        reason: String,
    },
}

/// Why no checkpoint was written.
///
/// ```
#[doc = include_str!("../doc/ledger.md")]
#[doc = include_str!("../doc/node.md")]
/// node.shutdown().await;
/// assert_eq!(node.checkpoint().await, Err(ReplicaCheckpointError::NotRunning));
#[doc = include_str!("../doc/end.md")]
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReplicaCheckpointError {
    /// The disk or the state machine returned an error. Earlier checkpoints and the log are
    /// unaffected.
    #[error("could not write a checkpoint: {0}")]
    Failed(String),
    /// This node has stopped, or its cluster has not been bootstrapped.
    #[error("this node is not running")]
    NotRunning,
}
