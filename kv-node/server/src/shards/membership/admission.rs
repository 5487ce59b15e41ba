//! How a restored shard takes the seat of its predecessor, whose newer keys are lost with that.
//!
//! It asks a member, the *sponsor*. In doubt, only an operator can [`admit`] it:
//!
//! | its backup is of | predecessor | refused before | result |
//! |---|---|---|---|
//! | this cluster or an ancestor | answers | | refused, and it stores that |
//! | this cluster or an ancestor | silent | no | admitted |
//! | this cluster or an ancestor | silent | yes, and no key has changed since | admitted |
//! | this cluster or an ancestor | silent | yes, and keys may have changed | in doubt |
//! | any other cluster | | | in doubt |
//!
//! The first refusal has a digest of the predecessor's keys. The sponsor compares that with the
//! last digest that it has heard. It keeps that only in memory, so after a power cut it is in
//! doubt. Once the two have differed, the refusal is final.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::time::Duration;

use kv_store::Space;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};
use xxhash_rust::xxh3::Xxh3;

use super::NO_ID;
use super::gossip::{stranger, tell_all};
use super::greeting::{Found, greet};
use super::seats::{check_member, check_silent, is_reserved_for, replace_seat};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Application, CallResult, Failure, KeysDigest, Request, Verdict};
use crate::shards::host::{Host, unconfirmed};
use crate::shards::ownership::{Card, Ownership, Seat, Stage};

/// A member watches the predecessor for some seconds before it answers.
pub(super) const ADMISSION_TIME_MAX: Duration = Duration::from_secs(15);

/// A restored shard stops asking when it has been refused for this long. A forgotten copy would
/// otherwise take the seat when an idle predecessor restarts.
const REFUSED_TIME_MAX: Duration = Duration::from_secs(60);

/// Stands for the digest in a refusal that only an operator can lift.
const FINAL: u64 = 0;

/// What a node remembers for admissions.
#[derive(Default)]
pub(crate) struct Admissions {
    /// On a member: the newest digest of each other shard's keys.
    digests: Mutex<BTreeMap<u64, Heard>>,
    /// On a restored shard: when this node was first refused a seat that has a holder.
    refused_since: Mutex<Option<Instant>>,
}

struct Heard {
    raft: String,
    keys: KeysDigest,
    /// When a node of that shard has last sent a digest.
    at: Instant,
}

impl dyn Host + '_ {
    /// The digest of this shard's keys. It differs between Raft clusters.
    pub(in crate::shards) fn keys_digest(&self) -> KeysDigest {
        let state = self.local();
        let databases: Vec<_> = state.spaces().filter(|(space, _)| *space != Space::SYSTEM).collect();
        let mut hasher = Xxh3::new();
        (self.cluster(), databases).hash(&mut hasher);
        KeysDigest { digest: hasher.digest(), clock_ms: state.clock_ms() }
    }

    /// Remembers what the holder of a seat has said about its keys.
    pub(in crate::shards) fn note_keys(&self, shard: u64, raft: &str, keys: KeysDigest) {
        let mut digests = self.memory().admissions.digests.lock();
        let known = digests.remove(&shard).filter(|known| known.raft == raft).map(|known| known.keys);
        let keys = known.filter(|known| known.clock_ms > keys.clock_ms).unwrap_or(keys);
        digests.insert(shard, Heard { raft: raft.to_owned(), keys, at: Instant::now() });
    }
}

/// Tells an operator how to admit a restored shard.
pub(super) fn advice(shard: u64, addresses: &[String]) -> String {
    let peers: Vec<String> = addresses.iter().map(|address| format!("{shard}={}", address.escape_debug())).collect();
    format!("give up the present shard {shard} for it with kv-node shard admit {}", peers.join(","))
}

/// Asks a member to put this restored shard in the place of its predecessor.
pub(super) async fn ask_for_seat(host: &dyn Host, own: &Ownership, seated: &[&Found]) -> Result<(), Failure> {
    let first = seated[0];
    if let Some(other) = seated.iter().find(|other| other.card.cluster != first.card.cluster) {
        let [first, other] = [&first.card, &other.card];
        return Err(Failure::Refused(format!("{first} and {other} belong to two clusters: correct --shard-peers")));
    }

    let addresses = host.options().own_addresses().to_vec();
    let refused_since = &host.memory().admissions.refused_since;
    if refused_since.lock().is_some_and(|since| since.elapsed() > REFUSED_TIME_MAX) {
        return Err(in_doubt("it has been refused for a minute", own.shard, &addresses));
    }

    let application = Some(own.refused_at.map_or(Application::First, Application::RefusedAt));
    let request = Request::Admit { addresses, application };
    let mut result = Ok(());
    for sponsor in seated {
        let reply = host.send(sponsor.route(), request.clone().into(), ADMISSION_TIME_MAX).await;
        result = match reply.map(|answer| answer.head) {
            Ok(Answer::Occupied { reason, digest }) => {
                store_refusal(host, digest).await.and(Err(Failure::Refused(reason)))
            }
            Ok(_) => return Ok(()),
            Err(failure) => Err(failure),
        };

        if matches!(result, Err(Failure::Refused(_))) {
            if sponsor.verdict == Some(Verdict::Taken) {
                refused_since.lock().get_or_insert_with(Instant::now);
            }
            break;
        }
    }
    result
}

async fn store_refusal(host: &dyn Host, digest: u64) -> Result<(), Failure> {
    let store = |own: &mut Ownership, _: &_| {
        if host.stage_of(own) == Stage::Restored && !planted::is(Mistake::RefusalForgotten) {
            let is_unchanged = own.refused_at.is_none_or(|first| first == digest);
            own.refused_at = Some(if is_unchanged { digest } else { FINAL });
        }
        Ok(())
    };
    host.amend(store).await
}

fn in_doubt(reason: &str, shard: u64, addresses: &[String]) -> Failure {
    Failure::Refused(format!(
        "this restored shard is not admitted, because {reason}: stop it, or {}",
        advice(shard, addresses)
    ))
}

/// Answers a restored shard, or a removed one that an operator adds again.
pub(in crate::shards) async fn answer(
    host: &dyn Host,
    caller: &Card,
    addresses: Vec<String>,
    application: Option<Application>,
) -> CallResult {
    let own = host.current_ownership().await?;
    let me = host.card().filter(|me| me.generation.is_some()).ok_or_else(unconfirmed)?;
    let is_related = caller.is_related_to(&me) || planted::is(Mistake::EmptyShardServes);
    if !is_related || caller.shard == me.shard {
        return Err(stranger(host, caller));
    }

    let shard = caller.shard;
    let holder = Some(caller.raft.clone());
    let not_added = || Failure::Refused(format!("shard {shard} is not in the cluster: use kv-node shard add"));
    let before = own.seat(shard).ok_or_else(not_added)?;
    let is_restored = caller.stage == Stage::Restored || planted::is(Mistake::EmptyShardServes);
    let seat = if before.is_held_by(&caller.raft) {
        before.clone()
    } else if is_restored && before.is_held() {
        if let Some(refusal) = objection(host, &own, caller, &addresses, application).await {
            return refusal;
        }
        before.next(holder, addresses)
    } else if is_restored && is_reserved_for(before, &addresses) {
        Seat { holder, ..before.clone() }
    } else if caller.stage == Stage::Removed && before.holder == holder {
        before.next(holder, addresses)
    } else {
        return Err(not_added());
    };

    replace_seat(host, shard, Some(before), seat).await?;
    info!("{caller} is admitted to the cluster");
    Ok(Answer::Done.into())
}

/// The reply to a restored shard that must not take the seat from its holder.
async fn objection(
    host: &dyn Host,
    own: &Ownership,
    caller: &Card,
    addresses: &[String],
    application: Option<Application>,
) -> Option<CallResult> {
    let shard = caller.shard;
    let is_ours = own.roster.as_ref().is_some_and(|roster| roster.descends_from(caller));
    if !is_ours && !planted::is(Mistake::DescendantAdmitted) && !planted::is(Mistake::EmptyShardServes) {
        return Some(Err(in_doubt("its backup is neither of this cluster nor of an ancestor", shard, addresses)));
    }
    if planted::is(Mistake::PredecessorIgnored) {
        return None;
    }

    let asked_at = Instant::now();
    let silence = check_silent(host, own, shard).await;
    let digests = host.memory().admissions.digests.lock();
    let heard = digests.get(&shard).filter(|heard| own.seat(shard).is_some_and(|seat| seat.is_held_by(&heard.raft)));

    let (reason, digest) = match (silence, application) {
        // If only other shards reach the holder, this one misses its writes.
        (Err(Failure::Refused(reason)), _) => {
            (reason, heard.filter(|heard| heard.at >= asked_at).map_or(FINAL, |heard| heard.keys.digest))
        }
        (Err(failure), _) => return Some(Err(failure)),
        (Ok(()), Some(Application::RefusedAt(then))) if heard.is_none_or(|heard| heard.keys.digest != then) => {
            let reason = "it was refused before, and its predecessor may have confirmed writes since";
            (in_doubt(reason, shard, addresses).to_string(), FINAL)
        }
        (Ok(()), _) => return None,
    };
    Some(Ok(Answer::Occupied { reason, digest }.into()))
}

/// Gives a seat to the restored shard at these addresses, on an operator's order. The predecessor
/// must be silent.
pub(crate) async fn admit(host: &dyn Host, shard: u64, addresses: &[String]) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    check_member(host, &own)?;
    let refusal = |reason: &str| Failure::Refused(format!("nothing was admitted: {reason}"));
    if own.roster.is_none() {
        return Err(refusal(NO_ID));
    }

    let answers = greet(host, addresses).await;
    let card = match answers.of_shard(shard).collect::<Vec<_>>()[..] {
        [found] => &found.card,
        [] => return Err(refusal(&format!("no shard {shard} answers at these addresses"))),
        [one, other, ..] => return Err(refusal(&format!("{} and {} both answer", one.card, other.card))),
    };

    let before = own.seat(shard);
    match card.stage {
        _ if before.is_some_and(|seat| seat.is_held_by(&card.raft)) => return Ok(()),
        _ if shard == own.shard => {
            return Err(refusal(&format!("shard {shard} still answers: stop its machines first")));
        }
        Stage::Restored => {}
        Stage::Starting => return Err(Failure::Busy(format!("{card} is still starting"))),
        _ => return Err(refusal(&format!("{card} is not a restored shard that waits for a seat"))),
    }
    if before.is_some_and(Seat::is_held) {
        check_silent(host, &own, shard).await?;
    }

    let seat = before.cloned().unwrap_or_default().next(Some(card.raft.clone()), addresses.to_vec());
    replace_seat(host, shard, before, seat).await?;
    warn!("an operator has admitted {card}, and has given up the keys of its predecessor");
    tell_all(host).await.map(drop)
}
