//! The handles that group the calls of a node by topic, for programs without async code.

use std::fmt;
use std::ops::Deref;
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::task::{JoinError, spawn_blocking};

use super::Replica;
use super::runtime::Runtime;
use crate::backups::{self, BackupError, BackupInfo};
use crate::calls::CallError;
use crate::health::{self, Skip, SkipError};
use crate::members::{self, LevelError, MembershipError, TransferError};
use crate::types::{Index, Levels};
use crate::{NodeId, StateMachine, WriteError, marks};

impl<S: StateMachine> Replica<S> {
    /// Adds and removes members, transfers leadership, and raises the feature level.
    pub fn members(&self) -> Members<'_, S> {
        Members { members: self.replica.members(), runtime: &self.runtime }
    }

    /// Tells whether this node can serve, and gets a halted cluster going again.
    pub fn health(&self) -> Health<'_, S> {
        Health { health: self.replica.health(), runtime: &self.runtime }
    }

    /// Writes backups of the state to files.
    pub fn backups(&self) -> Backups<'_, S> {
        Backups { backups: self.replica.backups(), runtime: &self.runtime }
    }

    /// Compares the state hashes of all nodes at one position of the log.
    pub fn marks(&self) -> Marks<'_, S> {
        Marks { marks: self.replica.marks(), runtime: &self.runtime }
    }

    /// Sends requests to the programs of other members, and answers theirs.
    pub fn calls(&self) -> Calls<'_, S> {
        Calls { replica: self }
    }
}

/// A [`members::Members`] whose calls block.
pub struct Members<'a, S: StateMachine> {
    members: members::Members<'a, S>,
    runtime: &'a Runtime,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Members<'_, S> {
    /// See [`members::Members::add`].
    pub fn add(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.runtime.block_on(self.members.add(id, address))
    }

    /// See [`members::Members::add_learner`].
    pub fn add_learner(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.runtime.block_on(self.members.add_learner(id, address))
    }

    /// See [`members::Members::remove`].
    pub fn remove(&self, id: impl Into<NodeId>) -> Result<(), MembershipError> {
        self.runtime.block_on(self.members.remove(id))
    }

    /// See [`members::Members::transfer_leadership`].
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        self.runtime.block_on(self.members.transfer_leadership(to))
    }

    /// See [`members::Members::transfer_to_successor`].
    pub fn transfer_to_successor(&self) -> Result<NodeId, TransferError> {
        self.runtime.block_on(self.members.transfer_to_successor())
    }

    /// See [`members::Members::raise_level`].
    pub fn raise_level(&self) -> Result<Levels, LevelError> {
        self.runtime.block_on(self.members.raise_level())
    }
}

impl<S: StateMachine> fmt::Debug for Members<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.members.fmt(f)
    }
}

/// A [`health::Health`] whose calls block. It dereferences to that, for the calls that do not wait,
/// such as `obstacle`.
pub struct Health<'a, S: StateMachine> {
    health: health::Health<'a, S>,
    runtime: &'a Runtime,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Health<'_, S> {
    /// See [`health::Health::plan_skip`].
    pub fn plan_skip(&self, index: Index) -> Result<Skip, SkipError> {
        self.runtime.block_on(self.health.plan_skip(index))
    }

    /// See [`health::Health::skip_entry`].
    pub fn skip_entry(&self, index: Index) -> Result<Skip, SkipError> {
        self.runtime.block_on(self.health.skip_entry(index))
    }
}

impl<'a, S: StateMachine> Deref for Health<'a, S> {
    type Target = health::Health<'a, S>;

    fn deref(&self) -> &Self::Target {
        &self.health
    }
}

impl<S: StateMachine> fmt::Debug for Health<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.health.fmt(f)
    }
}

/// A [`backups::Backups`] whose calls block.
pub struct Backups<'a, S: StateMachine> {
    backups: backups::Backups<'a, S>,
    runtime: &'a Runtime,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Backups<'_, S> {
    /// See [`backups::Backups::write_to`].
    pub fn write_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.runtime.block_on(self.backups.write_to(file))
    }

    /// See [`backups::Backups::write_local_to`].
    pub fn write_local_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.runtime.block_on(self.backups.write_local_to(file))
    }
}

impl<S: StateMachine> fmt::Debug for Backups<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backups.fmt(f)
    }
}

/// A [`marks::Marks`] whose calls block. It dereferences to that, for the calls that do not wait,
/// such as `get`.
pub struct Marks<'a, S: StateMachine> {
    marks: marks::Marks<'a, S>,
    runtime: &'a Runtime,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Marks<'_, S> {
    /// See [`marks::Marks::add`].
    pub fn add(&self) -> Result<Index, WriteError> {
        self.runtime.block_on(self.marks.add())
    }

    /// See [`marks::Marks::release`].
    pub fn release(&self, index: Index) -> Result<(), WriteError> {
        self.runtime.block_on(self.marks.release(index))
    }

    /// See [`marks::Marks::compare`].
    pub fn compare(&self) -> Result<Index, WriteError> {
        self.runtime.block_on(self.marks.compare())
    }

    /// See [`marks::Marks::confirm`].
    pub fn confirm(&self) -> Result<(), WriteError> {
        self.runtime.block_on(self.marks.confirm())
    }
}

impl<'a, S: StateMachine> Deref for Marks<'a, S> {
    type Target = marks::Marks<'a, S>;

    fn deref(&self) -> &Self::Target {
        &self.marks
    }
}

impl<S: StateMachine> fmt::Debug for Marks<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.marks.fmt(f)
    }
}

/// A [`crate::calls::Calls`] whose calls block.
pub struct Calls<'a, S: StateMachine> {
    replica: &'a Replica<S>,
}

#[expect(clippy::missing_errors_doc, reason = "the async calls of the same names document their errors")]
impl<S: StateMachine> Calls<'_, S> {
    /// See [`crate::calls::Calls::serve`]. Each call runs on a thread that may block, so `handler`
    /// can use the blocking calls of the node.
    pub fn serve(&self, handler: impl Fn(NodeId, Bytes) -> Bytes + Send + Sync + 'static) {
        let handler = Arc::new(handler);
        self.replica.replica.calls().serve(move |from, request| {
            let handler = handler.clone();
            let answered = async move {
                match spawn_blocking(move || handler(from, request)).await.map_err(JoinError::try_into_panic) {
                    Ok(answer) => answer,
                    Err(Ok(panic)) => resume_unwind(panic),
                    // The runtime is ending, and this task with it.
                    Err(Err(_)) => std::future::pending().await,
                }
            };
            answered.boxed()
        });
    }

    /// See [`crate::calls::Calls::send`].
    pub fn send(&self, to: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        self.replica.wait(self.replica.handle().calls().send(to, request))
    }

    /// See [`crate::calls::Calls::send_within`].
    pub fn send_within(&self, to: NodeId, request: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.replica.wait(self.replica.handle().calls().send_within(to, request, within))
    }
}

impl<S: StateMachine> fmt::Debug for Calls<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replica.handle().calls().fmt(f)
    }
}
