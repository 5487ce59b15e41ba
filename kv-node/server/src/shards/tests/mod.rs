//! Makes operators' mistakes with a simulated sharded cluster, from one seed and in simulated time.
//!
//! The shards run the real code for roster, claims, moves and shared settings. Each is one store,
//! as if its Raft cluster worked, so that it can be wiped, copied and put back; the simulation of
//! [moves](super::moves) has the faults within a shard. Calls are lost or repeated, writes fail,
//! clocks are wrong by minutes, and slots move all the time. The [`checks`] run meanwhile.
//!
//! [`mistakes`] has a list of known mistakes, and makes them under load. [`acts`] draws plain acts
//! at random, to find the mistakes that no list has.

mod acts;
mod checks;
mod elections;
mod hand_over;
mod ledger;
mod mistakes;
mod newcomer;
mod operator;
mod overload;
mod process;
mod turns;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use self::mistakes::Blunder;
use self::world::{Counts, World};
use crate::planted::{Mistake, PLANTED};

const BLUNDERS_COUNT: usize = 3;

/// Founds a cluster, and makes these mistakes one after the other. Returns what has happened, or
/// the violations.
fn simulate(seed: u64, blunders: &[Blunder]) -> Result<Counts, String> {
    simulate_scenario(seed, async |world| play(world, blunders).await)
}

fn simulate_scenario(seed: u64, scenario: impl AsyncFnOnce(&Arc<World>)) -> Result<Counts, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let world = World::new(seed);
        tokio::select! {
            biased;
            () = checks::watch(&world) => {}
            () = scenario(&world) => {}
        }
        world.end().map_err(|story| {
            format!("{story}\nseed {seed} failed\nagain: KV_SEED={seed} cargo test -p kv-server --lib shards::tests -- --include-ignored")
        })
    })
}

async fn play(world: &Arc<World>, blunders: &[Blunder]) {
    operator::found(world).await;
    let mistakes = async {
        for blunder in blunders {
            blunder.make(world).await;
            operator::repair(world).await;
        }
    };
    tokio::select! {
        biased;
        () = mistakes => {}
        never = checks::use_keys(world) => match never {},
        never = checks::change_settings(world) => match never {},
        never = operator::move_slots(world) => match never {},
    }
}

/// The first mistake of consecutive seeds goes through all kinds.
fn blunders_of(seed: u64) -> Vec<Blunder> {
    let mut random = fastrand::Rng::with_seed(seed);
    let first = Blunder::ALL[seed as usize % Blunder::ALL.len()];
    let others = (1..BLUNDERS_COUNT).filter_map(|_| random.choice(Blunder::ALL));
    [first].into_iter().chain(others).collect()
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// The first `count` seeds, or the one in `KV_SEED`.
fn seeds(count: u64) -> Range<u64> {
    number("KV_SEED").map_or(0..count, |seed| seed..seed + 1)
}

#[test]
#[expect(clippy::print_stdout, reason = "prints the report")]
#[ignore = "runs many seeds"]
fn no_mistake_of_an_operator_gives_a_slot_two_owners() {
    let seeds = seeds(number("KV_SEEDS").unwrap_or(Blunder::ALL.len() as u64));
    let mut all = BTreeMap::<&str, u64>::new();
    for seed in seeds.clone() {
        let counts = simulate(seed, &blunders_of(seed)).unwrap_or_else(|failure| panic!("{failure}"));
        counts.into_iter().for_each(|(name, count)| *all.entry(name).or_default() += count);
    }
    println!("{all:#?}");
    if seeds.count() >= Blunder::ALL.len() {
        for name in ["writes", "confirmed changes", "moves", "mistakes during a move", "withheld slots", "mishaps"] {
            assert!(all.contains_key(name), "there were no {name}");
        }
    }
}

#[test]
#[ignore = "searches for a planted mistake"]
#[expect(clippy::print_stdout, reason = "prints the report")]
fn the_simulation_finds_planted_mistakes() {
    let mut missed = Vec::new();
    for (mistake, blunder, symptom) in [
        (Mistake::AddressTakenForIdentity, Blunder::ReuseAddress, "of another cluster has answered"),
        (Mistake::EmptyShardServes, Blunder::Wipe, "is absent"),
        (Mistake::LaterClaimIgnored, Blunder::PutBack, "has two owners"),
        (Mistake::NoCheckIn, Blunder::ReuseNumber, "has two owners"),
        (Mistake::PredecessorIgnored, Blunder::RestoreBesidePredecessor, "while its predecessor answers"),
        (Mistake::CopyDialsOriginal, Blunder::RunCopy, "has dialed the original"),
        (Mistake::RivalsIgnored, Blunder::GiveUpEachOther, "both sides serve"),
        (Mistake::StampedWithoutAsking, Blunder::CutOff, "after the change to"),
    ] {
        PLANTED.set(Some(mistake));
        let mut other_failure = String::new();
        let is_found = |seed: &u64| {
            other_failure = simulate(*seed, &[blunder]).err().unwrap_or_default();
            other_failure.contains(symptom)
        };
        match (0..20).find(is_found) {
            Some(seed) => println!("{mistake:?} is found with seed {seed}"),
            None => missed.push(format!("{mistake:?} was not found\n{other_failure}")),
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
#[expect(clippy::print_stdout, reason = "prints the report")]
fn after_random_acts_nothing_is_lost_unless_the_check_fails() {
    let mut all = Counts::new();
    for seed in seeds(number("KV_SEEDS").unwrap_or(4)) {
        for (name, count) in simulate_scenario(seed, acts::play).unwrap_or_else(|failure| panic!("{failure}")) {
            *all.entry(name).or_default() += count;
        }
    }
    println!("{all:#?}");
    assert!(all.contains_key("passed checks") && all.contains_key("failed checks"));
}

#[test]
#[ignore = "searches for a planted mistake"]
#[expect(clippy::print_stdout, reason = "prints the report")]
fn random_acts_find_planted_mistakes() {
    for (mistake, symptom) in [
        (Mistake::NewcomerKeepsItems, "has become"),
        (Mistake::RefusalForgotten, "is lost"),
        (Mistake::RivalsIgnored, "has two owners"),
    ] {
        PLANTED.set(Some(mistake));
        let is_found = |seed: &u64| simulate_scenario(*seed, acts::play).is_err_and(|story| story.contains(symptom));
        let seed = (0..200).find(is_found).unwrap_or_else(|| panic!("{mistake:?} was not found"));
        println!("{mistake:?} is found with seed {seed}");

        PLANTED.set(None);
        simulate_scenario(seed, acts::play).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn the_backup_of_a_copy_does_not_replace_a_shard_of_the_original() {
    simulate_scenario(0, acts::restore_from_copy).unwrap_or_else(|failure| panic!("{failure}"));

    PLANTED.set(Some(Mistake::DescendantAdmitted));
    let story = simulate_scenario(0, acts::restore_from_copy).expect_err("the planted mistake is found");
    assert!(story.contains("is lost"), "{story}");
}

#[test]
fn a_wipe_of_the_last_disk_ends_the_promise_of_a_setting_but_not_its_checks() {
    let run = |is_corrupted| simulate_scenario(0, async |world| acts::return_after_wipe(world, is_corrupted).await);
    run(false).unwrap_or_else(|failure| panic!("{failure}"));

    let story = run(true).expect_err("the corruption is found");
    assert!(story.contains("confirmed: true") && story.contains("has become"), "{story}");
}
