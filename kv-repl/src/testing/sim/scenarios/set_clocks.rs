//! The clocks of all machines are set by a day, and corrected later.

use std::time::Duration;

use super::{MINUTE_MS, OnlyLeases, SEEDS, Simulation};
use crate::planted::{Mistake, assert_found};

const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

impl Simulation<OnlyLeases> {
    /// Sets one clock after the other, as NTP would.
    fn set_clocks(&mut self, ahead_ms: i64) {
        self.clocks.stamped_ahead_ms = DAY_MS.unsigned_abs() + 100;
        for node in 0..3 {
            self.machines[node].clock_ahead_ms = ahead_ms;
            let until = self.now + Duration::from_millis(self.random.below(1500));
            while self.now < until {
                self.step();
            }
        }
    }

    /// Restarts the leader, which may have just appended a step.
    fn restart_leader(&mut self) {
        if let Some(leader) = self.leader() {
            self.kill(leader);
            self.run_for(2);
            self.start(leader);
        }
    }
}

fn set_and_correct(seed: u64, ahead_ms: i64) {
    let mut cluster = Simulation::with_clock_ahead(seed, 0);
    for ahead_ms in [ahead_ms, 0] {
        cluster.set_clocks(ahead_ms);
        if seed.is_multiple_of(2) {
            cluster.restart_leader();
        }
        cluster.serve_for(4);
        if seed.is_multiple_of(3) {
            cluster.running().for_each(|node| node.checkpoint().unwrap());
            cluster.restart(0, &[0, 1, 2]);
            cluster.serve_for(4);
        }
    }
    cluster.expect_right_time();
    cluster.serve_for(10);
    cluster.wait_for_convergence();
}

#[test]
fn the_time_follows_clocks_that_are_set_and_no_ttl_ends_early() {
    assert_found(Mistake::TimeNeverSteps, "has ended after", || {
        set_and_correct(6, DAY_MS);
        set_and_correct(6, -DAY_MS);
    });
}

#[test]
#[ignore = "simulates a long time"]
fn clocks_that_are_set_during_failovers_and_restarts_shorten_no_ttl() {
    for seed in 1..=4 * SEEDS {
        set_and_correct(seed, DAY_MS);
        set_and_correct(seed, -DAY_MS);
    }
}

/// The nodes know from their logs or checkpoints that the time was later once.
#[test]
fn clocks_that_are_corrected_while_all_nodes_are_down_shorten_no_ttl() {
    assert_found(Mistake::CorrectionTakenForOutage, "has ended after", || {
        for seed in 1..=2_u64 {
            let mut cluster = Simulation::with_clock_ahead(seed, 0);
            cluster.set_clocks(-DAY_MS);
            cluster.serve_for(4);
            if seed.is_multiple_of(2) {
                cluster.running().for_each(|node| node.checkpoint().unwrap());
            }
            (0..3).for_each(|node| cluster.kill(node));
            cluster.machines.iter_mut().for_each(|machine| machine.clock_ahead_ms = 0);
            (0..3).for_each(|node| cluster.start(node));
            cluster.serve_for(5);
            cluster.expect_right_time();
        }
    });
}
