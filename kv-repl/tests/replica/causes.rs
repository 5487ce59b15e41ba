//! A call that cannot succeed ends, and says why.

use std::time::Duration;

use kv_repl::health::Obstacle;
use kv_repl::members::{LevelError, MembershipError, TransferError};
use kv_repl::raft::TransferRefused;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::NodeId;
use kv_repl::{Replica, ReplicaConfig, ReplicatedStore, Role, WriteError};
use kv_store::Store;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::disks::segments;
use crate::log::{Disk, DiskSwitch, FaultyLog};
use crate::{Cluster, NEVER, PATIENCE, eventually, keep_leader, put, read};

fn config(dir: &TempDir, name: &str, id: u64, peers: &[u64]) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(id, dir.path().join(name), peers.iter().map(|id| (*id, id.to_string())));
    config.log_segment_bytes = 1 << 20;
    config
}

async fn alone(dir: &TempDir, network: &MemoryNetwork, id: u64) -> ReplicatedStore {
    let address = id.to_string();
    let node = ReplicatedStore::open(config(dir, &address, id, &[id]), network.transport(&address)).await;
    let node = node.expect("it starts");
    node.wait_ready(PATIENCE).await.expect("ready");
    node
}

/// The result of a call, with a clock that skips all waiting from the moment that `has_begun`.
async fn fast_forward<T>(call: impl Future<Output = T>, has_begun: impl Fn() -> bool) -> T {
    let skipping = async {
        eventually("the call has begun", || has_begun().then_some(())).await;
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(120)).await;
    };
    tokio::select! {
        result = call => {
            tokio::time::resume();
            result
        }
        () = skipping => panic!("the call goes on waiting"),
    }
}

#[tokio::test]
async fn adding_a_node_of_another_cluster_fails_until_it_joins() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let (first, stranger) = tokio::join!(alone(&dir, &network, 1), alone(&dir, &network, 2));
    let added = timeout(PATIENCE, first.members().add(2, "2")).await;
    assert_eq!(added, Ok(Err(MembershipError::OtherCluster { id: NodeId::new(2) })));

    // The status still has the refusal when the next call begins.
    stranger.shutdown().await;
    let joined = ReplicatedStore::join(config(&dir, "empty", 2, &[1, 2]), network.transport("2")).await;
    let _joined = joined.expect("it starts");
    assert_eq!(first.members().add(2, "2").await, Ok(()));
}

#[tokio::test]
async fn adding_a_node_that_never_starts_fails() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = alone(&dir, &MemoryNetwork::new(), 1).await;
    let added = fast_forward(node.members().add(2, "nowhere"), || !node.status().peers.is_empty()).await;
    assert_eq!(added, Err(MembershipError::NotConnected { id: NodeId::new(2) }));
}

#[tokio::test]
async fn a_removal_that_would_leave_no_quorum_fails() {
    let mut cluster = Cluster::start_all(u64::MAX, PATIENCE, keep_leader).await;
    cluster.node(0).wait_ready(PATIENCE).await.expect("ready");
    cluster.stop(2).await;
    let leader = cluster.node(0);
    leader.write(put("key", "")).await.expect("confirmed");
    eventually("node 3 is gone", || leader.status().peers.iter().position(|peer| !peer.connected)).await;

    let before = leader.summary().applied;
    let removed = fast_forward(leader.members().remove(2), || leader.summary().applied > before).await;
    assert_eq!(removed, Err(MembershipError::NoQuorum { id: NodeId::new(2) }));
}

/// A node whose disk obeys the switch. It has the address of its id.
async fn on_faulty_disk(mut config: ReplicaConfig, network: &MemoryNetwork) -> (Replica<Store>, DiskSwitch) {
    config.uses_fast_hash = false;
    config.compare_interval = NEVER;
    std::fs::create_dir_all(&config.dir).expect("created");
    let (inner, _) = kv_wal::Log::open(&config.dir.join("log"), segments()).expect("it opens");
    let disk = DiskSwitch::default();
    let transport = network.transport(&config.id.to_string());
    let node = Replica::start(config, FaultyLog { inner, disk: disk.clone() }, transport).await;
    (node.expect("it starts"), disk)
}

/// Node 1 leads, learner 2 has a full disk, and learner 3 is well. Node `asking` is to make node 2
/// a voter.
async fn promote_learner_with_full_disk(asking: usize) -> Result<(), MembershipError> {
    let dir = tempfile::tempdir().expect("temporary directory");
    let network = MemoryNetwork::new();
    let mut first = config(&dir, "1", 1, &[1]);
    first.raft.heartbeat_interval = Duration::from_millis(20);
    first.raft.election_timeout_min = Duration::from_millis(100);
    first.raft.election_timeout_max = Duration::from_millis(200);
    let round_max = first.raft.election_timeout_max;
    let (leader, _) = on_faulty_disk(first, &network).await;
    leader.wait_ready(PATIENCE).await.expect("ready");
    let mut second = config(&dir, "2", 2, &[1, 2]);
    keep_leader(&mut second);
    let (learner, disk) = on_faulty_disk(second, &network).await;
    leader.members().add_learner(2, "2").await.expect("added");
    learner.wait_ready(PATIENCE).await.expect("ready");
    let mut third = config(&dir, "3", 3, &[1, 2, 3]);
    keep_leader(&mut third);
    let (follower, _) = on_faulty_disk(third, &network).await;
    leader.members().add_learner(3, "3").await.expect("added");
    let reaches_all = || follower.status().peers.iter().filter(|peer| peer.connected).count() == 2;
    eventually("it reaches both nodes", || reaches_all().then_some(())).await;

    disk.set(Disk::Full);
    leader.write(put("key", "")).await.expect("confirmed");
    eventually("it no longer counts as caught up", || {
        let is_full = learner.health().obstacle() == Some(Obstacle::DiskFull);
        leader.status().peers[0].stalled_for.filter(|stalled| is_full && *stalled > 2 * round_max)
    })
    .await;

    let before = leader.summary().applied;
    let has_begun = || follower.summary().applied > before;
    fast_forward([&leader, &learner, &follower][asking - 1].members().add(2, "2"), has_begun).await
}

#[tokio::test]
async fn the_leader_reports_a_new_voter_that_has_stopped_catching_up() {
    assert_eq!(promote_learner_with_full_disk(1).await, Err(MembershipError::Stalled { id: NodeId::new(2) }));
}

#[tokio::test]
async fn a_follower_reports_a_new_voter_that_has_stopped_catching_up() {
    assert_eq!(promote_learner_with_full_disk(3).await, Err(MembershipError::Stalled { id: NodeId::new(2) }));
}

#[tokio::test]
async fn a_node_with_a_full_disk_reports_that_it_cannot_follow_a_change() {
    assert_eq!(promote_learner_with_full_disk(2).await, Err(MembershipError::Unavailable(Obstacle::DiskFull)));
}

#[tokio::test]
async fn raising_the_level_on_a_full_disk_fails() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut config = config(&dir, "1", 1, &[1]);
    config.raises_level = false;
    let (node, disk) = on_faulty_disk(config, &MemoryNetwork::new()).await;
    node.wait_ready(PATIENCE).await.expect("ready");
    node.write(put("key", "")).await.expect("confirmed");

    disk.set(Disk::Full);
    let raised = fast_forward(node.members().raise_level(), || node.health().obstacle() == Some(Obstacle::DiskFull));
    assert_eq!(raised.await, Err(LevelError::Unavailable(Obstacle::DiskFull)));
}

/// Waits until the node knows that it was removed.
async fn learn_removal(node: &Replica<Store>) {
    eventually("the notice", || (node.health().obstacle() == Some(Obstacle::Removed)).then_some(())).await;
}

#[tokio::test]
async fn a_removed_follower_forwards_no_write() {
    let cluster = Cluster::start_all(u64::MAX, NEVER, keep_leader).await;
    let follower = cluster.node(2);
    follower.write(put("key", "before")).await.expect("confirmed");
    cluster.node(0).members().remove(3).await.expect("removed");
    learn_removal(follower).await;

    assert_eq!(timeout(PATIENCE, follower.write(put("key", "after"))).await, Ok(Err(WriteError::NoLeader)));
    assert_eq!(read(cluster.node(0), "key").await, Ok(Some("before".into())));

    cluster.node(0).members().add(3, "node-3").await.expect("added");
    eventually("it serves", || follower.health().obstacle().is_none().then_some(())).await;
    follower.write(put("key", "again")).await.expect("confirmed");
}

#[tokio::test]
async fn the_requests_of_a_follower_end_when_it_learns_of_its_removal() {
    let cluster = Cluster::start_all(u64::MAX, NEVER, keep_leader).await;
    let follower = cluster.node(2);
    follower.write(put("key", "before")).await.expect("confirmed");
    cluster.cut(2);

    let forwarded = follower.stats().commands_forwarded;
    let removing = async {
        eventually("it is forwarded", || (follower.stats().commands_forwarded > forwarded).then_some(())).await;
        cluster.node(0).members().remove(3).await.expect("removed");
        eventually("it is forgotten", || (cluster.node(0).status().peers.len() == 1).then_some(())).await;
        cluster.heal(2);
    };
    let requests = async { tokio::join!(follower.write(put("key", "after")), read(follower, "key"), removing) };
    let (written, seen, ()) = timeout(PATIENCE, requests).await.expect("they end");
    assert_eq!(written, Err(WriteError::Unknown));
    assert!(seen.is_err());

    // The write has left no gap in the node's session.
    cluster.node(0).members().add(3, "node-3").await.expect("added");
    eventually("it serves", || follower.health().obstacle().is_none().then_some(())).await;
    timeout(PATIENCE, follower.write(put("key", "again"))).await.expect("it ends").expect("confirmed");
}

#[tokio::test]
async fn a_follower_has_the_leader_transfer_its_leadership_or_learns_why_not() {
    let mut cluster = Cluster::start_all(u64::MAX, PATIENCE, keep_leader).await;
    cluster.expect_equal_states().await;
    for (asking, to) in [(1, 1), (0, 2), (1, 0)] {
        let id = cluster.peers[to].0;
        cluster.node(asking).wait_ready(PATIENCE).await.expect("ready");
        assert_eq!(cluster.node(asking).members().transfer_leadership(id).await, Ok(()));
        assert_eq!(cluster.node(asking).summary().leader, Some(id));
        assert_eq!(cluster.leader().await, to);
    }

    let to = NodeId::new(9);
    let refused = cluster.node(1).members().transfer_leadership(to).await;
    assert_eq!(refused, Err(TransferRefused::NotAnotherVoter { to }.into()));

    cluster.stop(2).await;
    eventually("node 3 is gone", || cluster.node(0).status().peers.iter().position(|peer| !peer.connected)).await;
    let to = NodeId::new(3);
    let refused = cluster.node(1).members().transfer_leadership(to).await;
    assert_eq!(refused, Err(TransferRefused::NotConnected { to }.into()));

    let refused = cluster.node(1).members().transfer_to_successor().await;
    assert!(matches!(refused, Err(TransferError::Refused(TransferRefused::NotLeader { .. }))), "{refused:?}");
    assert_eq!(cluster.node(0).summary().role, Role::Leader);
}
