//! Collections that one op fills at once.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::levels::{JOINED_SINCE, LONG_HASHES_SINCE};
use crate::op::condition::Origin;

/// An op that adds elements, each with a name, and a number for its value or score.
fn addition<'a>(kind: Kind, elements: &'a [(Vec<u8>, u8)]) -> Op<'a> {
    let names = elements.iter().map(|(name, _)| &name[..]);
    match kind {
        Kind::Hash => {
            let values = elements.iter().map(|(_, number)| std::slice::from_ref(number));
            HashOp::Set { fields: names.zip(values).collect(), if_absent: false }.on(b"k")
        }
        Kind::SortedSet => {
            let scores = elements.iter().map(|(_, number)| Score::new(f64::from(*number) - 2.0).unwrap());
            SortedSetOp::Add { members: names.zip(scores).collect(), condition: ScoreCondition::default() }.on(b"k")
        }
        _ => add(kind, b"k", names.collect()),
    }
}

fn named(numbers: &[u8], name_bytes: usize) -> Vec<(Vec<u8>, u8)> {
    (1..).zip(numbers).map(|(at, number)| (format!("{:name_bytes$}", at * 37 % 1009).into_bytes(), *number)).collect()
}

#[test]
fn the_state_is_that_of_adding_one_element_after_the_other() {
    let numbers: Vec<u8> = (0..513u32).map(|at| (at * 7 % 5) as u8).collect();
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        for (count, name_bytes) in
            [(17, 1), (17, 65), (27, 64), (28, 64), (128, 3), (128, 6), (129, 1), (512, 1), (513, 1)]
        {
            let distinct = named(&numbers[..count], name_bytes);
            let repeating = [&distinct[1..], &[(distinct[5].0.clone(), 9)]].concat();
            for (elements, level) in [(&distinct, 9), (&repeating, 9), (&distinct, LONG_HASHES_SINCE), (&distinct, 7)] {
                // A store that reports its edits fills nothing at once.
                let [at_once, one_by_one] = [false, true].map(|reports| {
                    let mut replica = Replica::new();
                    replica.store.set_level(level);
                    replica.store.record_mutations(reports);
                    let outcome = replica.run(&addition(kind, elements));
                    replica.store.invariants();
                    (outcome, replica.store.digest(), replica.store.memory_bytes())
                });
                assert_eq!(at_once, one_by_one, "{count} names of {name_bytes} bytes in a {kind:?} at level {level}");
            }
        }
    }
}

proptest! {
    #[test]
    fn a_rebuild_that_joins_its_ops_builds_the_same_value(
        kind in prop_oneof![Just(Kind::Hash), Just(Kind::Set), Just(Kind::SortedSet)],
        numbers in prop_oneof![vec(0u8..5, 1..128), vec(0u8..5, 520..600)],
        repeats: bool,
    ) {
        let elements = named(&numbers, 1);
        let mut ops: Vec<_> = elements.chunks(50).map(|part| addition(kind, part)).collect();
        ops.extend(repeats.then(|| addition(kind, &elements[..1])));
        ops.push(expire_at(b"k", 1000));

        let [joined, apart] = [JOINED_SINCE, JOINED_SINCE - 1].map(|level| {
            let mut replica = Replica::new();
            replica.store.set_level(level);
            replica.run(&Op::Rebuild { key: b"k", origin: Origin::Restore, if_absent: false, ops: ops.clone() });
            check_copies(&replica.store);
            let stored = replica.store.get(b"k").unwrap();
            let all = stored.elements().unwrap().range(0..u64::MAX).map(|(key, value)| (key.to_vec(), value.to_vec()));
            (all.collect::<Vec<_>>(), stored.deadline_ms)
        });
        prop_assert_eq!(joined, apart);
    }
}
