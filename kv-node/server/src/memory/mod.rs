//! Keeps a node within its memory: evicts keys, and delays writes while real memory is short.

pub(crate) mod eviction;
pub(crate) mod headroom;
mod leader_room;
pub(crate) mod shortage;
