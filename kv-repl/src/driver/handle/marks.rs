//! Marks: the entries at which all replicas note and compare their state hashes.

use bytes::Bytes;
use tokio::time::timeout;

use super::replica::Replica;
use crate::driver::error::WriteError;
use crate::driver::shared::{Answer, Comparison};
use crate::driver::traits::StateMachine;
use crate::types::{Index, Kind, kind};

impl<S: StateMachine> Replica<S> {
    /// Appends a mark to the log, and returns its position. When a replica applies the mark, it
    /// notes its state hash and the state with that hash: see [`Replica::marked`]. The hash must be
    /// the same on all nodes. A kept state can take as much memory as the present one, until
    /// [`Replica::unmark`].
    ///
    /// # Errors
    ///
    /// As for [`Replica::write`].
    pub async fn mark(&self) -> Result<Index, WriteError> {
        self.append_mark(None).await
    }

    /// As [`Replica::mark`], but the replicas only compare their hashes, and keep no state. Nodes
    /// of a release without this call keep one.
    ///
    /// # Errors
    ///
    /// As for [`Replica::write`].
    pub async fn compare_states(&self) -> Result<Index, WriteError> {
        self.append_mark(Some(Index::ZERO)).await
    }

    /// Waits until a majority has agreed with this node's state hash at a new mark. Call it after
    /// copying data out of the cluster, and before the copy counts: until the next comparison, a
    /// node does not know that its state has diverged.
    ///
    /// # Errors
    ///
    /// [`WriteError::Diverged`] if the state was found wrong or was replaced, and
    /// [`WriteError::Unknown`] if no majority has agreed within the write timeout. Otherwise as for
    /// [`Replica::write`].
    pub async fn confirm_state(&self) -> Result<(), WriteError> {
        let comparison = Comparison::begin(&self.inner.shared);
        let mark = self.compare_states().await?;
        let mut stopped = self.inner.shared.stopped.subscribe();
        tokio::select! {
            agrees = timeout(self.inner.write_timeout, comparison.agrees_at(mark)) => {
                agrees.map_err(|_| WriteError::Unknown)?.then_some(()).ok_or(WriteError::Diverged)
            }
            _ = stopped.wait_for(Option::is_some) => Err(WriteError::Stopped),
        }
    }

    /// Makes every replica release the state that it keeps for the mark at `index`, if it keeps
    /// one. Nodes of a release without this call keep it.
    ///
    /// # Errors
    ///
    /// As for [`Replica::write`].
    pub async fn unmark(&self, index: Index) -> Result<(), WriteError> {
        self.append_mark(Some(index)).await.map(drop)
    }

    async fn append_mark(&self, releases: Option<Index>) -> Result<Index, WriteError> {
        match self.replicate(vec![mark_entry(releases)]).await?.pop() {
            Some(Answer::Marked(index)) => Ok(index),
            _ => Err(WriteError::Unknown),
        }
    }
}

/// A mark. With `releases`, the replicas keep no state for it, and release that of the mark there.
pub(crate) fn mark_entry(releases: Option<Index>) -> (Kind, Bytes) {
    (kind::MARK, releases.map_or_else(Bytes::new, |index| Bytes::copy_from_slice(&index.get().to_le_bytes())))
}
