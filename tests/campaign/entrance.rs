//! How a client finds a server.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use fastrand::Rng;

use crate::servers::redis::{is_master, master_by};

/// The client addresses of each shard. An unsharded cluster is shard 1.
pub(crate) type Layout = BTreeMap<u64, Vec<SocketAddr>>;

#[derive(Clone)]
pub(crate) enum Entrance {
    /// Every node of a shard serves its slots.
    Nodes(Layout),
    /// Only the master of a shard does.
    RedisCluster(Layout),
    Sentinels(Vec<SocketAddr>),
    /// One `kv-node proxy` serves all clients, which log in with the password.
    Proxy {
        address: SocketAddr,
        password: String,
        /// The nodes behind it.
        layout: Layout,
        /// The port of each shard, if there are several.
        shard_ports: Vec<SocketAddr>,
    },
}

impl Entrance {
    /// `owner` is the server that a `MOVED` has named for the client's slot.
    pub(crate) fn choose(&self, owner: Option<SocketAddr>, random: &mut Rng) -> Option<SocketAddr> {
        match (self, owner) {
            (Entrance::Proxy { .. }, Some(owner)) => Some(owner),
            (Entrance::Proxy { address, shard_ports, .. }, None) => {
                random.choice([&[*address], &shard_ports[..]].concat())
            }
            // As the documentation of Sentinel tells clients to.
            (Entrance::Sentinels(sentinels), _) => master_by(*random.choice(sentinels)?).filter(|one| is_master(*one)),
            (Entrance::Nodes(layout) | Entrance::RedisCluster(layout), None) => random.choice(addresses(layout)),
            (Entrance::Nodes(_) | Entrance::RedisCluster(_), Some(owner)) => random.choice(self.equals_of(owner)),
        }
    }

    /// The servers that serve the same slots as this one, which is among them.
    pub(crate) fn equals_of(&self, server: SocketAddr) -> Vec<SocketAddr> {
        match self {
            Entrance::Nodes(layout) => shard_at(layout, server).map_or(vec![server], |shard| layout[&shard].clone()),
            Entrance::RedisCluster(_) | Entrance::Sentinels(_) | Entrance::Proxy { .. } => vec![server],
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        match self {
            Entrance::Nodes(layout) | Entrance::RedisCluster(layout) | Entrance::Proxy { layout, .. } => layout.clone(),
            Entrance::Sentinels(_) => Layout::new(),
        }
    }
}

pub(crate) fn addresses(layout: &Layout) -> Vec<SocketAddr> {
    layout.values().flatten().copied().collect()
}

pub(crate) fn shard_at(layout: &Layout, server: SocketAddr) -> Option<u64> {
    layout.iter().find(|(_, servers)| servers.contains(&server)).map(|(shard, _)| *shard)
}
