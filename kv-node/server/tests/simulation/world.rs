//! Runs the clusters, the servers on their nodes, the proxy and the clients, one event at a time.
//!
//! Each process has a runtime of its own. So a kill drops all of its tasks at once, and a pause
//! stops them while its timers expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use kv_repl::health::Obstacle;
use kv_repl::status::ReplicaStatus;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Cluster, Process, Random, Request, Settings, Workload};
use kv_repl::unstable::{ReplicaConfigExt, ReplicaExt};
use kv_repl::{NodeId, Replica, Role};
use kv_server::unstable::NodeOptionsExt;
use kv_server::unstable::simulated::SimulatedServer;
use kv_server::{About, NodeOptions};
use kv_store::{Outcome, Store};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tracing::debug;

use crate::NODES_COUNT;
use crate::layout::{Layout, nodes_of};
use crate::logged::LoggedCopies;
use crate::network::within;
use crate::requests::ECHO_BYTES;
use crate::scene::{Disturbance, Phase, Scene};
use crate::shards;
use crate::shards::bus::BusPort;
use crate::shards::owners::Owners;
use crate::system::{self, now};

/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// A leader holds other writes back for 20 ms, so some stalls spoil a round.
const STALL_TIME_MAX: Duration = Duration::from_millis(40);
/// A longer partition makes a hand-over refuse its requests, and a shorter one only delays them.
const PARTITION_TIMES_MAX: [Duration; 3] = [Duration::from_millis(300), Duration::from_secs(1), Duration::from_secs(8)];
/// How far the clocks of the second shard are ahead, with every second seed.
const CLOCKS_APART_MS: u64 = 600_000;

/// A client has one pipeline under way, of at most five large requests. A buffer grows by doubling.
const BUFFER_BYTES_MAX: usize = 2 * 5 * ECHO_BYTES;

pub(crate) struct World {
    /// One for each shard.
    clusters: Vec<Cluster<NoClients>>,
    scene: Arc<Scene>,
    pub(crate) is_drop_in: bool,
    pub(crate) logged: LoggedCopies,
    /// By shard and process.
    servers: BTreeMap<(usize, Process), Server>,
    /// The status of each shard's leader, until the next event of its cluster. It is slow to get.
    leaders: BTreeMap<usize, Option<ReplicaStatus>>,
    /// Runs the proxy and the clients.
    outside: Runtime,
    phase: Phase,
}

/// The program of a process.
struct Server {
    runtime: Runtime,
    server: SimulatedServer,
    replica: Replica<Store>,
    id: NodeId,
    /// Its place among the nodes of all shards.
    node: usize,
    /// How many checkpoints of other nodes it had installed at the last look.
    installed_count: u64,
}

impl World {
    pub(crate) fn clusters(seed: u64, settings: &Settings, layout: Layout) -> Vec<Cluster<NoClients>> {
        let mut settings = settings.clone();
        (settings.nodes, settings.clients, settings.noise) = (NODES_COUNT, 0, false);
        let cluster_of = |shard: usize| {
            let mut cluster = Cluster::calm(NoClients, seed + ((shard as u64) << 32), &settings, settings.versions);
            if layout.is_sharded() {
                let first = nodes_of(shard).start;
                cluster.set_addresses(|at| layout.client_address(first + at), |at| layout.peer_address(first + at));
                cluster.set_clocks(shard as u64 * (seed % 2) * CLOCKS_APART_MS, true);
            }
            cluster
        };
        (0..layout.shards_count()).map(cluster_of).collect()
    }

    /// `is_drop_in` stands for the options of `--drop-in` that concern failures.
    pub(crate) fn new(clusters: Vec<Cluster<NoClients>>, scene: Arc<Scene>, is_drop_in: bool) -> World {
        World {
            clusters,
            scene,
            is_drop_in,
            logged: LoggedCopies::default(),
            servers: BTreeMap::new(),
            leaders: BTreeMap::new(),
            outside: runtime(),
            phase: Phase::Setup,
        }
    }

    /// Takes all chance out of the times of messages, syncs and threads.
    pub(crate) fn fix_times(&mut self, delay: Duration, sync: Duration) {
        self.clusters.iter_mut().for_each(|cluster| cluster.fix_times(delay, sync));
        self.scene.network.is_instant.store(true, Relaxed);
    }

    /// Runs the clients until they are done.
    pub(crate) fn play<T: Send + 'static>(&mut self, clients: impl Future<Output = T> + Send + 'static) -> T {
        let Settings { faults_for, calm_within, .. } = self.scene.settings;
        let playing = self.outside.spawn(clients);
        while !playing.is_finished() {
            self.step();
            assert!(!crate::has_panicked(), "a task has panicked");
            assert!(now() < faults_for + calm_within, "the run does not end\nit is in the phase {:?}", self.phase);
        }
        playing.now_or_never().expect("it is finished").expect("it has not panicked")
    }

    /// The memory that the buffers of clients take on all nodes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.servers.values().map(|server| server.server.buffered_bytes()).sum()
    }

    /// How far the time of any cluster may be ahead.
    pub(crate) fn time_tolerance(&self) -> Duration {
        self.clusters.iter().map(Cluster::time_tolerance).max().expect("there is a cluster")
    }

    /// Lets each cluster converge, and checks its last state.
    pub(crate) fn finish(&mut self) {
        for cluster in &mut self.clusters {
            cluster.finish();
        }
        if self.scene.layout.is_sharded() {
            self.scene.owners.borrow().check_keys(&self.clusters);
        }
    }

    /// Advances to the next event, and lets every program react.
    fn step(&mut self) {
        let tick = TICK * (now().as_millis() as u32 + 1);
        let planned = self.scene.planned.lock().keys().next().copied();
        let next = [planned, self.scene.network.next_at()].into_iter().flatten().fold(tick, Duration::min).max(now());
        let clusters = self.clusters.iter_mut().enumerate();
        let (shard, first) = clusters.min_by_key(|(_, cluster)| cluster.next_at()).expect("there is a cluster");
        let is_of_cluster = first.next_at() <= next;
        system::set_time(first.next_at().min(next));
        if is_of_cluster {
            first.step();
            self.leaders.remove(&shard);
        }
        self.clusters.iter_mut().for_each(|cluster| cluster.idle_until(now()));
        if !is_of_cluster {
            self.scene.network.deliver();
            self.follow_phase();
            self.disturb();
        }

        self.follow_processes();
        // The event of one cluster has no effect on the servers of another.
        for shard in if is_of_cluster { shard..shard + 1 } else { 0..self.clusters.len() } {
            self.note_lapses(shard);
            self.run_servers(shard);
        }
        run_until_idle(&self.outside);
        self.check_memory();
    }

    fn run_servers(&mut self, shard: usize) {
        let cluster = &mut self.clusters[shard];
        for (&(_, process), server) in self.servers.iter_mut().filter(|((of, _), _)| *of == shard) {
            if cluster.pause_left(process) != Some(Duration::ZERO) {
                continue;
            }
            let is_stalled = now() < *self.scene.executors_stalled_until.lock();
            cluster.run_program(process, || server.run(&self.scene, is_stalled));

            match self.scene.layout {
                Layout::Unsharded => self.logged.follow(&server.replica),
                // Each move puts the large value into a log, so its copies prove nothing here.
                Layout::Sharded => Owners::follow(&self.scene.owners, shard, &server.replica),
            }
        }
    }

    /// A check at the end alone would miss each peak, and all that a restart has cleared.
    fn check_memory(&self) {
        for (process, server) in &self.servers {
            for (bytes, is_connected) in server.server.buffers() {
                assert!(is_connected, "the buffer of a client that has left still counts\n{process:?}: {bytes} bytes");
                assert!(bytes <= BUFFER_BYTES_MAX, "a buffer outgrows its pipeline\n{process:?}: {bytes} bytes");
                self.scene.count("buffer_checks");
            }
        }

        let bytes = self.scene.proxy.buffered_bytes();
        let bytes_max = self.scene.relays_count.load(Relaxed) as usize * BUFFER_BYTES_MAX;
        assert!(bytes <= bytes_max, "the proxy's buffers outgrow its clients\n{bytes} bytes, of at most {bytes_max}");
    }

    fn follow_phase(&mut self) {
        if std::mem::replace(&mut self.phase, self.scene.phase()) != self.phase {
            debug!(phase = ?self.phase);
            self.leaders.clear();
            match self.phase {
                Phase::Faults => self.clusters.iter_mut().for_each(Cluster::resume_faults),
                Phase::Calm => self.clusters.iter_mut().for_each(Cluster::end_faults),
                Phase::Setup | Phase::Read => {}
            }
        }
    }

    fn disturb(&mut self) {
        let due = self.scene.planned.lock().first_entry().filter(|first| *first.key() <= now()).map(|due| due.remove());
        let Settings { noise, only, without, .. } = &self.scene.settings;
        let is_allowed = |disturbance: &Disturbance| match disturbance {
            Disturbance::AtLeader(fault) | Disturbance::AtNode(_, fault) => {
                (only.is_empty() || only.contains(fault)) && !without.contains(fault)
            }
            Disturbance::Upgrade => true,
            _ => *noise,
        };
        let Some(disturbance) = due.filter(is_allowed).filter(|_| self.phase <= Phase::Faults) else { return };
        debug!(?disturbance);
        self.leaders.clear();

        let mut links = self.scene.links.lock();
        links.retain(|link| link.is_connected());
        match disturbance {
            Disturbance::CutLinks => links.iter().filter(|_| fastrand::bool()).for_each(|link| link.cut()),
            Disturbance::CutNewestLink => links.last().into_iter().for_each(|link| link.cut()),
            Disturbance::StallExecutors => self.scene.stall_executors(within(STALL_TIME_MAX)),
            Disturbance::CutBus => self.scene.bus.cut(),
            Disturbance::PartitionShards => {
                self.scene.bus.partition(within(fastrand::choice(PARTITION_TIMES_MAX).expect("there are times")));
            }
            Disturbance::Upgrade => self.clusters.iter_mut().for_each(Cluster::upgrade),
            Disturbance::AtLeader(fault) => {
                let cluster = &mut self.clusters[self.scene.layout.any_shard()];
                let leader = cluster.processes().find(|process| cluster.is_leader(*process));
                if let Some(leader) = leader {
                    cluster.inject(leader, fault);
                }
            }
            Disturbance::AtNode(node, fault) => {
                let cluster = &mut self.clusters[node / NODES_COUNT];
                let process = cluster.processes().find(|process| process.node() == node % NODES_COUNT);
                cluster.inject(process.expect("the node runs"), fault);
            }
        }
    }

    /// Ends the servers of the processes that have ended, and starts those of new ones.
    fn follow_processes(&mut self) {
        let has_ended = |&(shard, process): &(usize, Process)| self.clusters[shard].pause_left(process).is_none();
        for (_, server) in self.servers.extract_if(.., |process, _| has_ended(process)) {
            self.scene.network.set_listening(server.node, false);
            self.scene.count("restarts");
        }

        let clusters = self.clusters.iter().enumerate();
        let running = clusters.flat_map(|(shard, cluster)| cluster.processes().map(move |process| (shard, process)));
        let new: Vec<_> = running.filter(|process| !self.servers.contains_key(process)).collect();
        for (shard, process) in new {
            let server = self.start(shard, process);
            self.scene.lapses.lock()[server.node].forgot_at = now();
            self.scene.network.set_listening(server.node, true);
            self.servers.insert((shard, process), server);
        }
    }

    fn note_lapses(&mut self, shard: usize) {
        let cluster = &self.clusters[shard];
        let leaders = self.servers.iter().filter(|((of, process), _)| *of == shard && cluster.is_leader(*process));
        let leader = leaders.map(|(_, server)| &server.replica).max_by_key(|replica| replica.summary().term);
        let status = self.leaders.entry(shard).or_insert_with(|| leader.map(Replica::status));

        for node in nodes_of(shard) {
            let lapses = &mut self.scene.lapses.lock()[node];
            let Some(server) = self.servers.values_mut().find(|server| server.node == node) else {
                lapses.forgot_at = now();
                continue;
            };
            let installed_count = server.replica.stats().checkpoints_installed;
            if std::mem::replace(&mut server.installed_count, installed_count) != installed_count {
                lapses.forgot_at = now();
            }

            if let Some(leader) = status.as_ref().filter(|leader| leader.me.id != server.id)
                && !leader.peers.iter().any(|peer| peer.id == server.id && peer.connected)
            {
                lapses.unreachable_at = now();
            }
        }
    }

    /// Starts a server with the timeouts of `kv-node serve`.
    fn start(&mut self, shard: usize, process: Process) -> Server {
        let cluster = &mut self.clusters[shard];
        let layout = self.scene.layout;
        let node = nodes_of(shard).start + process.node();
        let runtime = runtime();
        let context = runtime.enter();
        let replica = cluster.replica(process, |config| {
            config.write_timeout = Duration::from_secs(4);
            config.read_timeout = config.write_timeout;
            config.hopeless_timeout = Duration::from_millis(500);
            if self.scene.keeps_few_outcomes {
                *config.notes_bytes_max_mut() = 1 << 10;
            }
        });

        let about = About {
            client_address: layout.client_address(node),
            peer_address: layout.peer_address(node),
            dir: replica.dir().into(),
        };
        let mut options = NodeOptions::default();
        options.parks_pops = self.is_drop_in;
        options.disconnects_when_unavailable = self.is_drop_in;
        if layout.is_sharded() {
            options.set_shard(Some(shards::options(shard)));
        }
        let server = cluster.run_program(process, || SimulatedServer::start(replica.clone(), about, options));
        if layout.is_sharded() {
            server.serve_shard(BusPort::listen(&self.scene, node));
        }
        drop(context);
        Server { runtime, server, id: replica.status().me.id, node, replica, installed_count: 0 }
    }
}

impl Server {
    fn run(&mut self, scene: &Scene, is_executor_stalled: bool) {
        let node = self.node;
        let _context = self.runtime.enter();
        for (stream, opened_at) in scene.network.accept(node) {
            self.server.accept(Box::new(stream), opened_at);
        }
        if !is_executor_stalled {
            self.server.run_executor();
        }
        run_until_idle(&self.runtime);
        // Otherwise its thread wakes up only with the next event.
        if scene.network.is_instant.load(Relaxed) && !is_executor_stalled {
            self.server.run_executor();
            run_until_idle(&self.runtime);
        }

        let is_hindered = self.replica.health().obstacle().is_some_and(|obstacle| obstacle != Obstacle::CatchingUp);
        if is_hindered || self.replica.summary().leader.is_none() {
            scene.leaderless_at.lock()[node] = now();
        }
        if self.replica.summary().role != Role::Leader {
            scene.followed_at.lock()[node] = now();
        }
    }
}

fn runtime() -> Runtime {
    // The runtime returns to its caller after so many tasks, even if more are ready.
    Builder::new_current_thread().enable_time().event_interval(10_000).build().expect("it needs no resources")
}

/// Runs the tasks that are ready, then fires the timers, and runs the tasks that these wake.
fn run_until_idle(runtime: &Runtime) {
    runtime.block_on(async {
        yield_now().await;
        yield_now().await;
    });
}

/// The cluster's own clients would bypass the servers, so it has none.
pub(crate) struct NoClients;

impl Workload for NoClients {
    type Machine = Store;
    type Model = NoClients;

    fn next(&mut self, _: &mut Random) -> Request<()> {
        unreachable!("there are no clients")
    }

    fn outcome(_: Outcome) {}

    fn look(_: &Store, _: u64, (): &()) {}

    fn last_read(_: u64) {}
}

impl Model for NoClients {
    type Input = ();
    type Output = ();
    type State = ();

    fn apply((): &(), (): &()) -> ((), ()) {
        ((), ())
    }
}
