//! Completes a new or restored cluster before it serves clients.
//!
//! ```text
//! marker file | bootstrap record | level | first settings | `bootstrapped` | not held | no marker
//! ```
//!
//! Every step can be repeated, and every founder takes all of them, so any node may be killed at
//! any time. The marker tells a new cluster from one of an earlier release, which lacks that
//! setting too. The setting keeps a late founder from undoing the change of a client. A node
//! keeps its marker while the cluster is [held](empty_start), so a restart does not release it.
//!
//! ```text
//! call := 27            answer := FirstSettings in JSON, or nothing once the node serves
//! ```
//!
//! No client may see a cluster without its memory limit, or without some commands. Level and
//! settings are ordinary entries, because earlier releases would reject them in the bootstrap
//! record. All founders are needed until the last entry, because only a connected node reports its
//! levels and options. An embedded server waits only for the level.
//!
//! Each shard does this before it meets the others. Its first settings get the lowest stamps, so
//! any change of a client wins over them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::Ordering::Release;

use bytes::Bytes;
use kv_repl::members::LevelError;
use kv_repl::types::Member;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{NodeId, Replica};
use kv_store::journal::NOTICES_SETTING;
use kv_store::memory::{EVICTION_SETTING, MEMORY_FORMULA_SETTING, MemoryFormula};
use kv_store::unstable::memory::{SPACE_LIMITS_SETTING, SpaceLimits};
use kv_store::unstable::{LEVEL_FLOOR, packed_level};
use kv_store::{Op, Space, Store};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::info;

use super::edited_options;
use crate::node::Node;
use crate::node::calls;
use crate::node::startup::empty_start::{self, Policy};
use crate::node::startup::hash_function;
use crate::node::startup::hold::LOOK_INTERVAL;
use crate::replication::first_values::{BOOTSTRAPPED, set_if_unset, setting};
use crate::shards::common::items::has_settings;

/// The content of a restored node's marker. It is also a setting of the restored state, for the
/// nodes that begin empty beside it.
pub const RESTORED: &[u8] = b"restored";
const MARKER: &str = "checkpoints/bootstrapping";
/// With this file of kv-repl, a restored node waits for all its peers.
const RESTORE_NOTE: &str = "checkpoints/restored";

const _: () = assert!(
    Store::LEVEL_MAX == LEVEL_FLOOR + 1,
    "the floor must be the previous release's level: with --hold-upgrade, a new cluster stops there"
);

/// The settings that a node's options give a new cluster. `None` stands for the default.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FirstSettings {
    pub memory_limit_bytes: Option<u64>,
    /// Whether the options ask for no memory limit.
    #[serde(default)]
    pub is_unlimited: bool,
    /// The limit that fits the node's cgroup, if that has one.
    #[serde(default)]
    pub automatic_limit_bytes: Option<u64>,
    pub policy: Option<String>,
    /// The text of the limits and policies of databases.
    #[serde(default)]
    pub database_limits: Option<String>,
    pub classes: Option<String>,
    /// `None` without an archive.
    pub empty_start: Option<Policy>,
}

/// Marks a data directory that is empty or restored, before the replica opens it. Returns whether
/// it is.
pub fn mark_if_new(dir: &Path) -> io::Result<bool> {
    let is_restored = dir.join(RESTORE_NOTE).exists();
    let mut files = fs::read_dir(dir.join("log")).into_iter().flatten().flatten();
    if !is_restored && files.any(|file| file.path().extension().is_some_and(|end| end == "wal")) {
        return Ok(false);
    }

    kv_wal::unstable::directory::create(&dir.join("checkpoints"))?;
    let mut marker = File::create(dir.join(MARKER))?;
    marker.write_all(if is_restored { RESTORED } else { b"" })?;
    marker.sync_all()?;
    kv_wal::unstable::directory::sync(&dir.join("checkpoints")).map(|()| true)
}

/// Lets a restored node become a cluster by itself, as a recovered one does, whatever peers it
/// lists.
pub fn start_alone(dir: &Path) -> io::Result<()> {
    // Without the note, the first start could not tell that the directory is new.
    mark_if_new(dir)?;
    fs::remove_file(dir.join(RESTORE_NOTE))?;
    kv_wal::unstable::directory::sync(&dir.join("checkpoints"))
}

/// Holds the clients of a node back, until [`complete`] lets them in. It also suspends the archive,
/// which the caller resumes after that.
pub fn begin(node: &Node, own: &FirstSettings) {
    if let Some(archive) = &node.options.archive {
        archive.set_suspended(true);
    }

    let bootstrap = &node.replication.bootstrap;
    bootstrap.options.get_or_init(|| serde_json::to_vec(own).expect("it has only numbers and strings").into());
    bootstrap.is_pending.store(true, Release);
}

/// Takes the steps that remain, if the cluster is new.
pub async fn complete(node: &Node, replica: &Replica<Store>, own: &FirstSettings) {
    let has = |name| replica.local(|store, _| store.setting(name).is_some());
    let path = node.about.dir.join(MARKER);
    let marker = fs::read(&path).ok();

    // An earlier release leaves no marker, even if it was stopped before the bootstrap.
    let is_first_start = marker.is_some() || replica.status().cluster.is_none() || replica.has_bootstrapped();
    // A shard calls the others only once it serves.
    if edited_options::remember(node, is_first_start) && node.shards.is_none() {
        edited_options::await_decision(node).await;
    }
    node.replication.bootstrap.is_pending.store(is_first_start, Release);
    await_leader(node).await;

    let is_restored = has(RESTORED) || marker.as_deref() == Some(RESTORED);
    let is_founder = replica.has_bootstrapped() || replica.is_founder() && replica.local(|store, _| is_unused(store));
    if is_first_start && (is_restored || is_founder) {
        node.replication.bootstrap.is_unfinished.store(!has(BOOTSTRAPPED), Release);
        await_founders(node, replica, own).await;
        while !has(BOOTSTRAPPED) && !store_settings(node, replica, own, is_restored).await {
            sleep(LOOK_INTERVAL).await;
        }
    } else if !has(BOOTSTRAPPED)
        && (has(RESTORED) || has(MEMORY_FORMULA_SETTING) && marker.is_some() && replica.is_founder())
    {
        // Only the last step is missing, or an earlier release has served this state. No other node
        // may take it for a new one.
        set_if_unset(replica, &setting(BOOTSTRAPPED, "")).await;
    } else if is_first_start {
        await_other_founders(node, replica).await;
    }

    if is_first_start {
        await_release(node, replica).await;
    }
    // A new cluster records its options before it serves, so that it is idle afterwards.
    if is_first_start && node.shards.is_none() {
        edited_options::await_decision(node).await;
    }

    // A marker that stays only makes the next start wait for a leader.
    let _ = fs::remove_file(path);
    node.replication.bootstrap.is_pending.store(false, Release);
}

/// Waits while the cluster is held beside an archive of earlier data.
async fn await_release(node: &Node, replica: &Replica<Store>) {
    // The leader may have stored the first settings, and this node not have applied them yet.
    await_leader(node).await;
    while replica.local(|store, _| empty_start::is_held(store)) {
        sleep(LOOK_INTERVAL).await;
    }
}

/// Whether no earlier release has run the cluster since this node was marked.
fn is_unused(store: &Store) -> bool {
    store.setting(MEMORY_FORMULA_SETTING).is_none() && store.spaces().all(|(space, _)| space == Space::SYSTEM)
}

pub(super) async fn await_leader(node: &Node) {
    while node.backend.barrier().await.is_err() {
        sleep(LOOK_INTERVAL).await;
    }
}

/// Waits until all founders are connected, and the cluster has the highest level that they support.
/// With `--hold-upgrade`, that is the floor.
async fn await_founders(node: &Node, replica: &Replica<Store>, own: &FirstSettings) {
    while is_open(replica) && is_anyone_away(replica) {
        sleep(LOOK_INTERVAL).await;
    }
    await_leader(node).await;

    // The previous release could not read such restored hashes, and would ignore the policies of
    // databases. So there is no level to hold.
    let needs_rise = |store: &Store| {
        let wants_limits = own.database_limits.is_some() && store.level() < Store::LEVEL_MAX;
        packed_level(store) > store.level() || SpaceLimits::are_waiting(store) || wants_limits
    };
    while is_open(replica) && replica.local(|store, _| needs_rise(store)) {
        let is_follower = matches!(replica.members().raise_level().await, Err(LevelError::NotLeader { .. }));
        if !is_follower || !is_leader_bootstrapping(node, replica).await {
            break;
        }
        sleep(LOOK_INTERVAL).await;
    }

    // This waits for a rise that is due. Without a leader, the caller's next step waits.
    let _ = replica.wait_ready(replica.write_timeout()).await;
}

/// Whether the first settings may still be missing.
fn is_open(replica: &Replica<Store>) -> bool {
    replica.local(|store, _| store.setting(BOOTSTRAPPED).is_none())
}

fn is_anyone_away(replica: &Replica<Store>) -> bool {
    let status = replica.status();
    let connected_count = status.peers.iter().filter(|peer| peer.connected).count();
    status.configuration.members().count() > connected_count + 1
}

/// Waits while the others bootstrap the cluster. This empty node may replace a lost founder.
async fn await_other_founders(node: &Node, replica: &Replica<Store>) {
    let is_unfinished = &node.replication.bootstrap.is_unfinished;
    while is_open(replica) && is_leader_bootstrapping(node, replica).await {
        is_unfinished.store(true, Release);
        sleep(LOOK_INTERVAL).await;
    }
    is_unfinished.store(false, Release);
    await_leader(node).await;
}

/// Returns whether all are stored. Where the options of founders differ, the lowest id wins.
async fn store_settings(node: &Node, replica: &Replica<Store>, own: &FirstSettings, is_restored: bool) -> bool {
    let mut founders = Vec::new();
    // The settings of a restored shard are those of its whole cluster, even the absent ones.
    if node.shards.is_none() || !node.backend.with_state(has_settings) {
        for Member { id, .. } in replica.status().configuration.members() {
            match if id == node.replication.id() { Ok(Some(own.clone())) } else { ask(node, id).await } {
                Ok(options) => founders.extend(options),
                Err(Away) => return false,
            }
        }
    }

    let mut ops = Vec::new();
    let database_limits = founders.iter().find_map(|one| one.database_limits.as_ref());
    ops.extend(database_limits.map(|limits| setting(SPACE_LIMITS_SETTING.as_bytes(), limits)));
    ops.extend(founders.iter().find_map(|one| Some(setting(EVICTION_SETTING, one.policy.as_ref()?))));
    ops.extend(founders.iter().find_map(|one| Some(setting(NOTICES_SETTING, one.classes.as_ref()?))));
    // The switch reads all of a restored state. No client waits for that yet, as it would later.
    ops.push(hash_function::op());
    if !is_restored {
        ops.extend(memory_limit_of(&founders).map(|bytes| Op::SetMemoryLimit { bytes: Some(bytes) }));
        ops.push(setting(MEMORY_FORMULA_SETTING, MemoryFormula::V2.name()));
        ops.extend(founders.iter().filter_map(|one| one.empty_start).max().map(Policy::op));
    }
    ops.push(setting(BOOTSTRAPPED, ""));

    for op in &ops {
        if !set_if_unset(replica, op).await {
            return false;
        }
    }
    true
}

/// A limit in the options wins. Otherwise the data must fit into the smallest container.
fn memory_limit_of(founders: &[FirstSettings]) -> Option<u64> {
    let given = founders.iter().find_map(|one| one.memory_limit_bytes);
    if given.is_some() || founders.iter().any(|one| one.is_unlimited) {
        return given;
    }

    let bytes = founders.iter().filter_map(|one| one.automatic_limit_bytes).min()?;
    info!(maxmemory = bytes, "--max-memory is not set: the new cluster takes half of the memory limit of its cgroup");
    Some(bytes)
}

/// Whether another node leads, and does not serve yet.
async fn is_leader_bootstrapping(node: &Node, replica: &Replica<Store>) -> bool {
    let Some(leader) = replica.status().leader.filter(|leader| *leader != node.replication.id()) else { return false };
    matches!(ask(node, leader).await, Ok(Some(_)))
}

/// A node has not answered.
struct Away;

/// A founder's options; `None` if it serves already.
async fn ask(node: &Node, id: NodeId) -> Result<Option<FirstSettings>, Away> {
    let answer = node.backend.call_node(id, Bytes::from_static(&[calls::FIRST_SETTINGS])).await.map_err(|_| Away)?;
    Ok(serde_json::from_slice(&answer).ok())
}
