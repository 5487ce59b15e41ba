//! The mistakes and disasters of a simulation. Each checks its own symptoms, and ends with all
//! shards of production running.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::join_all;
use kv_store::unstable::{ReadViewExt, Slots};
use tokio::time::{sleep, timeout};

use super::checks::{Loss, change_setting};
use super::operator::{add, await_stage, move_a_slot, move_until_gone, new_addresses, other_than, shards, until};
use super::process::{Disk, Process, Purpose};
use super::world::World;
use crate::shards::host::Host;
use crate::shards::membership::{admission, seats};
use crate::shards::moves::orders;
use crate::shards::ownership::Stage;

/// Long enough for a shard to do what it must not.
const OBSERVATION_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) enum Blunder {
    Wipe,
    PutBack,
    RestoreOne,
    RestoreSome,
    RestoreAll,
    RestoreBesidePredecessor,
    RestoreWithoutLaterShard,
    RunCopy,
    ReuseAddress,
    ReuseNumber,
    CutOff,
    GiveUpEachOther,
}

impl Blunder {
    pub(super) const ALL: [Blunder; 12] = [
        Blunder::Wipe,
        Blunder::PutBack,
        Blunder::RestoreOne,
        Blunder::RestoreSome,
        Blunder::RestoreAll,
        Blunder::RestoreBesidePredecessor,
        Blunder::RestoreWithoutLaterShard,
        Blunder::RunCopy,
        Blunder::ReuseAddress,
        Blunder::ReuseNumber,
        Blunder::CutOff,
        Blunder::GiveUpEachOther,
    ];

    pub(super) async fn make(self, world: &Arc<World>) {
        world.pause(1500).await;
        let victim = other_than(world, 0);
        world.tell(format!("{self:?}, with shard {}", victim.shard()));
        match self {
            Blunder::Wipe => wipe(world, &victim).await,
            Blunder::PutBack => put_back(world, &victim).await,
            Blunder::RestoreOne => restore(world, vec![victim]).await,
            Blunder::RestoreSome => {
                restore(world, shards(world).into_iter().filter(|one| one.shard() != victim.shard()).collect()).await;
            }
            Blunder::RestoreAll => restore(world, shards(world)).await,
            Blunder::RestoreBesidePredecessor => restore_beside_predecessor(world, &victim).await,
            Blunder::RestoreWithoutLaterShard => restore_without_later_shard(world).await,
            Blunder::RunCopy => run_copy(world, &victim).await,
            Blunder::ReuseAddress => reuse_address(world, &victim).await,
            Blunder::ReuseNumber => reuse_number(world, &victim).await,
            Blunder::CutOff => cut_off(world, &victim).await,
            Blunder::GiveUpEachOther => give_up_each_other(world, &victim).await,
        }
    }
}

/// Waits for any moment, or for one in which slots move from or to this shard.
async fn await_moment(world: &World, process: &Process) {
    let is_late = world.below(2) == 0;
    let is_moving = || {
        let own = process.own();
        if is_late {
            own.paused().is_some() || !own.sealed().is_empty()
        } else {
            own.outgoing.is_some() || own.incoming.is_some()
        }
    };
    let moving = async {
        while !is_moving() {
            world.pause(2).await;
        }
        world.pause(15).await;
        world.count("mistakes during a move");
    };
    let _ = timeout(Duration::from_millis(if world.below(3) == 0 { world.below(500) } else { 3000 }), moving).await;
}

async fn back_up(world: &World, process: &Process) -> Disk {
    await_moment(world, process).await;
    process.copy_disk()
}

/// Stops a shard whose present state will not come back.
fn abandon(world: &World, process: &Process) -> Disk {
    let own = process.own();
    world.expectations.lock().accept(&(&own.claim() | &own.sealed()), Loss::RecentWrites);
    world.stop(process)
}

fn expect(world: &World, holds: bool, otherwise: &str) {
    if !holds {
        world.report(otherwise.to_owned());
    }
}

async fn wipe(world: &Arc<World>, victim: &Process) {
    await_moment(world, victim).await;
    let disk = world.stop(victim);
    let addresses = world.production.lock().clone();
    let empty = world.start(victim.shard(), &addresses, Purpose::Production, world.empty_disk());
    await_stage(world, &empty, Stage::Lost).await;
    world.pause(3000).await;
    let disk = match world.below(3) {
        0 => disk,
        1 => world.restored(&disk),
        _ => {
            world.expectations.lock().accept(&victim.own().claim(), Loss::RecentWrites);
            let through = other_than(world, victim.shard());
            until(world, "shard assign", async || seats::replace_lost(through.host(), victim.shard()).await).await;
            return;
        }
    };
    world.stop(&empty);
    world.start_as(&empty, disk);
}

async fn put_back(world: &Arc<World>, victim: &Process) {
    let copy = back_up(world, victim).await;
    move_a_slot(world, victim, &other_than(world, victim.shard())).await;
    await_moment(world, victim).await;
    abandon(world, victim);
    // Calls to it fail meanwhile.
    sleep(Duration::from_secs(1)).await;
    let earlier = world.start_as(victim, copy);
    if world.below(3) == 0 {
        // Nothing can keep it from serving, until it reaches another shard.
        earlier.is_cut_off.store(true, Relaxed);
        earlier.is_shunned.store(true, Relaxed);
        sleep(OBSERVATION_TIME).await;
        expect(world, earlier.memory().gate.is_isolated(), "a shard does not know that it has reached no other");
        earlier.is_cut_off.store(false, Relaxed);
        sleep(Duration::from_secs(2)).await;
        earlier.is_shunned.store(false, Relaxed);
    }
}

/// Restores shards from backups of different times, on their machines or on new ones.
async fn restore(world: &Arc<World>, victims: Vec<Arc<Process>>) {
    let mut backups = Vec::new();
    for victim in &victims {
        backups.push(back_up(world, victim).await);
    }
    await_moment(world, &victims[0]).await;
    let predecessors: Vec<Disk> = victims.iter().map(|victim| abandon(world, victim)).collect();
    let is_alone = shards(world).is_empty();
    let is_elsewhere = world.below(2) == 0;
    if is_elsewhere {
        world.production.lock().extend(new_addresses(world, victims.iter().map(|victim| victim.shard())));
    }
    if is_alone {
        world.expectations.lock().give_up_setting();
    }
    let addresses = world.production.lock().clone();
    let mut restored = Vec::new();
    for (victim, backup) in victims.iter().zip(&backups) {
        world.pause(1500).await;
        restored.push(world.start(victim.shard(), &addresses, Purpose::Production, world.restored(backup)));
    }
    for process in &restored {
        await_stage(world, process, Stage::Member).await;
    }
    let ids = [&restored[0], &victims[0]].map(|process| process.own().roster.as_ref().map(|roster| roster.id.clone()));
    expect(world, (ids[0] != ids[1]) == is_alone, "only shards that are all restored get a new id");
    if is_elsewhere && !is_alone {
        expect_retirement(world, &victims[0], predecessors[0].copy()).await;
    }
}

/// Starts a shard again that has lost its seat. It must stop serving, and keep its keys.
async fn expect_retirement(world: &Arc<World>, former: &Process, disk: Disk) {
    let returned = world.start_as(former, disk);
    let kept_count = |process: &Process| process.local().stored().filter(|(key, _)| former.local().owns(key)).count();
    let before = kept_count(&returned);
    let is_outside = async || returned.host().stage().is_outside().then_some(()).ok_or("it does not know");
    until(world, "a shard has lost its seat", is_outside).await;
    world.pause(2000).await;
    expect(world, kept_count(&returned) >= before, "a shard that has lost its seat has deleted keys");
    world.stop(&returned);
}

async fn restore_beside_predecessor(world: &Arc<World>, victim: &Process) {
    let backup = back_up(world, victim).await;
    let mut addresses = world.production.lock().clone();
    addresses.extend(new_addresses(world, [victim.shard()]));
    // Of two that are restored at once, only one may get the seat.
    let mut rival_addresses = addresses.clone();
    rival_addresses.extend(new_addresses(world, [victim.shard()]));
    let candidates = [&addresses, &rival_addresses]
        .map(|all| world.start(victim.shard(), all, Purpose::Production, world.restored(&backup)));
    let is_admitted = |process: &&Arc<Process>| process.host().stage() != Stage::Restored;
    for _ in 0..OBSERVATION_TIME.as_millis() / 5 {
        expect(
            world,
            !candidates.iter().any(|one| is_admitted(&one)),
            "a shard is admitted while its predecessor answers",
        );
        sleep(Duration::from_millis(5)).await;
    }
    abandon(world, victim);

    // If the predecessor has confirmed writes meanwhile, an operator has to admit one.
    let find = async || {
        sleep(OBSERVATION_TIME).await;
        if let Some(winner) = candidates.iter().position(|one| one.host().stage() == Stage::Member) {
            return Ok(winner);
        }
        let admit = async |candidate: &Arc<Process>| {
            let through = other_than(world, victim.shard());
            admission::admit(through.host(), victim.shard(), candidate.options.own_addresses()).await
        };
        Err(format!("{:?}", join_all(candidates.iter().map(admit)).await))
    };
    let winner = until(world, "a restored shard is admitted", find).await;
    sleep(OBSERVATION_TIME).await;
    world.stop(&candidates[1 - winner]);
    world.production.lock().insert(victim.shard(), candidates[winner].address().to_owned());
}

/// All shards of a backup are restored on their machines, but one that was added later still runs.
async fn restore_without_later_shard(world: &Arc<World>) {
    let victims = shards(world);
    let addresses = world.production.lock().clone();
    let backups: Vec<Disk> = victims.iter().map(|victim| victim.copy_disk()).collect();
    let later = add(world, addresses.keys().max().map_or(1, |shard| shard + 1)).await;
    move_a_slot(world, &other_than(world, later.shard()), &later).await;
    await_moment(world, &later).await;
    let mut running = victims.clone();
    let all_addresses = world.production.lock().clone();
    for addresses in [addresses, all_addresses] {
        running.iter().for_each(|process| drop(abandon(world, process)));
        world.expectations.lock().give_up_setting();
        // The copy confirms changes that the later shard never hears of.
        world.expectations.lock().is_resting = true;
        world.pause(1000).await;
        let start = |(victim, backup): (&Arc<Process>, _)| {
            world.start(victim.shard(), &addresses, Purpose::Production, world.restored(backup))
        };
        running = victims.iter().zip(&backups).map(start).collect();
        for process in &running {
            await_stage(world, process, Stage::Member).await;
        }
        world.pause(2000).await;
    }
}

/// A drill beside production. Later the copy also gets the address of a shard that is down.
async fn run_copy(world: &Arc<World>, victim: &Process) {
    let originals = shards(world);
    let mut addresses = new_addresses(world, originals.iter().map(|original| original.shard()));
    await_moment(world, victim).await;
    let backups: Vec<Disk> = originals.iter().map(|original| original.copy_disk()).collect();
    let mut copies = Vec::new();
    for (original, backup) in originals.iter().zip(&backups) {
        copies.push(world.start(original.shard(), &addresses, Purpose::Copy, world.restored(backup)));
        world.pause(2000).await;
    }
    for copy in &copies {
        await_stage(world, copy, Stage::Member).await;
    }
    change_setting(&copies[0], u32::MAX.into()).await;
    sleep(Duration::from_secs(1)).await;

    let keys_count = |all: &[Arc<Process>]| all.iter().map(|copy| copy.local().len()).sum::<u64>();
    let before = keys_count(&copies);
    let disk = world.stop(victim);
    addresses.insert(victim.shard(), victim.address().to_owned());
    let disks: Vec<Disk> = copies.iter().map(|copy| world.stop(copy)).collect();
    let start = |(copy, disk): (&Arc<Process>, Disk)| world.start(copy.shard(), &addresses, Purpose::Copy, disk);
    let copies: Vec<_> = copies.iter().zip(disks).map(start).collect();
    let shared = async || {
        let served = |all: &[Arc<Process>]| all.iter().fold(Slots::default(), |all, one| &all | &one.own().slots);
        Some(&served(&copies) & &served(&shards(world))).filter(|slots| !slots.is_empty()).map_or(Ok(()), Err)
    };
    until(world, "a copy serves slots of a shard that has contacted it", shared).await;
    world.pause(1000).await;
    expect(world, keys_count(&copies) == before, "a copy has deleted keys");
    copies.iter().for_each(|copy| drop(world.stop(copy)));
    world.start_as(victim, disk);
}

async fn reuse_address(world: &Arc<World>, victim: &Process) {
    await_moment(world, victim).await;
    let disk = world.stop(victim);
    let mut addresses = new_addresses(world, [1, 99]);
    addresses.insert(victim.shard(), victim.address().to_owned());
    let start = |shard: &u64| world.start(*shard, &addresses, Purpose::Unrelated, world.empty_disk());
    let strangers: Vec<_> = addresses.keys().map(start).collect();
    for stranger in &strangers {
        await_stage(world, stranger, Stage::Member).await;
    }
    change_setting(&strangers[0], u32::MAX.into()).await;
    let restarted = other_than(world, victim.shard());
    let restarted = world.start_as(&restarted, world.stop(&restarted));
    sleep(OBSERVATION_TIME).await;
    let is_named = restarted.host().strangers().iter().any(|text| text.contains("belongs to another cluster"));
    expect(world, is_named, "a stranger is not reported");
    strangers.iter().for_each(|stranger| drop(world.stop(stranger)));
    world.start_as(victim, disk);
}

/// Removes a shard in good order or by force, and gives its number to a new one. Then it returns.
async fn reuse_number(world: &Arc<World>, victim: &Process) {
    let shard = victim.shard();
    let through = other_than(world, shard);
    let refusal = seats::forget(through.host(), shard).await;
    expect(world, refusal.is_err(), "a shard that answers was removed by force");
    await_moment(world, victim).await;
    world.production.lock().remove(&shard);
    let disk = if world.below(2) == 0 {
        let leave = async || {
            move_until_gone(world, victim, through.shard(), Slots::clone).await;
            seats::leave(victim.host()).await
        };
        until(world, "shard remove", leave).await;
        world.stop(victim)
    } else {
        let disk = abandon(world, victim);
        move_beside_dead(world, &through, shard).await;
        until(world, "shard remove by force", async || seats::forget(through.host(), shard).await).await;
        super::operator::repair(world).await;
        disk
    };
    let successor = add(world, shard).await;
    move_a_slot(world, &through, &successor).await;
    expect_retirement(world, victim, disk).await;
}

/// A dead shard holds up only a shard with which it was in the middle of a hand-over.
async fn move_beside_dead(world: &World, source: &Process, dead: u64) {
    let target = other_than(world, source.shard());
    // A call that it has sent may still arrive.
    sleep(Duration::from_secs(1)).await;
    let is_bound = |process: &Process| {
        let own = process.own();
        own.outgoing.as_ref().is_some_and(|one| one.to == dead)
            || own.incoming.as_ref().is_some_and(|one| one.seal.is_some())
    };
    if !shards(world).iter().any(|process| is_bound(process)) {
        move_a_slot(world, source, &target).await;
    }
}

/// Changes go on at both sides, and the first one afterwards is made on any shard.
async fn cut_off(world: &Arc<World>, victim: &Process) {
    await_moment(world, victim).await;
    victim.is_cut_off.store(true, Relaxed);
    sleep(OBSERVATION_TIME).await;
    victim.is_cut_off.store(false, Relaxed);
    world.pause(2000).await;
}

/// During a partition, each side gives up the other, and takes its slots. Then they meet.
async fn give_up_each_other(world: &Arc<World>, victim: &Process) {
    super::operator::repair(world).await;
    victim.is_cut_off.store(true, Relaxed);
    victim.is_shunned.store(true, Relaxed);
    world.production.lock().remove(&victim.shard());
    world.expectations.lock().accept(&victim.own().claim(), Loss::Keys);

    let through = other_than(world, victim.shard());
    until(world, "shard remove by force", async || seats::forget(through.host(), victim.shard()).await).await;
    for shard in victim.own().other_holders() {
        until(world, "shard remove by force", async || seats::forget(victim.host(), shard).await).await;
    }
    let take_all = async || {
        let _ = orders::want(victim.host(), &Slots::all()).await;
        victim.own().has_all_slots().then_some(()).ok_or("it lacks some slots")
    };
    until(world, "shard assign", take_all).await;
    super::operator::repair(world).await;

    world.expectations.lock().is_resting = true;
    victim.is_cut_off.store(false, Relaxed);
    let shared = async || {
        let served = shards(world).iter().fold(Slots::default(), |all, one| &all | &one.own().slots);
        Some(&served & &victim.own().slots).filter(|slots| !slots.is_empty()).map_or(Ok(()), Err)
    };
    until(world, "both sides serve", shared).await;
    sleep(OBSERVATION_TIME).await;
    let is_reported = |process: &Process| !process.host().conflicts().is_empty();
    expect(world, is_reported(victim) && is_reported(&through), "a rival is not reported");

    world.stop(victim);
    world.expectations.lock().may_lose_slots = true;
    super::operator::repair(world).await;
    add(world, victim.shard()).await;
}
