//! In a bootstrap all shards ask each other at once, so many shards answer slowly.

use std::sync::Arc;

use super::operator::{await_stage, new_addresses};
use super::process::Purpose;
use super::simulate_scenario;
use super::world::World;
use crate::shards::host::CALL_TIME_MAX;
use crate::shards::ownership::Stage;

const SHARDS_COUNT: u64 = 12;

async fn bootstrap_slowly(world: &Arc<World>) {
    *world.meeting_delay.lock() = Some(CALL_TIME_MAX);
    let addresses = new_addresses(world, 1..=SHARDS_COUNT);
    for shard in addresses.keys() {
        world.start(*shard, &addresses, Purpose::Production, world.empty_disk());
    }

    for process in world.running() {
        await_stage(world, &process, Stage::Member).await;
    }
}

#[test]
fn many_shards_bootstrap_although_each_exchange_of_rosters_is_slow() {
    simulate_scenario(0, bootstrap_slowly).unwrap_or_else(|failure| panic!("{failure}"));
}
