//! The version of a key: which write has last changed it.

use std::fmt;
use std::str::FromStr;

use kv_wal::Index;
use thiserror::Error;

use super::wire::{Reader, Sink};

/// Identifies a write. No two writes of a history have the same version, and later writes have
/// greater ones. The default, 0.0, is less than the version of any write, and stands for an absent
/// key.
///
/// As text it is the index and the position with a point between them, for example in an `ETag` of
/// HTTP:
///
/// ```
/// use kv_store::{Index, Version};
///
/// let version = Version { index: Index::new(41), op: 2 };
/// assert_eq!(version.to_string(), "41.2");
/// assert_eq!("41.2".parse(), Ok(version));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The index of the entry that wrote the key.
    pub index: Index,
    /// The position among the changes of that entry, from 0. Each key that an op writes or removes
    /// counts as one change, and so does a clear. The removal of expired keys does not count. Each
    /// field of a hash that has expired since adds one.
    pub op: u32,
}

impl Version {
    /// The version of a hash after so many of its fields have expired.
    pub(crate) fn after_expiry_of(self, fields_count: u64) -> Version {
        Version { op: self.op.wrapping_add(fields_count as u32), ..self }
    }

    pub(crate) fn write(self, out: &mut impl Sink) {
        out.varint(self.index.get());
        out.varint(u64::from(self.op));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Version> {
        Some(Version { index: Index::new(reader.varint()?), op: reader.varint_u32()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.op)
    }
}

/// The text is not a [`Version`].
///
/// ```
/// use kv_store::{Version, VersionError};
///
/// assert_eq!("41".parse::<Version>(), Err(VersionError));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid version: expected two integers separated by a dot, for example 41.0")]
pub struct VersionError;

impl FromStr for Version {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Version, VersionError> {
        let (index, op) = text.split_once('.').ok_or(VersionError)?;
        // The numbers of the standard library may have a sign.
        if !index.bytes().chain(op.bytes()).all(|byte| byte.is_ascii_digit()) {
            return Err(VersionError);
        }
        let index = index.parse().map_err(|_| VersionError)?;
        Ok(Version { index: Index::new(index), op: op.parse().map_err(|_| VersionError)? })
    }
}
