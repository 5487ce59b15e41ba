//! How many round trips between the nodes a request takes.

use std::time::Duration;

use bytes::Bytes;

use super::OnlyLeases;
use crate::driver::lock::DerivedCommand;
use crate::driver::reads::Consistency;
use crate::driver::receipts::Receipt;
use crate::driver::start::simulated::WriteResult;
use crate::raft::Options;
use crate::testing::sim::{Event, Simulation, Workload};

const TRIP: Duration = Duration::from_millis(4);
/// Clients act so many times in each round trip.
const TICKS_PER_TRIP: u32 = 20;
const SAMPLES_COUNT: usize = 41;

#[derive(Clone, Copy, Debug)]
enum Request {
    Read,
    Write,
    /// So many scripts, or commands that travel with one, in one round of the leader.
    Jobs(usize),
}

/// Returns whether a request has been answered.
type Pending = Box<dyn FnMut() -> bool>;

fn command() -> Bytes {
    OnlyLeases.lease(u64::MAX, Duration::from_secs(600)).unwrap()
}

/// A cluster whose nodes are all one [`TRIP`] apart.
struct Zones {
    cluster: Simulation<OnlyLeases>,
    leader: usize,
    follower: usize,
    /// Whether other clients send three requests in each round trip, at random.
    is_busy: bool,
    others: Vec<Pending>,
}

impl Zones {
    fn of_three() -> Zones {
        Zones::new(Simulation::stable(1, Options::default(), false))
    }

    fn new(mut cluster: Simulation<OnlyLeases>) -> Zones {
        cluster.network.fixed_delay = Some(TRIP / 2);
        cluster.events.retain(|_, event| !matches!(event, Event::Client { .. } | Event::Lease | Event::Publish));
        // The nodes forget how near they were.
        cluster.run_for(10);

        let leader = cluster.leader().unwrap();
        Zones { cluster, leader, follower: (leader + 1) % 3, is_busy: false, others: Vec::new() }
    }

    fn send(&mut self, node: usize, request: Request) -> Pending {
        let running = self.cluster.machines[node].node.as_ref().unwrap();
        let pending: Pending = match request {
            Request::Read => {
                let mut read = running.read(Consistency::Linearizable);
                Box::new(move || read.try_recv().is_ok())
            }
            Request::Write => {
                let mut write = running.submit(command());
                Box::new(move || matches!(write.poll(), Some(WriteResult::Done(_))))
            }
            Request::Jobs(count) => self.run_jobs(node, count),
        };
        self.cluster.run_turns(node);
        pending
    }

    /// Does what a server does for the jobs of a node's client, up to the append of their commands.
    fn run_jobs(&mut self, node: usize, count: usize) -> Pending {
        let mut receipts = self.cluster.machines[node].node.as_ref().unwrap().expect_receipts().unwrap();
        // The call travels to the leader.
        if node != self.leader {
            for _ in 0..TICKS_PER_TRIP / 2 {
                self.tick();
            }
        }

        let (lock, mut grant) = self.cluster.machines[self.leader].node.as_ref().unwrap().lock_log(10 * TRIP, None);
        self.cluster.run_turns(self.leader);
        self.wait(|| grant.try_recv().is_ok());

        let mut commands: Vec<_> = (0..count).map(|_| DerivedCommand::new(command())).collect();
        commands.last_mut().unwrap().receipt = Some((receipts.id(), Bytes::new()));
        let appended = self.cluster.machines[self.leader].node.as_ref().unwrap().append(lock, commands);
        self.cluster.run_turns(self.leader);
        Box::new(move || {
            let _wanted = &appended;
            matches!(receipts.try_next(), Some(Receipt::Executed(_)))
        })
    }

    fn tick(&mut self) {
        let until = self.cluster.now + TRIP / TICKS_PER_TRIP;
        while self.cluster.events.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            self.cluster.step();
        }
        self.cluster.now = until;

        if self.is_busy && self.cluster.random.below(TICKS_PER_TRIP.into()) < 3 {
            let node = self.cluster.random.below(3) as usize;
            let request = if self.cluster.random.once_in(2) { Request::Read } else { Request::Write };
            let pending = self.send(node, request);
            self.others.push(pending);
        }
    }

    fn wait(&mut self, mut is_done: impl FnMut() -> bool) {
        let deadline = self.cluster.now + 500 * TRIP;
        while !is_done() {
            assert!(self.cluster.now < deadline, "there is no answer");
            self.tick();
        }
    }

    /// Makes the syncs of these nodes take so many round trips longer, and lets the leader notice.
    fn delay_syncs(&mut self, nodes: &[usize], trips: u32) {
        for node in nodes {
            self.cluster.machines[*node].sync_delay = TRIP * trips;
        }
        for _ in 0..8 {
            self.trips(self.follower, Request::Write);
        }
    }

    /// The round trips of the slowest read on any node, while a client of a follower writes.
    fn slowest_read_beside_writes(&mut self) -> f64 {
        let mut slowest: f64 = 0.0;
        for node in 0..3 {
            let write = self.send(self.follower, Request::Write);
            // The leader has the entry on its disk then.
            for _ in 0..TICKS_PER_TRIP {
                self.tick();
            }
            slowest = slowest.max(self.trips(node, Request::Read));
            self.wait(write);
        }
        slowest
    }

    /// The round trips until the answer.
    fn trips(&mut self, node: usize, request: Request) -> f64 {
        let sent_at = self.cluster.now;
        let pending = self.send(node, request);
        self.wait(pending);
        (self.cluster.now - sent_at).div_duration_f64(TRIP)
    }

    fn median(&mut self, node: usize, request: Request) -> f64 {
        let mut samples = Vec::new();
        for _ in 0..SAMPLES_COUNT {
            for _ in 0..self.cluster.random.below((2 * TICKS_PER_TRIP).into()) {
                self.tick();
            }
            samples.push(self.trips(node, request));
        }
        samples.sort_by(f64::total_cmp);
        samples[SAMPLES_COUNT / 2]
    }

    /// Checks the median on the leader and on a follower. Each is at most `excess` above its count.
    #[track_caller]
    fn expect(&mut self, request: Request, counts: [f64; 2], excess: f64) {
        let medians = [self.leader, self.follower].map(|node| self.median(node, request));
        let is_met = medians.iter().zip(counts).all(|(median, count)| (count..=count + excess).contains(median));
        assert!(is_met, "{request:?} takes {medians:?} round trips");
    }
}

#[test]
fn the_round_trips_of_three_voters() {
    let mut zones = Zones::of_three();
    for (is_busy, excess) in [(false, 0.1), (true, 0.6)] {
        zones.is_busy = is_busy;
        zones.expect(Request::Read, [1.0, 1.0], excess);
        zones.expect(Request::Write, [1.0, 1.0], excess + 0.1);
    }
}

/// On a busy cluster, the lock first waits for the writes that are under way.
#[test]
fn a_batch_of_jobs_takes_the_round_trips_of_one() {
    let mut zones = Zones::of_three();
    for (is_busy, excess) in [(false, 0.2), (true, 0.9)] {
        zones.is_busy = is_busy;
        zones.expect(Request::Jobs(1), [1.0, 1.0], excess);
        zones.expect(Request::Jobs(10), [1.0, 1.0], excess);
    }
}

#[test]
fn a_follower_among_five_voters_takes_two_round_trips() {
    let mut zones = Zones::new(Simulation::stable(2, Options::default(), false));
    zones.expect(Request::Read, [1.0, 2.0], 0.1);
    zones.expect(Request::Write, [1.0, 2.0], 0.1);
}

#[test]
fn reads_do_not_wait_for_slow_disks_of_the_followers_and_grants_come_back() {
    let mut zones = Zones::of_three();
    let followers = [zones.follower, (zones.leader + 2) % 3];
    for trips in [50, 5] {
        zones.delay_syncs(&followers, trips);
        let slowest = zones.slowest_read_beside_writes();
        assert!(slowest <= 1.1, "a read takes {slowest} round trips beside syncs of {trips}");

        zones.delay_syncs(&followers, 0);
        zones.expect(Request::Write, [1.0, 1.0], 0.2);
    }
}

#[test]
fn a_slow_disk_of_the_other_follower_costs_no_round_trip() {
    let mut zones = Zones::of_three();
    zones.delay_syncs(&[(zones.leader + 2) % 3], 50);
    zones.expect(Request::Write, [1.0, 1.0], 0.2);
    assert!(zones.slowest_read_beside_writes() <= 1.1);
}

#[test]
fn a_write_takes_one_round_trip_and_a_sync_if_all_disks_are_slow() {
    let mut zones = Zones::of_three();
    zones.delay_syncs(&[0, 1, 2], 10);
    zones.expect(Request::Write, [11.0, 11.0], 0.2);
}

#[test]
fn a_read_does_not_wait_for_the_one_before() {
    let mut zones = Zones::of_three();
    for node in [zones.leader, zones.follower] {
        // From this read the node learns the distance.
        zones.trips(node, Request::Read);

        let _before = zones.send(node, Request::Read);
        zones.tick();
        assert_eq!(zones.trips(node, Request::Read), 1.0);
    }
}

#[test]
fn a_leaders_write_does_not_wait_for_the_round_trip_of_the_one_before() {
    let mut zones = Zones::of_three();
    for before in [Request::Write, Request::Jobs(1)] {
        // From this write the leader learns how long a commit takes.
        zones.trips(zones.leader, Request::Write);

        let pending = zones.send(zones.leader, before);
        for _ in 0..TICKS_PER_TRIP / 4 {
            zones.tick();
        }
        let trips = zones.trips(zones.leader, Request::Write);
        assert!(trips <= 1.2, "a write behind {before:?} takes {trips} round trips");
        zones.wait(pending);
    }
}
