//! Opens durable stores that earlier releases have written. `tests/releases/README.md` in the
//! repository says how they were written.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kv_store::collections::Codec;
use kv_store::values::sorted_set::SortedSetRef;
use kv_store::values::stream::StreamRef;
use kv_store::{DurableOptions, DurableStore, Index, Op, Outcome, ReadView};
use tempfile::TempDir;

/// No threads, so that only this test changes the directory.
fn options() -> DurableOptions {
    let mut options = DurableOptions::default();
    (options.segment_bytes, options.in_background) = (64 << 10, false);
    options
}

/// The count, bytes and sum of the pairs, and the state hash, as 31b17bd computed them.
const PAIRS: (u64, u64, &str) = (206, 33_907, "7fa531b9a37ffdbc4076638774e5edc53a7bbe3b1b207bc6ec5cc6daa60be8a4");
const STATE_HASH: &str = "527a7103f05d04d35678ef8074460f24097713d628896e4c6ec9636bf2d8518f";

/// The store has checkpoints, entries that were written before a kill -9, and more from after the
/// next start.
#[test]
fn a_durable_store_of_31b17bd_opens_completely() {
    let dir = unpack("31b17bd");
    let dir = dir.path().join("store");

    let (store, recovered) = DurableStore::open(&dir, options()).expect("it opens");
    assert!(!recovered.log.is_damaged() && recovered.damaged_checkpoints.is_empty(), "{recovered:?}");
    assert_eq!((recovered.last, recovered.checkpoint), (Index::new(428), Some(Index::new(404))));
    let hash = crate::hex(&store.view().digest());
    assert_eq!(hash, STATE_HASH);
    expect_pairs(&store.view());
    store.put(b"new", b"value").expect("it takes a write");
    store.close().expect("the disk works");

    let (store, _) = DurableStore::open(&dir, options()).expect("it opens again");
    assert_eq!(store.get(b"new").as_deref(), Some(&b"value"[..]));
    assert!(store.delete(b"new").expect("it takes a write"));
    expect_pairs(&store.view());
    // A checkpoint that this release writes of the data must be readable too.
    store.checkpoint().expect("the disk works");
    store.close().expect("the disk works");
    let (store, recovered) = DurableStore::open(&dir, options()).expect("it opens from a new checkpoint");
    assert_eq!(recovered.checkpoint, Some(Index::new(430)));
    expect_pairs(&store.view());
}

/// The store has settings, a memory limit and deadlines, in its checkpoint and in the log after it.
#[test]
fn a_durable_store_of_18e0686_opens_completely() {
    let dir = unpack("18e0686");
    // The second start reads a checkpoint that today's build has written.
    for checkpoint in [123, 126] {
        let (store, recovered) = DurableStore::open(&dir.path().join("store"), options()).expect("it opens");
        assert!(!recovered.log.is_damaged() && recovered.damaged_checkpoints.is_empty(), "{recovered:?}");
        assert_eq!((recovered.last, recovered.checkpoint), (Index::new(126), Some(Index::new(checkpoint))));
        let view = store.view();
        let hash = crate::hex(&view.digest_with(&view.audit()));
        assert_eq!(hash, "31f4a1d3ccdde1ba41a0217c52cb2dfa95251e4887eb8dda26d67b0c82cb3cee", "as 18e0686 computed");
        let deadline_ms = |key: &[u8]| view.get(key).expect("it is there").deadline_ms;
        assert_eq!(deadline_ms(b"until 2100"), Some(4_102_444_800_000));
        assert_eq!(deadline_ms(b"for a century"), Some(4_951_856_086_134));
        assert_eq!(view.get(b"counter").expect("it is there").value, b"40");
        assert_eq!(view.setting(b"early").expect("it is set"), "in the checkpoint");
        assert_eq!(view.setting(b"late").expect("it is set"), "in the log");
        assert_eq!((view.len(), view.rules(), view.memory_limit_bytes()), (64, Index::new(126), Some(1 << 30)));
        store.checkpoint().expect("the disk works");
        store.close().expect("the disk works");
    }
}

/// The checkpoint and the log after it have the same: small and large collections of every kind,
/// parked pops, and a range of members that this release removed wrongly.
#[test]
fn a_durable_store_of_70b3a89b_opens_completely() {
    let dir = unpack("70b3a89b");
    for checkpoint in [173, 346] {
        let (store, recovered) = DurableStore::open(&dir.path().join("store"), options()).expect("it opens");
        assert!(!recovered.log.is_damaged() && recovered.damaged_checkpoints.is_empty(), "{recovered:?}");
        assert_eq!((recovered.last, recovered.checkpoint), (Index::new(346), Some(Index::new(checkpoint))));
        let view = store.view();
        let hash = crate::hex(&view.digest_with(&view.audit()));
        assert_eq!(hash, "d2cda1021fd1380e42d5fa122617b8aaeb962a819b370807bab705883f0d8c4d", "as 70b3a89b computed");
        assert_eq!((view.len(), SortedSetRef::of(view.get(b"zset:4:2")).expect("a sorted set").len()), (20, 1));
        store.checkpoint().expect("the disk works");
        store.close().expect("the disk works");
    }
}

#[test]
fn a_durable_store_of_6d95db43_opens_completely() {
    open_and_continue("6d95db43", 132, 265, "e4e04db926c176e9c15d976746dd38d7a71c0223eeb954ed975bd9b074490e14");
}

/// The checkpoint uses SHA-256, and an entry after it switches to HighwayHash.
#[test]
fn a_durable_store_of_afaa303f_opens_completely() {
    let state_hash = "9af4f7b6a4064556bc3313e55a3c2d9e395a098b1bdefe240c89b14fc818ec05";
    expect_documents(&open_and_continue("afaa303f", 91, 184, state_hash));
}

/// It was opened with `uses_fast_hash`, and has strict transactions with conditions on documents.
#[test]
fn a_durable_store_of_19b04c3e_opens_completely() {
    let state_hash = "0576d16b944aadf99779680cdf087b9e8aea4378ddf092d7b809d4470e590fed";
    expect_documents(&open_and_continue("19b04c3e", 46, 93, state_hash));
}

fn expect_documents(dir: &TempDir) {
    let (store, _) = DurableStore::open(&dir.path().join("store"), options()).expect("it opens");
    for key in ["json:small:1", "json:large:1", "json:small:2", "json:large:2"] {
        let document = store.document(key);
        let note = document.member("items").item(-1).member("note").get().expect("a document");
        assert_eq!(note.expect("it is there"), r#""last""#, "{key}");
        let visits = document.member("visits").with(Codec::<u64>::text());
        assert_eq!(visits.increment(&1).expect("it takes a write"), 8, "{key}");
    }
}

/// The checkpoint and the log after it have the same: the ops of the release's level, and the work
/// of a queue. Each ends with a held clock, and between the two parts of a sequence.
fn open_and_continue(commit: &str, first_checkpoint: u64, last: u64, state_hash: &str) -> TempDir {
    let dir = unpack(commit);
    let open = || DurableStore::open(&dir.path().join("store"), options()).expect("it opens");
    for checkpoint in [first_checkpoint, last] {
        let (store, recovered) = open();
        assert!(!recovered.log.is_damaged() && recovered.damaged_checkpoints.is_empty(), "{recovered:?}");
        assert_eq!((recovered.last, recovered.checkpoint), (Index::new(last), Some(Index::new(checkpoint))));
        let view = store.view();
        let hash = crate::hex(&view.digest_with(&view.audit()));
        assert_eq!(hash, state_hash, "as {commit} computed");
        assert_eq!(StreamRef::of(view.get(b"stream:large:2")).expect("a stream").remembered().count(), 51);
        store.checkpoint().expect("the disk works");
        store.close().expect("the disk works");
    }

    let (store, _) = open();
    assert_eq!(store.get(b"brief").as_deref(), Some(&b"held"[..]), "its TTL of a minute stands still");
    let ops = vec![Op::Increment { key: b"other part", by: 1 }];
    assert_eq!(store.apply(&Op::Part { number: 1, is_last: true, ops }).expect("it takes a write"), Outcome::Done);
    assert_eq!(store.get(b"first part").as_deref(), Some(&b"2"[..]));
    // Job 1 was acknowledged, job 2 is taken, and job 3 was released.
    let queue = store.queue("queue:2", Duration::MAX).with(Codec::<u64>::text());
    for expected in [(3, 2), (4, 1)] {
        let job = queue.take(Duration::ZERO).expect("it takes a write").expect("a job");
        assert_eq!((job.value().expect("a number"), job.deliveries_count()), expected);
        assert!(queue.ack(&job).expect("it takes a write"));
    }
    assert_eq!(queue.len().expect("a queue"), 1);
    dir
}

/// A temporary directory that has the store of a release in `store`.
fn unpack(commit: &str) -> TempDir {
    let dir = tempfile::tempdir().expect("temporary directory");
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../tests/releases/{commit}/store.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status().expect("tar runs");
    assert!(unpacked.success());
    dir
}

fn expect_pairs(view: &ReadView) {
    let get = |key: &[u8]| view.get(key).map(|stored| stored.value_bytes().to_vec());
    for number in 0..300 {
        let is_there = number % 3 != 0 && number != 1;
        let value = format!("value-{number}-{}", "x".repeat(number)).into_bytes();
        assert_eq!(get(format!("key-{number:03}").as_bytes()), is_there.then_some(value), "{number}");
    }
    let (key, value): (Vec<u8>, Vec<u8>) = ((0..=255).collect(), (0..=255).rev().collect());
    assert_eq!(get(&key), Some(value));
    let texts = [
        ("", "empty key"),
        ("empty value", ""),
        ("until 2100", "there"),
        ("counter", "40"),
        ("greeting", "hello, world"),
        ("tail", "before the kill"),
    ];
    texts.iter().for_each(|(key, value)| assert_eq!(get(key.as_bytes()).as_deref(), Some(value.as_bytes()), "{key}"));
    let pairs = view.range_digest(b"", None);
    assert_eq!((pairs.count, pairs.bytes, pairs.sum.to_string().as_str()), PAIRS);
    assert_eq!(view.audit(), pairs, "recomputed from every byte");
}
