//! Programs that run on the nodes of a [`Cluster`] through real [`Replica`] handles.
//!
//! The caller gives each process a runtime, and runs it between the steps of the cluster. The
//! timers of a handle are that runtime's, so the caller must keep its clock in step.

use std::time::Duration;

use super::cluster::{Cluster, Process};
use super::{Settings, Simulation, Workload, trace};
use crate::raft::Options;
use crate::{Replica, ReplicaConfig};

impl<W: Workload> Cluster<W> {
    /// Like [`Cluster::new`], but no fault happens until [`Cluster::resume_faults`]. If the cluster
    /// `is_upgrading`, its first node has the previous release until [`Cluster::upgrade`].
    pub fn calm(workload: W, seed: u64, settings: &Settings, is_upgrading: bool) -> Cluster<W> {
        let mut cluster = Cluster::new(workload, seed, settings);
        let Simulation { is_calm, machines, .. } = &mut cluster.0;
        *is_calm = true;
        if is_upgrading {
            machines[0].is_former = true;
            cluster.0.kill_and_restart(0);
        }
        cluster
    }

    /// Restarts all nodes with the default options, instead of the simulator's small limits. From
    /// now on, each message takes this `delay`, and each `sync` a twentieth of it longer.
    pub fn fix_times(&mut self, delay: Duration, sync: Duration) {
        self.0.options = Options::default();
        self.0.network.fixed_delay = Some(delay);
        for node in 0..self.0.machines.len() {
            self.0.machines[node].sync_delay = sync;
            self.0.kill_and_restart(node);
        }
    }

    /// Gives the node at each position a client address and a peer address, so that the programs of
    /// several clusters can tell their nodes apart. Call it before the first step.
    pub fn set_addresses(&mut self, client: impl Fn(usize) -> String, peer: impl Fn(usize) -> String) {
        for (node, machine) in self.0.machines.iter_mut().enumerate() {
            (machine.client_address, machine.peer_address) = (client(node), peer(node));
        }
        for node in 0..self.0.machines.len() {
            self.0.kill_and_restart(node);
        }
    }

    /// Restarts the nodes of the previous release as the newest one, so that the level rises.
    pub fn upgrade(&mut self) {
        self.0.upgrade_all();
    }

    /// The handle of a process, with the timeouts and limits that `edit` leaves. Call this once for
    /// each process, within its runtime.
    pub fn replica(&self, process: Process, edit: impl FnOnce(&mut ReplicaConfig)) -> Replica<W::Machine> {
        self.node(process).replica(edit)
    }

    /// Calls a function that runs the program of a process. If that makes requests, the node's next
    /// turn is due at once.
    pub fn run_program<T>(&mut self, process: Process, run: impl FnOnce() -> T) -> T {
        let now = self.0.now;
        let machine = &self.0.machines[process.node];
        machine.host.set_clocks(machine.clock.local(now), self.0.wall_clock(process.node));
        trace::set_context(now, Some(process.node));

        // A node may leave requests in its queues, and would spin if they caused further turns.
        let queued_count = self.node(process).queued_count();
        let result = run();
        if self.node(process).queued_count() > queued_count {
            self.plan_turn(process);
        }
        trace::set_context(now, None);
        result
    }
}

impl Process {
    /// The position of its node in the cluster, from 0.
    pub fn node(self) -> usize {
        self.node
    }
}
