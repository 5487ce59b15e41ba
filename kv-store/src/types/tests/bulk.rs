//! Collections that one op fills at once.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::levels::{JOINED_SINCE, LONG_HASHES_SINCE};
use crate::base::stream_id::StreamId;
use crate::op::condition::Origin;
use crate::storage::digest::Sum;
use crate::types::stream::{NewId, StreamOp};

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

#[test]
fn a_set_of_integers_is_that_of_adding_one_after_the_other() {
    for (count, factor, other) in
        [(17, 1, ""), (128, 1 << 52, ""), (512, -3, ""), (513, 1, ""), (100, 1, "x"), (200, 1, "01")]
    {
        let numbers = (1..=count).map(|at: i64| (at * 37 % 1009 - 500) * factor);
        let mut members: Vec<_> = numbers.map(|number| number.to_string().into_bytes()).collect();
        if !other.is_empty() {
            members[9] = other.into();
        }
        for level in [8, 9] {
            let [at_once, one_by_one] = [false, true].map(|reports| {
                let mut replica = Replica::new();
                replica.store.set_level(level);
                replica.store.record_mutations(reports);
                replica.run(&add(Kind::Set, b"k", slices(&members)));
                (replica.store.digest(), replica.store.memory_bytes())
            });
            assert_eq!(at_once, one_by_one, "{count} times {factor} with {other:?} at level {level}");
        }
    }
}

/// Rebuilds a key at the levels with and without joining. Returns the outcomes and the values.
fn rebuilt(ops: &[Op<'_>], limit_bytes: Option<u64>) -> [(Outcome, Option<(Sum, u64)>); 2] {
    [JOINED_SINCE, JOINED_SINCE - 1].map(|level| {
        let mut replica = Replica::new();
        replica.store.set_level(level);
        replica.run(&Op::SetMemoryLimit { bytes: limit_bytes });
        let outcome =
            replica.run(&Op::Rebuild { key: b"k", origin: Origin::Restore, if_absent: false, ops: ops.to_vec() });
        check_copies(&replica.store);
        let large = replica.store.get(b"k").and_then(|stored| stored.large());
        (outcome, large.map(|large| (large.sum(replica.store.secret()), large.size_bytes())))
    })
}

#[test]
fn a_rebuild_that_joins_the_entries_of_a_stream_builds_the_same_value() {
    let entry = |ms: u64| {
        let fields = vec![(if ms % 7 == 3 { &b"other"[..] } else { b"name" }, &[7; 40][..ms as usize % 40])];
        StreamOp::Add { id: NewId::Exact(StreamId { ms, sequence: ms % 2 }), fields, if_present: false, trim: None }
            .on(b"k")
    };
    for (ids, limit_bytes, is_built) in [
        (vec![5], None, true),
        ((1..9).collect(), None, true),
        ((1..500).collect(), None, true),
        ((1..500).collect(), Some(5000), false),
        ((1..20).chain([19]).collect(), None, false),
        (vec![0, 1], None, false),
    ] {
        let ops: Vec<_> = ids.into_iter().map(entry).collect();
        let [joined, apart] = rebuilt(&ops, limit_bytes);
        assert_eq!(joined, apart);
        assert_eq!(joined.1.is_some(), is_built, "{joined:?}");
    }
}

#[test]
fn a_joined_rebuild_keeps_to_the_memory_limit() {
    let elements = named(&[1; 600], 8);
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet] {
        let ops: Vec<_> = elements.chunks(50).map(|part| addition(kind, part)).collect();
        assert_eq!(rebuilt(&ops, Some(10_000)), [(Outcome::OutOfMemory, None), (Outcome::OutOfMemory, None)]);
    }
}

proptest! {
    #[test]
    fn a_long_push_gives_the_list_of_short_ones(lengths in vec(vec(prop_oneof![9 => 0usize..9, 1 => 0usize..3000], 1..150), 1..5)) {
        let pushes: Vec<Vec<_>> = lengths.iter().map(|push| push.iter().map(|bytes| vec![7; *bytes]).collect()).collect();
        let [long, short] = [usize::MAX, 1].map(|count| {
            let mut replica = Replica::new();
            let mut views = Vec::new();
            for push in &pushes {
                push.chunks(count).for_each(|values| _ = replica.run(&add(Kind::List, b"k", slices(values))));
                views.push((replica.store.view(), replica.store.digest()));
            }
            check_copies(&replica.store);
            assert!(views.iter().all(|(view, digest)| view.audited_digest() == *digest));
            let stored = replica.store.get(b"k").unwrap();
            (stored.large().map(|large| large.sum(replica.store.secret())), stored.size_bytes())
        });
        prop_assert_eq!(long, short);
    }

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
