//! Simulates a cluster of complete nodes on one thread, from one seed, with faults of all kinds.
//!
//! ```text
//!   clients --> node: sessions, core, applier,   --> messages --> network      --> other nodes
//!               log writer, checkpoints                           loses, delays
//!                 `--> kv-wal --> simulated disk                  and duplicates
//! ```
//!
//! The nodes run the driver's own code, with the real log on a simulated disk. Threads, sockets and
//! clocks are replaced by a queue of events. Each event has a time, and the earliest one is next.
//! All random choices come from the seed, so a seed gives the same run each time.
//!
//! 1. *Faults*: every kind of [`Fault`] happens at random, while clients send operations.
//! 2. *Calm*: the faults end. The cluster must converge and answer every client, within a bound of
//!    simulated time.
//! 3. *Judgement*: every object is read once more, and the history of the clients must be
//!    linearizable.
//!
//! Some checks run all the time: the core's invariants hold, a term has one leader, committed
//! entries are on the disks of a majority, states with the same applied index have the same hash,
//! no node is told that its state is wrong, no TTL ends early, all nodes deliver the same messages,
//! and no leader is elected during the lease of another, or because of resets alone. A failed check
//! panics.

mod bootstrap;
mod clients;
pub(crate) mod cluster;
mod commitment;
mod disk;
mod event;
mod failover;
mod faults;
#[cfg(feature = "store")]
mod feeds;
mod host;
mod leases;
pub(crate) mod log;
mod neighbors;
mod network;
mod node;
mod programs;
mod random;
mod report;
#[cfg(all(test, feature = "store"))]
mod scenarios;
mod scripts;
mod settings;
mod shrink;
mod time;
mod trace;
mod workload;
mod wrong_state;

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use tracing::debug;

use self::clients::{Client, Objects};
use self::event::Event;
use self::leases::Leases;
use self::network::Network;
use self::node::{Clock, Machine};
use self::time::Clocks;
use crate::driver::peers::connection::PeerEvent;
use crate::driver::start::simulated::SimNode;
use crate::driver::threads::message_of;
use crate::levels::LEVEL_MAX;
use crate::raft::{Options, Raft, Role};
use crate::types::{Index, Member, NodeId, Term};
use crate::{StartError, StateMachine, planted};

pub use self::cluster::{Cluster, Process, Submitted};
pub use self::random::Random;
pub use self::report::{Fault, Report};
pub use self::settings::Settings;
pub use self::shrink::{Finding, shrink};
pub use self::time::CLOCK_BEGIN_MS;
pub use self::trace::{run_traced, traced};
pub use self::workload::{Request, Workload};

/// The time in which events are counted, to detect a node that spins.
const WINDOW: Duration = Duration::from_millis(1);
/// With more events in a window, a node spins.
const WINDOW_EVENTS: u64 = 20_000;

/// The shortest time from an election, a transfer or a bootstrap to the fault that targets it. The
/// longest is some thousand times as long. So the work that the node has begun has reached no other
/// node, some of them, or nearly all.
const TARGETED_DELAY_MIN: Duration = Duration::from_micros(50);

/// The longest time from one step of scrubbing to the next, of a random node.
const SCRUB_WITHIN: Duration = Duration::from_millis(300);

/// Faults that separate a leader from the others just after its election, or during a transfer of
/// leadership, while its work is incomplete.
const FAULTS_OF_LEADER: &[Fault] =
    &[Fault::Isolation, Fault::OneWayCut, Fault::Pause, Fault::Kill, Fault::PowerLoss, Fault::HungDisk];

/// Simulates a cluster from one seed.
///
/// # Panics
///
/// If a check fails. The message says which, and lists the faults that led to it.
pub fn run<W: Workload>(workload: W, seed: u64, settings: &Settings) -> Report {
    let mut simulation = Simulation::new(workload, seed, settings.clone()).expect("a temporary directory can be used");
    let run = catch_unwind(AssertUnwindSafe(|| {
        simulation.run_faults();
        simulation.wait_for_convergence();
        simulation.check_histories();
    }));
    if let Err(panic) = run {
        resume_unwind(Box::new(format!("{}\n{}", message_of(&*panic), simulation.timeline())));
    }
    simulation.report
}

struct Simulation<W: Workload> {
    workload: W,
    settings: Settings,
    options: Options,
    random: Random,
    /// For scrubbing alone, so that it changes no other choice.
    scrub_random: Random,
    now: Duration,
    /// The longest time between two checkpoints. Each is of a random node.
    checkpoint_every: Duration,
    /// By time. Events of the same time have the order in which they were planned.
    events: BTreeMap<(Duration, u64), Event>,
    /// The number of events planned so far. It orders events of the same time.
    planned: u64,
    machines: Vec<Machine<W::Machine>>,
    network: Network,
    clocks: Clocks,
    leases: Leases,
    chain: Option<scripts::Chain>,
    #[cfg(feature = "store")]
    feeds: feeds::Feeds,
    clients: Vec<Client<W>>,
    objects: Objects<W>,
    is_calm: bool,
    /// Whether a fault targets each new leader. Some mistakes show only after several such faults
    /// in a row.
    targets_new_leaders: bool,
    leaders: BTreeMap<Term, Member>,
    /// Whether connections were reset while all nodes followed one leader, and none has exited
    /// since.
    has_reset_stable_cluster: bool,
    /// The highest commit index of any node so far.
    committed: Index,
    /// The last entry with a membership request.
    requested: Index,
    hashes: BTreeMap<Index, [u8; 32]>,
    report: Report,
    /// The faults so far, with their time and node.
    timeline: Vec<(Duration, Fault, usize)>,
    /// The start of the present window, and the number of events since; see [`WINDOW_EVENTS`].
    window: (Duration, u64),
    _scratch: TempDir,
}

impl<W: Workload> Simulation<W> {
    fn new(workload: W, seed: u64, settings: Settings) -> io::Result<Simulation<W>> {
        let scratch = disk::scratch()?;
        let mut random = Random::new(seed);
        let id = |node: usize| NodeId::new(node as u64 + 1);
        let home = |node: usize| -> PathBuf { scratch.path().join(format!("{}", node + 1)) };
        let machines = (0..settings.nodes).map(|node| Machine::new(id(node), home(node), &mut random)).collect();
        // In some runs elections are so frequent that messages outlive their terms. Some runs have
        // the longest lease that the drift of the clocks permits.
        let speedup = [1, 1, 1, 8][random.below(4) as usize];
        let times = Options::default();
        let options = Options {
            election_timeout_min: times.election_timeout_min / speedup,
            election_timeout_max: times.election_timeout_max / speedup,
            heartbeat_interval: times.heartbeat_interval / speedup,
            lease: random.once_in(3).then_some(times.election_timeout_min * 7 / 8 / speedup),
            short_lease: seed.is_multiple_of(2),
            // Small limits, so that full windows and reads of entries from the disk are common.
            inflight_messages_max: 4,
            message_bytes_max: [200, 1 << 10][random.below(2) as usize],
            tail_bytes_max: 4 << 10,
            uncommitted_bytes_max: 64 << 10,
            ..times
        };
        let targets_new_leaders = random.once_in(2);
        let mut simulation = Simulation {
            workload,
            options,
            checkpoint_every: Duration::from_millis([300, 2000, 2000][random.below(3) as usize]),
            random,
            scrub_random: Random::new(!seed),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            planned: 0,
            machines,
            network: Network::new(seed),
            clocks: Clocks::default(),
            leases: Leases::new(seed),
            chain: None,
            #[cfg(feature = "store")]
            feeds: feeds::Feeds::new(seed),
            clients: (0..settings.clients).map(|_| Client::default()).collect(),
            objects: Objects::default(),
            is_calm: false,
            targets_new_leaders,
            leaders: BTreeMap::new(),
            has_reset_stable_cluster: false,
            committed: Index::ZERO,
            requested: Index::ZERO,
            hashes: BTreeMap::new(),
            report: Report::new(seed),
            timeline: Vec::new(),
            window: (Duration::ZERO, 0),
            settings,
            _scratch: scratch,
        };
        for machine in &mut simulation.machines {
            machine.configure(&simulation.settings, seed);
            // Drift tests the leader's lease. Without it, TTLs can be checked to the millisecond.
            if simulation.options.lease.is_none() {
                machine.clock = Clock::EXACT;
            }
        }
        simulation.start_all();
        Ok(simulation)
    }

    /// Starts all nodes on empty disks, at once or one by one, and plans the first events. Half of
    /// the runs begin with some nodes of an older release.
    fn start_all(&mut self) {
        if self.random.once_in(2) {
            for machine in &mut self.machines {
                machine.is_former = self.random.below(2) == 1;
            }
        }
        let is_at_once = self.random.once_in(2);
        for node in 0..self.machines.len() {
            if is_at_once {
                self.start(node);
            } else {
                self.start_soon(node);
            }
        }
        for client in 0..self.clients.len() {
            self.plan_within(Duration::from_secs(1), Event::Client { client });
        }
        self.plan_within(Duration::from_secs(2), Event::Fault);
        self.plan_within(Duration::from_secs(2), Event::Checkpoint);
        self.plan_within(Duration::from_secs(2), Event::Noise);
        self.plan_wrong_state();
        self.plan(Duration::ZERO, Event::Lease);
        #[cfg(feature = "store")]
        self.plan(Duration::ZERO, Event::Publish);
        if self.settings.scrubs {
            self.plan(SCRUB_WITHIN, Event::Scrub);
        }
    }

    fn plan(&mut self, after: Duration, event: Event) {
        self.planned += 1;
        self.events.insert((self.now + after, self.planned), event);
    }

    fn plan_within(&mut self, bound: Duration, event: Event) {
        let after = self.duration_below(bound);
        self.plan(after, event);
    }

    fn duration_below(&mut self, bound: Duration) -> Duration {
        Duration::from_nanos(self.random.below(bound.as_nanos() as u64 + 1))
    }

    /// Phase 1: faults happen while clients send operations.
    fn run_faults(&mut self) {
        while self.now < self.settings.faults_for {
            self.step();
        }
    }

    /// Phase 2: ends the faults, and waits until the cluster has converged and has answered every
    /// client.
    fn wait_for_convergence(&mut self) {
        self.begin_calm();
        let (calm_at, until) = (self.now, self.now + self.settings.calm_within);
        let before: Vec<u64> = self.clients.iter().map(|client| client.done).collect();
        let goal = self.running().map(|node| node.core().committed()).max().unwrap_or(Index::ZERO);
        loop {
            self.step();
            let has_answered_all = self.clients.iter().zip(&before).all(|(client, before)| client.done > *before);
            if has_answered_all && self.has_converged(goal) && self.has_time_caught_up(until) {
                break;
            }
            assert!(self.now < until, "the cluster has not converged:\n{}", self.describe());
        }
        self.report.calm_after = self.report.calm_after.max(self.now - calm_at);
    }

    /// Whether all nodes run as voters at the newest feature level, follow one leader, have sound
    /// logs, and have applied all entries up to `goal`.
    fn has_converged(&self, goal: Index) -> bool {
        let cores = || self.running().map(SimNode::core);
        let leaders = cores().filter(|core| core.role() == Role::Leader).count();
        let leader = cores().find_map(|core| core.leader());
        let voters = |core: &Raft| core.configuration().voters().len();
        let is_settled = |core: &Raft| {
            let configuration = core.configuration();
            let levels = configuration.levels();
            let is_raised = levels.replication == LEVEL_MAX
                && (!self.settings.versions || levels.machine == <W::Machine as StateMachine>::LEVEL_MAX);
            is_raised && !configuration.is_joint() && voters(core) == self.machines.len()
        };
        let is_sound = |core: &Raft| !core.is_damaged() && !core.is_disk_full();
        let is_applied = self.running().all(|node| node.applied() >= goal);
        let are_all_ready =
            is_applied && cores().all(|core| core.leader() == leader && is_settled(core) && is_sound(core));
        let are_states_right = self.machines.iter().all(|machine| !machine.state.is_wrong);
        cores().count() == self.machines.len() && leaders == 1 && are_all_ready && are_states_right
    }

    fn step(&mut self) {
        let ((at, _), event) = self.events.pop_first().expect("every client has a planned event");
        self.check_progress(at);
        self.now = at;
        trace::set_context(at, None);
        self.report.simulated = at;
        match event {
            Event::Turn { node, life } => {
                if self.is_current(node, life) && self.machines[node].turn_at == Some(at) && !self.postpone(node) {
                    self.machines[node].turn_at = None;
                    self.run_turns(node);
                }
            }
            Event::Disk { node, life } => self.use_disk(node, life),
            Event::Arrive { node, life, event } => self.arrive(node, life, *event),
            Event::Start { node } => self.start(node),
            Event::Client { client } => self.send_next(client),
            Event::ScriptStep { client, operation } => self.script_step(client, operation),
            Event::Noise => self.submit_noise(),
            Event::Lease => self.send_lease(),
            #[cfg(feature = "store")]
            Event::Publish => self.publish(),
            Event::GiveUp { client, operation } => self.give_up(client, operation),
            Event::Fault => self.fault(),
            Event::WrongState => self.attempt_wrong_state(),
            Event::TargetedFault { node, faults } => self.targeted_fault(node, faults),
            Event::Greet { node, life } => self.greet_all(node, life),
            Event::ReceiveRecord { from, node, life, record } => self.receive_record(from, node, life, &record),
            Event::Heal { from, to } => self.heal(from, to),
            Event::Checkpoint => self.checkpoint(),
            Event::Scrub => self.scrub(),
            Event::RestoreVoters => self.restore_voters(),
        }
    }

    /// Fails if a node spins: it would keep a processor busy without doing anything.
    fn check_progress(&mut self, at: Duration) {
        let is_later = at >= self.window.0 + WINDOW;
        self.window = if is_later { (at, 0) } else { (self.window.0, self.window.1 + 1) };
        assert!(self.window.1 < WINDOW_EVENTS, "a node spins:\n{}", self.describe());
    }

    fn is_current(&self, node: usize, life: u64) -> bool {
        let machine = &self.machines[node];
        machine.life == life && machine.node.is_some()
    }

    /// Plans the turn for the end of the pause, if the machine is paused. Returns whether it is.
    fn postpone(&mut self, node: usize) -> bool {
        let (until, life) = (self.machines[node].paused_until, self.machines[node].life);
        if until <= self.now {
            return false;
        }
        self.machines[node].turn_at = Some(until);
        let after = until - self.now;
        self.plan(after, Event::Turn { node, life });
        true
    }

    fn arrive(&mut self, node: usize, life: u64, event: PeerEvent) {
        if let PeerEvent::Disconnected { peer } = event
            && let Some(empty) = &mut self.machines[node].empty
        {
            empty.bootstrap.forget(peer.id);
        } else if self.is_current(node, life)
            && let Some(running) = &self.machines[node].node
        {
            trace::arrival(self.now, node, &event);
            running.deliver(event);
            if self.machines[node].paused_until <= self.now && !self.arrives_message(node, life) {
                self.run_turns(node);
            }
        }
    }

    /// Whether the next event is a message for this process, at this time. Such messages share a
    /// turn, like those of one read from a socket.
    fn arrives_message(&self, node: usize, life: u64) -> bool {
        self.events.first_key_value().is_some_and(|((at, _), next)| match next {
            Event::Arrive { node: to, life: to_life, event } => {
                (*at, *to, *to_life) == (self.now, node, life) && matches!(**event, PeerEvent::Message { .. })
            }
            _ => false,
        })
    }

    fn use_disk(&mut self, node: usize, life: u64) {
        if !self.is_current(node, life) {
            return;
        }
        let machine = &mut self.machines[node];
        let waits_until = machine.disk_hangs_until.max(machine.paused_until);
        if waits_until > self.now {
            let after = waits_until - self.now;
            return self.plan(after, Event::Disk { node, life });
        }
        machine.disk_at = None;
        machine.set_full(machine.full_until > self.now);
        let Some(running) = &mut machine.node else { return };
        match running.use_disk() {
            Ok(()) => self.run_turns(node),
            Err(error) => self.restart_after_error(node, &error.to_string()),
        }
    }

    /// Runs a node's event loop until its queues are empty. Then sends its messages, and plans its
    /// next disk access and its next timer.
    fn run_turns(&mut self, node: usize) {
        let (now, wall_clock) = (self.now, self.wall_clock(node));
        trace::set_context(now, Some(node));
        let machine = &mut self.machines[node];
        let local_now = machine.clock.local(now);
        machine.host.set_clocks(local_now, wall_clock);
        planted::set_running_node(wall_clock.as_millis() as u64);
        let Some(running) = &mut machine.node else { return };
        loop {
            if let ControlFlow::Break(reason) = running.turn(local_now) {
                return self.restart_after_error(node, &reason);
            }
            let has_more = machine.host.run_blocking_work();
            if !has_more && running.deadline() != Some(Duration::ZERO) {
                break;
            }
        }
        let (messages, me, life) = (running.take_messages(), running.me(), machine.life);
        let (wants_disk, dialed) = (running.wants_disk(), running.take_dialed());
        let deadline = running.deadline().map(|at| machine.clock.global(at));
        for (to, message) in messages {
            self.transmit(node, me, to, message);
        }
        for peer in dialed {
            self.connect(node, peer.get() as usize - 1);
        }
        if wants_disk && self.machines[node].disk_at.is_none() {
            let after = self.disk_latency() + self.machines[node].sync_delay;
            self.machines[node].disk_at = Some(now + after);
            self.plan(after, Event::Disk { node, life });
        }
        let is_new = |at: &Duration| self.machines[node].turn_at.is_none_or(|planned| planned > *at || planned <= now);
        if let Some(at) = deadline.map(|at| at.max(now + Duration::from_nanos(1))).filter(is_new) {
            self.machines[node].turn_at = Some(at);
            self.plan(at - now, Event::Turn { node, life });
        }
        self.trace_state(node);
        self.check(node);
        self.answer_clients(node);
    }

    /// The checks after each turn of a node.
    fn check(&mut self, node: usize) {
        self.check_commitment(node);
        self.check_stamps(node);
        let machine = &mut self.machines[node];
        let Some(running) = &machine.node else { return };
        let core = running.core();
        core.invariants();
        machine.last_durable = core.id_at(core.durable());
        let is_told = running.is_diverged();
        assert!(!is_told || machine.state.has_been(), "node {} was told that its state is wrong", machine.id);
        assert_eq!(running.left_out(), 0, "commands of node {} were executed out of order", machine.id);
        let mut is_new = false;
        if core.role() == Role::Leader {
            is_new = !self.leaders.contains_key(&core.term());
            let leader = *self.leaders.entry(core.term()).or_insert(core.me());
            assert_eq!(leader, core.me(), "election safety: two leaders of term {}", core.term());
        }
        // An index is compared once: the state changes only with the applied index.
        if running.applied() > machine.compared {
            let (applied, hash) = running.state();
            machine.compared = applied;
            if !machine.state.may_differ(applied) {
                let expected = *self.hashes.entry(applied).or_insert(hash);
                assert_eq!(expected, hash, "node {} has a different state at entry {applied}", machine.id);
            }
        }
        let has_reached = |index: Index| core.durable() >= index && !core.is_damaged() && running.is_settled_voter();
        if machine.must_reach.is_some_and(has_reached) && machine.is_sound() {
            machine.must_reach = None;
        }
        self.watch_wrong_state(node);
        self.check_leases(node);
        #[cfg(feature = "store")]
        self.check_feed(node);
        if is_new {
            self.check_election(node);
            self.deliver_outdated(node);
        }
        if is_new && self.targets_new_leaders {
            let after = TARGETED_DELAY_MIN * 2u32.pow(self.random.below(11) as u32);
            self.plan(after, Event::TargetedFault { node, faults: FAULTS_OF_LEADER });
        }
    }

    /// The node has stopped because of an error: a supervisor would start its process again.
    fn restart_after_error(&mut self, node: usize, reason: &str) {
        trace::set_context(self.now, Some(node));
        debug!(reason, "the process has stopped");
        self.report.ended += 1;
        self.kill(node);
        self.start_soon(node);
    }

    fn kill(&mut self, node: usize) {
        // After a failed sync, the kernel may drop the dirty pages.
        let is_evicted = self.random.once_in(2);
        self.machines[node].kill(is_evicted).expect("the directory can be used");
        self.after_exit(node);
    }

    /// Ends the connections of a process that has ended, and its clients' operations.
    fn after_exit(&mut self, node: usize) {
        self.has_reset_stable_cluster = false;
        self.answer_clients(node);
        self.disconnect_all(node);
    }

    fn start_soon(&mut self, node: usize) {
        self.plan_within(Duration::from_secs(2), Event::Start { node });
    }

    fn start(&mut self, node: usize) {
        if self.machines[node].is_up() {
            return;
        }
        let peers = self.machines.iter().map(|machine| (machine.id, machine.peer_address.clone())).collect();
        let full = self.machines[node].full_until > self.now;
        self.machines[node].set_full(full);
        trace::set_context(self.now, Some(node));
        let factory = self.workload.factory(self.machines[node].machine_level_max());
        match self.machines[node].start(peers, &self.options, self.now, factory) {
            Ok(true) if self.machines[node].empty.is_some() => {
                let life = self.machines[node].life;
                self.plan_within(Duration::from_millis(1), Event::Greet { node, life });
            }
            Ok(true) => {
                self.check_last_durable(node);
                self.connect_all(node);
                self.run_turns(node);
            }
            Ok(false) => {
                self.report.given_up += 1;
                self.replace_disk(node);
            }
            Err(StartError::Newer { .. }) => {
                self.machines[node].is_former = false;
                self.start_soon(node);
            }
            // The disk is full, or a sync has failed.
            Err(error) => {
                debug!(%error, "the node has not started");
                self.report.not_started += 1;
                assert!(self.report.not_started < 1000, "node {} does not start: {error}", node + 1);
                self.start_soon(node);
            }
        }
    }

    fn checkpoint(&mut self) {
        let node = self.random.below(self.machines.len() as u64) as usize;
        if let Some(running) = &mut self.machines[node].node {
            self.report.reused_bytes += running.take_reused_bytes();
            // If a checkpoint fails, a later event tries again.
            self.report.checkpoints += u64::from(running.checkpoint().is_ok());
            self.run_turns(node);
        }
        self.plan_within(self.checkpoint_every, Event::Checkpoint);
    }

    /// Lists the faults of the run, one per line, and the state of each node at its end.
    fn timeline(&self) -> String {
        let line = |(at, fault, node): &(Duration, Fault, usize)| {
            format!("{:>9.3} s  node {}  {fault:?}\n", at.as_secs_f64(), node + 1)
        };
        let lines: String = self.timeline.iter().map(line).collect();
        format!("{lines}{:>9.3} s  the end:\n{}", self.now.as_secs_f64(), self.describe())
    }

    fn describe(&self) -> String {
        self.machines.iter().map(Machine::describe).collect::<Vec<_>>().join("\n")
    }
}
