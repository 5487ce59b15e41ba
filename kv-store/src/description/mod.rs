//! The one description of a value, which all copies and comparisons of values read.
//!
//! ```text
//!                                 .--> ops        slot moves, final values of scripts, imports
//!   value --describe--> pieces ---+--> digest     slot moves, imports
//!   journal --> edits --^         `--> commands   Redis replicas, `restore --into` (in kv-node)
//! ```
//!
//! Each type's folder turns its values into [pieces](Piece) of a bounded size, and pieces into
//! ops. A description has all that a client can see of a key, and nothing of the store that holds
//! it: no versions, sums or layout. Elements without an order come as clients get them, so a copy
//! keeps the order of a small hash; the [digest](digest()) does not depend on that order.
//!
//! If each path walked every type by itself, the walks would drift apart, and a new type would
//! compile with most of them. But a fact that a description forgets is missing from every copy and
//! digest alike, so the test of all paths also compares what clients get. Only RDB is written from
//! the value itself, because it needs counts first and has an order of its own.
//!
//! | instead | why not |
//! |---|---|
//! | edits alone | `Edit` is released and exhaustive. It cannot say that a stream is empty, or what its counters are |
//! | `DUMP` payloads | they are not bounded, and hold only what Redis stores |
//! | a trait with a method for each path | each type would know of shards, RDB and commands |
//!
//! This module serves kv-node. It is no API: any release may change it.
//!
//! | file | contents |
//! |---|---|
//! | `value` | the list of the types: each function hands a value or piece to its type |
//! | `ops` | whole mutations as ops |
//! | `digest` | digests that two stores with other secrets and clocks can compare |
//! | `whole_outcome` | an outcome with the collections that it shares |
//! | `written`, `strings` | many edits of a key, summed up as its final value |

mod digest;
mod ops;
mod strings;
#[cfg(test)]
mod tests;
mod value;
pub mod whole_outcome;
mod written;

pub use self::digest::{Shift, Terms, digest};
pub use self::ops::{describe_replacement, ops_of, partial};
pub use self::strings::Strings;
pub use self::value::{Value, builds_a_key, changes_in, complete, describe, losses};
pub use self::written::{Ttls, Written, expiry_set_by, is_expiry};
pub use crate::types::loss::{Fact, Loss, Path};
pub use crate::types::piece::{Chunker, ELEMENTS_COUNT_MAX};
pub use crate::types::piece::{Extent, Piece, StreamPiece, Visit};
