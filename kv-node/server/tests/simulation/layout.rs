//! Whether a run has shards, and the addresses and key names that follow from that.
//!
//! Shards and nodes are counted from 0, and the nodes through all shards.

use std::ops::Range;

use crate::NODES_COUNT;

const FIRST_PROXY_PORT: u16 = 6380;
const FIRST_CLIENT_PORT: u16 = 7001;
const FIRST_PEER_PORT: u16 = 7101;

/// On shards, the keys whose names begin with `free:` have this hash tag, and their slot moves.
pub(crate) const MOVING_TAG: &str = "{moving}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Unsharded,
    Sharded,
}

impl Layout {
    pub(crate) fn is_sharded(self) -> bool {
        self == Layout::Sharded
    }

    pub(crate) fn shards_count(self) -> usize {
        if self.is_sharded() { 2 } else { 1 }
    }

    pub(crate) fn nodes_count(self) -> usize {
        self.shards_count() * NODES_COUNT
    }

    pub(crate) fn any_shard(self) -> usize {
        if self.is_sharded() { fastrand::usize(..self.shards_count()) } else { 0 }
    }

    pub(crate) fn client_address(self, node: usize) -> String {
        if self.is_sharded() { address(FIRST_CLIENT_PORT, node) } else { node.to_string() }
    }

    pub(crate) fn peer_address(self, node: usize) -> String {
        if self.is_sharded() { address(FIRST_PEER_PORT, node) } else { node.to_string() }
    }

    pub(crate) fn node_with_client_address(self, address: &str) -> Option<usize> {
        (0..self.nodes_count()).find(|node| self.client_address(*node) == address)
    }

    pub(crate) fn node_with_peer_address(self, address: &str) -> Option<usize> {
        (0..self.nodes_count()).find(|node| self.peer_address(*node) == address)
    }

    pub(crate) fn shard_with_proxy_address(self, wanted: &str) -> Option<usize> {
        (0..self.shards_count()).find(|shard| address(FIRST_PROXY_PORT, *shard) == wanted)
    }

    /// This text, with the names that its keys have on the servers.
    pub(crate) fn tagged(self, text: &str) -> String {
        if self.is_sharded() { text.replace("free:", &format!("free:{MOVING_TAG}")) } else { text.to_owned() }
    }
}

/// The number by which the servers know a shard.
pub(crate) fn number_of(shard: usize) -> u64 {
    shard as u64 + 1
}

pub(crate) fn nodes_of(shard: usize) -> Range<usize> {
    shard * NODES_COUNT..(shard + 1) * NODES_COUNT
}

pub(crate) fn proxy_port_of(shard: usize) -> u16 {
    FIRST_PROXY_PORT + shard as u16
}

fn address(first_port: u16, offset: usize) -> String {
    format!("127.0.0.1:{}", first_port + offset as u16)
}
