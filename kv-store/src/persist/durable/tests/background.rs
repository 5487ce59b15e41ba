//! The tasks of the background thread, run by the test itself, one after the other.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::keyspace::store::EXPIRED_REMOVED_MAX;
use crate::persist::durable::background::{checkpoint, remove_some_expired};

/// A store with this many pairs, of which one expires in each millisecond from 1,000 on.
fn expiring(fixture: &Fixture, clock: Clock, pairs: u64) -> DurableStore {
    let options = DurableOptions { checkpoint_log_bytes: u64::MAX, ..SMALL };
    let (store, _) = DurableStore::open_at(Arc::new(RealFs), fixture.path(), options, clock).unwrap();
    let ops: Vec<_> = (0..pairs).map(|nth| put_op(text(format!("{nth:04}")), b"v", Expiry::At(1_000 + nth))).collect();
    store.apply_many(&ops).unwrap();
    store
}

/// Pairs may expire faster than they are removed. Neither a checkpoint nor the closing of the store
/// may wait for all of them.
#[test]
fn a_task_removes_no_more_pairs_than_one_entry_does() {
    let fixture = Fixture::new();
    let now_ms = fixture.now_ms.clone();
    let store = expiring(&fixture, Box::new(move || now_ms.load(Ordering::Relaxed)), 200);
    let last = store.status().last;
    fixture.at(9_000);
    for done in 1..=3 {
        remove_some_expired(&store.inner.shared).unwrap();
        assert_eq!(store.status().last.since(last), done);
        assert_eq!(store.view().len(), 200 - done * EXPIRED_REMOVED_MAX as u64);
    }
}

/// Each reading of the clock advances it, so another pair has expired.
#[test]
fn remove_expired_removes_the_pairs_that_had_expired_when_it_began() {
    let fixture = Fixture::new();
    let now_ms = fixture.now_ms.clone();
    let store = expiring(&fixture, Box::new(move || now_ms.fetch_add(1, Ordering::Relaxed)), 200);
    fixture.at(1_010);
    store.remove_expired().unwrap();
    let left = store.view().len();
    assert!((150..=189).contains(&left), "{left}");
}

#[test]
fn pairs_that_expired_by_the_logs_clock_are_removed_after_the_machines_clock_is_set_back() {
    let fixture = Fixture::new();
    let now_ms = fixture.now_ms.clone();
    let store = expiring(&fixture, Box::new(move || now_ms.load(Ordering::Relaxed)), 100);
    fixture.at(9_000);
    store.put(b"k", b"v").unwrap();
    fixture.at(500);
    assert_eq!(store.status().clock_ahead_ms, 8_500);
    store.remove_expired().unwrap();
    assert_eq!((store.view().len(), store.view().clock_ms()), (1, 9_000));
    fixture.at(9_500);
    assert_eq!(store.status().clock_ahead_ms, 0);
}

/// While a checkpoint is being written, further rounds may ask for the same one.
#[test]
fn a_checkpoint_is_not_written_twice() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(DurableOptions { checkpoint_log_bytes: 40 << 10, ..SMALL }).unwrap();
    let shared = &store.inner.shared;
    store.put(b"k", b"v").unwrap();
    let first = store.checkpoint().unwrap();
    store.put(b"k", b"w").unwrap();
    checkpoint(shared).unwrap();
    assert_eq!(store.status().checkpoint, Some(first));
    // A failed checkpoint is retried even if the log has not grown.
    std::fs::create_dir(fixture.path().join("checkpoint.tmp")).unwrap();
    store.checkpoint().unwrap_err();
    std::fs::remove_dir(fixture.path().join("checkpoint.tmp")).unwrap();
    checkpoint(shared).unwrap();
    assert_eq!(store.status().checkpoint, Some(first.next()));
}

#[test]
fn a_log_is_not_used_after_a_panic_during_a_change() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    store.put(b"k", b"v").unwrap();
    let panics = || {
        let _journal = store.inner.shared.journal().unwrap();
        panic!("planted");
    };
    catch_unwind(AssertUnwindSafe(panics)).unwrap_err();
    assert!(matches!(store.put(b"k", b"w").unwrap_err(), DurableError::Poisoned));
    assert!(matches!(store.checkpoint().unwrap_err(), DurableError::Poisoned));
    assert_eq!(store.get(b"k").unwrap(), "v");
    assert!(matches!(store.close().unwrap_err(), DurableError::Poisoned));
    fixture.open(SMALL).unwrap();
}

/// Many small writes, each of which fills a page of the log.
#[test]
fn an_opened_store_knows_the_size_of_its_log() {
    let fixture = Fixture::new();
    let options = DurableOptions { checkpoint_log_bytes: u64::MAX, segment_bytes: 64 << 10, ..SMALL };
    let grown_bytes = |store: &DurableStore| store.inner.shared.journal().unwrap().as_ref().unwrap().grown_bytes();
    let (store, _) = fixture.open(options).unwrap();
    for nth in 0..40_usize {
        store.put(b"k", &vec![0; nth * 200]).unwrap();
    }
    store.apply_many(&vec![Op::Append { key: b"k", value: b"v" }; 50]).unwrap();
    let before = grown_bytes(&store);
    drop(store);
    let (store, _) = fixture.open(options).unwrap();
    let found = grown_bytes(&store);
    // The first batch holds only the secret, and each batch has a header of its own.
    assert!(found <= before && found * 10 >= before * 9, "{found} of {before}");
}

#[test]
fn a_key_that_a_strict_transaction_has_found_expired_is_gone() {
    let fixture = Fixture::new();
    let now_ms = fixture.now_ms.clone();
    let store = expiring(&fixture, Box::new(move || now_ms.load(Ordering::Relaxed)), 1);
    assert_eq!(store.view().len(), 1);
    fixture.at(1_010);
    assert!(store.transact(&crate::Transaction::new().strict().delete(b"0000")).is_err());
    assert_eq!(store.view().len(), 0);
}
