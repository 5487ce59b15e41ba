//! A cluster below the previous release's level rises to it with a quorum, and serves only then.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_repl::concurrency::{Lease, LeaseError};
use kv_repl::health::Obstacle;
use kv_repl::testing::limit_machine_level;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Entry, EntryId, NodeId, kind};
use kv_repl::unstable::{LockError, ReplicaExt};
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore, WriteError};
use kv_store::memory::EVICTION_SETTING;
use kv_store::unstable::{LEVEL_FLOOR, Rates, Reservation, SCHEMA_PREFIX};
use kv_store::{Condition, Expiry, Op, Outcome, Space, Store};

use crate::documents::config;
use crate::log::{Disk, DiskSwitch, FaultyLog};
use crate::{Cluster, PATIENCE, eventually, expect_equal_states, keep_leader, put, read, write};

fn as_old_release(config: &mut ReplicaConfig) {
    limit_machine_level(config, 5);
}

fn hold_upgrade(config: &mut ReplicaConfig) {
    config.raises_level = false;
}

fn level(node: &Replica<Store>) -> u16 {
    node.local(|store, _| store.level())
}

async fn old_cluster(configure: fn(&mut ReplicaConfig)) -> Cluster {
    let cluster = Cluster::start_all(u64::MAX, PATIENCE, configure).await;
    write(cluster.node(0), put("key", "old")).await.expect("confirmed");
    assert_eq!(level(cluster.node(0)), 5);
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quorum_raises_a_held_cluster_in_the_middle_of_a_change_of_members() {
    let mut cluster = old_cluster(as_old_release).await;
    let first = cluster.node(0).clone();
    tokio::select! {
        added = first.members().add(4, "node-4") => panic!("node 4 never starts: {added:?}"),
        () = eventually("the request", || (first.status().peers.len() == 3).then_some(())) => drop(first),
    }
    for node in 0..3 {
        cluster.stop(node).await;
    }

    cluster.configure = hold_upgrade;
    for node in 0..2 {
        cluster.run(node).await.expect("it starts");
    }
    assert_eq!(read(cluster.node(1), "key").await, Ok(Some("old".into())));
    assert_eq!(level(cluster.node(1)), LEVEL_FLOOR);

    cluster.run(2).await.expect("it starts");
    cluster.expect_equal_states().await;
    assert_eq!(level(cluster.node(2)), LEVEL_FLOOR, "the upgrade is held");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joint_configuration_is_finished_before_the_rise() {
    let mut cluster = old_cluster(|config| {
        as_old_release(config);
        keep_leader(config);
    })
    .await;
    cluster.expect_equal_states().await;
    let three = cluster.node(0).status().configuration;
    for node in (0..3).rev() {
        cluster.stop(node).await;
    }

    // The leader has begun to remove node 3, and has died before it could send the entry.
    let joint = three.towards(&three.without(NodeId::new(3)));
    let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
    let (mut log, _) = kv_wal::Log::open(&cluster.home(0).join("log"), options).expect("it opens");
    let last = log.reader().last();
    let id = EntryId::new(last.term, last.index.next());
    let entry = Entry::encode(&mut BytesMut::new(), id, 0, kind::CONFIGURATION, &joint.encode());
    log.append(&[entry], None).expect("it follows the last entry");
    log.sync().expect("it is durable");
    drop(log);

    cluster.configure = hold_upgrade;
    for node in 0..2 {
        cluster.run(node).await.expect("it starts");
    }
    assert_eq!(read(cluster.node(1), "key").await, Ok(Some("old".into())));
    let configuration = cluster.node(1).status().configuration;
    assert!(!configuration.is_joint() && configuration.voters().len() == 2, "{configuration:?}");
    assert_eq!(level(cluster.node(1)), LEVEL_FLOOR);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_follows_a_leader_that_stays_below_the_floor_and_serves_nobody() {
    let mut cluster = old_cluster(|config| {
        as_old_release(config);
        keep_leader(config);
    })
    .await;
    cluster.stop(2).await;
    (cluster.configure, cluster.timeout) = (keep_leader, Duration::from_millis(200));
    cluster.run(2).await.expect("it starts");
    let (leader, upgraded) = (cluster.node(0), cluster.node(2));
    write(leader, put("key", "new")).await.expect("confirmed");
    expect_equal_states([leader, upgraded]).await;

    assert_eq!(upgraded.health().obstacle(), Some(Obstacle::LevelTooLow));
    assert_eq!(write(upgraded, put("key", "refused")).await, Err(WriteError::NoLeader));
    assert!(read(upgraded, "key").await.is_err());
    let lease = Lease::grant(&ReplicatedStore::from(upgraded.clone()), PATIENCE).await;
    assert_eq!(lease.err(), Some(LeaseError::LevelTooLow));
    let not_ready = upgraded.wait_ready(Duration::from_millis(50)).await.expect_err("it is below the floor");
    assert!(not_ready.to_string().contains("kv-node upgrade"), "{not_ready}");
    assert_eq!(read(leader, "key").await, Ok(Some("new".into())));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_delays_the_rise_and_loses_nothing() {
    let (dir, disk) = (tempfile::tempdir().expect("temporary directory"), DiskSwitch::default());
    let start = async |configure: fn(&mut ReplicaConfig), after_opening| {
        let mut config = config(&dir.path().join("checkpoints"));
        config.hopeless_timeout = Duration::from_millis(50);
        configure(&mut config);
        let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
        let (inner, _) = kv_wal::Log::open(&dir.path().join("log"), options).expect("it opens");
        let log = FaultyLog { inner, disk: disk.clone() };
        let node = Replica::<Store>::start(config, log, MemoryNetwork::new().transport("here")).await;
        disk.set(after_opening);
        node.expect("it starts")
    };
    let old = start(as_old_release, Disk::Sound).await;
    write(&old, put("key", "old")).await.expect("confirmed");
    old.shutdown().await;

    let node = start(hold_upgrade, Disk::Full).await;
    eventually("it finds the disk full", || (node.health().obstacle() == Some(Obstacle::DiskFull)).then_some(())).await;
    assert_eq!(write(&node, put("key", "refused")).await, Err(WriteError::DiskFull));
    assert!(level(&node) < LEVEL_FLOOR);

    disk.set(Disk::Sound);
    node.wait_ready(PATIENCE).await.expect("there is room");
    assert_eq!((read(&node, "key").await, level(&node)), (Ok(Some("old".into())), LEVEL_FLOOR));
    node.shutdown().await;
}

/// A restore can have stored an index below the level at which its memory counts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_memory_of_an_index_does_not_put_a_cache_above_its_limit() {
    const INDEX_BYTES: u32 = 8 << 20;
    const LIMIT_BYTES: u64 = 1 << 20;
    let mut cluster = old_cluster(as_old_release).await;
    let rates = Rates { base_bytes: INDEX_BYTES, key_bytes: 0, factor: 0, scaled_bytes_max: 0 };
    let schema = Reservation { prefixes: vec![Bytes::new()], rates }.encode();
    let (key, condition, deadline) = ([SCHEMA_PREFIX, b"index"].concat(), Condition::Always, Expiry::None);
    let index = Op::Put { key: &key, value: &schema, condition, deadline, want_previous: false };
    for op in [
        Op::InSpace { space: Space::SYSTEM, op: Box::new(index) },
        Op::SetSetting { name: EVICTION_SETTING, value: Some(b"allkeys-lru"), is_rule: false },
        Op::SetMemoryLimit { bytes: Some(LIMIT_BYTES) },
        Op::SetSetting { name: b"users", value: Some(b"later ops must name this rule"), is_rule: true },
    ] {
        let outcome = ReplicatedStore::from(cluster.node(0).clone()).apply(&op).await;
        assert_eq!(outcome, Ok(Outcome::Done), "{op:?}");
    }
    for node in 0..3 {
        cluster.stop(node).await;
    }

    cluster.configure = |_| ();
    for node in 0..3 {
        cluster.run(node).await.expect("it starts");
    }
    cluster.node(0).wait_ready(PATIENCE).await.expect("it rises");
    let (used_bytes, limit_bytes) =
        cluster.node(0).local(|store, _| (store.memory_bytes(), store.memory_limit_bytes()));
    assert!(used_bytes > u64::from(INDEX_BYTES));
    assert_eq!(limit_bytes, Some(used_bytes));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_of_the_log_waits_only_until_the_floor_is_committed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node: Replica<Store> =
        Replica::open(config(dir.path()), MemoryNetwork::new().transport("here")).await.expect("it starts");
    // Without a pause, so that it asks as soon as the node leads.
    let lock = loop {
        match node.lock_log(PATIENCE).await {
            Err(LockError::NotLeader) => tokio::task::yield_now().await,
            result => break result.expect("the only voter is a quorum"),
        }
    };
    assert!(level(&node) >= LEVEL_FLOOR);
    drop(lock);
    node.shutdown().await;
}
