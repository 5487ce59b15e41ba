//! Sequences of faults that random faults seldom bring about. Most of them move the cluster's time.
//! Leases are sent all the time, and checked as in every run.

mod failover;
mod set_clocks;
mod trips;

use std::time::Duration;

use bytes::Bytes;
use kv_store::{Condition, Expiry, Op, Outcome, Store};

use super::node::Clock;
use super::{Fault, Random, Request, Settings, Simulation, Workload};
use crate::planted::{Mistake, assert_found};
use crate::testing::linearizability::Model;
use crate::types::Place;

const SEEDS: u64 = 6;
const MINUTE_MS: i64 = 60_000;
const YEAR_MS: i64 = 365 * 24 * 60 * MINUTE_MS;

/// Leases, and reads of nothing.
struct OnlyLeases;

impl Model for OnlyLeases {
    type Input = ();
    type Output = ();
    type State = ();

    fn apply((): &(), (): &()) -> ((), ()) {
        ((), ())
    }
}

impl Workload for OnlyLeases {
    type Machine = Store;
    type Model = OnlyLeases;

    fn next(&mut self, _: &mut Random) -> Request<()> {
        Request { object: 0, input: (), command: None }
    }

    fn lease(&mut self, number: u64, ttl: Duration) -> Option<Bytes> {
        let (key, deadline) = (&number.to_le_bytes(), Expiry::In(ttl.as_millis() as u64));
        let op = Op::Put { key, value: b"", condition: Condition::IfAbsent, deadline, want_previous: false };
        Some(op.encode().unwrap().into())
    }

    fn has_lease(store: &Store, number: u64) -> bool {
        store.get(&number.to_le_bytes()).is_some()
    }

    fn outcome(_: Outcome) {}

    fn look(_: &Store, _: u64, (): &()) {}

    fn last_read(_: u64) {}
}

impl Simulation<OnlyLeases> {
    /// Three voters without random faults. The clock of the first is ahead by so much.
    fn with_clock_ahead(seed: u64, ahead_ms: i64) -> Self {
        let settings = Settings { clients: 1, noise: false, without: Fault::ALL.into(), ..Settings::default() };
        let mut cluster = Simulation::new(OnlyLeases, seed, settings).unwrap();
        cluster.machines.iter_mut().for_each(|machine| machine.clock = Clock::EXACT);
        cluster.machines[0].clock_ahead_ms = ahead_ms;
        cluster.is_calm = true;
        cluster.end_faults();
        cluster.run_for(8);
        assert!(cluster.has_converged(cluster.committed), "{}", cluster.describe());
        cluster
    }

    fn run_for(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while self.now < until {
            self.step();
        }
    }

    /// Runs for a while, in which leases must be granted, and none may last more than twice its
    /// TTL.
    fn serve_for(&mut self, seconds: u64) {
        let (since, ended) = (self.now, self.report.leases);
        for _ in 0..seconds {
            self.run_for(1);
            // The margin is for an election.
            let overdue = self.leases.overdue(self.now, since, Duration::from_secs(3));
            assert!(overdue.is_empty(), "at {:?}, leases have not ended: {overdue:?}", self.now);
        }
        assert!(self.report.leases > ended, "no lease has ended");
    }

    /// Kills all nodes, and starts some of them after a while.
    fn restart(&mut self, down_seconds: u64, nodes: &[usize]) {
        (0..3).for_each(|node| self.kill(node));
        self.run_for(down_seconds);
        nodes.iter().for_each(|node| self.start(*node));
    }

    fn request(&mut self, node: usize, place: Place) {
        let (leader, id) = (self.leader().unwrap(), self.machines[node].id);
        assert!(self.request_member(leader, id, place));
    }

    /// The next entry has the right time.
    fn expect_right_time(&mut self) {
        let leader = self.leader().unwrap();
        let stamp_ms = |cluster: &Self| cluster.machines[leader].node.as_ref().unwrap().core().stamp_ms();
        let before_ms = stamp_ms(self);
        while stamp_ms(self) == before_ms {
            self.step();
        }
        let ahead_ms = stamp_ms(self) as i64 - self.right_clock_ms() as i64;
        assert!(ahead_ms.abs() <= 10, "the cluster's time is {ahead_ms} ms ahead");
    }
}

#[test]
#[ignore = "simulates a long time"]
fn lost_and_delayed_messages_shorten_no_ttl() {
    for (seed, ahead_ms) in (1..=SEEDS).flat_map(|seed| [(seed, 0), (seed, -MINUTE_MS), (seed, MINUTE_MS)]) {
        let mut cluster = Simulation::with_clock_ahead(seed, ahead_ms);
        (cluster.network.loses_one_in, cluster.network.delays_one_in) = (10, 2);
        cluster.run_for(30);
        cluster.end_faults();
        cluster.serve_for(10);
        cluster.expect_right_time();
    }
}

/// Late replies make the clocks of the peers look slow. If the time followed them, it would step
/// ahead when the delay ends.
#[test]
#[ignore = "simulates a long time"]
fn late_clock_replies_shorten_no_ttl() {
    assert_found(Mistake::DelayedClockCountsAsCurrent, "has ended after", || {
        let mut cluster = Simulation::with_clock_ahead(1, 0);
        cluster.network.clock_reply_delay = Some(Duration::from_secs(2));
        cluster.serve_for(12);
        cluster.network.clock_reply_delay = None;
        cluster.serve_for(10);
        cluster.expect_right_time();
    });
}

#[test]
#[ignore = "simulates a long time"]
fn a_restart_of_all_nodes_with_a_wrong_clock_shortens_no_ttl() {
    assert_found(Mistake::TtlNotExtended, "has ended after", || {
        for (seed, ahead_ms) in (1..=SEEDS).flat_map(|seed| [(seed, -MINUTE_MS), (seed, YEAR_MS)]) {
            let mut cluster = Simulation::with_clock_ahead(seed, ahead_ms);
            cluster.restart(20, &[0, 1]);
            cluster.serve_for(20);
            cluster.start(2);
            cluster.serve_for(30);
            cluster.expect_right_time();
        }
    });
}

/// The nodes know from their logs or checkpoints that the time must not step.
#[test]
#[ignore = "simulates a long time"]
fn a_restart_while_the_time_is_behind_shortens_no_ttl() {
    assert_found(Mistake::TimeStepsDuringSlew, "has ended after", || {
        for seed in 1..=SEEDS {
            let mut cluster = Simulation::with_clock_ahead(seed, -MINUTE_MS);
            cluster.restart(20, &[0, 1]);
            cluster.serve_for(6);
            if seed % 2 == 0 {
                cluster.running().for_each(|node| node.checkpoint().unwrap());
            }
            cluster.restart(0, &[0, 1, 2]);
            cluster.serve_for(30);
            cluster.expect_right_time();
        }
    });
}

/// No more has to be made up for than before the outage.
#[test]
fn a_long_outage_while_the_time_is_behind_is_skipped() {
    let mut cluster = Simulation::with_clock_ahead(1, -MINUTE_MS);
    cluster.restart(20, &[0, 1]);
    cluster.serve_for(6);
    cluster.restart(300, &[0, 1, 2]);
    cluster.serve_for(5);
    cluster.expect_right_time();
}

#[test]
#[ignore = "simulates a long time"]
fn a_change_of_members_with_a_wrong_clock_shortens_no_ttl() {
    for (seed, ahead_ms) in (1..=SEEDS).flat_map(|seed| [(seed, -MINUTE_MS), (seed, MINUTE_MS)]) {
        let mut cluster = Simulation::with_clock_ahead(seed, ahead_ms);
        cluster.request(2, Place::Removed);
        cluster.serve_for(20);
        cluster.expect_right_time();
        cluster.request(2, Place::Voter);
        cluster.serve_for(20);
        cluster.expect_right_time();
    }
}

/// Two nodes commit entries that the third lacks. One of the two goes back to an older copy of its
/// disk, and the other is cut off. The copy and the third node must not elect a leader.
#[test]
#[ignore = "simulates a long time"]
fn an_older_copy_of_a_disk_does_not_vote() {
    assert_found(Mistake::OlderCopyCounts, "different state", || {
        for seed in 1..=2 {
            let mut cluster = Simulation::with_clock_ahead(seed, 0);
            let leader = cluster.leader().unwrap();
            let (copied, behind) = ((leader + 1) % 3, (leader + 2) % 3);
            let running = cluster.machines[copied].node.as_ref().unwrap();
            let (me, epoch) = (running.me(), running.epoch());
            cluster.kill(copied);
            cluster.machines[copied].copy(me, epoch).unwrap();
            cluster.start(copied);
            cluster.run_for(5);
            cluster.isolate(behind, Duration::from_secs(15));
            cluster.run_for(2);
            cluster.isolate(leader, Duration::from_secs(13));
            cluster.heal(behind, copied);
            cluster.heal(copied, behind);
            cluster.machines[copied].restore_copy(&mut cluster.random).unwrap();
            cluster.after_exit(copied);
            cluster.start(copied);
            cluster.run_for(10);
            cluster.wait_for_convergence();
        }
    });
}

/// After a restart no disk syncs, so the leader's session does not open. It repeats the request,
/// and cannot propose it while it transfers its leadership.
#[test]
#[ignore = "simulates a long time"]
fn a_leader_that_cannot_request_its_session_does_not_spin() {
    assert_found(Mistake::SessionRequestSpins, "a node spins", || {
        for seed in 1..=SEEDS {
            let mut cluster = Simulation::with_clock_ahead(seed, 0);
            cluster.restart(0, &[0, 1, 2]);
            while cluster.leader().is_none() {
                cluster.step();
            }
            let until = cluster.now + Duration::from_secs(3);
            cluster.machines.iter_mut().for_each(|machine| machine.disk_hangs_until = until);
            while cluster.now < until {
                if let Some(leader) = cluster.leader() {
                    cluster.inject_and_count(Fault::Transfer, leader);
                }
                cluster.step();
            }
            cluster.wait_for_convergence();
        }
    });
}
