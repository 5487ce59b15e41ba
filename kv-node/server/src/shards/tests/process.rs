//! One simulated shard, from its start until it stops.

use std::mem::take;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use kv_store::integrity::Corruption;
use kv_store::journal::Mutation;
use kv_store::{Index, Op, Outcome, ReadView, Store};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::checks;
use super::world::World;
use crate::node::options::ShardOptions;
use crate::shards::answer::answer;
use crate::shards::calls::{Answer, CallResult, Failure, Greeting, Message, Request};
use crate::shards::host::{Changes, Host, Memory, Route};
use crate::shards::membership::answer_greeting;
use crate::shards::ownership::{Card, Ownership, Stage};

/// The data directories of a shard.
pub(super) struct Disk {
    pub(super) raft: String,
    store: Store,
    last: u64,
}

/// Which cluster the operator means a shard to belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Production,
    /// A drill with the backups of production.
    Copy,
    Unrelated,
}

pub(super) struct Process {
    world: Arc<World>,
    pub(super) options: ShardOptions,
    pub(super) purpose: Purpose,
    disk: Mutex<Disk>,
    memory: Memory,
    clock_ahead_ms: u64,
    tails: Mutex<Vec<Weak<Mutex<Vec<Mutation>>>>>,
    pub(super) tasks: Mutex<JoinSet<()>>,
    pub(super) is_stopped: AtomicBool,
    /// It reaches no other shard.
    pub(super) is_cut_off: AtomicBool,
    /// It cannot know that it is out of date, so no client uses it.
    pub(super) is_shunned: AtomicBool,
}

impl Disk {
    pub(super) fn empty(raft: String) -> Disk {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        Disk { raft, store, last: 0 }
    }

    pub(super) fn copy(&self) -> Disk {
        Disk { raft: self.raft.clone(), store: self.store.fork(), last: self.last }
    }
}

impl Process {
    pub(super) fn new(world: &Arc<World>, options: ShardOptions, purpose: Purpose, mut disk: Disk) -> Process {
        disk.store.record_mutations(true);
        let (memory, tails, tasks, is_stopped, is_cut_off, is_shunned) = Default::default();
        // The time of a shard never goes back.
        let clock_ahead_ms = (1 + world.below(3) * 600_000).max(disk.store.clock_ms().saturating_sub(world.now_ms()));
        let disk = Mutex::new(disk);
        let world = Arc::clone(world);
        Process {
            world,
            options,
            purpose,
            disk,
            memory,
            clock_ahead_ms,
            tails,
            tasks,
            is_stopped,
            is_cut_off,
            is_shunned,
        }
    }

    pub(super) fn host(&self) -> &dyn Host {
        self
    }

    pub(super) fn shard(&self) -> u64 {
        self.options.shard
    }

    pub(super) fn address(&self) -> &str {
        &self.options.own_addresses()[0]
    }

    pub(super) fn own(&self) -> Arc<Ownership> {
        self.host().ownership().unwrap_or_default()
    }

    pub(super) fn raft_id(&self) -> String {
        self.disk.lock().raft.clone()
    }

    pub(super) fn roster_id(&self) -> Option<String> {
        self.own().roster.as_ref().map(|roster| roster.id.clone())
    }

    /// Whether another shard has a seat in the roster of this one.
    pub(super) fn seats(&self, other: &Process) -> bool {
        self.own().seat(other.shard()).is_some_and(|seat| seat.is_held_by(&other.raft_id()))
    }

    /// Whether another shard is in the `--shard-peers` of this one.
    pub(super) fn lists(&self, other: &Process) -> bool {
        self.options.peers.get(&other.shard()).is_some_and(|addresses| addresses[0] == other.address())
    }

    /// Whether this shard knows the address of another one.
    pub(super) fn finds(&self, other: &Process) -> bool {
        self.host().route(&self.own(), other.shard()).addresses.iter().any(|address| address == other.address())
    }

    /// Whether it is a member that answers clients.
    pub(super) fn serves(&self) -> bool {
        self.memory.gate.is_open() && !self.is_shunned.load(Relaxed) && self.host().stage() == Stage::Member
    }

    pub(super) fn copy_disk(&self) -> Disk {
        self.disk.lock().copy()
    }

    pub(super) fn apply(&self, op: &[u8], rules: Index) -> Outcome {
        let mut disk = self.disk.lock();
        disk.last += 1;
        let index = Index::new(disk.last);
        let op = if rules == Index::ZERO { op.to_vec() } else { Op::encode_under(rules, op) };
        let outcome = disk.store.apply(index, self.clock_ms(), &op);
        let mutations = disk.store.take_mutations();
        let mut tails = self.tails.lock();
        tails.retain(|tail| tail.upgrade().inspect(|tail| tail.lock().extend(mutations.iter().cloned())).is_some());
        outcome
    }

    /// Lets a little time pass. It fails if the process has stopped meanwhile.
    async fn wait(&self) -> Result<(), Failure> {
        self.world.pause(2).await;
        if self.is_stopped.load(Relaxed) { Err(Failure::interrupted("it has stopped")) } else { Ok(()) }
    }

    async fn dial(&self, address: &str) -> Result<Arc<Process>, Failure> {
        self.wait().await?;
        let callee = self.world.at(address).ok_or_else(|| Failure::interrupted("connection refused"))?;
        checks::check_dial(&self.world, self, &callee);
        if self.is_cut_off.load(Relaxed) || callee.is_cut_off.load(Relaxed) {
            return Err(Failure::interrupted("no route"));
        }
        Ok(callee)
    }

    /// The callee goes on if the caller gives up.
    fn deliver(
        &self,
        callee: &Arc<Process>,
        request: &Message<Request>,
        late_ms: u64,
    ) -> oneshot::Receiver<CallResult> {
        let (sender, reply) = oneshot::channel();
        let request = Message::<Request>::decode(request.encode()).expect("it was encoded");
        let caller = self.host().card().expect("it knows its Raft cluster");
        let purpose = self.purpose;
        let answering = Arc::clone(callee);
        callee.tasks.lock().spawn(async move {
            answering.world.pause(late_ms).await;
            let head = request.head.clone();
            let delay = answering.world.meeting_delay.lock().filter(|_| matches!(head, Request::Meet { .. }));
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let reply = answer(answering.host(), &caller, request).await;
            if reply.is_ok() {
                checks::check_answer(&answering.world, purpose, &answering, &head);
            }
            if let Ok(Message { head: Answer::Occupied { .. }, .. }) = &reply {
                let holder = answering.own().seat(caller.shard).and_then(|seat| seat.holder.clone());
                answering.world.refusals.lock().insert((caller.raft, holder.unwrap_or_default()));
            }
            drop(sender.send(reply));
        });
        reply
    }

    async fn call_at(&self, route: &Route<'_>, request: &Message<Request>) -> CallResult {
        let mut failure = Failure::interrupted("its address is unknown");
        for address in &route.addresses {
            let callee = match self.dial(address).await {
                Ok(callee) if callee.host().card().is_some_and(|card| route.accepts(&card)) => callee,
                other => {
                    failure = other.err().unwrap_or_else(|| Failure::interrupted("another cluster answers"));
                    continue;
                }
            };
            if self.world.has_mishap() {
                drop(self.deliver(&callee, request, 500));
                return Err(Failure::interrupted("the request is late"));
            }
            let reply = self.deliver(&callee, request, 2).await.map_err(Failure::interrupted)?;
            self.wait().await?;
            return if self.world.has_mishap() { Err(Failure::interrupted("the answer is lost")) } else { reply };
        }
        Err(failure)
    }
}

impl Host for Process {
    fn options(&self) -> &ShardOptions {
        &self.options
    }

    fn memory(&self) -> &Memory {
        &self.memory
    }

    fn cluster(&self) -> Option<String> {
        Some(self.raft_id())
    }

    fn store_level(&self) -> u16 {
        Store::LEVEL_MAX
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn knows_leader(&self) -> bool {
        true
    }

    fn clock_ms(&self) -> u64 {
        self.world.now_ms() + self.clock_ahead_ms
    }

    fn clock_lag_ms(&self) -> Option<u64> {
        Some(0)
    }

    fn local(&self) -> ReadView {
        self.disk.lock().store.view()
    }

    fn current(&self) -> BoxFuture<'_, Result<ReadView, Failure>> {
        Box::pin(async { self.wait().await.map(|()| self.local()) })
    }

    fn submit(&self, ops: Vec<Bytes>, rules: Index) -> BoxFuture<'_, Result<Vec<Outcome>, Failure>> {
        Box::pin(async move {
            self.wait().await?;
            // A leader that fails leaves any part of the ops in the log.
            let failed_at = self.world.has_mishap().then(|| self.world.below(ops.len() as u64 + 1) as usize);
            let outcomes = ops[..failed_at.unwrap_or(ops.len())].iter().map(|op| self.apply(op, rules)).collect();
            checks::check_owners(&self.world);
            self.wait().await?;
            if failed_at.is_some() { Err(Failure::interrupted("the outcome is unknown")) } else { Ok(outcomes) }
        })
    }

    fn confirm_state(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.wait())
    }

    fn reload_rules(&self) {}

    fn report_corruption(&self, found: Corruption) {
        self.world.report(found.to_string());
    }

    fn follow(&self) -> Changes {
        let tail = Arc::new(Mutex::new(Vec::new()));
        self.tails.lock().push(Arc::downgrade(&tail));
        let process = self.world.at(self.address()).expect("it runs");
        Box::new(move || Ok((take(&mut *tail.lock()), process.local())))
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
        let own = self.own();
        let holder = own.seat(shard).and_then(|seat| seat.holder.clone());
        let is_it = |other: &Arc<Process>| other.cluster() == holder && !other.is_cut_off.load(Relaxed);
        !self.is_cut_off.load(Relaxed) && self.world.running().iter().any(is_it)
    }

    fn greet<'a>(&'a self, address: &'a str, caller: Card) -> BoxFuture<'a, Result<Greeting, Failure>> {
        Box::pin(async move {
            let callee = self.dial(address).await?;
            match answer_greeting(callee.host(), &caller)?.head {
                Answer::Greeting(greeting) => Ok(*greeting),
                _ => Err(Failure::malformed()),
            }
        })
    }

    fn send<'a>(
        &'a self,
        route: Route<'a>,
        request: Message<Request>,
        time_max: Duration,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(async move { timeout(time_max, self.call_at(&route, &request)).await.map_err(Failure::interrupted)? })
    }
}
