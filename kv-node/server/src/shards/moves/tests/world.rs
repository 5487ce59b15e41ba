//! The shards of a simulation in one simulated time, and the checks after each of their events.
//!
//! Each shard is a [`Cluster`] of kv-repl's simulator. The code of moves and the clients are tasks
//! of a runtime whose clock is paused, and the clusters follow that clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::{Cluster, Process, Settings};
use kv_store::unstable::{Slots, slot_of};
use kv_store::{Index, ReadView};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::node::{Kept, Node};
use super::workload::Counters;
use crate::shards::ownership::{Outgoing, Ownership};

pub(super) const SHARDS_COUNT: u64 = 3;

pub(super) struct World {
    started: Instant,
    pub(super) state: Mutex<State>,
    tasks: Mutex<JoinSet<()>>,
}

pub(super) struct State {
    pub(super) random: fastrand::Rng,
    pub(super) shards: Vec<Shard>,
    /// Of 1,000 calls, so many are lost, late or repeated.
    pub(super) mishaps: u32,
    pub(super) counts: Counts,
    /// What the checks have found.
    pub(super) violations: Vec<String>,
}

/// What has happened in a run, besides that which the clusters report.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Counts {
    /// Moves whose target has taken the slots.
    pub(super) moves: u64,
    pub(super) restores: u64,
    /// Calls that were lost, late or repeated.
    pub(super) mishaps: u64,
    /// Answered operations on queues.
    pub(super) operations: u64,
    /// Locks that were seen to expire.
    pub(super) expiries: u64,
    /// States of sources that a majority has confirmed.
    pub(super) confirmations: u64,
}

pub(super) struct Shard {
    pub(super) cluster: Cluster<Counters>,
    number: u64,
    pub(super) restores_count: u64,
    /// Meanwhile its nodes serve neither clients nor other shards.
    pub(super) is_being_restored: bool,
    /// The processes whose steward was started.
    started: BTreeSet<Process>,
    kept: BTreeMap<Process, Arc<Kept>>,
    /// The newest ownership that any node has applied, and its entry.
    pub(super) ownership: Ownership,
    rules: Arc<Mutex<Index>>,
    served: Slots,
}

impl World {
    pub(super) fn new(seed: u64) -> Arc<World> {
        let mut random = fastrand::Rng::with_seed(seed);
        // With drift, TTLs can be checked only roughly.
        let may_drift = seed % 4 == 3;
        let shards = (1..=SHARDS_COUNT).map(|number| Shard::new(number, &mut random, may_drift)).collect();
        let mishaps = [0, 5, 20][seed as usize % 3];
        let state = State { random, shards, mishaps, counts: Counts::default(), violations: Vec::new() };
        Arc::new(World { started: Instant::now(), state: Mutex::new(state), tasks: Mutex::default() })
    }

    /// Runs the clusters and starts the stewards of new processes, until a check has failed.
    pub(super) async fn run(self: &Arc<World>) {
        while self.state.lock().violations.is_empty() {
            sleep(Duration::from_millis(1)).await;
            while let Some(ended) = self.tasks.lock().try_join_next() {
                ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            }
            self.catch_up();
            for shard in 1..=SHARDS_COUNT {
                for process in self.with(shard, Shard::take_new_processes) {
                    let node = self.node(shard, process);
                    self.spawn(async move { node.run(node.steward()).await.unwrap_or_default() });
                }
            }
        }
    }

    /// Handles the events of all clusters up to now, in the order of their times.
    pub(super) fn catch_up(&self) {
        let (now, state) = (self.started.elapsed(), &mut *self.state.lock());
        while let Some((_, next)) =
            state.shards.iter().map(|shard| shard.cluster.next_at()).zip(0..).min().filter(|(at, _)| *at <= now)
        {
            state.shards[next].cluster.step();
            state.check_ownership(next);
        }
        state.shards.iter_mut().for_each(|shard| shard.cluster.idle_until(now));
    }

    /// A panic of the task ends the run.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task);
    }

    /// Shards are numbered from 1.
    pub(super) fn with<T>(&self, shard: u64, look: impl FnOnce(&mut Shard) -> T) -> T {
        look(&mut self.state.lock().shards[shard as usize - 1])
    }

    /// Changes a cluster at the present time.
    pub(super) fn with_cluster(&self, shard: u64, change: impl FnOnce(&mut Cluster<Counters>)) {
        self.catch_up();
        self.with(shard, |shard| change(&mut shard.cluster));
    }

    /// Whether a move of this key's slot is under way.
    pub(super) fn is_moving(&self, key: &[u8]) -> bool {
        let has_it = |outgoing: &Outgoing| outgoing.attempt > 0 && outgoing.slots.contains(slot_of(key));
        self.state.lock().shards.iter().any(|shard| shard.ownership.outgoing.as_ref().is_some_and(has_it))
    }

    /// The nodes of a shard that can be reached now, in random order.
    pub(super) fn nodes(self: &Arc<World>, shard: u64) -> Vec<Node> {
        self.catch_up();
        let mut processes: Vec<Process> =
            self.with(shard, |shard| shard.cluster.processes().filter(|_| !shard.is_being_restored).collect());
        self.state.lock().random.shuffle(&mut processes);
        processes.into_iter().map(|process| self.node(shard, process)).collect()
    }

    fn node(self: &Arc<World>, number: u64, process: Process) -> Node {
        let new = || Arc::new(Kept::new(number));
        let kept = self.with(number, |shard| Arc::clone(shard.kept.entry(process).or_insert_with(new)));
        Node { world: Arc::clone(self), shard: number, process, kept }
    }

    pub(super) fn any_shard(&self) -> u64 {
        1 + self.below(SHARDS_COUNT)
    }

    /// The true time since the start.
    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.state.lock().random.u64(..end)
    }

    pub(super) async fn pause(&self, ms_max: u64) {
        sleep(Duration::from_millis(1 + self.below(ms_max))).await;
    }

    pub(super) fn report(&self, violation: String) {
        self.state.lock().violations.push(format!("{} ms: {violation}", self.now_ms()));
    }
}

impl State {
    /// If a shard has a new ownership: no slot has two owners, and the shard accounts for each key.
    fn check_ownership(&mut self, position: usize) {
        let shard = &mut self.shards[position];
        let Some((state, own)) = shard.newer_state().and_then(|state| Ownership::of(&state).map(|own| (state, own)))
        else {
            return;
        };
        let has_arrived = shard.ownership.incoming.as_ref().is_some_and(|moved| (&moved.slots - &own.slots).is_empty());
        self.counts.moves += u64::from(has_arrived);
        let arriving = own.incoming.as_ref().map(|incoming| incoming.slots.clone()).unwrap_or_default();
        let known = &(&own.claim() | &own.leftovers) | &arriving;
        if let Some((key, _)) = state.stored().find(|(key, _)| !known.contains(slot_of(key))) {
            let (slot, key, before) = (slot_of(key), key.escape_ascii(), &shard.ownership);
            self.violations.push(format!("the key {key} of slot {slot} is stray\nbefore: {before:?}\nafter: {own:?}"));
        }
        (shard.ownership, *shard.rules.lock()) = (own, state.rules());
        shard.note_served();
        let all = self.shards.iter().fold(Slots::default(), |all, shard| &all | &shard.served);
        if all.len() != self.shards.iter().map(|shard| shard.served.len()).sum::<usize>() {
            let owners: Vec<_> = self.shards.iter().map(|shard| &shard.ownership).collect();
            self.violations.push(format!("a slot has two owners: {owners:?}"));
        }
    }
}

impl Shard {
    fn new(number: u64, random: &mut fastrand::Rng, may_drift: bool) -> Shard {
        let seed = u64::from(random.u32(..));
        let mut settings = Settings::for_seed(seed);
        (settings.clients, settings.scrubs, settings.versions) = (1, random.u8(..4) == 0, true);
        settings.wrong_states = seed.is_multiple_of(2);
        let rules = Arc::new(Mutex::new(Index::ZERO));
        let mut cluster = Cluster::new(Counters { rules: Arc::clone(&rules) }, seed, &settings);
        cluster.set_clocks(random.u64(0..3) * 400, may_drift);
        let (restores_count, is_being_restored, started, kept, ownership, served) = Default::default();
        Shard { cluster, number, restores_count, is_being_restored, started, kept, ownership, rules, served }
    }

    /// The id of its Raft cluster.
    pub(super) fn raft(&self) -> String {
        format!("{}.{}", self.number, self.restores_count)
    }

    fn take_new_processes(&mut self) -> Vec<Process> {
        self.cluster.processes().filter(|process| !self.is_being_restored && self.started.insert(*process)).collect()
    }

    /// The state of a node that has applied a change of the rules as the first.
    fn newer_state(&self) -> Option<ReadView> {
        let known = *self.rules.lock();
        let newer = |process| self.cluster.local(process, |store| (store.rules() > known).then(|| store.view()));
        self.cluster.processes().find_map(newer)
    }

    /// Notes which slots it serves now.
    pub(super) fn note_served(&mut self) {
        let own = &self.ownership;
        self.served = match own.is_confirmed_by(Some(&self.raft())) {
            true => own.paused().map_or_else(|| own.slots.clone(), |paused| &own.slots - paused),
            false => Slots::default(),
        };
    }
}
