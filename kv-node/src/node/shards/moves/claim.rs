//! How a shard takes slots that no move gives it: when it is founded or restored, and when slots
//! have no owner.
//!
//! It first stores which slots it wants, where the others see that. Then it *surveys* all shards,
//! and keeps what none of them has.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use kv_store::{ReadView, Slots};
use tracing::{info, warn};

use super::calls::{Failure, Request, Standing};
use super::host::{CALL_TIME_MAX, Host};
use crate::node::ownership::Ownership;
use crate::node::shards::directory::registered;

/// How often a survey asks all shards before it gives up for now.
const PASSES_COUNT_MAX: usize = 5;

async fn ask(host: &dyn Host, shards: impl IntoIterator<Item = u64>) -> Vec<Result<Standing, Failure>> {
    let ask = |shard| async move {
        let standing = host.call(shard, Request::Describe.into(), CALL_TIME_MAX).await;
        let failed = |failure| Failure::Interrupted(format!("shard {shard} does not answer: {failure}"));
        standing.and_then(|answer| answer.into_standing()).map_err(failed)
    };
    join_all(shards.into_iter().map(ask)).await
}

/// All other shards at one moment. It asks until two passes agree, because slots can move from a
/// shard that is asked later to one that was asked earlier.
async fn survey(host: &dyn Host, own: &Ownership) -> Result<Vec<Standing>, Failure> {
    let mut shards: BTreeSet<u64> = registered(&host.local(), own).into_iter().collect();
    shards.extend(own.outgoing.iter().map(|outgoing| outgoing.to));
    let mut before = None;
    for _ in 0..PASSES_COUNT_MAX {
        let answers = ask(host, shards.iter().copied().filter(|shard| *shard != own.shard)).await;
        let all = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        // A shard that has never served knows only its options.
        shards.extend(all.iter().filter(|other| has_served(&other.ownership)).flat_map(|other| &other.registered));
        let claim = |other: &Standing| (other.ownership.shard, (other.ownership.epoch, other.ownership.claim()));
        let now = Some((all.iter().map(claim).collect::<BTreeMap<_, _>>(), shards.len()));
        if std::mem::replace(&mut before, now) == before {
            return Ok(all);
        }
    }
    Err(Failure::Busy("other shards are moving slots".to_owned()))
}

fn has_served(ownership: &Ownership) -> bool {
    ownership.confirmed_by.is_some()
}

fn newest_epoch(all: &[Standing]) -> u64 {
    all.iter().map(|other| other.ownership.epoch).max().unwrap_or(0)
}

/// Those of these slots that no live shard has, and the highest epoch.
pub(super) async fn without_owner(host: &dyn Host, own: &Ownership, slots: Slots) -> Result<(Slots, u64), Failure> {
    let all = survey(host, own).await?;
    let live = all.iter().filter(|other| other.is_live);
    Ok((live.fold(slots, |left, other| &left - &other.ownership.claim()), newest_epoch(&all)))
}

/// Makes a new or restored shard live. `listed` has the shards in the options of this node.
pub(super) async fn confirm(host: &dyn Host, stored: Ownership, listed: &[u64]) -> Result<(), Failure> {
    let known: BTreeSet<u64> = registered(&host.local(), &stored).into_iter().chain(listed.iter().copied()).collect();
    let answers = ask(host, known.into_iter().filter(|shard| *shard != stored.shard)).await;
    let live = answers.into_iter().flatten().find(|other| other.is_live);
    let mut own = stored.clone();
    if let Some(Standing { ownership: live, .. }) = &live {
        if !has_served(&own) {
            own = Ownership::founding(own.shard, live.founders.clone());
            if own.slots.is_empty() {
                own.epoch = live.epoch;
            }
        } else if live.founders != own.founders {
            return Err(Failure::Refused(format!("shard {} belongs to another sharded cluster", live.shard)));
        }
        host.inherit(live.shard).await?;
    }
    let claim = own.claim();
    let all = if claim.is_empty() && live.is_some() { Vec::new() } else { survey(host, &own).await? };
    let mut kept = claim.clone();
    for other in &all {
        if precedes(other, &own, live.is_some())? {
            kept = &kept - &other.ownership.claim();
        }
    }
    own.abandon_incoming();
    (own.leftovers, own.slots) = (&own.leftovers | &(&claim - &kept), Slots::default());
    own.gain(&kept, newest_epoch(&all));
    (own.outgoing, own.released, own.wanted, own.confirmed_by) = (None, Vec::new(), Slots::default(), host.cluster());
    let state = host.current().await?;
    if Ownership::of(&state).as_ref() == Some(&stored) && host.replace(&own, state.rules()).await? {
        info!(shard = own.shard, slots = %kept, "this shard has confirmed its slots");
        if has_served(&stored) && claim != kept {
            warn!(slots = %(&claim - &kept), "other shards have slots of this shard's backup: their keys are deleted here");
        }
    }
    Ok(())
}

/// Whether the claim of another shard goes before that of an unconfirmed one. An error says why
/// that one must wait.
fn precedes(other: &Standing, own: &Ownership, has_inherited: bool) -> Result<bool, Failure> {
    let (theirs, shard) = (&other.ownership, other.ownership.shard);
    match (other.is_live, has_served(theirs), has_served(own)) {
        // Otherwise this one would spread its own users and settings, or their absence.
        (true, ..) if !has_inherited => Err(Failure::Busy(format!("shard {shard} has just become live"))),
        (true, ..) => Ok(true),
        (false, true, true) => Ok((theirs.epoch, shard) > (own.epoch, own.shard)),
        (false, true, false) => {
            Err(Failure::Busy(format!("the restored shard {shard} has to confirm its slots first")))
        }
        (false, false, false) if !has_inherited && theirs.founders != own.founders => Err(Failure::Refused(format!(
            "it was founded as one of the shards {:?}, and shard {shard} as one of {:?}. Correct --shard-peers, and \
             empty the directories of the shard that had it wrong",
            own.founders, theirs.founders
        ))),
        (false, false, _) => Ok(false),
    }
}

/// Takes the wanted slots, unless another shard has or wants any of them.
pub(super) async fn take_wanted(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    let all = survey(host, own).await;
    let objection = |other: &Standing| {
        let (theirs, shard) = (&other.ownership, other.ownership.shard);
        let common = &(&theirs.claim() | &theirs.wanted) & &own.wanted;
        match other.is_live {
            true => (!common.is_empty()).then(|| format!("shard {shard} has the slots {common}")),
            false => Some(format!("shard {shard} has not confirmed its slots yet")),
        }
    };
    let failure = all.as_ref().map_or_else(|failure| Some(failure.to_string()), |all| all.iter().find_map(objection));
    let end = |now: &mut Ownership, _: &ReadView| {
        // Another node may have ended this request, and a later one wants the same.
        if (&now.wanted, now.epoch) == (&own.wanted, own.epoch) {
            let gained = if failure.is_none() { own.wanted.clone() } else { Slots::default() };
            now.gain(&gained, all.as_deref().map_or(0, newest_epoch));
            (now.wanted, now.failure) = (Slots::default(), failure.clone());
        }
        Ok(())
    };
    host.update(end).await
}
