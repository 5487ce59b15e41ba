//! Applies the options that an operator has edited, by [these rules](given_options).
//!
//! The leader decides, or on shards that of the lowest shard. It asks the members whenever its own
//! options differ from the record, so a settled cluster makes no calls. A node that starts with an
//! edit asks it to decide at once, before it serves clients.
//!
//! ```text
//! call := 34            answer := nothing, when the leader has decided
//! ```

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_repl::Role;
use kv_repl::unstable::{Derived, DerivedCommand, ReplicaExt};
use kv_store::journal::NOTICES_SETTING;
use kv_store::memory::{EVICTION_SETTING, EvictionPolicy};
use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
use kv_store::{Op, Outcome, Store};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::bootstrap::await_leader;
use crate::node::Node;
use crate::node::calls;
use crate::node::startup::given_options::{self, ClusterOption, Decision, Given, Values, record_in};
use crate::pubsub::notifications::Classes;
use crate::replication::first_values::{HOLD_TIME_MAX, setting, under_rules_of};
use crate::replication::settings::{SCRIPT_TIMEOUT, in_safe_order};
use crate::shards::common::change::Change;
use crate::users::protection::{self, yes_or_no};

/// Has this node's [`Given`] in JSON.
const FILE: &str = "checkpoints/options";
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The same while an edit of this node waits.
const EDITED_LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node that starts waits for the leader's decision.
const DECISION_TIME_MAX: Duration = Duration::from_secs(5);

/// Compares the options with those of the last start, unless the node begins without data of its
/// own. Returns whether any edit waits.
pub(super) fn remember(node: &Node, is_first_start: bool) -> bool {
    let stored = fs::read(node.about.dir.join(FILE)).ok();
    let stored = stored.and_then(|json| serde_json::from_slice::<Given>(&json).ok());
    let given =
        Given::after(stored.as_ref().filter(|_| !is_first_start), node.options.configured.given_options.clone());

    let has_edits = !given.edited.is_empty();
    if stored.as_ref() != Some(&given) {
        store(node, &given);
    }
    *node.replication.given_options.own.lock() = Some(given);
    has_edits
}

/// A node with a full disk must still start. Its edits count as long as it runs.
fn store(node: &Node, given: &Given) {
    let path = node.about.dir.join(FILE);
    if let Err(error) = block(|| replace_file(&path, given)) {
        warn!(%error, path = %path.display(), "cannot store the options, so the next start may overlook an edit");
    }
}

fn replace_file(path: &Path, given: &Given) -> io::Result<()> {
    let part = path.with_extension("part");
    let mut file = File::create(&part)?;
    file.write_all(&serde_json::to_vec(given)?)?;
    file.sync_all()?;
    fs::rename(part, path)?;
    kv_wal::unstable::directory::sync(path.parent().expect("it is in the data directory"))
}

/// Lets the leader decide, and waits until this node has applied the result. It gives up soon, so
/// that a node without a quorum still serves the reads that accept a stale state.
pub(super) async fn await_decision(node: &Node) {
    let decided = async {
        await_leader(node).await;
        if differs_from_record(node) {
            let call = Box::new(|| Bytes::from_static(&[calls::DECIDE_OPTIONS]));
            if node.backend.call_leader(call).await.is_err() {
                decide(node).await;
            }
            await_leader(node).await;
        }
    };
    // The leader looks again by itself; ignore the timeout.
    let _ = timeout(DECISION_TIME_MAX, decided).await;
}

fn differs_from_record(node: &Node) -> bool {
    node.replication.own_options().is_some_and(|own| own.values != node.backend.with_state(record_in))
}

/// Applies edits while this node leads, and logs how its options differ from the cluster's values.
pub async fn follow(node: &Node) -> Infallible {
    let mut logged = Values::new();
    loop {
        decide(node).await;
        let own = settle_edits(node).await;
        if node.replication.has_caught_up() {
            logged = log_differences(node, &own, &logged);
        }
        sleep(if own.edited.is_empty() { LOOK_INTERVAL } else { EDITED_LOOK_INTERVAL }).await;
    }
}

/// Records and applies what all members agree on, if it is this node's turn to decide.
pub(crate) async fn decide(node: &Node) {
    let replication = &node.replication;
    let _alone = replication.given_options.deciding.lock().await;
    let is_due = node.backend.role() == Role::Leader
        && differs_from_record(node)
        && replication.is_upgraded()
        && node.shards.as_ref().is_none_or(|shards| shards.are_others_upgraded());
    if !is_due {
        return;
    }

    let record = node.backend.with_state(record_in);
    let members = match &node.shards {
        Some(shards) => shards.options_of_all_members().await,
        None => replication.options_of_members().await,
    };
    let Some(decision) = members.map(|members| Decision::of(&record, &members)) else { return };
    if decision.record == record {
        return;
    }

    // The record alone reaches the other shards with their next comparison.
    let Some(shards) = node.shards.as_ref().filter(|_| !decision.edits.is_empty()) else {
        return write(node, &record, &decision).await;
    };
    let change = Change::begin(shards.host()).await;
    write(node, &record, &decision).await;
    if let Err(unconfirmed) = change.finish(shards.host()).await {
        warn!("after an edit of options: {unconfirmed}");
    }
}

/// Writes the edits and the new record, unless the record has changed meanwhile. The record comes
/// last, so that the next leader repeats what this one leaves unfinished.
async fn write(node: &Node, old_record: &Values, decision: &Decision) {
    let Some(replica) = node.backend.replica() else { return };
    let record = serde_json::to_string(&decision.record).expect("it has only strings");
    let edit = |option: ClusterOption| op_for(option, decision.edits.get(option.name())?);
    let mut ops = in_safe_order(ClusterOption::ALL.into_iter().filter_map(edit).collect());
    ops.push(setting(given_options::RECORD, &record));

    let Ok(lock) = replica.lock_log(HOLD_TIME_MAX).await else { return };
    let commands = |store: &Store| ops.iter().map(|op| DerivedCommand::new(under_rules_of(store, op))).collect();
    let Some(commands) = replica.local(|store, _| (record_in(store) == *old_record).then(|| commands(store))) else {
        return;
    };
    if lock.append(commands).await.iter().all(|result| matches!(result, Derived::Executed(Outcome::Done))) {
        for (option, value) in &decision.edits {
            info!(option, value, "applied an edited option, which all nodes have now");
        }
    }
}

fn op_for(option: ClusterOption, value: &str) -> Option<Op<'_>> {
    let unless_default = |name, default| match value == default {
        true => Op::SetSetting { name, value: None, is_rule: false },
        false => setting(name, value),
    };
    Some(match option {
        ClusterOption::DatabaseLimits => unless_default(SPACE_LIMITS_SETTING.as_bytes(), ""),
        ClusterOption::Policy => unless_default(EVICTION_SETTING, EvictionPolicy::NoEviction.name()),
        ClusterOption::MaxMemory => Op::SetMemoryLimit { bytes: Some(value.parse().ok()?).filter(|bytes| *bytes > 0) },
        ClusterOption::Notifications => unless_default(NOTICES_SETTING, ""),
        ClusterOption::ProtectedMode => protection::op(value != "no"),
        // Without the setting, each node follows its own option.
        ClusterOption::ScriptTimeout => Op::SetSetting { name: SCRIPT_TIMEOUT.as_bytes(), value: None, is_rule: false },
    })
}

/// Forgets the edits that the record has. Returns this node's options.
async fn settle_edits(node: &Node) -> Given {
    let own = node.replication.own_options().unwrap_or_default();
    let settled = || own.settled_by(&node.backend.with_state(record_in));
    // A state that lags may have a record from before an earlier edit.
    if settled() == own || node.backend.barrier().await.is_err() {
        return own;
    }

    let settled = settled();
    store(node, &settled);
    *node.replication.given_options.own.lock() = Some(settled.clone());
    settled
}

/// Returns the cluster's values that differ from the options. It logs those that are not `logged`.
fn log_differences(node: &Node, own: &Given, logged: &Values) -> Values {
    let mut differing = values_in_effect(node);
    differing.retain(|option, value| own.values.get(option).is_some_and(|given| given != value));

    for (option, in_effect) in differing.iter().filter(|(option, value)| logged.get(*option) != Some(value)) {
        let given = &own.values[option];
        if own.edited.contains_key(option) {
            info!(option, given, in_effect, "an edited option waits until all nodes have it, and are upgraded");
        } else {
            warn!(option, given, in_effect, "an option differs from the cluster's value: edit it, or use CONFIG SET");
        }
    }
    differing
}

/// What the cluster has for each option, as far as this node knows.
pub(crate) fn values_in_effect(node: &Node) -> Values {
    let in_effect = |option: ClusterOption| {
        let value = match option {
            ClusterOption::DatabaseLimits => node.eviction.database_limits().to_string(),
            ClusterOption::Policy => node.eviction.policy().name().to_owned(),
            ClusterOption::MaxMemory => {
                node.backend.with_state(|state| state.memory_limit_bytes()).unwrap_or(0).to_string()
            }
            ClusterOption::Notifications => Classes::of(&node.replication).text(),
            ClusterOption::ProtectedMode => yes_or_no(node.access.protected_mode()?).to_owned(),
            ClusterOption::ScriptTimeout => node.replication.script_time_max().as_millis().to_string(),
        };
        Some((option.name().to_owned(), value))
    };
    ClusterOption::ALL.into_iter().filter_map(in_effect).collect()
}
