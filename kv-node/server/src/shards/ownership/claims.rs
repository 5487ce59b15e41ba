//! The latest known claim to each slot.
//!
//! Every slot has an epoch of its own, which rises only when the slot gets another owner. Merging
//! keeps the later claim, so shards may exchange what they know in any order, and any number of
//! times.
//!
//! ```text
//! claims := JSON array of [first slot, last slot, epoch, shard]        shard 0: contested
//! ```

use std::collections::BTreeSet;

use kv_store::unstable::Slots;
use serde::{Deserialize, Serialize};

/// The holder of a slot that two shards have claimed with the same epoch. Neither serves it.
pub const CONTESTED: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Claim {
    epoch: u64,
    shard: u64,
}

/// The first slot, the last slot, the epoch and the shard of consecutive slots with one claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run(u16, u16, u64, u64);

/// The runs are in ascending order, and as long as possible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims(Vec<Run>);

impl Claims {
    /// The claim of the first owner of these slots.
    pub(crate) fn first(slots: &Slots, shard: u64) -> Claims {
        Claims(slots.ranges().into_iter().map(|range| Run(*range.start(), *range.end(), 0, shard)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The later claim to each slot.
    pub fn merged(&self, other: &Claims) -> Claims {
        self.combine(other, |one, other| match (one, other) {
            (Some(one), Some(other)) if one.epoch == other.epoch && one.shard != other.shard => {
                Some(Claim { shard: CONTESTED, ..one })
            }
            _ => one.into_iter().chain(other).max_by_key(|claim| claim.epoch),
        })
    }

    /// The claim of the next owner of these slots.
    pub(crate) fn next(&self, slots: &Slots, shard: u64) -> Claims {
        self.combine(&Claims::first(slots, shard), |known, new| {
            Some(Claim { epoch: known.map_or(0, |known| known.epoch) + 1, ..new? })
        })
    }

    /// A claim of this shard to these slots, with their present epochs.
    pub(crate) fn present(&self, slots: &Slots, shard: u64) -> Claims {
        self.combine(&Claims::first(slots, shard), |known, new| {
            Some(Claim { epoch: known.map_or(0, |known| known.epoch), ..new? })
        })
    }

    /// The claims to these slots only.
    pub(crate) fn only(&self, slots: &Slots) -> Claims {
        self.combine(&Claims::first(slots, CONTESTED), |known, wanted| wanted.and(known))
    }

    /// The slots that have a claim.
    pub(crate) fn slots(&self) -> Slots {
        self.0.iter().flat_map(|Run(first, last, ..)| *first..=*last).collect()
    }

    pub fn held_by(&self, shard: u64) -> Slots {
        self.0.iter().filter(|run| run.3 == shard).flat_map(|Run(first, last, ..)| *first..=*last).collect()
    }

    /// The slots of these claims for which `other` has a later claim, or an equal one of another
    /// shard.
    pub(crate) fn beaten_by(&self, other: &Claims) -> Slots {
        let is_beaten = |own: &Claim, other: Claim| other.epoch >= own.epoch && other != *own;
        self.combine(other, |own, other| own.filter(|own| other.is_some_and(|other| is_beaten(own, other)))).slots()
    }

    /// The slots of these claims for which `other` has no claim, or an earlier one.
    pub(crate) fn later_than(&self, other: &Claims) -> Slots {
        self.combine(other, |own, other| own.filter(|own| other.is_none_or(|other| other.epoch < own.epoch))).slots()
    }

    /// 0 if the slot has never moved, or has no claim.
    pub(crate) fn epoch_of(&self, slot: u16) -> u64 {
        self.claim_to(slot).map_or(0, |claim| claim.epoch)
    }

    fn claim_to(&self, slot: u16) -> Option<Claim> {
        let Run(first, _, epoch, shard) = *self.0.get(self.0.partition_point(|run| run.1 < slot))?;
        (first <= slot).then_some(Claim { epoch, shard })
    }

    fn combine(&self, other: &Claims, choose: impl Fn(Option<Claim>, Option<Claim>) -> Option<Claim>) -> Claims {
        let edges = self.0.iter().chain(&other.0).flat_map(|Run(first, last, ..)| [*first, last.saturating_add(1)]);
        let edges = Vec::from_iter(BTreeSet::from_iter(edges));
        let mut runs: Vec<Run> = Vec::new();
        for (&first, &end) in edges.iter().zip(edges.iter().skip(1)) {
            let Some(Claim { epoch, shard }) = choose(self.claim_to(first), other.claim_to(first)) else { continue };
            match runs.last_mut() {
                Some(run) if (run.1 + 1, run.2, run.3) == (first, epoch, shard) => run.1 = end - 1,
                _ => runs.push(Run(first, end - 1, epoch, shard)),
            }
        }
        Claims(runs)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slots(text: &str) -> Slots {
        text.parse().expect("valid")
    }

    #[test]
    fn a_move_raises_the_epoch_of_each_slot_by_itself() {
        let first = Claims::first(&slots("0-9"), 1);
        let moved = first.merged(&first.next(&slots("5-9"), 2));
        assert_eq!(moved.next(&slots("4-5,16383"), 3).0, [Run(4, 4, 1, 3), Run(5, 5, 2, 3), Run(16383, 16383, 1, 3)]);
        assert_eq!(first.beaten_by(&moved), slots("5-9"));
        assert_eq!(moved.later_than(&first), slots("5-9"));
        assert!(moved.beaten_by(&first).is_empty());
    }

    #[test]
    fn a_tie_beats_both_shards_until_a_later_claim() {
        let [one, other] = [("0-5", 1), ("5-9", 2)].map(|(text, shard)| Claims::first(&slots(text), shard));
        let both = one.merged(&other);
        assert_eq!([one.beaten_by(&both), other.beaten_by(&both), both.held_by(CONTESTED)], ["5"; 3].map(slots));
        assert_eq!(both.merged(&both.next(&slots("5"), 2)).held_by(2), slots("5-9"));
    }

    fn any_claims() -> impl Strategy<Value = Claims> {
        let run =
            (0..12u16, 0..6u16, 0..3u64, 1..4u64).prop_map(|(at, more, epoch, shard)| Run(at, at + more, epoch, shard));
        proptest::collection::vec(run, 0..5)
            .prop_map(|runs| runs.into_iter().fold(Claims::default(), |all, run| all.merged(&Claims(vec![run]))))
    }

    proptest! {
        #[test]
        fn the_order_of_merges_does_not_matter(a in any_claims(), b in any_claims(), c in any_claims()) {
            prop_assert_eq!(a.merged(&b), b.merged(&a));
            prop_assert_eq!(a.merged(&b).merged(&c), a.merged(&b.merged(&c)));
            prop_assert_eq!(a.merged(&a), a);
        }
    }
}
