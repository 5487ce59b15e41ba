//! Reads what a backup file holds: its summary, its users, and the shard that it comes from.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

use kv_store::backup::{BackupError, BackupSummary};
use kv_store::{ReadView, backup};

use super::saved_shard::SavedShard;
use super::saved_users::SavedUsers;
use super::{is_standard, open};

/// What a backup, or a state from an archive, holds.
pub(in crate::cli) struct Contents {
    pub(in crate::cli) summary: BackupSummary,
    /// `None` for an unsharded cluster.
    pub(in crate::cli) shard: Option<SavedShard>,
    pub(in crate::cli) users: SavedUsers,
}

impl Contents {
    /// `state` needs only the settings of the backup.
    pub(in crate::cli) fn of_backup(summary: BackupSummary, state: &ReadView) -> Contents {
        Contents { summary, shard: SavedShard::of(state), users: SavedUsers::of_backup(state) }
    }

    pub(in crate::cli) fn of_archive(summary: BackupSummary, state: &ReadView) -> Contents {
        Contents { summary, shard: SavedShard::of(state), users: SavedUsers::of_archive(state) }
    }

    /// Reads every byte of a file.
    pub(super) fn verify(path: &Path) -> Result<Contents, BackupError> {
        Contents::verify_stream(&mut *open(path)?)
    }

    pub(super) fn verify_stream(input: &mut dyn Read) -> Result<Contents, BackupError> {
        let mut recorded = Recorded { input, bytes: Vec::new() };
        let settings = backup::read_settings(&mut recorded)?;
        let summary = backup::verify(&mut recorded.bytes.as_slice().chain(recorded.input))?;
        Ok(Contents::of_backup(summary, &settings))
    }

    /// Reads only the two ends of a file, if it can.
    pub(super) fn inspect(path: &Path) -> Result<Contents, BackupError> {
        // Standard input cannot be read from its end.
        if is_standard(path) {
            return Contents::verify(path);
        }
        let mut file = File::open(path)?;
        let summary = match backup::inspect(&mut file) {
            // A file of `Replica::backup_to` has no summary.
            Err(BackupError::NotABackup) => return Contents::verify(path),
            inspected => inspected?,
        };
        file.rewind()?;
        Ok(Contents::of_backup(summary, &backup::read_settings(&mut file)?))
    }
}

/// Reads the beginning of a backup.
pub(super) fn read_shard(input: &mut dyn Read) -> Result<Option<SavedShard>, BackupError> {
    Ok(SavedShard::of(&backup::read_settings(input)?))
}

/// Keeps the bytes that are read, so that a stream can be read again from its start.
struct Recorded<'a> {
    input: &'a mut dyn Read,
    bytes: Vec<u8>,
}

impl Read for Recorded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}
