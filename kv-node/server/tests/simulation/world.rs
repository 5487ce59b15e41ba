//! Runs the cluster, the servers on its nodes, the proxy and the clients, one event at a time.
//!
//! Each process has a runtime of its own. So a kill drops all of its tasks at once, and a pause
//! stops them while its timers expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use kv_repl::health::Obstacle;
use kv_repl::testing::linearizability::Model;
use kv_repl::testing::sim::{Cluster, Process, Random, Request, Settings, Workload};
use kv_repl::unstable::{ReplicaConfigExt, ReplicaExt};
use kv_repl::{NodeId, Replica, Role};
use kv_server::unstable::simulated::SimulatedServer;
use kv_server::{About, NodeOptions};
use kv_store::{Outcome, Store};
use tokio::runtime::{Builder, Runtime};
use tokio::task::yield_now;
use tracing::debug;

use crate::NODES_COUNT;
use crate::logged::LoggedCopies;
use crate::network::within;
use crate::requests::ECHO_BYTES;
use crate::scene::{Disturbance, Phase, Scene};
use crate::system::{self, now};

/// The resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// A leader holds other writes back for 20 ms, so some stalls spoil a round.
const STALL_TIME_MAX: Duration = Duration::from_millis(40);

/// A client has one pipeline under way, of at most five large requests. A buffer grows by doubling.
const BUFFER_BYTES_MAX: usize = 2 * 5 * ECHO_BYTES;

pub(crate) struct World {
    pub(crate) cluster: Cluster<NoClients>,
    scene: Arc<Scene>,
    pub(crate) is_drop_in: bool,
    pub(crate) logged: LoggedCopies,
    servers: BTreeMap<Process, Server>,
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
    /// How many checkpoints of other nodes it had installed at the last look.
    installed_count: u64,
}

impl World {
    pub(crate) fn cluster(seed: u64, settings: &Settings) -> Cluster<NoClients> {
        let mut settings = settings.clone();
        (settings.nodes, settings.clients, settings.noise) = (NODES_COUNT, 0, false);
        Cluster::calm(NoClients, seed, &settings, settings.versions)
    }

    /// `is_drop_in` stands for the options of `--drop-in` that concern failures.
    pub(crate) fn new(cluster: Cluster<NoClients>, scene: Arc<Scene>, is_drop_in: bool) -> World {
        World {
            cluster,
            scene,
            is_drop_in,
            logged: LoggedCopies::default(),
            servers: BTreeMap::new(),
            outside: runtime(),
            phase: Phase::Setup,
        }
    }

    /// Takes all chance out of the times of messages, syncs and threads.
    pub(crate) fn fix_times(&mut self, delay: Duration, sync: Duration) {
        self.cluster.fix_times(delay, sync);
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

    /// Advances to the next event, and lets every program react.
    fn step(&mut self) {
        let tick = TICK * (now().as_millis() as u32 + 1);
        let planned = self.scene.planned.lock().keys().next().copied();
        let next = [planned, self.scene.network.next_at()].into_iter().flatten().fold(tick, Duration::min).max(now());
        if self.cluster.next_at() <= next {
            system::set_time(self.cluster.next_at());
            self.cluster.step();
        } else {
            system::set_time(next);
            self.cluster.idle_until(next);
            self.scene.network.deliver();
            self.follow_phase();
            self.disturb();
        }

        self.follow_processes();
        self.note_lapses();
        for (process, server) in &mut self.servers {
            if self.cluster.pause_left(*process) == Some(Duration::ZERO) {
                let is_stalled = now() < *self.scene.executors_stalled_until.lock();
                self.cluster.run_program(*process, || server.run(process.node(), &self.scene, is_stalled));
                self.logged.follow(&server.replica);
            }
        }
        run_until_idle(&self.outside);
        self.check_memory();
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
            match self.phase {
                Phase::Faults => self.cluster.resume_faults(),
                Phase::Calm => self.cluster.end_faults(),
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

        let mut links = self.scene.links.lock();
        links.retain(|link| link.is_connected());
        match disturbance {
            Disturbance::CutLinks => links.iter().filter(|_| fastrand::bool()).for_each(|link| link.cut()),
            Disturbance::CutNewestLink => links.last().into_iter().for_each(|link| link.cut()),
            Disturbance::StallExecutors => self.scene.stall_executors(within(STALL_TIME_MAX)),
            Disturbance::Upgrade => self.cluster.upgrade(),
            Disturbance::AtLeader(fault) => {
                let leader = self.cluster.processes().find(|process| self.cluster.is_leader(*process));
                if let Some(leader) = leader {
                    self.cluster.inject(leader, fault);
                }
            }
            Disturbance::AtNode(node, fault) => {
                let process = self.cluster.processes().find(|process| process.node() == node);
                self.cluster.inject(process.expect("the node runs"), fault);
            }
        }
    }

    /// Ends the servers of the processes that have ended, and starts those of new ones.
    fn follow_processes(&mut self) {
        for (process, _) in self.servers.extract_if(.., |process, _| self.cluster.pause_left(*process).is_none()) {
            self.scene.network.set_listening(process.node(), false);
            self.scene.count("restarts");
        }

        let new: Vec<Process> =
            self.cluster.processes().filter(|process| !self.servers.contains_key(process)).collect();
        for process in new {
            let server = self.start(process);
            self.servers.insert(process, server);
            self.scene.lapses.lock()[process.node()].forgot_at = now();
            self.scene.network.set_listening(process.node(), true);
        }
    }

    fn note_lapses(&mut self) {
        let leaders = self.servers.iter().filter(|(process, _)| self.cluster.is_leader(**process));
        let leader = leaders.map(|(_, server)| &server.replica).max_by_key(|replica| replica.summary().term);
        let status = leader.map(Replica::status);

        for (node, lapses) in self.scene.lapses.lock().iter_mut().enumerate() {
            let Some((_, server)) = self.servers.iter_mut().find(|(process, _)| process.node() == node) else {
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
    fn start(&mut self, process: Process) -> Server {
        let runtime = runtime();
        let context = runtime.enter();
        let replica = self.cluster.replica(process, |config| {
            config.write_timeout = Duration::from_secs(4);
            config.read_timeout = config.write_timeout;
            config.hopeless_timeout = Duration::from_millis(500);
            if self.scene.keeps_few_outcomes {
                *config.notes_bytes_max_mut() = 1 << 10;
            }
        });

        let address = process.node().to_string();
        let about = About { client_address: address.clone(), peer_address: address, dir: replica.dir().into() };
        let mut options = NodeOptions::default();
        options.parks_pops = self.is_drop_in;
        options.disconnects_when_unavailable = self.is_drop_in;
        let server = self.cluster.run_program(process, || SimulatedServer::start(replica.clone(), about, options));
        drop(context);
        Server { runtime, server, id: replica.status().me.id, replica, installed_count: 0 }
    }
}

impl Server {
    fn run(&mut self, node: usize, scene: &Scene, is_executor_stalled: bool) {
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
