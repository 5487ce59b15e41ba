//! The shards and their members, as clients of a Redis Cluster see them.

use kv_node_util::hex::hex;
use kv_repl::NodeId;
use kv_repl::health::Obstacle;
use kv_repl::status::{PeerStatus, ReplicaStatus};
use kv_store::unstable::Slots;
use serde::{Deserialize, Serialize};

use super::Shards;
use super::figures::Figures;
use crate::node::options::split_address;
use crate::replication::peers::is_reachable;
use crate::shards::ownership::{Ownership, Released, SlotState, as_text};

/// One shard, as one of its nodes sees it. An unsharded cluster is one shard with all slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    pub number: u64,
    /// Whether it has confirmed its slots. Until then, it shows none.
    pub(crate) is_live: bool,
    /// See [`Ownership::epoch`].
    pub(crate) epoch: u64,
    #[serde(with = "as_text")]
    pub slots: Slots,
    pub(crate) released: Vec<Released>,
    /// The target of its move, if it has one.
    pub(crate) moves_to: Option<u64>,
    /// The id of its Raft cluster, in hexadecimal. Zeros before the bootstrap.
    pub(crate) cluster: String,
    pub(crate) term: u64,
    pub(crate) has_leader: bool,
    /// The feature level of its store.
    pub(crate) store_level: u16,
    /// For the status page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) figures: Option<Figures>,
    /// The master comes first.
    pub members: Vec<Member>,
}

/// A member of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub(crate) id: String,
    pub host: String,
    /// 0 if its address for clients is unknown.
    pub port: u16,
    pub peer_address: String,
    /// Whether clients are sent to it. That is the leader, if there is one.
    pub(crate) is_master: bool,
    /// Whether the reporting node has a connection to it, or is it.
    pub is_connected: bool,
    #[serde(skip)]
    pub(crate) is_me: bool,
}

/// An id of the length that clients expect. It differs between nodes, and between clusters.
pub(crate) fn long_id(status: &ReplicaStatus, id: NodeId) -> String {
    format!("{}{:016x}", hex(&status.cluster.unwrap_or_default()[..12]), id.get())
}

impl Member {
    /// The id of the node within its shard, which is the end of its [long id](long_id).
    pub fn node_id(&self) -> Option<u64> {
        u64::from_str_radix(self.id.get(self.id.len().checked_sub(16)?..)?, 16).ok()
    }
}

impl Shard {
    /// The cluster of the node with this status and these addresses, with all slots. A node that
    /// was removed shows itself, too, and another node in place of the leader, which it does not
    /// hear any more: that one sends clients on.
    pub(crate) fn whole(status: &ReplicaStatus, client_address: &str, peer_address: &str) -> Shard {
        let is_removed = status.obstacle == Some(Obstacle::Removed);
        let is_member = |id| status.configuration.members().any(|member| member.id == id);
        let others = || status.peers.iter().filter(|peer| is_member(peer.id));
        // No member sends anything to a removed node, so silence tells it nothing.
        let is_up = |peer: &PeerStatus| if is_removed { peer.connected } else { is_reachable(peer) };
        let reachable = || others().find(|peer| is_up(peer) && peer.client_address.is_some());
        let master = status.leader.or_else(|| reachable().filter(|_| is_removed).map(|peer| peer.id));
        let member = |id: NodeId, address: &str, peer_address: &str, is_connected| {
            let (host, port) = split_address(address);
            let is_master = master == Some(id);
            let is_me = id == status.me.id;
            let id = long_id(status, id);
            let host = host.to_owned();
            let peer_address = peer_address.to_owned();
            Member { id, host, port, peer_address, is_master, is_connected, is_me }
        };
        let others = others().map(|peer| {
            member(peer.id, peer.client_address.as_deref().unwrap_or_default(), &peer.peer_address, is_up(peer))
        });
        let mut shard = Shard {
            number: 1,
            is_live: true,
            epoch: 0,
            slots: Slots::all(),
            released: Vec::new(),
            moves_to: None,
            cluster: hex(&status.cluster.unwrap_or_default()),
            term: status.term.get(),
            has_leader: status.leader.is_some(),
            store_level: status.configuration.levels().machine,
            figures: None,
            members: others.chain([member(status.me.id, client_address, peer_address, !is_removed)]).collect(),
        };
        shard.sort();
        shard
    }

    fn sort(&mut self) {
        self.members.sort_by(|one, other| other.is_master.cmp(&one.is_master).then_with(|| one.id.cmp(&other.id)));
    }

    /// Whether it has no leader, and too few members are reachable to elect one.
    pub(crate) fn is_down(&self) -> bool {
        let reached_count = self.members.iter().filter(|member| member.is_connected).count();
        !self.has_leader && 2 * reached_count <= self.members.len()
    }

    /// The epoch that cluster clients see. As in Redis, it rises with each failover and with each
    /// gain of slots. The cluster scan of Valkey GLIDE repeats a node whose epoch has changed.
    pub(crate) fn config_epoch(&self) -> u64 {
        self.term.saturating_add(self.epoch)
    }

    /// A node that reaches no quorum names one of those that it cannot reach as the master. These
    /// may have a leader, to which each of them forwards.
    fn defer_if_cut_off(&mut self) {
        let unreached = self.members.iter().position(|member| !member.is_connected && !member.is_me && member.port > 0);
        if let Some(master) = unreached.filter(|_| self.is_down()) {
            self.members.iter_mut().enumerate().for_each(|(at, member)| member.is_master = at == master);
            self.sort();
        }
    }

    /// The shard as the clients of a proxy see it: one primary at this address, which no failover
    /// changes.
    pub(crate) fn behind_proxy(self, host: String, port: u16) -> Shard {
        let is_me = self.members.iter().any(|member| member.is_me);
        let peer_address = String::new();
        let id = self.primary_id();
        let primary = Member { id, host, port, peer_address, is_master: true, is_connected: true, is_me };
        Shard { term: self.number, has_leader: true, members: vec![primary], ..self }
    }

    /// The [long id](long_id) of that primary. No node has the id 0.
    pub(crate) fn primary_id(&self) -> String {
        format!("{:0<40.24}", self.cluster)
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
        let rules = self.access.reload_rules();
        let none = Ownership::default();
        let Ownership { epoch, slots, outgoing, .. } = rules.ownership.as_ref().unwrap_or(&none);
        let mut own = Shard {
            number: self.options.shard,
            is_live: rules.ownership.is_some(),
            epoch: *epoch,
            slots: slots.clone(),
            released: rules.ownership.iter().flat_map(|own| self.released_lately(own)).cloned().collect(),
            moves_to: outgoing.as_ref().map(|outgoing| outgoing.to),
            ..whole
        };
        if own.master().is_none() {
            own.members.iter_mut().for_each(|member| member.is_master = member.is_me);
            own.sort();
        }
        own
    }

    fn released_lately<'a>(&self, own: &'a Ownership) -> impl Iterator<Item = &'a Released> {
        own.released_lately(self.replication.backend.clock_ms())
    }

    /// All live shards and this node's own, in the order of their numbers. No slot is in two.
    pub(crate) fn all(&self, whole: Shard) -> Vec<Shard> {
        let mut own = self.own(whole);
        own.defer_if_cut_off();
        let others: Vec<Shard> = self.reports.read().values().filter(|shard| shard.is_live).cloned().collect();
        resolve(others.into_iter().chain([own]).collect())
    }

    /// The shard that has a slot. `own` is this shard's state, which does not have it.
    pub(crate) fn owner(&self, slot: u16, own: Option<&Ownership>) -> Owner {
        let others = self.reports.read();
        let claiming = others.values().filter(|shard| shard.slots.contains(slot)).max_by_key(|shard| shard.epoch);
        let has_slot = |one: &&Released| one.slots.contains(slot);
        let own_release = own.and_then(|own| self.released_lately(own).find(has_slot));

        // The times of releases come from the clocks of different shards. So the release that has
        // brought the slot here can seem later than the one that has passed it on.
        let has_passed_on = own_release.is_some() && own.is_some_and(|own| own.state_of(slot) != SlotState::Arriving);
        let is_outdated = |one: &Released| has_passed_on && one.to == self.options.shard;
        let reported = others.values().flat_map(|shard| &shard.released).filter(has_slot);
        let released = own_release.into_iter().chain(reported.filter(|one| !is_outdated(one)));

        let number = claiming.map(|shard| shard.number).or_else(|| Some(released.max_by_key(|one| one.at_ms)?.to));
        match number {
            Some(number) if number == self.options.shard => Owner::ThisShardSoon,
            Some(number) => Owner::Shard(number),
            None => Owner::Unknown,
        }
    }

    /// The host and the port of another shard's master.
    pub(crate) fn master_of(&self, shard: u64) -> Option<(String, u16)> {
        self.reports.read().get(&shard)?.master().map(|master| (master.host.clone(), master.port))
    }
}

/// Where a slot is that this node does not serve.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// At another shard, with this number.
    Shard(u64),
    /// It was released to this shard, but this node has not applied that yet.
    ThisShardSoon,
    Unknown,
}

/// The slots that no shard of a map serves, or that have no leader.
pub(crate) fn unavailable_slots(map: &[Shard]) -> Slots {
    map.iter().filter(|shard| shard.has_leader).fold(Slots::all(), |left, shard| &left - &shard.slots)
}

/// The shards that have slots and no archive, if another shard has an archive.
pub(crate) fn unarchived_shards(map: &[Shard]) -> Vec<u64> {
    let has_archive = |shard: &Shard| shard.figures.as_ref().map(|figures| figures.has_archive);
    if !map.iter().any(|shard| has_archive(shard) == Some(true)) {
        return Vec::new();
    }
    let unarchived = map.iter().filter(|shard| has_archive(shard) == Some(false) && !shard.slots.is_empty());
    unarchived.map(|shard| shard.number).collect()
}

/// Gives each slot to the newest report that has it, or else to the shard that it was released to.
fn resolve(mut all: Vec<Shard>) -> Vec<Shard> {
    let mut free = Slots::all();
    all.sort_by_key(|shard| std::cmp::Reverse(shard.epoch));
    for shard in &mut all {
        shard.slots = &shard.slots & &free;
        free = &free - &shard.slots;
    }
    let mut released: Vec<Released> = all.iter().flat_map(|shard| shard.released.clone()).collect();
    released.sort_by_key(|one| std::cmp::Reverse(one.at_ms));
    for Released { to, slots, .. } in released {
        if let Some(target) = all.iter_mut().find(|shard| shard.number == to) {
            target.slots = &target.slots | &(&slots & &free);
            free = &free - &slots;
        }
    }
    all.sort_by_key(|shard| shard.number);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_from_before_and_after_a_move_give_each_slot_one_owner() {
        let shard = |number, epoch, slots: &str, released: &str| {
            let (cluster, members, slots) = (String::new(), Vec::new(), slots.parse().expect("valid"));
            let released = vec![Released { to: 2, slots: released.parse().expect("valid"), at_ms: 0 }];
            Shard {
                number,
                is_live: true,
                epoch,
                slots,
                released,
                moves_to: None,
                cluster,
                term: 1,
                has_leader: true,
                store_level: kv_store::unstable::LEVEL_FLOOR,
                figures: None,
                members,
            }
        };
        let (source, target) =
            ([shard(1, 5, "0-9", ""), shard(1, 6, "0-4", "5-9")], [shard(2, 1, "10", ""), shard(2, 7, "5-10", "")]);
        for (source, target) in
            [(0, 1), (1, 0), (1, 1)].map(|(one, other)| (source[one].clone(), target[other].clone()))
        {
            let slots: Vec<String> =
                resolve(vec![source, target]).iter().map(|shard| shard.slots.to_string()).collect();
            assert_eq!(slots, ["0-4", "5-10"]);
        }
    }
}
