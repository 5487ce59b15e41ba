//! Makes the roster of a new cluster: for new shards, for shards that are restored together, and
//! for those that release 0.1.3 has founded.
//!
//! The shard with the lowest number makes it, after it has heard from all others. So they cannot
//! get different ids.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::sleep;
use tracing::info;

use super::admission;
use super::greeting::{Answers, Found};
use super::joining::resume_slots;
use crate::shards::calls::{Failure, Standing};
use crate::shards::directory::{self, registered};
use crate::shards::host::{Host, starting};
use crate::shards::ownership::{Card, Claims, Ownership, Roster, Seat, Stage};

/// The holder of the seat of a shard that was not restored with the others. No Raft cluster has
/// this id, so the empty shard counts as lost.
const NOT_RESTORED: &str = "not restored";
/// New and restored shards give a live shard that knows their addresses this long to call them.
const WARNING_TIME: Duration = Duration::from_secs(1);

/// Founds a cluster, if all founders are new.
pub(super) async fn found(host: &dyn Host, own: &Ownership, answers: &Answers) -> Result<(), Failure> {
    let founder = async |shard: u64| {
        let found = answers.of_shard(shard).find(|found| found.card.stage == Stage::New);
        let found = found.ok_or_else(|| missing(host, answers, shard))?;
        let founders = found.describe(host).await?.ownership.founders;
        if founders != own.founders {
            return Err(other_founders(own, shard, &founders));
        }
        Ok((shard, Seat::first(found.card.raft.clone(), Vec::new())))
    };
    let others = own.founders.iter().copied().filter(|shard| *shard != own.shard);
    let seats = try_join_all(others.map(founder)).await?.into_iter().collect();
    check_lowest(own, own.founders.iter().copied())?;
    if host.memory().gate.age() < WARNING_TIME {
        return Err(starting());
    }
    store_roster(host, Stage::New, Vec::new(), seats).await
}

pub(super) fn other_founders(own: &Ownership, shard: u64, founders: &[u64]) -> Failure {
    Failure::Refused(format!(
        "it was founded as one of the shards {:?}, and shard {shard} as one of {founders:?}. Correct --shard-peers, \
         and empty the directories of the shard that had it wrong",
        own.founders
    ))
}

/// Founds a new cluster from backups, if every shard that they know or list is restored or empty.
pub(super) async fn found_again(host: &dyn Host, own: &Ownership, me: &Card, answers: &Answers) -> Result<(), Failure> {
    let is_restored = |found: &&Found| found.card.stage == Stage::Restored && found.card.is_related_to(me);
    let restored: Vec<&Found> = answers.found.iter().filter(is_restored).collect();
    let standings = try_join_all(restored.iter().map(|found| found.describe(host))).await?;
    let mut seats = BTreeMap::new();
    for Found { card, .. } in &restored {
        if seats.insert(card.shard, Seat::first(card.raft.clone(), Vec::new())).is_some() {
            return Err(Failure::Refused(format!("two restored shards have the number {}: stop one", card.shard)));
        }
    }
    let former = former_shards(host, own, &standings);
    for shard in former.iter().copied().chain(later_shards(host, own, &standings)) {
        if shard == own.shard || seats.contains_key(&shard) {
            continue;
        }
        let is_empty = |found: &&Found| matches!(found.card.stage, Stage::New | Stage::NotAdded | Stage::Lost);
        let empty = answers.of_shard(shard).find(is_empty).ok_or_else(|| missing(host, answers, shard))?;
        empty.describe(host).await?;
        if former.contains(&shard) {
            seats.insert(shard, Seat::first(NOT_RESTORED.to_owned(), Vec::new()));
        }
    }
    check_lowest(own, restored.iter().map(|found| found.card.shard))?;
    sleep(WARNING_TIME).await;
    let cards = restored.iter().map(|found| &found.card).chain([me]);
    let ids = cards.clone().filter_map(|card| card.cluster.as_ref());
    let origins = ids.chain(cards.flat_map(|card| &card.origins)).cloned().collect();
    store_roster(host, Stage::Restored, origins, seats).await
}

/// The shards that had a seat at the time of the latest backup.
fn former_shards(host: &dyn Host, own: &Ownership, others: &[Standing]) -> BTreeSet<u64> {
    let mut all: BTreeSet<u64> = registered(&host.local(), own).into_iter().collect();
    all.extend(others.iter().flat_map(|other| &other.registered));
    let backups = || others.iter().map(|other| &other.ownership).chain([own]);
    all.retain(|shard| backups().filter_map(|backup| backup.seat(*shard)).max().is_none_or(Seat::is_held));
    all
}

/// The shards in `--shard-peers` that no backup knows. They may have been added since, and be live.
fn later_shards(host: &dyn Host, own: &Ownership, others: &[Standing]) -> Vec<u64> {
    let backups = || others.iter().map(|other| &other.ownership).chain([own]);
    let is_known = |shard: u64| {
        backups().any(|backup| backup.seat(shard).is_some_and(|seat| !seat.is_reserved()))
            || directory::entry(&host.local(), shard).is_some()
    };
    host.options().numbers().into_iter().filter(|shard| !is_known(*shard)).collect()
}

pub(super) fn check_lowest(own: &Ownership, shards: impl Iterator<Item = u64>) -> Result<(), Failure> {
    match shards.min().filter(|lowest| *lowest < own.shard) {
        Some(lowest) => Err(Failure::Busy(format!("shard {lowest} has to make the roster: see its log"))),
        None => Ok(()),
    }
}

/// Why a shard that is needed cannot take part.
fn missing(host: &dyn Host, answers: &Answers, shard: u64) -> Failure {
    let reason = match answers.of_shard(shard).map(|found| found.card.stage).next() {
        _ if !host.options().peers.contains_key(&shard) => "is in the backup, but not in --shard-peers",
        None => "does not answer",
        Some(Stage::Starting) => "is still starting",
        Some(Stage::Restored) if host.stage() == Stage::New => "is restored, and has to confirm its slots first",
        Some(Stage::NotAdded | Stage::Lost) => {
            "has belonged to a cluster: restore the shards, or stop all and empty their directories"
        }
        Some(Stage::Member) if host.stage() == Stage::Restored => &format!(
            "belongs to another sharded cluster than this backup: correct --shard-peers, or {}",
            admission::advice(host.options().shard, host.options().own_addresses())
        ),
        Some(_) => "belongs to another sharded cluster: correct --shard-peers",
    };
    Failure::Interrupted(format!("shard {shard} {reason}"))
}

/// Stores a roster with these seats of other shards, unless this shard has left its stage.
pub(super) async fn store_roster(
    host: &dyn Host,
    stage: Stage,
    origins: Vec<String>,
    seats: BTreeMap<u64, Seat>,
) -> Result<(), Failure> {
    let raft = host.raft()?;
    let mut roster = Roster::new(&raft, origins, seats);
    let addresses = directory::entry(&host.local(), host.options().shard).filter(|_| stage == Stage::Unidentified);
    roster.seats.insert(host.options().shard, Seat::first(raft.clone(), addresses.unwrap_or_default()));
    let store = |own: &mut Ownership, state: &_| {
        match own.stage(&raft) {
            now if now != stage => return Err(Failure::Busy("this shard has a roster already".to_owned())),
            Stage::New => *own = Ownership::founding(own.shard, own.founders.clone()),
            Stage::Restored => resume_slots(own),
            _ if !roster.registered().eq(registered(state, own)) => {
                return Err(Failure::Busy("a shard was added or removed meanwhile".to_owned()));
            }
            _ => own.hear_claims(&Claims::default()),
        }
        own.roster = Some(roster.clone());
        Ok(())
    };
    host.amend(store).await?;
    info!(cluster = roster.id, origins = ?roster.origins, "the sharded cluster has an id now");
    Ok(())
}
