//! Concurrent changes on all shards, while their nodes stall and the ordering shard restarts.
//! Of any two that are confirmed, one must have seen the other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use kv_store::Space;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::operator::{found, shards, until};
use super::process::Process;
use super::world::World;
use super::{seeds, simulate_scenario};
use crate::planted::{Mistake, PLANTED};
use crate::shards::common::change::{Change, Unconfirmed};
use crate::shards::common::items::writing_ops;
use crate::shards::common::turns::TURN_TIME_MAX;
use crate::shards::host::Host;

const SEEDS_COUNT: u64 = 4;
const CLIENTS_COUNT: usize = 4;
const CHANGES_PER_CLIENT: usize = 10;

/// Stores a new library. Returns its key, and those of the libraries that were there before.
fn add_library(world: &World, process: &Process) -> (Bytes, BTreeSet<Bytes>) {
    let state = process.local();
    let seen = state.space(Space::SYSTEM).prefix(b"function:").map(|(key, _)| Bytes::copy_from_slice(key)).collect();
    let key = Bytes::from(format!("function:{}", world.count("libraries")));
    process.apply(&writing_ops(&[(key.clone(), Some("source".into()))].into())[0], state.rules());
    (key, seen)
}

/// Like a new leader, the shard then knows nothing of the running turn.
fn restart_first_shard(world: &Arc<World>) {
    let first = shards(world).remove(0);
    world.start_as(&first, world.stop(&first));
}

async fn change_concurrently(world: &Arc<World>) {
    found(world).await;
    let confirmed = Mutex::new(BTreeMap::new());
    let client = async |_| {
        for _ in 0..CHANGES_PER_CLIENT {
            let process = world.choose(shards(world)).expect("they run");
            let change = Change::begin(process.host()).await;
            match world.below(12) {
                0 => sleep(TURN_TIME_MAX).await,
                1 => restart_first_shard(world),
                // The client is killed.
                2 => continue,
                _ => {}
            }

            world.pause(60).await;
            let (key, seen) = add_library(world, &process);
            match change.finish(process.host()).await {
                Ok(()) => drop(confirmed.lock().insert(key, seen)),
                Err(Unconfirmed::Overlapped) => _ = world.count("overlaps"),
                Err(Unconfirmed::Unreached(_)) => {}
            }
        }
    };
    join_all((0..CLIENTS_COUNT).map(client)).await;

    let confirmed = confirmed.into_inner();
    for (one, seen_by_one) in &confirmed {
        world.count("confirmed libraries");
        for (other, seen_by_other) in confirmed.iter().filter(|(other, _)| *other > one) {
            if !seen_by_one.contains(other) && !seen_by_other.contains(one) {
                world.report(format!("{one:?} and {other:?} are confirmed, and neither has seen the other"));
            }
        }
    }

    let change_alone = async || {
        let process = shards(world).remove(1);
        let change = Change::begin(process.host()).await;
        add_library(world, &process);
        change.finish(process.host()).await
    };
    until(world, "a change after the faults", change_alone).await;
}

#[test]
fn of_two_confirmed_changes_one_has_seen_the_other() {
    let mut overlaps_count = 0;
    for seed in seeds(SEEDS_COUNT) {
        let counts = simulate_scenario(seed, change_concurrently).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(counts["confirmed libraries"] >= 5, "{counts:?}");
        overlaps_count += counts.get("overlaps").unwrap_or(&0);
    }
    assert!(overlaps_count > 0);
}

#[test]
fn the_simulation_finds_a_turn_that_is_not_checked() {
    PLANTED.set(Some(Mistake::LostTurnConfirmed));
    let is_found = |seed| simulate_scenario(seed, change_concurrently).is_err_and(|story| story.contains("neither"));
    assert!((0..20).any(is_found));
}
