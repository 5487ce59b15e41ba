//! The work of a shard's leader: whatever its ownership says is unfinished.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use kv_repl::unstable::Backoff;
use kv_store::unstable::{ReadViewExt, Slots, slot_of};
use kv_store::{Op, ReadView};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::calls::Failure;
use super::common;
use super::growth::NOT_ENABLED;
use super::host::{CALL_TIME_MAX, Host};
use super::membership::{check_in, confirm, gossip, joining, rivals};
use super::moves::progress::Progress;
use super::moves::{claim, orders, source, target};
use crate::shards::ownership::{Ownership, Phase, Stage};

const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// For each shard, a confirmation waits this long before it is tried again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(20);
/// The pause of a shard that waits for an operator.
const WAITING_PAUSE: Duration = Duration::from_millis(200);
/// How often a target asks whether its source goes on.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A shard logs why it waits only after this time, and again at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// A move is rolled back after so many attempts. The pause between them doubles up to a limit, so
/// that takes half a minute.
const ATTEMPTS_COUNT_MAX: u32 = 12;
const RETRY: Backoff = Backoff::new(LOOK_INTERVAL, Duration::from_secs(5));
/// The first call that hands over released slots is repeated after this time, in case that the
/// target has another leader. Later ones take longer.
const HANDOVER_TIME: Duration = Duration::from_millis(250);
/// Limits of one deletion of leftovers: the stored keys that it looks at, and those it deletes.
const VISITED_KEYS_MAX: usize = 4096;
const DELETED_KEYS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Steward {
    pub(crate) progress: Mutex<Progress>,
    /// Is notified when this node has stored an order.
    pub(crate) news: Notify,
}

impl Steward {
    /// Returns only if the node must not run as this shard, and says why.
    pub(crate) async fn run(&self, host: &dyn Host) -> String {
        tokio::select! {
            biased;
            reason = self.lead(host) => reason,
            never = tidy(host) => match never {},
            never = check_in::run(host) => match never {},
            never = gossip::run(host) => match never {},
            never = rivals::run(host) => match never {},
            never = common::run(host) => match never {},
        }
    }

    async fn lead(&self, host: &dyn Host) -> String {
        let options = host.options();
        let mut failures_count = 0;
        let mut logged_at = Instant::now();
        loop {
            let result = match host.ownership() {
                Some(own) if own.shard != options.shard => {
                    return format!(
                        "this node has the data of shard {}, but its --shard is {}",
                        own.shard, options.shard
                    );
                }
                None => match found(host).await {
                    Err(Failure::Refused(reason)) => return reason,
                    result => result,
                },
                Some(own) if host.is_leader() => self.step(host, &own, &mut failures_count).await,
                Some(_) => {
                    failures_count = 0;
                    Ok(())
                }
            };
            if let Some(failure) = result.err().filter(|_| logged_at.elapsed() > LOG_INTERVAL) {
                warn!(reason = %failure, "the slots of this shard are not settled");
                logged_at = Instant::now();
            }
            let _ = timeout(LOOK_INTERVAL, self.news.notified()).await;
        }
    }

    async fn step(&self, host: &dyn Host, own: &Ownership, failures: &mut u32) -> Result<(), Failure> {
        let stage = host.stage_of(own);
        if !stage.is_live() {
            let result = match stage {
                Stage::Joining => confirm::confirm(host, own).await,
                _ => joining::look_for_seat(host).await,
            };
            // Each try asks all shards, and all of them may be trying.
            let pause = CONFIRM_PAUSE * host.options().peers.len() as u32;
            if host.stage().is_outside() || matches!(result, Err(Failure::Refused(_))) {
                sleep(pause.max(WAITING_PAUSE)).await;
            } else if result.is_err() {
                sleep(pause).await;
            }
            return result;
        }
        if !host.memory().gate.is_open() {
            return Ok(());
        }
        let result = match own.outgoing.as_ref().map(|outgoing| outgoing.phase) {
            Some(Phase::Released { .. }) => {
                source::finish(host, own, (HANDOVER_TIME * (1 + *failures)).min(CALL_TIME_MAX)).await
            }
            _ if !own.wanted.is_empty() && own.paused().is_none() => claim::take_wanted(host, own).await,
            Some(_) => self.try_move(host, *failures).await,
            None => Ok(()),
        };
        *failures = if result.is_ok() { 0 } else { failures.saturating_add(1).min(ATTEMPTS_COUNT_MAX) };
        result.inspect_err(|failure| self.progress.lock().obstacle = Some(failure.to_string()))
    }

    async fn try_move(&self, host: &dyn Host, failures_count: u32) -> Result<(), Failure> {
        if failures_count == 0 {
            *self.progress.lock() = Progress::default();
        }
        let failure = match source::try_move(host, &self.progress).await {
            Ok(frozen_at) => {
                source::finish(host, &host.live_in(&host.local())?, HANDOVER_TIME).await?;
                self.progress.lock().paused_ms = Some(frozen_at.elapsed().as_millis() as u64);
                return Ok(());
            }
            Err(failure) => failure,
        };
        warn!(reason = %failure, "an attempt to move slots has failed");
        self.progress.lock().obstacle = Some(failure.to_string());
        let own = host.live_in(&host.local())?;
        if failures_count + 1 >= ATTEMPTS_COUNT_MAX {
            return orders::cancel_move(host, &failure.to_string()).await.map(drop);
        } else if own.outgoing.is_some() && own.paused().is_none() {
            let _ = timeout(RETRY.after(failures_count).pause(), self.news.notified()).await;
        }
        if own.outgoing.is_some() { Err(failure) } else { Ok(()) }
    }
}

/// Stores the first ownership of a new shard. Every node tries this, and the first one wins.
async fn found(host: &dyn Host) -> Result<(), Failure> {
    let options = host.options();
    // Two clusters with one number would never hear of each other. The list names one.
    if !options.is_listed {
        return Err(Failure::Busy("--shard-peers has an address for this shard that is not in --peers".to_owned()));
    }
    let state = host.current().await?;
    if state.setting(kv_store::unstable::SLOTS_SETTING).is_some() {
        return Ok(());
    }
    if state.total_len_and_bytes().0 > 0 {
        return Err(Failure::Refused(format!(
            "this node has the keys of an unsharded cluster. If that cluster was sharded later, restore its backup again \
             with --shard 1. If it has never had shards, {NOT_ENABLED}"
        )));
    }
    host.replace(&Ownership::founding(options.shard, options.numbers()), state.rules()).await.map(drop)
}

/// Deletes the keys of slots that have left, or that will not arrive.
async fn tidy(host: &dyn Host) -> Infallible {
    let mut checked_at = Instant::now();
    loop {
        sleep(LOOK_INTERVAL).await;
        let stored = if host.is_leader() { host.ownership() } else { None };
        let Some(own) = stored.filter(|own| own.is_confirmed_by(host.cluster().as_deref())) else { continue };
        let result = match &own.incoming {
            _ if !own.leftovers.is_empty() => delete_leftovers(host, &own).await,
            Some(_) if checked_at.elapsed() >= CHECK_INTERVAL => {
                checked_at = Instant::now();
                target::check_source(host, &own).await
            }
            _ => Ok(()),
        };
        if let Err(failure) = result {
            debug!(reason = %failure, "cannot clean up after a move yet");
        }
    }
}

async fn delete_leftovers(host: &dyn Host, before: &Ownership) -> Result<(), Failure> {
    // Another node may finish this pass, after which the slots can arrive and be left over again.
    // That needs a new attempt of another shard, or a claim.
    let check = |own: &Ownership, _: &ReadView| {
        let is_same =
            |(shard, attempt): (&u64, &u64)| *shard == own.shard || before.attempts.get(shard) == Some(attempt);
        let goes_on = (&before.leftovers - &own.leftovers).is_empty() && own.attempts.iter().all(is_same);
        if goes_on { Ok(()) } else { Err(Failure::interrupted("the slots have changed")) }
    };
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let deletion;
        (deletion, next) = deletion_from(&host.local(), &before.leftovers, &from);
        host.submit_while(deletion.as_slice(), check).await?;
        tokio::task::yield_now().await;
    }
    host.update(|own, state| check(own, state).map(|()| own.leftovers = &own.leftovers - &before.leftovers)).await
}

/// The op that deletes some keys of these slots, and the key at which to go on.
fn deletion_from(state: &ReadView, slots: &Slots, from: &[u8]) -> (Option<Bytes>, Option<Bytes>) {
    let mut keys = Vec::new();
    let mut next = None;
    for (count, (key, _)) in state.stored_range(from, None).enumerate() {
        if count == VISITED_KEYS_MAX || keys.len() == DELETED_KEYS_MAX {
            next = Some(Bytes::copy_from_slice(key));
            break;
        }
        keys.extend(slots.contains(slot_of(key)).then_some(key));
    }
    ((!keys.is_empty()).then(|| Op::Delete { keys }.encode().expect("within all limits").into()), next)
}
