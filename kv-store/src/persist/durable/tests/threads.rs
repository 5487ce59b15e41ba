//! Tests with many threads, on real files.

use std::thread;
use std::time::{Duration, Instant};

use super::*;

const THREADS: u64 = 8;
const OPS: u64 = 400;

#[test]
#[ignore = "makes thousands of writes beside other threads"]
fn every_increment_of_many_threads_counts_once_while_checkpoints_are_written() {
    let fixture = Fixture::new();
    let options = DurableOptions { checkpoint_log_bytes: 200 << 10, in_background: true, ..SMALL };
    let (store, _) = DurableStore::open(fixture.path(), options).unwrap();
    thread::scope(|scope| {
        for nth in 0..THREADS {
            let store = store.clone();
            scope.spawn(move || {
                let own = format!("own-{nth}");
                for at in 1..=OPS {
                    let both = [Op::Increment { key: b"all", by: 1 }, Op::Increment { key: own.as_bytes(), by: 1 }];
                    let outcomes = store.apply_many(&both).unwrap();
                    assert_eq!(outcomes[1], Outcome::Integer(at as i64), "calls of one thread keep their order");
                    assert_eq!(store.get(own.as_bytes()).unwrap(), at.to_string(), "a thread reads its own writes");
                }
            });
        }
        // This thread writes checkpoints too, at the same time as the background thread.
        for _ in 0..10 {
            store.checkpoint().unwrap();
            let view = store.view();
            let own = |nth| view.get(format!("own-{nth}").as_bytes()).map_or(0, |stored| number(stored.value));
            let all = view.get(b"all").map_or(0, |stored| number(stored.value));
            assert_eq!((0..THREADS).map(own).sum::<u64>(), all, "readers see each call as a whole");
        }
    });
    let state = state_of(&store);
    assert_eq!(state.0.get(), 2 * THREADS * OPS);
    assert_eq!(number(&store.get(b"all").unwrap()), THREADS * OPS);
    assert!(store.status().checkpoint_failure.is_none(), "{store:?}");
    store.close().unwrap();

    let (store, recovered) = DurableStore::open(fixture.path(), options).unwrap();
    assert_eq!(state_of(&store), state);
    assert!(recovered.checkpoint.is_some() && recovered.log.base.index > Index::ZERO, "{recovered:?}");
    assert!(fixture.checkpoints().len() <= 2);
}

fn number(value: &[u8]) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// Waits until the background thread has done something.
fn eventually(mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn transactions_on_one_document_share_a_round_and_see_each_other() {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    store.document("d").set(r#"{"left": 3}"#).unwrap();
    let left = store.document("d").member("left").with(crate::collections::Codec::<i64>::text());
    let (has_some, take) = (left.if_in_range(1..).unwrap(), left.plan().increment(&-1).unwrap());
    let transaction = crate::Transaction::new().only_if(&has_some).step(&take);
    let shared = &store.inner.shared;
    let before = store.status().last;

    let are_done: Vec<bool> = thread::scope(|scope| {
        let journal = shared.journal().unwrap();
        let calls: Vec<_> = (1..=5)
            .map(|count| {
                let call = scope.spawn(|| store.transact(&transaction).unwrap().is_done());
                eventually(|| shared.commit.waiting_count() == count);
                call
            })
            .collect();
        drop(journal);
        calls.into_iter().map(|call| call.join().unwrap()).collect()
    });
    assert_eq!(are_done, [true, true, true, false, false]);
    assert_eq!(left.get().unwrap(), Some(0));
    assert_eq!(store.status().last.get(), before.get() + 3, "no attempt and no refusal is logged");
}

#[test]
fn the_background_thread_writes_a_checkpoint_when_the_log_has_grown() {
    let fixture = Fixture::new();
    let options = DurableOptions { in_background: true, ..SMALL };
    let (store, _) = fixture.open(options).unwrap();
    let value = vec![b'x'; 6000];
    for nth in 0..10_u8 {
        store.put(&[nth], &value).unwrap();
    }
    eventually(|| store.status().checkpoint.is_some());
}

#[test]
fn the_background_thread_removes_expired_pairs_while_there_are_no_writes() {
    let fixture = Fixture::new();
    let options = DurableOptions { in_background: true, ..SMALL };
    let (store, _) = DurableStore::open(fixture.path(), options).unwrap();
    let soon = wall_clock_ms() + 100;
    for nth in 0..100_u8 {
        let deadline = if nth == 99 { Expiry::At(soon + 3_600_000) } else { Expiry::At(soon) };
        store
            .apply(&Op::Put { key: &[nth], value: b"v", condition: Condition::Always, deadline, want_previous: false })
            .unwrap();
    }
    eventually(|| store.view().len() == 1);
    assert!(store.view().clock_ms() >= soon);
    drop(store);
    let (store, _) = DurableStore::open(fixture.path(), options).unwrap();
    assert_eq!(store.view().len(), 1);
}

/// `status` must not take a lock twice. If a writer waited in between, both threads would block for
/// ever.
#[test]
#[ignore = "makes thousands of writes beside other threads"]
fn status_does_not_deadlock_with_writes() {
    const WRITES_COUNT: u32 = 3000;
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let (progress, steps) = std::sync::mpsc::channel();
    let store = Arc::new(store);
    let is_done = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (asked, done, asked_ended) = (store.clone(), is_done.clone(), progress.clone());
    std::thread::spawn(move || {
        while !done.load(Ordering::Relaxed) {
            asked.status();
        }
        asked_ended.send(())
    });
    std::thread::spawn(move || {
        for number in 0..WRITES_COUNT {
            store.put(b"key", &number.to_le_bytes()).unwrap();
            progress.send(()).unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
    // Each write is a step, and so is the end of the other thread.
    for _ in 0..=WRITES_COUNT {
        steps.recv_timeout(std::time::Duration::from_secs(120)).expect("no deadlock");
    }
}
