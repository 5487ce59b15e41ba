//! The table of all shards.

use std::collections::BTreeSet;

use indicatif::HumanBytes;
use kv_store::Slots;
use serde::Serialize;

use crate::cli::remote::shards::Fleet;
use crate::cli::status::table;
use crate::node::ownership::{Outgoing, Ownership, as_text};
use crate::node::shards::moves::progress::Progress;

#[derive(Serialize)]
pub(in crate::cli) struct Report {
    pub(in crate::cli) shards: Vec<ShardReport>,
    /// The slots that no available shard has.
    #[serde(with = "as_text")]
    unserved: Slots,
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
}

impl Report {
    pub(in crate::cli) fn of(fleet: &mut Fleet<'_>) -> Report {
        let first = Report::of_one_pass(fleet);
        if first.unserved.is_empty() || first.shards.iter().any(|shard| !shard.available) {
            return first;
        }
        // Slots can move from a shard that is asked later to one that was asked earlier.
        let second = Report::of_one_pass(fleet);
        Report { unserved: &first.unserved & &second.unserved, ..second }
    }

    fn of_one_pass(fleet: &mut Fleet<'_>) -> Report {
        let (mut shards, mut unserved) = (Vec::new(), Slots::all());
        for shard in fleet.known().chain(fleet.registered.clone()).collect::<BTreeSet<u64>>() {
            let (status, registered) = (fleet.status(shard), fleet.registered.contains(&shard));
            let mut report =
                ShardReport { shard, addr: fleet.address_list(shard), registered, ..ShardReport::default() };
            if let Some((status, own)) = status.and_then(|mut status| status.ownership.take().map(|own| (status, own)))
            {
                unserved = &unserved - &own.claim();
                let Ownership { slots, outgoing: moving, failure, .. } = own;
                let (progress, keys, memory_bytes) =
                    (moving.is_some().then_some(status.progress), status.keys, status.memory_bytes);
                report =
                    ShardReport { available: true, slots, keys, memory_bytes, moving, progress, failure, ..report };
            }
            shards.push(report);
        }
        Report { shards, unserved }
    }

    pub(super) fn is_well(&self) -> bool {
        self.unserved.is_empty() && self.shards.iter().all(|shard| shard.available || !shard.registered)
    }

    pub(in crate::cli) fn lines(&self) -> Vec<String> {
        let rows: Vec<_> = self.shards.iter().map(ShardReport::row).collect();
        let mut lines = table(["shard", "leader", "keys", "memory", "slots", "ranges"], &rows);
        lines.extend(self.shards.iter().filter_map(ShardReport::remark));
        if !self.unserved.is_empty() {
            let is_lost = self.shards.iter().all(|shard| shard.available);
            let advice =
                if is_lost { ": restore later backups, or give up their keys with kv-node shard assign" } else { "" };
            lines.push(format!("no available shard has the slots {}{advice}", self.unserved));
        }
        lines
    }
}

impl ShardReport {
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

pub(super) fn show(Progress { step, percent, keys_copied, bytes_sent, obstacle, .. }: &Progress) -> String {
    let obstacle = obstacle.as_ref().map(|obstacle| format!(" ({obstacle})")).unwrap_or_default();
    format!("{} {percent} %, {keys_copied} keys, {}{obstacle}", step.name(), HumanBytes(*bytes_sent))
}
