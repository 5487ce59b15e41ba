//! Listing, creating, restoring and destroying groups.

use std::fs;
use std::path::Path;
use std::time::Duration;

use kv_repl::backups::RestoreError;
use kv_repl::types::NodeId;
use kv_repl::{Groups, Replica};
use kv_store::Store;
use kv_store::unstable::LEVEL_FLOOR;

use super::{Node, Nodes, PEERS};
use crate::{PATIENCE, eventually, expect_equal_states, put, read, write};
use kv_repl::ReplicatedStore;
use kv_repl::testing::limit_machine_level;

impl Nodes {
    /// Three nodes that run no group.
    async fn without_groups() -> Nodes {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut all = Nodes { dir, network: Default::default(), nodes: vec![None, None, None], configure: |_| () };
        for node in 0..3 {
            all.open(node).await;
        }
        all
    }

    async fn open(&mut self, node: usize) {
        let groups = Groups::open(&self.config(node), self.network.transport(PEERS[node].1)).await.expect("it opens");
        self.nodes[node] = Some(Node { groups, replicas: Default::default() });
    }

    async fn start_on(&self, node: usize, group: u64) -> Replica<Store> {
        self.node(node).groups.start(group, self.config(node)).await.expect("it starts")
    }

    async fn start_on_all(&self, group: u64) -> [Replica<Store>; 3] {
        [self.start_on(0, group).await, self.start_on(1, group).await, self.start_on(2, group).await]
    }

    async fn create_on(&self, node: usize, group: u64) -> Replica<Store> {
        self.node(node).groups.create(group, self.config(node)).await.expect("it starts")
    }

    async fn destroy_on(&self, node: usize, group: u64, cluster: [u8; 32]) {
        self.node(node).groups.destroy(group, cluster).await.expect("destroyed");
    }

    async fn list(&self, node: usize) -> Vec<u64> {
        self.node(node).groups.list().await.expect("readable")
    }
}

async fn name(replica: &Replica<Store>) -> Option<String> {
    read(replica, "name").await.expect("a leader")
}

fn id(replica: &Replica<Store>) -> [u8; 32] {
    replica.status().cluster.expect("founded")
}

/// Gives a node the time to get a cluster by mistake. A slow machine can only hide the mistake.
async fn cluster_after_a_while(replica: &Replica<Store>) -> Option<[u8; 32]> {
    tokio::time::sleep(Duration::from_millis(700)).await;
    replica.status().cluster
}

async fn until_it_votes(replica: &Replica<Store>) {
    let votes =
        || Some(replica.status()).filter(|now| now.configuration.is_voter(now.me) && !now.configuration.is_joint());
    eventually("a vote", votes).await;
}

/// The node that is down has the lowest id, so it would be the founder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_created_while_a_node_is_down_which_gets_its_vote_later() {
    let mut all = Nodes::without_groups().await;
    all.stop(0).await;
    let (three, two) = (all.create_on(2, 7).await, all.start_on(1, 7).await);
    write(&two, put("name", "new")).await.expect("two of three are there");
    assert_eq!(three.status().configuration.voters().len(), 3);

    all.open(0).await;
    let one = all.start_on(0, 7).await;
    until_it_votes(&one).await;
    expect_equal_states([&one, &two, &three]).await;
    all.stop(2).await;
    write(&one, put("name", "later")).await.expect("the late node is part of the quorum");
    all.open(2).await;
    assert_eq!(name(&all.create_on(2, 7).await).await.as_deref(), Some("later"), "it has the group already");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_is_created_while_a_node_is_down_has_collections() {
    let mut all = Nodes::without_groups().await;
    all.stop(0).await;
    let (_three, two) = (all.create_on(2, 7).await, all.start_on(1, 7).await);
    assert_eq!(ReplicatedStore::from(two).list("jobs").push_back("first").await, Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_is_created_during_an_upgrade_stays_at_the_level_of_the_absent_node() {
    let mut all = Nodes::without_groups().await;
    let mut older = all.config(0);
    limit_machine_level(&mut older, LEVEL_FLOOR);
    let first: Replica<Store> = all.node(0).groups.start(1, older.clone()).await.expect("it starts");
    let others = [all.start_on(1, 1).await, all.start_on(2, 1).await];
    let level = |replica: &Replica<Store>| replica.local(|store, _| store.level());
    eventually("the common level", || (level(&others[1]) == LEVEL_FLOOR).then_some(())).await;
    drop(first);
    all.stop(0).await;
    // The creator restarts, and creates the group before the other one has shown its members.
    all.stop(2).await;
    all.open(2).await;
    let _other = all.start_on(2, 1).await;

    let (three, _two) = (all.create_on(2, 7).await, all.start_on(1, 7).await);
    assert_eq!(ReplicatedStore::from(three.clone()).list("jobs").push_back("first").await, Ok(1));
    all.open(0).await;
    until_it_votes(&all.node(0).groups.start(7, older).await.expect("it starts")).await;
    assert_eq!(level(&three), LEVEL_FLOOR);
}

/// The creator and the node that never had the group are a majority without data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_creator_that_has_lost_its_disk_joins_the_group() {
    let mut all = Nodes::without_groups().await;
    let (three, two) = (all.create_on(2, 7).await, all.start_on(1, 7).await);
    write(&three, put("name", "kept")).await.expect("confirmed");
    all.node(2).groups.remove(7).await.expect("removed");
    drop(three);
    all.stop(2).await;
    all.open(2).await;

    let (_one, three) = (all.start_on(0, 7).await, all.create_on(2, 7).await);
    assert_eq!(eventually("a cluster", || three.status().cluster).await, id(&two));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destroyed_group_does_not_come_back_from_the_nodes_that_still_have_it() {
    let mut all = Nodes::without_groups().await;
    let old = all.start_on_all(7).await;
    write(&old[0], put("name", "old")).await.expect("confirmed");
    expect_equal_states(old.each_ref()).await;
    all.destroy_on(0, 7, id(&old[0])).await;
    all.stop(0).await;
    all.open(0).await;
    assert!(all.list(0).await.is_empty());

    // The others still have a quorum, and offer the old group whenever they connect.
    let one = all.start_on(0, 7).await;
    let is_greeted = || one.status().peers.iter().all(|peer| peer.client_address.is_some()).then_some(());
    eventually("both peers", is_greeted).await;
    write(&old[1], put("name", "still old")).await.expect("confirmed");
    all.destroy_on(1, 7, id(&old[0])).await;
    let two = all.create_on(1, 7).await;
    assert_eq!((name(&one).await, name(&two).await), (None, None));
    write(&one, put("name", "new")).await.expect("confirmed");

    let is_refused = |peer: &kv_repl::status::PeerStatus| {
        peer.id == NodeId::new(1) && peer.problem.as_ref().is_some_and(|problem| problem.is_other_cluster())
    };
    eventually("the refusal of the stale node", || old[2].status().peers.iter().any(is_refused).then_some(())).await;
    assert_eq!(all.list(2).await, [7]);
    all.destroy_on(2, 7, id(&old[0])).await;
    let three = all.start_on(2, 7).await;
    until_it_votes(&three).await;
    assert_eq!(name(&three).await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_back_to_its_backup_while_another_one_goes_on() {
    let mut all = Nodes::without_groups().await;
    let (old, other) = (all.start_on_all(10).await, all.start_on_all(9).await);
    let file = all.dir.path().join("backup");
    write(&old[0], put("name", "saved")).await.expect("confirmed");
    let info = old[1].backups().write_to(&file).await.expect("written");
    write(&old[0], put("name", "a mistake")).await.expect("confirmed");
    write(&other[0], put("name", "other")).await.expect("confirmed");

    let restore =
        async |all: &Nodes, node: usize| all.node(node).groups.restore::<Store>(10, PEERS[node].0, &file).await;
    assert!(restore(&all, 0).await.expect_err("it runs").to_string().contains("already running"));
    old[0].shutdown().await;
    assert!(matches!(restore(&all, 0).await, Err(RestoreError::NotEmpty { .. })));
    for node in 0..3 {
        all.destroy_on(node, 10, info.cluster).await;
    }
    for node in 1..3 {
        assert_eq!(restore(&all, node).await.expect("restored"), info);
    }
    all.stop(2).await;
    all.open(2).await;
    assert_eq!([all.list(0).await, all.list(2).await], [vec![9], vec![9, 10]]);
    let new = all.start_on_all(10).await;
    for replica in &new {
        replica.wait_ready(PATIENCE).await.expect("ready");
        assert_eq!(name(replica).await.as_deref(), Some("saved"));
    }
    expect_equal_states(new.each_ref()).await;
    assert_eq!(name(&other[1]).await.as_deref(), Some("other"));
}

/// What a crash leaves in `groups` after each step of `destroy`, before the log is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_removal_is_finished_and_spares_a_later_restore() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (home, file) = (dir.path().join("groups"), dir.path().join("backup"));
    let mut config = kv_repl::ReplicaConfig::new(1, dir.path(), [(1, "one")]);
    (config.log_segment_bytes, config.write_timeout, config.read_timeout) = (1 << 20, PATIENCE, PATIENCE);
    let open = async || Groups::open(&config, super::MemoryNetwork::new().transport("one")).await.expect("it opens");
    let groups = open().await;
    for group in 1..=5 {
        let replica: Replica<Store> = groups.start(group, config.clone()).await.expect("it starts");
        write(&replica, put("name", &group.to_string())).await.expect("confirmed");
        replica.checkpoint().await.expect("written");
        let cluster = replica.backups().write_to(&file).await.expect("written").cluster;
        let id: String = cluster.iter().map(|byte| format!("{byte:02x}")).collect();
        if group < 5 {
            fs::write(home.join(format!("{group}.destroyed-{id}")), b"").expect("writable");
        }
    }
    groups.shutdown().await;
    let removed = |group: u64| home.join(format!("{group}.removed"));
    (2..=4).for_each(|group| fs::rename(home.join(group.to_string()), removed(group)).expect("renamed"));
    fs::remove_dir_all(removed(3)).and_then(|()| fs::create_dir(removed(3))).expect("emptied");
    kv_repl::backups::restore_from::<Store>(&home.join("4"), 1, &file).expect("restored");

    let groups = open().await;
    assert_eq!(groups.list().await.expect("readable"), [4, 5]);
    assert!(!(2..=4).map(removed).any(|path| Path::exists(&path)));
    for group in 1..=5 {
        let replica = groups.start(group, config.clone()).await.expect("it starts");
        assert_eq!(name(&replica).await.as_deref(), (group >= 4).then_some("5"), "group {group}");
    }
    groups.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_group_bans_it_too_until_the_tombstone_is_deleted() {
    let mut all = Nodes::without_groups().await;
    let old = [all.create_on(1, 7).await, all.start_on(2, 7).await];
    write(&old[0], put("name", "old")).await.expect("confirmed");
    all.destroy_on(0, 7, id(&old[0])).await;
    assert_eq!(cluster_after_a_while(&all.start_on(0, 7).await).await, None);

    all.stop(0).await;
    let hex: String = id(&old[0]).iter().map(|byte| format!("{byte:02x}")).collect();
    fs::remove_file(all.home(0).join(format!("groups/7.destroyed-{hex}"))).expect("a tombstone");
    all.open(0).await;
    let one = all.start_on(0, 7).await;
    until_it_votes(&one).await;
    assert_eq!(name(&one).await.as_deref(), Some("old"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_destroy_spares_the_next_group_with_that_number() {
    let all = Nodes::without_groups().await;
    let old = all.start_on_all(7).await;
    write(&old[0], put("name", "old")).await.expect("confirmed");
    let (cluster, file) = (id(&old[0]), all.dir.path().join("backup"));
    old[0].backups().write_to(&file).await.expect("written");
    for node in 0..3 {
        all.destroy_on(node, 7, cluster).await;
    }
    let one = all.create_on(0, 7).await;
    all.destroy_on(0, 7, cluster).await;
    let _two = all.start_on(1, 7).await;
    write(&one, put("name", "new")).await.expect("it went on waiting");
    all.destroy_on(0, 7, cluster).await;
    assert_eq!(name(&one).await.as_deref(), Some("new"));

    all.node(2).groups.restore::<Store>(7, 3, &file).await.expect("restored");
    all.destroy_on(2, 7, cluster).await;
    assert_eq!(all.list(2).await, [7], "a group that does not run is spared too");

    let damaged = all.home(2).join("groups/8/log.given-up-1");
    fs::create_dir_all(&damaged).expect("writable");
    let error = all.node(2).groups.destroy(8, cluster).await.expect_err("whose data are they?");
    assert!(error.to_string().contains("cannot be read") && damaged.exists(), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_does_not_join_a_destroyed_cluster() {
    let all = Nodes::without_groups().await;
    let (source, file) = (all.start_on_all(9).await, all.dir.path().join("backup"));
    write(&source[0], put("name", "saved")).await.expect("confirmed");
    source[0].backups().write_to(&file).await.expect("written");
    all.node(0).groups.restore::<Store>(7, 1, &file).await.expect("restored");
    let cluster = kv_repl::recovery::plan::<Store>(&all.home(0).join("groups/7")).expect("readable").cluster;
    all.destroy_on(1, 7, cluster).await;
    all.node(1).groups.restore::<Store>(7, 2, &file).await.expect("restored");
    let new = all.start_on_all(7).await;
    assert_eq!(eventually("the cluster on the empty node", || new[2].status().cluster).await, cluster);
    assert_ne!(cluster_after_a_while(&new[1]).await, Some(cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_other_peers_is_no_part_of_the_majority_of_a_creator() {
    let all = Nodes::without_groups().await;
    let mut config = all.config(1);
    config.peers = kv_repl::ReplicaConfig::new(2, "", [PEERS[1], PEERS[2]]).peers;
    let _stranger: Replica<Store> = all.node(1).groups.start(7, config).await.expect("it starts");
    let three = all.create_on(2, 7).await;
    assert_eq!(cluster_after_a_while(&three).await, None);
    let _one = all.start_on(0, 7).await;
    write(&three, put("name", "new")).await.expect("two nodes agree on the peers");
}
