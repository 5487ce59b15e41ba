//! Checkpoints: a state as a stream of bytes, sorted by key, with checksums that are verified when
//! it is read.
//!
//! The same bytes serve as a file on disk and as the snapshot for a replica that is far behind.
//! Writing needs only a view, so the store can change meanwhile. Naming, syncing and renaming files
//! is up to the caller.

pub(crate) mod format;
mod reader;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod reseal;
mod writer;

use std::io;

use bytes::Bytes;
use kv_wal::EntryId;
use thiserror::Error;

pub use format::{BLOB_BYTES_MAX, FORMAT_VERSION};
pub use reader::read;
pub use writer::{write, write_owned};

/// The data of a checkpoint besides the state. See [`write()`] for an example.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last entry that the state includes.
    pub last: EntryId,
    /// Data that the caller stores with the state, at most [`BLOB_BYTES_MAX`] bytes.
    pub blob: Bytes,
}

/// Why a checkpoint cannot be used. No part of it may be used; the replica needs another one.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// Reading failed, or the stream ended too early ([`io::ErrorKind::UnexpectedEof`]).
    #[error("cannot read the checkpoint: {0}")]
    Io(#[from] io::Error),
    /// The stream does not begin like a checkpoint.
    #[error("not a checkpoint: it starts with {found:02x?}")]
    NotACheckpoint {
        /// The first bytes.
        found: [u8; 8],
    },
    /// The checkpoint has a format that this release does not read.
    #[error("the checkpoint has format version {found}, but this release reads versions up to {FORMAT_VERSION}")]
    UnknownVersion {
        /// The version of the checkpoint.
        found: u32,
    },
    /// A checksum does not match.
    #[error("corrupt checkpoint: checksum of {part} is {found:#010x}, computed {computed:#010x}")]
    Checksum {
        /// The corrupt part.
        part: Part,
        /// The checksum in the checkpoint.
        found: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
    /// A part is invalid, exceeds a limit, or is in the wrong place.
    #[error("corrupt checkpoint: {part} is malformed")]
    Malformed {
        /// The corrupt part.
        part: Part,
    },
    /// The keys are not in order.
    #[error("corrupt checkpoint: the keys of {part} are out of order")]
    Order {
        /// The corrupt part.
        part: Part,
    },
    /// The number of pairs does not match the footer.
    #[error("corrupt checkpoint: it has {computed} keys, but its footer says {found}")]
    Count {
        /// The number in the footer.
        found: u64,
        /// The number of pairs that were read.
        computed: u64,
    },
    /// The sum of the contributions of all pairs does not match the footer.
    #[error("corrupt checkpoint: the hash of its keys and values does not match its footer")]
    Sum,
    /// The SHA-256 in the footer does not match.
    #[error("corrupt checkpoint: SHA-256 mismatch")]
    Hash,
    /// There are more bytes after the footer.
    #[error("corrupt checkpoint: trailing data after its footer")]
    Trailing,
}

/// A part of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// The header at the beginning.
    Header,
    /// The block with this number, counted from 0.
    Block(u64),
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Part::Header => f.write_str("the header"),
            Part::Block(number) => write!(f, "block {number}"),
        }
    }
}

#[cfg(test)]
mod tests;
