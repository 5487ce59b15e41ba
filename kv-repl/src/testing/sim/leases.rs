//! The check that no TTL ends early, in the simulator's true time.
//!
//! Now and then a random node gets a command that stores something with a TTL: a lease. Once a
//! state has the lease, every later state must have it, until the TTL has passed since the command
//! was sent.

use std::time::Duration;

use super::{Event, Random, Simulation, Workload};
use crate::types::Index;

/// The longest time between two leases.
const LEASE_WITHIN: Duration = Duration::from_millis(400);
const TTLS_MS: [u64; 4] = [100, 700, 2000, 8000];

pub(super) struct Leases {
    /// For leases alone, so that they change no other choice.
    random: Random,
    sent: u64,
    /// Those that no state has lost yet.
    open: Vec<Lease>,
    /// The newest state that was checked.
    checked: Index,
}

#[derive(Debug)]
struct Lease {
    number: u64,
    ttl: Duration,
    sent_at: Duration,
    /// When a state had it first.
    granted_at: Option<Duration>,
}

impl Leases {
    pub(super) fn new(seed: u64) -> Leases {
        Leases { random: Random::new(seed.rotate_left(32)), sent: 0, open: Vec::new(), checked: Index::ZERO }
    }

    /// The leases that last more than twice their TTL and `margin`. Time before `since` does not
    /// count.
    #[cfg(all(test, feature = "store"))]
    pub(super) fn overdue(&self, now: Duration, since: Duration, margin: Duration) -> Vec<impl std::fmt::Debug> {
        let is_overdue =
            |lease: &&Lease| lease.granted_at.is_some_and(|at| at.max(since) + lease.ttl * 2 + margin < now);
        self.open.iter().filter(is_overdue).collect()
    }
}

impl<W: Workload> Simulation<W> {
    /// Sends a lease to a random node, and plans the next one.
    pub(super) fn send_lease(&mut self) {
        let random = &mut self.leases.random;
        let node = random.below(self.machines.len() as u64) as usize;
        let ttl = Duration::from_millis(TTLS_MS[random.below(TTLS_MS.len() as u64) as usize]);
        let pause = Duration::from_nanos(random.below(LEASE_WITHIN.as_nanos() as u64));
        let number = self.leases.sent;
        let Some(command) = self.workload.lease(number, ttl) else { return };
        self.plan(pause, Event::Lease);
        let Some(running) = &self.machines[node].node else { return };
        running.submit(command);
        self.leases.sent += 1;
        self.leases.open.push(Lease { number, ttl, sent_at: self.now, granted_at: None });
        self.run_turns_unless_paused(node);
    }

    /// Checks the state of a node, if no other has come as far.
    pub(super) fn check_leases(&mut self, node: usize) {
        let (now, tolerance, machine) = (self.now, self.time_tolerance(), &self.machines[node]);
        let Some(running) = &machine.node else { return };
        let applied = running.applied();
        if applied <= self.leases.checked || machine.state.may_differ(applied) {
            return;
        }
        self.leases.checked = applied;
        let mut is_open = |state: &W::Machine, lease: &mut Lease| {
            if W::has_lease(state, lease.number) {
                lease.granted_at.get_or_insert(now);
            } else if lease.granted_at.is_some() {
                let lasted = now - lease.sent_at;
                assert!(lasted + tolerance >= lease.ttl, "a TTL of {:?} has ended after {lasted:?}", lease.ttl);
                self.report.leases += 1;
                return false;
            }
            true
        };
        running.look(|state| self.leases.open.retain_mut(|lease| is_open(state, lease)));
    }
}
