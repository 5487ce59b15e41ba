//! A short version of the fuzz targets: random bytes, and ops, outcomes and checkpoints with small
//! changes.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::op::condition::{Compare, Failure, Relation, Target};
use crate::storage::digest::Sum;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::set::SetOperator;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{Aggregate, Combination, SortedSetOp};
use crate::types::string::put::{Condition, PutManyCondition};

/// Ops of several kinds, some of them on the same keys.
fn ops() -> Vec<Vec<u8>> {
    let put =
        |key, value, deadline| Op::Put { key, value, condition: Condition::Always, deadline, want_previous: true };
    let then = vec![Op::Increment { key: b"n", by: 7 }, put(b"b", b"x", Expiry::At(90)), Op::Take { key: b"a" }];
    let is_empty = Target::Range { to: Some(b"b"), sum: Sum::ZERO };
    let conditions = vec![Compare { key: b"a", target: is_empty, relation: Relation::Equal }];
    let all = [
        put(b"a", &[7; 600], Expiry::At(200)),
        put(b"b", b"12", Expiry::None),
        Op::PutMany { pairs: vec![(b"a", b"1"), (b"c", b"")], condition: PutManyCondition::IfNonePresent },
        Op::SetRange { key: b"c", offset: 500, value: b"end" },
        Op::Copy { from: b"c", to: b"d", if_absent: true, remove_source: true },
        Op::Scan { from: b"", to: Some(b"d"), limit: 9 },
        Op::DeleteRange { from: b"b", to: None },
        Op::SetMemoryLimit { bytes: Some(900) },
        put(b"e", b"1", Expiry::In(70)),
        Op::ExpireIn { key: b"a", after_ms: 50, condition: ExpiryCondition::IfAny, want_value: true },
        Op::Transaction { conditions, then, otherwise: vec![Op::Clock], failure: Failure::Undo },
    ];
    all.iter().chain(&ops_of_collections()).map(|op| op.encode().unwrap()).collect()
}

fn ops_of_collections() -> Vec<Op<'static>> {
    let members = vec![(&b"x"[..], Score::ONE), (&[7; 2100], Score::ZERO)];
    let sources = vec![(&b"s"[..], Score::ONE), (b"z", Score::ONE)];
    vec![
        HashOp::Set { fields: vec![(b"f", b"1"), (b"g", b"")], if_absent: false }.on(b"c"),
        HashOp::Increment { field: b"f", by: 3 }.on(b"c"),
        ListOp::Push { end: End::Front, values: vec![b"x"; 130], if_present: false }.on(b"l"),
        ListOp::Move { from: End::Back, target: b"b", to: End::Front }.on(b"l"),
        ListOp::Trim { first: 1, last: -2 }.on(b"l"),
        SetOp::Add { members: vec![b"2", b"1", b"x"] }.on(b"s"),
        SetOp::Pop { count: 2, seed: 1 }.on(b"s"),
        SortedSetOp::Add { members, condition: Default::default() }.on(b"z"),
        SortedSetOp::Combine(Combination { operator: SetOperator::Union, sources, aggregate: Aggregate::Sum }).on(b"a"),
        SortedSetOp::Pop { end: End::Back, count: 1, others: vec![b"z"] }.on(b"a"),
    ]
}

fn entry(time: u8, command: &[u8]) -> Vec<u8> {
    [&[time][..], &(command.len() as u16).to_le_bytes(), command].concat()
}

fn outcomes() -> Vec<Vec<u8>> {
    let mut store = Store::new([1; 32]);
    store.set_level(Store::LEVEL_MAX);
    let encode = |(index, op): (u64, &Vec<u8>)| {
        let mut bytes = Vec::new();
        store.apply(Index::new(index), 0, op).encode(&mut bytes);
        bytes
    };
    (1..).zip(&ops()).map(encode).collect()
}

fn small_checkpoint() -> Vec<u8> {
    let mut store = Store::new([1; 32]);
    (1..).zip(&ops()[..5]).for_each(|(index, op)| drop(store.apply(Index::new(index), 10, op)));
    store.set_level(Store::LEVEL_MAX);
    store.apply(Index::new(6), 10, &SetOp::Add { members: vec![b"2", b"1", b"x"] }.on(b"s").encode().unwrap());
    let mut bytes = Vec::new();
    let meta = CheckpointMeta { blob: Bytes::from_static(b"blob"), ..CheckpointMeta::default() };
    checkpoint::write(&store, &meta, &mut bytes).unwrap();
    bytes
}

/// Replaces some bytes, and may cut off the end.
fn changed(mut bytes: Vec<u8>, changes: &[(prop::sample::Index, u8)], cut: Option<prop::sample::Index>) -> Vec<u8> {
    let all = bytes.len();
    changes.iter().for_each(|(at, byte)| bytes[at.index(all)] = *byte);
    bytes.truncate(cut.map_or(all, |at| at.index(all)));
    bytes
}

fn changes() -> impl Strategy<Value = Vec<(prop::sample::Index, u8)>> {
    vec((any::<prop::sample::Index>(), prop_oneof![0..4_u8, any::<u8>()]), 0..4)
}

proptest! {
    #[test]
    fn any_bytes(data in vec(any::<u8>(), 0..400)) {
        exercise_ops(&data);
        exercise_outcome(&data);
        exercise_checkpoint(&data);
    }

    #[test]
    fn ops_with_small_changes(
        entries in vec((any::<prop::sample::Index>(), any::<u8>(), changes(), any::<bool>()), 0..30),
    ) {
        let ops = ops();
        let one = |(at, time, changes, is_whole): &(prop::sample::Index, u8, Vec<_>, bool)| {
            let op = at.get(&ops).clone();
            entry(*time, &if *is_whole { op } else { changed(op, changes, None) })
        };
        exercise_ops(&entries.iter().flat_map(one).collect::<Vec<_>>());
    }

    #[test]
    fn outcomes_with_small_changes(changes in changes(), cut in any::<Option<prop::sample::Index>>()) {
        outcomes().into_iter().for_each(|outcome| exercise_outcome(&changed(outcome, &changes, cut)));
    }

    #[test]
    fn checkpoints_with_small_changes(changes in changes(), cut in any::<Option<prop::sample::Index>>()) {
        exercise_checkpoint(&changed(small_checkpoint(), &changes, cut));
    }
}

/// The tests above rely on this: a changed checkpoint is accepted once its checksums are corrected.
#[test]
fn a_changed_checkpoint_with_corrected_checksums_is_accepted() {
    let mut bytes = small_checkpoint();
    let at = bytes.windows(3).position(|window| window == b"end").unwrap();
    bytes[at] = b'E';
    assert!(checkpoint::read(&mut &bytes[..]).is_err());
    reseal::reseal(&mut bytes);
    let (store, meta) = checkpoint::read(&mut &bytes[..]).unwrap();
    assert!(store.get(b"d").unwrap().value.ends_with(b"End"));
    assert_eq!(meta.blob, "blob");
}
