//! Commands on keys of any type.

pub(super) mod dump;
pub(super) mod expiry;
pub(super) mod keyspace;
pub(super) mod migrate;
pub(super) mod object;
pub(super) mod restore;
pub(super) mod scan;
pub(super) mod sort;
