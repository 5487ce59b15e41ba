//! How a shard without a seat looks for one.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tracing::{info, warn};

use super::admission::ask_for_seat;
use super::greeting::{Found, greet};
use super::{founding, unidentified};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Failure, Verdict};
use crate::shards::common::inheritance::{Heir, inherit};
use crate::shards::host::{Host, starting};
use crate::shards::ownership::{Card, Ownership, Stage, Waiting};

/// What a node has seen while its shard has no seat.
#[derive(Default)]
pub(crate) struct Search {
    /// The last member of a cluster that has called, and is not in `--shard-peers`. If all founders
    /// come back empty, only a shard that was added later knows that they have served.
    pub(super) unlisted: Mutex<Option<Card>>,
}

/// Takes one step towards a seat. An error says what the shard waits for.
pub(in crate::shards) async fn look_for_seat(host: &dyn Host) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    let me = host.card().ok_or_else(starting)?;
    let known = own.roster.iter().flat_map(|roster| roster.registered());
    let others: BTreeSet<u64> = host.options().numbers().into_iter().chain(known).filter(|n| *n != own.shard).collect();
    let mut addresses: Vec<String> = others.into_iter().flat_map(|shard| host.route(&own, shard).addresses).collect();
    if matches!(me.stage, Stage::New | Stage::Lost) {
        let unlisted = host.memory().search.unlisted.lock().clone();
        addresses.extend(unlisted.filter(|caller| caller.founders == me.founders).map(|caller| caller.address));
    }
    let mut answers = greet(host, &addresses).await;
    answers.check_complete()?;
    answers.found.retain(|found| found.card.shard != own.shard);
    answers.found.sort_by_key(|found| !found.card.stage.is_live());

    let is_for_me = |found: &&Found| {
        me.stage != Stage::Restored
            || found.card.is_related_to(&me)
            || matches!(found.verdict, Some(Verdict::Yours { .. }))
    };
    let seated: Vec<&Found> = answers.found.iter().filter(|found| found.verdict.is_some()).filter(is_for_me).collect();
    // A shard that has lost a seat knows better than one that still shows it.
    let lost_generation = own.seat(own.shard).filter(|_| me.stage.is_outside()).map_or(0, |seat| seat.generation);
    let is_mine =
        |found: &&&Found| matches!(found.verdict, Some(Verdict::Yours { generation }) if generation > lost_generation);
    if let Some(found) = seated.iter().find(is_mine) {
        return take_seat(host, me.stage, found).await;
    }
    match me.stage {
        Stage::New | Stage::Restored if seated.is_empty() && unidentified::lacks_id(&own, &answers) => {
            unidentified::confirm(host, &own).await
        }
        Stage::New if seated.is_empty() => founding::found(host, &own, &answers).await,
        Stage::Restored if seated.is_empty() => founding::found_again(host, &own, &me, &answers).await,
        Stage::Restored => ask_for_seat(host, &own, &seated).await,
        Stage::New if planted::is(Mistake::EmptyShardServes) && seated[0].verdict == Some(Verdict::Taken) => {
            ask_for_seat(host, &own, &seated).await
        }
        Stage::New | Stage::NotAdded | Stage::Lost | Stage::Unidentified if !seated.is_empty() => {
            wait(host, me.stage, &seated).await
        }
        _ => Ok(()),
    }
}

/// Stores the roster of a shard that shows this one in its seat.
async fn take_seat(host: &dyn Host, stage: Stage, found: &Found) -> Result<(), Failure> {
    let raft = host.raft()?;
    let theirs = found.describe(host).await?.ownership;
    let roster = theirs.roster.as_ref().filter(|roster| roster.is_held_by(host.options().shard, &raft));
    let roster = roster.ok_or_else(|| Failure::Busy("another shard has taken the seat of this one".to_owned()))?;
    let is_confirmed = !matches!(stage, Stage::New | Stage::Restored);
    if is_confirmed {
        let heir = if stage == Stage::Unidentified { Heir::Founder } else { Heir::Newcomer };
        inherit(host, stage, heir, found.route()).await?;
    }
    let take = |own: &mut Ownership, _: &_| {
        match own.stage(&raft) {
            now if now != stage => return Ok(()),
            Stage::New => *own = Ownership::founding(own.shard, theirs.founders.clone()),
            Stage::Restored => {
                own.founders.clone_from(&theirs.founders);
                resume_slots(own);
            }
            _ => {
                own.founders.clone_from(&theirs.founders);
                own.epoch = own.epoch.max(theirs.epoch);
                own.waiting = None;
                own.claims.clone_from(&theirs.claims);
            }
        }
        own.roster = Some(roster.clone());
        Ok(())
    };
    host.amend(take).await?;
    info!(cluster = roster.id, "this shard has a seat in its cluster");
    Ok(())
}

/// The backup of a shard that had lost its seat brings the slots that it had served until then.
pub(super) fn resume_slots(own: &mut Ownership) {
    let resumed = &own.withheld & &own.claims.held_by(own.shard);
    own.withheld = &own.withheld - &resumed;
    own.slots = &own.slots | &resumed;
}

/// Notes that this empty shard has found clusters, but no seat. It is ready then, and serves
/// nothing.
async fn wait(host: &dyn Host, stage: Stage, seated: &[&Found]) -> Result<(), Failure> {
    let raft = host.raft()?;
    let clusters: BTreeSet<String> = seated.iter().filter_map(|found| found.card.cluster.clone()).collect();
    let is_lost = seated.iter().any(|found| found.verdict == Some(Verdict::Taken));
    let waiting = Waiting { clusters: clusters.into_iter().collect(), is_lost };
    let note = |own: &mut Ownership, _: &_| {
        if own.stage(&raft) == stage && (stage != Stage::Unidentified || own.is_empty()) {
            let shard = own.shard;
            let founders = own.founders.clone();
            let confirmed_by = Some(raft.clone());
            let waiting = Some(waiting.clone());
            *own = Ownership {
                shard,
                founders,
                confirmed_by,
                waiting,
                leftovers: own.leftovers.clone(),
                ..Ownership::default()
            };
        }
        Ok(own.stage(&raft))
    };
    let now = host.amend(note).await?;
    if let Some(advice) = now.advice().filter(|_| now != stage) {
        warn!("this shard {advice}");
    }
    Ok(())
}
