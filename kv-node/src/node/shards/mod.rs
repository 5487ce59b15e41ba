//! Shards: several Raft clusters that divide the slots of Redis Cluster among them.
//!
//! A shard's slots are a [rule](crate::node::ownership) of its replicated state, and change only by
//! [`moves`]. So a request takes effect only where its slot is owned. What a node knows of other
//! shards comes over the [`bus`], and may be stale: that costs a client a redirect, never a write.

pub(crate) mod bus;
pub(crate) mod common;
pub(crate) mod directory;
mod link;
pub(crate) mod map;
pub(crate) mod moves;
mod recent;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use kv_store::Slots;
use parking_lot::RwLock;
use tokio::time::{sleep, timeout};

use self::link::{Dial, Idle};
use self::map::{Owner, Shard};
use self::moves::calls::Failure;
use self::moves::host::Host;
use self::moves::steward::Steward;
use crate::node::access::Access;
use crate::node::access::rules::Rules;
use crate::node::calls;
use crate::node::options::ShardOptions;
use crate::node::ownership::{Ownership, SlotState};
use crate::node::pubsub::PubSub;
use crate::node::replication::Replication;
use crate::node::replication::levels::Feature;

/// How long a request waits for a hand-over. Only a shard without a quorum makes it that long.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often a node looks at its state meanwhile.
const PAUSE_INTERVAL: Duration = Duration::from_millis(1);

/// What a node of a sharded cluster knows of all shards.
pub(crate) struct Shards {
    pub(crate) options: ShardOptions,
    replication: Arc<Replication>,
    access: Arc<Access>,
    pubsub: Arc<PubSub>,
    pub(crate) steward: Steward,
    /// The last report of each other shard.
    others: RwLock<BTreeMap<u64, Shard>>,
    dial: OnceLock<Dial>,
    idle: Idle,
    merging: tokio::sync::Mutex<()>,
    /// The requests that wait take turns to look at the state.
    looking: tokio::sync::Mutex<()>,
}

impl Shards {
    pub(crate) fn new(
        options: ShardOptions,
        replication: Arc<Replication>,
        access: Arc<Access>,
        pubsub: Arc<PubSub>,
    ) -> Shards {
        let (steward, others, dial, idle, merging, looking) = Default::default();
        Shards { options, replication, access, pubsub, steward, others, dial, idle, merging, looking }
    }

    /// Does the work of this node for its shard. Returns only if the node must stop, and says why.
    pub(crate) async fn run(&self) -> String {
        tokio::select! {
            reason = self.steward.run(self, &self.options) => reason,
            never = self.keep_in_common() => match never {},
            never = self.tell_listeners() => match never {},
        }
    }

    /// Waits until this node knows rules under which requests need not pause. Returns `false` if
    /// that takes too long.
    pub(crate) async fn await_handover(&self) -> bool {
        self.await_end_of(|rules| rules.ownership.as_ref().is_some_and(|own| own.paused().is_some())).await
    }

    /// Whether the options of this node give the cluster its first settings. A shard that comes
    /// later takes those of the others. It waits until this shard is live.
    pub(crate) async fn is_first(&self) -> bool {
        let rules = self.access.rules.wait_for(|rules| rules.ownership.is_some()).await;
        let is_founder = rules.ownership.as_ref().is_some_and(|own| own.founders.contains(&own.shard));
        is_founder && !common::items::has_settings(&self.local())
    }

    /// Waits while a slot is released to this shard, and this node does not serve it yet.
    pub(crate) async fn await_arrival(&self, slot: u16) {
        let is_due = |rules: &Rules| {
            rules.state_of(slot) == SlotState::Arriving
                && self.owner(slot, rules.ownership.as_ref()) == Owner::ThisShardSoon
        };
        if is_due(&*self.access.fetch_rules().await) {
            self.await_end_of(is_due).await;
        }
    }

    /// Returns `false` if it takes too long until this node knows rules of which this is not true.
    async fn await_end_of(&self, holds: impl Fn(&Rules) -> bool) -> bool {
        let over = async {
            while holds(&self.access.reload_rules()) {
                tokio::select! {
                    _ = self.access.rules.wait_for(|rules| !holds(rules)) => {}
                    () = async { let _turn = self.looking.lock().await; sleep(PAUSE_INTERVAL).await } => {}
                }
            }
        };
        timeout(PAUSE_MAX, over).await.is_ok()
    }

    /// When slots have left, subscribers and client-side caches get no more news of them here.
    async fn tell_listeners(&self) -> Infallible {
        let claim = |rules: &Rules| rules.ownership.as_ref().map(Ownership::claim).unwrap_or_default();
        let mut before = Slots::default();
        loop {
            let now = claim(&*self.access.rules.wait_for(|rules| claim(rules) != before).await);
            if !(&before - &now).is_empty() {
                self.pubsub.report_lost_slots();
            }
            before = now;
        }
    }

    /// Sends this shard's changes of users, functions and settings to the others. An error says
    /// which do not have them yet.
    pub(crate) async fn spread(&self) -> Result<(), String> {
        let answer = match self.is_leader() {
            true => Ok(self.answer_spread().await),
            false => self.replication.backend.call_leader(Box::new(|| vec![calls::SPREAD].into())).await,
        };
        match answer {
            Ok(missing) if missing.is_empty() => Ok(()),
            Ok(missing) => Err(String::from_utf8_lossy(&missing).into_owned()),
            Err(_) => Err("the other shards".to_owned()),
        }
    }

    /// Names the shards that have not confirmed; empty if all have.
    pub(crate) async fn answer_spread(&self) -> Bytes {
        let names = |missing: Vec<u64>| missing.iter().map(|shard| format!("shard {shard}")).collect::<Vec<_>>();
        let missing = self.spread_as_leader().await;
        missing.map_or_else(|_: Failure| "the other shards".to_owned(), |missing| names(missing).join(", ")).into()
    }

    /// The other shards that may have slots, in ascending order.
    fn registered_others(&self) -> Vec<u64> {
        let state = self.local();
        let all = Ownership::of(&state).map(|own| directory::registered(&state, &own)).unwrap_or_default();
        all.into_iter().filter(|shard| *shard != self.options.shard).collect()
    }

    /// Whether all other shards have a feature. One that came after shards needs their reports.
    pub(crate) fn do_others_have(&self, feature: Feature) -> bool {
        let level_of = |number| self.others.read().get(&number).map_or(0, |shard| shard.store_level);
        feature.level() <= Feature::Shards.level()
            || self.registered_others().into_iter().all(|number| feature.exists_at(level_of(number)))
    }

    /// The other shards in the options or the directory, unless they were removed. Each has its
    /// peer addresses from both.
    fn listed(&self) -> BTreeMap<u64, Vec<String>> {
        let mut all = self.options.peers.clone();
        for (shard, stored) in directory::entries(&self.local()) {
            if stored.is_empty() {
                all.remove(&shard);
            } else {
                all.entry(shard).or_default().extend(stored);
            }
        }
        all.remove(&self.options.shard);
        all
    }

    /// Whether [`Shards::listed`] has this shard. It does not read the others.
    fn is_listed(&self, shard: u64) -> bool {
        let stored = directory::entry(&self.local(), shard);
        shard != self.options.shard
            && stored.map_or_else(|| self.options.peers.contains_key(&shard), |stored| !stored.is_empty())
    }
}
