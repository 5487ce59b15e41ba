//! Makes a new or restored shard live once it has a seat. It keeps the slots that no other shard
//! has.

use kv_store::Slots;
use tracing::{info, warn};

use super::survey::Survey;
use crate::node::ownership::{CONTESTED, Claims, Ownership, Stage};
use crate::node::shards::calls::Failure;
use crate::node::shards::common;
use crate::node::shards::host::Host;

pub(in crate::node::shards) async fn confirm(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    let raft = host.raft()?;
    let survey = Survey::take(host, own).await?;
    // Otherwise this shard would spread its own users and settings, or their absence.
    if let Some(live) = survey.live().next() {
        let own = host.current_ownership().await?;
        common::inherit(host, host.route(&own, live.shard)).await?;
    }
    let confirm = |own: &mut Ownership, _: &_| {
        if own.stage(&raft) != Stage::Joining {
            return Err(Failure::Busy("the seat of this shard has changed".to_owned()));
        }
        let yielded = keep_slots(own, &survey);
        own.confirmed_by = Some(raft.clone());
        Ok((own.slots.clone(), yielded))
    };
    let (kept, yielded) = host.amend(confirm).await?;
    log_confirmation(own, &kept, &yielded);
    Ok(())
}

pub(super) fn log_confirmation(before: &Ownership, kept: &Slots, yielded: &Slots) {
    info!(shard = before.shard, slots = %kept, "this shard has confirmed its slots");
    if before.has_served() && !yielded.is_empty() {
        warn!(slots = %yielded, "other shards have slots of this shard's backup: their keys are deleted here");
    }
}

/// Returns the slots whose keys it deletes, because other shards have later ones.
fn keep_slots(own: &mut Ownership, survey: &Survey) -> Slots {
    let mut yielded = Slots::default();
    for other in &survey.standings {
        let preceding = if other.is_live { other.ownership.claim() } else { preceding(&other.ownership, own) };
        yielded = &yielded | &(&own.claim() & &preceding);
    }
    let known = survey.live().fold(Claims::default(), |known, other| known.merged(&other.claims));
    let kept = &own.claim() - &yielded;
    // Another shard may have newer keys of these.
    let doubtful = &kept & &(&known.held_by(CONTESTED) | &survey.lost_slots(&known));
    let served = &kept - &doubtful;
    // A later claim that no shard upholds was lost with the data of its shard.
    let claim = own.claims.present(&served, own.shard);
    let claim = claim.merged(&known.next(&claim.beaten_by(&known), own.shard));

    // A live shard that was put back may have earlier keys than the backup.
    let live = survey.live().fold(Slots::default(), |all, other| &all | &other.claim());
    let newer = &live & &held(own).later_than(&known);
    let yielded = &yielded - &newer;

    own.begin_again(&yielded);
    own.claims = known;
    own.withheld = &(&own.withheld | &doubtful) | &newer;
    own.gain(&served, survey.newest_epoch(), &claim);
    let id = own.roster.as_ref().map(|roster| roster.id.clone());
    if let Some(warning) = own.warning.take().filter(|warning| Some(&warning.cluster) != id.as_ref()) {
        own.hear_claims(&own.claims.present(&warning.slots, CONTESTED));
    }
    yielded
}

/// The slots for which the backup of another unconfirmed shard is later than that of this one.
fn preceding(other: &Ownership, own: &Ownership) -> Slots {
    if (other.epoch, other.shard) > (own.epoch, own.shard) {
        &other.claim() - &held(own).later_than(&held(other))
    } else {
        held(other).later_than(&held(own))
    }
}

/// The claims of a backup to its own slots.
fn held(backup: &Ownership) -> Claims {
    backup.claims.only(&(&backup.claim() & &backup.claims.held_by(backup.shard)))
}
