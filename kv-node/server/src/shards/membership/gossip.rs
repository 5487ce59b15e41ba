//! Spreads the roster and the claims among the shards.
//!
//! A leader meets all other shards when it has news, again and again those that it cannot reach,
//! and one more every second. If the holder of a seat does not answer, it looks who else is there.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use kv_store::unstable::Slots;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{debug, warn};

use super::greeting::greet;
use super::{rivals, seats, unidentified};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, CallResult, Failure, Request};
use crate::shards::common::patience::Patience;
use crate::shards::directory::registered;
use crate::shards::host::{CALL_TIME_MAX, Host, unconfirmed};
use crate::shards::moves::target::describe;
use crate::shards::ownership::{CONTESTED, Card, Claims, Ownership, Roster, Seat, Stage, Warning};

const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const TURN_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a shard that has not answered is tried again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// For each other shard, one that is joining waits this long for the answers. In a bootstrap all
/// shards ask each other at once, and one that gives up early has to ask all of them again.
const JOINING_TIME_PER_SHARD: Duration = Duration::from_millis(250);

/// What a shard tells all others at once. The seats and claims that it has only heard are not
/// part of it.
#[derive(PartialEq)]
struct News {
    epoch: u64,
    seat: Option<Seat>,
    contested: Claims,
}

impl News {
    fn of(own: &Ownership) -> News {
        let contested = own.claims.only(&own.claims.held_by(CONTESTED));
        News { epoch: own.epoch, seat: own.seat(own.shard).cloned(), contested }
    }
}

pub(in crate::shards) async fn run(host: &dyn Host) -> Infallible {
    tokio::select! {
        biased;
        never = visit_all(host) => never,
        never = unidentified::await_id(host) => never,
    }
}

async fn visit_all(host: &dyn Host) -> Infallible {
    let mut look = interval(LOOK_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut told = None;
    let mut due = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut visits = FuturesUnordered::new();
    let mut turn = 0;
    let mut turned_at = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some(ended) = visits.next() => {
                let (shard, has_met): (u64, bool) = ended;
                visited.remove(&shard);
                if !has_met {
                    due.insert(shard);
                }
                continue;
            }
            _ = look.tick() => {}
        }
        let is_at_work = host.is_leader() && host.memory().gate.is_open();
        let Some(own) = host.ownership().filter(|own| is_at_work && host.stage_of(own) == Stage::Member) else {
            told = None;
            continue;
        };
        let others: Vec<u64> = registered(&host.local(), &own).into_iter().filter(|n| *n != own.shard).collect();
        let news = Some(News::of(&own));
        if std::mem::replace(&mut told, news) != told {
            due.extend(&others);
        }
        if turned_at.elapsed() >= TURN_INTERVAL && !others.is_empty() {
            (turn, turned_at) = (turn + 1, Instant::now());
            due.insert(others[(turn + own.shard as usize) % others.len()]);
            due.extend(others.iter().filter(|shard| !host.hears_from(**shard)));
        }
        due.retain(|shard| others.binary_search(shard).is_ok());
        for shard in due.extract_if(.., |shard| visited.insert(*shard)) {
            visits.push(async move { (shard, visit(host, shard).await) });
        }
    }
}

/// Returns whether both shards know the same now.
async fn visit(host: &dyn Host, shard: u64) -> bool {
    let Ok(own) = host.current_ownership().await else { return false };
    match introduce(host, &own, shard).await {
        Ok(answer) if learn(host, [&answer]).await.is_ok() => return true,
        Ok(_) => {}
        Err(_) => look_at(host, &own, shard).await,
    }
    sleep(RETRY_PAUSE).await;
    false
}

/// Finds out who is at the addresses of a shard. A shard that was added gets its seat, and a copy
/// of this cluster learns that its original is live.
pub(super) async fn look_at(host: &dyn Host, own: &Ownership, shard: u64) {
    let Some(roster) = own.roster.as_ref().filter(|_| host.stage_of(own) == Stage::Member) else { return };
    for found in greet(host, &host.route(own, shard).addresses).await.found {
        if roster.admits(&found.card) || seats::seat_added(host, roster, &found).await {
            continue;
        }
        host.note_stranger(&found.card);
        if let Some(ancestor) = roster.ancestor_of(&found.card) {
            let request = Request::Warn { ancestor: ancestor.clone(), slots: own.claim() };
            if let Err(failure) = host.send(found.route(), request.into(), CALL_TIME_MAX).await {
                debug!(reason = %failure, "cannot tell a restored copy that its original is live");
            }
        }
    }
}

/// Tells another shard what this one knows, and returns what that knows.
pub(super) async fn introduce(host: &dyn Host, own: &Ownership, shard: u64) -> Result<Answer, Failure> {
    let request = match own.roster.clone() {
        Some(roster) if host.stage_of(own) == Stage::Member => Request::Meet { roster, claims: own.claims.clone() },
        // The claims in a backup do not count.
        Some(roster) => Request::Meet { roster, claims: Claims::default() },
        None => Request::Describe,
    };
    let time_max = match host.stage_of(own) {
        Stage::Joining => CALL_TIME_MAX.max(JOINING_TIME_PER_SHARD * own.other_holders().len() as u32),
        _ => CALL_TIME_MAX,
    };
    Ok(host.send(host.route(own, shard), request.into(), time_max).await?.head)
}

/// Meets all other shards. Returns those that have not answered.
pub(in crate::shards) async fn tell_all(host: &dyn Host) -> Result<Vec<u64>, Failure> {
    tell_all_with(host, Patience::None).await
}

pub(in crate::shards) async fn tell_all_with(host: &dyn Host, patience: Patience<'_>) -> Result<Vec<u64>, Failure> {
    let own = host.current_ownership().await?;
    let others: Vec<u64> = registered(&host.local(), &own).into_iter().filter(|shard| *shard != own.shard).collect();
    let meet = |shard| introduce(host, &own, shard);
    let replies = join_all(others.iter().map(|&shard| patience.call(shard, move || meet(shard)))).await;
    learn(host, replies.iter().flatten()).await?;
    Ok(others.into_iter().zip(replies).filter(|(_, reply)| reply.is_err()).map(|(shard, _)| shard).collect())
}

/// What other shards know.
enum Heard<'a> {
    All(&'a Roster, Option<&'a Claims>),
    Seat(u64, &'a Seat),
}

/// Stores what these answers to [`introduce`] tell.
pub(super) async fn learn<'a>(host: &dyn Host, answers: impl IntoIterator<Item = &'a Answer>) -> Result<(), Failure> {
    let mut heard = Vec::new();
    for answer in answers {
        match answer {
            Answer::Standing(other) => {
                let claims = other.is_live.then_some(&other.ownership.claims);
                heard.extend(other.ownership.roster.as_ref().map(|roster| Heard::All(roster, claims)));
            }
            Answer::Seat { shard, seat } => heard.push(Heard::Seat(*shard, seat)),
            _ => return Err(Failure::malformed()),
        }
    }
    hear(host, &heard).await
}

async fn hear(host: &dyn Host, heard: &[Heard<'_>]) -> Result<(), Failure> {
    let raft = host.raft()?;
    let hear = |own: &mut Ownership, _: &_| {
        let before = (own.stage(&raft), own.withheld.clone());
        for heard in heard {
            let is_seated = matches!(own.stage(&raft), Stage::Member | Stage::Joining);
            match heard {
                Heard::Seat(shard, seat) if is_seated => {
                    own.hear_seats(&raft, &BTreeMap::from([(*shard, (*seat).clone())]))
                }
                Heard::Seat(..) => {}
                Heard::All(roster, claims) => {
                    if own.stage(&raft) == Stage::Unidentified && roster.is_held_by(own.shard, &raft) {
                        own.roster = Some((*roster).clone());
                    } else if !is_seated || own.roster.as_ref().is_none_or(|own| own.id != roster.id) {
                        continue;
                    }
                    own.hear_seats(&raft, &roster.seats);
                    let none = Claims::default();
                    let claims = claims.unwrap_or(&none);
                    match own.stage(&raft) {
                        Stage::Member if planted::is(Mistake::LaterClaimIgnored) => {
                            own.claims = own.claims.merged(claims)
                        }
                        Stage::Member => own.hear_claims(claims),
                        _ => {}
                    }
                }
            }
        }
        Ok((own.stage(&raft).advice().filter(|_| own.stage(&raft) != before.0), &own.withheld - &before.1))
    };
    // Otherwise many callers would make each other start again.
    let _alone = host.memory().hearing.lock().await;
    match host.amend(hear).await? {
        (Some(advice), _) => warn!("this shard {advice}"),
        (None, slots) if !slots.is_empty() => {
            warn!(%slots, "another shard has claimed slots of this one: it stops serving them, and keeps their keys");
        }
        (None, _) => {}
    }
    Ok(())
}

pub(in crate::shards) async fn answer_meet(
    host: &dyn Host,
    caller: &Card,
    roster: &Roster,
    claims: &Claims,
) -> CallResult {
    let seat_of = |own: &Ownership, shard| match own.seat(shard) {
        Some(seat) => Ok(Answer::Seat { shard, seat: seat.clone() }.into()),
        None => Err(stranger(host, caller)),
    };
    let own = host.current_ownership().await?;
    match (host.stage_of(&own), &own.roster) {
        (Stage::Unidentified, _) => {}
        (Stage::Starting | Stage::New | Stage::Restored, _) | (_, None) => return Err(unconfirmed()),
        _ if planted::is(Mistake::AddressTakenForIdentity) => {}
        (_, Some(ours)) if ours.id != roster.id => return Err(stranger(host, caller)),
        (Stage::Member, Some(ours)) if !ours.admits(caller) && has_given_up(host, caller, roster) => {
            host.note_stranger(caller);
            rivals::contest(host, caller, roster, claims).await?;
            return Ok(Answer::Rival { roster: ours.clone(), claims: own.claims.clone() }.into());
        }
        (Stage::Member | Stage::Joining, Some(ours)) if !ours.admits(caller) => return seat_of(&own, caller.shard),
        _ => {}
    }
    hear(host, &[Heard::All(roster, Some(claims))]).await?;
    let own = host.current_ownership().await?;
    if host.stage_of(&own).is_outside() { seat_of(&own, own.shard) } else { describe(host).await }
}

/// Whether a caller with this roster serves, and has taken the seat from this shard.
fn has_given_up(host: &dyn Host, caller: &Card, roster: &Roster) -> bool {
    caller.stage == Stage::Member && host.card().is_some_and(|me| !roster.admits(&me))
}

/// The refusal of a caller that does not belong to this cluster.
pub(in crate::shards) fn stranger(host: &dyn Host, caller: &Card) -> Failure {
    host.note_stranger(caller);
    Failure::Refused(format!("shard {} does not have the caller in its roster", host.options().shard))
}

/// A live shard of the cluster that this one was restored from serves these slots, so no shard of
/// this cluster may.
pub(in crate::shards) async fn answer_warning(
    host: &dyn Host,
    caller: &Card,
    ancestor: &str,
    slots: &Slots,
) -> CallResult {
    let raft = host.raft()?;
    let is_descendant = host.card().is_some_and(|me| me.lineage().any(|id| id == ancestor));
    let Some(cluster) = caller.cluster.clone().filter(|_| is_descendant && caller.stage == Stage::Member) else {
        return Err(stranger(host, caller));
    };
    let note = |own: &mut Ownership, _: &_| {
        let before = own.claims.clone();
        match own.stage(&raft) {
            Stage::Restored | Stage::Joining => {
                let earlier = own.warning.take().filter(|earlier| earlier.cluster == cluster);
                let slots = earlier.map_or_else(|| slots.clone(), |earlier| &earlier.slots | slots);
                own.warning = Some(Warning { cluster: cluster.clone(), slots });
            }
            Stage::Member if own.roster.as_ref().is_some_and(|roster| roster.id != cluster) => {
                own.hear_claims(&own.claims.present(slots, CONTESTED));
            }
            _ => {}
        }
        Ok(own.claims != before)
    };
    if host.amend(note).await? {
        warn!(%slots, "{caller} of the original cluster is live: this restored copy stops serving its slots");
    }
    Ok(Answer::Done.into())
}
