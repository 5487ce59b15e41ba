//! The errors of a durable store. The docs of each variant begin with who must act.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kv_wal::{Damage, Index};
use thiserror::Error;

use crate::backup::BackupError;
use crate::base::limits::OpError;
use crate::checkpoint::CheckpointError;
use crate::outcome::Outcome;

/// Why a durable store did not do what was asked. Cheap to clone, because one failed sync answers
/// many callers.
///
/// After [`Failed`](DurableError::Failed), the write may or may not be durable; opening the store
/// again shows which. After any other error, nothing was written and nothing will be.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum DurableError {
    /// The caller: the op exceeds a limit, or a transaction contains an op that it must not
    /// contain.
    #[error(transparent)]
    Op(#[from] OpError),
    /// The caller: an element does not fit the codec of its collection.
    #[error(transparent)]
    Element(#[from] crate::collections::ElementError),
    /// The caller: the ops of one call are too large together.
    #[error("the ops of this call total {bytes} bytes, which exceeds the limit of {bytes_max}")]
    TooLarge {
        /// Their encoded size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The caller: the state is at its memory limit, and the write was not done.
    #[error("the store has reached its memory limit and refused the write: delete keys or raise the limit")]
    OutOfMemory,
    /// The caller: the store could not execute the op, for the reason in this outcome. Nothing has
    /// changed.
    #[error("the store could not execute the op: {:?}{}", .0, .0.advice())]
    Refused(Outcome),
    /// The disk: there is no room. Nothing was written, and the store can still be used.
    #[error("the disk is full: cannot write {path}. Free some space and retry", path = .path.display())]
    DiskFull {
        /// The file that could not be written.
        path: PathBuf,
    },
    /// The disk: a write or a sync failed, or the writing thread panicked. The store refuses writes
    /// until it is opened again, and then shows whether this write is durable.
    #[error("the write may or may not have been stored: reopen the store to find out ({0})")]
    Failed(kv_wal::Error),
    /// The disk: an earlier write failed. Reads still work.
    #[error("the store refuses writes because an earlier one failed: close and reopen it")]
    Poisoned,
    /// The caller: the store was closed.
    #[error("the store is closed")]
    Closed,
    /// An error of the log. Nothing was written.
    #[error(transparent)]
    Log(kv_wal::Error),
    /// The disk: a checkpoint or a backup could not be written or read.
    #[error("cannot {action} {path}: {source}", path = .path.display())]
    Checkpoint {
        /// The operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// The operator: a checkpoint has another format. It is not skipped like a corrupt one, because
    /// a newer release may have removed the log before it.
    #[error("cannot read {path}: {source}. Open the store with the release that wrote it", path = .path.display())]
    CheckpointFormat {
        /// The checkpoint.
        path: PathBuf,
        /// The version of the checkpoint and of this release.
        source: Arc<CheckpointError>,
    },
    /// The operator: the file belongs to another store or to another program.
    #[error("{path} does not belong to this store: move it elsewhere", path = .path.display())]
    Foreign {
        /// The checkpoint, or the directory if the log is foreign.
        path: PathBuf,
    },
    /// The operator: the directory was written by a newer release.
    #[error("{path} was written by a newer release: it has format version {found}, and this release reads versions up to \
         {supported}. Open it with the newer release",
        path = .path.display())]
    Version {
        /// The directory, or a checkpoint in it.
        path: PathBuf,
        /// Its version.
        found: u8,
        /// The newest version that this release knows.
        supported: u8,
    },
    /// The operator: this release does not know the kind or the format of a log entry.
    #[error("entry {index} of the log has an unknown format: open the store with the release that wrote it")]
    UnknownEntry {
        /// The entry.
        index: Index,
        /// Why the entry could not be decoded, if it is an op.
        #[source]
        source: Option<OpError>,
    },
    /// The operator: the log has lost writes that were acknowledged.
    #[error(
        "the log in {dir} has lost acknowledged writes ({}): restore a backup with `DurableStore::restore`, or set \
         `DurableOptions::give_up_lost` to discard them and all later writes",
        list(.ranges),
        dir = .dir.display()
    )]
    Lost {
        /// The directory.
        dir: PathBuf,
        /// The lost entries.
        ranges: Vec<Damage>,
    },
    /// The operator: the log ends before a checkpoint that was written from it. Log files are
    /// missing, and perhaps writes that came after the checkpoint.
    #[error(
        "the log in {dir} ends with entry {log_last}, before checkpoint {checkpoint}: restore the missing log files, \
         or set `DurableOptions::give_up_lost` to open the store without the writes in them",
        dir = .dir.display()
    )]
    LogEndsEarly {
        /// The directory.
        dir: PathBuf,
        /// The last entry of the log.
        log_last: Index,
        /// The last entry of the checkpoint.
        checkpoint: Index,
    },
    /// The operator: the log begins after the newest checkpoint that can be read.
    #[error(
        "the log in {dir} starts after entry {log_base}, but {}: bring back a newer checkpoint, or restore a backup with `DurableStore::restore`{}",
        checkpoint.map_or("there is no readable checkpoint".to_owned(), |index| format!("the newest readable checkpoint ends with entry {index}")),
        refused(.damaged),
        dir = .dir.display()
    )]
    Gap {
        /// The directory.
        dir: PathBuf,
        /// The entry before the first one of the log.
        log_base: Index,
        /// The last entry of the newest intact checkpoint.
        checkpoint: Option<Index>,
        /// The corrupt checkpoints.
        damaged: Vec<PathBuf>,
    },
    /// No one: writing a checkpoint panicked, which is a bug in this crate. It is retried later.
    #[error("the checkpoint writer panicked; will retry later. No data is lost")]
    Panicked,
    /// The system: the background thread could not be started.
    #[error("cannot start the background thread: {0}")]
    Thread(Arc<io::Error>),
    /// The operator: the backup cannot be restored.
    #[error(transparent)]
    Backup(Arc<BackupError>),
    /// The operator: a restore never replaces files.
    #[error("{dir} is not empty: move it away, or restore into another directory", dir = .dir.display())]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
    },
    /// The operator: a restore into the directory was interrupted.
    #[error("{dir} is from an unfinished restore: call `DurableStore::restore` again", dir = .dir.display())]
    Unfinished {
        /// The directory.
        dir: PathBuf,
    },
}

impl DurableError {
    /// For `map_err`: adds the operation and the file. Distinguishes a full disk from other errors.
    pub(super) fn checkpoint(action: &'static str, path: &std::path::Path) -> impl FnOnce(io::Error) -> DurableError {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                DurableError::DiskFull { path: path.to_owned() }
            }
            _ => DurableError::Checkpoint { action, path: path.to_owned(), source: Arc::new(source) },
        }
    }
}

/// For outcomes that say that nothing was done.
impl From<Outcome> for DurableError {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::OutOfMemory | Outcome::SpaceFull(_) => DurableError::OutOfMemory,
            Outcome::Failed { outcome, .. } if matches!(*outcome, Outcome::OutOfMemory | Outcome::SpaceFull(_)) => {
                DurableError::OutOfMemory
            }
            refused => DurableError::Refused(refused),
        }
    }
}

/// For errors of opening, and of changes that were refused before anything was written.
impl From<kv_wal::Error> for DurableError {
    fn from(error: kv_wal::Error) -> Self {
        match error {
            kv_wal::Error::DiskFull { path } => DurableError::DiskFull { path },
            kv_wal::Error::Poisoned => DurableError::Poisoned,
            kv_wal::Error::Closed => DurableError::Closed,
            error => DurableError::Log(error),
        }
    }
}

fn list(ranges: &[Damage]) -> String {
    ranges.iter().map(Damage::to_string).collect::<Vec<_>>().join("; ")
}

fn refused(damaged: &[PathBuf]) -> String {
    let names: Vec<_> = damaged.iter().map(|path| path.display().to_string()).collect();
    if names.is_empty() { String::new() } else { format!(" (corrupt: {})", names.join(", ")) }
}
