//! RDB, the format of Redis' snapshots and of `DUMP` payloads.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "it has no API of its own")]

mod checksum;
pub mod held;
pub mod ops;
pub mod position;
pub mod read;
pub mod write;

pub use self::checksum::crc64_after;
