//! The table of all shards.

use std::collections::BTreeSet;

use indicatif::HumanBytes;
use kv_server::unstable::options::join_address;
use kv_server::unstable::ownership::{CONTESTED, Outgoing, Ownership, Stage, as_text};
use kv_server::unstable::shards::map::Member;
use kv_server::unstable::shards::moves::progress::Progress;
use kv_store::unstable::Slots;
use serde::Serialize;

use crate::cli::remote::shards::Fleet;
use crate::cli::status::table;

#[derive(Serialize)]
pub(in crate::cli) struct Report {
    pub(in crate::cli) shards: Vec<ShardReport>,
    /// The slots that no available shard has.
    #[serde(with = "as_text")]
    unserved: Slots,
    /// The slots that two shards serve.
    #[serde(with = "as_text")]
    overlapping: Slots,
    /// The slots that no shard serves, because two have equal claims.
    #[serde(with = "as_text")]
    contested: Slots,
    /// The id of the sharded cluster, once it has one.
    cluster: Option<String>,
    strangers: Vec<String>,
    /// The strangers that claim the cluster's slots, or are halted with keys.
    conflicts: Vec<String>,
    /// The shard that was asked first, if its successor is available.
    #[serde(skip)]
    replaced: Option<u64>,
}

/// Most fields are empty for a shard that is not available.
#[derive(Default, Serialize)]
pub(in crate::cli) struct ShardReport {
    shard: u64,
    addr: String,
    available: bool,
    registered: bool,
    #[serde(with = "as_text")]
    slots: Slots,
    keys: u64,
    memory_bytes: u64,
    moving: Option<Outgoing>,
    progress: Option<Progress>,
    failure: Option<String>,
    stage: Option<Stage>,
    #[serde(with = "as_text")]
    withheld: Slots,
    /// As the shard's leader sees them, or else as the other shards do.
    unreachable_nodes: Vec<UnreachableNode>,
}

#[derive(Serialize)]
struct UnreachableNode {
    id: u64,
    /// Absent if the reporting node has never met it.
    addr: Option<String>,
    peer_addr: String,
}

impl Report {
    pub(in crate::cli) fn of(fleet: &mut Fleet<'_>) -> Report {
        let first = Report::of_one_pass(fleet);
        if first.overlapping.is_empty() && (first.unserved.is_empty() || !first.is_complete()) {
            return first;
        }
        // Slots can move between a shard that is asked earlier and one that is asked later.
        let second = Report::of_one_pass(fleet);
        let unserved = if second.is_complete() { &first.unserved & &second.unserved } else { second.unserved.clone() };
        Report { unserved, overlapping: &first.overlapping & &second.overlapping, ..second }
    }

    fn of_one_pass(fleet: &mut Fleet<'_>) -> Report {
        let shards = fleet.known().chain(fleet.registered.clone()).collect::<BTreeSet<u64>>();
        let shards: Vec<ShardReport> = shards.into_iter().map(|shard| ShardReport::of(fleet, shard)).collect();
        let mut served = Slots::default();
        let mut overlapping = Slots::default();
        for shard in &shards {
            overlapping = &overlapping | &(&served & &shard.slots);
            served = &served | &shard.slots;
        }
        let moving = shards.iter().filter_map(|shard| shard.moving.as_ref());
        let unserved = moving.fold(&Slots::all() - &served, |left, moving| &left - &moving.slots);
        Report {
            shards,
            contested: &unserved & &fleet.claims.held_by(CONTESTED),
            unserved,
            overlapping,
            cluster: fleet.roster.as_ref().map(|roster| roster.id.clone()),
            strangers: fleet.strangers.iter().cloned().collect(),
            conflicts: fleet.conflicts.iter().cloned().collect(),
            replaced: fleet.replaced.filter(|shard| !fleet.outsiders.contains_key(shard)),
        }
    }

    fn is_complete(&self) -> bool {
        self.unavailable().next().is_none()
    }

    pub(super) fn is_well(&self) -> bool {
        self.is_complete() && self.faults().is_empty()
    }

    /// What does not end without an operator, one sentence each. A shard that is down is not among
    /// it.
    pub(in crate::cli) fn faults(&self) -> Vec<String> {
        let mut faults: Vec<String> = self.shards.iter().filter_map(|shard| shard.fault(&self.unserved)).collect();
        faults.extend(
            self.replaced.zip(Stage::Replaced.advice()).map(|(shard, advice)| format!("shard {shard} {advice}")),
        );
        faults.extend(self.conflicts.iter().cloned());
        if !self.overlapping.is_empty() {
            faults.push(format!("two shards serve the slots {}: they cannot reach each other", self.overlapping));
        }
        if !self.contested.is_empty() {
            faults.push(format!(
                "two shards, or a restored cluster and its original, have claimed the slots {}, so none serves them \
                 here: stop the original, or choose their owner, and then use kv-node shard assign",
                self.contested
            ));
        }
        let unowned = &self.unserved - &self.contested;
        if !unowned.is_empty() && self.is_complete() {
            faults.push(format!(
                "no available shard has the slots {unowned}: restore later backups, or give them an owner without their \
                 keys with `kv-node shard assign {unowned} --to SHARD`. An archive of a shard that had them at an \
                 earlier time can then bring the keys back: `kv-node restore ARCHIVE --shard SHARD --to-time TIME \
                 --into ADDR --slots {unowned}`"
            ));
        }
        faults
    }

    /// What is unusual but affects no client, one sentence each.
    pub(in crate::cli) fn remarks(&self) -> Vec<String> {
        let strangers = self.strangers.iter().filter(|text| !self.conflicts.contains(text)).cloned();
        self.shards.iter().filter_map(ShardReport::remark).chain(strangers).collect()
    }

    /// The shards of the cluster that serve no slots now.
    pub(in crate::cli) fn unavailable(&self) -> impl Iterator<Item = u64> {
        self.shards.iter().filter(|shard| shard.registered && !shard.available).map(|shard| shard.shard)
    }

    pub(in crate::cli) fn lines(&self) -> Vec<String> {
        let rows: Vec<_> = self.shards.iter().map(ShardReport::row).collect();
        let mut lines = table(["shard", "leader", "keys", "memory", "slots", "ranges"], &rows);
        lines.extend(self.shards.iter().flat_map(ShardReport::unreachable_lines));
        lines.extend(self.remarks());
        lines.extend(self.faults());
        if !self.unserved.is_empty() && !self.is_complete() {
            lines.push(format!("no available shard has the slots {}", self.unserved));
        }
        lines
    }
}

impl ShardReport {
    fn of(fleet: &mut Fleet<'_>, shard: u64) -> ShardReport {
        let status = fleet.status(shard);
        let registered = fleet.registered.contains(&shard);
        let stage = fleet.outsiders.get(&shard).copied();
        let members = fleet.members.get(&shard).into_iter().flatten();
        let mut unreachable_nodes: Vec<_> = members.filter_map(UnreachableNode::of).collect();
        unreachable_nodes.sort_by_key(|node| node.id);
        // A shard outside of the cluster answers, although the others have no connection to it.
        if stage.is_some() {
            unreachable_nodes.clear();
        }
        let report = ShardReport {
            shard,
            addr: fleet.address_list(shard),
            registered,
            stage,
            unreachable_nodes,
            ..ShardReport::default()
        };
        let Some(status) = status else { return report };
        let Ownership { slots, outgoing: moving, failure, withheld, .. } = status.ownership.unwrap_or_default();
        ShardReport {
            available: true,
            slots,
            keys: status.keys,
            memory_bytes: status.memory_bytes,
            progress: moving.is_some().then_some(status.progress),
            moving,
            failure,
            stage: Some(status.stage),
            withheld,
            ..report
        }
    }

    fn fault(&self, unserved: &Slots) -> Option<String> {
        let ShardReport { shard, withheld, .. } = self;
        match self.stage.and_then(Stage::advice) {
            Some(advice) if !self.available || !withheld.is_empty() => Some(format!("shard {shard} {advice}")),
            _ if !(withheld & unserved).is_empty() => Some(format!(
                "shard {shard} keeps keys of the slots {0}, which no available shard serves: to serve these keys \
                 again, use kv-node shard assign {0} --to {shard}",
                withheld & unserved
            )),
            _ if !withheld.is_empty() => Some(format!(
                "shard {shard} keeps keys of the slots {withheld}, which another shard serves: save what you need with \
                 kv-node backup --shard {shard}, and delete them with kv-node shard discard {shard}"
            )),
            _ => None,
        }
    }

    fn row(&self) -> [String; 6] {
        let leader = self.addr.split(',').next().unwrap_or_default();
        let cell = |text: String| if self.available && !text.is_empty() { text } else { "-".to_owned() };
        [
            self.shard.to_string(),
            if self.available { leader } else { "unavailable" }.to_owned(),
            cell(self.keys.to_string()),
            cell(HumanBytes(self.memory_bytes).to_string()),
            cell(self.slots.len().to_string()),
            cell(self.slots.to_string()),
        ]
    }

    fn unreachable_lines(&self) -> impl Iterator<Item = String> {
        self.unreachable_nodes.iter().map(|UnreachableNode { id, addr, peer_addr }| {
            let place = addr.clone().unwrap_or_else(|| format!("peer address {peer_addr}"));
            format!("node {id} of shard {} ({place}) is unreachable", self.shard)
        })
    }

    fn remark(&self) -> Option<String> {
        let shard = self.shard;
        match (self.moving.as_ref().zip(self.progress.as_ref()), &self.failure) {
            (Some((Outgoing { slots, to, .. }, progress)), _) => {
                Some(format!("shard {shard} moves the slots {slots} to shard {to}: {}", show(progress)))
            }
            (_, Some(failure)) => Some(format!("the last order of shard {shard} was not carried out: {failure}")),
            _ => (!self.registered)
                .then(|| format!("shard {shard} runs, but is not in the cluster: see kv-node shard add")),
        }
    }
}

impl UnreachableNode {
    fn of(member: &Member) -> Option<UnreachableNode> {
        if member.is_connected {
            return None;
        }
        let addr = (member.port > 0).then(|| join_address(&member.host, member.port));
        Some(UnreachableNode { id: member.node_id()?, addr, peer_addr: member.peer_address.clone() })
    }
}

pub(super) fn show(Progress { step, percent, keys_copied, bytes_sent, obstacle, .. }: &Progress) -> String {
    let obstacle = obstacle.as_ref().map(|obstacle| format!(" ({obstacle})")).unwrap_or_default();
    format!("{} {percent} %, {keys_copied} keys, {}{obstacle}", step.name(), HumanBytes(*bytes_sent))
}
