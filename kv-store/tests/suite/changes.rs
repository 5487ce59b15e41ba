//! The changes of each entry against the difference of all live pairs before and after it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::{Index, Op, ReadView, Store, StoredValue};

use crate::commands::{Place, command, stamp_ms};
use crate::random::Random;

type Pairs = BTreeMap<Vec<u8>, StoredValue>;

fn live(view: &ReadView) -> Pairs {
    view.iter().map(|(key, stored)| (key.to_vec(), stored.to_stored())).collect()
}

/// The keys that differ, with both pairs.
fn difference(old: &Pairs, new: &Pairs) -> Vec<(Bytes, Option<StoredValue>, Option<StoredValue>)> {
    let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changed = keys.into_iter().filter(|key| old.get(*key) != new.get(*key));
    changed.map(|key| (key.clone().into(), old.get(key).cloned(), new.get(key).cloned())).collect()
}

#[test]
#[ignore = "runs many seeds"]
fn the_changes_of_each_entry_are_the_difference_of_the_states() {
    let (mut changed, mut expired_at_once, mut undone) = (0, 0, 0);
    for seed in 0..40 {
        let (mut store, mut random, mut clock_ms) = (Store::new([7; 32]), Random(seed), 0);
        let level = 1 + (seed % 3) as u16;
        store.set_level(level);
        let mut old = live(&store);
        for index in 1..=600 {
            let stamp_ms = stamp_ms(&mut random, clock_ms);
            clock_ms = stamp_ms.max(clock_ms);
            let before = store.fork();
            let place = Place { index, clock_ms, keys: 150, memory_bytes: 9_000, level, rules: store.rules().get() };
            let command = if random.below(20) == 0 { Vec::new() } else { command(&mut random, place) };
            store.apply(Index::new(index), stamp_ms, &command);

            let changes = store.changes_since(&before, &command, usize::MAX).expect("no limit");
            let found: Vec<_> = changes.into_iter().map(|change| (change.key, change.old, change.new)).collect();
            let new = live(&store);
            assert_eq!(found, difference(&old, &new), "seed {seed}, entry {index}: {:?}", Op::decode(&command));
            changed += found.len();
            let has_expired = |stored: &Option<StoredValue>| {
                stored.as_ref().is_some_and(|stored| stored.is_expired(store.clock_ms()))
            };
            let expired = found.iter().filter(|(_, old, new)| has_expired(old) && new.is_none());
            expired_at_once = expired_at_once.max(expired.count());
            undone += usize::from(found.is_empty() && matches!(Op::decode(&command), Ok(Op::Transaction { .. })));
            old = new;
        }
    }
    assert!(changed > 10_000 && undone > 100, "{changed} changes, {undone} transactions without effect");
    assert!(expired_at_once > kv_store::limits::EXPIRED_REMOVED_MAX, "at most {expired_at_once} pairs went at once");
}

/// The work and memory for one entry are bounded, whatever it deletes.
#[test]
fn too_many_changes_are_not_listed() {
    let mut store = Store::new([7; 32]);
    for index in 1..=1000_u64 {
        let key = index.to_be_bytes();
        store.apply(Index::new(index), 0, &Op::Append { key: &key, value: b"v" }.encode().expect("within the limits"));
    }
    let before = store.fork();
    let clear = Op::Clear.encode().expect("within the limits");
    store.apply(Index::new(1001), 0, &clear);
    assert_eq!(store.changes_since(&before, &clear, 10_000), None);
    assert_eq!(store.changes_since(&before, &clear, 1 << 20).map(|changes| changes.len()), Some(1000));
}
