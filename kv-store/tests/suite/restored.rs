//! A backup can bring keys of a later level into a store. They have no effect until the level
//! rises, because the release that introduced the store's level does not know them.

use kv_store::backup::Backup;
use kv_store::checkpoint::CheckpointMeta;
use kv_store::memory::EVICTION_SETTING;
use kv_store::unstable::json::{Binary, JsonChange, JsonOp, PathRef};
use kv_store::unstable::{Rates, Reservation};
use kv_store::{EntryId, Index, Op, Outcome, Space, Store, Term, backup, checkpoint};

/// More than the limit, and than the room that a cache has above it.
const KEY_BYTES: u32 = 40 << 20;

fn apply(store: &mut Store, index: u64, op: &Op<'_>) -> Outcome {
    store.apply(Index::new(index), 0, &op.encode().unwrap())
}

/// A store of level 5, from the backup of one that has applied this op at level 6.
fn restored_after(op: &Op<'_>) -> Store {
    let mut source = Store::new([7; 32]);
    source.set_level(6);
    assert!(!apply(&mut source, 1, op).is_failure());

    let file: Vec<u8> =
        Backup::new(source.view(), EntryId::new(Term::new(1), Index::new(1)), [0; 32]).flatten().collect();
    let (mut store, _) = backup::read(&mut &file[..], [8; 32]).unwrap();
    store.set_level(5);
    store
}

fn restored_with_index() -> Store {
    let rates = Rates { base_bytes: 0, key_bytes: KEY_BYTES, factor: 0, scaled_bytes_max: 0 };
    let schema = Reservation { prefixes: vec!["k:".into()], rates }.encode();
    let mut store = restored_after(&Op::Append { key: b"schema:a", value: &schema }.in_space(Space::SYSTEM));
    apply(&mut store, 2, &Op::SetMemoryLimit { bytes: Some(1000) });
    store
}

fn append(key: &[u8]) -> Op<'_> {
    Op::Append { key, value: b"v" }
}

#[test]
fn reserved_memory_counts_only_when_the_level_has_risen_to_6() {
    let mut store = restored_with_index();
    assert_eq!(apply(&mut store, 3, &append(b"k:1")), Outcome::Length(1));
    let mut file = Vec::new();
    checkpoint::write(&store, &CheckpointMeta::default(), &mut file).unwrap();
    let (mut loaded, _) = checkpoint::read(&mut &file[..]).unwrap();
    loaded.set_level(5);

    for mut copy in [store.fork(), loaded, store] {
        assert_eq!(apply(&mut copy, 4, &append(b"other")), Outcome::Length(1));
        let rename = Op::Copy { from: b"other", to: b"k:2", if_absent: false, remove_source: true };
        assert_eq!(apply(&mut copy, 5, &rename), Outcome::Done);
        assert_eq!(copy.view().memory_bytes(), copy.data_bytes());

        copy.set_level(6);
        assert_eq!(copy.view().memory_bytes(), copy.data_bytes() + 2 * u64::from(KEY_BYTES));
        assert_eq!(apply(&mut copy, 6, &append(b"other")), Outcome::OutOfMemory);
    }
}

#[test]
fn reserved_memory_evicts_nothing_below_level_6() {
    let mut store = restored_with_index();
    apply(&mut store, 3, &Op::SetSetting { name: EVICTION_SETTING, value: Some(b"allkeys-lru"), is_rule: false });
    apply(&mut store, 4, &append(b"k:1"));
    let evict = Op::Evict { keys: vec![(b"k:1", store.get(b"k:1").expect("the write has not evicted it").version)] };
    assert_eq!(apply(&mut store, 5, &evict), Outcome::Count(0));

    store.set_level(6);
    assert_eq!(apply(&mut store, 6, &evict), Outcome::Count(1));
}

/// A sequence whose first part needs level 6, and whose last part does not.
fn parts(document: &Binary) -> [Op<'_>; 2] {
    let change = JsonChange::Set { value: document.as_ref(), if_present: None };
    let set = JsonOp::At { path: PathRef::ROOT, change }.on(b"first");
    [
        Op::Part { number: 0, is_last: false, ops: vec![set] },
        Op::Part { number: 1, is_last: true, ops: vec![append(b"last")] },
    ]
}

#[test]
fn a_waiting_part_runs_only_at_its_level() {
    let document = Binary::parse(b"{}").unwrap();
    let [first, last] = parts(&document);
    for level in [5, 6] {
        let mut store = restored_after(&first);
        store.set_level(level);
        assert_eq!(apply(&mut store, 2, &last), Outcome::Done);
        assert_eq!(store.get(b"first").is_some(), level == 6);
    }
}

/// Such a store applies each entry at the level of its own op.
#[cfg(feature = "durable")]
#[test]
fn a_durable_store_runs_a_waiting_part_of_a_higher_level_than_the_last() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = kv_store::DurableStore::open(dir.path(), kv_store::DurableOptions::default()).unwrap();
    for part in parts(&Binary::parse(b"{}").unwrap()) {
        store.apply(&part).unwrap();
    }
    assert_eq!(store.view().len(), 2);
}
