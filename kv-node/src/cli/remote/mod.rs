//! How subcommands reach running nodes.

pub(super) mod access;
pub(crate) mod client;
pub(super) mod nodes;
pub(super) mod redirect;
pub(super) mod shards;
