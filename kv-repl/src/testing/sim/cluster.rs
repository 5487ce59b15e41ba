//! A simulated cluster whose caller advances the time, and runs a program on its nodes.

use std::time::Duration;

use bytes::Bytes;

use super::node::Clock;
use super::{Event, Fault, Report, Settings, Simulation, Workload, trace};
use crate::StateMachine;
use crate::driver::reads::Consistency;
use crate::driver::shared::Answer;
use crate::driver::start::simulated::{PendingWrite, SimNode, WriteResult};
use crate::raft::Role;

/// The cluster of [`run`](super::run), with the same faults, clients and checks, one event at a
/// time. So several clusters can share one simulated time.
///
/// Only [`step`](Self::step), [`inject`](Self::inject), [`end_faults`](Self::end_faults) and
/// [`finish`](Self::finish) run nodes. They panic if a check fails. A method that takes a
/// [`Process`] panics if that has ended, except [`pause_left`](Self::pause_left).
///
/// ```
/// use std::time::Duration;
///
/// use kv_repl::testing::sim::{Cluster, Report, Settings, Workload};
///
/// fn run_for_a_second(workload: impl Workload) -> Report {
///     let mut cluster = Cluster::new(workload, 7, &Settings::default());
///     while cluster.next_at() < Duration::from_secs(1) {
///         cluster.step();
///     }
///     cluster.finish()
/// }
/// ```
pub struct Cluster<W: Workload>(pub(super) Simulation<W>);

/// A node of a [`Cluster`], from one start until it exits. The order is by node, then by start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pub(super) node: usize,
    life: u64,
}

/// Commands that were [submitted](Cluster::submit) to a node.
pub struct Submitted<O>(PendingWrite<O>);

impl<W: Workload> Cluster<W> {
    /// Makes a cluster at time zero, whose nodes begin with the newest release. Faults happen until
    /// [`Cluster::end_faults`], whatever [`Settings::faults_for`] says.
    ///
    /// # Panics
    ///
    /// If no temporary directory can be made.
    pub fn new(workload: W, seed: u64, settings: &Settings) -> Cluster<W> {
        let mut simulation =
            Simulation::new(workload, seed, settings.clone()).expect("a temporary directory can be used");
        simulation.upgrade_all();
        Cluster(simulation)
    }

    /// Sets all wall clocks ahead, and makes the monotonic clocks exact unless they `may_drift`.
    /// Call it before the first step.
    pub fn set_clocks(&mut self, ahead_ms: u64, may_drift: bool) {
        self.0.clocks.ahead_ms = ahead_ms;
        if !may_drift {
            self.0.machines.iter_mut().for_each(|machine| machine.clock = Clock::EXACT);
        }
    }

    /// Sets the one wall clock that may be wrong, as [`Fault::ClockJump`] does at random.
    pub fn set_wrong_clock(&mut self, process: Process, ahead_ms: i64) {
        assert_eq!(*self.0.clocks.wrong.get_or_insert(process.node), process.node, "another clock is wrong");
        self.0.machines[process.node].clock_ahead_ms = ahead_ms;
    }

    /// How far the cluster's time may be ahead of the true time by now.
    pub fn time_tolerance(&self) -> Duration {
        self.0.time_tolerance()
    }

    /// The time of the next event.
    pub fn next_at(&self) -> Duration {
        self.0.events.keys().next().map_or(Duration::MAX, |(at, _)| *at)
    }

    /// Advances to the next event, and handles it.
    pub fn step(&mut self) {
        self.0.step();
    }

    /// Advances to a time that is not after the next event.
    pub fn idle_until(&mut self, now: Duration) {
        assert!((self.0.now..=self.next_at()).contains(&now), "time goes on from event to event");
        self.0.now = now;
        trace::set_context(now, None);
    }

    /// Injects a fault at a node, if the state of the cluster allows it. It does so even after
    /// [`Cluster::end_faults`].
    pub fn inject(&mut self, process: Process, fault: Fault) {
        assert!(self.0.is_current(process.node, process.life), "the process has ended");
        if self.takes_faults() {
            self.0.inject_and_count(fault, process.node);
        }
    }

    /// Whether faults can be injected. Not while a [wrong state](Fault::WrongState) is undetected:
    /// it could then reach a majority.
    pub fn takes_faults(&self) -> bool {
        !self.0.hides_wrong_state()
    }

    /// Executes a command on this node alone, as [`Fault::WrongState`] does with a random one.
    pub fn execute_alone(&mut self, process: Process, command: &Bytes) {
        assert!(self.0.is_current(process.node, process.life), "the process has ended");
        assert!(self.0.execute_alone(process.node, command), "the command has changed nothing");
    }

    /// Ends all faults, and begins to make all nodes voters again.
    pub fn end_faults(&mut self) {
        self.0.begin_calm();
    }

    /// Lets faults happen again, the first one at once.
    pub fn resume_faults(&mut self) {
        self.0.events.retain(|_, event| !matches!(event, Event::Fault | Event::RestoreVoters | Event::WrongState));
        self.0.is_calm = false;
        self.0.plan(Duration::ZERO, Event::Fault);
        self.0.plan_wrong_state();
    }

    /// Ends the faults, runs until the cluster has converged, and checks the history of the
    /// workload's clients.
    pub fn finish(&mut self) -> Report {
        self.0.wait_for_convergence();
        self.0.check_histories();
        self.0.report.clone()
    }

    /// Lists the faults so far, and the state of each node.
    pub fn timeline(&self) -> String {
        self.0.timeline()
    }

    /// The processes that run as nodes of the cluster, or are paused.
    pub fn processes(&self) -> impl Iterator<Item = Process> {
        let running = self.0.machines.iter().enumerate().filter(|(_, machine)| machine.node.is_some());
        running.map(|(node, machine)| Process { node, life: machine.life })
    }

    /// How long a process stays paused: zero if it runs, and `None` if it has ended.
    pub fn pause_left(&self, Process { node, life }: Process) -> Option<Duration> {
        self.0.is_current(node, life).then(|| self.0.machines[node].paused_until.saturating_sub(self.0.now))
    }

    /// Whether a node is the leader, or still believes so.
    pub fn is_leader(&self, process: Process) -> bool {
        self.node(process).core().role() == Role::Leader
    }

    /// As [`Replica::clock_ms`](crate::Replica::clock_ms).
    pub fn clock_ms(&self, process: Process) -> u64 {
        let monotonic = self.0.machines[process.node].clock.local(self.0.now);
        let known_ms = self.node(process).shared().time.at(monotonic);
        known_ms.unwrap_or_else(|| self.0.wall_clock(process.node).as_millis() as u64)
    }

    /// How far the cluster's clock on this node may be behind the true time, if the node knows.
    pub fn clock_lag_ms(&self, process: Process) -> Option<u64> {
        self.node(process).shared().time.lag_ms_at(self.0.machines[process.node].clock.local(self.0.now))
    }

    /// Reads the applied state of a node.
    pub fn local<T>(&self, process: Process, look: impl FnOnce(&W::Machine) -> T) -> T {
        self.node(process).look(look)
    }

    /// Waits until a node has applied every write that was confirmed before this call. Returns
    /// `false` if the node ends first. It has no timeout.
    pub fn barrier(&mut self, process: Process) -> impl Future<Output = bool> + use<W> {
        let ready = self.node(process).read(Consistency::Linearizable);
        self.plan_turn(process);
        async { ready.await.is_ok() }
    }

    /// As [`Marks::confirm`](crate::marks::Marks::confirm). It has no timeout, even if the
    /// node ends.
    pub fn confirm_state(&mut self, process: Process) -> impl Future<Output = bool> + use<W> {
        let confirmed = self.node(process).confirm_state();
        self.plan_turn(process);
        confirmed
    }

    /// As [`Health::is_diverged`](crate::health::Health::is_diverged).
    pub fn is_diverged(&self, process: Process) -> bool {
        self.node(process).is_diverged()
    }

    /// Submits commands that are executed in this order.
    pub fn submit(
        &mut self,
        process: Process,
        commands: Vec<Bytes>,
    ) -> Submitted<<W::Machine as StateMachine>::Outcome> {
        let write = self.node(process).submit_all(commands);
        self.plan_turn(process);
        Submitted(write)
    }

    pub(super) fn node(&self, Process { node, life }: Process) -> &SimNode<W::Machine> {
        let machine = &self.0.machines[node];
        machine.node.as_deref().filter(|_| machine.life == life).expect("the process runs")
    }

    pub(super) fn plan_turn(&mut self, Process { node, life }: Process) {
        if self.0.machines[node].turn_at.replace(self.0.now) != Some(self.0.now) {
            self.0.plan(Duration::ZERO, Event::Turn { node, life });
        }
    }
}

/// Follows the mutations of a simulated node. The returned function is the
/// [`take`](crate::unstable::Tail::take) of that tail.
#[cfg(feature = "store")]
pub fn tail_of_mutations<W: Workload<Machine = kv_store::Store>>(
    cluster: &Cluster<W>,
    process: Process,
    bytes_max: usize,
) -> impl Fn() -> Result<Vec<crate::store::Applied>, crate::store::TailError> + use<W> {
    crate::store::Tail::of_simulated(cluster.node(process).shared(), bytes_max)
}

impl<O> Submitted<O> {
    /// Waits for the outcomes, without a timeout. `None` if any is unknown. Cancel safe, but it
    /// must not be called again once it has returned.
    pub async fn outcomes(&mut self) -> Option<Vec<O>> {
        let outcome = |answer| if let Answer::Outcome(outcome, _) = answer { Some(outcome) } else { None };
        (&mut self.0.answers).await.ok()?.into_iter().map(outcome).collect()
    }

    /// Gives the commands up. Returns whether it is certain that none is ever executed.
    pub fn give_up(self) -> bool {
        matches!(self.0.give_up(), WriteResult::NotMade)
    }
}
