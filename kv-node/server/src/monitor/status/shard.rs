//! The reply to `KV.SHARD STATUS`.

use std::time::Duration;

use kv_store::Space;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::node::Node;
use crate::shards::Shards;
use crate::shards::census::Findings;
use crate::shards::directory::registered;
use crate::shards::growth::other_databases;
use crate::shards::map::Shard;
use crate::shards::moves::progress::Progress;
use crate::shards::ownership::{Ownership, Stage};

/// How long it waits for a leader.
const CURRENT_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    pub shard: u64,
    /// Whether a quorum has confirmed that this state is the newest.
    pub is_current: bool,
    pub is_leader: bool,
    /// Absent until the shard has confirmed it.
    pub ownership: Option<Ownership>,
    /// The entry of the last change to the ownership or the users.
    pub rules_index: u64,
    /// The shards that may have slots.
    pub registered: Vec<u64>,
    /// That of the last move that this node has led.
    pub progress: Progress,
    /// With those of slots that are arriving or have left.
    pub keys: u64,
    pub memory_bytes: u64,
    /// The limit that database 0, which has all keys of a shard, has of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_limit_bytes: Option<u64>,
    pub map: Vec<Shard>,
    pub stage: Stage,
    /// A sentence about each shard outside of the cluster that this node has met lately.
    pub strangers: Vec<String>,
    /// The sentences about those strangers that claim the cluster's slots, or are halted with keys.
    pub conflicts: Vec<String>,
    /// Whether this node would refuse to start without `--shard`.
    pub needs_option: bool,
    /// Present while the shard is undivided.
    pub census: Option<Findings>,
}

impl ShardStatus {
    /// Parses the reply to `KV.SHARD STATUS`. Callers in other crates share this one copy of the
    /// parser.
    pub fn from_json(json: &[u8]) -> Option<ShardStatus> {
        serde_json::from_slice(json).ok()
    }

    pub(crate) async fn of(node: &Node, shards: &Shards) -> ShardStatus {
        let host = shards.host();
        let current = timeout(CURRENT_WITHIN, host.current()).await.ok().and_then(Result::ok);
        let is_current = current.is_some();
        let state = current.unwrap_or_else(|| host.local());
        let ownership = host.live_in(&state).ok();
        let is_undivided = ownership.as_ref().is_some_and(|own| own.is_undivided);
        ShardStatus {
            shard: shards.options.shard,
            is_current,
            is_leader: host.is_leader(),
            registered: ownership.as_ref().map(|own| registered(&state, own)).unwrap_or_default(),
            ownership,
            rules_index: state.rules().get(),
            progress: shards.steward.progress.lock().clone(),
            keys: state.len(),
            memory_bytes: state.memory_bytes(),
            database_limit_bytes: node.eviction.database_limits().bytes_of(Space::ZERO),
            map: node.shard_map(),
            stage: host.stage(),
            strangers: host.strangers(),
            conflicts: host.conflicts(),
            needs_option: shards.needs_option(),
            census: is_undivided.then(|| shards.census.findings(&node.connections, other_databases(&state))),
        }
    }
}
