//! The shards and their members, as clients of a Redis Cluster see them.

use std::ops::RangeInclusive;

use kv_repl::{NodeId, Obstacle, ReplicaStatus};
use serde::{Deserialize, Serialize};

use super::Shards;
use crate::node::options::split_address;
use crate::util::hex::hex;
use crate::util::slots::SLOTS_COUNT;

/// Ranges of slots, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slots(pub(crate) Vec<RangeInclusive<u16>>);

impl Slots {
    /// The slots of the shard at this position, if `count` shards divide them evenly.
    pub(crate) fn share(position: usize, count: usize) -> Slots {
        let first = |position: usize| (position * usize::from(SLOTS_COUNT) / count) as u16;
        Slots(vec![first(position)..=first(position + 1) - 1])
    }

    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.0.iter().any(|range| range.contains(&slot))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(ExactSizeIterator::len).sum()
    }
}

/// One shard, as one of its nodes sees it. An unsharded cluster is one shard with all slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(crate) number: u64,
    /// The numbers of all shards in its [plan](super::claim); empty until that node knows it.
    pub(crate) planned: Vec<u64>,
    /// Empty until it has claimed them.
    pub(crate) slots: Slots,
    /// The id of its Raft cluster, in hexadecimal. Zeros before the bootstrap.
    pub(crate) cluster: String,
    pub(crate) term: u64,
    pub(crate) has_leader: bool,
    /// The master comes first.
    pub(crate) members: Vec<Member>,
}

/// A member of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) host: String,
    /// 0 if its address for clients is unknown.
    pub(crate) port: u16,
    pub(crate) peer_address: String,
    /// Whether clients are sent to it. That is the leader, if there is one.
    pub(crate) is_master: bool,
    /// Whether the reporting node has a connection to it, or is it.
    pub(crate) is_connected: bool,
    #[serde(skip)]
    pub(crate) is_me: bool,
}

/// An id of the length that clients expect. It differs between nodes, and between clusters.
pub(crate) fn long_id(status: &ReplicaStatus, id: NodeId) -> String {
    format!("{}{:016x}", hex(&status.cluster.unwrap_or_default()[..12]), id.get())
}

impl Shard {
    /// The cluster of the node with this status and these addresses, with all slots. A node that
    /// was removed shows itself, too, and another node in place of the leader, which it does not
    /// hear any more: that one sends clients on.
    pub(crate) fn whole(status: &ReplicaStatus, client_address: &str, peer_address: &str) -> Shard {
        let is_removed = status.obstacle == Some(Obstacle::Removed);
        let is_member = |id| status.configuration.members().any(|member| member.id == id);
        let others = || status.peers.iter().filter(|peer| is_member(peer.id));
        let reachable = || others().find(|peer| peer.connected && peer.client_address.is_some());
        let master = status.leader.or_else(|| reachable().filter(|_| is_removed).map(|peer| peer.id));
        let member = |id: NodeId, address: &str, peer_address: &str, is_connected| {
            let (host, port) = split_address(address);
            let (is_master, is_me) = (master == Some(id), id == status.me.id);
            let (id, host, peer_address) = (long_id(status, id), host.to_owned(), peer_address.to_owned());
            Member { id, host, port, peer_address, is_master, is_connected, is_me }
        };
        let others = others().map(|peer| {
            member(peer.id, peer.client_address.as_deref().unwrap_or_default(), &peer.peer_address, peer.connected)
        });
        let mut shard = Shard {
            number: 1,
            planned: vec![1],
            slots: Slots::share(0, 1),
            cluster: hex(&status.cluster.unwrap_or_default()),
            term: status.term.get(),
            has_leader: status.leader.is_some(),
            members: others.chain([member(status.me.id, client_address, peer_address, !is_removed)]).collect(),
        };
        shard.sort();
        shard
    }

    fn sort(&mut self) {
        self.members.sort_by(|one, other| other.is_master.cmp(&one.is_master).then_with(|| one.id.cmp(&other.id)));
    }

    /// The node to which clients are sent, if its address is known.
    pub(crate) fn master(&self) -> Option<&Member> {
        self.members.first().filter(|first| first.is_master && first.port > 0)
    }
}

impl Shards {
    /// This node's shard, from [`Shard::whole`]. Without a leader, this node is the master: it
    /// holds requests until the election ends. Clients that miss a slot in the map refuse all
    /// others too.
    pub(crate) fn own(&self, whole: Shard) -> Shard {
        let slots = self.slots().cloned().unwrap_or_default();
        let planned = self.plan().map(|plan| plan.shards.clone()).unwrap_or_default();
        let mut own = Shard { number: self.options.shard, planned, slots, ..whole };
        if own.master().is_none() {
            own.members.iter_mut().for_each(|member| member.is_master = member.is_me);
            own.sort();
        }
        own
    }

    /// All shards that have slots, and this node's own, in the order of their numbers.
    pub(crate) fn all(&self, whole: Shard) -> Vec<Shard> {
        let own = self.own(whole);
        let mut all: Vec<Shard> =
            self.others.read().values().filter(|shard| shard.slots.count() > 0).cloned().collect();
        all.push(own);
        all.sort_by_key(|shard| shard.number);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_cover_every_slot_once() {
        for count in [1, 2, 3, 7, 100, 1000] {
            let shares: Vec<Slots> = (0..count).map(|position| Slots::share(position, count)).collect();
            assert!(shares.iter().flat_map(|share| share.0[0].clone()).eq(0..SLOTS_COUNT), "{count}");
            assert!(shares.windows(2).all(|two| two[0].count().abs_diff(two[1].count()) <= 1));
        }
    }
}
