//! Shards are restored or put back before the source of a slot has heard that it has arrived.

use std::sync::Arc;

use kv_store::unstable::{Slots, slot_of};
use tokio::task::JoinSet;

use super::checks::{Loss, keys, visit_keys};
use super::operator::{found, move_until_gone, other_than, repair, shards, until};
use super::process::{Disk, Process};
use super::world::World;
use super::{seeds, simulate_scenario};
use crate::shards::calls::Failure;
use crate::shards::host::CALL_TIME_MAX;
use crate::shards::moves::orders;
use crate::shards::moves::source::finish;

const SEEDS_COUNT: u64 = 8;

/// A move at the moment when the target takes the slot.
struct HandOver {
    slot: Slots,
    source: Arc<Process>,
    target: Arc<Process>,
    third: Arc<Process>,
    /// A copy of the target from before the move.
    old_copy: Disk,
}

async fn hand_over(world: &Arc<World>) -> HandOver {
    found(world).await;
    let slot: Slots = keys().take(1).map(|key| slot_of(key.as_bytes())).collect();
    let owns_slot = |shard: &Process| (&slot - &shard.own().slots).is_empty();
    let source = shards(world).into_iter().find(|shard| owns_slot(shard)).expect("all slots are served");
    let target = other_than(world, source.shard());
    let takes_no_part = |other: &Arc<Process>| ![source.shard(), target.shard()].contains(&other.shard());
    let third = shards(world).into_iter().find(takes_no_part).expect("there are three shards");
    let old_copy = target.copy_disk();
    while !owns_slot(&target) {
        if source.own().outgoing.is_none() {
            let _ = orders::begin_move(source.host(), &slot, target.shard(), None).await;
        }
        world.pause(1).await;
    }
    assert_eq!(source.own().paused(), Some(&slot));
    HandOver { slot, source, target, third, old_copy }
}

/// Plays a scenario with each seed. Afterwards the cluster has to come to rest with all its keys.
fn simulate_seeds(scenario: impl AsyncFn(&Arc<World>, HandOver)) {
    for seed in seeds(SEEDS_COUNT) {
        let play = async |world: &Arc<World>| {
            scenario(world, hand_over(world).await).await;
            repair(world).await;
        };
        simulate_scenario(seed, play).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn a_restored_target_keeps_its_writes() {
    simulate_seeds(async |world, HandOver { source, target, .. }| {
        let disk = world.stop(&source);
        visit_keys(world);
        let backup = world.stop(&target);
        world.start_as(&source, disk);
        world.start_as(&target, world.restored(&backup));
    });
}

/// The target has forgotten the move, so the source is about to take the slot back.
#[test]
fn a_source_and_a_restored_shard_do_not_both_take_a_slot() {
    simulate_seeds(async |world, HandOver { slot, source, target, third, old_copy }| {
        let disk = world.stop(&source);
        move_until_gone(world, &target, third.shard(), |slots| slots & &slot).await;
        let backup = world.stop(&third);
        world.stop(&target);
        world.expectations.lock().accept(&slot, Loss::RecentWrites);
        world.start_as(&target, old_copy);
        world.start_as(&source, disk);
        world.pause(8000).await;
        world.start_as(&third, world.restored(&backup));
    });
}

/// The source may have asked too early to see that a restored shard keeps the slot.
#[test]
fn a_source_takes_no_slot_back_if_a_shard_was_restored_since_it_asked() {
    simulate_seeds(async |world, HandOver { slot, source, target, third, old_copy }| {
        // From here on, the test does the work of the source.
        *source.tasks.lock() = JoinSet::new();
        let before = source.own();
        world.stop(&target);
        world.expectations.lock().accept(&slot, Loss::RecentWrites);
        world.start_as(&target, old_copy);
        world.start_as(&third, world.restored(&world.stop(&third)));
        let has_new_seat = async || (source.own().roster != before.roster).then_some(()).ok_or("it is the old one");
        until(world, "the seat of the restored shard", has_new_seat).await;

        let refusal = Failure::Busy("the shards have changed".to_owned());
        let is_refused = async || match finish(source.host(), &before, CALL_TIME_MAX).await {
            Err(failure) if failure == refusal => Ok(()),
            other => Err(format!("{other:?}")),
        };
        until(world, "the refusal", is_refused).await;
        assert_eq!(source.own().paused(), Some(&slot));
        world.start_as(&source, world.stop(&source));
    });
}
