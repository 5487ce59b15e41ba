//! A change of the function that makes the sums, and a copy that makes none.

use super::*;
use crate::Space;
use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
use crate::op::condition::{Compare, Relation, Target};
use crate::storage::corruption::Corruption;
use crate::storage::digest::{HashFunction, Sum};
use crate::types::stream::{NewId, StreamOp};

fn choose(function: HashFunction) -> Op<'static> {
    Op::SetSetting { name: HASH_FUNCTION_SETTING, value: Some(function.name().as_bytes()), is_rule: false }
}

/// Writes every kind of value in each of its forms, with expiry times, to three spaces.
fn fill(replica: &mut Replica) {
    for space in [Space::ZERO, Space::new(3), Space::SYSTEM] {
        let mut run = |op: Op<'_>| assert!(!replica.run(&op.in_space(space)).is_failure());
        for (count, length) in [(1, 1), (5, 700), (200, 20_000)] {
            let (names, value) = (numbers(count), vec![7; length]);
            for kind in KINDS {
                run(add(kind, &[kind as u8, count as u8], slices(&names)));
            }
            let (deadline, condition) = (Expiry::At(900), ExpiryCondition::Always);
            run(HashOp::Expire { fields: vec![b"0"], deadline, condition }.on(&[Kind::Hash as u8, count as u8]));
            for name in names.iter().take(20) {
                let fields = vec![(&b"f"[..], &name[..])];
                run(StreamOp::Add { id: NewId::Auto, fields, if_present: false, trim: None }.on(&[9, count as u8]));
            }
            run(Op::Append { key: &[0, count as u8], value: &value });
            run(expire_at(&[0, count as u8], 1000));
        }
    }
}

#[test]
fn a_store_that_switches_late_is_like_one_that_has_switched_first() {
    let (mut early, mut late, mut never) = (Replica::new(), Replica::new(), Replica::new());
    early.run(&choose(HashFunction::Highway));
    late.run(&Op::Clock);
    never.run(&Op::Clock);
    [&mut early, &mut late, &mut never].into_iter().for_each(fill);
    let view = late.store.view();
    late.run(&choose(HashFunction::Highway));
    early.run(&Op::Clock);
    never.run(&Op::Clock);
    assert_eq!((view.digest(), view.audited_digest()), (never.store.digest(), never.store.digest()));

    for clock_ms in [0, 950, 2000] {
        let state = |store: &Store| (store.digest(), store.memory_bytes(), store.next_expiry_ms());
        for copy in [late.store.fork(), from_checkpoint(&late.store)] {
            copy.invariants();
            assert_eq!(state(&copy), state(&early.store));
        }
        assert_eq!(from_backup(late.store.view()).digest(), from_backup(never.store.view()).digest());
        assert_ne!(late.store.range_digest(b"", None), never.store.range_digest(b"", None));
        for replica in [&mut early, &mut late, &mut never] {
            fill(replica);
            replica.clock_ms = clock_ms;
            replica.run(&Op::Delete { keys: vec![&[Kind::Set as u8, 5]] });
            replica.clock_ms = 0;
        }
    }
    late.run(&Op::SetSetting { name: HASH_FUNCTION_SETTING, value: None, is_rule: false });
    assert_eq!(late.store.digest(), never.store.digest());
}

#[test]
fn the_switch_needs_level_6_and_a_checkpoint_of_version_5() {
    let mut replica = Replica::with(Kind::Set, 3);
    replica.store.set_level(5);
    assert_eq!(replica.run(&choose(HashFunction::Highway)), Outcome::Invalid);
    replica.store.set_level(6);
    assert_eq!(replica.run(&choose(HashFunction::Highway)), Outcome::Done);
    assert!(Op::may_be_slow(&choose(HashFunction::Highway).encode().unwrap()));
    let mut bytes = Vec::new();
    checkpoint::write(&replica.store, &CheckpointMeta::default(), &mut bytes).unwrap();
    assert_eq!(bytes[8..12], [5, 0, 0, 0]);
}

#[test]
fn a_sum_of_the_other_function_holds_only_for_an_empty_range() {
    let mut replica = Replica::with(Kind::Set, 3);
    let before = replica.store.range_digest(b"", None).sum;
    replica.run(&choose(HashFunction::Highway));
    let after = replica.store.range_digest(b"", None).sum;
    let holds = |(key, sum)| {
        let conditions = vec![Compare { key, target: Target::Range { to: None, sum }, relation: Relation::Equal }];
        let op = Op::Transaction { conditions, then: vec![], otherwise: vec![], failure: Failure::Undo };
        matches!(replica.run(&op), Outcome::Transaction { held: true, .. })
    };
    assert_eq!([(&b""[..], before), (b"", after), (b"z", Sum::ZERO)].map(holds), [false, true, true]);
}

#[test]
fn a_result_that_was_prepared_before_the_switch_is_built_again() {
    let mut replica = Replica::with(Kind::Set, 200);
    let union = SetOp::Combine { operator: SetOperator::Union, sources: vec![b"k", b"absent"] }.on(b"result");
    let _prepared = replica.store.prepare(&union.encode().unwrap());
    replica.run(&choose(HashFunction::Highway));
    assert_eq!(replica.run(&union), Outcome::Length(200));
    replica.store.invariants();
}

#[test]
fn the_switch_does_not_hide_a_flipped_bit() {
    for (kind, count) in [(Kind::String, 1), (Kind::List, 200)] {
        let mut replica = Replica::with(kind, count);
        replica.store.state.tree.unguarded().flip_bit(b"k", 0);
        replica.run(&choose(HashFunction::Highway));
        assert_eq!(replica.store.audit_slice(b"", u64::MAX).err(), Some(Corruption::Pairs), "{kind:?}");
        assert!(checkpoint::write(&replica.store, &CheckpointMeta::default(), &mut Vec::new()).is_err());
    }
}

#[test]
fn a_copy_that_has_stopped_hashing_has_the_same_keys_and_hashes_nothing() {
    let mut replica = Replica::new();
    fill(&mut replica);
    let mut copy = Replica { store: replica.store.fork(), ..replica };
    copy.store.stop_hashing();
    assert_eq!(hashed_bytes(|| fill(&mut copy)), 0);
    fill(&mut replica);
    replica.store.invariants();
    assert_eq!(copy.store.portable_digest(), replica.store.portable_digest());
    assert_eq!(copy.store.memory_bytes(), replica.store.memory_bytes());
    assert!(checkpoint::write(&copy.store, &CheckpointMeta::default(), &mut Vec::new()).is_err());
}

#[test]
fn a_copy_without_sums_takes_no_result_that_was_prepared_for_other_members() {
    let mut replica = Replica::with(Kind::Set, 200);
    let union = SetOp::Combine { operator: SetOperator::Union, sources: vec![b"k", b"absent"] }.on(b"result");
    let _prepared = replica.store.prepare(&union.encode().unwrap());
    replica.store.stop_hashing();
    replica.run(&add(Kind::Set, b"k", vec![b"one more"]));
    assert_eq!(replica.run(&union), Outcome::Length(201));
}
