//! The shards of a simulation, and their faults.
//!
//! A shard is a real store behind a model of Raft: one order of writes, which a node sees late or
//! not at all, and which may take a write long after its sender has given up. The simulator of
//! kv-repl shows that a real cluster does nothing worse.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_store::{Index, Mutation, Op, Outcome, ReadView, Slots, Store};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::node::options::ShardOptions;
use crate::node::ownership::{Ownership, SlotState};
use crate::node::shards::moves::calls::{Failure, Message, Reply, Request};
use crate::node::shards::moves::host::{Changes, Host};
use crate::node::shards::moves::steward::Steward;
use crate::node::shards::moves::target;

pub(super) const NODES_COUNT: usize = 2;
/// A write or call arrives within this time, or never.
pub(super) const LATE_MS_MAX: u64 = 3000;

pub(super) struct World {
    started: Instant,
    pub(super) state: Mutex<State>,
}

pub(super) struct State {
    pub(super) random: fastrand::Rng,
    pub(super) shards: Vec<Shard>,
    /// Of 1,000 writes or calls, so many are lost, late or repeated.
    pub(super) mishaps: u32,
    pub(super) calls_count: u64,
    /// What the checks have found.
    pub(super) violations: Vec<String>,
}

pub(super) struct Shard {
    pub(super) store: Store,
    /// The changes of each entry, and the state after it.
    log: Vec<(Vec<Mutation>, ReadView)>,
    /// A restore changes it.
    pub(super) cluster: u64,
    pub(super) clock_ahead_ms: u64,
    pub(super) nodes: [NodeState; NODES_COUNT],
    served: Slots,
}

#[derive(Default)]
pub(super) struct NodeState {
    pub(super) believes_it_leads: bool,
    /// While it is cut off from its shard: the last entry that it has. Other shards still reach it.
    pub(super) stuck_at: Option<usize>,
    /// Empty while it is down.
    pub(super) tasks: JoinSet<()>,
}

/// One node of a shard. Shards are numbered from 1, and nodes from 0.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) world: Arc<World>,
    pub(super) shard: u64,
    pub(super) node: usize,
}

impl World {
    pub(super) fn new(seed: u64, shards_count: u64) -> Arc<World> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut shard = |number: u64| {
            let mut store = Store::new([number as u8; 32]);
            store.set_level(Store::LEVEL_MAX);
            store.record_mutations(true);
            let (log, clock_ahead_ms) = (vec![(Vec::new(), store.view())], random.u64(0..3) * 400);
            let nodes = std::array::from_fn(|node| NodeState { believes_it_leads: node == 0, ..NodeState::default() });
            Shard { store, log, cluster: 0, clock_ahead_ms, nodes, served: Slots::default() }
        };
        let shards = (1..=shards_count).map(&mut shard).collect();
        let state = State { random, shards, mishaps: 0, calls_count: 0, violations: Vec::new() };
        Arc::new(World { started: Instant::now(), state: Mutex::new(state) })
    }

    /// The true time.
    pub(super) fn now_ms(&self) -> u64 {
        1_000_000 + self.started.elapsed().as_millis() as u64
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.state.lock().random.u64(..end)
    }

    pub(super) fn shards_count(&self) -> u64 {
        self.state.lock().shards.len() as u64
    }

    pub(super) fn node(self: &Arc<World>, shard: u64, node: usize) -> Node {
        Node { world: Arc::clone(self), shard, node }
    }

    pub(super) async fn pause(&self, ms_max: u64) {
        sleep(Duration::from_millis(1 + self.below(ms_max))).await;
    }

    fn has_mishap(&self) -> bool {
        let state = &mut *self.state.lock();
        state.random.u32(..1000) < state.mishaps
    }
}

impl Shard {
    pub(super) fn last(&self) -> usize {
        self.log.len() - 1
    }

    /// Notes which slots it serves now.
    pub(super) fn look_at_slots(&mut self) {
        let live = Ownership::of(&self.store).filter(|own| own.is_confirmed_by(Some(&self.cluster.to_string())));
        let served = |own: Ownership| own.paused().map_or_else(|| own.slots.clone(), |paused| &own.slots - paused);
        self.served = live.map(served).unwrap_or_default();
    }
}

impl Node {
    pub(super) fn with<T>(&self, look: impl FnOnce(&mut Shard) -> T) -> T {
        look(&mut self.world.state.lock().shards[self.shard as usize - 1])
    }

    /// Starts it, or starts it again: its work ends at any point.
    pub(super) fn start(&self) {
        let peers = (1..=self.world.shards_count()).map(|shard| (shard, Vec::new())).collect();
        let (options, node) = (ShardOptions { shard: self.shard, peers, is_listed: true }, self.clone());
        self.stop();
        let run = async move {
            let steward = Steward::default();
            // The comparison repairs what the rounds have missed, which would hide their mistakes.
            let repaired = async {
                while steward.progress.lock().keys_repaired == 0 {
                    sleep(Duration::from_millis(10)).await;
                }
                node.world.state.lock().violations.push("the comparison has found a difference".to_owned());
                std::future::pending().await
            };
            let reason: String =
                tokio::select! { biased; reason = steward.run(&node, &options) => reason, never = repaired => never };
            panic!("{reason}");
        };
        self.with(|shard| shard.nodes[self.node].tasks.spawn(run));
    }

    pub(super) fn stop(&self) {
        let mut tasks = self.with(|shard| std::mem::take(&mut shard.nodes[self.node].tasks));
        while let Some(ended) = tasks.try_join_next() {
            ended.expect("no task panics");
        }
    }

    fn is_in_touch(&self) -> bool {
        self.with(|shard| shard.nodes[self.node].stuck_at.is_none() && !shard.nodes[self.node].tasks.is_empty())
    }

    fn applied(&self) -> usize {
        self.with(|shard| shard.nodes[self.node].stuck_at.unwrap_or(shard.last()))
    }

    /// Whether it serves a slot in this state.
    pub(super) fn serves(&self, state: &ReadView, slot: u16) -> bool {
        (self as &dyn Host).live_in(state).is_ok_and(|own| own.state_of(slot) == SlotState::Served)
    }

    fn apply(&self, op: &[u8], rules: Index) -> Outcome {
        let (stamp_ms, state) = (self.clock_ms(), &mut *self.world.state.lock());
        let shard = &mut state.shards[self.shard as usize - 1];
        let (index, rules_before) = (Index::new(shard.log.len() as u64), shard.store.rules());
        let op = if rules == Index::ZERO { op.to_vec() } else { Op::encode_under(rules, op) };
        let outcome = shard.store.apply(index, stamp_ms, &op);
        shard.log.push((shard.store.take_mutations(), shard.store.view()));
        if shard.store.rules() != rules_before {
            shard.look_at_slots();
            let all = state.shards.iter().fold(Slots::default(), |all, shard| &all | &shard.served);
            if all.len() != state.shards.iter().map(|shard| shard.served.len()).sum::<usize>() {
                state.violations.push(format!("a slot has two owners at {stamp_ms}"));
            }
        }
        outcome
    }

    /// Delivers a call to a node that believes it leads.
    async fn deliver(self, to: u64, request: Message<Request>) -> Reply {
        let (mut nodes, (sender, reply)) =
            ([0, 1].map(|node| self.world.node(to, node)), tokio::sync::oneshot::channel());
        nodes.rotate_left(self.world.below(2) as usize);
        let is_up = |node: &Node| node.with(|shard| !shard.nodes[node.node].tasks.is_empty());
        let callee = nodes.into_iter().find(|node| node.is_leader() && is_up(node)).ok_or(Failure::NotLeader)?;
        let answering = callee.clone();
        let answer = async move { drop(sender.send(target::answer(&answering, request).await)) };
        callee.with(|shard| shard.nodes[callee.node].tasks.spawn(answer));
        reply.await.map_err(Failure::interrupted)?
    }
}

impl Host for Node {
    fn cluster(&self) -> Option<String> {
        Some(self.with(|shard| shard.cluster.to_string()))
    }

    fn is_leader(&self) -> bool {
        self.with(|shard| shard.nodes[self.node].believes_it_leads)
    }

    fn clock_ms(&self) -> u64 {
        self.world.now_ms() + self.with(|shard| shard.clock_ahead_ms)
    }

    fn local(&self) -> ReadView {
        let applied = self.applied();
        self.with(|shard| shard.log[applied].1.clone())
    }

    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>> {
        Box::pin(async {
            self.world.pause(2).await;
            if self.is_in_touch() {
                return Ok(self.local());
            }
            self.world.pause(300).await;
            Err(Failure::interrupted("no leader"))
        })
    }

    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>> {
        let (node, cluster) = (self.clone(), self.cluster());
        let is_certain = self.is_in_touch() && !self.world.has_mishap();
        let count = if is_certain { ops.len() } else { self.world.below(ops.len() as u64 + 2) as usize };
        // It goes on if this node stops.
        let applying = tokio::spawn(async move {
            node.world.pause(if is_certain { 3 } else { LATE_MS_MAX }).await;
            let ops = ops.iter().take(if node.cluster() == cluster { count } else { 0 });
            ops.map(|op| node.apply(op, rules)).collect::<Vec<_>>()
        });
        Box::pin(async move {
            if !is_certain {
                self.world.pause(300).await;
                return Err(Failure::interrupted("unknown"));
            }
            let outcomes = applying.await.expect("apply does not panic");
            (self.is_in_touch() && outcomes.len() == count).then_some(outcomes).ok_or(Failure::interrupted("unknown"))
        })
    }

    fn follow(&self) -> Changes {
        let (node, mut seen) = (self.clone(), self.applied());
        Box::new(move || {
            let before = std::mem::replace(&mut seen, node.applied());
            let mutations =
                node.with(|shard| shard.log[before + 1..=seen].iter().flat_map(|(all, _)| all.clone()).collect());
            Ok((mutations, node.local()))
        })
    }

    fn call(&self, shard: u64, request: Message<Request>, time_max: Duration) -> BoxFuture<'_, Reply> {
        let world = &self.world;
        world.state.lock().calls_count += 1;
        let (node, cluster, copy) = (self.clone(), self.cluster(), request.clone());
        let late = async move {
            node.world.pause(LATE_MS_MAX).await;
            if node.cluster() == cluster {
                drop(node.deliver(shard, copy).await);
            }
        };
        let exchange = async move {
            world.pause(2).await;
            let is_write = matches!(request.head, Request::Write { .. });
            if world.has_mishap() {
                tokio::spawn(late);
                // Only other calls are sent twice.
                if is_write || world.below(2) == 0 {
                    return Err(Failure::interrupted("the request is late"));
                }
            }
            let reply = self.clone().deliver(shard, Message::decode(request.encode())?).await;
            world.pause(2).await;
            if world.has_mishap() { Err(Failure::interrupted("the answer is lost")) } else { reply }
        };
        Box::pin(async move { timeout(time_max, exchange).await.map_err(Failure::interrupted)? })
    }

    fn inherit(&self, _: u64) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }
}
