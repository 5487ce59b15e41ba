//! Answers the calls of a move to this shard.

use std::time::Duration;

use bytes::Bytes;
use kv_store::unstable::description::Shift;
use kv_store::unstable::{ReadViewExt, Slots, last_clock_step_ms, slot_of};
use kv_store::{Op, Outcome, ReadView};
use tokio::time::sleep;
use tracing::{info, warn};

use super::digest;
use super::orders::{IMPORTING, is_importing};
use super::transfer::LOSS_MS_MAX;
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Attempt, CallResult, Failure, Message, Request, Standing};
use crate::shards::directory::registered;
use crate::shards::host::{CALL_TIME_MAX, Host, starting};
use crate::shards::membership::seats::check_member;
use crate::shards::membership::survey::Survey;
use crate::shards::ownership::{Claims, Incoming, Ownership};

/// A page of a comparison ends after so many stored keys, or bytes of those that move.
const PAGE_KEYS_MAX: usize = 2048;
const PAGE_BYTES_MAX: u64 = 256 << 10;
/// Clocks that are right can be this far apart.
const LAG_IGNORED_MS: u64 = 50;
/// The hand-over waits for the lag, and TTLs grow by it. With a larger one, the move fails.
const LAG_MS_MAX: u64 = 1000;
const CANNOT_STORE: &str = "the target cannot store a key: it may run an earlier release, or wait for kv-node upgrade";
/// Release 0.1.6 asks for the digest of 0.1.3 while a cluster of that release has no id yet.
const OTHER_DIGEST: &str = "the source asks for a digest that the target does not have: start all shards, so that \
     their cluster gets its id, or upgrade the source";

pub(in crate::shards) async fn answer(host: &dyn Host, Message { head, items }: Message<Request>) -> CallResult {
    match head {
        Request::Describe => describe(host).await,
        Request::Clock => {
            Ok(Answer::Digests { at_ms: 0, clock_ms: host.clock_ms() + allowance_ms(host.clock_lag_ms())? }.into())
        }
        Request::Begin(incoming) => begin(host, &incoming).await,
        Request::Write { attempt, ops_count, at_ms } => {
            let (ops, keys) = items.split_at_checked(ops_count).ok_or_else(Failure::malformed)?;
            write(host, attempt, ops).await?;
            let (state, _) = copy_at(host, attempt, at_ms)?;
            let digest = |item: &Bytes| {
                let (byte, key) = item.split_first().ok_or_else(Failure::malformed)?;
                let extent = digest::extent_of(*byte).ok_or_else(|| Failure::Refused(OTHER_DIGEST.to_owned()))?;
                Ok(digest::of_key(&state, key, extent, Shift::none(state.clock_ms())))
            };
            Ok(digests(host, &state, keys.iter().map(digest).collect::<Result<_, Failure>>()?))
        }
        Request::List { attempt, at_ms, is_described: true } => {
            // A new or former leader may not have applied the writes that another one has answered.
            host.current().await?;
            list(host, attempt, at_ms, items.first().ok_or_else(Failure::malformed)?)
        }
        Request::List { .. } => Err(Failure::Refused(OTHER_DIGEST.to_owned())),
        Request::Seal { attempt, claim } => set_seal(host, attempt, Some(claim)).await.map(|()| Answer::Done.into()),
        Request::Own { attempt, epoch, not_before_ms, is_sealed, announced_ms } => {
            // A shard that has replaced the target has no copy, and another clock.
            if not_before_ms <= host.clock_ms() || incoming_of(&*host.current_ownership().await?, attempt).is_ok() {
                await_clock(host, not_before_ms).await?;
            }
            own(host, attempt, epoch, is_sealed, announced_ms).await
        }
        _ => Err(Failure::malformed()),
    }
}

/// What is added to the time that the source measures. A time that is behind catches up later, and
/// the TTLs that have arrived meanwhile would run short by as much.
fn allowance_ms(lag_ms: Option<u64>) -> Result<u64, Failure> {
    match lag_ms {
        Some(..=LAG_IGNORED_MS) => Ok(0),
        Some(lag_ms @ ..=LAG_MS_MAX) => Ok(lag_ms),
        _ => Err(Failure::Busy(
            "the target's time may be behind: start all its nodes, and check their clocks".to_owned(),
        )),
    }
}

pub(in crate::shards) async fn describe(host: &dyn Host) -> CallResult {
    let state = host.current().await?;
    let ownership = Ownership::of(&state).ok_or_else(starting)?;
    let is_live = host.stage_of(&ownership).is_live();
    let registered = registered(&state, &ownership);
    Ok(Answer::Standing(Box::new(Standing { ownership, is_live, registered })).into())
}

async fn begin(host: &dyn Host, new: &Incoming) -> CallResult {
    let obstacle = host.update(|own, state| {
        if own.incoming.as_ref() == Some(new) {
            return Ok(None);
        }
        if own.attempts.get(&new.from).is_some_and(|newest| *newest >= new.attempt) {
            return Err(over());
        }
        // A source that is down must not hold up the others. Without a seal, it has released
        // nothing.
        let is_stalled =
            |other: &Incoming| own.roster.is_some() && other.seal.is_none() && !host.hears_from(other.from);
        if own.incoming.as_ref().is_some_and(|earlier| earlier.from == new.from || is_stalled(earlier)) {
            own.abandon_incoming();
        }
        check_member(host, own)?;
        check_fitness(own, state)?;
        let withheld = &own.withheld & &new.slots;
        if !withheld.is_empty() {
            let shard = own.shard;
            let advice = format!("use kv-node shard discard {shard}");
            return Err(Failure::Refused(format!(
                "shard {shard} keeps earlier keys of the slots {withheld}: {advice}"
            )));
        }
        let kept = &(&own.claim() | &own.leftovers) | &own.wanted;
        Ok(match &own.incoming {
            Some(other) => Some(format!("shard {} is receiving slots from shard {}", own.shard, other.from)),
            None if !(&kept & &new.slots).is_empty() => {
                Some(format!("shard {} still has earlier keys of these slots", own.shard))
            }
            None => {
                own.attempts.insert(new.from, new.attempt);
                own.incoming = Some(new.clone());
                None
            }
        })
    });
    obstacle.await?.map_or(Ok(Answer::Done.into()), |obstacle| Err(Failure::Busy(obstacle)))
}

fn check_fitness(own: &Ownership, state: &ReadView) -> Result<(), Failure> {
    if is_importing(state) {
        return Err(Failure::Refused(IMPORTING.to_owned()));
    }
    let unknown = || Failure::Refused(format!("shard {} is not in the cluster: use kv-node shard add", own.shard));
    registered(state, own).contains(&own.shard).then_some(()).ok_or_else(unknown)
}

fn over() -> Failure {
    Failure::interrupted("the target has given up this attempt")
}

fn incoming_of(own: &Ownership, attempt: Attempt) -> Result<&Incoming, Failure> {
    let is_it = |incoming: &&Incoming| (incoming.from, incoming.attempt) == (attempt.from, attempt.number);
    own.incoming.as_ref().filter(is_it).ok_or_else(over)
}

async fn set_seal(host: &dyn Host, attempt: Attempt, seal: Option<Claims>) -> Result<(), Failure> {
    let set = |own: &mut Ownership, _: &ReadView| {
        own.incoming = Some(Incoming { seal: seal.clone(), ..incoming_of(own, attempt)?.clone() });
        Ok(())
    };
    host.update(set).await
}

/// Other outcomes, such as that of an edit whose key has expired here, show in the digests.
async fn write(host: &dyn Host, attempt: Attempt, ops: &[Bytes]) -> Result<(), Failure> {
    let check = |own: &Ownership, state: &ReadView| match planted::is(Mistake::LateWritesAccepted) {
        true => Ok(()),
        false => incoming_of(own, attempt).and_then(|_| check_fitness(own, state)),
    };
    if !ops.is_empty() && host.is_short_of_disk() {
        return Err(Failure::Refused("the target's disk is full".to_owned()));
    }
    if !ops.is_empty() && host.ownership().is_some_and(|own| !own.sealed().is_empty()) {
        set_seal(host, attempt, None).await?;
    }
    for outcome in host.submit_while(ops, check).await? {
        match outcome {
            Outcome::OutOfMemory | Outcome::SpaceFull(_) => {
                return Err(Failure::Refused("the target has reached its memory limit".to_owned()));
            }
            Outcome::Invalid | Outcome::TooLarge => return Err(Failure::Refused(CANNOT_STORE.to_owned())),
            _ => {}
        }
    }
    Ok(())
}

/// The state with the copy, no earlier than `at_ms`.
fn copy_at(host: &dyn Host, attempt: Attempt, at_ms: u64) -> Result<(ReadView, Incoming), Failure> {
    let state = host.local();
    let incoming = incoming_of(&host.live_in(&state)?, attempt)?.clone();
    Ok((state.at(at_ms), incoming))
}

fn digests(host: &dyn Host, state: &ReadView, items: Vec<Bytes>) -> Message<Answer> {
    Message { head: Answer::Digests { at_ms: state.clock_ms(), clock_ms: host.clock_ms() }, items }
}

fn list(host: &dyn Host, attempt: Attempt, at_ms: u64, from: &[u8]) -> CallResult {
    let (state, Incoming { slots, .. }) = copy_at(host, attempt, at_ms)?;
    let mut bytes = 0;
    let end = state.stored_range(from, None).enumerate().find_map(|(count, (key, stored))| {
        let is_full = count == PAGE_KEYS_MAX || bytes >= PAGE_BYTES_MAX;
        bytes += if slots.contains(slot_of(key)) { key.len() as u64 + stored.size_bytes() } else { 0 };
        is_full.then_some(key)
    });
    let pairs = digest::of_range(&state, &slots, (from, end), Shift::none(state.clock_ms()))
        .into_iter()
        .flat_map(<[Bytes; 2]>::from);
    Ok(digests(host, &state, [Bytes::copy_from_slice(end.unwrap_or_default())].into_iter().chain(pairs).collect()))
}

async fn await_clock(host: &dyn Host, not_before_ms: u64) -> Result<(), Failure> {
    // The time has stepped back since it was measured, and the deadlines of the copy with it.
    let stepped_from_ms = last_clock_step_ms(&host.local()).map_or(0, |(from_ms, _)| from_ms);
    let reach_ms = not_before_ms.saturating_add_signed(-LOSS_MS_MAX);
    if (host.clock_ms()..stepped_from_ms).contains(&reach_ms) {
        return Ok(());
    }

    let early = Duration::from_millis(not_before_ms.saturating_sub(host.clock_ms()));
    if !early.is_zero() {
        sleep(early.min(CALL_TIME_MAX)).await;
    }
    // Only the time of an entry binds a later leader, whose clock may be behind. An import holds
    // that time, and must not hold up the slots.
    let is_early = || {
        let state = host.local();
        not_before_ms > if state.is_clock_held() { host.clock_ms() } else { state.clock_ms() }
    };
    if is_early() {
        host.submit_while(&[Op::Clock.encode().expect("it has no fields").into()], |_, _| Ok(())).await?;
    }
    if is_early() {
        return Err(Failure::Busy("the target's clock is behind".to_owned()));
    }
    Ok(())
}

async fn own(host: &dyn Host, attempt: Attempt, epoch: u64, is_sealed: bool, announced_ms: Option<u64>) -> CallResult {
    let taken = host.update(|own, _| {
        let Ok(Incoming { slots, seal, .. }) = incoming_of(own, attempt).cloned() else {
            // If its `Begin` is still on the way, it must not count.
            own.attempts
                .entry(attempt.from)
                .and_modify(|newest| *newest = attempt.number.max(*newest))
                .or_insert(attempt.number);
            return Ok(None);
        };
        if is_sealed && seal.is_none() {
            // This shard was put back to a time when its copy was not complete.
            own.abandon_incoming();
            return Ok(None);
        }
        own.incoming = None;
        own.last_gained = announced_ms.map(|at_ms| (at_ms, slots.clone()));
        own.gain(&slots, epoch, &seal.unwrap_or_default());
        Ok(Some(slots))
    });
    if let Some(slots) = taken.await? {
        info!(%slots, from = attempt.from, "this shard has taken over slots");
    }
    describe(host).await
}

/// Ends a move to this shard if its source has. An attempt that is over never comes back.
pub(in crate::shards) async fn check_source(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    let Some(incoming) = &own.incoming else { return Ok(()) };
    let mut orphaned = own.sealed();
    if registered(&host.local(), own).contains(&incoming.from) {
        let source = host.call(incoming.from, Request::Describe.into(), CALL_TIME_MAX).await?.into_standing()?;
        let goes_on = source.ownership.outgoing.as_ref().is_some_and(|outgoing| outgoing.attempt == incoming.attempt);
        if goes_on || !source.is_live {
            return Ok(());
        }
        orphaned = &orphaned - &(&source.ownership.claim() | &source.ownership.withheld);
    }
    // The source may have released these before it was removed, or lost its data.
    let seal = incoming.seal.clone().unwrap_or_default();
    let unclaimed = |own: &Ownership| &orphaned & &seal.later_than(&own.claims);
    let survey = if unclaimed(own).is_empty() { Survey::default() } else { Survey::take(host, own).await? };
    survey.check_settled()?;
    let end = |own: &mut Ownership, _: &ReadView| {
        if own.incoming.as_ref() != Some(incoming) {
            return Ok(Slots::default());
        }
        let unowned = survey.without_owner(&unclaimed(own), &own.claims);
        let taken = survey.live().fold(unowned, |left, other| &left - &other.sealed());
        own.abandon_incoming();
        if !taken.is_empty() {
            own.leftovers = &own.leftovers - &taken;
            own.gain(&taken, survey.newest_epoch(), &seal);
        }
        Ok(taken)
    };
    let slots = host.update(end).await?;
    if !slots.is_empty() {
        warn!(%slots, from = incoming.from, "the source of a move is gone, so this shard takes over its complete copy");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_is_ignored_or_allowed_for_or_refused() {
        let allowances = [Some(50), Some(51), Some(1000), Some(1001), None].map(|lag_ms| allowance_ms(lag_ms).ok());
        assert_eq!(allowances, [Some(0), Some(51), Some(1000), None, None]);
    }
}
