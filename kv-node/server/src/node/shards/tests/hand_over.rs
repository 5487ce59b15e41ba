//! A slot moves on, and its owner is restored, before its source has heard that it has arrived.

use std::sync::Arc;

use kv_store::{Slots, slot_of};

use super::checks::{Loss, keys, visit_keys};
use super::operator::{found, move_until_gone, other_than, repair, shards};
use super::process::{Disk, Process};
use super::simulate_scenario;
use super::world::World;
use crate::node::shards::moves::orders;

const SEEDS_COUNT: u64 = 8;

/// A shard that has keys, and the slot of one.
fn any_source(world: &World) -> (Arc<Process>, Slots) {
    let slot: Slots = keys().take(1).map(|key| slot_of(key.as_bytes())).collect();
    let source = shards(world).into_iter().find(|shard| (&slot - &shard.own().slots).is_empty());
    (source.expect("all slots are served"), slot)
}

/// Stops the source at the moment when the target takes the slot.
async fn interrupt_move(world: &World, source: &Process, target: &Process, slot: &Slots) -> Disk {
    while !(slot - &target.own().slots).is_empty() {
        if source.own().outgoing.is_none() {
            let _ = orders::begin_move(source.host(), slot, target.shard(), None).await;
        }
        world.pause(1).await;
    }
    assert_eq!(source.own().paused(), Some(slot));
    world.stop(source)
}

#[test]
fn a_restored_target_keeps_its_writes() {
    for seed in 0..SEEDS_COUNT {
        let scenario = async |world: &Arc<World>| {
            found(world).await;
            let (source, slot) = any_source(world);
            let target = other_than(world, source.shard());
            let disk = interrupt_move(world, &source, &target, &slot).await;
            visit_keys(world);
            let backup = world.stop(&target);
            world.start_as(&source, disk);
            world.start_as(&target, world.restored(&backup));
            repair(world).await;
        };
        simulate_scenario(seed, scenario).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// The target has forgotten the move, so the source is about to take the slot back.
#[test]
fn a_source_and_a_restored_shard_do_not_both_take_a_slot() {
    for seed in 0..SEEDS_COUNT {
        let scenario = async |world: &Arc<World>| {
            found(world).await;
            let (source, slot) = any_source(world);
            let target = other_than(world, source.shard());
            let old_copy = target.copy_disk();
            let disk = interrupt_move(world, &source, &target, &slot).await;
            let third = other_than(world, target.shard());
            move_until_gone(world, &target, third.shard(), |slots| slots & &slot).await;
            let backup = world.stop(&third);
            world.stop(&target);
            world.expectations.lock().accept(&slot, Loss::RecentWrites);
            world.start_as(&target, old_copy);
            world.start_as(&source, disk);
            world.pause(8000).await;
            world.start_as(&third, world.restored(&backup));
            repair(world).await;
        };
        simulate_scenario(seed, scenario).unwrap_or_else(|failure| panic!("{failure}"));
    }
}
