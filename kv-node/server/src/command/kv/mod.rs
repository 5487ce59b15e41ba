//! The commands that Redis does not have. Their names begin with `KV.`.

pub(super) mod accept_rollback;
pub(super) mod admin;
pub(super) mod attach;
pub(super) mod backup;
pub(super) mod declare_successor;
pub(super) mod import;
pub(super) mod members;
pub(super) mod rehash;
pub(super) mod shards;
pub(super) mod skip;
pub(super) mod start_empty;
pub(super) mod usage;
pub(super) mod watch;
