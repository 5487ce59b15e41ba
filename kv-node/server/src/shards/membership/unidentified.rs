//! What serves only a cluster without an id, as release 0.1.3 has stored it. It gets one as soon as
//! all its shards run. Until then it believes whoever answers at an address.

use std::collections::BTreeSet;
use std::convert::Infallible;

use futures::future::{join_all, try_join_all};
use kv_store::ReadView;
use kv_store::unstable::Slots;
use tokio::time::sleep;
use tracing::info;

use super::confirm::log_confirmation;
use super::founding::{check_lowest, other_founders, store_roster};
use super::gossip::RETRY_PAUSE;
use super::greeting::{Answers, Found, greet};
use super::joining;
use super::seats::check_empty;
use super::survey::{Survey, describe};
use crate::shards::calls::{Failure, Standing};
use crate::shards::common;
use crate::shards::common::inheritance::{Heir, inherit};
use crate::shards::directory::{self, registered};
use crate::shards::host::{Host, starting};
use crate::shards::ownership::{Claims, Ownership, Seat, Stage};

/// Makes a new or restored shard live.
pub(super) async fn confirm(host: &dyn Host, stored: &Ownership) -> Result<(), Failure> {
    let listed: BTreeSet<u64> = host.options().numbers().into_iter().filter(|shard| *shard != stored.shard).collect();
    let answers = join_all(listed.into_iter().map(|shard| describe(host, stored, shard))).await;
    let live = answers.into_iter().flatten().find(|other| other.is_live).map(|other| other.ownership);
    let mut own = stored.clone();
    if let Some(live) = &live {
        if !own.has_served() {
            own = Ownership::founding(own.shard, live.founders.clone());
            if own.slots.is_empty() {
                own.epoch = live.epoch;
            }
        } else if live.founders != own.founders {
            return Err(Failure::Refused(format!("shard {} belongs to another sharded cluster", live.shard)));
        }
        // Without a roster, nothing shows whether a restored shard comes alone.
        let heir = if own.has_served() { Heir::Founder } else { Heir::Newcomer };
        inherit(host, host.stage_of(stored), heir, host.route(stored, live.shard)).await?;
    }
    let claim = own.claim();
    let survey = match &live {
        Some(_) if claim.is_empty() => Survey::default(),
        // It has the directory of a live cluster now, and may dial the addresses in it.
        Some(_) => Survey::take(host, &Ownership { confirmed_by: host.cluster(), ..own.clone() }).await?,
        None => Survey::take(host, &own).await?,
    };
    let mut yielded = Slots::default();
    for other in &survey.standings {
        if precedes(other, &own, live.is_some())? {
            yielded = &yielded | &(&claim & &other.ownership.claim());
        }
    }
    own.begin_again(&yielded);
    own.gain(&(&claim - &yielded), survey.newest_epoch(), &Claims::default());
    own.confirmed_by = host.cluster();
    let state = host.current().await?;
    if Ownership::of(&state).as_ref() == Some(stored) && host.replace(&own, state.rules()).await? {
        log_confirmation(stored, &own.slots, &yielded);
    }
    Ok(())
}

/// Whether the claim of another shard goes before that of an unconfirmed one. An error says why
/// that one must wait.
fn precedes(other: &Standing, own: &Ownership, has_inherited: bool) -> Result<bool, Failure> {
    let theirs = &other.ownership;
    let shard = theirs.shard;
    match (other.is_live, theirs.has_served(), own.has_served()) {
        // Otherwise this one would spread its own users and settings, or their absence.
        (true, ..) if !has_inherited => Err(Failure::Busy(format!("shard {shard} has just become live"))),
        (true, ..) => Ok(true),
        (false, true, true) => Ok((theirs.epoch, shard) > (own.epoch, own.shard)),
        (false, true, false) => {
            Err(Failure::Busy(format!("the restored shard {shard} has to confirm its slots first")))
        }
        (false, false, false) if !has_inherited && theirs.founders != own.founders => {
            Err(other_founders(own, shard, &theirs.founders))
        }
        (false, false, _) => Ok(false),
    }
}

/// Whether the cluster of a shard has no id yet.
pub(super) fn lacks_id(own: &Ownership, answers: &Answers) -> bool {
    own.roster.is_none() && answers.found.iter().any(|found| found.card.stage == Stage::Unidentified)
}

/// The roster of a cluster without an id is its directory. Returns the shards that have not heard
/// of the change.
pub(super) async fn set_in_directory(host: &dyn Host, shard: u64, addresses: &[String]) -> Result<Vec<u64>, Failure> {
    let check = |own: &Ownership, _: &ReadView| match host.stage_of(own) {
        Stage::Unidentified if shard == own.shard && addresses.is_empty() => check_empty(own),
        Stage::Unidentified => Ok(()),
        _ => Err(Failure::Busy("the cluster has just got its id".to_owned())),
    };
    common::catch_up(host).await?;
    host.submit_while(&[directory::entry_op(shard, addresses)], check).await?;
    common::spread(host).await
}

/// Gives the cluster its id, and a shard that it has never added its place outside.
pub(super) async fn await_id(host: &dyn Host) -> Infallible {
    let mut logged = None;
    loop {
        sleep(RETRY_PAUSE).await;
        let is_leader = host.is_leader();
        let Some(own) = host.ownership().filter(|own| is_leader && host.stage_of(own) == Stage::Unidentified) else {
            continue;
        };
        let is_registered = registered(&host.local(), &own).contains(&own.shard);
        let result = if is_registered { identify(host).await } else { joining::look_for_seat(host).await };
        if let Err(failure) = result
            && logged.replace(failure.clone()).as_ref() != Some(&failure)
        {
            info!(reason = %failure, "the sharded cluster has no id yet");
        }
    }
}

/// Gives the cluster an id, if all its shards answer, and agree on which these are.
async fn identify(host: &dyn Host) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    let me = host.card().ok_or_else(starting)?;
    let shards = registered(&host.local(), &own);
    check_lowest(&own, shards.iter().copied())?;
    let seat_of = async |shard: u64| {
        let answers = greet(host, &host.route(&own, shard).addresses).await;
        answers.check_complete()?;
        let is_candidate = |Found { card, .. }: &&Found| card.stage == Stage::Unidentified && card.is_related_to(&me);
        let candidates: Vec<&Found> = answers.of_shard(shard).filter(is_candidate).collect();
        let standings = join_all(candidates.iter().map(|found| found.describe(host))).await;
        let agrees = |standing: &Result<Standing, Failure>| standing.as_ref().is_ok_and(|one| one.registered == shards);
        let agreeing: Vec<_> = candidates.into_iter().zip(standings).filter(|(_, standing)| agrees(standing)).collect();
        match &agreeing[..] {
            [] => Err(Failure::Busy(format!("shard {shard} does not answer, or needs kv-node upgrade"))),
            [(found, _)] => {
                let addresses = directory::entry(&host.local(), shard).unwrap_or_default();
                Ok((shard, Seat::first(found.card.raft.clone(), addresses)))
            }
            [(one, _), (other, _), ..] => {
                Err(Failure::Refused(format!("{} and {} both answer: stop one", one.card, other.card)))
            }
        }
    };
    let others = shards.iter().copied().filter(|shard| *shard != own.shard);
    let seats = try_join_all(others.map(seat_of)).await?.into_iter().collect();
    store_roster(host, Stage::Unidentified, Vec::new(), seats).await
}
