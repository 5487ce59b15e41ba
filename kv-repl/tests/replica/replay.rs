//! A copy of the state and of the log after it gives the same state elsewhere.

use std::time::Duration;

use bytes::Bytes;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Entry, Index, kind};
use kv_repl::unstable::{EntriesError, Replay, ReplayError, ReplicaExt, ReplicatedStoreExt};
use kv_repl::{ReplicaConfig, ReplicatedStore};
use kv_store::backup::Backup;
use kv_store::{Store, backup};
use tempfile::TempDir;

use crate::eventually;

async fn open(dir: &TempDir) -> ReplicatedStore {
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "1")]);
    config.log_segment_bytes = 64 << 10;
    // The switch would append an entry at a moment that no test controls.
    config.uses_fast_hash = false;
    ReplicatedStore::open(config, MemoryNetwork::new().transport("1")).await.expect("it starts")
}

fn hash(backup: Backup) -> [u8; 32] {
    backup::verify(&mut &backup.flatten().collect::<Vec<u8>>()[..]).expect("it is whole").hash
}

fn begin(backup: Backup, state: &Bytes) -> Replay<Store> {
    let last = backup.last_entry();
    let bytes: Vec<u8> = backup.flatten().collect();
    let (store, _) = backup::read(&mut &bytes[..], [9; 32]).expect("it is whole");
    Replay::begin(store, last, state).expect("it is whole")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_entries_give_the_same_state() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = open(&dir).await;
    store.put(b"before", b"1").await.expect("confirmed");
    let (copy, state) = eventually("nothing has expired", || store.backup_for_replay()).await;
    let first = copy.last_entry().index.next();
    store.increment(b"before", 1).await.expect("confirmed");
    store.put_with_ttl(b"short", b"", Duration::from_millis(1)).await.expect("confirmed");
    store.put_with_ttl(b"long", b"", Duration::from_secs(3600)).await.expect("confirmed");
    store.marks().add().await.expect("confirmed");

    let mut replay = begin(copy, &state);
    // The node goes on to apply entries of its own.
    let (applied, view) = store.local(|store, applied| (applied, store.view()));
    let entries = eventually("they are durable", || {
        let entries = store.applied_entries(first, 1 << 20).expect("the log has them");
        let entries: Vec<Entry> = entries.into_iter().filter(|entry| entry.index() <= applied).collect();
        (entries.last()?.index() == applied).then_some(entries)
    })
    .await;
    assert!(entries.iter().any(|entry| entry.kind() == kind::COMMAND));
    for entry in &entries {
        replay.apply(entry).expect("they follow each other");
    }
    let again: &Entry = entries.last().expect("there are some");
    assert_eq!(replay.apply(again), Err(ReplayError::Order { last: again.id(), found: again.id() }));
    let original = (applied, hash(Backup::new(view, again.id(), [0; 32])));
    assert_eq!(original, (replay.last().index, hash(Backup::new(replay.machine().view(), again.id(), [0; 32]))));
    let secret = store.applied_entries(Index::new(1), 1).expect("the first entry")[0].payload()[1..33].to_vec();
    assert!(!state.windows(32).any(|part| part == secret), "the secret stays in the cluster");
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_stay_until_they_are_copied() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = open(&dir).await;
    let fill = async || {
        for _ in 0..3 {
            for number in 0..8_u8 {
                store.put(&[number], &[number; 20_000]).await.expect("confirmed");
            }
            store.checkpoint().await.expect("written");
        }
    };
    store.keep_entries_after(Some(Index::new(1)));
    fill().await;
    assert_eq!(store.first_kept_entry(), Index::new(1));
    store.keep_entries_after(None);
    fill().await;
    let oldest =
        eventually("the log is truncated", || Some(store.first_kept_entry()).filter(|first| *first > Index::new(2)))
            .await;
    let gone = store.applied_entries(Index::new(2), 1).expect_err("it is removed");
    assert!(matches!(gone, EntriesError::Gone { oldest: first, .. } if first >= oldest), "{gone}");
    store.shutdown().await;
}
