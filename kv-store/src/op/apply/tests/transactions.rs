//! What transactions do, and that an undone one leaves no trace.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::limits::TRANSACTION_VALUE_BYTES_MAX;
use crate::op::condition::{Compare, Failure, Relation, Target};
use crate::storage::digest::Sum;
use crate::storage::expiry::ExpiryIndex;

fn all<'a>(then: Vec<Op<'a>>, failure: Failure) -> Op<'a> {
    Op::Transaction { conditions: vec![], then, otherwise: vec![], failure }
}

fn is_value<'a>(key: &'a [u8], value: &'a [u8]) -> Compare<'a> {
    Compare { key, target: Target::Value(value), relation: Relation::Equal }
}

fn done(held: bool, outcomes: Vec<Outcome>) -> Outcome {
    Outcome::Transaction { held, outcomes }
}

#[test]
fn conditions_choose_the_branch() {
    let mut replica = Replica::new();
    replica.set(b"a", b"1");
    let run = |replica: &mut Replica, conditions| {
        let then = vec![Op::Append { key: b"yes", value: b"x" }];
        let otherwise = vec![Op::Append { key: b"no", value: b"x" }, Op::Get { key: b"b" }];
        replica.run(Op::Transaction { conditions, then, otherwise, failure: Failure::Undo })
    };
    let length = Outcome::Length;
    assert_eq!(run(&mut replica, vec![]), done(true, vec![length(1)]));
    assert_eq!(run(&mut replica, vec![is_value(b"a", b"1")]), done(true, vec![length(2)]));
    let two = vec![is_value(b"a", b"1"), is_value(b"b", b"1")];
    assert_eq!(run(&mut replica, two), done(false, vec![length(1), Outcome::Value(None)]));
}

/// Whether a condition on the range from `b` to `d` holds, for `Equal`, `NotEqual`, `Less` and
/// `Greater`.
fn range_holds(replica: &mut Replica, sum: Sum) -> [bool; 4] {
    [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater].map(|relation| {
        let condition = Compare { key: b"b", target: Target::Range { to: Some(b"d"), sum }, relation };
        let op =
            Op::Transaction { conditions: vec![condition], then: vec![], otherwise: vec![], failure: Failure::Undo };
        replica.run(op) == done(true, vec![])
    })
}

#[test]
fn a_condition_on_a_range_holds_until_a_pair_in_it_changes() {
    let (unchanged, changed) = ([true, false, false, false], [false, true, false, false]);
    let filled = || {
        let mut replica = Replica::new();
        [b"a", b"b", b"c", b"d"].iter().for_each(|key| replica.set(*key, b"1"));
        replica.put_until(b"cc", b"1", Expiry::At(1500));
        replica
    };
    let set_expiry =
        Op::SetDeadline { key: b"c", deadline: Some(9000), condition: ExpiryCondition::Always, want_value: false };
    for (op, expected) in [
        (put(b"a", b"2", Condition::Always), unchanged),
        (put(b"d", b"2", Condition::Always), unchanged),
        (put(b"b", b"2", Condition::IfAbsent), unchanged),
        (Op::Delete { keys: vec![b"a", b"bb"] }, unchanged),
        (put(b"b", b"1", Condition::Always), changed),
        (put(b"bb", b"", Condition::Always), changed),
        (Op::Delete { keys: vec![b"c"] }, changed),
        (set_expiry, changed),
    ] {
        let mut replica = filled();
        let sum = replica.store.range_digest(b"b", Some(b"d")).sum;
        replica.run(op.clone());
        assert_eq!(range_holds(&mut replica, sum), expected, "{op:?}");
    }
    let mut replica = filled();
    let sum = replica.store.range_digest(b"b", Some(b"d")).sum;
    replica.clock_ms = 1499;
    assert_eq!(range_holds(&mut replica, sum), unchanged);
    replica.clock_ms = 1500;
    assert_eq!(range_holds(&mut replica, sum), changed, "a pair has expired");
}

/// The sum of the stored keys does not show that one of them has expired.
#[test]
#[ignore = "builds many or large states"]
fn a_condition_on_a_range_does_not_overlook_an_expired_pair_that_is_still_stored() {
    let mut replica = Replica::new();
    for number in 0..4 * crate::keyspace::store::EXPIRED_REMOVED_MAX as u64 {
        replica.put_until(&[b"a", &number.to_be_bytes()[..]].concat(), b"", Expiry::At(1500));
    }
    replica.put_until(b"c", b"1", Expiry::At(1501));
    let sum = replica.store.range_digest(b"b", Some(b"d")).sum;
    replica.clock_ms = 2000;
    replica.run(Op::Get { key: b"c" });
    assert_eq!(replica.store.range_digest(b"b", Some(b"d")).sum, sum);
    assert!(!range_holds(&mut replica, sum)[0]);
    while replica.store.advance_clock(0) > 0 {}
    assert!(range_holds(&mut replica, Sum::ZERO)[0], "the range is empty now");
}

/// Each op sees the changes of those before it. The conditions see the state before all ops.
#[test]
fn ops_see_each_other_and_share_one_numbering() {
    let mut replica = Replica::new();
    let outcome = replica.run(Op::Transaction {
        conditions: vec![Compare { key: b"a", target: Target::Present, relation: Relation::NotEqual }],
        then: vec![
            put_many(&[(b"a", b"1"), (b"b", b"2")], PutManyCondition::Always),
            Op::Increment { key: b"a", by: 4 },
            Op::Delete { keys: vec![b"b", b"absent"] },
            Op::Copy { from: b"a", to: b"c", if_absent: true, remove_source: false },
            Op::Clear,
            put(b"d", b"1", Condition::IfPresent),
            put(b"d", b"1", Condition::Always),
        ],
        otherwise: vec![],
        failure: Failure::Undo,
    });
    let (count, integer) = (Outcome::Count(1), Outcome::Integer(5));
    let (not_done, ok) = (Outcome::NotDone, || Outcome::Done);
    assert_eq!(outcome, done(true, vec![ok(), integer, count, ok(), ok(), not_done, ok()]));
    // Six changes come first: two puts, the increment, one removed key, the copy and the clear.
    assert_eq!(replica.written(b"d"), (1, 6, 1));
}

#[test]
fn a_failed_op_undoes_the_transaction_or_is_one_outcome_of_many() {
    let mut replica = Replica::new();
    replica.set(b"a", b"text");
    let ops = || vec![put(b"b", b"1", Condition::Always), Op::Increment { key: b"a", by: 1 }, Op::Take { key: b"a" }];
    let before = replica.store.digest();
    let failed = Outcome::Failed { op: 1, outcome: Box::new(Outcome::NotAnInteger) };
    assert_eq!(replica.run(all(ops(), Failure::Undo)), failed);
    assert_eq!(replica.store.digest(), before);
    let outcomes = vec![Outcome::Done, Outcome::NotAnInteger, previous(Some(b"text"), true)];
    assert_eq!(replica.run(all(ops(), Failure::GoOn)), done(true, outcomes));
    assert_eq!(replica.keys(), [b"b"]);
}

#[test]
fn every_failure_undoes_the_transaction() {
    let mut replica = Replica::new();
    replica.set(b"text", b"text");
    replica.set(b"max", MAX);
    replica.run(Op::SetMemoryLimit { bytes: Some(replica.store.memory_bytes() + 200) });
    let before = replica.store.digest();
    let by = Decimal::default();
    for (op, outcome) in [
        (Op::Increment { key: b"text", by: 1 }, Outcome::NotAnInteger),
        (Op::Increment { key: b"max", by: 1 }, Outcome::Overflow),
        (Op::IncrementDecimal { key: b"text", by }, Outcome::NotANumber),
        (Op::SetRange { key: b"text", offset: u64::MAX, value: b"x" }, Outcome::TooLarge),
        (Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false }, Outcome::NoSource),
        (put(b"large", &[0; 300], Condition::Always), Outcome::OutOfMemory),
    ] {
        let outcome = Outcome::Failed { op: 2, outcome: Box::new(outcome) };
        let ops = vec![Op::Delete { keys: vec![b"none"] }, put(b"new", b"", Condition::Always), op];
        assert_eq!(replica.run(all(ops, Failure::Undo)), outcome);
        assert_eq!(replica.store.digest(), before);
    }
}

#[test]
fn the_memory_limit_is_checked_once_for_the_whole_transaction() {
    let (grow, shrink) = (put(b"new", &[0; 100], Condition::Always), Op::Delete { keys: vec![b"old"] });
    let shrink_a_little = put(b"old", &[0; 99], Condition::Always);
    // With the limit far below the size of the state, and right at it.
    for limit_bytes in [1, 3 + 100 + crate::storage::value::KEY_OVERHEAD_BYTES] {
        for (ops, failure, keys) in [
            (vec![shrink_a_little.clone(), grow.clone()], Failure::GoOnWithinLimits, None),
            (vec![grow.clone(), shrink.clone()], Failure::GoOnWithinLimits, Some(1)),
            (vec![shrink_a_little.clone(), grow.clone()], Failure::UndoWithoutMemoryLimit, Some(2)),
        ] {
            let mut replica = Replica::new();
            replica.set(b"old", &[0; 100]);
            replica.run(Op::SetMemoryLimit { bytes: Some(limit_bytes) });
            let before = replica.store.digest();
            let outcome = replica.run(all(ops, failure));
            match keys {
                None => assert_eq!((outcome, replica.store.digest()), (Outcome::OutOfMemory, before)),
                Some(keys) => assert_eq!((outcome.is_failure(), replica.store.len()), (false, keys)),
            }
            assert_eq!(replica.put(b"later", b"", Condition::Always), Outcome::OutOfMemory, "the limit stays");
        }
    }
}

#[test]
fn within_limits_only_a_limit_undoes_the_transaction() {
    let mut replica = Replica::new();
    let ops = |last| all(vec![put(b"text", b"text", Condition::Always), last], Failure::GoOnWithinLimits);
    let too_large = Op::SetRange { key: b"text", offset: VALUE_BYTES_MAX as u64, value: b"x" };
    assert_eq!(replica.run(ops(too_large)), Outcome::Failed { op: 1, outcome: Box::new(Outcome::TooLarge) });
    assert!(replica.store.is_empty());
    let outcome = replica.run(ops(Op::Increment { key: b"text", by: 1 }));
    assert_eq!((outcome, replica.store.len()), (done(true, vec![Outcome::Done, Outcome::NotAnInteger]), 1));
}

#[test]
#[ignore = "handles many megabytes"]
fn the_limit_on_outcomes_holds_for_both_kinds_of_failure() {
    let mut replica = Replica::new();
    replica.set(b"k", &vec![0; VALUE_BYTES_MAX]);
    let before = replica.store.digest();
    let get = Op::Get { key: b"k" };
    for failure in [Failure::Undo, Failure::GoOn] {
        let two = vec![put(b"a", b"", Condition::Always), get.clone(), get.clone()];
        assert_eq!(replica.run(all(two, failure)), Outcome::TooLarge);
        assert_eq!(replica.store.digest(), before);
        let outcome = replica.run(all(vec![get.clone()], failure));
        assert!(!outcome.is_failure() && outcome.encoded_bytes() <= OUTCOME_BYTES_MAX);
    }
}

/// A short op can write a large value, so the written bytes of a transaction are limited together.
#[test]
#[ignore = "handles many megabytes"]
fn the_limit_on_written_bytes_holds_for_both_kinds_of_failure() {
    let mut replica = Replica::new();
    replica.set(b"k", &vec![0; VALUE_BYTES_MAX - 100]);
    let before = replica.store.digest();
    let appends = |count| vec![Op::Append { key: b"k", value: b"x" }; count];
    let count = TRANSACTION_VALUE_BYTES_MAX / VALUE_BYTES_MAX;
    assert_eq!(replica.run(all(appends(count + 1), Failure::GoOn)), Outcome::TooLarge);
    assert_eq!(replica.store.digest(), before);
    assert!(!replica.run(all(appends(count), Failure::GoOn)).is_failure());
}

#[test]
fn undoing_keeps_the_clock_and_the_removal_of_expired_pairs() {
    let mut replica = Replica::new();
    replica.put_until(b"k", b"v", Expiry::At(1500));
    replica.clock_ms = 2000;
    let fails = Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false };
    assert!(replica.run(all(vec![fails], Failure::Undo)).is_failure());
    assert_eq!((replica.store.clock_ms(), replica.store.len()), (2000, 0));
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    (0u8..40).prop_map(|number| vec![b'k', number])
}

proptest! {
    /// Afterwards the hash, expiry times and memory are as before, and keys expire in the same
    /// order.
    #[test]
    fn an_undone_transaction_leaves_no_trace(
        stored in vec((key(), 1100u64..1400), 0..60),
        steps in vec((key(), key(), 0u8..9, 900u64..1500), 0..40),
    ) {
        let mut replica = Replica::new();
        stored.iter().for_each(|(key, deadline_ms)| drop(replica.put_until(key, b"5", Expiry::At(*deadline_ms))));
        let state = replica.store.view();
        let expiry = ExpiryIndex::of(&state.tree);
        let mut twin = Store::of_state(state, expiry, crate::base::space::SpaceMap::EMPTY);
        let mut ops: Vec<_> = steps.iter().map(|(a, b, choice, deadline_ms)| match choice {
            0 => Op::Put { key: a, value: b, condition: Condition::Always, deadline: Expiry::At(*deadline_ms), want_previous: true },
            1 => Op::Delete { keys: vec![a, b] },
            2 => Op::DeleteRange { from: a, to: Some(b) },
            3 => Op::SetDeadline { key: a, deadline: Some(*deadline_ms), condition: ExpiryCondition::Always, want_value: false },
            4 => Op::SetDeadline { key: a, deadline: None, condition: ExpiryCondition::Always, want_value: false },
            5 => put_many(&[(a, b), (b, a)], PutManyCondition::Always),
            6 => Op::Append { key: a, value: b },
            7 => Op::Take { key: a },
            _ => Op::Clear,
        }).collect();
        ops.push(Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false });
        let number = ops.len() as u32 - 1;
        let outcome = Outcome::Failed { op: number, outcome: Box::new(Outcome::NoSource) };
        prop_assert_eq!(replica.run(all(ops, Failure::Undo)), outcome);
        twin.advance_clock(replica.clock_ms);
        for stamp_ms in (1000..1500).step_by(50) {
            prop_assert_eq!(replica.store.advance_clock(stamp_ms), twin.advance_clock(stamp_ms));
            prop_assert_eq!(replica.store.digest(), twin.digest());
            prop_assert_eq!(replica.store.memory_bytes(), twin.memory_bytes());
            prop_assert_eq!(replica.store.next_expiry_ms(), twin.next_expiry_ms());
            replica.store.invariants();
        }
    }
}
