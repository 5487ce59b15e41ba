//! The client connections of a node: their registry, their memory, and what they hold between
//! requests. A session's own state is [`Client`](crate::node::client::Client).

pub(crate) mod aggregations;
pub(crate) mod backlog;
pub(crate) mod buffers;
pub(crate) mod connections;
pub(crate) mod counts;
pub(crate) mod crowd;
pub(crate) mod cursors;
pub(crate) mod filter;
pub(crate) mod list;
pub(crate) mod mailbox;
pub(crate) mod monitors;
pub(crate) mod pause;
pub(crate) mod places;
pub(crate) mod presence;
pub(crate) mod recipient;
pub(crate) mod reservations;
pub(crate) mod shard_positions;
pub(crate) mod signal;
pub(crate) mod threads;
pub(crate) mod tickets;
pub(crate) mod transaction;
pub(crate) mod watched;
