//! A move to a shard whose time is behind, and later steps forward. Random faults rarely do that.

use std::sync::Arc;
use std::time::Duration;

use kv_repl::testing::sim::{Cluster, Fault, Process};
use kv_store::unstable::{ReadViewExt, slot_of};
use kv_store::{Condition, Expiry, Op, Outcome};
use tokio::time::sleep;

use super::clients::{Answer, write};
use super::world::{SHARDS_COUNT, World};
use super::{key, number, settle, simulate};
use crate::shards::host::Host;
use crate::shards::moves::orders;

/// It outlasts the pauses between a few failed attempts.
const TTL_MS: u64 = 15_000;
const LAG_MS_MIN: u64 = 1100;

/// Keeps the last node of a shard down for a while. `last` is any of its processes so far.
async fn keep_down(world: &World, shard: u64, last: Process, for_ms: u64) {
    for _ in 0..for_ms / 5 {
        world.with_cluster(shard, |cluster| {
            let Some(process) = cluster.processes().find(|process| *process >= last) else { return };
            // The pause outlasts the restart, so the next process answers nothing either.
            while cluster.pause_left(process) < Some(Duration::from_millis(2500)) {
                cluster.inject(process, Fault::Pause);
            }
            cluster.inject(process, Fault::Kill);
        });
        sleep(Duration::from_millis(5)).await;
    }
}

/// Restarts a shard with one wrong clock and one node down, until its time is behind.
async fn fall_behind(world: &Arc<World>, shard: u64, last: Process) {
    let ahead_ms = || world.leader(shard).map(|leader| leader.clock_ms() - world.now_ms());
    let right_ms = ahead_ms().expect("it has a leader");
    keep_down(world, shard, last, 5).await;
    while ahead_ms().is_none_or(|ahead_ms| ahead_ms + LAG_MS_MIN > right_ms) {
        assert!(world.now_ms() < 100_000, "its time does not fall behind");
        world.with_cluster(shard, |cluster| {
            let first = cluster.processes().next().expect("it runs");
            cluster.set_wrong_clock(first, -60_000);
            cluster.inject(first, Fault::TotalPowerLoss);
        });
        keep_down(world, shard, last, 3000).await;
    }
}

async fn move_a_lock(world: &Arc<World>) {
    (1..=SHARDS_COUNT).for_each(|shard| world.with_cluster(shard, Cluster::end_faults));
    settle(world).await;
    let target = (1..=SHARDS_COUNT).find(|shard| world.nodes(*shard).len() == 3).expect("one has three nodes");
    let source = world.leader(1 + target % SHARDS_COUNT).expect("it has a leader");
    let key = (0..).map(key).map(String::into_bytes).find(|key| source.local().owns(key)).expect("it has slots");
    let last = world.nodes(target).iter().map(|node| node.process).max().expect("it has nodes");
    fall_behind(world, target, last).await;

    let (until_ms, deadline) = (world.now_ms() + TTL_MS, Expiry::In(TTL_MS));
    let put = Op::Put { key: &key, value: b"", condition: Condition::Always, deadline, want_previous: false };
    assert!(matches!(write(world, &key, put).await, Answer::Known(Outcome::Done)));
    let slots = [slot_of(&key)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(&source, &slots, target, None)).await, Some(Ok(())));
    keep_down(world, target, last, 1000).await;
    world.with_cluster(target, Cluster::end_faults);

    sleep(Duration::from_millis(until_ms - 200 - world.now_ms())).await;
    let leader = world.leader(target).expect("it has a leader");
    let state = leader.local().at(leader.clock_ms());
    assert!(state.owns(&key), "the slot has not moved");
    assert!(state.get(&key).is_some(), "the key has expired early");
}

#[test]
#[ignore = "simulates three shards"]
fn a_ttl_lasts_if_the_time_of_the_target_catches_up() {
    simulate(number("KV_SEED").unwrap_or(1), move_a_lock).unwrap_or_else(|failure| panic!("{failure}"));
}
