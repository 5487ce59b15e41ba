//! The options for settings that all nodes have together. They are only the first values: a restart
//! with an old file must not undo a `CONFIG SET`.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use kv_repl::{Replica, StatusSummary};
use kv_server::pubsub::notifications::{Classes, LETTERS};
use kv_server::replication::first_values::set_if_unset;
use kv_server::replication::levels::Feature;
use kv_server::shards::Shards;
use kv_store::{EVICTION_SETTING, EvictionPolicy, MEMORY_FORMULA_SETTING, MemoryFormula, NOTICES_SETTING, Op, Store};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::cli::settings::units::bytes;

/// How long a new cluster may take to reach the feature level that a setting needs.
const LEVEL_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Args)]
pub(in crate::cli) struct FirstSettings {
    /// Limit the size of the data. Give a size such as 100mb or 1gb, or 0 for no limit. This
    /// applies only at bootstrap. Later, CONFIG SET maxmemory changes the limit on all nodes.
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = bytes)]
    pub(in crate::cli) max_memory: u64,
    /// Evict keys by this policy at the memory limit. An example is allkeys-lru. This applies at
    /// bootstrap, and after a restore that has brought no policy. Later, use CONFIG SET.
    #[arg(long, value_name = "POLICY", default_value = "noeviction", value_parser = policy)]
    maxmemory_policy: EvictionPolicy,
    /// Send these classes of keyspace notifications, such as Ex. This applies at bootstrap, and
    /// after a restore that has brought no classes. Later, use CONFIG SET.
    #[arg(long, value_name = "CLASSES", default_value = "", value_parser = classes)]
    notify_keyspace_events: String,
}

fn policy(text: &str) -> Result<EvictionPolicy, String> {
    let names: Vec<_> = EvictionPolicy::ALL.iter().map(|policy| policy.name()).collect();
    EvictionPolicy::of_name(text.as_bytes()).ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

fn classes(text: &str) -> Result<String, String> {
    Classes::parse(text.as_bytes())
        .map(|classes| classes.text())
        .ok_or_else(|| format!("expected letters of {LETTERS}"))
}

impl FirstSettings {
    /// Gives a new cluster these settings when it has a leader. Those of an older one stay.
    pub(super) async fn apply(self, replica: Replica<Store>, is_restored: bool, shards: Option<Arc<Shards>>) {
        if let Some(shards) = shards
            && !shards.is_first().await
        {
            return;
        }
        let policy = Some(self.maxmemory_policy).filter(|policy| *policy != EvictionPolicy::NoEviction);
        let classes = Some(self.notify_keyspace_events.as_bytes()).filter(|classes| !classes.is_empty());
        let setting = |name, value| Op::SetSetting { name, value: Some(value), is_rule: false };
        let wanted = [
            (self.max_memory > 0).then_some(("max-memory", Op::SetMemoryLimit { bytes: Some(self.max_memory) }, false)),
            policy.map(|policy| ("maxmemory-policy", setting(EVICTION_SETTING, policy.name().as_bytes()), is_restored)),
            classes.map(|classes| ("notify-keyspace-events", setting(NOTICES_SETTING, classes), is_restored)),
        ];
        let has_leader = |summary: &StatusSummary| std::future::ready(summary.leader.is_some());
        if replica.watch().filter(has_leader).boxed().next().await.is_none() {
            return;
        }
        for (option, op, is_new) in wanted.into_iter().flatten() {
            if !is_new && !replica.has_bootstrapped() {
                info!("--{option} has no effect: it applies at bootstrap only. Use CONFIG SET");
            } else if !is_known(&replica, &op).await {
                warn!("could not apply --{option}: its value needs a complete upgrade. Use CONFIG SET after it");
            } else if !set_if_unset(&replica, &op).await {
                warn!("could not apply --{option}: timed out waiting for a leader. Use CONFIG SET");
            }
        }
        if replica.has_bootstrapped() {
            choose_formula(&replica).await;
        }
    }
}

/// Whether all nodes know the value that an op sets. It waits for the level of a new cluster.
async fn is_known(replica: &Replica<Store>, op: &Op<'_>) -> bool {
    let Op::SetSetting { name: NOTICES_SETTING, value: Some(text), .. } = op else { return true };
    match Classes::parse(text).and_then(|classes| classes.feature()) {
        Some(feature) => reaches(replica, feature).await == Some(true),
        None => true,
    }
}

/// Whether the cluster has a feature in time; `None` if the node stops.
async fn reaches(replica: &Replica<Store>, feature: Feature) -> Option<bool> {
    let has_level = |_: &StatusSummary| std::future::ready(feature.exists_at(replica.local(|store, _| store.level())));
    match timeout(LEVEL_TIME_MAX, replica.watch().filter(has_level).boxed().next()).await {
        Ok(summary) => summary.map(|_| true),
        Err(_) => Some(false),
    }
}

/// A cluster that begins with nodes of an earlier release keeps their formula: it may be full by
/// the time of its upgrade.
async fn choose_formula(replica: &Replica<Store>) {
    let value = Some(MemoryFormula::V2.name().as_bytes());
    let is_settled = match reaches(replica, Feature::MemoryFormulas).await {
        Some(true) => {
            set_if_unset(replica, &Op::SetSetting { name: MEMORY_FORMULA_SETTING, value, is_rule: false }).await
        }
        Some(false) => false,
        None => true,
    };
    if !is_settled {
        info!("this cluster counts its memory as earlier releases do; see CONFIG SET maxmemory-formula");
    }
}
