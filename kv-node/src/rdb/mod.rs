//! RDB, the format of Redis' snapshots and of `DUMP` payloads.

mod checksum;
pub(crate) mod held;
pub(crate) mod ops;
pub(crate) mod position;
pub(crate) mod read;
pub(crate) mod write;

pub(crate) use self::checksum::crc64_after;
