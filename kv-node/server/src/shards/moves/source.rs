//! One attempt to move slots to another shard, and the end of a move whose slots are released.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_store::unstable::{Parked, Slots, last_clock_step, slot_of};
use kv_store::{Index, ReadView, Space, end_of_prefix};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::progress::{Progress, Step};
use super::transfer::{PAGE_BYTES_MAX, Transfer, WORK_TIME_MAX};
use crate::blocking::parking::PROXIED_TIME_MAX;
use crate::clients::tickets::{AT_LEAST_ONCE, AT_MOST_ONCE, THROUGH_PROXY};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Attempt, Failure, Request};
use crate::shards::directory::registered;
use crate::shards::host::{CALL_TIME_MAX, Host};
use crate::shards::membership::survey::Survey;
use crate::shards::ownership::{Claims, Incoming, Outgoing, Ownership, Phase};

/// The pause while it waits for the target, for the rate limit, or for a parked pop.
const WAIT_PAUSE: Duration = Duration::from_millis(20);
/// The slots are frozen after a round that took at most this long. The limit grows by as much each
/// second, so that heavy writes cannot hold a move up for ever.
const QUICK_ROUND: Duration = Duration::from_millis(20);
/// The same for the bytes that are left when they are frozen.
const LAST_ROUND_BYTES: u64 = 1 << 20;
/// The same for the time until the last digests agree and no pop is parked.
const FROZEN_TIME_MAX: Duration = Duration::from_millis(70);
/// And for one call meanwhile.
const FROZEN_CALL_TIME_MAX: Duration = Duration::from_millis(250);
/// A pop that is parked for this long is not about to be delivered.
const PARKED_LONG: Duration = Duration::from_millis(250);
/// After this time, the move is rolled back: only the node of an at-most-once pop knows its fate.
const PARKED_TIME_MAX: Duration = Duration::from_secs(60);
/// A switch that takes longer says why, and is rolled back after the second time.
const DELAY_SHOWN_AFTER: Duration = Duration::from_secs(1);
const SWITCH_TIME_MAX: Duration = Duration::from_secs(300);

pub(super) struct Source<'a> {
    host: &'a dyn Host,
    outgoing: &'a Outgoing,
    attempt: Attempt,
    progress: &'a Mutex<Progress>,
}

/// Tries a move up to the release of its slots. Returns when they were frozen for that.
pub(in crate::shards) async fn try_move(host: &dyn Host, progress: &Mutex<Progress>) -> Result<Instant, Failure> {
    let begun = host.update(|own, _| {
        let unreleased = own.outgoing.as_mut().filter(|outgoing| !matches!(outgoing.phase, Phase::Released { .. }));
        let outgoing = unreleased.ok_or_else(replaced)?;
        // By the clock, numbers also rise across a restore.
        let number = own.attempts.get(&own.shard).map_or(1, |newest| newest + 1).max(host.clock_ms());
        own.attempts.insert(own.shard, number);
        (outgoing.attempt, outgoing.phase) = (number, Phase::Copying);
        Ok((Attempt { from: own.shard, number }, outgoing.clone()))
    });
    let (attempt, outgoing) = begun.await?;
    let source = Source { host, outgoing: &outgoing, attempt, progress };
    let result = source.run().await;
    if let Err(failure) = &result {
        let end = |own: &mut Ownership, _: &ReadView| {
            let outgoing = source.own_in(own)?;
            (outgoing.attempt, outgoing.phase) = (0, Phase::Copying);
            if let Failure::Refused(reason) = failure {
                (own.outgoing, own.failure) = (None, Some(reason.clone()));
            }
            Ok(())
        };
        // If this fails, the next attempt ends the pause, or the slots are released after all.
        let _ = host.update(end).await;
    }
    result
}

fn replaced() -> Failure {
    Failure::interrupted("the move was cancelled, or another node has taken it over")
}

impl Source<'_> {
    async fn run(&self) -> Result<Instant, Failure> {
        let Outgoing { to, slots, .. } = self.outgoing;
        let incoming =
            Incoming { from: self.attempt.from, attempt: self.attempt.number, slots: slots.clone(), seal: None };
        let asked_at = Instant::now();
        loop {
            match self.host.call(*to, Request::Begin(incoming.clone()).into(), CALL_TIME_MAX).await {
                Err(Failure::Busy(obstacle)) if asked_at.elapsed() < WORK_TIME_MAX => {
                    self.progress.lock().obstacle = Some(obstacle);
                }
                answer => break drop(answer?),
            }
            self.check(&self.host.local())?;
            sleep(WAIT_PAUSE).await;
        }
        *self.progress.lock() = Progress::default();
        let mut transfer = Transfer::new(self.host, *to, self.attempt, slots).await?;
        self.copy(&mut transfer).await?;
        self.compare(&mut transfer).await?;
        self.switch(&mut transfer).await
    }

    /// The move, unless this attempt is over or has released its slots.
    fn own_in<'o>(&self, own: &'o mut Ownership) -> Result<&'o mut Outgoing, Failure> {
        let is_own = |outgoing: &&mut Outgoing| {
            outgoing.attempt == self.attempt.number && !matches!(outgoing.phase, Phase::Released { .. })
        };
        own.outgoing.as_mut().filter(is_own).ok_or_else(replaced)
    }

    fn check(&self, state: &ReadView) -> Result<Phase, Failure> {
        let phase = self.own_in(&mut self.host.live_in(state)?)?.phase;
        if self.host.is_leader() { Ok(phase) } else { Err(Failure::NotLeader) }
    }

    /// Runs a round, and shows that `step` has come to this key.
    async fn round(&self, transfer: &mut Transfer<'_>, step: Step, at: &[u8]) -> Result<bool, Failure> {
        tokio::task::yield_now().await;
        let are_equal = transfer.round().await?;
        self.check(&transfer.state)?;
        let progress = &mut *self.progress.lock();
        (progress.step, progress.keys_copied, progress.bytes_sent) = (step, transfer.keys_copied, transfer.bytes_sent);
        progress.percent = (100 * transfer.state.rank(at) / transfer.state.len().max(1)) as u8;
        Ok(are_equal)
    }

    /// The rate limit covers the first copy of each old key. Changes and new keys must keep up with
    /// the clients.
    async fn copy(&self, transfer: &mut Transfer<'_>) -> Result<(), Failure> {
        let rate = self.outgoing.bytes_per_second;
        let page_bytes = rate.map_or(PAGE_BYTES_MAX, |rate| (rate / 10).clamp(1, PAGE_BYTES_MAX));
        let mut next = Some(Bytes::new());
        let mut due = Instant::now();
        while let Some(from) = &next {
            self.round(transfer, Step::Copying, from).await?;
            let started = Instant::now();
            let sent_before = transfer.limited_bytes;
            if started < due {
                sleep((due - started).min(WAIT_PAUSE)).await;
                continue;
            }
            next = transfer.copy_page(page_bytes).await?;
            let seconds = rate.map_or(0.0, |rate| (transfer.limited_bytes - sent_before) as f64 / rate.max(1) as f64);
            due = started + Duration::from_secs_f64(seconds);
        }
        Ok(())
    }

    async fn compare(&self, transfer: &mut Transfer<'_>) -> Result<(), Failure> {
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            self.round(transfer, Step::Comparing, &from).await?;
            let differing_count;
            (next, differing_count) = transfer.compare_page(from).await?;
            if differing_count > 0 {
                warn!(keys = differing_count, "the target's copy of moving keys differs: they are sent again");
                self.progress.lock().keys_repaired += differing_count;
            }
        }
        Ok(())
    }

    async fn switch(&self, transfer: &mut Transfer<'_>) -> Result<Instant, Failure> {
        let mut first_try = Instant::now();
        let mut parked = BTreeMap::new();
        loop {
            let started = Instant::now();
            let patience = 1 + first_try.elapsed().as_secs() as u32;
            transfer.call_time_max = WORK_TIME_MAX;
            let are_equal = self.round(transfer, Step::Switching, b"").await?;
            let took = started.elapsed();
            if self.has_stuck_pops(&transfer.state, &mut parked)? {
                sleep(WAIT_PAUSE).await;
                first_try = Instant::now();
                continue;
            }
            if !are_equal || took > QUICK_ROUND * patience {
                self.note_delay(first_try, "the slots change faster than the target takes the changes")?;
                continue;
            } else if !self.confirms_within(QUICK_ROUND * patience).await? {
                self.note_delay(first_try, "the followers of the source lag")?;
                continue;
            }
            transfer.check_clock().await?;
            let frozen_at = Instant::now();
            self.set_phase(Phase::Frozen).await?;
            let is_complete = planted::is(Mistake::NoRoundAfterFreeze) || self.last_rounds(transfer, patience).await?;
            if is_complete {
                let time_max = FROZEN_CALL_TIME_MAX * patience;
                let own = self.host.live_in(&self.host.local())?;
                if tokio::try_join!(self.is_confirmed(time_max), self.seal(&own, time_max))? == (true, true) {
                    self.progress.lock().obstacle = None;
                    return self
                        .release(transfer.shift_ms, transfer.last_step, own.has_epochs())
                        .await
                        .map(|()| frozen_at);
                }
            }
            self.set_phase(Phase::Copying).await?;
            self.note_delay(first_try, "the hand-over would pause the requests for too long")?;
            sleep(10 * WAIT_PAUSE).await;
        }
    }

    /// Shows why the switch has not happened since this time, and gives up after too long.
    fn note_delay(&self, since: Instant, reason: &str) -> Result<(), Failure> {
        self.progress.lock().obstacle = (since.elapsed() > DELAY_SHOWN_AFTER).then(|| reason.to_owned());
        if since.elapsed() > SWITCH_TIME_MAX { Err(Failure::Refused(reason.to_owned())) } else { Ok(()) }
    }

    /// Returns whether the target has all that the frozen slots will ever have here.
    async fn last_rounds(&self, transfer: &mut Transfer<'_>, patience: u32) -> Result<bool, Failure> {
        let deadline = Instant::now() + FROZEN_TIME_MAX * patience;
        transfer.call_time_max = FROZEN_CALL_TIME_MAX * patience;
        while Instant::now() < deadline && transfer.next_round_bytes()? <= LAST_ROUND_BYTES * u64::from(patience) {
            let are_equal = transfer.round().await?;
            // The elements of a parked pop can still return to their key.
            if self.check(&transfer.state)? != Phase::Frozen
                || !parked_in(&transfer.state, &self.outgoing.slots).is_empty()
            {
                sleep(Duration::from_millis(1)).await;
            } else if are_equal {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A rehearsal of [`Source::is_confirmed`]: followers that apply late would prolong the freeze.
    /// It has no timeout, so that they do not get one mark after the other.
    async fn confirms_within(&self, time_max: Duration) -> Result<bool, Failure> {
        let started = Instant::now();
        self.host.confirm_state().await?;
        Ok(started.elapsed() <= time_max)
    }

    /// Whether a majority agrees in time with the state that was copied. If this node had diverged,
    /// the target would have wrong keys, and the other nodes would delete the right ones.
    async fn is_confirmed(&self, time_max: Duration) -> Result<bool, Failure> {
        if planted::is(Mistake::UnconfirmedStateReleased) {
            return Ok(true);
        }
        timeout(time_max, self.host.confirm_state()).await.map_or(Ok(false), |confirmed| confirmed.map(|()| true))
    }

    /// Whether the target has sealed its copy in time. A cluster without epochs has no seals.
    async fn seal(&self, own: &Ownership, time_max: Duration) -> Result<bool, Failure> {
        if !own.has_epochs() {
            return Ok(true);
        }
        let Outgoing { to, slots, .. } = self.outgoing;
        let request = Request::Seal { attempt: self.attempt, claim: own.claims.next(slots, *to) };
        match self.host.call(*to, request.into(), time_max).await {
            Err(refusal @ Failure::Refused(_)) => Err(refusal),
            answer => Ok(answer.is_ok()),
        }
    }

    /// Whether a freeze would wait in vain for parked pops. `seen` has since when each is known.
    fn has_stuck_pops(&self, state: &ReadView, seen: &mut BTreeMap<Bytes, Instant>) -> Result<bool, Failure> {
        let since = |name: Bytes| {
            let since = seen.get(&name).copied().unwrap_or_else(Instant::now);
            (name, since)
        };
        *seen = parked_in(state, &self.outgoing.slots).into_iter().map(since).collect();
        for (name, since) in &*seen {
            // The pop of a dead proxy returns by itself, but only once no node has its receipt.
            let (time_max, problem) = if name.starts_with(THROUGH_PROXY) {
                (PROXIED_TIME_MAX + PARKED_TIME_MAX, "a proxy does not confirm a pop: restart it, or kill its client")
            } else {
                (PARKED_TIME_MAX, "a node with an undelivered pop is down: start it, or remove it")
            };
            if since.elapsed() > time_max {
                return Err(Failure::Refused(problem.to_owned()));
            }
        }
        let is_stuck = seen.values().any(|since| since.elapsed() > PARKED_LONG);
        if is_stuck {
            self.progress.lock().obstacle = Some("a blocking pop has not reached its client yet".to_owned());
        }
        Ok(is_stuck)
    }

    async fn set_phase(&self, phase: Phase) -> Result<(), Failure> {
        self.host.update(|own, _| self.own_in(own).map(|outgoing| outgoing.phase = phase)).await
    }

    async fn release(&self, shift_ms: i64, last_step: Index, is_sealed: bool) -> Result<(), Failure> {
        let release = |own: &mut Ownership, state: &ReadView| {
            let Outgoing { to, slots, .. } = self.outgoing;
            if own.has_epochs() && !is_sealed {
                return Err(Failure::interrupted("the cluster has just got its id"));
            }
            if last_clock_step(state) != last_step {
                return Err(Failure::interrupted("the clock of a shard has jumped"));
            }
            // No read has seen these slots at a later time than that of the frozen state.
            let not_before_ms = state.clock_ms().saturating_add_signed(shift_ms);
            own.note_release(slots, *to, self.host.clock_ms());
            // Both shards have held their notices back since before this time.
            let announced_ms = is_sealed.then(|| state.clock_ms().max(self.host.clock_ms()));
            own.last_released = announced_ms.map(|at_ms| (at_ms, slots.clone()));
            let outgoing = self.own_in(own)?;
            outgoing.announced_ms = announced_ms.map(|at_ms| at_ms.saturating_add_signed(shift_ms));
            outgoing.phase = Phase::Released { not_before_ms };
            outgoing.is_sealed = is_sealed;
            (own.slots, own.epoch) = (&own.slots - slots, own.epoch + 1);
            Ok(())
        };
        self.host.update(release).await
    }
}

/// The name of each parked pop, with the database and the slot of its key.
pub(in crate::shards) fn parked(state: &ReadView) -> Vec<(Bytes, Space, u16)> {
    let system = state.space(Space::SYSTEM);
    let all = [AT_LEAST_ONCE, AT_MOST_ONCE].map(|prefix| system.range(prefix, end_of_prefix(prefix).as_deref()));
    let describe =
        |(name, copy)| Parked::of(copy).map(|from| (Bytes::copy_from_slice(name), from.space, slot_of(from.key)));
    all.into_iter().flatten().filter_map(describe).collect()
}

/// The names of the parked pops of keys in these slots.
fn parked_in(state: &ReadView, slots: &Slots) -> Vec<Bytes> {
    parked(state).into_iter().filter(|(_, _, slot)| slots.contains(*slot)).map(|(name, ..)| name).collect()
}

/// Tells the target that the slots of `own` are released. They come back only if the target has
/// lost its copy or was removed, and no other shard has them.
pub(in crate::shards) async fn finish(host: &dyn Host, own: &Ownership, time_max: Duration) -> Result<(), Failure> {
    let Some(outgoing @ Outgoing { to, slots, phase: Phase::Released { not_before_ms }, .. }) = &own.outgoing else {
        return Ok(());
    };
    let attempt = Attempt { from: own.shard, number: outgoing.attempt };
    let Outgoing { is_sealed, announced_ms, .. } = *outgoing;
    let request = Request::Own { attempt, epoch: own.epoch, not_before_ms: *not_before_ms, is_sealed, announced_ms };
    let mut target = Ownership::default();
    if registered(&host.local(), own).contains(to) {
        match host.call(*to, request.into(), time_max).await {
            Err(_) if planted::is(Mistake::SilenceTakenForRefusal) => {}
            answer => target = answer?.into_standing()?.ownership,
        }
    }
    // A target that was put back may show the slots from an earlier time.
    let received = &target.claim() - &own.claims.later_than(&target.claims);
    // A claim of a third shard shows that the target has had the slots, and has passed them on.
    let not_passed_on = |claims: &Claims| {
        let others = &claims.slots() - &(&claims.held_by(own.shard) | &claims.held_by(*to));
        &(slots - &others) - &received
    };
    let is_missing = !not_passed_on(&own.claims.merged(&target.claims)).is_empty();
    let survey = match is_missing && !planted::is(Mistake::SilenceTakenForRefusal) {
        true => Survey::take(host, own).await?,
        false => Survey::default(),
    };
    let roster = &own.roster;
    let end = |own: &mut Ownership, _: &ReadView| {
        own.outgoing.take_if(|stored| stored == outgoing).ok_or_else(replaced)?;
        if own.has_epochs() {
            own.hear_claims(&target.claims);
        }
        let missing = if is_missing { not_passed_on(&own.claims) } else { Slots::default() };
        let unowned = survey.without_owner(&missing, &own.claims);
        own.leftovers = &own.leftovers | &(slots - &unowned);
        own.note_release(slots, *to, host.clock_ms());
        if !unowned.is_empty() {
            // A target that was restored meanwhile may keep them. It stores its seat here first.
            if own.roster != *roster {
                return Err(Failure::Busy("the shards have changed".to_owned()));
            }
            own.gain_unowned(&unowned, survey.newest_epoch());
            own.failure = Some("the target has lost its copy".to_owned());
        }
        Ok(unowned)
    };
    let unowned = host.update(end).await?;
    match unowned.is_empty() {
        true => info!(%slots, to, "this shard has handed over slots"),
        false => warn!(slots = %unowned, to, "the target of a move has lost its copy, so this shard keeps the slots"),
    }
    Ok(())
}
