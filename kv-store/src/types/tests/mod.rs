mod bulk;
mod clock_step;
mod field_expiry;
mod files;
mod golden;
mod journal;
mod long_hashes;
mod member_ranges;
mod memory;
mod model;
mod random;
mod rehash;
mod streams;

use std::ops::Bound;

use bytes::Bytes;
use kv_wal::{EntryId, Index, Term};

use crate::base::decimal::Decimal;
use crate::base::kind::Kind;
use crate::base::levels::WIDE_SINCE;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::work::hashed_bytes;
use crate::keyspace::journal::events::Event;
use crate::op::condition::Failure;
use crate::persist::backup::Backup;
use crate::persist::checkpoint::CheckpointMeta;
use crate::storage::large::LargeRef;
use crate::types::hash::op::HashOp;
use crate::types::list::op::ListOp;
use crate::types::set::op::SetOp;
use crate::types::set::{SetOperator, SetRef};
use crate::types::sorted_set::{Aggregate, Combination, ScoreCondition, SortedSetOp};
use crate::{Condition, Expiry, ExpiryCondition, Op, Outcome, ReadView, Store, StoredValueRef, backup, checkpoint};

const KINDS: [Kind; 4] = [Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet];

struct Replica {
    store: Store,
    index: u64,
    clock_ms: u64,
}

impl Replica {
    fn new() -> Replica {
        let mut store = Store::new([1; 32]);
        store.set_level(Store::LEVEL_MAX);
        Replica { store, index: 0, clock_ms: 0 }
    }

    /// With a collection of so many numbers under the key `k`. Of any kind, more than 128 are
    /// large.
    fn with(kind: Kind, count: usize) -> Replica {
        let mut replica = Replica::new();
        replica.store.set_level(WIDE_SINCE - 1);
        replica.run(&add(kind, b"k", slices(&numbers(count))));
        replica.store.set_level(Store::LEVEL_MAX);
        replica
    }

    /// Also checks that the op and its outcome survive their encodings.
    fn run(&mut self, op: &Op<'_>) -> Outcome {
        let command = op.encode().unwrap();
        assert_eq!(Op::decode(&command).as_ref(), Ok(op));
        self.index += 1;
        let outcome = self.store.apply(Index::new(self.index), self.clock_ms, &command);
        let mut bytes = Vec::new();
        outcome.encode(&mut bytes);
        assert_eq!(Outcome::decode(&bytes.into()).as_ref(), Ok(&outcome));
        outcome
    }

    /// Runs these ops in a transaction that fails, and checks that they leave no trace.
    fn run_and_undo(&mut self, mut then: Vec<Op<'_>>) {
        let mut twin = self.store.fork();
        twin.advance_clock(self.clock_ms);
        then.push(Op::Copy { from: b"no", to: b"", if_absent: false, remove_source: false });
        let failing = Op::Transaction { conditions: vec![], then, otherwise: vec![], failure: Failure::Undo };
        assert!(self.run(&failing).is_failure());
        self.store.invariants();
        let state = |store: &Store| {
            (store.digest(), store.memory_bytes(), store.next_expiry_ms(), store.is_extended, store.packed_level)
        };
        assert_eq!(state(&self.store), state(&twin));
    }

    fn is_packed(&self) -> bool {
        self.store.get(b"k").unwrap().is_packed()
    }
}

fn numbers(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|number| number.to_string().into_bytes()).collect()
}

fn slices(names: &[Vec<u8>]) -> Vec<&[u8]> {
    names.iter().map(Vec::as_slice).collect()
}

fn add<'a>(kind: Kind, key: &'a [u8], names: Vec<&'a [u8]>) -> Op<'a> {
    match kind {
        Kind::String | Kind::Stream | Kind::Json => Op::Append { key, value: names[0] },
        Kind::Hash => {
            HashOp::Set { fields: names.into_iter().map(|name| (name, &b"v"[..])).collect(), if_absent: false }.on(key)
        }
        Kind::List => ListOp::Push { end: End::Back, values: names, if_present: false }.on(key),
        Kind::Set => SetOp::Add { members: names }.on(key),
        Kind::SortedSet => {
            let members = names.into_iter().map(|name| (name, Score::ONE)).collect();
            SortedSetOp::Add { members, condition: ScoreCondition::default() }.on(key)
        }
    }
}

/// Removes so many elements of `k`, or so many of its first numbers.
fn shrink(replica: &mut Replica, kind: Kind, count: u64) -> Outcome {
    let names = numbers(count as usize);
    replica.run(&match kind {
        Kind::String | Kind::Stream | Kind::Json | Kind::Hash => HashOp::Remove { fields: slices(&names) }.on(b"k"),
        Kind::List => ListOp::Pop { end: End::Front, count, others: vec![] }.on(b"k"),
        Kind::Set => SetOp::Pop { count, seed: 1 }.on(b"k"),
        Kind::SortedSet => SortedSetOp::Pop { end: End::Back, count, others: vec![] }.on(b"k"),
    })
}

fn expire_at(key: &[u8], deadline_ms: u64) -> Op<'_> {
    Op::SetDeadline { key, deadline: Some(deadline_ms), condition: ExpiryCondition::Always, want_value: false }
}

fn from_checkpoint(store: &Store) -> Store {
    let mut bytes = Vec::new();
    checkpoint::write(store, &CheckpointMeta::default(), &mut bytes).unwrap();
    let (mut again, _) = checkpoint::read(&mut &bytes[..]).unwrap();
    again.set_level(Store::LEVEL_MAX);
    again
}

fn backup_of(view: ReadView) -> Backup {
    Backup::new(view, EntryId::new(Term::new(1), Index::new(100_000)), [0; 32])
}

fn from_backup(view: ReadView) -> Store {
    backup::read(&mut &backup_of(view).collect::<Vec<_>>().concat()[..], [1; 32]).unwrap().0
}

/// The store, its checkpoint and its backup are valid, and have the same state.
fn check_copies(store: &Store) {
    for copy in [store.fork(), from_checkpoint(store), from_backup(store.view())] {
        copy.invariants();
        assert_eq!(copy.audit_slice(b"", u64::MAX).map(|slice| slice.next), Ok(None));
        assert_eq!((copy.digest(), copy.memory_bytes()), (store.digest(), store.memory_bytes()));
    }
}

#[test]
fn a_collection_becomes_large_by_count_or_by_size_and_stays_so() {
    for kind in KINDS {
        let mut replica = Replica::new();
        replica.run(&add(kind, b"k", slices(&numbers(if kind == Kind::Hash { 512 } else { 128 }))));
        assert!(replica.is_packed(), "{kind:?}");
        replica.run(&add(kind, b"k", vec![b"one more"]));
        shrink(&mut replica, kind, 128);
        assert!(!replica.is_packed(), "{kind:?}");

        let mut replica = Replica::with(kind, 1);
        replica.run(&add(kind, b"k", vec![&[1; 2000]]));
        assert!(replica.is_packed(), "{kind:?}");
        replica.run(&add(kind, b"k", vec![&[2; 50]]));
        assert!(!replica.is_packed(), "{kind:?}");
    }
}

#[test]
fn ops_on_strings_refuse_a_collection() {
    let put =
        |condition, want_previous| Op::Put { key: b"k", value: b"v", condition, deadline: Expiry::None, want_previous };
    let ops = [
        put(Condition::Always, true),
        put(Condition::IfValue(b""), false),
        Op::Take { key: b"k" },
        Op::Append { key: b"k", value: b"" },
        Op::Increment { key: b"k", by: 1 },
        Op::IncrementDecimal { key: b"k", by: Decimal::default() },
        Op::SetRange { key: b"k", offset: 0, value: b"" },
        Op::SetRange { key: b"k", offset: 0, value: b"v" },
        Op::ChangeBits { key: b"k", steps: vec![] },
        Op::CombineBits { key: b"l", operator: crate::types::string::bit_field::BitOperator::Or, sources: vec![b"k"] },
        Op::ExpireIn { key: b"k", after_ms: 5, condition: ExpiryCondition::Always, want_value: true },
    ];
    for count in [1, 200] {
        let mut replica = Replica::with(Kind::Set, count);
        let before = replica.store.digest();
        for op in &ops {
            assert_eq!((replica.run(op), replica.store.digest()), (Outcome::WrongType, before), "{op:?}");
        }
        assert_eq!(replica.run(&put(Condition::Always, false)), Outcome::Done);
        assert_eq!(
            replica.store.get(b"k").map(|stored| (stored.kind(), stored.value)),
            Some((Kind::String, &b"v"[..]))
        );
        replica.store.invariants();
    }
}

#[test]
fn a_view_of_outcomes_has_the_kind() {
    for (kind, count) in KINDS.into_iter().zip([1, 200, 1, 200]) {
        let mut replica = Replica::with(kind, count);
        for op in [Op::Get { key: b"k" }, Op::GetRange { key: b"k", first: 0, last: 0 }] {
            let Outcome::Value(Some(stored)) = replica.run(&op) else { panic!("it is present") };
            assert_eq!(ReadView::of_pairs(0, [("k".into(), stored)]).get(b"k").unwrap().kind(), kind);
        }
    }
}

#[test]
fn small_changes_of_a_large_collection_hash_few_bytes() {
    let mut replica = Replica::with(Kind::Hash, 20_000);
    let _view = replica.store.view();
    let ops = [
        add(Kind::Hash, b"k", vec![b"new"]),
        HashOp::Remove { fields: vec![b"77"] }.on(b"k"),
        expire_at(b"k", 5),
        Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: true },
        Op::Copy { from: b"l", to: b"k", if_absent: false, remove_source: false },
        Op::Delete { keys: vec![b"l"] },
    ];
    for op in &ops {
        let before = replica.store.digest();
        let bytes = hashed_bytes(|| drop(replica.run(op)));
        assert!(bytes < 4096 && replica.store.digest() != before, "{op:?} has hashed {bytes} bytes");
    }
}

/// Each element is hashed when it comes and when it goes, and a few more when leaves change.
#[test]
fn a_queue_hashes_as_little_in_one_direction_as_in_the_other() {
    const COUNT: u64 = 6000;
    let [to_front, to_back] = [(End::Front, End::Back), (End::Back, End::Front)].map(|(pushed, popped)| {
        let mut replica = Replica::with(Kind::List, 200);
        let push = ListOp::Push { end: pushed, values: vec![&[7; 92]; COUNT as usize], if_present: false };
        let pop = ListOp::Pop { end: popped, count: COUNT / 3, others: vec![] };
        let percent = [(push, COUNT), (pop, COUNT / 3)]
            .map(|(op, count)| hashed_bytes(|| drop(replica.run(&op.on(b"k")))) / count);
        replica.store.invariants();
        percent
    });
    assert!(to_front.iter().chain(&to_back).all(|percent| *percent < 160), "{to_front:?} {to_back:?}");
}

/// Otherwise each write after a view would start a thread to free a few nodes.
#[test]
fn an_earlier_copy_owns_only_the_nodes_that_have_changed() {
    let mut replica = Replica::with(Kind::List, 1000);
    let view = replica.store.view();
    replica.run(&ListOp::Move { from: End::Front, target: b"k", to: End::Back }.on(b"k"));
    let Some(LargeRef::Trees(earlier)) = view.get(b"k").unwrap().large() else { panic!("it is large") };
    assert!(earlier.owns_at_least(1) && !earlier.owns_at_least(50));
    drop(replica);
    assert!(earlier.owns_at_least(1000) && !earlier.owns_at_least(1001));
}

#[test]
fn at_the_memory_limit_a_collection_shrinks_but_does_not_grow() {
    for (kind, count) in KINDS.into_iter().flat_map(|kind| [(kind, 5), (kind, 200)]) {
        let mut replica = Replica::with(kind, count);
        replica.run(&Op::SetMemoryLimit { bytes: Some(1) });
        let (digest, bytes) = (replica.store.digest(), replica.store.memory_bytes());
        let copy = Op::Copy { from: b"k", to: b"l", if_absent: false, remove_source: false };
        for op in [add(kind, b"k", vec![b"new"]), add(kind, b"l", vec![b"new"]), copy] {
            assert_eq!((replica.run(&op), replica.store.digest()), (Outcome::OutOfMemory, digest), "{op:?}");
        }
        let rename = |from, to| Op::Copy { from, to, if_absent: false, remove_source: true };
        for op in [expire_at(b"k", 5), rename(b"k", b"l"), rename(b"l", b"k")] {
            assert_eq!(replica.run(&op), Outcome::Done);
        }
        shrink(&mut replica, kind, 2);
        assert!(replica.store.memory_bytes() < bytes, "{kind:?}");
    }
}

#[test]
fn a_large_collection_does_not_grow_beyond_the_limit() {
    let names = numbers(300);
    for kind in KINDS {
        let (mut free, mut limited) = (Replica::with(kind, 200), Replica::with(kind, 200));
        let op = add(kind, b"k", slices(&names[200..]));
        free.run(&op);
        limited.run(&Op::SetMemoryLimit { bytes: Some(free.store.memory_bytes() - 1) });
        assert_eq!(limited.run(&op), Outcome::OutOfMemory, "{kind:?}");
        limited.run(&Op::SetMemoryLimit { bytes: Some(free.store.memory_bytes() + 1000) });
        assert!(!limited.run(&op).is_failure(), "{kind:?}");
    }
}

#[test]
fn a_pop_that_exceeds_an_outcome_takes_nothing() {
    let names = [vec![1; VALUE_BYTES_MAX], vec![2; VALUE_BYTES_MAX]];
    for kind in [Kind::List, Kind::Set] {
        let mut replica = Replica::new();
        names.iter().for_each(|name| drop(replica.run(&add(kind, b"k", vec![name]))));
        let before = replica.store.digest();
        assert_eq!((shrink(&mut replica, kind, 2), replica.store.digest()), (Outcome::TooLarge, before));
        assert!(matches!(shrink(&mut replica, kind, 1), Outcome::Popped { elements, .. } if elements.len() == 1));
    }
}

#[test]
fn fields_that_exceed_an_outcome_are_not_taken() {
    let (mut replica, value) = (Replica::new(), vec![1; VALUE_BYTES_MAX]);
    for field in [b"a", b"b"] {
        replica.run(&HashOp::Set { fields: vec![(field, &value)], if_absent: false }.on(b"k"));
    }
    let before = replica.store.digest();
    let both = replica.run(&HashOp::Take { fields: vec![b"a", b"b"] }.on(b"k"));
    assert_eq!((both, replica.store.digest()), (Outcome::TooLarge, before));
    let one_twice = replica.run(&HashOp::Take { fields: vec![b"a", b"a"] }.on(b"k"));
    assert!(matches!(one_twice, Outcome::Popped { elements, .. } if elements.len() == 2));
}

#[test]
fn an_expired_collection_that_is_still_stored_is_absent() {
    let mut replica = Replica::with(Kind::List, 200);
    replica.run(&expire_at(b"k", 6));
    // These are removed first.
    for key in numbers(200) {
        replica.run(&add(Kind::String, &key, vec![b"v"]));
        replica.run(&expire_at(&key, 5));
    }
    replica.clock_ms = 6;
    assert_eq!(shrink(&mut replica, Kind::List, 1), Outcome::NotDone);
    assert!(replica.store.stored_range(b"k", None).next().is_some());
    assert_eq!(replica.run(&add(Kind::Set, b"k", vec![b"new"])), Outcome::Count(1));
    let stored = replica.store.get(b"k").unwrap();
    assert_eq!((stored.deadline_ms, stored.created.get()), (None, replica.index));
    replica.store.invariants();
}

#[test]
fn a_scan_returns_each_member_that_stays() {
    let mut replica = Replica::with(Kind::Set, 300);
    let (mut cursor, mut found, mut calls) = (0, Vec::new(), 0);
    while calls == 0 || cursor != 0 {
        let (members, next) = SetRef::of(replica.store.get(b"k")).unwrap().scan(cursor, 10);
        found.extend(members.into_iter().filter(|member| member[0] != b'x').map(<[u8]>::to_vec));
        (cursor, calls) = (next, calls + 1);
        replica.run(&add(Kind::Set, b"k", vec![format!("x{calls}").as_bytes()]));
    }
    found.sort_by_key(|member| (member.len(), member.clone()));
    assert_eq!((found, calls >= 30), (numbers(300), true));
}

#[test]
fn events_and_changes_have_kinds_and_versions() {
    for (kind, count) in KINDS.into_iter().flat_map(|kind| [(kind, 5), (kind, 200)]) {
        let mut replica = Replica::with(kind, count);
        replica.store.record_events(1 << 20, Default::default());
        let (before, op) = (replica.store.fork(), add(kind, b"k", vec![b"new"]));
        replica.run(&op);
        let pairs = [&before, &replica.store].map(|store| store.get(b"k").map(|stored| stored.to_stored()));
        let changes = replica.store.changes_since(&before, &op.encode().unwrap(), 1 << 20).unwrap();
        assert_eq!([changes[0].old.clone(), changes[0].new.clone()], pairs);
        assert_eq!(crate::diff::diff(&mut before.view(), &mut replica.store.view(), 9).unwrap().len(), 1);
        // This changes nothing, so it has no event.
        shrink(&mut replica, kind, 0);
        replica.run(&Op::Delete { keys: vec![b"k"] });
        let sides = |event| match event {
            Event::Changed { old, new, .. } => [old.to_stored(), new.to_stored()],
            Event::Unlisted { .. } => panic!("there is room"),
        };
        let events: Vec<_> = replica.store.events_mut().unwrap().iter().map(sides).collect();
        assert_eq!(events, [pairs.clone(), [pairs[1].clone(), None]]);
        assert_eq!(events[1][0].as_ref().unwrap().kind, kind);
    }
}

#[test]
fn a_prepared_result_is_used_only_while_its_sources_are_the_same() {
    let names = numbers(800);
    let sources = [&b"a"[..], b"b"];
    let (operator, aggregate) = (SetOperator::Union, Aggregate::Sum);
    let combination = Combination { operator, sources: sources.map(|key| (key, Score::ONE)).to_vec(), aggregate };
    for (kind, op) in [
        (Kind::Set, SetOp::Combine { operator, sources: sources.to_vec() }.on(b"k")),
        (Kind::SortedSet, SortedSetOp::Combine(combination).on(b"k")),
    ] {
        for is_outdated in [false, true] {
            let [mut prepared, mut plain] = [(); 2].map(|()| Replica::new());
            let mut kept = Vec::new();
            for replica in [&mut plain, &mut prepared] {
                replica.run(&add(kind, b"a", slices(&names[..600])));
                replica.run(&add(kind, b"b", slices(&names[200..])));
                assert_eq!(replica.store.combined_count(&op), 1200);
                kept = vec![replica.store.fork().prepare(&op.encode().unwrap())];
                replica.run(&add(kind, if is_outdated { b"b" } else { b"other" }, vec![b"new"]));
            }
            let [outcome, expected] = [&mut prepared, &mut plain]
                .map(|replica| replica.store.apply(Index::new(99), 0, &op.encode().unwrap()));
            assert_eq!((outcome, prepared.store.digest()), (expected, plain.store.digest()));
            assert_eq!(kept[0].is_empty(), !is_outdated, "whether the result was taken");
        }
    }
}
