//! How long a failover takes, and what must not cause one.

use std::time::Duration;

use super::OnlyLeases;
use crate::driver::start::simulated::WriteResult;
use crate::planted::{Mistake, assert_found};
use crate::raft::Options;
use crate::testing::sim::node::Clock;
use crate::testing::sim::{Event, Fault, Settings, Simulation, Workload};
use crate::types::{Index, Term};

const MS: Duration = Duration::from_millis(1);
const SEEDS: u64 = 4;

type Cluster = Simulation<OnlyLeases>;

/// The options of kv-node, where each node respects leases.
fn with_lease() -> Options {
    Options { lease: Some(MS * 400), ..Options::default() }
}

impl Cluster {
    /// Voters without random faults, which follow one leader. Every second seed has five.
    pub(super) fn stable(seed: u64, options: Options, serves_lease_reads: bool) -> Cluster {
        let nodes = if seed.is_multiple_of(2) { 5 } else { 3 };
        let settings = Settings { nodes, clients: 1, noise: false, without: Fault::ALL.into(), ..Settings::default() };
        let mut cluster = Simulation::new(OnlyLeases, seed, settings).unwrap();
        (cluster.options, cluster.is_calm) = (options, true);
        cluster.end_faults();
        // A checkpoint would wake a node that is paused.
        cluster.events.retain(|_, event| !matches!(event, Event::Checkpoint));
        for node in 0..nodes {
            cluster.kill(node);
            let machine = &mut cluster.machines[node];
            (machine.clock, machine.serves_lease_reads) = (Clock::EXACT, serves_lease_reads);
        }
        (0..nodes).for_each(|node| cluster.start(node));
        cluster.settle();
        cluster
    }

    /// Waits for one leader, and until the promises from before have ended.
    fn settle(&mut self) {
        let until = self.now + MS * 20_000;
        while !self.has_converged(Index::ZERO) {
            assert!(self.now < until, "{}", self.describe());
            self.step();
        }
        self.pass(MS * 600);
    }

    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.step();
        }
    }

    fn term(&self) -> Term {
        self.running().map(|node| node.core().term()).max().unwrap()
    }

    /// Lets the leader fail while a write is on its way to the followers. Returns how long it takes
    /// until a follower has confirmed the next write, which has a TTL and so needs the clocks.
    fn fail_over(&mut self, fail: impl Fn(&mut Cluster, usize)) -> Duration {
        let (leader, term) = (self.leader().unwrap(), self.term());
        let follower = (leader + 1 + self.random.below(2) as usize) % self.machines.len();
        let command = self.workload.lease(u64::MAX, MS * 100).unwrap();
        self.machines[leader].node.as_ref().unwrap().submit(command.clone());
        self.run_turns(leader);
        fail(self, leader);
        let failed_at = self.now;
        let mut write = self.machines[follower].node.as_ref().unwrap().submit(command);
        self.run_turns(follower);
        while !matches!(write.poll(), Some(WriteResult::Done(_))) {
            assert!(self.now < failed_at + MS * 10_000, "{}", self.describe());
            self.step();
        }
        assert!(self.term() > term);
        self.now - failed_at
    }

    fn pause(&mut self, node: usize, time: Duration) {
        self.machines[node].paused_until = self.now + time;
    }

    fn hang(&mut self, node: usize) {
        self.pause(node, MS * 1500);
    }
}

#[test]
fn a_dead_leader_is_replaced_within_100_ms_and_one_term() {
    for seed in 1..=SEEDS {
        let short = Options { short_lease: true, ..with_lease() };
        let mut cluster = Cluster::stable(seed, short, seed > SEEDS / 2);
        for _ in 0..3 {
            let (leader, term) = (cluster.leader().unwrap(), cluster.term());
            let took = cluster.fail_over(Cluster::kill);
            assert!(took < MS * 100, "seed {seed}: {took:?}");
            assert_eq!(cluster.term(), term.next(), "seed {seed}: the votes were split");
            cluster.start(leader);
            cluster.settle();
        }
    }
}

#[test]
fn a_leader_that_hangs_or_is_cut_off_is_replaced_within_300_ms_and_one_term() {
    for seed in 1..=SEEDS {
        let mut cluster = Cluster::stable(seed, Options::default(), false);
        let cut_off = |cluster: &mut Cluster, node| cluster.isolate(node, MS * 1500);
        for fail in [Cluster::hang, cut_off, Cluster::hang] {
            let term = cluster.term();
            let took = cluster.fail_over(fail);
            assert!(took < MS * 300, "seed {seed}: {took:?}");
            assert_eq!(cluster.term(), term.next(), "seed {seed}: the votes were split");
            cluster.settle();
        }
    }
}

/// Whether the process dies or hangs. The last heartbeat may be 100 ms old.
#[test]
fn leases_and_configured_timeouts_get_the_whole_timeout() {
    let configured = Options { election_timeout_min: MS * 700, ..Options::default() };
    let switched_off = Options { fast_failover: false, ..Options::default() };
    for options in [with_lease(), configured, switched_off] {
        for fail in [Cluster::kill, Cluster::hang] {
            let took = Cluster::stable(1, options.clone(), true).fail_over(fail);
            assert!(took >= options.election_timeout_min - MS * 100, "{options:?}: {took:?}");
        }
    }
}

#[test]
fn no_leader_is_elected_during_a_lease() {
    for (mistake, serves_lease_reads) in [(Mistake::WaiverAssumed, true), (Mistake::WaivedLeaseServed, false)] {
        assert_found(mistake, "during the lease", || {
            let mut cluster = Cluster::stable(1, with_lease(), serves_lease_reads);
            cluster.fail_over(|cluster, leader| cluster.isolate(leader, MS * 5000));
        });
    }
}

/// The leader lives, but its connections close, and it refuses new ones.
#[test]
fn a_short_promise_outlasts_the_connection() {
    assert_found(Mistake::PromiseEndsWithConnection, "during the lease", || {
        let mut cluster = Cluster::stable(1, Options { short_lease: true, ..with_lease() }, true);
        let took = cluster.fail_over(|cluster, leader| {
            let lease = |cluster: &Cluster| Some(cluster.machines[leader].node.as_ref()?.core().lease()?.0);
            let before = lease(cluster);
            while lease(cluster) == before {
                cluster.step();
            }
            cluster.isolate(leader, MS * 5000);
            cluster.disconnect_all(leader);
        });
        assert!(took < MS * 150, "{took:?}");
    });
}

#[test]
fn resets_depose_no_live_leader() {
    for mistake in [Mistake::ResetTakenForDeath, Mistake::LostLeaderSkipsPreVote] {
        assert_found(mistake, "deposed a live leader", || {
            let mut cluster = Cluster::stable(1, with_lease(), false);
            let leader = cluster.leader().unwrap();
            for _ in 0..20 {
                cluster.inject_and_count(Fault::Reset, leader);
                cluster.pass(MS * 150);
            }
        });
    }
}

/// The machine of all nodes stands still, and the leader is the last to go on.
#[test]
fn followers_that_were_paused_do_not_blame_the_leader() {
    assert_found(Mistake::OwnPauseBlamedOnLeader, "an election", || {
        let mut cluster = Cluster::stable(1, Options::default(), false);
        let (leader, term) = (cluster.leader().unwrap(), cluster.term());
        for pause in [MS * 190, MS * 800] {
            (0..3).for_each(|node| cluster.pause(node, pause));
            cluster.pause(leader, pause + MS * 30);
            cluster.pass(pause + MS * 500);
            assert_eq!(cluster.term(), term, "a pause of {pause:?} has caused an election");
        }
    });
}

#[test]
fn after_a_needless_election_such_pauses_cause_no_more() {
    for seed in 1..=2 {
        let mut cluster = Cluster::stable(seed, Options::default(), false);
        let term = cluster.term();
        for _ in 0..3 {
            cluster.pause(cluster.leader().unwrap(), MS * 300);
            cluster.pass(MS * 1000);
            assert_eq!(cluster.term(), term.next());
        }
    }
}
