//! Backups: the pairs of a state at one entry, as a stream of bytes from which a new cluster can
//! begin.
//!
//! A backup differs from a [checkpoint](crate::checkpoint) in two ways. It does not contain the
//! secret of the state hash, so it reveals nothing but its pairs. And it has only the pairs that
//! had not expired.
//!
//! [`Backup`] writes one, [`read`] makes a store of it, [`verify`] reads every byte, and
//! [`inspect`] only the two ends of a file.

mod format;
pub(crate) mod reader;
mod writer;

use std::io;

use kv_wal::EntryId;
use thiserror::Error;

use crate::keyspace::read_view::ReadView;
use crate::storage::digest::Secret;

pub use format::FORMAT_VERSION;
pub use reader::{inspect, read, read_settings, verify};
pub use writer::Backup;

impl ReadView {
    /// The [state hash](ReadView::digest) as it would be with SHA-256 and a secret of zeros. It
    /// reveals nothing of the secret, and compares states that have different ones. O(bytes), or
    /// O(1) if the store hashes in that way.
    ///
    /// ```
    /// use kv_store::{Index, Op, Store};
    ///
    /// let [one, other] = [[7; 32], [0; 32]].map(|secret| {
    ///     let mut store = Store::new(secret);
    ///     store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode().unwrap());
    ///     store
    /// });
    /// assert_ne!(one.digest(), other.digest());
    /// assert_eq!(one.portable_digest(), other.portable_digest());
    /// ```
    pub fn portable_digest(&self) -> [u8; 32] {
        let zeros = Secret::new([0; 32]);
        if self.tree.secret() == Some(&zeros) {
            return self.digest();
        }
        self.digest_under(Some(&zeros))
    }
}

/// What a backup contains. See [`Backup`] for an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The last entry that the state includes.
    pub last: EntryId,
    /// The replicated clock after that entry, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The memory limit of the state, in bytes.
    pub memory_limit_bytes: Option<u64>,
    /// The identity of the cluster that the state comes from; zeros if it has none.
    pub cluster: [u8; 32],
    /// The number of pairs in all spaces but [`Space::SYSTEM`](crate::Space::SYSTEM).
    pub pairs_count: u64,
    /// The size of their keys and values.
    pub bytes: u64,
    /// The SHA-256 of spaces, keys, values and expiry times. Two backups have the same hash if and
    /// only if a client sees no difference between the two states, apart from versions. It depends
    /// neither on a secret nor on the cluster; `FORMAT.md` says how to compute it.
    pub hash: [u8; 32],
}

/// Why a backup cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum BackupError {
    /// Reading failed.
    #[error("cannot read the backup: {0}")]
    Io(#[from] io::Error),
    /// The data does not begin like a backup.
    #[error("this is not a backup made by kv-node")]
    NotABackup,
    /// The backup has a format that this release does not read.
    #[error(
        "the backup has format version {found}, but this release reads versions up to {FORMAT_VERSION}: use the \
         release that made it, or a newer one"
    )]
    UnknownVersion {
        /// The version of the backup.
        found: u32,
    },
    /// The end is missing.
    #[error("the backup is incomplete: truncated after {bytes} bytes")]
    Incomplete {
        /// The number of bytes that there are.
        bytes: u64,
    },
    /// The bytes are not those that were written.
    #[error("the backup is corrupt in the part that starts at byte {offset}")]
    Damaged {
        /// Where the corrupt part begins.
        offset: u64,
    },
    /// There are more bytes after the end.
    #[error("the backup is corrupt: trailing data at byte {offset}")]
    Trailing {
        /// Where the backup ends.
        offset: u64,
    },
}

#[cfg(test)]
mod tests;
