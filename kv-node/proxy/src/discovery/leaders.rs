//! What discovery has found: the leader of each Raft cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::LazyLock;

static GONE: LazyLock<Leadership> = LazyLock::new(|| {
    Leadership::Refused("its cluster was replaced by a restored or another one, or its shard was removed".to_owned())
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) address: String,
    /// Where discovery has reached it.
    pub(crate) endpoint: Option<SocketAddr>,
    /// The identity of its Raft cluster.
    pub(crate) cluster: String,
    pub(crate) term: u64,
    /// Whether it understands the [ports](crate::frame::Ports) of the shards.
    pub(crate) takes_ports: bool,
}

/// What the proxy knows of one leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    Known(Leader),
    /// There may be one soon. This says why there is none now.
    Unknown(String),
    /// The cluster cannot be served through a proxy, for this reason.
    Refused(String),
}

/// Which leader a client needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// A new client at the proxy's own address takes any shard.
    Any,
    /// A new client at the port of a shard.
    Shard(u64),
    /// A client with a token belongs to the Raft cluster that has made it.
    Cluster(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leaders {
    /// By the identity of the Raft cluster. A removed shard stays while any of its nodes answers.
    pub(super) by_cluster: BTreeMap<String, Leadership>,
    /// The Raft cluster of each shard; empty for a new one that has not answered yet. An unsharded
    /// cluster is shard 1.
    pub(super) shards: BTreeMap<u64, String>,
    /// For clients that take any shard.
    pub(super) any: Leadership,
}

impl Leaders {
    pub(crate) fn unknown() -> Leaders {
        let any = Leadership::Unknown("no node has answered yet".to_owned());
        Leaders { by_cluster: BTreeMap::new(), shards: BTreeMap::new(), any }
    }

    pub(crate) fn on(&self, route: &Route) -> &Leadership {
        match route {
            Route::Any => &self.any,
            // At the port of a removed shard, another one tells the client where its slots are now.
            Route::Shard(shard) => {
                self.shards.get(shard).and_then(|cluster| self.by_cluster.get(cluster)).unwrap_or(&self.any)
            }
            Route::Cluster(cluster) => self.of(cluster),
        }
    }

    pub(crate) fn of(&self, cluster: &str) -> &Leadership {
        self.by_cluster.get(cluster).unwrap_or(&GONE)
    }

    /// Whether the links to this leader have to move.
    pub(crate) fn replace(&self, earlier: &Leader) -> bool {
        match self.of(&earlier.cluster) {
            Leadership::Known(now) => now.term > earlier.term,
            Leadership::Unknown(_) => false,
            Leadership::Refused(_) => true,
        }
    }

    pub(crate) fn shard_numbers(&self) -> BTreeSet<u64> {
        self.shards.keys().copied().collect()
    }
}
