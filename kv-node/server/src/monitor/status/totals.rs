//! The sums over all shards, for the headline and the totals of the status page.

use serde::Serialize;

use crate::clients::counts::Clients;
use crate::shards::figures::Figures;
use crate::shards::map::{Shard, unavailable_slots};

#[derive(Clone, Debug, Serialize)]
pub(super) struct Totals {
    /// The shards that have a leader, and have confirmed their slots.
    shards_available: usize,
    nodes: usize,
    nodes_reachable: usize,
    slots_unavailable: usize,
    /// The shards that the following sums leave out: those that are down, and those of an earlier
    /// release.
    uncounted_shards: Vec<u64>,
    keys: u64,
    memory_bytes: u64,
    /// `None` if a shard has no limit.
    memory_limit_bytes: Option<u64>,
    clients: Clients,
    /// The samples of the last minutes, oldest first.
    writes_per_s: Vec<u64>,
}

impl Totals {
    pub(super) fn of(map: &[Shard], writes_per_s: Vec<u64>) -> Totals {
        let members = || map.iter().flat_map(|shard| &shard.members);
        let uncounted = map.iter().filter(|shard| current_figures(shard).is_none());
        Totals {
            shards_available: map.iter().filter(|shard| shard.is_live && shard.has_leader).count(),
            nodes: members().count(),
            nodes_reachable: members().filter(|member| member.is_connected).count(),
            slots_unavailable: unavailable_slots(map).len(),
            uncounted_shards: uncounted.map(|shard| shard.number).collect(),
            keys: counted(map).map(|figures| figures.keys).sum(),
            memory_bytes: counted(map).map(|figures| figures.memory_bytes).sum(),
            memory_limit_bytes: counted(map)
                .try_fold(0, |sum: u64, figures| Some(sum.saturating_add(figures.memory_limit_bytes?))),
            clients: Clients::sum(counted(map).map(|figures| &figures.clients)),
            writes_per_s,
        }
    }
}

/// The figures of the shards that count in the totals.
pub(super) fn counted(map: &[Shard]) -> impl Iterator<Item = &Figures> {
    map.iter().filter_map(current_figures)
}

/// The last report of a shard that is down stays in the map, but its figures no longer hold.
fn current_figures(shard: &Shard) -> Option<&Figures> {
    shard.figures.as_ref().filter(|_| shard.members.iter().any(|member| member.is_connected))
}
