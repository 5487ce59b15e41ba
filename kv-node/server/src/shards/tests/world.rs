//! The machines of a simulation, its random numbers, and its story.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::checks::Expectations;
use super::process::{Disk, Process, Purpose};
use crate::node::options::ShardOptions;
use crate::shards::steward::Steward;

/// How often each thing has happened.
pub(super) type Counts = BTreeMap<&'static str, u64>;
/// The address of each shard of a cluster.
pub(super) type Addresses = BTreeMap<u64, String>;

pub(super) struct World {
    started: Instant,
    random: Mutex<fastrand::Rng>,
    /// Of 1,000 calls and writes, so many fail.
    pub(super) mishaps: u64,
    /// How much longer than other calls an exchange of rosters takes.
    pub(super) meeting_delay: Mutex<Option<Duration>>,
    running: Mutex<BTreeMap<String, Arc<Process>>>,
    /// The shards that the operator has in production.
    pub(super) production: Mutex<Addresses>,
    pub(super) expectations: Mutex<Expectations>,
    /// The Raft clusters of each restored shard that was refused, and of its predecessor.
    pub(super) refusals: Mutex<BTreeSet<(String, String)>>,
    counts: Mutex<Counts>,
    story: Mutex<Vec<String>>,
    violations: Mutex<Vec<String>>,
}

pub(super) fn options_of(shard: u64, peers: &Addresses) -> ShardOptions {
    let peers = peers.iter().map(|(shard, address)| (*shard, vec![address.clone()])).collect();
    ShardOptions { shard, peers, is_listed: true, starts_divided: true }
}

impl World {
    pub(super) fn new(seed: u64) -> Arc<World> {
        let (running, production, expectations, refusals, counts, story, violations) = Default::default();
        let mut random = fastrand::Rng::with_seed(seed);
        let mishaps = random.choice([0, 2, 8]).unwrap_or_default();
        let random = Mutex::new(random);
        let started = Instant::now();
        Arc::new(World {
            started,
            random,
            mishaps,
            meeting_delay: Mutex::default(),
            running,
            production,
            expectations,
            refusals,
            counts,
            story,
            violations,
        })
    }

    /// Starts a shard that is told of the shards at these addresses, its own among them.
    pub(super) fn start(
        self: &Arc<World>,
        shard: u64,
        peers: &Addresses,
        purpose: Purpose,
        disk: Disk,
    ) -> Arc<Process> {
        self.start_with(options_of(shard, peers), purpose, disk)
    }

    /// Starts a shard with the options of one that has stopped.
    pub(super) fn start_as(self: &Arc<World>, stopped: &Process, disk: Disk) -> Arc<Process> {
        self.start_with(stopped.options.clone(), stopped.purpose, disk)
    }

    fn start_with(self: &Arc<World>, options: ShardOptions, purpose: Purpose, disk: Disk) -> Arc<Process> {
        self.tell(format!("starts {purpose:?} shard {} of {} with {:?}", options.shard, disk.raft, options.peers));
        let process = Arc::new(Process::new(self, options, purpose, disk));
        let (world, running) = (Arc::clone(self), Arc::clone(&process));
        process.tasks.lock().spawn(async move { world.report(Steward::default().run(running.host()).await) });
        let replaced = self.running.lock().insert(process.address().to_owned(), Arc::clone(&process));
        assert!(replaced.is_none(), "the address is in use");
        process
    }

    /// Returns the directories of the shard.
    pub(super) fn stop(&self, process: &Process) -> Disk {
        self.tell(format!("stops shard {} at {}", process.shard(), process.address()));
        process.is_stopped.store(true, Relaxed);
        process.tasks.lock().abort_all();
        self.running.lock().remove(process.address());
        process.copy_disk()
    }

    pub(super) fn at(&self, address: &str) -> Option<Arc<Process>> {
        self.running.lock().get(address).cloned()
    }

    pub(super) fn running(&self) -> Vec<Arc<Process>> {
        self.running.lock().values().cloned().collect()
    }

    /// The shards of production that answer clients, also those that should not.
    pub(super) fn serving(&self) -> Vec<Arc<Process>> {
        self.running()
            .into_iter()
            .filter(|process| process.purpose == Purpose::Production && process.serves())
            .collect()
    }

    /// A name for a machine or a Raft cluster that was never used.
    pub(super) fn new_name(&self, kind: &'static str) -> String {
        format!("{kind} {}", self.count(kind))
    }

    pub(super) fn empty_disk(&self) -> Disk {
        Disk::empty(self.new_name("raft"))
    }

    /// The directories that a restore makes from a backup.
    pub(super) fn restored(&self, backup: &Disk) -> Disk {
        let mut disk = backup.copy();
        disk.raft = self.new_name("raft");
        disk
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.random.lock().u64(..end)
    }

    pub(super) fn choose<T>(&self, all: Vec<T>) -> Option<T> {
        self.random.lock().choice(all)
    }

    pub(super) fn has_mishap(&self) -> bool {
        let has_mishap = self.below(1000) < self.mishaps;
        if has_mishap {
            self.count("mishaps");
        }
        has_mishap
    }

    pub(super) async fn pause(&self, ms_max: u64) {
        sleep(Duration::from_millis(1 + self.below(ms_max))).await;
    }

    /// Returns how often it has happened now.
    pub(super) fn count(&self, name: &'static str) -> u64 {
        let mut counts = self.counts.lock();
        let count = counts.entry(name).or_default();
        *count += 1;
        *count
    }

    pub(super) fn tell(&self, event: String) {
        self.story.lock().push(format!("{} ms: {event}", self.now_ms()));
    }

    pub(super) fn report(&self, violation: String) {
        self.violations.lock().push(format!("{} ms: {violation}", self.now_ms()));
    }

    pub(super) fn has_violations(&self) -> bool {
        !self.violations.lock().is_empty()
    }

    /// Stops all shards. Returns what has happened, or the story and its violations.
    pub(super) fn end(&self) -> Result<Counts, String> {
        let mut lines = self.story.lock().clone();
        for process in self.running() {
            let own = serde_json::to_string(&*process.own()).expect("its keys are numbers");
            lines.push(format!("{:?} at {}: {own}", process.host().stage(), process.address()));
            self.stop(&process);
        }
        lines.extend(self.violations.lock().iter().cloned());
        if self.has_violations() { Err(lines.join("\n")) } else { Ok(self.counts.lock().clone()) }
    }
}
