//! Disks that fail while the store is open: which calls are refused, which still work, and that no
//! caller waits for ever.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::channel;
use std::thread;
use std::time::Duration;

use kv_wal::testing::SimFs;

use super::*;

/// Long enough for any expected event.
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn after_a_failed_sync_writes_are_refused_and_reads_go_on() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(3));
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    store.put(b"k", b"answered").unwrap();
    fs.fail_sync_after(0);
    let error = store.put(b"k", b"unknown").unwrap_err();
    assert!(matches!(error, DurableError::Failed(kv_wal::Error::Io { .. })), "{error}");
    for _ in 0..3 {
        let error = store.put(b"k", b"refused").unwrap_err();
        assert!(matches!(error, DurableError::Poisoned), "{error}");
        assert!(error.to_string().contains("reopen"), "{error}");
    }
    assert!(matches!(store.checkpoint().unwrap_err(), DurableError::Poisoned));
    assert_eq!(store.get(b"k").unwrap(), "answered");
    assert_eq!(store.view().get(b"k").unwrap().value, b"answered");
    assert!(matches!(store.status().refuses_writes, Some(DurableError::Poisoned)));
    assert!(matches!(store.close().unwrap_err(), DurableError::Poisoned));
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    let value = store.get(b"k").unwrap();
    assert!(value == "answered" || value == "unknown", "{value:?}");
    store.put(b"k", b"goes on").unwrap();
}

#[test]
fn a_store_on_a_full_disk_refuses_writes_until_there_is_room() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(3));
    let (store, _) = fixture.open_on(&fs, DurableOptions { checkpoint_log_bytes: u64::MAX, ..SMALL }).unwrap();
    fs.set_full(true);
    let mut answered = 0;
    let error = loop {
        match store.apply(&Op::Increment { key: b"n", by: 1 }) {
            Ok(_) => answered += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, DurableError::DiskFull { .. }), "{error}");
    assert!(answered > 5, "the segment has room");
    // Status and reads need no room on the disk.
    let before = state_of(&store);
    let error = store.checkpoint().unwrap_err();
    assert!(matches!(error, DurableError::DiskFull { .. }), "{error}");
    assert!(matches!(store.status().checkpoint_failure, Some(DurableError::DiskFull { .. })));
    assert!(
        fixture.files(".tmp").iter().all(|path| !path.ends_with("checkpoint.tmp")),
        "the unfinished file is deleted"
    );
    assert_eq!((state_of(&store), store.status().refuses_writes.is_none()), (before, true));
    store.put(b"k", b"v").unwrap_err();
    fs.set_full(false);
    store.put(b"k", b"v").unwrap();
    store.checkpoint().unwrap();
    assert!(store.status().checkpoint_failure.is_none());
    drop(store);
    let (store, recovered) = fixture.open_on(&fs, SMALL).unwrap();
    assert_eq!((recovered.last.get(), recovered.entries_replayed), (answered + 1, 0));
    assert_eq!(store.get(b"n").unwrap(), answered.to_string());
}

/// A failed checkpoint fails no write. It is retried when the log has grown further.
#[test]
fn a_failed_checkpoint_is_retried() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(3));
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    let mut failures = 0;
    for made in history(60) {
        // A directory under the name of the temporary file makes the next checkpoint fail.
        let failed = store.status().checkpoint_failure.is_some();
        if store.status().checkpoint.is_some() && failures == 0 {
            std::fs::create_dir(fixture.path().join("checkpoint.tmp")).unwrap();
            failures = 1;
        }
        call(&fixture, &store, &made).unwrap();
        if failed && failures == 1 {
            std::fs::remove_dir(fixture.path().join("checkpoint.tmp")).unwrap();
            failures = 2;
        }
    }
    assert_eq!(failures, 2, "one checkpoint failed");
    assert!(store.status().checkpoint_failure.is_none(), "the next one succeeded");
    assert_eq!(fixture.checkpoints().len(), 2);
}

/// A sync fails while many callers wait. All of them get an answer, and every write that succeeded
/// is there.
#[test]
fn a_failed_sync_answers_all_callers() {
    let (fixture, fs) = (Fixture::new(), SimFs::new(5));
    // Large limits, so that the failing sync is one of the log. A failed sync of a checkpoint or a
    // new segment fails no write.
    let options = DurableOptions { checkpoint_log_bytes: u64::MAX, segment_bytes: 1 << 20, ..SMALL };
    let (store, _) = fixture.open_on(&fs, options).unwrap();
    fs.fail_sync_after(60);
    let (report, reports) = channel();
    for _ in 0..8 {
        let (store, report) = (store.clone(), report.clone());
        thread::spawn(move || {
            let mut answered = 0;
            while store.apply(&Op::Increment { key: b"n", by: 1 }).is_ok() {
                answered += 1;
            }
            report.send(answered).unwrap();
        });
    }
    let answered: u64 = (0..8).map(|_| reports.recv_timeout(PATIENCE).expect("each caller is answered")).sum();
    assert_eq!(store.get(b"n").map_or(0, number), answered, "readers see exactly the answered writes");
    drop(store);
    let (store, _) = fixture.open_on(&fs, SMALL).unwrap();
    let found = store.get(b"n").map_or(0, number);
    assert!((answered..=answered + 8).contains(&found), "{answered} {found}");
}

fn number(value: Bytes) -> u64 {
    std::str::from_utf8(&value).unwrap().parse().unwrap()
}

/// The clock panics in the leader, which is the thread of a caller. That call panics, and the
/// others get an error.
#[test]
fn if_a_leader_panics_the_other_callers_are_answered() {
    let fixture = Fixture::new();
    let calls = Arc::new(AtomicU64::new(0));
    let clock: Clock = Box::new(move || {
        assert_ne!(calls.fetch_add(1, Ordering::Relaxed), 200, "planted");
        7
    });
    let (store, _) = DurableStore::open_at(Arc::new(RealFs), fixture.path(), SMALL, clock).unwrap();
    let (report, reports) = channel();
    for _ in 0..8 {
        let (store, report) = (store.clone(), report.clone());
        thread::spawn(move || {
            let work = || {
                let mut answered = 0;
                while store.apply(&Op::Increment { key: b"n", by: 1 }).is_ok() {
                    answered += 1;
                }
                answered
            };
            let answered = catch_unwind(AssertUnwindSafe(work));
            drop(store);
            report.send(answered).unwrap();
        });
    }
    let answers: Vec<Option<u64>> =
        (0..8).map(|_| reports.recv_timeout(PATIENCE).expect("each caller is answered").ok()).collect();
    assert_eq!(answers.iter().filter(|answered| answered.is_none()).count(), 1, "one caller panicked");
    assert!(matches!(store.put(b"k", b"v").unwrap_err(), DurableError::Poisoned));
    assert!(store.get(b"n").is_some());
    assert!(store.close().is_err());
    let answered: u64 = answers.into_iter().flatten().sum();
    let (store, _) = fixture.open(SMALL).unwrap();
    assert!(number(store.get(b"n").unwrap()) >= answered);
}
