//! The commands with which an operator gives up keys, or chooses between two copies of them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node_resp::Frame;
use kv_server::unstable::ownership::Stage;
use kv_store::unstable::Slots;

use super::{Cluster, Moving, await_idle, check, one_shard, order_with_peers, plan};
use crate::cli::print_line;
use crate::cli::remote::shards::{ASK_AGAIN_AFTER, Fleet, ShardError};

/// How long the target of a move may take to end it when its source is gone.
const SETTLING_TIME_MAX: Duration = Duration::from_secs(30);

/// Puts a restored shard in the place of its predecessor.
pub(super) fn admit(cluster: &Cluster, peers: &[(u64, String)]) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    let shard = one_shard(peers)?;
    check(fleet.roster.is_some(), || "nothing was admitted: --addr must be a node of a live shard".to_owned())?;

    let through = fleet.any_available(Some(shard))?;
    order_with_peers(&mut fleet, through, "ADMIT", peers)?;

    let status = fleet.await_status(shard).map_err(|_| {
        ShardError::Other(format!("shard {shard} is admitted, but does not serve yet: its log says what it waits for"))
    })?;
    let count = status.ownership.map_or(0, |own| own.slots.len());
    print_line(format_args!("shard {shard} is admitted, and has {count} slots"));
    Ok(())
}

pub(super) fn assign(cluster: &Cluster, slots: &Slots, to: u64) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    check(fleet.registered.contains(&to), || format!("shard {to} is not in the cluster: use kv-node shard add"))?;
    let through = fleet.any_available(None)?;
    let mut kept = Slots::default();
    for shard in fleet.registered.clone() {
        let is_concerned = shard == to || !(slots & &fleet.claims.held_by(shard)).is_empty();
        if is_concerned && fleet.status(shard).is_none() {
            // An order that would be refused must not cost the shard its seat.
            check_unowned(&mut fleet, slots, to)?;
            if fleet.order(through, &["REPLACE", &shard.to_string()])? == Frame::Integer(1) {
                print_line(format_args!("shard {shard} has come back empty, and its keys are given up"));
                fleet.await_status(shard)?;
                kept = &kept | &(&fleet.claims.held_by(shard) & slots);
            }
        }
    }
    if !kept.is_empty() {
        kept = &kept & &await_moves_from_gone(&mut fleet, slots)?;
    }
    take(&mut fleet, &(slots - &kept), to)?;
    if !kept.is_empty() {
        print_line(format_args!("the slots {kept} were about to move, and another shard has them with their keys"));
    }
    Ok(())
}

fn check_unowned(fleet: &mut Fleet<'_>, slots: &Slots, to: u64) -> Result<(), ShardError> {
    for shard in fleet.registered.clone().into_iter().filter(|shard| *shard != to) {
        let taken =
            fleet.status(shard).and_then(|status| status.ownership).map(|own| &own.slots & slots).unwrap_or_default();
        check(taken.is_empty(), || format!("nothing was assigned: shard {shard} has the slots {taken}"))?;
    }
    Ok(())
}

fn take(fleet: &mut Fleet<'_>, slots: &Slots, to: u64) -> Result<(), ShardError> {
    fleet.order(to, &["ASSIGN", &slots.to_string()])?;
    let (own, _) = await_idle(fleet, to)?;
    check((slots - &own.slots).is_empty(), || format!("nothing was assigned: {}", own.failure.unwrap_or_default()))?;
    print_line(format_args!("shard {to} has the slots {slots}"));
    Ok(())
}

/// Waits until no available shard is in the middle of a hand-over of these slots. Returns those
/// that have an owner then.
fn await_moves_from_gone(fleet: &mut Fleet<'_>, slots: &Slots) -> Result<Slots, ShardError> {
    let deadline = Instant::now() + SETTLING_TIME_MAX;
    loop {
        let mut owned = Slots::default();
        let mut unsettled = Slots::default();
        for shard in fleet.registered.clone() {
            let own = fleet.status(shard).and_then(|status| status.ownership).unwrap_or_default();
            unsettled = &unsettled | &(&own.sealed() | &(&own.claim() - &own.slots));
            owned = &owned | &own.slots;
        }
        if (&unsettled & slots).is_empty() {
            return Ok(&owned & slots);
        }
        check(Instant::now() < deadline, || {
            format!("the hand-over of the slots {unsettled} does not end: see kv-node shard status")
        })?;
        sleep(ASK_AGAIN_AFTER);
    }
}

/// Removes a shard that does not answer, and gives its slots to the others.
pub(super) fn give_up(moving: &Moving, mut fleet: Fleet<'_>, shard: u64) -> Result<(), ShardError> {
    let through = fleet.any_available(Some(shard))?;
    let status = fleet.await_status(through)?;
    let reported = status.map.into_iter().find(|one| one.number == shard).map(|one| one.slots).unwrap_or_default();
    let recorded = status.ownership.unwrap_or_default().slots_of(shard);
    let answers = fleet.status(shard).is_some_and(|status| status.stage != Stage::Removed);
    check(!answers, || {
        format!("shard {shard} still answers: remove it without --give-up-keys, or stop its machines first")
    })?;
    let slots = &fleet.claims.held_by(shard) | &(&reported | &recorded);
    if moving.dry_run {
        print_line(format_args!("plan: give up the keys of {} slots {slots}", slots.len()));
        return Ok(());
    }
    fleet.order(through, &["FORGET", &shard.to_string()])?;
    fleet.registered.remove(&shard);
    print_line(format_args!("shard {shard} is not in the cluster any more: make sure that its machines stay stopped"));

    let unfinished = |error| {
        ShardError::Other(format!(
            "its slots have no owner yet, because {error}. Run this command again when that is mended"
        ))
    };
    if let Some(down) = fleet.registered.clone().into_iter().find(|other| fleet.status(*other).is_none()) {
        return if slots.is_empty() { Ok(()) } else { Err(unfinished(ShardError::Unavailable(down))) };
    }
    let unowned = &slots - &await_moves_from_gone(&mut fleet, &slots).map_err(unfinished)?;
    let owned = moving.owned(&mut fleet).map_err(unfinished)?;
    for (to, share) in plan::share_out(&owned, &unowned) {
        take(&mut fleet, &share, to).map_err(unfinished)?;
    }
    let left = owned.values().fold(&Slots::all() - &unowned, |left, own| &left - own);
    check(left.is_empty(), || format!("no shard has the slots {left}: see kv-node shard status"))
}

pub(super) fn discard(cluster: &Cluster, shard: u64) -> Result<(), ShardError> {
    let mut fleet = cluster.discover()?;
    check(fleet.registered.contains(&shard), || format!("shard {shard} is not in the cluster"))?;
    let withheld = fleet.await_status(shard)?.ownership.unwrap_or_default().withheld;
    let unserved = &withheld - &await_moves_from_gone(&mut fleet, &withheld)?;
    check(unserved.is_empty(), || {
        format!("no available shard serves the slots {unserved}, so these keys may be the last: nothing was deleted")
    })?;
    match fleet.order(shard, &["DISCARD"])? {
        Frame::Bulk(slots) if !slots.is_empty() => {
            print_line(format_args!("shard {shard} deletes its keys of the slots {}", String::from_utf8_lossy(&slots)));
        }
        _ => print_line(format_args!("shard {shard} now keeps no keys that it does not serve")),
    }
    Ok(())
}
