//! What the holder of a [`LogLock`](crate::unstable::LogLock) and the event loop tell each other.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::oneshot;

use crate::driver::receipts::ReceiptId;
use crate::types::EntryId;

/// A command that the leader's program has computed from the state at the end of the log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DerivedCommand {
    /// The encoded command.
    pub command: Bytes,
    /// The request of another node that it is for, and a note for that node, such as the reply.
    pub receipt: Option<(ReceiptId, Bytes)>,
}

impl DerivedCommand {
    /// A command without a receipt.
    pub fn new(command: impl Into<Bytes>) -> DerivedCommand {
        DerivedCommand { command: command.into(), receipt: None }
    }
}

/// What became of a [`DerivedCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the command may have been dropped"]
pub enum Derived<O> {
    /// It was executed, on the state that it was computed from.
    Executed(O),
    /// It was not executed, and never will be.
    Dropped,
    /// It may or may not be executed, now or later.
    Unknown,
}

/// Why the log was not locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LockError {
    /// This node is not the leader, or has stopped.
    #[error("this node is not the leader")]
    NotLeader,
    /// This node could not apply its whole log within the write timeout.
    #[error("timed out waiting for a quorum")]
    NoQuorum,
    /// The log of this node had no room within the write timeout.
    #[error("the disk is full")]
    DiskFull,
}

/// Names the commands that one lock has appended: see
/// [`Replica::lock_log_behind`](crate::unstable::ReplicaExt::lock_log_behind).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendId(pub(crate) u64);

/// Where and when a lock was granted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) last: EntryId,
    pub(crate) stamp_ms: u64,
    /// Not after the stamp was read.
    pub(crate) at: Instant,
}

/// Is told the sequence numbers of appended commands, before any of them is applied.
pub(crate) type OnAppended = Box<dyn FnOnce(Range<u64>) + Send + Sync>;

/// A step in the life of a lock. Each lock has a number.
pub(crate) enum LockStep {
    /// Grant it, and hold other writes for this long at most. A refusal drops `reply`. With
    /// `behind`, it is granted at once or refused.
    Request { hold_max: Duration, behind: Option<AppendId>, reply: oneshot::Sender<Grant> },
    /// Append these commands. A refusal drops `on_appended`.
    Append { commands: Vec<DerivedCommand>, on_appended: OnAppended },
    /// Release it, or forget the request.
    Release,
}
