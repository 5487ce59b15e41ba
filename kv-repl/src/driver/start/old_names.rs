//! The names that the functions for restore and recovery had in earlier releases.

use std::path::Path;

use super::recover::{RecoverError, RecoverOptions, Recovered, RecoveryPlan, plan, recover};
use super::restore::{RestoreError, restore, restore_from, restore_saved};
use super::saved::{InitialState, SavedState};
use crate::driver::checkpoint::backup::BackupInfo;
use crate::driver::handle::replica::Replica;
use crate::driver::traits::{BoxError, StateMachine};
use crate::transport::Transport;
use crate::types::NodeId;

impl<S: StateMachine> Replica<S> {
    /// The old name of [`restore_from`].
    #[doc(hidden)]
    pub fn restore_from(dir: &Path, id: impl Into<NodeId>, file: &Path) -> Result<BackupInfo, RestoreError> {
        restore_from::<S>(dir, id, file)
    }

    /// The old name of [`restore`].
    #[doc(hidden)]
    pub fn restore(
        dir: &Path,
        id: impl Into<NodeId>,
        load: impl FnOnce([u8; 32]) -> Result<InitialState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        restore(dir, id, load)
    }

    /// The old name of [`restore_saved`], for an [`InitialState`].
    #[doc(hidden)]
    pub fn restore_marked(
        dir: &Path,
        id: impl Into<NodeId>,
        mark: Option<[u8; 8]>,
        load: impl FnOnce([u8; 32]) -> Result<InitialState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        restore_saved(dir, id, mark, |secret| load(secret).map(SavedState::from))
    }

    /// The old name of [`restore_saved`].
    #[doc(hidden)]
    pub fn restore_saved(
        dir: &Path,
        id: impl Into<NodeId>,
        mark: Option<[u8; 8]>,
        load: impl FnOnce([u8; 32]) -> Result<SavedState<S>, BoxError>,
    ) -> Result<(), RestoreError> {
        restore_saved(dir, id, mark, load)
    }

    /// The old name of [`plan`].
    #[doc(hidden)]
    pub fn recovery_plan(dir: &Path) -> Result<RecoveryPlan, RecoverError> {
        plan::<S>(dir)
    }

    /// The old name of [`recover`].
    #[doc(hidden)]
    pub async fn recover<T: Transport>(options: RecoverOptions, transport: T) -> Result<Recovered, RecoverError> {
        recover::<S>(options, transport).await
    }
}
