//! How a member changes the roster for an operator's order.
//!
//! A seat is taken from its holder only by that holder's own order, or while no shard can reach it.

use std::time::Duration;

use futures::future::join_all;
use kv_store::ReadView;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::admission::ADMISSION_TIME_MAX;
use super::gossip::{look_at, tell_all};
use super::greeting::{Found, greet};
use super::unidentified::set_in_directory;
use crate::shards::calls::{Failure, Request};
use crate::shards::directory::registered;
use crate::shards::host::{Host, starting, unconfirmed};
use crate::shards::names;
use crate::shards::ownership::{Card, Ownership, Roster, Seat, Stage};

/// A shard counts as silent after so many greetings, with a pause between them. A node that
/// restarts at once does not.
const PROBES_COUNT: usize = 3;
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const PROBE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long `shard add` waits for the new shard before it asks the client to try again.
const JOIN_TIME_MAX: Duration = Duration::from_secs(2);
const JOIN_INTERVAL: Duration = Duration::from_millis(50);

/// Adds a shard, or changes its addresses. That never takes a seat from its holder.
pub(crate) async fn add(host: &dyn Host, shard: u64, addresses: &[String]) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    match host.stage_of(&own) {
        Stage::Unidentified => return check_told(set_in_directory(host, shard, addresses).await?),
        Stage::Removed if shard == own.shard => ask_to_return(host, &own, addresses).await?,
        _ => {
            check_member(host, &own)?;
            check_number(host, &own, shard, addresses).await?;
            let before = own.seat(shard);
            let seat = match before {
                Some(seat) if !seat.is_removed && seat.addresses == addresses => seat.clone(),
                Some(seat) if !seat.is_removed => {
                    Seat { revision: seat.revision + 1, addresses: addresses.to_vec(), ..seat.clone() }
                }
                _ => before.cloned().unwrap_or_default().next(None, addresses.to_vec()),
            };
            replace_seat(host, shard, before, seat).await?;
        }
    }
    let deadline = Instant::now() + JOIN_TIME_MAX;
    loop {
        let own = host.current_ownership().await?;
        if own.seat(shard).is_some_and(Seat::is_reserved) {
            look_at(host, &own, shard).await;
        }
        let missing = if host.stage_of(&own) == Stage::Member { tell_all(host).await? } else { vec![own.shard] };
        if missing != [shard] || Instant::now() >= deadline {
            return check_told(missing);
        }
        sleep(JOIN_INTERVAL).await;
    }
}

/// An error while [`add`] would reserve a seat for a shard that does not answer, or cannot take it.
pub(crate) async fn check_running(host: &dyn Host, shard: u64, addresses: &[String]) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    // A member may get its next addresses while it is down.
    if own.seat(shard).is_some_and(Seat::is_held) {
        return Ok(());
    }

    let answers = greet(host, addresses).await;
    answers.check_complete()?;
    let cluster = own.roster.as_ref().map(|roster| &roster.id);
    let is_foreign =
        |card: &&Card| card.stage == Stage::Member && cluster.is_some_and(|id| card.cluster.as_ref() != Some(id));
    if let Some(card) = answers.of_shard(shard).map(|found| &found.card).find(is_foreign) {
        return Err(Failure::Refused(format!(
            "{card} belongs to another cluster. A new shard needs empty directories, and --shard-peers that list \
             this cluster"
        )));
    }

    if let Some(Found { card, .. }) = answers.of_shard(shard).next() {
        return if card.is_outdated() { Err(Failure::outdated(card)) } else { Ok(()) };
    }
    if let Some(other) = answers.found.first() {
        return Err(Failure::Refused(format!("{} answers at these addresses, and not shard {shard}", other.card)));
    }
    let cause = answers.failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
    Err(Failure::Busy(format!("shard {shard} does not answer at {}{cause}", addresses.join(", "))))
}

/// An error if the number belongs to a shard that is not at these addresses. While that is down and
/// no other one answers there, they may be its next ones.
async fn check_number(host: &dyn Host, own: &Ownership, shard: u64, addresses: &[String]) -> Result<(), Failure> {
    let Some(seat) = own.seat(shard).filter(|seat| seat.is_held()) else { return Ok(()) };
    let is_holder = |found: &Found| seat.is_held_by(&found.card.raft);
    let mut others = host.route(own, shard).addresses;
    others.retain(|address| !addresses.contains(address));

    let given = greet(host, addresses).await.found;
    if given.iter().any(is_holder) || given.is_empty() && !greet(host, &others).await.found.iter().any(is_holder) {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "nothing was added: the number belongs to shard {shard} of the cluster, which does not answer at these \
         addresses. A new shard needs empty directories and an unused number"
    )))
}

async fn ask_to_return(host: &dyn Host, own: &Ownership, addresses: &[String]) -> Result<(), Failure> {
    let mut result = Err(Failure::Refused("the cluster has no other shard".to_owned()));
    for shard in own.other_holders() {
        let request = Request::Admit { addresses: addresses.to_vec(), application: None };
        result = host.send(host.route(own, shard), request.into(), ADMISSION_TIME_MAX).await.map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Gives a reserved seat to a shard that waits for it at one of its addresses. Returns whether this
/// is such a shard.
pub(super) async fn seat_added(host: &dyn Host, roster: &Roster, Found { addresses, card, .. }: &Found) -> bool {
    let is_waiting = match card.stage {
        // It was added while the cluster got its id, so the roster has missed it.
        Stage::Unidentified => host.card().is_some_and(|me| card.is_related_to(&me)),
        stage => stage.is_outside() && card.lineage().any(|id| *id == roster.id),
    };
    let Some(seat) = roster.seats.get(&card.shard).filter(|seat| is_waiting && is_reserved_for(seat, addresses)) else {
        return false;
    };
    // If this fails, the next visit tries again.
    let _ = replace_seat(host, card.shard, Some(seat), Seat { holder: Some(card.raft.clone()), ..seat.clone() }).await;
    true
}

pub(super) fn is_reserved_for(seat: &Seat, addresses: &[String]) -> bool {
    seat.is_reserved() && addresses.iter().any(|address| seat.addresses.contains(address))
}

/// Removes this shard, which must have no slots.
pub(crate) async fn leave(host: &dyn Host) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    match host.stage_of(&own) {
        Stage::Unidentified => return check_told(set_in_directory(host, own.shard, &[]).await?),
        Stage::NotAdded => return Ok(()),
        Stage::Removed => {}
        _ => {
            let raft = host.raft()?;
            let leave = |own: &mut Ownership, _: &ReadView| {
                check_member(host, own)?;
                check_empty(own)?;
                let seat = Seat { is_removed: true, ..own.seat(own.shard).cloned().unwrap_or_default() };
                own.hear_seats(&raft, &[(own.shard, seat)].into());
                Ok(())
            };
            host.update(leave).await?;
        }
    }
    check_told(tell_all(host).await?)
}

/// Removes another shard that does not answer. Its slots have no owner afterwards.
pub(crate) async fn forget(host: &dyn Host, shard: u64) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    check_member(host, &own)?;
    if shard == own.shard {
        return Err(Failure::Refused(format!("shard {shard} still answers: stop its machines first")));
    }
    if !registered(&host.local(), &own).contains(&shard) {
        return Ok(());
    }
    check_silent(host, &own, shard).await?;
    // A shard that misses this hears of it later. Otherwise two dead shards could not be removed.
    match own.seat(shard) {
        Some(seat) => {
            replace_seat(host, shard, Some(seat), Seat { is_removed: true, ..seat.clone() }).await?;
            tell_all(host).await?;
        }
        None => drop(set_in_directory(host, shard, &[]).await?),
    }
    warn!(shard, "a shard that does not answer was removed, and its keys are given up");
    Ok(())
}

/// Gives the seat of a shard that has come back empty to the empty one. Returns `false` if the
/// shard is not lost.
pub(crate) async fn replace_lost(host: &dyn Host, shard: u64) -> Result<bool, Failure> {
    let own = host.current_ownership().await?;
    check_member(host, &own)?;
    let (Some(roster), Some(seat)) = (&own.roster, own.seat(shard).filter(|seat| seat.is_held())) else {
        return Ok(false);
    };
    let answers = greet(host, &host.route(&own, shard).addresses).await;
    let is_empty = |card: &&Card| card.stage == Stage::Lost && card.lineage().any(|id| *id == roster.id);
    let Some(empty) = answers.of_shard(shard).map(|found| &found.card).find(is_empty) else { return Ok(false) };
    if !seat.is_held_by(&empty.raft) {
        check_silent(host, &own, shard).await?;
        replace_seat(host, shard, Some(seat), seat.next(Some(empty.raft.clone()), seat.addresses.clone())).await?;
        warn!(shard, "an empty shard has taken the place of a lost one, whose keys are given up");
    }
    tell_all(host).await?;
    Ok(true)
}

/// An error if this or any other shard can reach the holder of a seat.
pub(super) async fn check_silent(host: &dyn Host, own: &Ownership, shard: u64) -> Result<(), Failure> {
    let others = own.other_holders().into_iter().filter(|other| *other != shard);
    let ask = |other| host.send(host.route(own, other), Request::Probe { shard }.into(), PROBE_TIME_MAX);
    let (here, elsewhere) = tokio::join!(probe(host, own, shard), join_all(others.map(ask)));
    here?;
    let refusal = elsewhere.into_iter().filter_map(Result::err).find(|failure| matches!(failure, Failure::Refused(_)));
    refusal.map_or(Ok(()), Err)
}

/// An error if any node of a shard answers within a few seconds, even without a quorum.
pub(in crate::shards) async fn probe(host: &dyn Host, own: &Ownership, shard: u64) -> Result<(), Failure> {
    let route = host.route(own, shard);
    for count in 0..PROBES_COUNT {
        if count > 0 {
            sleep(PROBE_PAUSE).await;
        }
        let answers = greet(host, &route.addresses).await;
        answers.check_complete()?;
        if let Some(Found { card, .. }) = answers.found.iter().find(|found| route.accepts(&found.card)) {
            return Err(Failure::Refused(format!("{card} still answers: stop its machines first")));
        }
    }
    Ok(())
}

/// Stores a seat, unless the present one differs from `before`.
pub(super) async fn replace_seat(
    host: &dyn Host,
    shard: u64,
    before: Option<&Seat>,
    seat: Seat,
) -> Result<(), Failure> {
    let raft = host.raft()?;
    let replace = |own: &mut Ownership, _: &ReadView| {
        if own.seat(shard) != before || !matches!(own.stage(&raft), Stage::Member | Stage::Joining) {
            return Err(Failure::Busy("the roster has changed meanwhile".to_owned()));
        }
        own.hear_seats(&raft, &[(shard, seat.clone())].into());
        Ok(())
    };
    host.amend(replace).await
}

/// An error unless a shard with this ownership takes orders.
pub(in crate::shards) fn check_member(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    match host.stage_of(own) {
        stage if stage.is_live() => Ok(()),
        Stage::Starting => Err(starting()),
        stage => Err(stage
            .advice()
            .map_or_else(unconfirmed, |advice| Failure::Refused(format!("shard {} {advice}", own.shard)))),
    }
}

pub(super) fn check_empty(own: &Ownership) -> Result<(), Failure> {
    let reason = if !own.withheld.is_empty() {
        "keeps keys of slots that it does not serve: see kv-node shard status"
    } else if !own.is_empty() {
        "still has slots, or is receiving some"
    } else {
        return Ok(());
    };
    Err(Failure::Refused(format!("shard {} {reason}", own.shard)))
}

fn check_told(missing: Vec<u64>) -> Result<(), Failure> {
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::Busy(format!("the change has not reached {} yet", names(&missing))))
    }
}
