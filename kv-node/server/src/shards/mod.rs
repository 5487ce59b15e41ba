//! Shards: several Raft clusters that divide the slots of Redis Cluster among them.
//!
//! A shard's slots are a [rule](crate::shards::ownership) of its replicated state, and change only
//! by [`moves`], or when [`membership`] finds that another shard has them. So a request takes
//! effect only where its slot is owned. Where a node sends clients for other slots comes over the
//! [`bus`], and may be stale: that costs a client a redirect, never a write.

mod answer;
pub(crate) mod bus;
pub(crate) mod calls;
pub(crate) mod census;
pub(crate) mod common;
pub(crate) mod directory;
pub(crate) mod figures;
pub(crate) mod growth;
pub(crate) mod host;
mod kill;
mod leaders;
mod link;
pub(crate) mod map;
pub(crate) mod membership;
pub(crate) mod moves;
mod options;
pub(crate) mod ownership;
mod recent;
mod reports;
pub(crate) mod search;
pub(crate) mod steward;
mod stored_members;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use kv_node_util::gate::Gate;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use self::census::Census;
use self::host::{Host, Memory};
use self::link::{Dial, Idle};
use self::map::Owner;
use self::reports::Reports;
use self::steward::Steward;
use crate::clients::threads::cpus_count;
use crate::command::search::indexes::Indexes;
use crate::node::options::ShardOptions;
use crate::pubsub::PubSub;
use crate::replication::Replication;
use crate::shards::ownership::SlotState;
use crate::users::Access;
use crate::users::rules::Rules;

/// How long a request waits for a hand-over. Only a shard without a quorum makes it that long.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often a node looks at its state meanwhile.
const PAUSE_INTERVAL: Duration = Duration::from_millis(1);
/// How long a request waits for the node to check in. That takes less, even if no shard answers.
const CHECK_IN_TIME_MAX: Duration = Duration::from_secs(8);
/// For this long after its start, a node without a leader expects to get one.
const START_TIME: Duration = Duration::from_secs(3);

/// What a node of a sharded cluster knows of all shards.
pub struct Shards {
    pub(crate) options: ShardOptions,
    replication: Arc<Replication>,
    access: Arc<Access>,
    pubsub: Arc<PubSub>,
    indexes: Arc<Indexes>,
    /// One permit for each part of a search that may run.
    searches: Arc<Semaphore>,
    /// For the calls of other shards.
    gate: Gate,
    pub(crate) steward: Steward,
    pub(crate) census: Census,
    /// Whether all nodes of this shard must run with `--shard`.
    needs_option: AtomicBool,
    memory: Memory,
    reports: Reports,
    dial: OnceLock<Dial>,
    idle: Idle,
    /// When the replica had loaded its data.
    started_at: OnceLock<Instant>,
    /// The requests that wait take turns to look at the state.
    looking: tokio::sync::Mutex<()>,
}

impl Shards {
    pub(crate) fn new(
        options: ShardOptions,
        replication: Arc<Replication>,
        access: Arc<Access>,
        pubsub: Arc<PubSub>,
        indexes: Arc<Indexes>,
    ) -> Shards {
        Shards {
            needs_option: AtomicBool::new(options.starts_divided),
            options,
            replication,
            access,
            pubsub,
            indexes,
            searches: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(2, |count| count.get() + 1))),
            gate: Gate::new(cpus_count()),
            steward: Steward::default(),
            census: Census::default(),
            memory: Memory::default(),
            reports: Reports::default(),
            dial: OnceLock::new(),
            idle: Idle::default(),
            started_at: OnceLock::new(),
            looking: tokio::sync::Mutex::default(),
        }
    }

    /// Does the work of this node for its shard. Returns only if the node must stop, and says why.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            self.started_at.get_or_init(Instant::now);
            if let Err(reason) = self.check_other_nodes().await {
                return reason;
            }
            self.replication.until_serving().await;
            tokio::select! {
                reason = self.steward.run(self.host()) => reason,
                never = self.store_members() => match never {},
                never = self.tell_listeners() => match never {},
                never = self.announce_other_leaders() => match never {},
            }
        })
    }

    /// Whether this node has [asked the other shards](membership::check_in) what it has missed.
    pub(crate) fn has_checked_in(&self) -> bool {
        self.memory.gate.is_open()
    }

    #[cfg(test)]
    pub(crate) fn skip_check_in(&self) {
        self.memory.gate.open_for_ever();
    }

    /// Waits until this node has checked in, which needs a leader. A request that does not
    /// `need_leader` itself waits for one only right after the node's start.
    pub(crate) async fn await_check_in(&self, needs_leader: bool) {
        // A held shard calls no other one.
        if self.replication.awaits_operator() {
            return;
        }
        if self.replication.backend.is_loading() || needs_leader && self.replication.backend.barrier().await.is_err() {
            return;
        }
        let is_starting = || self.started_at.get().is_none_or(|at| at.elapsed() < START_TIME);
        let checked_in = async {
            while !self.has_checked_in() && (needs_leader || is_starting() || self.knows_leader()) {
                let _turn = self.looking.lock().await;
                if !self.has_checked_in() {
                    sleep(PAUSE_INTERVAL).await;
                }
            }
        };
        let _ = timeout(CHECK_IN_TIME_MAX, checked_in).await;
        self.access.reload_rules();
    }

    /// Waits until this node knows rules under which requests need not pause. Returns `false` if
    /// that takes too long.
    pub(crate) async fn await_handover(&self) -> bool {
        self.await_end_of(|rules| rules.ownership.as_ref().is_some_and(|own| own.paused().is_some())).await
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
        let mut before = self.access.rules.current();
        loop {
            let now = self.access.rules.wait_for(|rules| rules.version != before.version).await;
            if before.ownership.as_ref().is_some_and(|before| before.has_lost_slots(now.ownership.as_ref())) {
                self.pubsub.report_lost_slots();
            }
            before = now;
        }
    }

    /// Whether all other shards have reported this release's level.
    pub(crate) fn are_others_upgraded(&self) -> bool {
        let Some(own) = self.host().ownership() else { return true };
        let level_of = |number| self.reports.read().get(&number).map_or(0, |shard| shard.store_level);
        let mut others = directory::registered(&self.local(), &own).into_iter().filter(|shard| *shard != own.shard);
        others.all(|number| level_of(number) >= kv_store::Store::LEVEL_MAX)
    }
}

/// Names these shards in a message.
fn names(shards: &[u64]) -> String {
    shards.iter().map(|shard| format!("shard {shard}")).collect::<Vec<_>>().join(", ")
}
