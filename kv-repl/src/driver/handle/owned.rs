//! Writes for a client outside the cluster, which can ask any later leader for their outcomes.

use std::time::Instant;

use bytes::Bytes;

use super::replica::Replica;
use crate::driver::error::WriteError;
use crate::driver::kept_notes::Note;
use crate::driver::ownership::Ownership;
use crate::driver::traits::StateMachine;
use crate::types::{Index, kind};

/// A command with its [`Ownership`].
#[derive(Debug)]
pub struct OwnedCommand(Bytes);

impl OwnedCommand {
    /// `write` appends the command, which has up to `bytes_max`.
    pub fn new(ownership: &Ownership, bytes_max: usize, write: impl FnOnce(&mut Vec<u8>)) -> OwnedCommand {
        let mut bytes = Vec::with_capacity(Ownership::BYTES + bytes_max);
        ownership.encode(&mut bytes);
        write(&mut bytes);
        OwnedCommand(bytes.into())
    }
}

/// Like [`Replica::write_all_with_indexes`]. A command whose term has ended gets
/// [`WriteError::GivenUp`].
pub fn write_owned<S: StateMachine>(
    replica: &Replica<S>,
    commands: Vec<OwnedCommand>,
) -> impl Future<Output = Vec<Result<(S::Outcome, Index), WriteError>>> {
    let commands = commands.into_iter().map(|OwnedCommand(bytes)| bytes);
    replica.write_and_map(kind::OWNED, commands, |outcome, index| (outcome, index))
}

/// What this node has kept of an owner's commands after the entry `last`, in the order of the log.
/// Those of its earlier submissions may be left out. `None` if another one may be missing.
pub fn notes_of<S: StateMachine>(replica: &Replica<S>, owner: u64, last: Index) -> Option<Vec<Note<S::Outcome>>> {
    replica.inner.shared.notes.lock().after(owner, last, Instant::now())
}

/// The most memory that this node uses for the notes of all owners.
pub fn notes_bytes_max<S: StateMachine>(replica: &Replica<S>) -> usize {
    replica.inner.shared.notes.lock().limit()
}
