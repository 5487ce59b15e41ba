//! A shard that has not yet heard of the newest one must not confirm a change without it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::checks::{change_setting, setting_of};
use super::operator::{found, shards, start_newcomer, until};
use super::world::World;
use super::{seeds, simulate_scenario};
use crate::planted::{Mistake, PLANTED};
use crate::shards::membership::seats;

const SEEDS_COUNT: u64 = 4;
const SYMPTOM: &str = "the added shard lacks a confirmed change";

/// The second shard is cut off while a fourth is added, and gets a change as soon as it is back.
async fn change_behind_an_addition(world: &Arc<World>) {
    found(world).await;
    let members = shards(world);
    let (sponsor, unaware) = (&members[0], &members[1]);
    let (newcomer, _) = start_newcomer(world, 4).await;

    unaware.is_cut_off.store(true, Relaxed);
    let add = async || {
        let result = seats::add(sponsor.host(), 4, newcomer.options.own_addresses()).await;
        newcomer.serves().then_some(()).ok_or(format!("{result:?}"))
    };
    until(world, "shard add", add).await;
    unaware.is_cut_off.store(false, Relaxed);

    until(world, "a change", async || change_setting(unaware, 1).await.then_some(()).ok_or("unconfirmed")).await;
    if setting_of(&newcomer) != 1 {
        world.report(SYMPTOM.to_owned());
    }
}

#[test]
fn a_confirmed_change_has_reached_a_shard_that_was_added_through_another() {
    let run = || seeds(SEEDS_COUNT).try_for_each(|seed| simulate_scenario(seed, change_behind_an_addition).map(drop));
    run().unwrap_or_else(|failure| panic!("{failure}"));

    PLANTED.set(Some(Mistake::NewcomerOverlooked));
    let story = run().expect_err("the planted mistake is found");
    assert!(story.contains(SYMPTOM), "{story}");
}
