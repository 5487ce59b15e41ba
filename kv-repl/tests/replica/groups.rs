//! Groups of nodes that share their process, port and log.

mod corruption;
mod life;
mod priority;
mod sharing;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use kv_repl::transport::memory::{Memory, MemoryNetwork};
use kv_repl::{Groups, Replica, ReplicaConfig, StartError};
use kv_store::Store;
use tempfile::TempDir;

use crate::{PATIENCE, expect_equal_states, increment, put, read, write};

const PEERS: [(u64, &str); 3] = [(1, "one"), (2, "two"), (3, "three")];
const GROUPS: [u64; 4] = [0, 1, 7, u64::MAX];

struct Node {
    groups: Groups<Memory>,
    replicas: BTreeMap<u64, Replica<Store>>,
}

struct Nodes {
    dir: TempDir,
    network: MemoryNetwork,
    nodes: Vec<Option<Node>>,
    configure: fn(&mut ReplicaConfig),
}

impl Nodes {
    async fn start() -> Nodes {
        Nodes::start_with(|_| ()).await
    }

    async fn start_with(configure: fn(&mut ReplicaConfig)) -> Nodes {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut all = Nodes { dir, network: MemoryNetwork::new(), nodes: Vec::new(), configure };
        for node in 0..PEERS.len() {
            all.nodes.push(None);
            all.run(node).await;
        }
        all
    }

    fn home(&self, node: usize) -> PathBuf {
        self.dir.path().join(PEERS[node].1)
    }

    fn config(&self, node: usize) -> ReplicaConfig {
        let mut config = ReplicaConfig::new(PEERS[node].0, self.home(node), PEERS);
        config.raft.fast_failover = false;
        // The switch would append an entry at a moment that no test controls.
        config.uses_fast_hash = false;
        config.scrub_bytes_per_second = 64 << 20;
        (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
        (self.configure)(&mut config);
        config
    }

    async fn run(&mut self, node: usize) {
        let config = self.config(node);
        let groups = Groups::open(&config, self.network.transport(PEERS[node].1)).await.expect("it opens");
        let mut replicas = BTreeMap::new();
        for group in GROUPS {
            replicas.insert(group, groups.start(group, config.clone()).await.expect("it starts"));
        }
        self.nodes[node] = Some(Node { groups, replicas });
    }

    async fn stop(&mut self, node: usize) {
        self.nodes[node].take().expect("it runs").groups.shutdown().await;
    }

    fn node(&self, node: usize) -> &Node {
        self.nodes[node].as_ref().expect("it runs")
    }

    fn replica(&self, node: usize, group: u64) -> &Replica<Store> {
        &self.node(node).replicas[&group]
    }

    /// Checks each group: its nodes have equal states, with this count.
    async fn expect_equal(&self, count: &str) {
        for group in GROUPS {
            let replicas = [0, 1, 2].map(|node| self.replica(node, group));
            assert_eq!(read(replicas[0], "count").await, Ok(Some(count.to_owned())), "group {group}");
            expect_equal_states(replicas).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_has_its_own_data_while_nodes_stop_and_start() {
    let mut all = Nodes::start().await;
    for (node, group) in GROUPS.into_iter().enumerate() {
        let value = format!("of group {group}");
        write(all.replica(node % 3, group), put("name", &value)).await.expect("confirmed");
        write(all.replica(node % 3, group), increment("count")).await.expect("confirmed");
    }
    all.expect_equal("1").await;
    for node in 0..3 {
        all.stop(node).await;
        for group in GROUPS {
            write(all.replica((node + 1) % 3, group), increment("count")).await.expect("two of three are there");
        }
        all.run(node).await;
    }
    all.expect_equal("4").await;
    for group in GROUPS {
        assert_eq!(read(all.replica(1, group), "name").await, Ok(Some(format!("of group {group}"))));
    }

    // All at once, so that each group starts from the log.
    for node in 0..3 {
        all.stop(node).await;
    }
    for node in 0..3 {
        all.run(node).await;
    }
    all.expect_equal("4").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_group_leaves_nothing_and_the_others_go_on() {
    let mut all = Nodes::start().await;
    for group in GROUPS {
        write(all.replica(0, group), increment("count")).await.expect("confirmed");
    }
    let config = all.config(2);
    let running = all.node(2).groups.start::<Store>(7, config.clone()).await;
    assert!(matches!(running, Err(StartError::Log(_))), "it runs already");

    let member = all.replica(2, 7).status().me;
    all.node(2).groups.remove(7).await.expect("removed");
    all.node(2).groups.remove(7).await.expect("there is nothing to remove");
    assert_eq!(all.replica(2, 7).stopped().await, None, "it was stopped");
    assert!(!all.home(2).join("groups/7").exists());
    for group in GROUPS {
        write(all.replica(1, group), increment("count")).await.expect("confirmed");
    }

    // It comes back with an empty disk, as a new member, and gets its data from the others.
    let again: Replica<Store> = all.node(2).groups.start(7, config).await.expect("it starts");
    assert_ne!(again.status().me, member);
    all.nodes[2].as_mut().expect("it runs").replicas.insert(7, again);
    all.replica(2, 7).wait_ready(PATIENCE).await.expect("it is a member again");
    all.expect_equal("2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_failed_halfway_does_not_reach_the_next_group_with_that_number() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let mut config = ReplicaConfig::new(1, dir.path(), [(1, "one")]);
    (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
    let groups = Groups::open(&config, network.transport("one")).await.expect("it opens");
    let replica: Replica<Store> = groups.start(7, config.clone()).await.expect("it starts");
    write(&replica, put("name", "old")).await.expect("confirmed");
    replica.shutdown().await;
    drop(replica);
    // The log still has the group.
    let home = dir.path().join("groups");
    fs::rename(home.join("7"), home.join("7.removed")).expect("renamed");

    let replica: Replica<Store> = groups.start(7, config.clone()).await.expect("it starts");
    assert_eq!(read(&replica, "name").await, Ok(None));
    write(&replica, put("name", "next")).await.expect("confirmed");
    groups.shutdown().await;
    drop(replica);
    let groups = Groups::open(&config, network.transport("one")).await.expect("it opens");
    let replica: Replica<Store> = groups.start(7, config).await.expect("it starts");
    assert_eq!(read(&replica, "name").await, Ok(Some("next".to_owned())));
    groups.shutdown().await;
}
