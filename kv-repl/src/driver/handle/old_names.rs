//! The names that the calls of the handles had in earlier releases.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::backup::BackupError;
use super::replica::Replica;
use crate::driver::audit::StateCorruption;
use crate::driver::checkpoint::backup::BackupInfo;
use crate::driver::error::{CallError, LevelError, MembershipError, TransferError, WriteError};
use crate::driver::halt::Halt;
use crate::driver::halt::skip::{Skip, SkipError};
use crate::driver::obstacle::Obstacle;
use crate::driver::shared::Mark;
use crate::driver::traits::StateMachine;
use crate::types::{Index, Levels, NodeId};

impl<S: StateMachine> Replica<S> {
    /// The old name of `members().add`.
    #[doc(hidden)]
    pub async fn add_member(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.members().add(id, address).await
    }

    /// The old name of `members().add_learner`.
    #[doc(hidden)]
    pub async fn add_learner(&self, id: impl Into<NodeId>, address: &str) -> Result<(), MembershipError> {
        self.members().add_learner(id, address).await
    }

    /// The old name of `members().remove`.
    #[doc(hidden)]
    pub async fn remove_member(&self, id: impl Into<NodeId>) -> Result<(), MembershipError> {
        self.members().remove(id).await
    }

    /// The old name of `members().transfer_leadership`.
    #[doc(hidden)]
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), TransferError> {
        self.members().transfer_leadership(to).await
    }

    /// The old name of `members().transfer_to_successor`.
    #[doc(hidden)]
    pub async fn transfer_to_successor(&self) -> Result<NodeId, TransferError> {
        self.members().transfer_to_successor().await
    }

    /// The old name of `members().raise_level`.
    #[doc(hidden)]
    pub async fn raise_level(&self) -> Result<Levels, LevelError> {
        self.members().raise_level().await
    }

    /// The old name of `health().obstacle`.
    #[doc(hidden)]
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.health().obstacle()
    }

    /// The old name of `health().is_diverged`.
    #[doc(hidden)]
    pub fn is_diverged(&self) -> bool {
        self.health().is_diverged()
    }

    /// The old name of `health().is_short_of_disk`.
    #[doc(hidden)]
    pub fn is_short_of_disk(&self) -> bool {
        self.health().is_short_of_disk()
    }

    /// The old name of `health().is_cluster_short_of_disk`.
    #[doc(hidden)]
    pub fn is_cluster_short_of_disk(&self) -> bool {
        self.health().is_cluster_short_of_disk()
    }

    /// The old name of `health().starts_again`.
    #[doc(hidden)]
    pub fn starts_again(&self) -> bool {
        self.health().starts_again()
    }

    /// The old name of `health().report_corruption`.
    #[doc(hidden)]
    pub fn report_corruption(&self, corruption: &StateCorruption) {
        self.health().report_corruption(corruption);
    }

    /// The old name of `health().halt`.
    #[doc(hidden)]
    pub fn halt(&self) -> Option<Halt> {
        self.health().halt()
    }

    /// The old name of `health().plan_skip`.
    #[doc(hidden)]
    pub async fn plan_skip(&self, index: Index) -> Result<Skip, SkipError> {
        self.health().plan_skip(index).await
    }

    /// The old name of `health().skip_entry`.
    #[doc(hidden)]
    pub async fn skip_entry(&self, index: Index) -> Result<Skip, SkipError> {
        self.health().skip_entry(index).await
    }

    /// The old name of `backups().write_to`.
    #[doc(hidden)]
    pub async fn backup_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.backups().write_to(file).await
    }

    /// The old name of `backups().write_local_to`.
    #[doc(hidden)]
    pub async fn backup_local_to(&self, file: &Path) -> Result<BackupInfo, BackupError> {
        self.backups().write_local_to(file).await
    }

    /// The old name of `marks().add`.
    #[doc(hidden)]
    pub async fn mark(&self) -> Result<Index, WriteError> {
        self.marks().add().await
    }

    /// The old name of `marks().release`.
    #[doc(hidden)]
    pub async fn unmark(&self, index: Index) -> Result<(), WriteError> {
        self.marks().release(index).await
    }

    /// The old name of `marks().compare`.
    #[doc(hidden)]
    pub async fn compare_states(&self) -> Result<Index, WriteError> {
        self.marks().compare().await
    }

    /// The old name of `marks().confirm`.
    #[doc(hidden)]
    pub async fn confirm_state(&self) -> Result<(), WriteError> {
        self.marks().confirm().await
    }

    /// The old name of `marks().get`.
    #[doc(hidden)]
    pub fn marked(&self, index: Index) -> Option<Mark<S>> {
        self.marks().get(index)
    }

    /// The old name of `marks().hashes`.
    #[doc(hidden)]
    pub fn state_hashes(&self) -> Vec<(Index, [u8; 32])> {
        self.marks().hashes()
    }

    /// The old name of `calls().serve`.
    #[doc(hidden)]
    pub fn serve_calls(&self, handler: impl Fn(NodeId, Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static) {
        self.calls().serve(handler);
    }

    /// The old name of `calls().send`.
    #[doc(hidden)]
    pub async fn call(&self, to: NodeId, request: Bytes) -> Result<Bytes, CallError> {
        self.calls().send(to, request).await
    }

    /// The old name of `calls().send_within`.
    #[doc(hidden)]
    pub async fn call_within(&self, to: NodeId, request: Bytes, within: Duration) -> Result<Bytes, CallError> {
        self.calls().send_within(to, request, within).await
    }

    /// The old name of [`Self::has_bootstrapped`].
    #[deprecated(note = "use `has_bootstrapped`")]
    #[doc(hidden)]
    pub fn has_founded(&self) -> bool {
        self.has_bootstrapped()
    }

    /// The old name of [`Self::bootstrap_mark`].
    #[deprecated(note = "use `bootstrap_mark`")]
    #[doc(hidden)]
    pub fn founding_mark(&self) -> Option<[u8; 8]> {
        self.bootstrap_mark()
    }
}
