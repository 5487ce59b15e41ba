//! Applies entries of a log to a copy of the state, without a running node: for archives, from
//! which a state at any entry can be computed.

use std::io;

use bytes::Bytes;
use thiserror::Error;

use super::replicated::{Replicated, ReplicationState};
use crate::driver::machines::{Machines, Made};
use crate::driver::traits::StateMachine;
use crate::types::{Configuration, Entry, EntryId, kind};

/// A state that follows copied entries. It begins with a [copy of a state][copy], and gets the
/// [entries][entries] after it. Equal entries give an equal state, whichever nodes they come from.
///
/// ```
/// # use kv_repl::unstable::ReplicaExt;
#[doc = include_str!("../../doc/ledger.md")]
#[doc = include_str!("../../doc/node.md")]
/// node.write("alice 5".to_owned()).await?;
/// let (copy, last, state) = node.copy_for_replay(Ledger::clone);
/// node.write("alice 1".to_owned()).await?;
///
/// let mut replay = unstable::Replay::begin(copy, last, &state)?;
/// for entry in node.applied_entries(last.index.next(), 1 << 20)? {
///     replay.apply(&entry)?;
/// }
/// assert_eq!(replay.machine().0["alice"], 6);
#[doc = include_str!("../../doc/end.md")]
/// ```
///
/// [copy]: crate::unstable::ReplicaExt::copy_for_replay
/// [entries]: crate::unstable::ReplicaExt::applied_entries
pub struct Replay<S> {
    state: Replicated<S>,
}

/// Why an entry could not be applied. The state is unchanged. See [`Replay`] for an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The entry does not follow the last one.
    #[error("entry {found} does not follow entry {last}")]
    Order {
        /// The last entry that was applied.
        last: EntryId,
        /// The entry that was given.
        found: EntryId,
    },
    /// The entry is not one that a node has written.
    #[error("entry {0} is malformed")]
    Malformed(EntryId),
    /// The entry needs a newer version of the state machine.
    #[error("entry {0} needs a newer version: use the release that wrote it, or a newer one")]
    Newer(EntryId),
}

impl<S: StateMachine> Replay<S> {
    /// Begins with a copy: the state machine, the last entry in it, and the replication state that
    /// [`copy_for_replay`](crate::unstable::ReplicaExt::copy_for_replay) returned with it.
    ///
    /// # Errors
    ///
    /// The replication state is corrupt, or a newer version has written it.
    pub fn begin(machine: S, last: EntryId, state: &Bytes) -> io::Result<Replay<S>> {
        let state = ReplicationState { last, blob: state.clone() };
        let state = Replicated::restore(Made::plain(machine), &state, &Machines::plain())?;
        Ok(Replay { state })
    }

    /// Applies the next entry.
    ///
    /// # Errors
    ///
    /// See [`ReplayError`].
    pub fn apply(&mut self, entry: &Entry) -> Result<(), ReplayError> {
        let last = self.last();
        let found = entry.id();
        if found.index != last.index.next() || found.term < last.term {
            return Err(ReplayError::Order { last, found });
        }
        if entry.kind() == kind::CONFIGURATION {
            let configuration = Configuration::decode(&entry.payload()).ok_or(ReplayError::Malformed(found))?;
            if configuration.levels().machine > S::LEVEL_MAX {
                return Err(ReplayError::Newer(found));
            }
        }
        self.state.apply(entry);
        Ok(())
    }

    /// The last entry that the state includes.
    pub fn last(&self) -> EntryId {
        self.state.applied
    }

    /// The replicated clock after that entry, in milliseconds since 1970.
    pub fn clock_ms(&self) -> u64 {
        self.state.stamp_ms()
    }

    /// The state machine after that entry.
    pub fn machine(&self) -> &S {
        &self.state.machine
    }

    /// Ends the replay, and returns the state machine.
    pub fn into_machine(self) -> S {
        self.state.machine
    }
}

impl<S> std::fmt::Debug for Replay<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replay").field("last", &self.state.applied).finish_non_exhaustive()
    }
}
