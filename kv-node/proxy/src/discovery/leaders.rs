//! What discovery has found: the leader of each Raft cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::LazyLock;

static GONE: LazyLock<Leadership> = LazyLock::new(|| {
    Leadership::Refused("its cluster was replaced by a restored or another one, or its shard was removed".to_owned())
});
static JOINING: LazyLock<Leadership> =
    LazyLock::new(|| Leadership::Unknown("its shard is new, and has not answered yet".to_owned()));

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
pub(crate) struct Route {
    /// The shard at whose port it has connected. At the proxy's own port, any shard will do.
    pub(crate) shard: Option<u64>,
    /// The Raft cluster that has made its token. Only that knows what has become of its requests.
    pub(crate) cluster: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leaders {
    /// By the identity of the Raft cluster. A removed shard stays while any of its nodes answers.
    pub(super) by_cluster: BTreeMap<String, Leadership>,
    /// The Raft cluster of each shard; empty for a new one that has not answered yet. An unsharded
    /// cluster is shard 1.
    pub(super) shards: BTreeMap<u64, String>,
    /// For clients that take any shard.
    pub(crate) any: Leadership,
}

impl Leaders {
    pub(crate) fn unknown() -> Leaders {
        let any = Leadership::Unknown("no node has answered yet".to_owned());
        Leaders { by_cluster: BTreeMap::new(), shards: BTreeMap::new(), any }
    }

    pub(crate) fn on(&self, route: &Route) -> &Leadership {
        self.at(route.shard, route.cluster.as_deref())
    }

    fn at(&self, shard: Option<u64>, cluster: Option<&str>) -> &Leadership {
        let holder = shard.and_then(|shard| self.shards.get(&shard)).filter(|holder| !holder.is_empty());
        match (holder, cluster) {
            // Its requests would be redirected to this very port, for ever.
            (Some(holder), Some(cluster)) if holder != cluster => &GONE,
            (_, Some(cluster)) => self.of(cluster),
            (Some(holder), None) => self.of(holder),
            (None, None) => match shard {
                None => &self.any,
                // The proxy follows no cluster, and this says why.
                Some(_) if self.shards.is_empty() => &self.any,
                // No other shard may answer at this port: a client that asks all primaries would
                // count that one twice.
                Some(shard) if self.shards.contains_key(&shard) => &JOINING,
                Some(_) => &GONE,
            },
        }
    }

    pub(crate) fn of(&self, cluster: &str) -> &Leadership {
        self.by_cluster.get(cluster).unwrap_or(&GONE)
    }

    /// Whether a link to this leader has to move, if its client is at the port of this shard.
    pub(crate) fn replace(&self, earlier: &Leader, shard: Option<u64>) -> bool {
        match self.at(shard, Some(&earlier.cluster)) {
            Leadership::Known(now) => now.term > earlier.term,
            Leadership::Unknown(_) => false,
            Leadership::Refused(_) => true,
        }
    }

    pub(crate) fn shard_numbers(&self) -> BTreeSet<u64> {
        self.shards.keys().copied().collect()
    }
}
