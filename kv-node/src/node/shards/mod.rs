//! Shards: several Raft clusters that divide the slots of Redis Cluster among them.
//!
//! A shard's slots are in its replicated state, and are written once ([`claim`]). So every node of
//! the shard knows exactly which keys it may serve. What it knows of other shards comes over the
//! [`bus`], and may be stale: that costs a client a redirect, never a write.

pub(crate) mod bus;
pub(crate) mod claim;
pub(crate) mod map;
mod recent;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;

use self::claim::Plan;
use self::map::{Shard, Slots};
use crate::node::options::ShardOptions;
use crate::node::replication::Replication;

/// What a node of a sharded cluster knows of all shards.
pub(crate) struct Shards {
    options: ShardOptions,
    replication: Arc<Replication>,
    /// Each is set once this node has applied it.
    plan: OnceLock<Plan>,
    slots: OnceLock<Slots>,
    /// The last report of each other shard.
    others: RwLock<BTreeMap<u64, Shard>>,
}

/// Where the keys of a slot are served.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    ThisShard,
    /// The node of another shard with this host and port.
    Node(String, u16),
    Unknown,
}

impl Shards {
    pub(crate) fn new(options: ShardOptions, replication: Arc<Replication>) -> Shards {
        Shards { options, replication, plan: OnceLock::new(), slots: OnceLock::new(), others: RwLock::default() }
    }

    pub(crate) fn owner(&self, slot: u16) -> Owner {
        if self.slots().is_some_and(|own| own.contains(slot)) {
            return Owner::ThisShard;
        }
        let others = self.others.read();
        let master = others.values().find(|shard| shard.slots.contains(slot)).and_then(Shard::master);
        master.map_or(Owner::Unknown, |master| Owner::Node(master.host.clone(), master.port))
    }
}
