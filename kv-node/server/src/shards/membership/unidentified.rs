//! Makes a new or restored shard live in a cluster that has no id, because one of its shards is not
//! upgraded from release 0.1.3. Such a cluster believes whoever answers at an address.

use std::collections::BTreeSet;

use futures::future::join_all;
use kv_store::Slots;

use super::confirm::log_confirmation;
use super::founding::other_founders;
use super::survey::{Survey, describe};
use crate::ownership::{Claims, Ownership};
use crate::shards::calls::{Failure, Standing};
use crate::shards::common::inheritance::{Heir, inherit};
use crate::shards::host::Host;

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
