//! What a program needs to keep a copy of the log and the state elsewhere.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::replica::Replica;
use crate::driver::error::EntriesError;
use crate::driver::traits::StateMachine;
use crate::types::{Entry, EntryId, Index};

impl<S: StateMachine> Replica<S> {
    /// The entries that this node has applied, from `from` on, as its log has them: as many as fit
    /// in `bytes_max`, but at least one; none if it has not applied that entry yet, or its own disk
    /// does not have it yet. They are the same on every node. [`Replay`](crate::unstable::Replay)
    /// applies them elsewhere, and has an example.
    ///
    /// Reads from the disk, so call this where a thread may block. Entry 1 contains the secret of
    /// the cluster: do not give it away.
    ///
    /// # Errors
    ///
    /// The log no longer has the first of these entries, or cannot read it.
    pub(crate) fn applied_entries(&self, from: Index, bytes_max: usize) -> Result<Vec<Entry>, EntriesError> {
        let log = &self.inner.log;
        let applied = self.inner.shared.applied();
        if from > applied {
            return Ok(Vec::new());
        }
        let gone = || Some(log.first_kept()).filter(|oldest| from < *oldest);
        if let Some(oldest) = gone() {
            return Err(EntriesError::Gone { from, oldest });
        }
        // Beyond this, the disk may still have entries of a former leader.
        let last = applied.min(Index::new(self.inner.shared.committed_on_disk.load(Ordering::Acquire)));
        if from > last {
            return Ok(Vec::new());
        }
        log.entries(from..last.next(), bytes_max).map_err(|error| match gone() {
            // It was removed meanwhile.
            Some(oldest) => EntriesError::Gone { from, oldest },
            None => EntriesError::Unreadable { from, reason: error.to_string() },
        })
    }

    /// The first entry that the log of this node still has.
    pub(crate) fn first_kept_entry(&self) -> Index {
        self.inner.log.first_kept()
    }

    /// Keeps the entries after `last` in the log, although checkpoints cover them; `None` keeps
    /// none, as at the start of a node. Call it again as soon as they are copied. The log waits for
    /// this no longer than for a [follower](crate::ReplicaConfig::checkpoint_log_bytes) that is
    /// behind.
    pub(crate) fn keep_entries_after(&self, last: Option<Index>) {
        self.inner.shared.needed_after.store(last.map_or(u64::MAX, Index::get), Ordering::Release);
    }

    /// What `look` returns for this node's own state, with what a
    /// [`Replay`](crate::unstable::Replay) needs to begin there: the last entry in it, and the
    /// replication state, without the secret of the cluster. Commands wait while `look` runs.
    pub(crate) fn copy_for_replay<T>(&self, look: impl FnOnce(&S) -> T) -> (T, EntryId, Bytes) {
        let state = self.inner.shared.look();
        (look(&state.machine), state.applied, state.blob_without_secret())
    }
}

/// While this is set, the log keeps more of the entries that the program has yet to copy: until the
/// disk is nearly full, or it has 64 further segments.
pub fn set_copier_alive<S: StateMachine>(replica: &Replica<S>, is_alive: bool) {
    replica.inner.shared.is_copier_alive.store(is_alive, Ordering::Release);
}

/// About how many bytes the log has after this entry, if it can tell.
pub fn log_bytes_after<S: StateMachine>(replica: &Replica<S>, index: Index) -> Option<u64> {
    replica.inner.log.bytes_kept_after(index)
}
