//! A simulated process as the [`Host`] of moves, and its calls to other shards.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_repl::testing::sim::{Cluster, Process, Submitted};
use kv_store::integrity::Corruption;
use kv_store::{Index, Outcome, ReadView, Store};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::workload::{Counters, under_rules};
use super::world::{SHARDS_COUNT, Shard, World};
use crate::node::options::ShardOptions;
use crate::shards::answer::answer;
use crate::shards::calls::{Answer, CallResult, Failure, Greeting, Message, Request};
use crate::shards::host::{CALL_TIME_MAX, Changes, Host, Memory, Route};
use crate::shards::ownership::Card;
use crate::shards::steward::Steward;

/// A call arrives within this time, or never.
pub(super) const LATE_MS_MAX: u64 = 3000;
/// How long a read or a write waits for its cluster. Many faults last longer.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);
const CHANGES_BYTES_MAX: usize = 1 << 20;

/// One process of a shard. Use it as a host only within [`Node::run`].
#[derive(Clone)]
pub(super) struct Node {
    pub(super) world: Arc<World>,
    pub(super) shard: u64,
    pub(super) process: Process,
    pub(super) kept: Arc<Kept>,
}

/// What a process keeps beside its replica.
pub(super) struct Kept {
    options: ShardOptions,
    memory: Memory,
}

impl Kept {
    /// The address of a shard is its number.
    pub(super) fn new(shard: u64) -> Kept {
        let peers = (1..=SHARDS_COUNT).map(|shard| (shard, vec![shard.to_string()])).collect();
        Kept {
            options: ShardOptions { shard, peers, is_listed: true, starts_divided: true },
            memory: Memory::default(),
        }
    }
}

impl Node {
    pub(super) fn with<T>(&self, look: impl FnOnce(&mut Cluster<Counters>, Process) -> T) -> T {
        self.world.with(self.shard, |shard| look(&mut shard.cluster, self.process))
    }

    /// Does work in this process: it pauses with it, and ends with it at any `await`.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let running = poll_fn(|context| {
                self.world.catch_up();
                match self.with(|cluster, process| cluster.pause_left(process)) {
                    None => Poll::Ready(ControlFlow::Break(None)),
                    Some(Duration::ZERO) => work.as_mut().poll(context).map(|result| ControlFlow::Break(Some(result))),
                    Some(pause) => Poll::Ready(ControlFlow::Continue(pause)),
                }
            });
            match running.await {
                ControlFlow::Break(result) => return result,
                // The end of the faults shortens a pause.
                ControlFlow::Continue(pause) => sleep(pause.min(Duration::from_millis(50))).await,
            }
        }
    }

    pub(super) async fn steward(&self) {
        let steward = Steward::default();
        let mut running = pin!(steward.run(self));
        let violation = poll_fn(|context| match running.as_mut().poll(context) {
            // The comparison repairs what the rounds have missed, which would hide their mistakes.
            Poll::Pending if steward.progress.lock().keys_repaired > 0 => {
                Poll::Ready("the comparison has found a difference".to_owned())
            }
            polled => polled,
        });
        self.world.report(format!("shard {}: {}", self.shard, violation.await));
    }

    pub(super) fn begin_write(&self, ops: Vec<Bytes>, rules: Index) -> Submitted<Outcome> {
        let ops = ops.into_iter().map(|op| under_rules(op, rules)).collect();
        self.with(|cluster, process| cluster.submit(process, ops))
    }
}

impl World {
    /// A node that believes it leads its shard.
    pub(super) fn leader(self: &Arc<World>, shard: u64) -> Option<Node> {
        self.nodes(shard).into_iter().find(Node::is_leader)
    }

    fn has_mishap(&self, request: &Request) -> bool {
        // A move has many other calls, and only one of these.
        let weight = if matches!(request, Request::Own { .. }) { 10 } else { 1 };
        let state = &mut *self.state.lock();
        let has_mishap = state.random.u32(..1000) < state.mishaps * weight;
        state.counts.mishaps += u64::from(has_mishap);
        has_mishap
    }

    /// The callee goes on if the caller gives up.
    async fn deliver(self: &Arc<World>, caller: Card, to: u64, request: Message<Request>) -> CallResult {
        let (sender, reply) = oneshot::channel();
        let world = Arc::clone(self);
        self.spawn(async move {
            let callee = if request.head == Request::Greet { world.nodes(to).pop() } else { world.leader(to) };
            if let Some(callee) = callee {
                callee.run(async { drop(sender.send(answer(&callee, &caller, request).await)) }).await;
            }
        });
        reply.await.map_err(|_| Failure::interrupted("it has no leader"))?
    }
}

impl Host for Node {
    fn options(&self) -> &ShardOptions {
        &self.kept.options
    }

    fn memory(&self) -> &Memory {
        &self.kept.memory
    }

    fn cluster(&self) -> Option<String> {
        Some(self.world.with(self.shard, |shard| shard.raft()))
    }

    fn store_level(&self) -> u16 {
        self.with(|cluster, process| cluster.local(process, Store::level))
    }

    fn knows_leader(&self) -> bool {
        self.hears_from(self.shard)
    }

    fn is_leader(&self) -> bool {
        self.with(|cluster, process| cluster.is_leader(process))
    }

    fn clock_ms(&self) -> u64 {
        self.with(|cluster, process| cluster.clock_ms(process))
    }

    fn clock_lag_ms(&self) -> Option<u64> {
        self.with(|cluster, process| cluster.clock_lag_ms(process))
    }

    fn local(&self) -> ReadView {
        self.with(|cluster, process| cluster.local(process, Store::view))
    }

    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>> {
        Box::pin(async {
            if timeout(REQUEST_TIME_MAX, self.with(Cluster::barrier)).await != Ok(true) {
                return Err(Failure::interrupted("no leader"));
            }
            if self.with(|cluster, process| cluster.is_diverged(process)) {
                return Err(Failure::interrupted("its state has diverged"));
            }
            let has_level = self.store_level() == Store::LEVEL_MAX;
            has_level.then(|| self.local()).ok_or_else(|| Failure::Busy("the feature level is too low".to_owned()))
        })
    }

    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>> {
        Box::pin(async move {
            let mut write = self.begin_write(ops, rules);
            let outcomes = timeout(REQUEST_TIME_MAX, write.outcomes()).await.ok().flatten();
            outcomes.ok_or_else(|| Failure::interrupted(if write.give_up() { "not written" } else { "unknown" }))
        })
    }

    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async {
            let is_confirmed = timeout(REQUEST_TIME_MAX, self.with(Cluster::confirm_state)).await == Ok(true);
            self.world.state.lock().counts.confirmations += u64::from(is_confirmed);
            is_confirmed.then_some(()).ok_or_else(|| Failure::interrupted("no majority has this state"))
        })
    }

    fn reload_rules(&self) {}

    fn report_corruption(&self, found: Corruption) {
        self.world.report(format!("shard {}: {found}", self.shard));
    }

    fn follow(&self) -> Changes {
        let (node, take) = (
            self.clone(),
            self.with(|all, process| kv_repl::unstable::testing::tail_of_mutations(all, process, CHANGES_BYTES_MAX)),
        );
        Box::new(move || {
            let entries = take().map_err(Failure::interrupted)?;
            Ok((entries.into_iter().flat_map(|entry| entry.mutations).collect(), node.local()))
        })
    }

    fn is_short_of_disk(&self) -> bool {
        false
    }

    fn check_users(&self, _: &[u8]) -> Result<(), Failure> {
        Ok(())
    }

    fn reported_addresses(&self, _: u64) -> Vec<String> {
        Vec::new()
    }

    fn hears_from(&self, shard: u64) -> bool {
        self.world.with(shard, |Shard { cluster, .. }| cluster.processes().any(|process| cluster.is_leader(process)))
    }

    fn greet<'a>(&'a self, address: &'a str, caller: Card) -> BoxFuture<'a, Result<Greeting, Failure>> {
        let shard = address.parse().expect("a number");
        let reply = self.world.deliver(caller, shard, Request::Greet.into());
        Box::pin(async move {
            match timeout(CALL_TIME_MAX, reply).await.map_err(Failure::interrupted)??.head {
                Answer::Greeting(greeting) => Ok(*greeting),
                _ => Err(Failure::malformed()),
            }
        })
    }

    /// No other cluster is ever at an address.
    fn send<'a>(
        &'a self,
        route: Route<'a>,
        request: Message<Request>,
        time_max: Duration,
    ) -> BoxFuture<'a, CallResult> {
        let (world, shard) = (&self.world, route.shard);
        let card = (self as &dyn Host).card().expect("it knows its Raft cluster");
        let (node, cluster, late_card, copy) = (self.clone(), self.cluster(), card.clone(), request.clone());
        let late = async move {
            node.world.pause(LATE_MS_MAX).await;
            // The old nodes of a shard are long stopped when restored ones serve.
            if node.cluster() == cluster {
                drop(node.world.deliver(late_card, shard, copy).await);
            }
        };
        let exchange = async move {
            world.pause(2).await;
            let is_write = matches!(request.head, Request::Write { .. });
            if world.has_mishap(&request.head) {
                world.spawn(late);
                // Only other calls are sent twice.
                if is_write || world.below(2) == 0 {
                    return Err(Failure::interrupted("the request is late"));
                }
            }
            let reply = world.deliver(card, shard, Message::decode(request.encode())?).await;
            world.pause(2).await;
            if world.has_mishap(&request.head) { Err(Failure::interrupted("the answer is lost")) } else { reply }
        };
        Box::pin(async move { timeout(time_max, exchange).await.map_err(Failure::interrupted)? })
    }
}
