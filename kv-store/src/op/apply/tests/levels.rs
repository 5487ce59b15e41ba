//! An op above the level of the store has no effect, as in a release that does not know it.

use super::*;
use crate::op::condition::{Compare, Failure, Relation, Target};
use crate::storage::digest::Sum;

/// Each form of level 2, alone and in a transaction.
fn ops_of_level_2() -> Vec<Op<'static>> {
    let put_in = Op::Put {
        key: b"k",
        value: b"new",
        condition: Condition::Always,
        deadline: Expiry::In(5),
        want_previous: false,
    };
    let always = ExpiryCondition::Always;
    let ops = vec![put_in, Op::ExpireIn { key: b"k", after_ms: 5, condition: always, want_value: false }, Op::Clock];
    let transaction =
        |conditions, then| Op::Transaction { conditions, then, otherwise: vec![], failure: Failure::Undo };
    let within = ops.iter().map(|op| transaction(vec![], vec![Op::Clear, op.clone()])).collect::<Vec<_>>();
    let range = Target::Range { to: None, sum: Sum::ZERO };
    let is_empty = Compare { key: b"x", target: range, relation: Relation::Equal };
    ops.into_iter().chain(within).chain([transaction(vec![is_empty], vec![Op::Clear])]).collect()
}

/// Each form of level 3.
fn ops_of_level_3() -> Vec<Op<'static>> {
    let under = |op| Op::UnderRules { rules: Index::ZERO, op: Box::new(op) };
    let set = |is_rule| Op::SetSetting { name: b"s", value: Some(b"v"), is_rule };
    vec![set(false), set(true), under(Op::Clear), under(set(true))]
}

/// Each form of level 4, alone and under rules.
fn ops_of_level_4() -> Vec<Op<'static>> {
    let transaction =
        |failure| Op::Transaction { conditions: vec![], then: vec![Op::Clear], otherwise: vec![], failure };
    let ops = [Failure::GoOnWithinLimits, Failure::UndoWithoutMemoryLimit].map(transaction);
    ops.clone().map(|op| Op::UnderRules { rules: Index::ZERO, op: Box::new(op) }).into_iter().chain(ops).collect()
}

#[test]
fn ops_above_the_level_are_invalid() {
    let by_level = [(2, ops_of_level_2()), (3, ops_of_level_3()), (4, ops_of_level_4())];
    for (level, op) in by_level.into_iter().flat_map(|(level, ops)| ops.into_iter().map(move |op| (level, op))) {
        assert_eq!((op.level(), Op::level_of(&op.encode().unwrap())), (level, level), "{op:?}");
        let mut replica = Replica::new();
        replica.set(b"k", b"v");
        replica.store.set_level(level - 1);
        let mut other = replica.store.fork();
        replica.clock_ms = 2000;
        assert_eq!(replica.run(op.clone()), Outcome::Invalid, "{op:?}");
        other.advance_clock(2000);
        assert_eq!(replica.store.digest(), other.digest(), "only the clock changes");

        let fork = replica.store.fork();
        replica.store.set_level(level);
        assert_eq!(replica.store.digest(), fork.digest(), "the level is not part of the state");
        assert!(!replica.run(op.clone()).is_failure(), "{op:?}");
        assert_eq!((replica.store.level(), fork.level()), (level, level - 1));
    }
}

#[test]
fn a_store_begins_at_level_1() {
    assert_eq!(Store::new([1; 32]).level(), 1);
}

/// An undone transaction restores the state, but not the level.
#[test]
fn undoing_keeps_the_level() {
    let mut replica = Replica::new();
    let then = vec![Op::Copy { from: b"none", to: b"x", if_absent: false, remove_source: false }];
    let op = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
    assert!(replica.run(op).is_failure());
    assert_eq!(replica.run(Op::Clock), Outcome::Integer(1000));
}

#[test]
fn a_requirement_on_a_json_document_is_unknown_below_level_6() {
    let requirement =
        crate::types::requirement::Requirement::Member { kind: crate::Kind::Json, name: b"a", is_present: true };
    let command = requirement.on(b"k").encode().unwrap();
    let mut store = Store::new([7; 32]);
    store.set_level(5);
    assert_eq!(store.apply(Index::new(1), 0, &command), Outcome::Invalid);
    store.set_level(6);
    assert_eq!(store.apply(Index::new(2), 0, &command), Outcome::WrongType);
    store.set_op_level(5);
    assert_eq!(store.apply(Index::new(3), 0, &command), Outcome::WrongType, "as in a durable log of 0.1.4");
}

/// A backup of a later level can bring such a part.
#[test]
fn a_waiting_part_above_the_level_has_no_ops() {
    // It requires a number in the absent document `d`.
    let requirement = Op::decode(b"\x02\x1d\x01d\x07\x04\x03\x0a\x01n\x03\x01\x03\x02\x02\x03\x06").unwrap();
    for level in [7, 8] {
        let mut replica = Replica::new();
        replica.store.set_level(8);
        assert!(!replica.run(Op::Part { number: 0, is_last: false, ops: vec![requirement.clone()] }).is_failure());

        replica.store.set_level(level);
        let last = Op::Part { number: 1, is_last: true, ops: vec![] }.encode().unwrap();
        assert_eq!(replica.store.parts_of(&last).unwrap().ops().count(), usize::from(level == 8));
    }
}

#[test]
fn writes_evict_from_level_5_on() {
    let mut replica = Replica::new();
    replica.store.set_level(4);
    replica.set(b"k", b"v");
    replica.run(Op::SetMemoryLimit { bytes: Some(1 << 20) });
    let name = crate::keyspace::eviction::EVICTION_SETTING;
    replica.run(Op::SetSetting { name, value: Some(b"allkeys-lru"), is_rule: false });
    assert!(!replica.store.writes_evict());
    replica.store.set_level(5);
    assert!(replica.store.writes_evict());
}
