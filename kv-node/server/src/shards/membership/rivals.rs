//! Looks for shards without a seat that serve the slots of this cluster.
//!
//! [`gossip`](super::gossip) visits only the holders of seats. So it misses a shard in
//! `--shard-peers` that has formed a cluster of its own, and one that was given up and has in turn
//! given up this one. The first kind is reported. With the second, no shard can tell which side is
//! right, so both stop serving the slots that both claim.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use kv_store::unstable::Slots;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::greeting::{Found, greet_as};
use crate::planted::{self, Mistake};
use crate::shards::calls::{Answer, Failure, Request};
use crate::shards::host::{CALL_TIME_MAX, Host};
use crate::shards::ownership::{CONTESTED, Card, Claims, Ownership, Roster, Stage};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::shards) async fn run(host: &dyn Host) -> Infallible {
    loop {
        sleep(LOOK_INTERVAL).await;
        let Some(own) = host.ownership().filter(|own| host.stage_of(own) == Stage::Member) else { continue };
        let Some(roster) = own.roster.as_ref().filter(|_| !planted::is(Mistake::RivalsIgnored)) else { continue };

        // While the first holder of a seat does not answer, gossip looks at its addresses.
        let is_missed = |shard: u64| {
            own.seat(shard).is_some_and(|seat| seat.is_held() && seat.generation == 1) && !host.hears_from(shard)
        };
        let mut shards: BTreeSet<u64> = roster.seats.keys().copied().chain(host.options().numbers()).collect();
        shards.retain(|shard| *shard != own.shard && !is_missed(*shard));
        join_all(shards.into_iter().map(|shard| look_at(host, &own, roster, shard))).await;
    }
}

async fn look_at(host: &dyn Host, own: &Ownership, roster: &Roster, shard: u64) {
    let mut addresses = host.route(own, shard).addresses;
    let of_holder = host.reported_addresses(shard);
    addresses.retain(|address| !of_holder.contains(address));

    // Another cluster may have these machines by now, and must not be disturbed.
    let answers = greet_as(host, host.card().map(Card::incognito), &addresses).await;
    for found in answers.of_shard(shard).filter(|found| !roster.admits(&found.card)) {
        host.note_rival(found);

        let is_unaware = found.card.stage == Stage::Member && found.card.cluster.as_ref() == Some(&roster.id);
        if is_unaware
            && host.is_leader()
            && let Err(failure) = confront(host, found).await
        {
            debug!(reason = %failure, "cannot tell a shard that it has lost its seat");
        }
    }
}

/// Tells a shard that it has lost its seat. It may say the same of this one.
async fn confront(host: &dyn Host, rival: &Found) -> Result<(), Failure> {
    let own = host.current_ownership().await?;
    let Some(roster) = own.roster.clone() else { return Ok(()) };

    let request = Request::Meet { roster, claims: own.claims.clone() };
    match host.send(rival.route(), request.into(), CALL_TIME_MAX).await?.head {
        Answer::Rival { roster, claims } => contest(host, &rival.card, &roster, &claims).await,
        _ => Ok(()),
    }
}

/// Stops serving the slots that a rival with this roster and these claims serves too.
pub(super) async fn contest(host: &dyn Host, rival: &Card, theirs: &Roster, claims: &Claims) -> Result<(), Failure> {
    let contest = |own: &mut Ownership, _: &_| {
        let Some(ours) = own.roster.as_ref().filter(|ours| ours.id == theirs.id) else { return Ok(Slots::default()) };
        let slots = &held_apart(ours, &own.claims, theirs) & &held_apart(theirs, claims, ours);
        own.hear_claims(&own.claims.present(&slots, CONTESTED));
        Ok(slots)
    };

    let slots = host.update(contest).await?;
    if !slots.is_empty() {
        warn!(%slots, "this shard and {rival} have given each other up: both sides stop serving these slots");
    }
    Ok(())
}

/// The slots of those shards in a roster that have no seat in the `other` one.
fn held_apart(roster: &Roster, claims: &Claims, other: &Roster) -> Slots {
    let mut slots = Slots::default();
    for (shard, seat) in &roster.seats {
        if seat.is_held() && seat.holder.as_ref().is_some_and(|raft| !other.is_held_by(*shard, raft)) {
            slots = &slots | &claims.held_by(*shard);
        }
    }
    slots
}
