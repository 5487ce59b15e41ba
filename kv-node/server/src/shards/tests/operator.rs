//! What the operator of a simulation does by the manual.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use kv_store::unstable::{ReadViewExt, Slots, slot_of};
use tokio::time::{Instant, sleep};

use super::checks::{self, Loss, keys, setting_of};
use super::process::{Process, Purpose};
use super::world::{Addresses, World};
use crate::shards::calls::Failure;
use crate::shards::host::Host;
use crate::shards::membership::seats;
use crate::shards::moves::orders;
use crate::shards::ownership::Stage;

const PATIENCE: Duration = Duration::from_secs(60);

/// Tries something until it succeeds. If it never does, that is a violation, and this never
/// returns.
pub(super) async fn until<T, E: ToString>(
    world: &World,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(error) if Instant::now() > deadline => {
                world.report(format!("{what}: {}", error.to_string()));
                return pending().await;
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

pub(super) async fn await_stage(world: &World, process: &Process, stage: Stage) {
    let what = format!("shard {} at {} is not {stage:?}", process.shard(), process.address());
    let look =
        async || Some(process.host().stage()).filter(|now| *now != stage).map_or(Ok(()), |now| Err(format!("{now:?}")));
    until(world, &what, look).await;
}

/// The running shards of production.
pub(super) fn shards(world: &World) -> Vec<Arc<Process>> {
    let addresses = world.production.lock().clone();
    addresses
        .values()
        .filter_map(|address| world.at(address))
        .filter(|one| one.purpose == Purpose::Production)
        .collect()
}

/// Any running shard of production but this one.
pub(super) fn other_than(world: &World, shard: u64) -> Arc<Process> {
    world.choose(shards(world).into_iter().filter(|other| other.shard() != shard).collect()).expect("there are several")
}

pub(super) fn new_addresses(world: &World, shards: impl IntoIterator<Item = u64>) -> Addresses {
    shards.into_iter().map(|shard| (shard, world.new_name("machine"))).collect()
}

/// Founds a cluster of two shards, writes the keys, and adds a third.
pub(super) async fn found(world: &Arc<World>) {
    let addresses = new_addresses(world, [1, 2]);
    world.production.lock().clone_from(&addresses);
    for shard in [2, 1] {
        world.start(shard, &addresses, Purpose::Production, world.empty_disk());
        world.pause(500).await;
    }
    repair(world).await;
    add(world, 3).await;
    repair(world).await;
}

/// Starts an empty shard on a new machine. Returns it, and the addresses of all shards with it.
pub(super) async fn start_newcomer(world: &Arc<World>, shard: u64) -> (Arc<Process>, Addresses) {
    let mut addresses = world.production.lock().clone();
    addresses.extend(new_addresses(world, [shard]));
    let new = world.start(shard, &addresses, Purpose::Production, world.empty_disk());
    await_stage(world, &new, Stage::NotAdded).await;
    (new, addresses)
}

/// Starts an empty shard on a new machine, and adds it.
pub(super) async fn add(world: &Arc<World>, shard: u64) -> Arc<Process> {
    let (new, addresses) = start_newcomer(world, shard).await;
    world.pause(1500).await;
    if setting_of(&new) != 0 || !new.own().claims.is_empty() || new.own().roster.is_some() {
        world.report("a shard that was never added has got settings or the map".to_owned());
    }
    let through = other_than(world, shard);
    until(world, "shard add", async || seats::add(through.host(), shard, new.options.own_addresses()).await).await;
    *world.production.lock() = addresses;
    new
}

fn key_slots() -> Slots {
    keys().map(|key| slot_of(key.as_bytes())).collect()
}

/// Moves the slots of a few keys, again and again.
pub(super) async fn move_slots(world: &World) -> Infallible {
    loop {
        world.pause(500).await;
        let targets = world.production.lock().keys().copied().collect();
        let is_resting = world.expectations.lock().is_resting;
        let Some((source, to)) = world.choose(world.serving()).zip(world.choose(targets)) else { continue };
        let chosen: Slots = keys().filter(|_| world.below(2) == 0).map(|key| slot_of(key.as_bytes())).collect();
        if !is_resting && orders::begin_move(source.host(), &(&chosen & &source.own().slots), to, None).await.is_ok() {
            world.count("moves");
        }
    }
}

/// Moves the slot of some key between two shards, unless the source has none, and waits for that.
pub(super) async fn move_a_slot(world: &World, source: &Process, target: &Process) {
    let Some(slot) = (&source.own().slots & &key_slots()).iter().next() else { return };
    move_until_gone(world, source, target.shard(), |slots| slots & &[slot].into_iter().collect()).await;
}

/// Moves those slots of a shard that `choose` picks, until it picks none.
pub(super) async fn move_until_gone(world: &World, source: &Process, to: u64, choose: impl Fn(&Slots) -> Slots) {
    let attempt = async || {
        let slots = choose(&source.own().claim());
        if slots.is_empty() {
            return Ok(());
        }
        orders::begin_move(source.host(), &slots, to, None).await?;
        Err(Failure::Busy("it has not ended".to_owned()))
    };
    until(world, "shard move", attempt).await;
}

/// Does what `shard status` advises, until all is in order.
pub(super) async fn repair(world: &World) {
    world.expectations.lock().is_resting = true;
    let attempt = async || {
        assign_and_discard(world).await.map_err(|failure| failure.to_string())?;
        disorder(world).map_or(Ok(()), Err)
    };
    until(world, "the cluster does not come to rest", attempt).await;
    checks::visit_keys(world);
    let mut expectations = world.expectations.lock();
    (expectations.is_resting, expectations.may_lose_slots) = (false, false);
    world.tell("all is in order".to_owned());
}

async fn assign_and_discard(world: &World) -> Result<(), Failure> {
    let all = shards(world);
    if !all.iter().all(|process| process.serves()) || !world.expectations.lock().may_lose_slots {
        return Ok(());
    }
    let taken = |process: &Arc<Process>| &(&process.own().claim() | &process.own().sealed()) | &process.own().wanted;
    let unowned = all.iter().fold(Slots::all(), |left, process| &left - &taken(process));
    let Some(keeper) = all.iter().find(|process| !process.own().withheld.is_empty()) else {
        return assign(world, &other_than(world, 0), &unowned, Loss::Keys).await;
    };
    world.count("withheld slots");
    let resumed = &keeper.own().withheld & &unowned;
    if resumed.is_empty() {
        return orders::discard(keeper.host()).await.map(drop);
    }
    assign(world, keeper, &resumed, Loss::RecentWrites).await
}

async fn assign(world: &World, to: &Process, slots: &Slots, loss: Loss) -> Result<(), Failure> {
    if slots.is_empty() {
        return Ok(());
    }
    world.tell(format!("assigns {slots} to shard {}", to.shard()));
    world.expectations.lock().accept(slots, loss);
    orders::want(to.host(), slots).await
}

/// What is not in order yet.
fn disorder(world: &World) -> Option<String> {
    let all = shards(world);
    let first = all[0].own();
    let mut owned = Slots::default();
    for process in &all {
        let (own, state) = (process.own(), process.local());
        let is_busy = own.outgoing.is_some() || own.incoming.is_some() || !(&own.leftovers | &own.wanted).is_empty();
        let problem = if !process.serves() {
            "does not serve"
        } else if is_busy || !own.withheld.is_empty() {
            "has unfinished work"
        } else if state.stored().any(|(key, _)| !state.owns(key)) {
            "has a key of another shard"
        } else if (&own.roster, &own.claims) != (&first.roster, &first.claims)
            || first.claims.held_by(own.shard) != own.slots
        {
            "has not stored the same map as the others"
        } else if setting_of(process) != setting_of(&all[0]) {
            "has another setting"
        } else {
            owned = &owned | &own.slots;
            continue;
        };
        return Some(format!("shard {} {problem}", own.shard));
    }
    let is_whole =
        first.roster.as_ref().is_some_and(|roster| roster.registered().eq(all.iter().map(|one| one.shard())));
    (owned != Slots::all() || !is_whole).then(|| "some slots or shards are missing".to_owned())
}
