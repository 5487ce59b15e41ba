//! Asks all other shards which slots they have. A shard does that before it takes slots that no
//! move gives it, and first stores which it wants, where the others see that.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use kv_store::unstable::Slots;

use super::gossip::{introduce, learn};
use super::greeting::{greet, silent};
use crate::shards::calls::{Answer, Failure, Request, Standing};
use crate::shards::directory::registered;
use crate::shards::host::{CALL_TIME_MAX, Host, starting};
use crate::shards::ownership::{Claims, Ownership, Stage};

/// How often a survey asks all shards before it gives up for now.
const PASSES_COUNT_MAX: usize = 5;

/// All other shards at one moment.
#[derive(Default)]
pub(in crate::shards) struct Survey {
    pub(in crate::shards) standings: Vec<Standing>,
    /// The shards in whose place an empty one has answered. Their data may come back.
    lost: Vec<u64>,
}

impl Survey {
    /// It asks until two passes agree, because slots can move from a shard that is asked later to
    /// one that was asked earlier.
    pub(in crate::shards) async fn take(host: &dyn Host, own: &Ownership) -> Result<Survey, Failure> {
        let mut shards: BTreeSet<u64> = registered(&host.local(), own).into_iter().collect();
        let mut before = None;
        for _ in 0..PASSES_COUNT_MAX {
            let survey = match own.roster {
                Some(_) => meet_all(host).await?,
                None => describe_all(host, own, &mut shards).await?,
            };
            let claim = |other: &Standing| (other.ownership.shard, (other.ownership.epoch, other.ownership.claim()));
            let claims: BTreeMap<_, _> = survey.standings.iter().map(claim).collect();
            let now = Some((claims, shards.len(), host.ownership().and_then(|own| own.roster.clone())));
            if std::mem::replace(&mut before, now) == before {
                return Ok(survey);
            }
        }
        Err(Failure::Busy("other shards are moving slots".to_owned()))
    }

    pub(in crate::shards) fn live(&self) -> impl Iterator<Item = &Ownership> {
        self.standings.iter().filter(|other| other.is_live).map(|other| &other.ownership)
    }

    pub(in crate::shards) fn newest_epoch(&self) -> u64 {
        self.standings.iter().map(|other| other.ownership.epoch).max().unwrap_or(0)
    }

    /// The slots that the lost shards hold in these claims.
    pub(in crate::shards) fn lost_slots(&self, claims: &Claims) -> Slots {
        self.lost.iter().fold(Slots::default(), |all, shard| &all | &claims.held_by(*shard))
    }

    /// Those of these slots that no live or lost shard has.
    pub(in crate::shards) fn without_owner(&self, slots: &Slots, claims: &Claims) -> Slots {
        self.live().fold(slots - &self.lost_slots(claims), |left, other| &left - &other.claim())
    }

    /// An error if a shard has not confirmed its slots: it may still take any.
    pub(in crate::shards) fn check_settled(&self) -> Result<(), Failure> {
        match self.standings.iter().find(|other| !other.is_live) {
            Some(other) => {
                Err(Failure::Busy(format!("shard {} has not confirmed its slots yet", other.ownership.shard)))
            }
            None => Ok(()),
        }
    }
}

/// One pass in a cluster with an id. Afterwards all shards have the seats that this one knew.
async fn meet_all(host: &dyn Host) -> Result<Survey, Failure> {
    let own = host.ownership().ok_or_else(starting)?;
    let shards = own.other_holders();
    let replies = join_all(shards.iter().map(|shard| introduce(host, &own, *shard))).await;
    learn(host, replies.iter().flatten()).await?;
    let mut survey = Survey::default();
    for (shard, reply) in shards.into_iter().zip(replies) {
        match reply {
            Ok(Answer::Standing(standing)) => survey.standings.push(*standing),
            Ok(_) => return Err(Failure::Busy(format!("shard {shard} has another roster"))),
            Err(_) if is_lost(host, &own, shard).await => survey.lost.push(shard),
            Err(failure) => return Err(silent(shard, &failure)),
        }
    }
    Ok(survey)
}

/// Whether an empty shard answers in the place of the holder of a seat.
async fn is_lost(host: &dyn Host, own: &Ownership, shard: u64) -> bool {
    let route = host.route(own, shard);
    let answers = greet(host, &route.addresses).await;
    let id = own.roster.as_ref().map(|roster| &roster.id);
    let mut cards = answers.of_shard(shard).map(|found| &found.card);
    cards.any(|card| card.stage == Stage::Lost && card.lineage().any(|found| Some(found) == id))
        && !answers.found.iter().any(|found| route.accepts(&found.card))
}

/// One pass in a cluster without an id. It adds the shards that the others know to `shards`.
async fn describe_all(host: &dyn Host, own: &Ownership, shards: &mut BTreeSet<u64>) -> Result<Survey, Failure> {
    let others = shards.iter().copied().filter(|shard| *shard != own.shard);
    let standings = join_all(others.map(|shard| describe(host, own, shard))).await;
    let standings = standings.into_iter().collect::<Result<Vec<_>, _>>()?;
    // A shard that has never served knows only its options.
    shards.extend(standings.iter().filter(|other| other.ownership.has_served()).flat_map(|other| &other.registered));
    Ok(Survey { standings, lost: Vec::new() })
}

pub(super) async fn describe(host: &dyn Host, own: &Ownership, shard: u64) -> Result<Standing, Failure> {
    let answer = host.send(host.route(own, shard), Request::Describe.into(), CALL_TIME_MAX).await;
    answer.and_then(|answer| answer.into_standing()).map_err(|failure| silent(shard, &failure))
}
