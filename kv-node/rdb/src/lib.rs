//! Values as Redis has them: in RDB, the format of its snapshots and of `DUMP` payloads, and as
//! commands.
//!
//! ```text
//! RDB --read--> pieces --ops--> store --write--> RDB
//! replies --fetch--> pieces      `--> pieces and edits --commands--> requests
//! ```
//!
//! [Pieces](kv_store::unstable::description) are the store's description of a value. Each data type
//! has all its forms in one place, in `types/`. The other modules have what the types share.
//!
//! This crate is internal to kv-node. Any release may change or remove any of its items.

#![forbid(unsafe_code)]
#![expect(missing_docs, reason = "it has no API of its own")]

mod checksum;
pub mod commands;
pub mod fetch;
pub mod held;
pub mod ops;
pub mod position;
pub mod read;
mod types;
pub mod write;

pub use self::checksum::crc64_after;
pub use self::types::Extension;
pub use self::types::json::first_rounded_number;
