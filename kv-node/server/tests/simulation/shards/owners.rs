//! Follows which shard has the moving slot, and checks that no slot and no key is on two shards.

use std::collections::BTreeMap;

use kv_repl::Replica;
use kv_repl::testing::sim::Cluster;
use kv_server::unstable::ownership::{Ownership, Phase};
use kv_store::unstable::{Slots, slot_of};
use kv_store::{Index, Store};
use tokio::sync::watch;
use tracing::debug;

use super::moving_slot;
use crate::world::NoClients;

/// The newest ownership that any node of each shard has applied.
#[derive(Default)]
pub(crate) struct Owners(BTreeMap<usize, (Index, Ownership)>);

impl Owners {
    /// Takes the ownership of a node if that is the first one to have applied it.
    pub(crate) fn follow(owners: &watch::Sender<Owners>, shard: usize, replica: &Replica<Store>) {
        let known = owners.borrow().0.get(&shard).map(|(rules, _)| *rules);
        let newer = replica.local(|store, _| {
            if Some(store.rules()) > known { Some((store.rules(), Ownership::of(store)?)) } else { None }
        });
        let Some((rules, own)) = newer else { return };

        debug!(shard, slots = %own.slots, outgoing = ?own.outgoing, "has another ownership");
        for (other, (_, others)) in owners.borrow().0.iter().filter(|(other, _)| **other != shard) {
            let shared = &own.slots & &others.slots;
            assert!(shared.is_empty(), "two shards own a slot\n{shard} and {other} have {shared}");
        }
        owners.send_modify(|owners| drop(owners.0.insert(shard, (rules, own))));
    }

    /// The shard that has the moving slot, if no move is under way.
    pub(crate) fn at_rest(&self) -> Option<usize> {
        let is_moving = self.all().any(|own| own.outgoing.is_some());
        let owner = self.0.iter().find(|(_, (_, own))| own.slots.contains(moving_slot()));
        owner.map(|(shard, _)| *shard).filter(|_| !is_moving)
    }

    /// Whether the source has released the moving slot, and does not know yet that it has arrived.
    pub(crate) fn is_released(&self) -> bool {
        self.all().flat_map(|own| &own.outgoing).any(|outgoing| matches!(outgoing.phase, Phase::Released { .. }))
    }

    /// Whether no move is under way, and the shards have deleted the keys that moves have left.
    pub(crate) fn are_tidy(&self) -> bool {
        self.at_rest().is_some() && self.all().all(|own| own.incoming.is_none() && own.leftovers.is_empty())
    }

    fn all(&self) -> impl Iterator<Item = &Ownership> {
        self.0.values().map(|(_, own)| own)
    }

    /// Each slot has an owner, and no node has a key of another shard. The last read shows that the
    /// owners have their keys.
    pub(crate) fn check_keys(&self, clusters: &[Cluster<NoClients>]) {
        let unowned = self.all().fold(Slots::all(), |left, own| &left - &own.slots);
        assert!(unowned.is_empty(), "no shard owns a slot\n{unowned}");

        for (cluster, own) in clusters.iter().zip(self.all()) {
            for process in cluster.processes() {
                let foreign = cluster.local(process, |store| {
                    let mut keys = store.stored_range(b"", None).map(|(key, _)| key);
                    keys.find(|key| !own.slots.contains(slot_of(key))).map(|key| key.escape_ascii().to_string())
                });
                assert_eq!(foreign, None, "a key is on two shards\n{process:?} of shard {} has kept it", own.shard);
            }
        }
    }
}
