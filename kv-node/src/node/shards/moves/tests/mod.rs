//! Moves slots among simulated shards, with faults, from one seed and in simulated time.
//!
//! Nodes crash and are cut off, former leaders go on, writes and calls are lost, late or repeated,
//! clocks differ, moves are cancelled, and shards are restored at any step. No slot may have two
//! owners, each key must be linearizable, and no TTL may run short. Once the faults end, all slots
//! must be served, and no key may be left where it does not belong.

mod clients;
mod world;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kv_store::{Slots, slot_of};
use tokio::time::{Instant, sleep};

use self::world::{LATE_MS_MAX, NODES_COUNT, World};
use super::host::Host;
use super::orders;
use super::planted::{Mistake, PLANTED};
use crate::node::ownership::Ownership;

const FAULTS_TIME: Duration = Duration::from_secs(20);
const CALM_TIME: Duration = Duration::from_secs(40);
const KEYS_COUNT: u64 = 8;

fn key(number: u64) -> String {
    format!("key {number}")
}

fn start(seed: u64, shards_count: u64) -> Arc<World> {
    let world = World::new(seed, shards_count);
    (1..=shards_count).for_each(|shard| (0..NODES_COUNT).for_each(|node| world.node(shard, node).start()));
    world
}

fn in_simulated_time<T>(run: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(run)
}

/// Orders moves of the keys' slots, and cancels a few.
async fn operate(world: &Arc<World>, end: Instant) {
    while Instant::now() < end {
        world.pause(150).await;
        let node = world.node(1 + world.below(3), 0);
        let chosen: Slots =
            (0..KEYS_COUNT).filter(|_| world.below(2) == 0).map(|one| slot_of(key(one).as_bytes())).collect();
        let slots = &chosen & &Ownership::of(&node.local()).unwrap_or_default().slots;
        let rate = (world.below(3) == 0).then_some(20_000);
        let _ = match world.below(15) {
            0 => orders::cancel_move(&node, "cancelled").await.map(drop),
            1 => orders::want(&node, &chosen).await,
            _ => orders::begin_move(&node, &slots, 1 + world.below(3), rate).await,
        };
    }
}

/// Lets faults happen to one shard.
async fn harm(world: &Arc<World>, shard: u64, end: Instant) {
    let nodes = [0, 1].map(|node| world.node(shard, node));
    while Instant::now() < end {
        world.pause(1500).await;
        // Half of the faults wait for a hand-over.
        let is_handing_over =
            |shard: &world::Shard| Ownership::of(&shard.store).is_some_and(|own| own.paused().is_some());
        for _ in 0..world.below(2) * 150 {
            if world.state.lock().shards.iter().any(is_handing_over) {
                break;
            }
            world.pause(5).await;
        }
        let (leader, other) = if nodes[0].is_leader() { (&nodes[0], &nodes[1]) } else { (&nodes[1], &nodes[0]) };
        let set_leader =
            |node: &world::Node, leads| node.with(|shard| shard.nodes[node.node].believes_it_leads = leads);
        match world.below(12) {
            0..4 => leader.stop(),
            4..8 => leader.with(|shard| shard.nodes[leader.node].stuck_at = Some(shard.last())),
            8..11 => {}
            _ => {
                nodes.iter().for_each(world::Node::stop);
                sleep(Duration::from_millis(2 * LATE_MS_MAX)).await;
                leader.with(|shard| {
                    shard.cluster += 1;
                    shard.look_at_slots();
                });
                other.start();
            }
        }
        world.pause(100).await;
        set_leader(other, true);
        world.pause(800).await;
        set_leader(leader, false);
        leader.with(|shard| shard.nodes[leader.node].stuck_at = None);
        if leader.with(|shard| shard.nodes[leader.node].tasks.is_empty()) {
            leader.start();
        }
    }
}

/// What is still wrong when the faults are long over.
fn disorder(world: &World) -> Option<String> {
    let (state, mut owned) = (world.state.lock(), Slots::default());
    for shard in &state.shards {
        let own = Ownership::of(&shard.store).unwrap_or_default();
        if own.outgoing.is_some() || own.incoming.is_some() || !own.leftovers.is_empty() || !own.wanted.is_empty() {
            return Some(format!("unfinished: {own:?}"));
        }
        if let Some((key, _)) = shard.store.stored().find(|(key, _)| !shard.store.owns(key)) {
            return Some(format!("shard {} has the key {}", own.shard, key.escape_ascii()));
        }
        owned = &owned | &own.slots;
    }
    (owned != Slots::all()).then(|| format!("no shard has the slots {}", &Slots::all() - &owned))
}

/// Returns the violations, and the highest epoch.
fn simulate(seed: u64) -> (Vec<String>, u64) {
    in_simulated_time(async {
        let (world, end) = (start(seed, 3), Instant::now() + FAULTS_TIME);
        world.state.lock().mishaps = [0, 3, 20][seed as usize % 3];
        let queues = (0..KEYS_COUNT)
            .map(|one| clients::use_queue(Arc::clone(&world), key(one), one % 2 == 0, end + CALM_TIME / 4));
        let locks = (0..KEYS_COUNT)
            .map(|one| clients::hold_lock(Arc::clone(&world), key(one), [9, 5000][one as usize % 2], end));
        let faults = async {
            tokio::join!(operate(&world, end), join_all((1..=3).map(|shard| harm(&world, shard, end))));
            world.state.lock().mishaps = 0;
        };
        tokio::join!(faults, join_all(queues), join_all(locks));
        while disorder(&world).is_some() && Instant::now() < end + 2 * CALM_TIME {
            sleep(Duration::from_millis(500)).await;
        }
        let disorder = disorder(&world);
        (1..=3).for_each(|shard| (0..NODES_COUNT).for_each(|node| world.node(shard, node).stop()));
        let state = world.state.lock();
        let epoch = state.shards.iter().filter_map(|shard| Some(Ownership::of(&shard.store)?.epoch)).max();
        (state.violations.iter().cloned().chain(disorder).collect(), epoch.unwrap_or(0))
    })
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    // Seed 7 has a write that comes between a round and the next page.
    number("KV_SEED").map_or(number("KV_SEEDS").map_or(5..8, |count| 0..count), |seed| seed..seed + 1)
}

#[test]
fn slots_move_under_faults_without_a_loss() {
    let mut epochs = 0;
    for seed in seeds() {
        let (violations, epoch) = simulate(seed);
        assert!(violations.is_empty(), "KV_SEED={seed}: {violations:#?}");
        epochs += epoch;
    }
    assert!(epochs > 10 * (seeds().end - seeds().start - 1), "slots have moved: {epochs}");
}

#[test]
fn heavy_the_simulation_finds_planted_mistakes() {
    use Mistake::*;
    for mistake in
        [NoRoundAfterFreeze, ClocksTakenForEqual, SilenceTakenForRefusal, UncomparedCopyOwned, LateWritesAccepted]
    {
        PLANTED.set(Some(mistake));
        let found = (0..100).find(|seed| !simulate(*seed).0.is_empty());
        assert!(found.is_some(), "{mistake:?}");
    }
}
