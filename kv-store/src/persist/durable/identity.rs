//! The identity of a store: the secret of its state hash, drawn at the first opening of its
//! directory, and the feature level of its ops.
//!
//! The log stores it in its state blob, and every checkpoint stores it too. So it survives the loss
//! of either, and files of another store are recognized.
//!
//! ```text
//!  0          4         5                37
//!  +----------+---------+----------------+
//!  |  KVDS    | version |    secret      |
//!  +----------+---------+----------------+
//!       4         u8           32
//! ```
//!
//! The version is the highest [feature level](crate::Op::level) of all ops that were ever logged. A
//! release refuses versions that it does not know, before it changes anything. So it opens exactly
//! those directories whose ops it knows.

use crate::op::level::OP_LEVEL_MAX;

/// The newest version that this release knows.
pub(super) const VERSION_MAX: u8 = OP_LEVEL_MAX as u8;

const _: () = assert!(VERSION_MAX as u16 == OP_LEVEL_MAX, "a level fits into a byte");

const MAGIC: [u8; 4] = *b"KVDS";
const BYTES: usize = 37;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) secret: [u8; 32],
    /// The highest feature level of the store's ops.
    pub(super) level: u16,
}

/// Why bytes are not the identity of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentityError {
    Foreign,
    Version(u8),
}

impl Identity {
    /// The identity of a store without ops.
    pub(super) fn new(secret: [u8; 32]) -> Identity {
        Identity { secret, level: 1 }
    }

    /// The identity after ops of this level.
    pub(super) fn with_ops_of(self, level: u16) -> Identity {
        Identity { level: self.level.max(level), ..self }
    }

    pub(super) fn encode(&self) -> [u8; BYTES] {
        let version = u8::try_from(self.level).expect("no op has a level above that of this release");
        let mut bytes = [version; BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[5..].copy_from_slice(&self.secret);
        bytes
    }

    /// Checks the version first, because another version may have other fields after it.
    pub(super) fn decode(bytes: &[u8]) -> Result<Identity, IdentityError> {
        let (magic, rest) = bytes.split_first_chunk::<4>().ok_or(IdentityError::Foreign)?;
        let (&version, secret) = rest.split_first().ok_or(IdentityError::Foreign)?;
        if *magic != MAGIC {
            return Err(IdentityError::Foreign);
        }
        if !(1..=VERSION_MAX).contains(&version) {
            return Err(IdentityError::Version(version));
        }
        let secret = secret.try_into().map_err(|_| IdentityError::Foreign)?;
        Ok(Identity { secret, level: version.into() })
    }
}

/// Does not print the secret.
impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("level", &self.level).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Release 0.1.0 reads these bytes too. It accepts only version 1, and checks the version
    /// before it changes anything on the disk.
    #[test]
    fn the_version_is_the_level_of_the_ops() {
        let identity = Identity::new([7; 32]);
        for (level, head) in [
            (1, b"KVDS\x01\x07"),
            (2, b"KVDS\x02\x07"),
            (3, b"KVDS\x03\x07"),
            (4, b"KVDS\x04\x07"),
            (5, b"KVDS\x05\x07"),
            (6, b"KVDS\x06\x07"),
            (8, b"KVDS\x08\x07"),
            (9, b"KVDS\x09\x07"),
        ] {
            let identity = identity.with_ops_of(level);
            let bytes = identity.encode();
            assert_eq!((&bytes[..6], &bytes[5..]), (&head[..], &[7; 32][..]));
            assert_eq!(Identity::decode(&bytes), Ok(identity));
            assert_eq!(identity.with_ops_of(1), identity, "it never goes back");
        }
    }

    #[test]
    fn other_versions_and_foreign_bytes_are_told_apart() {
        let bytes = Identity::new([7; 32]).encode();
        assert_eq!(Identity::decode(b"KVDS\x0aa newer format"), Err(IdentityError::Version(10)));
        assert_eq!(Identity::decode(b"KVDS\0no version"), Err(IdentityError::Version(0)));
        for foreign in [&b""[..], b"KVDS", &bytes[..36], b"another program", &[&bytes[..], b"!"].concat()] {
            assert_eq!(Identity::decode(foreign), Err(IdentityError::Foreign), "{foreign:?}");
        }
    }
}
