//! What a run on two shards has in addition: a slot that moves back and forth while the clients use
//! it.
//!
//! All keys but [`Key::Guarded`](crate::requests::Key::Guarded) are in that slot. So clients, model
//! and order are those of one server, which must not show that the keys have moved. The other key
//! stays on its shard, and puts redirected requests and executed ones into one pipeline.

pub(crate) mod bus;
pub(crate) mod mover;
pub(crate) mod owners;
mod races;
pub(crate) mod refusals;

use kv_server::unstable::options::ShardOptions;

use crate::layout::{Layout, MOVING_TAG, nodes_of, number_of};

pub(crate) fn moving_slot() -> u16 {
    kv_store::unstable::slot_of(MOVING_TAG.as_bytes())
}

/// What `--shard` and `--shard-peers` give the nodes of a shard.
pub(crate) fn options(shard: usize) -> ShardOptions {
    let layout = Layout::Sharded;
    let peers_of = |shard| (number_of(shard), nodes_of(shard).map(|node| layout.peer_address(node)).collect());
    let peers = (0..layout.shards_count()).map(peers_of).collect();
    ShardOptions { shard: number_of(shard), peers, is_listed: true, starts_divided: true }
}
