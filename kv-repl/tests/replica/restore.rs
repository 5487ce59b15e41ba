//! A new cluster begins with the backup of another one.

mod backup_file;
mod every_node;
mod other_cluster;
mod state;

use std::fs;
use std::path::Path;

use kv_repl::backups::RestoreError;
use kv_repl::changes::ChangesError;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore, StartError};
use kv_store::{DurableOptions, DurableStore, backup};
use tempfile::TempDir;

use crate::expect_equal_states;

fn config(dir: &Path, id: u64, peers: &[u64]) -> ReplicaConfig {
    let peers = peers.iter().map(|id| (*id, id.to_string()));
    let mut config = ReplicaConfig::new(id, dir, peers);
    config.raft.fast_failover = false;
    config.log_segment_bytes = 1 << 20;
    config
}

async fn open(dir: &Path) -> ReplicatedStore {
    let network = MemoryNetwork::new();
    ReplicatedStore::open(config(dir, 1, &[1]), network.transport("1")).await.expect("it starts")
}

/// A backup of a node that has `greeting`.
async fn backup_of_one() -> (TempDir, Vec<u8>) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = open(&dir.path().join("old")).await;
    store.put(b"greeting", b"hello").await.expect("confirmed");
    let bytes = store.backup().flatten().collect();
    store.shutdown().await;
    (dir, bytes)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_nodes_join_a_cluster_that_begins_with_a_backup() {
    let (dir, bytes) = backup_of_one().await;
    let [one, two] = ["one", "two"].map(|name| dir.path().join(name));
    let summary = ReplicatedStore::restore(&one, 1, &mut &bytes[..]).expect("restored");
    assert_eq!(summary, backup::verify(&mut &bytes[..]).expect("it is whole"));

    let network = MemoryNetwork::new();
    let first = ReplicatedStore::open(config(&one, 1, &[1]), network.transport("1")).await.expect("it starts");
    first.put(b"new", b"value").await.expect("confirmed");
    let view = first.view().await.expect("a leader");
    assert!(view.get(b"new").expect("present").version.index > summary.last.index, "versions stay unique");
    assert!(first.status().term > summary.last.term);
    assert_ne!(first.status().cluster, Some(summary.cluster), "it is another cluster");

    let second = Replica::join(config(&two, 2, &[1, 2]), network.transport("2")).await.expect("it starts");
    first.members().add(2, "2").await.expect("added");
    let second = ReplicatedStore::from(second);
    assert_eq!(second.get(b"greeting").await.expect("a leader").expect("present"), "hello");
    expect_equal_states([&first, &second]).await;
    second.shutdown().await;
    first.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_cluster_opens_in_a_durable_store() -> crate::documents::Result {
    let cluster = crate::Cluster::start(u64::MAX).await;
    let old = ReplicatedStore::from(cluster.node(0).clone());
    let version = old.put_versioned(b"greeting", b"hello").await?;
    old.document("d").set(r#"{"n":1}"#).await?;
    let bytes: Vec<u8> = old.backup().flatten().collect();

    let dir = tempfile::tempdir()?;
    assert_eq!(DurableStore::restore(dir.path(), &mut &bytes[..])?, backup::verify(&mut &bytes[..])?);
    let (new, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
    assert_eq!(new.get(b"greeting").expect("present"), "hello");
    assert_eq!(new.document("d").get()?, old.document("d").get().await?);
    new.put(b"greeting", b"good evening")?;
    assert!(new.get_stored(b"greeting").expect("present").version > version, "versions stay unique");
    Ok(new.close()?)
}

/// The old cluster goes on after the backup. Its clients come back with what they have seen there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_and_positions_of_the_old_cluster_are_never_used_again() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let old = open(&dir.path().join("old")).await;
    let early = old.put_versioned(b"greeting", b"hello").await.expect("confirmed");
    let bytes: Vec<u8> = old.backup().flatten().collect();
    let late = old.put_versioned(b"greeting", b"good evening").await.expect("confirmed");
    old.put(b"other", b"").await.expect("confirmed");
    old.shutdown().await;

    let mut begun = late.index;
    for name in ["first", "second"] {
        let new = dir.path().join(name);
        ReplicatedStore::restore(&new, 1, &mut &bytes[..]).expect("restored");
        let new = open(&new).await;
        let mut watch = new.watch_prefix(b"").after(late.index);
        let written = new.put_versioned(b"other", b"").await.expect("confirmed");
        assert!(written.index > begun.plus(1), "another restore with the same backup: {begun}, {written}");
        begun = written.index;
        let gone = watch.next().await.expect("the node runs");
        assert!(matches!(gone, Err(ChangesError::Gone { from, .. }) if from == late.index.next()), "{gone:?}");
        assert_eq!(new.compare_and_set(b"greeting", late, b"lost").await, Ok(None), "another value had this version");
        assert!(new.compare_and_set(b"greeting", early, b"kept").await.expect("confirmed").is_some());
        new.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_can_be_repeated_and_nothing_else_is_replaced() {
    let (dir, bytes) = backup_of_one().await;
    let new = dir.path().join("new");
    let restore = |bytes: &[u8]| ReplicatedStore::restore(&new, 1, &mut &bytes[..]);
    let refused = restore(&bytes[..bytes.len() - 1]).expect_err("the end is missing");
    assert!(matches!(refused, RestoreError::State(_)), "{refused}");
    assert!(!new.exists(), "the backup is verified first");

    // All but the last step has been done.
    restore(&bytes).expect("restored");
    fs::write(new.join("restore.unfinished"), b"").expect("writable");
    let start = ReplicatedStore::open(config(&new, 1, &[1]), MemoryNetwork::new().transport("1")).await;
    assert!(matches!(start, Err(StartError::Unfinished { .. })));
    fs::write(new.join("notes"), b"").expect("writable");
    assert!(matches!(restore(&bytes), Err(RestoreError::NotEmpty { found, .. }) if found == "notes"));
    fs::remove_file(new.join("notes")).expect("removed");
    restore(&bytes).expect("restored again");

    let refused = restore(&bytes).expect_err("it is whole now");
    assert!(matches!(refused, RestoreError::NotEmpty { .. }), "{refused}");
    let store = open(&new).await;
    assert_eq!(store.get(b"greeting").await.expect("a leader").expect("present"), "hello");
    store.shutdown().await;
}
