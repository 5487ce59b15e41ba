//! The names that the calls of the handles, restore and recovery had in earlier releases.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use crate::backups::{BackupError, BackupInfo, InitialState, RestoreError, SavedState};
use crate::calls::CallError;
use crate::health::{Skip, SkipError};
use crate::members::{LevelError, MembershipError, TransferError};
use crate::recovery::{RecoverError, RecoverOptions, Recovered, RecoveryPlan};
use crate::transport::Transport;
use crate::types::{Index, Levels};
use crate::{BoxError, NodeId, StateMachine, WriteError};

impl<S: StateMachine> Replica<S> {
    /// The old name of `members().add`.
    #[doc(hidden)]
    pub fn add_member(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.members().add(id, address)
    }

    /// The old name of `members().add_learner`.
    #[doc(hidden)]
    pub fn add_learner(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.members().add_learner(id, address)
    }

    /// The old name of `members().remove`.
    #[doc(hidden)]
    pub fn remove_member(&self, id: impl Into<NodeId>) -> Result<(), MembershipError> {
        self.members().remove(id)
    }

    /// The old name of `members().transfer_leadership`.
    #[doc(hidden)]
    pub fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        self.members().transfer_leadership(to)
    }

    /// The old name of `members().transfer_to_successor`.
    #[doc(hidden)]
    pub fn transfer_to_successor(&self) -> Result<NodeId, TransferError> {
        self.members().transfer_to_successor()
    }

    /// The old name of `members().raise_level`.
    #[doc(hidden)]
    pub fn raise_level(&self) -> Result<Levels, LevelError> {
        self.members().raise_level()
    }

    /// The old name of `health().plan_skip`.
    #[doc(hidden)]
    pub fn plan_skip(&self, index: Index) -> Result<Skip, SkipError> {
        self.health().plan_skip(index)
    }

    /// The old name of `health().skip_entry`.
    #[doc(hidden)]
    pub fn skip_entry(&self, index: Index) -> Result<Skip, SkipError> {
        self.health().skip_entry(index)
    }

    /// The old name of `backups().write_to`.
    #[doc(hidden)]
    pub fn backup_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.backups().write_to(file)
    }

    /// The old name of `backups().write_local_to`.
    #[doc(hidden)]
    pub fn backup_local_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.backups().write_local_to(file)
    }

    /// The old name of `marks().add`.
    #[doc(hidden)]
    pub fn mark(&self) -> Result<Index, WriteError> {
        self.marks().add()
    }

    /// The old name of `marks().release`.
    #[doc(hidden)]
    pub fn unmark(&self, index: Index) -> Result<(), WriteError> {
        self.marks().release(index)
    }

    /// The old name of `marks().compare`.
    #[doc(hidden)]
    pub fn compare_states(&self) -> Result<Index, WriteError> {
        self.marks().compare()
    }

    /// The old name of `marks().confirm`.
    #[doc(hidden)]
    pub fn confirm_state(&self) -> Result<(), WriteError> {
        self.marks().confirm()
    }

    /// The old name of `calls().send`.
    #[doc(hidden)]
    pub fn call(&self, to: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        self.calls().send(to, request)
    }

    /// The old name of `calls().send_within`.
    #[doc(hidden)]
    pub fn call_within(&self, to: NodeId, request: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.calls().send_within(to, request, within)
    }

    /// The old name of `calls().serve`.
    #[doc(hidden)]
    pub fn serve_calls(&self, handler: impl Fn(NodeId, Bytes) -> Bytes + Send + Sync + 'static) {
        self.calls().serve(handler);
    }

    /// The old name of [`crate::backups::restore`].
    #[doc(hidden)]
    pub fn restore(
        dir: &Path,
        id: impl Into<NodeId>,
        load: impl FnOnce([u8; 32]) -> Result<InitialState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        crate::Replica::<S>::restore(dir, id, load)
    }

    /// The old name of [`crate::backups::restore_saved`].
    #[doc(hidden)]
    pub fn restore_marked(
        dir: &Path,
        id: impl Into<NodeId>,
        mark: Option<[u8; 8]>,
        load: impl FnOnce([u8; 32]) -> Result<InitialState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        crate::Replica::<S>::restore_marked(dir, id, mark, load)
    }

    /// The old name of [`crate::backups::restore_saved`].
    #[doc(hidden)]
    pub fn restore_saved(
        dir: &Path,
        id: impl Into<NodeId>,
        mark: Option<[u8; 8]>,
        load: impl FnOnce([u8; 32]) -> Result<SavedState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        crate::Replica::<S>::restore_saved(dir, id, mark, load)
    }

    /// The old name of [`crate::backups::restore_from`].
    #[doc(hidden)]
    pub fn restore_from(dir: &Path, id: impl Into<NodeId>, file: &Path) -> Result<BackupInfo, RestoreError> {
        crate::Replica::<S>::restore_from(dir, id, file)
    }

    /// The old name of [`crate::recovery::plan`].
    #[doc(hidden)]
    pub fn recovery_plan(dir: &Path) -> Result<RecoveryPlan, RecoverError> {
        crate::Replica::<S>::recovery_plan(dir)
    }

    /// The old name of [`recover`](super::recover).
    #[doc(hidden)]
    pub fn recover<T: Transport>(options: RecoverOptions, transport: T) -> Result<Recovered, RecoverError> {
        super::recover::<S>(options, transport)
    }
}
