//! Errors of the log. Each says who must act.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use rustix::io::Errno;
use thiserror::Error;

use crate::entry::{DecodeError, Index, Term};

/// The id of a log: random, chosen when its directory is first opened, and stored in every segment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId(pub [u8; 16]);

/// A range of entries that may have been acknowledged and can no longer be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The first lost index.
    pub first: Index,
    /// The last lost index. `None` if nothing after the corruption tells where it ends. Then the
    /// lost batch may also have replaced entries before `first`.
    pub last: Option<Index>,
}

/// Why a request to the log failed. Cheap to clone, since one failed sync answers many waiting
/// requests.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The disk: an operation failed. If it was a write or a sync, the log is poisoned.
    #[error("cannot {action} {path}: {source}", path = .path.display())]
    Io {
        /// What the log tried to do.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: Arc<io::Error>,
    },
    /// The disk: there is no room for another segment. Nothing was accepted, and the log keeps
    /// working. Free space and retry.
    #[error("no disk space for the next log segment, {path}: nothing is lost; free space and try again", path = .path.display())]
    DiskFull {
        /// The segment that could not be created.
        path: PathBuf,
    },
    /// The operator: another process, or another `Log` in this process, has the directory open.
    #[error("{path} is locked: another process uses this log; stop it, or choose another directory", path = .path.display())]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The operator: a newer release wrote this log.
    #[error(
        "{path} has format version {found}, this release reads up to {supported}: use a newer release",
        path = .path.display()
    )]
    Version {
        /// The segment.
        path: PathBuf,
        /// Its format version.
        found: u32,
        /// The newest version that this release reads.
        supported: u32,
    },
    /// The operator: the directory contains a segment of another log.
    #[error("{path} belongs to another log ({found}, expected {expected}): move it out of this directory", path = .path.display())]
    ForeignSegment {
        /// The segment.
        path: PathBuf,
        /// The log it belongs to.
        found: LogId,
        /// The log that was opened.
        expected: LogId,
    },
    /// The operator: the directory has segments, but no readable header tells which log they belong
    /// to.
    #[error(
        "no log segment in {dir} has a readable header: restore one from a copy, \
         set `Options::expect` to the id of the log, or move the files away",
        dir = .dir.display()
    )]
    Nameless {
        /// The directory.
        dir: PathBuf,
    },
    /// The caller: an option is out of range.
    #[error("option {option} is {value}, but must be {allowed}")]
    Options {
        /// The name of the option.
        option: &'static str,
        /// The given value.
        value: u64,
        /// The allowed values.
        allowed: &'static str,
    },
    /// The caller: entries that may have been acknowledged are unreadable. The log accepts no
    /// entries until they are repaired or truncated.
    #[error("the log is corrupt: {damage}; repair or truncate it before appending")]
    Damaged {
        /// The first corrupt range.
        damage: Damage,
    },
    /// The caller: an entry to repair is not lost.
    #[error("entry {index} is not lost: only lost entries can be repaired")]
    NotLost {
        /// The index of the entry.
        index: Index,
    },
    /// The caller: an entry was sound when the log was opened, and no longer is. It can be
    /// repaired.
    #[error("entry {index} is unreadable")]
    Unreadable {
        /// The index of the entry.
        index: Index,
        /// What is wrong with its bytes.
        #[source]
        source: DecodeError,
    },
    /// The caller: the entry was removed by a prefix truncation or a reset.
    #[error("entry {index} was truncated: the log starts after {base}")]
    Truncated {
        /// The index of the entry.
        index: Index,
        /// The index before the first remaining entry.
        base: Index,
    },
    /// The caller: the index is outside the log.
    #[error("index {index} is outside the log, which holds the entries after {base} up to {last}")]
    OutOfRange {
        /// The given index.
        index: Index,
        /// The index before the first entry.
        base: Index,
        /// The index of the last entry.
        last: Index,
    },
    /// The caller: the entry at this index has another term.
    #[error("entry {index} has term {found}, not {given}")]
    WrongTerm {
        /// The index of the entry.
        index: Index,
        /// Its term in the log.
        found: Term,
        /// The given term.
        given: Term,
    },
    /// The caller: the entries are not consecutive, or do not follow the log.
    #[error("entries are not consecutive: got entry {found}, expected entry {expected}")]
    NotConsecutive {
        /// The index that would have been accepted.
        expected: Index,
        /// The given index.
        found: Index,
    },
    /// The caller: a payload, an append or a state blob exceeds its limit.
    #[error("{what} of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// What is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: usize,
        /// The limit in bytes.
        bytes_max: usize,
    },
    /// The disk: an earlier write or sync failed. Its data may or may not be on disk, and retrying
    /// could falsely succeed, because the kernel drops dirty pages after a failed sync. Close the
    /// log and open it again.
    #[error("the log is poisoned because an earlier write or fsync failed: close and reopen it")]
    Poisoned,
    /// The caller: too many bytes wait for the disk. Wait for an earlier ticket, then retry.
    #[error("too many requests: {queued_bytes} bytes are already waiting for the disk; try again later")]
    Busy {
        /// Bytes in the queue.
        queued_bytes: usize,
    },
    /// The log was closed before it wrote this request.
    #[error("the log is closed")]
    Closed,
}

/// The action of an error that happened before a new segment had its name.
const PREPARE: &str = "prepare";

impl Error {
    /// For `map_err`: adds the operation and the file.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io { action, path: path.to_owned(), source: Arc::new(source) }
    }

    /// For `map_err` while a segment is made, until it has its name: tells a full disk from a
    /// broken one. Later, writes go over existing zeros and need no space, so a full disk is an
    /// ordinary error there.
    pub(crate) fn preparing(path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::DiskFull { path: path.to_owned() },
            _ => Error::io(PREPARE, path)(source),
        }
    }

    /// Whether the log could not grow because disk space or file descriptors ran out. Nothing was
    /// accepted, and the log keeps working: retry when there is room.
    pub fn is_out_of_room(&self) -> bool {
        match self {
            Error::DiskFull { .. } => true,
            // Writes and syncs never fail with these two.
            Error::Io { source, .. } => matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE)),
            _ => false,
        }
    }

    /// Whether this error happened before the new segment took its name. An existing segment of
    /// that name is then untouched.
    pub(crate) fn is_before_naming(&self) -> bool {
        // After any other error, the rename may or may not have happened.
        self.is_out_of_room() && matches!(self, Error::DiskFull { .. } | Error::Io { action: PREPARE, .. })
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogId({self})")
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(last) if last == self.first => write!(f, "entry {} is lost", self.first),
            Some(last) => write!(f, "entries {} to {last} are lost", self.first),
            None => write!(f, "entries from {} onward are lost; the last lost index is unknown", self.first),
        }
    }
}
