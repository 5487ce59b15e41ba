//! Which slots move where.

use std::collections::BTreeMap;

use kv_server::unstable::ownership::as_text;
use kv_store::unstable::Slots;
use serde::Serialize;

/// Most slots of one move. A failure repeats at most one, and the source keeps its keys until then.
const MOVE_SLOTS_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Move {
    #[serde(with = "as_text")]
    pub(super) slots: Slots,
    pub(super) from: u64,
    pub(super) to: u64,
}

fn moves_of(slots: &[u16], from: u64, to: u64) -> impl Iterator<Item = Move> {
    slots.chunks(MOVE_SLOTS_MAX).map(move |slots| Move { slots: slots.iter().copied().collect(), from, to })
}

/// The moves that bring these slots to one shard.
pub(super) fn gather(owned: &BTreeMap<u64, Slots>, slots: &Slots, to: u64) -> Vec<Move> {
    let from_one = |(from, own): (&u64, &Slots)| {
        moves_of(&(own & slots).iter().collect::<Vec<_>>(), *from, to).collect::<Vec<_>>()
    };
    owned.iter().filter(|(from, _)| **from != to).flat_map(from_one).collect()
}

/// The fewest moved slots after which `leaving` has none, and all other shards have equally many.
/// At least one shard must stay.
pub(super) fn balance(owned: &BTreeMap<u64, Slots>, leaving: Option<u64>) -> Vec<Move> {
    let mut staying: Vec<u64> = owned.keys().copied().filter(|shard| Some(*shard) != leaving).collect();
    // The largest ones get the remainder.
    staying.sort_by_key(|shard| std::cmp::Reverse(owned[shard].len()));
    let total: usize = owned.values().map(Slots::len).sum();
    let share = |shard: u64| {
        let position = staying.iter().position(|one| *one == shard);
        position.map_or(0, |position| total / staying.len() + usize::from(position < total % staying.len()))
    };
    let mut missing: Vec<(u64, usize)> =
        owned.iter().map(|(to, own)| (*to, share(*to).saturating_sub(own.len()))).collect();
    let mut moves = Vec::new();
    for (from, own) in owned {
        let mut surplus: Vec<u16> = own.iter().skip(share(*from)).collect();
        for (to, count) in &mut missing {
            let given: Vec<u16> = surplus.drain(..surplus.len().min(*count)).collect();
            *count -= given.len();
            moves.extend(moves_of(&given, *from, *to));
        }
    }
    moves
}

/// Which shard gets which of the slots that none has, so that all have about equally many.
pub(super) fn share_out(owned: &BTreeMap<u64, Slots>, unowned: &Slots) -> BTreeMap<u64, Slots> {
    let mut counts: BTreeMap<u64, usize> = owned.iter().map(|(shard, own)| (*shard, own.len())).collect();
    for _ in unowned.iter() {
        counts.values_mut().min().into_iter().for_each(|least| *least += 1);
    }
    let mut left = unowned.iter();
    let shares =
        counts.into_iter().map(|(shard, count)| (shard, left.by_ref().take(count - owned[&shard].len()).collect()));
    shares.filter(|(_, share): &(u64, Slots)| !share.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20))]

        #[test]
        fn a_balance_moves_only_what_it_must(cuts in proptest::collection::vec(0..=16_384u16, 1..6), leaves: bool) {
            let mut cuts = [vec![0, 16_384], cuts].concat();
            cuts.sort_unstable();
            let mut owned: BTreeMap<u64, Slots> = (1..).zip(cuts.windows(2).map(|two| (two[0]..two[1]).collect())).collect();
            let (leaving, before) = (leaves.then_some(1), owned.clone());
            for Move { slots, from, to } in balance(&before, leaving) {
                prop_assert!((&slots - &before[&from]).is_empty() && slots.len() <= MOVE_SLOTS_MAX);
                prop_assert!(owned[&to].len() >= before[&to].len() && owned[&from].len() <= before[&from].len());
                owned.insert(from, &owned[&from] - &slots);
                owned.insert(to, &owned[&to] | &slots);
            }
            prop_assert!(balance(&owned, leaving).is_empty());
            prop_assert!(leaving.is_none_or(|shard| owned.remove(&shard).is_some_and(|own| own.is_empty())));
            let counts: Vec<usize> = owned.values().map(Slots::len).collect();
            prop_assert_eq!(counts.iter().sum::<usize>(), 16_384);
            prop_assert!(counts.iter().all(|count| count.abs_diff(counts[0]) <= 1));
        }
    }
}
