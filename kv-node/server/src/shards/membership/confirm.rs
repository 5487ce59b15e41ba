//! Makes a new or restored shard live once it has a seat. It keeps the slots that no other shard
//! has.

use kv_store::unstable::Slots;
use tracing::{info, warn};

use super::survey::Survey;
use crate::shards::calls::Failure;
use crate::shards::common::inheritance::{Heir, inherit};
use crate::shards::host::Host;
use crate::shards::ownership::{CONTESTED, Claims, Incoming, Outgoing, Ownership, Phase, Seat, Stage};

pub(in crate::shards) async fn confirm(host: &dyn Host, own: &Ownership) -> Result<(), Failure> {
    let raft = host.raft()?;
    let survey = Survey::take(host, own).await?;
    // Otherwise this shard would spread its own users and settings, or their absence.
    if let Some(live) = survey.live().next() {
        let own = host.current_ownership().await?;
        let heir = if own.seat(own.shard).is_some_and(Seat::is_founding) { Heir::Founder } else { Heir::Newcomer };
        inherit(host, Stage::Joining, heir, host.route(&own, live.shard)).await?;
    }
    let confirm = |own: &mut Ownership, _: &_| {
        if own.stage(&raft) != Stage::Joining {
            return Err(Failure::Busy("the seat of this shard has changed".to_owned()));
        }
        let yielded = keep_slots(own, &survey);
        own.confirmed_by = Some(raft.clone());
        Ok((own.slots.clone(), yielded))
    };
    let (kept, yielded) = host.amend(confirm).await?;
    log_confirmation(own, &kept, &yielded);
    Ok(())
}

pub(super) fn log_confirmation(before: &Ownership, kept: &Slots, yielded: &Slots) {
    info!(shard = before.shard, slots = %kept, "this shard has confirmed its slots");
    if before.has_served() && !yielded.is_empty() {
        warn!(slots = %yielded, "other shards have slots of this shard's backup: their keys are deleted here");
    }
}

/// Returns the slots whose keys it deletes, because other shards have later ones.
fn keep_slots(own: &mut Ownership, survey: &Survey) -> Slots {
    let known = survey.live().fold(Claims::default(), |known, other| known.merged(&other.claims));
    let latest = &held(own).slots() - &held(own).beaten_by(&known);
    // A source still names the slots that it has released, until it hears that they have arrived.
    let of_live = |other: &Ownership| &other.claim() - &(&latest & &arrived(other, own, survey));
    let live = survey.live().fold(Slots::default(), |all, other| &all | &of_live(other));
    let unconfirmed = survey.standings.iter().filter(|other| !other.is_live);
    let taken = unconfirmed.fold(live.clone(), |all, other| &all | &preceding(&other.ownership, own));
    let yielded = &own.claim() & &taken;
    let kept = &own.claim() - &yielded;
    // Another shard may have newer keys of these.
    let doubtful = &kept & &(&known.held_by(CONTESTED) | &survey.lost_slots(&known));
    let served = &kept - &doubtful;
    // A later claim that no shard upholds was lost with the data of its shard.
    let claim = own.claims.present(&served, own.shard);
    let claim = claim.merged(&known.next(&claim.beaten_by(&known), own.shard));

    // A live shard that was put back may have earlier keys than the backup.
    let newer = &live & &held(own).later_than(&known);
    let yielded = &yielded - &newer;

    own.begin_again(&yielded);
    own.claims = known;
    own.withheld = &(&own.withheld | &doubtful) | &newer;
    own.gain(&served, survey.newest_epoch(), &claim);

    // A shard that joins a live cluster must not stop the slots of the others.
    let is_founder = own.seat(own.shard).is_some_and(Seat::is_founding);
    let id = own.roster.as_ref().map(|roster| roster.id.clone());
    if let Some(warning) = own.warning.take().filter(|warning| is_founder && Some(&warning.cluster) != id.as_ref()) {
        own.hear_claims(&own.claims.present(&warning.slots, CONTESTED));
    }
    yielded
}

/// The slots that a source has released, and that have reached this backup since. The target of the
/// move is the witness: a claim alone may be from a history that the other shards have forgotten.
fn arrived(source: &Ownership, backup: &Ownership, survey: &Survey) -> Slots {
    let Some(Outgoing { to, slots, attempt, phase: Phase::Released { .. }, .. }) = &source.outgoing else {
        return Slots::default();
    };
    let has_ended = |target: &&Ownership| {
        let is_this_move = |incoming: &Incoming| (incoming.from, incoming.attempt) == (source.shard, *attempt);
        target.attempts.get(&source.shard) >= Some(attempt) && !target.incoming.as_ref().is_some_and(is_this_move)
    };
    let mut all = survey.standings.iter().map(|other| &other.ownership).chain([backup]);
    let target = all.find(|shard| shard.shard == *to).filter(has_ended);
    target.map_or_else(Slots::default, |target| slots - &held(backup).later_than(&target.claims))
}

/// The slots for which the backup of another unconfirmed shard is later than that of this one.
fn preceding(other: &Ownership, own: &Ownership) -> Slots {
    if (other.epoch, other.shard) > (own.epoch, own.shard) {
        &other.claim() - &held(own).later_than(&held(other))
    } else {
        held(other).later_than(&held(own))
    }
}

/// The claims of a backup to its own slots.
fn held(backup: &Ownership) -> Claims {
    backup.claims.only(&(&backup.claim() & &backup.claims.held_by(backup.shard)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::calls::Standing;
    use crate::shards::ownership::{Roster, Warning};

    fn slot() -> Slots {
        "7".parse().expect("valid")
    }

    /// A shard that owns the slot, which has been with these shards. It is the last of them. Each
    /// move was the first attempt of its source.
    fn owner(path: &[u64]) -> Ownership {
        let moved = |claims: Claims, shard: &u64| claims.next(&slot(), *shard);
        let claims = path[1..].iter().fold(Claims::first(&slot(), path[0]), moved);
        let attempts = path.iter().rev().skip(1).take(1).map(|source| (*source, 1)).collect();
        Ownership { shard: path[path.len() - 1], slots: slot(), claims, attempts, ..Ownership::default() }
    }

    fn without_slot(own: Ownership) -> Ownership {
        Ownership { slots: Slots::default(), ..own }
    }

    /// The same shard while it waits for the target's answer.
    fn releasing(own: Ownership, to: u64, attempt: u64) -> Ownership {
        let outgoing = Outgoing {
            to,
            slots: slot(),
            bytes_per_second: None,
            attempt,
            phase: Phase::Released { not_before_ms: 0 },
            is_sealed: true,
            announced_ms: None,
        };
        Ownership { outgoing: Some(outgoing), ..without_slot(own) }
    }

    /// What becomes of the slot in a backup.
    fn fate(mut backup: Ownership, live: &[Ownership]) -> &'static str {
        let mut survey = Survey::default();
        let standing = |other: &Ownership| Standing { ownership: other.clone(), is_live: true, registered: Vec::new() };
        survey.standings.extend(live.iter().map(standing));
        keep_slots(&mut backup, &survey);
        match [backup.slots, backup.withheld, backup.leftovers].map(|slots| slots == slot()) {
            [true, false, false] => "served",
            [false, true, false] => "withheld",
            [false, false, true] => "deleted",
            several => panic!("{several:?}"),
        }
    }

    /// A shard without the slot that has a complete copy from this one.
    fn sealed(shard: u64, from: u64) -> Ownership {
        let incoming = Some(Incoming { from, attempt: 1, slots: slot(), seal: Some(Claims::default()) });
        Ownership { shard, incoming, attempts: [(from, 1)].into(), ..Ownership::default() }
    }

    #[test]
    fn a_backup_keeps_a_slot_whose_source_has_not_heard_of_the_arrival() {
        let source = || releasing(owner(&[1]), 2, 1);
        assert_eq!(fate(owner(&[1, 2]), &[source()]), "served");
        let informed = Ownership { claims: owner(&[1, 2]).claims, ..source() };
        assert_eq!(fate(owner(&[1, 2]), &[informed, sealed(3, 2)]), "served", "its next move has not ended");
        let target = Ownership { claims: owner(&[1, 2, 3]).claims, ..without_slot(owner(&[1, 2])) };
        assert_eq!(fate(owner(&[1, 2, 3]), &[source(), target]), "served", "the target has passed it on");
    }

    #[test]
    fn only_a_founder_heeds_the_warning_of_its_original() {
        let first = Seat::first("raft".to_owned(), Vec::new());
        for (seat, expected) in [(first.next(first.holder.clone(), Vec::new()), "served"), (first, "withheld")] {
            let roster = Some(Roster::new("raft", [], [(1, seat)].into()));
            let warning = Some(Warning { cluster: "original".to_owned(), slots: slot() });
            assert_eq!(fate(Ownership { roster, warning, ..owner(&[1]) }, &[]), expected);
        }
    }

    #[test]
    fn a_backup_gives_way_to_a_later_move() {
        assert_eq!(fate(owner(&[2]), &[releasing(owner(&[2, 1]), 2, 1)]), "deleted", "it is on its way back");
        assert_eq!(fate(owner(&[2]), &[releasing(owner(&[2, 1]), 3, 1)]), "deleted");
    }

    #[test]
    fn a_backup_withholds_a_slot_whose_move_the_others_have_forgotten() {
        let source = |attempt| releasing(owner(&[1]), 2, attempt);
        assert_eq!(fate(owner(&[1, 2]), &[owner(&[1])]), "withheld", "the source serves it again");
        assert_eq!(fate(owner(&[1, 2]), &[source(2)]), "withheld", "the source has served it, and moves it again");
        assert_eq!(fate(owner(&[1, 2, 3]), &[source(1), sealed(2, 1)]), "withheld", "the target will take it");
        let target = Ownership { incoming: None, ..sealed(2, 1) };
        assert_eq!(fate(owner(&[1, 2, 3]), &[source(1), target]), "withheld", "the source will take it back");
    }
}
