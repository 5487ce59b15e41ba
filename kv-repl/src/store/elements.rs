//! Watches of the elements of one collection.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;
use kv_store::StoredValue;
use kv_store::journal::{Edit, Mutation};
use tokio::sync::watch;

use super::tail::{Applied, Entries};
use super::{ReplicatedStore, StoreError, TailError};
use crate::driver::reads::Consistency;
use crate::types::Index;

/// Says which elements of one collection each entry has changed: see
/// [`ReplicatedStore::watch_elements`].
///
/// Up to [`watch_bytes_max`](crate::ReplicaConfig::watch_bytes_max) of changes wait to be read.
/// Unlike a [`Watch`](crate::changes::Watch), it cannot be resumed: after an error, begin a new
/// one.
pub struct ElementWatch {
    entries: Entries,
    ready: VecDeque<Applied>,
    stopped: watch::Receiver<Option<String>>,
    is_over: bool,
}

/// What one entry has changed in a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElementUpdate {
    /// The index of the entry.
    pub index: Index,
    /// The changes in order; there is at least one. A rename, a copy or a flush is `Replaced` or
    /// `Removed`. The collection's [codec](crate::collections::Collection::codec) decodes elements.
    pub edits: Vec<Edit>,
}

impl ReplicatedStore {
    /// Returns the value of a key with its elements, and a watch of all later changes. The value
    /// has every write that was acknowledged before the call. It takes O(1).
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// use kv_repl::collections::Edit;
    /// use kv_repl::kv_store::values::set::SetRef;
    ///
    /// let online = store.set("online");
    /// online.insert("ada").await?;
    /// let (stored, mut watch) = store.watch_elements(online.key()).await?;
    /// assert!(SetRef::of(stored.as_ref().map(StoredValue::as_ref))?.contains(b"ada"));
    ///
    /// online.insert("grace").await?;
    /// let update = watch.next().await.expect("the node runs")?;
    /// assert_eq!(update.edits, [Edit::Members(vec!["grace".into()])]);
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`ReplicatedStore::get`].
    pub async fn watch_elements(&self, key: &[u8]) -> Result<(Option<StoredValue>, ElementWatch), StoreError> {
        self.barrier(Consistency::Linearizable).await?;
        let entries = self.entries_of_key(Bytes::copy_from_slice(key));
        let stored = self.health().try_local(|store, _| {
            // The state has them. After an error, the watch reports it again.
            drop(entries.take());
            store.get(key).map(|stored| stored.to_stored_with_elements())
        })?;
        let stopped = self.inner.shared.stopped.subscribe();
        Ok((stored, ElementWatch { entries, ready: VecDeque::new(), stopped, is_over: false }))
    }
}

impl ElementWatch {
    /// Waits for the next update. Returns `None` when the node has stopped, or after an error.
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Result<ElementUpdate, TailError>> {
        while !self.is_over {
            if let Some(Applied { index, mutations, .. }) = self.ready.pop_front() {
                let edit = |mutation| if let Mutation::Key { edit, .. } = mutation { Some(edit) } else { None };
                return Some(Ok(ElementUpdate { index, edits: mutations.into_iter().filter_map(edit).collect() }));
            }
            tokio::select! {
                biased;
                () = self.entries.ready() => {}
                _ = self.stopped.wait_for(Option::is_some) => return None,
            }
            match self.entries.take() {
                Ok(entries) => self.ready = entries.into(),
                Err(error) => {
                    self.is_over = true;
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

impl fmt::Debug for ElementWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ElementWatch").finish_non_exhaustive()
    }
}
