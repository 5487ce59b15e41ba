//! Commands on keys of any type.

pub(super) mod dump;
pub(super) mod expiry;
pub(super) mod keyspace;
pub(super) mod migrate;
pub(super) mod object;
pub(super) mod restore;
pub(super) mod scan;
pub(super) mod sort;

use kv_store::Kind;

/// The name that Redis has for a type.
pub(super) fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Hash => "hash",
        Kind::List => "list",
        Kind::Set => "set",
        Kind::SortedSet => "zset",
        Kind::Stream => "stream",
        _ => "string",
    }
}
