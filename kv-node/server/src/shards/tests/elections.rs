//! A change waits for a shard that elects a leader, but not long for one that is down.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::checks::{change_setting, setting_of};
use super::operator::{found, shards};
use super::simulate_scenario;
use super::world::World;
use crate::shards::common::patience::ELECTION_WAIT;

const ELECTION_TIME: Duration = Duration::from_millis(400);

/// Runs a scenario in a world where no other call is lost, and no write fails.
fn simulate_calmly(scenario: impl AsyncFnOnce(&Arc<World>)) {
    let seed = (0..100).find(|seed| World::new(*seed).mishaps == 0).expect("a third of the worlds are calm");
    simulate_scenario(seed, scenario).unwrap_or_else(|failure| panic!("{failure}"));
}

/// Each change meets the election a millisecond later, until they end long before it.
async fn change_during_elections(world: &Arc<World>) {
    found(world).await;
    let members = shards(world);
    for (changing, electing) in [(&members[1], &members[2]), (&members[1], &members[0])] {
        for delay in (0..).map(Duration::from_millis) {
            let (value, started) = (world.count("changes"), Instant::now());
            let change = async { (change_setting(changing, value).await, started.elapsed()) };
            let elect = async {
                sleep(delay).await;
                electing.is_cut_off.store(true, Relaxed);
                sleep(ELECTION_TIME).await;
                electing.is_cut_off.store(false, Relaxed);
            };
            let ((is_confirmed, took), ()) = tokio::join!(change, elect);
            assert!(is_confirmed && setting_of(electing) == value, "the election began after {delay:?}");
            if took < delay / 2 {
                break;
            }
        }
    }
}

#[test]
fn a_change_is_confirmed_although_a_shard_elects_a_leader_in_any_of_its_steps() {
    simulate_calmly(change_during_elections);
}

#[test]
fn a_change_waits_only_once_for_a_shard_that_is_down() {
    simulate_calmly(async |world: &Arc<World>| {
        found(world).await;
        let members = shards(world);
        members[2].is_cut_off.store(true, Relaxed);
        let started = Instant::now();
        assert!(!change_setting(&members[1], 1).await);
        assert!(started.elapsed() < ELECTION_WAIT * 3 / 2, "{:?}", started.elapsed());
        assert_eq!(setting_of(&members[0]), 1);
    });
}
