//! Which entries a skip drops, and how it rewrites the log.
//!
//! The log does not say which commands were computed on the result of another one. But such
//! commands are appended together with it, in the leader's session. So a skip also drops the
//! commands of the same session that directly follow with the same term and time. No node has
//! applied them, so none was confirmed.

use std::collections::HashSet;

use bytes::{Bytes, BytesMut};
use thiserror::Error;
use tracing::warn;

use super::Halting;
use crate::driver::changes::Change;
use crate::driver::state::replicated::{COMMAND_HEADER_BYTES, command_in};
use crate::driver::traits::{Log, LogError, StoredEntries};
use crate::raft::Agreed;
use crate::types::{Entry, EntryId, Index, NodeId, kind};

const READ_BYTES: usize = 4 << 20;

/// What a skip does: see [`Health::skip_entry`](crate::health::Health::skip_entry).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skip {
    /// The commands that are never executed: the fatal one, and those that may have been computed
    /// on its result.
    pub dropped: Vec<Change>,
    /// The later commands in the log. They are executed, perhaps with other results.
    pub later: Vec<Change>,
}

/// Why an entry is not skipped.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SkipError {
    /// This member has applied the entry, and may have confirmed it.
    #[error("node {node} has applied the entry, and may have confirmed it; halted nodes copy its state")]
    Applied {
        /// The member.
        node: NodeId,
    },
    /// This member has ended without a note of how far it had got, with the entry in its log.
    #[error("node {node} may have applied and confirmed the entry before a restart; only a recovery can drop it")]
    MayHaveApplied {
        /// The member.
        node: NodeId,
    },
    /// The log shows that a majority has applied the entry before.
    #[error("a majority has applied the entry before, and may have confirmed it; give a node more memory")]
    Confirmed,
    /// This member has not died at the entry.
    #[error("node {node} has not halted at this entry")]
    NotHalted {
        /// The member.
        node: NodeId,
    },
    /// This member is down, has lost its disk, or does not halt.
    #[error("node {node} cannot be asked whether it has applied the entry")]
    NoAnswer {
        /// The member.
        node: NodeId,
    },
    /// The entry was skipped before.
    #[error("the entry is skipped already")]
    AlreadySkipped,
    /// The log of this node cannot be read.
    #[error("cannot read the log: {0}")]
    Log(String),
}

impl Halting {
    /// What a skip of `entry` would do to this node's log, which is stored up to `last`.
    pub(crate) fn plan(&self, entry: EntryId, last: Index) -> Result<Skip, SkipError> {
        let entries = read(&*self.log, entry.index, last).map_err(|error| SkipError::Log(error.to_string()))?;
        let agreed = entries.iter().filter(|one| one.kind() == kind::AGREED);
        if agreed.filter_map(|one| Agreed::decode(&one.payload())).any(|agreed| agreed.index >= entry.index) {
            return Err(SkipError::Confirmed);
        }
        let mut skip = Skip::default();
        let mut seen = HashSet::new();
        let dropped_count = dropped_count(&entries);
        for (position, one) in entries.iter().enumerate() {
            // A command that was sent again is executed once.
            if let Some(command) = command_in(one).filter(|_| seen.insert(header_of(one))) {
                let change =
                    Change { index: one.index(), stamp_ms: one.stamp_ms(), command: Bytes::copy_from_slice(command) };
                if position < dropped_count { skip.dropped.push(change) } else { skip.later.push(change) }
            }
        }
        Ok(skip)
    }
}

/// Replaces the dropped commands by `SKIP`s, all or none. If that was done before, nothing changes.
pub(super) fn rewrite<L: Log>(log: &mut L, fatal: EntryId) -> Result<(), LogError> {
    let reader = log.reader();
    let entries = read(&reader, fatal.index, crate::driver::traits::LogReader::last(&reader).index)?;
    if entries.first().is_none_or(|first| first.id() != fatal) {
        return Err(LogError::new("it has lost the entry that is being skipped"));
    }
    let mut buffer = BytesMut::new();
    let dropped_count = dropped_count(&entries);
    // Copies, because the entries may share the memory of the file.
    let rewritten = entries.iter().enumerate().map(|(position, one)| match header_of(one) {
        Some(header) if position < dropped_count => {
            Entry::encode(&mut buffer, one.id(), one.stamp_ms(), kind::SKIP, &header)
        }
        _ => Entry::encode(&mut buffer, one.id(), one.stamp_ms(), one.kind(), &one.payload()),
    });
    let rewritten: Vec<Entry> = rewritten.collect();
    drop(entries);
    log.append(&rewritten, None)?;
    log.sync()?;
    warn!(entry = %fatal.index, "skipped a fatal entry");
    Ok(())
}

/// The number of entries from the first one, which is fatal, whose commands are dropped.
fn dropped_count(entries: &[Entry]) -> usize {
    let session_of = |entry: &Entry| header_of(entry).map(|header| header[..8].to_vec());
    let Some(fatal) = entries.first().filter(|first| kind::is_command(first.kind())) else { return 0 };
    let is_together = |one: &&Entry| {
        (one.term(), one.stamp_ms()) == (fatal.term(), fatal.stamp_ms())
            && (one.kind() == kind::RECEIPT || session_of(one) == session_of(fatal))
    };
    entries.iter().take_while(is_together).count()
}

/// The session and the sequence number of a command.
fn header_of(entry: &Entry) -> Option<[u8; COMMAND_HEADER_BYTES]> {
    entry.payload().first_chunk().copied().filter(|_| kind::is_command(entry.kind()))
}

fn read(log: &dyn StoredEntries, mut first: Index, last: Index) -> Result<Vec<Entry>, LogError> {
    let mut entries = Vec::new();
    while first <= last {
        let more = log.entries(first..last.next(), READ_BYTES)?;
        first = more.last().ok_or_else(|| LogError::new("entries are missing"))?.index().next();
        entries.extend(more);
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::replicated::SessionCommand;
    use crate::types::Term;

    #[test]
    fn the_commands_that_were_appended_with_a_fatal_one_are_dropped() {
        let (fatal, receipt) = ((kind::COMMAND, 7, 1, 50), (kind::RECEIPT, 0, 1, 50));
        for (next, expected) in [
            (vec![fatal, receipt, fatal], 4),
            (vec![(kind::COMMAND, 8, 1, 50), fatal], 1),
            (vec![(kind::COMMAND, 7, 2, 50)], 1),
            (vec![(kind::COMMAND, 7, 1, 51)], 1),
            (vec![(kind::MARK, 7, 1, 50), fatal], 1),
        ] {
            let encode = |(index, (kind, session, term, stamp_ms))| {
                let payload = SessionCommand::new(kind, session, index, "x".into()).payload().concat();
                Entry::encode(
                    &mut BytesMut::new(),
                    EntryId::new(Term::new(term), Index::new(index)),
                    stamp_ms,
                    kind,
                    &payload,
                )
            };
            let entries: Vec<Entry> = (1..).zip([fatal].into_iter().chain(next.clone())).map(encode).collect();
            assert_eq!(dropped_count(&entries), expected, "{next:?}");
        }
    }
}
