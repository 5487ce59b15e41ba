//! Errors of the replicated store.

use kv_store::collections::{ElementError, StepError};
use kv_store::unstable::OutcomeExt;
use kv_store::{OpError, Outcome};
use thiserror::Error;

use crate::driver::error::{ReadError, WriteError};

/// Why a call of [`ReplicatedStore`](super::ReplicatedStore) failed.
///
/// ```
/// use kv_repl::transport::memory::MemoryNetwork;
/// use kv_repl::{ReplicaConfig, ReplicatedStore, StoreError};
/// use kv_store::Outcome;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// # let config = ReplicaConfig::new(1, dir.path(), [(1, "here")]);
/// let store = ReplicatedStore::open(config, MemoryNetwork::new().transport("here")).await?;
/// store.put(b"greeting", b"hello").await?;
/// let refused = store.increment(b"greeting", 1).await;
/// assert_eq!(refused, Err(StoreError::Refused(Outcome::NotAnInteger)));
/// # store.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A key, a value or the whole op is above a limit. Nothing was sent.
    #[error(transparent)]
    Op(#[from] OpError),
    /// The write has no outcome. The inner error says whether it may have been executed.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The store could not execute the op, for the reason in this outcome. Nothing has changed.
    /// [`Outcome::Invalid`] means that the cluster is below the op's feature level.
    #[error("the store could not execute the op: {:?}{}", .0, .0.advice())]
    Refused(Outcome),
    /// An element does not fit the codec of its collection.
    #[error(transparent)]
    Element(#[from] ElementError),
    /// `TypedStore::update` has given up after the write timeout, because other writes of its key
    /// came first. The change was not applied, and will not be.
    #[error("timed out behind other writes of the same key; the change was not applied")]
    Contended,
}

impl From<StepError> for StoreError {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Op(error) => error.into(),
            StepError::Element(error) => error.into(),
            StepError::Refused(outcome) => StoreError::Refused(outcome),
        }
    }
}
