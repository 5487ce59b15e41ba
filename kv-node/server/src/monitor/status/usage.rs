//! What a node holds and what its clients do, for the status page and the metrics.

use std::collections::BTreeMap;

use kv_store::{ReadView, Space};
use serde::{Deserialize, Serialize};

use super::databases::{self, Database};
use crate::clients::counts::Clients;
use crate::command::spec::{Flags, Spec};
use crate::node::Node;

/// About how many keys are looked at for their types. The store does not count types.
const SAMPLE_COUNT: u64 = 1000;
const DATABASES_SHOWN_MAX: usize = 16;
const COMMANDS_SHOWN_MAX: usize = 6;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Usage {
    /// What counts against the limit.
    memory_bytes: u64,
    memory_limit_bytes: Option<u64>,
    /// The largest databases.
    keys_by_database: BTreeMap<u32, u64>,
    databases: Vec<Database>,
    keys_by_type: BTreeMap<String, u64>,
    /// Whether `keys_by_type` comes from a sample.
    are_types_estimated: bool,
    clients: Clients,
    /// By p99 latency since the start or `CONFIG RESETSTAT`, the slowest first.
    slowest_commands: Vec<CommandLatency>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct CommandLatency {
    name: String,
    calls: u64,
    p99_us: u64,
}

impl Usage {
    pub(super) fn of(node: &Node) -> Usage {
        let mut usage = Usage {
            databases: databases::in_use(node),
            clients: Clients::of(&node.connections),
            slowest_commands: slowest(node),
            ..Usage::default()
        };
        // On a copy, so that apply does not wait for the sample.
        usage.add_data(&node.replication.local_view());
        usage
    }

    fn add_data(&mut self, view: &ReadView) {
        (self.memory_bytes, self.memory_limit_bytes) = (view.memory_bytes(), view.memory_limit_bytes());
        let spaces = view.spaces().filter(|(space, pairs)| *space != Space::SYSTEM && pairs.count > 0);
        let mut databases: Vec<(Space, u64)> = spaces.map(|(space, pairs)| (space, pairs.count)).collect();
        // The same for each database, so that a small one is counted exactly.
        let samples_count = (SAMPLE_COUNT / databases.len().max(1) as u64).max(1);
        // Seeded, so that the figures of an unchanged state stay the same.
        let mut random = fastrand::Rng::with_seed(0);
        databases.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        for (space, count) in databases.iter().take(SAMPLE_COUNT as usize) {
            let database = view.space(*space);
            let step = count.div_ceil(samples_count);
            self.are_types_estimated |= step > 1;
            for first in (0..*count).step_by(step as usize) {
                // At a random place in each run of keys, because types may alternate.
                let run_count = step.min(count - first);
                if let Some((_, stored)) = database.nth(first + random.u64(..run_count)) {
                    *self.keys_by_type.entry(stored.kind().full_name().to_owned()).or_default() += run_count;
                }
            }
        }
        databases.truncate(DATABASES_SHOWN_MAX);
        self.keys_by_database = databases.into_iter().map(|(space, count)| (space.get(), count)).collect();
    }
}

fn slowest(node: &Node) -> Vec<CommandLatency> {
    // The latency of a blocking command is mostly the wait that its client has asked for.
    let waits = |command: &Spec| command.flags.contains(Flags::BLOCKING);
    let commands = node.catalog.by_number().iter().zip(node.latencies.totals());
    let used = commands.filter(|(command, totals)| totals.count > 0 && !waits(command));
    let latencies = used.filter_map(|(command, totals)| {
        let p99_us = node.latencies.quantile(command.number, 0.99)?;
        Some(CommandLatency { name: command.name.to_owned(), calls: totals.count, p99_us })
    });
    let mut slowest: Vec<CommandLatency> = latencies.collect();
    slowest.sort_by_key(|command| std::cmp::Reverse(command.p99_us));
    slowest.truncate(COMMANDS_SHOWN_MAX);
    slowest
}
