//! Moves slots among three simulated shards, with faults, from one seed and in simulated time.
//!
//! Each shard is a cluster of kv-repl's simulator: the real driver and log, with all its faults and
//! checks. Besides, calls between shards are lost, late or repeated, their clocks differ, moves are
//! cancelled, and leaders fail or shards are restored during a hand-over. No slot may have two
//! owners, each key must be linearizable, and no TTL may run short. Once the faults end, all slots
//! must be served, and no key may be left where it does not belong.

mod clients;
mod divergence;
mod faults;
mod lag;
mod node;
mod parked;
mod rehash;
mod rising;
mod workload;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select};
use kv_repl::testing::sim::{Cluster, Fault, Report};
use kv_store::unstable::{ReadViewExt, Slots, slot_of};
use tokio::time::{Instant, sleep};

use self::node::{LATE_MS_MAX, Node};
use self::world::{Counts, SHARDS_COUNT, World};
use super::orders;
use crate::planted::{Mistake, PLANTED};
use crate::shards::host::Host;
use crate::shards::ownership::Ownership;

/// Unoptimized, a seed takes ten seconds or more. In this one, calls have mishaps.
const DEFAULT_SEED: u64 = 5;
/// With so many seeds, every kind of fault must have happened.
const SEEDS_FOR_COVERAGE: u64 = 30;

const FAULTS_TIME: Duration = Duration::from_secs(20);
const CALM_TIME: Duration = Duration::from_secs(60);
const KEYS_COUNT: u64 = 8;

fn key(number: u64) -> String {
    format!("key {number}")
}

/// Orders moves of the keys' slots, and cancels a few.
async fn operate(world: &Arc<World>, shard: u64, end: Instant) {
    while Instant::now() < end {
        world.pause(300).await;
        let Some(node) = world.nodes(shard).pop() else { continue };
        let chosen: Slots =
            (0..KEYS_COUNT).filter(|_| world.below(2) == 0).map(|one| slot_of(key(one).as_bytes())).collect();
        let slots = &chosen & &Ownership::of(&node.local()).unwrap_or_default().slots;
        let rate = (world.below(3) == 0).then_some(20_000);
        let order = async {
            match world.below(15) {
                0 => orders::cancel_move(&node, "cancelled").await.map(drop),
                1 => orders::want(&node, &chosen).await,
                _ => orders::begin_move(&node, &slots, world.any_shard(), rate).await,
            }
        };
        node.run(order).await;
    }
}

/// What is still wrong when the faults are long over.
fn disorder(world: &Arc<World>) -> Option<String> {
    let mut owned = Slots::default();
    for node in (1..=SHARDS_COUNT).flat_map(|shard| world.nodes(shard)) {
        let state = node.local();
        let Ok(own) = (&node as &dyn Host).live_in(&state) else {
            return Some(format!("shard {} has not confirmed its slots", node.shard));
        };
        if !node.memory().gate.is_open() {
            return Some(format!("a node of shard {} has not checked in", node.shard));
        }
        if own.outgoing.is_some() || own.incoming.is_some() || !own.leftovers.is_empty() || !own.wanted.is_empty() {
            return Some(format!("unfinished: {own:?}"));
        }
        if let Some((key, _)) = state.stored().find(|(key, _)| !state.owns(key)) {
            return Some(format!("shard {} has the key {}", own.shard, key.escape_ascii()));
        }
        owned = &owned | &own.slots;
    }
    (owned != Slots::all()).then(|| format!("no shard has the slots {}", &Slots::all() - &owned))
}

/// Waits until all is in order, or reports what is not.
async fn settle(world: &Arc<World>) {
    let end = Instant::now() + CALM_TIME;
    while let Some(disorder) = disorder(world) {
        if Instant::now() > end {
            return world.report(disorder);
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn calm_down(world: &Arc<World>) {
    (1..=SHARDS_COUNT).for_each(|shard| world.with_cluster(shard, Cluster::end_faults));
    settle(world).await;
}

/// Ends all faults. Returns the leader of the first shard, and a key that it owns.
async fn calm_source(world: &Arc<World>) -> (Node, Vec<u8>) {
    calm_down(world).await;
    let source = world.leader(1).expect("it has a leader");
    let key = (0..).map(key).map(String::into_bytes).find(|key| source.local().owns(key)).expect("it has slots");
    (source, key)
}

/// Begins to move the slot of a key to the second shard.
async fn order_move(source: &Node, key: &[u8]) {
    let slots = [slot_of(key)].into_iter().collect();
    assert_eq!(source.run(orders::begin_move(source, &slots, 2, None)).await, Some(Ok(())));
}

/// The shards are founded, slots move under faults, and all comes to rest.
async fn play(world: &Arc<World>) {
    world.pause(if world.below(3) == 0 { 5000 } else { 1 }).await;
    calm_down(world).await;

    let calm_ms_max = [2000, 8000, 16_000][world.below(3) as usize];
    let end = Instant::now() + FAULTS_TIME;
    let last_call = end + Duration::from_millis(LATE_MS_MAX);
    let queues = (0..KEYS_COUNT).map(|one| clients::use_queue(Arc::clone(world), key(one), one % 2 == 0, last_call));
    let locks =
        (0..KEYS_COUNT).map(|one| clients::hold_lock(Arc::clone(world), key(one), [9, 5000][one as usize % 2], end));
    let orders = (1..=SHARDS_COUNT).map(|shard| operate(world, shard, end));
    let faults = (1..=SHARDS_COUNT).map(|shard| faults::harm(world, shard, end));
    let spells = (1..=SHARDS_COUNT).map(|shard| faults::alternate(world, shard, calm_ms_max, end));
    let all_faults = async {
        join_all(spells).await;
        world.state.lock().mishaps = 0;
    };
    tokio::join!(all_faults, join_all(orders), join_all(faults), join_all(queues), join_all(locks));
    settle(world).await;
}

/// Plays a scenario in the world of a seed. Returns what has happened, or the violations.
///
/// # Panics
///
/// If a check of a single cluster fails.
fn simulate(seed: u64, scenario: impl AsyncFnOnce(&Arc<World>)) -> Result<(Counts, Report), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let world = runtime.block_on(async { World::new(seed) });
    let failure = |cause: &str| {
        let timeline = |shard| format!("shard {shard}:\n{}\n", world.with(shard, |shard| shard.cluster.timeline()));
        let timelines: String = (1..=SHARDS_COUNT).map(timeline).collect();
        let test = std::thread::current().name().unwrap_or("moves::tests").to_owned();
        format!(
            "{timelines}{cause}\nseed {seed} failed\nagain: KV_SEED={seed} cargo test -p kv-server --lib {test} -- --include-ignored"
        )
    };
    let run = catch_unwind(AssertUnwindSafe(|| {
        runtime.block_on(select(pin!(world.run()), pin!(scenario(&world))));
        let (state, mut report) = (&mut *world.state.lock(), Report::default());
        if !state.violations.is_empty() {
            return Err(state.violations.join("\n"));
        }
        state.shards.iter_mut().for_each(|shard| report.add(&shard.cluster.finish()));
        Ok((state.counts.clone(), report))
    }));
    run.unwrap_or_else(|_| panic!("{}", failure("see the panic above"))).map_err(|violations| failure(&violations))
}

#[expect(clippy::print_stdout, reason = "prints the report")]
fn run_seed(seed: u64) -> (Counts, Report) {
    let (counts, report) = simulate(seed, play).unwrap_or_else(|failure| panic!("{failure}"));
    println!("seed {seed}: {counts:?}\n{report}");
    (counts, report)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

#[test]
#[ignore = "runs many seeds"]
fn slots_move_under_faults_without_a_loss() {
    use Fault::*;
    if let Some(seed) = number("KV_SEED") {
        run_seed(seed);
        return;
    }
    let seeds = number("KV_SEEDS").map_or(DEFAULT_SEED..DEFAULT_SEED + 1, |count| 1..count + 1);
    let runs: Vec<_> = seeds.clone().map(run_seed).collect();
    let (runs_count, mut all) = (runs.len() as u64, Report::default());
    runs.iter().for_each(|(_, report)| all.add(report));
    let total = |count: fn(&Counts) -> u64| runs.iter().map(|(counts, _)| count(counts)).sum::<u64>();

    assert!(total(|counts| counts.moves) >= 2 * runs_count, "too few moves were completed");
    assert!(total(|counts| counts.operations) >= 100 * runs_count, "too few operations were answered");
    assert!(total(|counts| counts.expiries) >= 5 * runs_count, "too few locks have expired");
    assert!(total(|counts| counts.mishaps) > 0, "no call was lost, late or repeated");
    assert!(all.operations > 0 && all.leases > 0 && all.delivered > 0, "a check of the clusters had no input");
    for kinds in [
        &[FailedSync, FullDisk, HungDisk, BitFlip, Wipe, CheckpointLoss, OlderCopy][..],
        &[Kill, PowerLoss, TotalPowerLoss],
        &[OneWayCut, PartialPartition, Isolation, Split],
    ] {
        assert!(kinds.iter().any(|kind| all.faults.contains_key(kind)), "none of {kinds:?} has happened");
    }
    if runs_count >= SEEDS_FOR_COVERAGE {
        assert_eq!(all.missing(), [], "kinds of faults that never happened");
        assert!(all.faults.contains_key(&WrongState), "no state has diverged");
        assert!(total(|counts| counts.restores) > 0, "no shard was restored");
        let (again, first) = (run_seed(seeds.start), &runs[0]);
        assert_eq!((&again.0, again.1.to_string()), (&first.0, first.1.to_string()), "a seed gives another run");
    }
}

/// The search for each mistake begins at a seed that finds it soon. That only saves time.
#[test]
#[ignore = "searches for a planted mistake"]
fn the_simulation_finds_planted_mistakes() {
    for (mistake, first) in [
        (Mistake::NoRoundAfterFreeze, 2),
        (Mistake::ClocksTakenForEqual, 5),
        (Mistake::SilenceTakenForRefusal, 4),
        (Mistake::UncomparedCopyOwned, 8),
        (Mistake::LateWritesAccepted, 4),
    ] {
        PLANTED.set(Some(mistake));
        assert!((first..first + 40).any(|seed| simulate(seed, play).is_err()), "{mistake:?} was not found");
    }
}
