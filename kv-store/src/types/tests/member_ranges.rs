//! Ranges of members in sorted sets whose scores differ.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use super::*;
use crate::base::score::Score;
use crate::types::sorted_set::{ScoreCondition, Selection, SortedRange, SortedSetOp, SortedSetRef};

/// The members `000`, `001` and so on, with these scores.
fn scored(level: u16, count: usize, score: impl Fn(usize) -> usize) -> (Replica, Vec<Vec<u8>>) {
    let names: Vec<Vec<u8>> = (0..count).map(|at| format!("{at:03}").into_bytes()).collect();
    let members = (0..count).map(|at| (&names[at][..], Score::new(score(at) as f64).unwrap())).collect();
    let mut replica = Replica::new();
    replica.store.set_level(level);
    replica.run(&SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(b"k"));
    (replica, names)
}

fn members(replica: &Replica, key: &[u8]) -> Vec<Vec<u8>> {
    let set = SortedSetRef::of(replica.store.get(key)).unwrap();
    set.range(0..set.len()).map(|(member, _)| member.to_vec()).collect()
}

fn copy(range: SortedRange<'_>) -> Op<'_> {
    let selection = Box::new(Selection { range, is_reversed: false, offset: 0, count: u64::MAX });
    SortedSetOp::Select { source: b"k", selection }.on(b"copy")
}

#[test]
fn an_op_takes_no_member_outside_its_range_and_all_inside_if_scores_rise() {
    let bounds: [Bound<&[u8]>; 6] =
        [Unbounded, Included(b"002"), Excluded(b"002"), Included(b"0055"), Excluded(b"150"), Included(b"9")];
    let ranges = bounds.iter().flat_map(|least| bounds.map(|greatest| (*least, greatest)));
    type ScoreOfRank = fn(usize) -> usize;
    let scores: [(ScoreOfRank, bool); 4] =
        [(|at| at, true), (|at| at / 3, true), (|at| 999 - at, false), (|at| at * 7 % 5, false)];
    for (count, (score, rises)) in [8, 200].into_iter().flat_map(|count| scores.map(|score| (count, score))) {
        let (full, names) = scored(Store::LEVEL_MAX, count, score);
        for range in ranges.clone() {
            let mut replica = Replica { store: full.store.fork(), ..full };
            let inside: Vec<Vec<u8>> =
                names.iter().filter(|name| RangeBounds::<[u8]>::contains(&range, &name[..])).cloned().collect();
            replica.run(&copy(SortedRange::Members(range.0, range.1)));
            let taken = members(&replica, b"copy");
            assert!(if rises { taken == inside } else { taken.iter().all(|one| inside.contains(one)) }, "{range:?}");
            let removed = replica.run(&SortedSetOp::RemoveRange(SortedRange::Members(range.0, range.1)).on(b"k"));
            assert_eq!(removed, Outcome::Count(taken.len() as u64), "{range:?}");
            assert!(members(&replica, b"k").iter().all(|left| !taken.contains(left)), "{range:?}");
        }
    }
}

#[test]
fn an_entry_of_level_4_replays_as_release_0_1_2_applied_it() {
    let (mut replica, names) = scored(4, 4, |at| at);
    let last = SortedRange::Members(Included(b"003"), Unbounded);
    assert_eq!(replica.run(&copy(last)), Outcome::Length(3));
    assert_eq!(replica.run(&SortedSetOp::RemoveRange(last).on(b"k")), Outcome::Count(3));
    assert_eq!(members(&replica, b"k"), names[..1]);
}

#[test]
fn a_result_that_was_prepared_at_another_level_is_not_used() {
    let (mut replica, _) = scored(4, 400, |at| at);
    let op = copy(SortedRange::Members(Included(b"200"), Unbounded));
    let prepared = replica.store.prepare(&op.encode().unwrap());
    assert!(!prepared.is_empty());
    replica.store.set_level(5);
    assert_eq!(replica.run(&op), Outcome::Length(200));
}
