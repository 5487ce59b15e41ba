//! Events sent to the event loop by this node's own threads and by its handle.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::driver::error::{CallError, LevelError, MembershipError, ReplicaCheckpointError};
use crate::driver::lock::LockStep;
use crate::driver::state::epochs::LastEpochs;
use crate::driver::state::members::{DesiredMember, DesiredMembers};
use crate::message::CallReply;
use crate::raft::{Doubt, Durable, LogRead, SnapshotProgress, TransferRefused};
use crate::types::{Configuration, Entries, EntryId, Index, Levels, Member, NodeId};

/// Answers a request for a checkpoint with the last entry that it contains.
pub(crate) type CheckpointReply = oneshot::Sender<Result<Index, ReplicaCheckpointError>>;

/// A request of this node's program to that of another node.
pub(crate) struct ProgramCall {
    pub(crate) to: NodeId,
    pub(crate) request: Bytes,
    pub(crate) reply: oneshot::Sender<Result<Bytes, CallError>>,
}

/// Sends events to the event loop.
#[derive(Clone, Debug)]
pub(crate) struct CoreSender(mpsc::UnboundedSender<NodeEvent>);

impl CoreSender {
    /// A sender and the queue that the event loop reads.
    pub(crate) fn channel() -> (CoreSender, mpsc::UnboundedReceiver<NodeEvent>) {
        let (sender, events) = mpsc::unbounded_channel();
        (CoreSender(sender), events)
    }

    /// Queues an event. If the event loop has ended, the event is dropped, and with it the sender
    /// of a reply: so a caller that waits for a reply learns that the node has stopped.
    pub(crate) fn tell(&self, event: NodeEvent) {
        let _ = self.0.send(event);
    }
}

/// An event from a thread of this node, or a request from its handle.
pub(crate) enum NodeEvent {
    /// A sync, which took this time, has made this write durable.
    Durable(Durable, Duration),
    /// The log has no room for new writes, or has room again.
    DiskFull(bool),
    /// The disk has become short of room, or is no longer.
    DiskRoom,
    /// Entries for a peer were read from the log.
    LogRead(LogRead),
    /// These entries have replaced lost ones in the log.
    Repaired(Entries),
    /// The disk has lost the stored bytes of these entries: store the copies again. The token is
    /// dropped when that is done, or cannot be done.
    Suspects(Entries, Arc<()>),
    /// The disk has lost the newest vote: store it again.
    StateSuspect,
    /// Exactly these entries of the log can no longer be read.
    Unreadable(Vec<Range<Index>>),
    /// Of these copies, so many were stored again; `None` if the disk is full. Whether they came
    /// from another node.
    StoredAgain { copies: Entries, count: Option<u64>, is_fetched: bool },
    /// This node's state differs from the majority's, or still does after it was replaced, or
    /// equals it again.
    Diverged(bool),
    /// The check of a default digest that differs from the majority's has begun, lasts, or is over.
    Doubt(Doubt),
    /// The state was replaced by that of a received checkpoint, because it differed from the
    /// majority's. No older checkpoint is left.
    StateReplaced,
    /// The epochs of this disk are durable. The other nodes may now be told the newest one.
    EpochsKept,
    /// The mark at this index was applied, and the state hash was this.
    Marked(Index, [u8; 32]),
    /// The thread that hashes a view has a result for the applier.
    HasherFinished,
    /// Hashing the state at a mark has taken this long in the background.
    HashTook(Duration),
    /// This node has checked whether the state machine saves equal states as equal bytes.
    SaveChecked { is_deterministic: bool },
    /// A piece of a received checkpoint was stored or refused.
    Snapshot { from: Member, progress: SnapshotProgress },
    /// The session of this process is open.
    SessionOpen(u64),
    /// Another process has taken over the session of this node. This process opens a new one with
    /// this nonce.
    SessionReplaced { nonce: u64 },
    /// The log lacks a command of this process: send the unanswered ones again.
    Resend,
    /// Commands or a writing call of this process were answered, which the event loop may wait for.
    Answered,
    /// The announced requests have come, for which the event loop holds a commit.
    Announced,
    /// The next deadline of the state machine has changed, or expired data is left.
    Expiry,
    /// Checkpoints cover the log up to this entry.
    Checkpointed(EntryId),
    /// This node's program has answered a call from that of another node.
    CallAnswered { to: Member, reply: CallReply },
    /// A checkpoint was written, or could not be written. Another one may be due.
    CheckpointFinished,
    /// A follower needs a checkpoint that contains this entry, and this node has none.
    CheckpointWanted { needed: Index },
    /// Request: how far the logs of the members are durable.
    AskedDurable(oneshot::Sender<Vec<(NodeId, Index)>>),
    /// Request: write a checkpoint.
    AskedCheckpoint(CheckpointReply),
    /// The applied state has new desired members, a new configuration, or a new epoch of a disk.
    Membership { desired: DesiredMembers, configuration: Configuration, epochs: LastEpochs },
    /// Request: add, change or remove a member. Answered when the entry is proposed.
    RequestMember { id: NodeId, wanted: DesiredMember, reply: oneshot::Sender<Result<EntryId, MembershipError>> },
    /// A thread has failed, so this node stops.
    Failed(String),
    /// Request: transfer leadership to this node, or to any.
    Transfer { to: Option<NodeId>, reply: oneshot::Sender<Result<NodeId, TransferRefused>> },
    /// Request: call the program of another node.
    Call(ProgramCall),
    /// Request: pass a membership request on to the leader.
    AskLeader { request: Bytes, reply: oneshot::Sender<Result<Bytes, CallError>> },
    /// Request: raise the feature level, up to a limit. Answered with the new level.
    RaiseLevel { reply: oneshot::Sender<Result<Levels, LevelError>> },
    /// Request: a step of the lock of the log with this number.
    Lock(u64, LockStep),
    /// Request: take no more part in Raft, because this node has pledged to skip an entry.
    Withdraw(oneshot::Sender<()>),
    /// Request: stop the node.
    Stop,
}
