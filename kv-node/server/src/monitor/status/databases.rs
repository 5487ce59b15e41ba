//! What each database holds, against which limit, and what has become of its keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kv_store::memory::EvictionPolicy;
use kv_store::unstable::memory::{Removals, SpaceLimits, Victims};
use kv_store::unstable::{ReadViewExt, StoreExt};
use kv_store::{Space, Store};
use serde::{Deserialize, Serialize};

use crate::node::Node;

/// Most databases that are reported, so that the number of time series has a bound.
const DATABASES_COUNT_MAX: usize = 256;

/// A database that has keys, a limit or a policy, or that has been used since the node started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Database {
    pub(crate) number: u32,
    pub(crate) keys: u64,
    /// What counts against the limits.
    pub(crate) bytes: u64,
    /// Its own limit.
    pub(crate) limit_bytes: Option<u64>,
    /// Its own policy, or that of the cluster.
    pub(crate) policy: String,
    /// These two count the reads of this node.
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) expired: u64,
    pub(crate) evicted: u64,
}

/// In the order of their numbers. If they are too many, those with a limit and the largest.
pub(crate) fn in_use(node: &Node) -> Vec<Database> {
    let Some((store, _)) = node.backend.fork() else { return Vec::new() };
    let limits = SpaceLimits::of(&store);
    let lookups = node.counters.lookups.by_database();
    let removals: BTreeMap<Space, Removals> = Removals::by_space(&store).collect();

    let mut spaces: BTreeSet<Space> = store.spaces().map(|(space, _)| space).collect();
    spaces.extend(limits.all().iter().map(|limit| limit.space));
    spaces.extend(lookups.keys().chain(removals.keys()));
    spaces.remove(&Space::SYSTEM);

    let database = |space: Space| {
        let hits = lookups.get(&space).copied().unwrap_or_default();
        let removed = removals.get(&space).copied().unwrap_or_default();
        Database {
            number: space.get(),
            keys: store.space(space).len(),
            bytes: store.memory_bytes_in(space),
            limit_bytes: limits.bytes_of(space),
            policy: store.eviction_policy_of(space).name().to_owned(),
            hits: hits.found,
            misses: hits.missed,
            expired: removed.expired_count,
            evicted: removed.evicted_count,
        }
    };
    let mut all: Vec<Database> = spaces.into_iter().map(database).collect();
    all.sort_by_key(|database| Reverse((database.limit_bytes.is_some(), database.bytes)));
    all.truncate(DATABASES_COUNT_MAX);
    all.sort_by_key(|database| database.number);
    all
}

/// How full a limit is with data that cannot make room.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fill {
    pub(super) used_bytes: u64,
    pub(super) limit_bytes: u64,
}

impl Fill {
    /// That of the cluster's limit. Beside a cache, the other databases fill it alone: once they
    /// have pushed the cache out, their writes fail.
    pub(super) fn of_cluster(store: &Store) -> Option<Fill> {
        let limit_bytes = store.memory_limit_bytes()?;
        if !store.writes_evict() {
            return Some(Fill { used_bytes: store.memory_bytes(), limit_bytes });
        }
        let keeps_keys =
            |space: &Space| *space != Space::SYSTEM && store.eviction_policy_of(*space) == EvictionPolicy::NoEviction;
        let kept = store.spaces().map(|(space, _)| space).filter(keeps_keys);
        Some(Fill { used_bytes: kept.map(|space| store.memory_bytes_in(space)).sum(), limit_bytes })
    }

    /// That of each database that has a limit of its own, and no keys to evict.
    pub(super) fn of_databases(store: &Store) -> Vec<(Space, Fill)> {
        let limits = SpaceLimits::of(store).all().iter();
        let refusing = limits.filter(|limit| Victims::In(limit.space).spaces(store).next().is_none());
        let fill = |space, limit_bytes| (space, Fill { used_bytes: store.memory_bytes_in(space), limit_bytes });
        refusing.filter_map(|limit| Some(fill(limit.space, limit.bytes?))).collect()
    }
}
