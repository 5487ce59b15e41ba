//! Answers the calls of other shards, as far as the caller may make them.

use super::calls::{Answer, CallResult, Failure, Message, Request};
use super::common;
use super::host::{Host, starting, unconfirmed};
use super::membership::{admission, answer_greeting, gossip, seats};
use super::moves::target;
use crate::planted::{self, Mistake};
use crate::shards::ownership::{Card, Ownership, Stage};

pub(super) async fn answer(host: &dyn Host, caller: &Card, request: Message<Request>) -> CallResult {
    match request.head {
        Request::Greet => answer_greeting(host, caller),
        _ if !host.is_leader() => Err(Failure::NotLeader),
        Request::Meet { roster, claims } => gossip::answer_meet(host, caller, &roster, &claims).await,
        Request::Admit { addresses, application } => admission::answer(host, caller, addresses, application).await,
        Request::Warn { ancestor, slots } => gossip::answer_warning(host, caller, &ancestor, &slots).await,
        head => answer_member(host, caller, Message { head, items: request.items }).await,
    }
}

async fn answer_member(host: &dyn Host, caller: &Card, request: Message<Request>) -> CallResult {
    let own = match request.head {
        Request::Describe | Request::Probe { .. } | Request::Exchange { .. } | Request::Begin(_) => {
            host.current_ownership().await?
        }
        // These belong to an attempt that has begun.
        _ => host.ownership().ok_or_else(starting)?,
    };
    let is_describe = request.head == Request::Describe;
    match host.stage_of(&own) {
        Stage::New | Stage::NotAdded | Stage::Lost if is_describe => {}
        Stage::Restored if is_describe && is_related(host, &own, caller) => {}
        _ => check_caller(host, &own, caller)?,
    }
    match request.head {
        Request::Probe { shard } => seats::probe(host, &own, shard).await.map(|()| Answer::Done.into()),
        Request::Exchange { digest } => common::answer_exchange(host, digest, &request.items).await,
        Request::Turn(call) => common::turns::answer(host, call).await,
        _ => target::answer(host, request).await,
    }
}

fn is_related(host: &dyn Host, own: &Ownership, caller: &Card) -> bool {
    own.roster.is_none() || host.card().is_some_and(|me| caller.is_related_to(&me))
}

/// An error unless both this shard and the caller belong to one cluster.
pub(super) fn check_caller(host: &dyn Host, own: &Ownership, caller: &Card) -> Result<(), Failure> {
    match (host.stage_of(own), &own.roster) {
        (Stage::Unidentified, _) => Ok(()),
        (Stage::Member | Stage::Joining, Some(roster)) => {
            if roster.admits(caller) || planted::is(Mistake::AddressTakenForIdentity) {
                Ok(())
            } else {
                Err(gossip::stranger(host, caller))
            }
        }
        (stage, _) => Err(stage
            .advice()
            .map_or_else(unconfirmed, |advice| Failure::Busy(format!("shard {} {advice}", own.shard)))),
    }
}
