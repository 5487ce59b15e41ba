//! A backup is restored on several nodes, which start with their usual list of peers.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_repl::health::Obstacle;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{ReadError, ReplicaConfig, ReplicatedStore, WriteError};
use tempfile::TempDir;

use super::{backup_of_one, config};
use crate::{PATIENCE, eventually, expect_equal_states, put, read, write};

pub(super) const ALL: [u64; 3] = [1, 2, 3];

/// The directories and the network of some nodes.
pub(super) struct Site {
    dir: TempDir,
    pub(super) network: MemoryNetwork,
}

impl Site {
    pub(super) fn new() -> Site {
        Site { dir: tempfile::tempdir().expect("temporary directory"), network: MemoryNetwork::new() }
    }

    pub(super) fn home(&self, id: u64) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    pub(super) fn wipe(&self, id: u64) {
        if self.home(id).exists() {
            fs::remove_dir_all(self.home(id)).expect("removed");
        }
    }

    pub(super) fn restore(&self, ids: &[u64], backup: &[u8]) {
        for id in ids {
            self.wipe(*id);
            ReplicatedStore::restore(&self.home(*id), *id, &mut &backup[..]).expect("restored");
        }
    }

    pub(super) fn config(&self, id: u64, peers: &[u64]) -> ReplicaConfig {
        let mut config = config(&self.home(id), id, peers);
        config.hopeless_timeout = Duration::from_millis(50);
        config
    }

    pub(super) async fn open_with(&self, config: ReplicaConfig) -> ReplicatedStore {
        let transport = self.network.transport(&config.id.to_string());
        ReplicatedStore::open(config, transport).await.expect("it starts")
    }

    pub(super) async fn open(&self, id: u64) -> ReplicatedStore {
        self.open_with(self.config(id, &ALL)).await
    }

    pub(super) async fn open_all(&self) -> [ReplicatedStore; 3] {
        [self.open(1).await, self.open(2).await, self.open(3).await]
    }
}

pub(super) async fn stop(nodes: impl IntoIterator<Item = ReplicatedStore>) {
    for node in nodes {
        node.shutdown().await;
    }
}

/// Waits for this obstacle, and expects that the node neither writes nor reads.
pub(super) async fn expect_refusal(node: &ReplicatedStore, obstacle: Obstacle) {
    eventually(&format!("{obstacle:?}"), || (node.health().obstacle() == Some(obstacle)).then_some(())).await;
    assert_eq!(write(node, put("refused", "")).await, Err(WriteError::NoLeader));
    assert_eq!(read(node, "greeting").await, Err(ReadError::NoLeader));
}

/// Expects three voters with the data of the backup, and returns the id of their cluster.
async fn expect_one_cluster(nodes: &[ReplicatedStore; 3]) -> [u8; 32] {
    for node in nodes {
        node.wait_ready(PATIENCE).await.expect("it serves");
    }
    for node in nodes {
        assert_eq!(read(node, "greeting").await, Ok(Some("hello".to_owned())));
        assert_eq!(read(node, "refused").await, Ok(None));
        eventually("three voters", || (node.status().configuration.voters().len() == 3).then_some(())).await;
        assert_eq!(node.status().cluster, nodes[0].status().cluster);
    }
    expect_equal_states(nodes.each_ref().map(|node| &**node)).await;
    nodes[0].status().cluster.expect("it has a cluster")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_nodes_form_one_new_cluster_in_any_order() {
    let (_dir, backup) = backup_of_one().await;
    let mut clusters = Vec::new();
    for [first, second, third] in [[1, 2, 3], [3, 2, 1], [2, 1, 3], [3, 1, 2]] {
        let site = Site::new();
        site.restore(&ALL, &backup);
        let early = [site.open(first).await, site.open(second).await];
        for node in &early {
            expect_refusal(node, Obstacle::Restoring).await;
        }
        let [first, second] = early;
        let nodes = [first, second, site.open(third).await];
        nodes[0].wait_ready(PATIENCE).await.expect("it serves");
        assert_eq!(nodes[0].status().configuration.voters().len(), 3, "no write is confirmed by fewer");
        let cluster = expect_one_cluster(&nodes).await;
        assert!(!clusters.contains(&cluster), "each restore is a cluster of its own");
        clusters.push(cluster);
        stop(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_goes_on_without_the_node_that_began_it() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    site.restore(&ALL, &backup);
    let nodes = site.open_all().await;
    expect_one_cluster(&nodes).await;
    nodes[0].put(b"new", b"value").await.expect("confirmed");
    stop(nodes).await;
    let others = [site.open(2).await, site.open(3).await];
    others[0].wait_ready(PATIENCE).await.expect("two are a majority");
    assert_eq!(read(&others[0], "new").await, Ok(Some("value".to_owned())));
    stop(others).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_nodes_get_the_data_from_restored_ones() {
    let (_dir, backup) = backup_of_one().await;
    for restored in [&[1][..], &[3], &[2, 3]] {
        let site = Site::new();
        site.restore(restored, &backup);
        let nodes = site.open_all().await;
        if restored == [1] {
            nodes[0].members().add(2, "2").await.expect("programs may still add them");
        }
        expect_one_cluster(&nodes).await;
        stop(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_backups_form_no_cluster_until_they_are_the_same() {
    let ((_one, backup), (_other, other), site) = (backup_of_one().await, backup_of_one().await, Site::new());
    site.restore(&[1, 2], &backup);
    site.restore(&[3], &other);
    let [one, two, three] = site.open_all().await;
    for node in [&one, &two, &three] {
        expect_refusal(node, Obstacle::OtherBackup).await;
    }
    let reason = one.wait_ready(Duration::ZERO).await.expect_err("not ready").to_string();
    assert!(reason.contains("node 3 was restored from another backup"), "{reason}");
    stop([three]).await;
    site.restore(&[3], &backup);
    let nodes = [one, two, site.open(3).await];
    expect_one_cluster(&nodes).await;
    stop(nodes).await;
}

/// The running cluster began with the same backup. The operator wants to go back to it once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_neither_joins_nor_disturbs_a_running_cluster() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    site.restore(&ALL, &backup);
    let old = site.open_all().await;
    let old_cluster = expect_one_cluster(&old).await;
    let [one, two, three] = old;
    stop([three]).await;
    site.restore(&[3], &backup);
    let three = site.open(3).await;
    expect_refusal(&three, Obstacle::OtherCluster).await;
    one.wait_ready(PATIENCE).await.expect("two are a majority");
    one.put(b"greeting", b"later").await.expect("confirmed");

    stop([one, two]).await;
    site.restore(&[1, 2], &backup);
    let nodes = [site.open(1).await, site.open(2).await, three];
    assert_ne!(expect_one_cluster(&nodes).await, old_cluster);
    stop(nodes).await;
}

fn note(home: &Path) -> PathBuf {
    home.join("checkpoints/restored")
}

/// What a crash leaves after each step of the node that begins the cluster, and of one that joins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_after_a_crash_at_each_step() {
    let (_dir, backup) = backup_of_one().await;
    let awaits = |home: &Path, ids: &str| {
        let text = fs::read_to_string(note(home)).expect("readable");
        fs::write(note(home), format!("{text}awaits {ids}\n")).expect("writable");
    };
    for steps in 0..=3 {
        let site = Site::new();
        site.restore(&ALL, &backup);
        awaits(&site.home(1), "2 3");
        let joiner = site.home(2);
        if steps >= 1 {
            let options = kv_wal::Options::default().with_segment_bytes(1 << 20);
            let (mut log, _) = kv_wal::Log::open(&joiner.join("log"), options).expect("it opens");
            log.reset(kv_wal::EntryId::ZERO).expect("staged");
            log.close().expect("synced");
        }
        if steps >= 2 {
            let files = fs::read_dir(joiner.join("checkpoints")).expect("readable");
            let mut checkpoints = files.map(|file| file.expect("a file").path()).filter(|path| *path != note(&joiner));
            checkpoints.try_for_each(fs::remove_file).expect("removed");
        }
        if steps >= 3 {
            awaits(&joiner, "2");
        }
        // Node 3 is away, so the others stop before the cluster is complete.
        let early = [site.open(1).await, site.open(2).await];
        eventually("node 2 votes", || (early[1].status().configuration.voters().len() == 2).then_some(())).await;
        expect_refusal(&early[0], Obstacle::Restoring).await;
        stop(early).await;
        let nodes = site.open_all().await;
        expect_one_cluster(&nodes).await;
        assert!(ALL.iter().all(|id| !note(&site.home(*id)).exists()));
        stop(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_confirms_no_write_before_the_cluster_is_complete() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    site.restore(&[1, 3], &backup);
    // Node 3 has answered, and is away now.
    let text = fs::read_to_string(note(&site.home(1))).expect("readable");
    fs::write(note(&site.home(1)), format!("{text}awaits 2 3\n")).expect("writable");
    let mut config = site.config(2, &ALL);
    config.write_timeout = std::time::Duration::from_secs(2);
    let early = [site.open(1).await, site.open_with(config).await];
    eventually("node 2 votes", || (early[1].status().configuration.voters().len() == 2).then_some(())).await;
    assert!(early[1].put(b"early", b"").await.is_err());
    stop(early).await;
}

/// The node was started alone, or by a release that does not know the note.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_served_never_gives_up_its_state() {
    let ((_dir, backup), site) = (backup_of_one().await, Site::new());
    site.restore(&ALL, &backup);
    let kept = fs::read(note(&site.home(2))).expect("readable");
    let alone = site.open_with(site.config(2, &[2])).await;
    alone.put(b"new", b"value").await.expect("confirmed");
    stop([alone]).await;
    fs::write(note(&site.home(2)), kept).expect("writable");
    let nodes = site.open_all().await;
    expect_refusal(&nodes[0], Obstacle::OtherCluster).await;
    expect_refusal(&nodes[2], Obstacle::OtherCluster).await;
    nodes[1].wait_ready(PATIENCE).await.expect("no other node serves");
    assert_eq!(read(&nodes[1], "new").await, Ok(Some("value".to_owned())));
    stop(nodes).await;
}
