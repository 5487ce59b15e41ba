//! A service waits until its node is ready, learns what is missing, and changes the members through
//! any node.

use std::time::Duration;

use kv_repl::health::Obstacle;
use kv_repl::members::MembershipError;
use kv_repl::status::PeerProblem;
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::NodeId;
use kv_repl::{Op, Outcome, ReplicaConfig, ReplicatedStore, Role};
use kv_store::ExpiryCondition;
use tempfile::TempDir;

use crate::{Cluster, PATIENCE, eventually, put, write};

/// A time in which nothing is expected to happen.
const MOMENT: Duration = Duration::from_millis(50);

struct Place {
    dir: TempDir,
    network: MemoryNetwork,
}

fn address(id: u64) -> String {
    format!("node-{id}")
}

impl Place {
    fn new() -> Place {
        Place { dir: tempfile::tempdir().expect("temporary directory"), network: MemoryNetwork::new() }
    }

    fn config(&self, id: u64, peers: &[u64]) -> ReplicaConfig {
        let peers = peers.iter().map(|peer| (*peer, address(*peer)));
        let mut config = ReplicaConfig::new(id, self.dir.path().join(address(id)), peers);
        config.raft.fast_failover = false;
        config.log_segment_bytes = 1 << 20;
        config
    }

    async fn open(&self, id: u64, peers: &[u64]) -> ReplicatedStore {
        let transport = self.network.transport(&address(id));
        ReplicatedStore::open(self.config(id, peers), transport).await.expect("it starts")
    }

    async fn join(&self, id: u64, known: u64) -> ReplicatedStore {
        let transport = self.network.transport(&address(id));
        ReplicatedStore::join(self.config(id, &[id, known]), transport).await.expect("it starts")
    }
}

fn ids(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().map(|id| NodeId::new(*id)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_says_which_founders_are_missing_and_whose_list_differs() {
    let place = Place::new();
    let one = place.open(1, &[1, 2, 3]).await;
    let two = place.open(2, &[1, 2, 3]).await;
    let three = place.open(3, &[1, 3]).await;
    let lists = PeerProblem::OtherPeers { here: ids(&[1, 2, 3]), there: ids(&[1, 3]) };
    eventually("node 1 sees node 2, and the list of node 3", || {
        let missing = one.status().not_ready().expect("it has no cluster").missing;
        matches!(&missing[..], [only] if only.id == NodeId::new(3) && only.problem == Some(lists.clone())).then_some(())
    })
    .await;
    let refused = one.wait_ready(MOMENT).await.expect_err("node 3 is missing");
    assert_eq!((refused.obstacle, refused.missing.len()), (Obstacle::NotFounded, 1));
    let text = refused.to_string();
    assert!(text.contains("node 3 at node-3 (it was started with peers 1, 3, but this node with 1, 2, 3"), "{text}");

    three.shutdown().await;
    let gone = || one.status().not_ready()?.missing.first()?.problem.clone();
    let is_unreachable = |problem: &PeerProblem| matches!(problem, PeerProblem::Unreachable { .. });
    eventually("node 3 is not reachable", || gone().filter(is_unreachable)).await;
    let three = place.open(3, &[1, 2, 3]).await;
    for node in [&one, &two, &three] {
        node.wait_ready(PATIENCE).await.expect("all are there");
        node.put(b"key", b"value").await.expect("confirmed");
        assert!(node.status().peers.iter().all(|peer| !peer.connected || peer.problem.is_none()));
    }
    one.shutdown().await;
    assert_eq!(one.wait_ready(PATIENCE).await.expect_err("it has stopped").obstacle, Obstacle::Stopped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_is_ready_when_it_knows_all_ops() {
    let place = Place::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(place.open(id, &[1, 2, 3]).await);
    }
    let expire = Op::ExpireIn { key: b"key", after_ms: 1, condition: ExpiryCondition::Always, want_value: false };
    for node in &nodes {
        node.wait_ready(PATIENCE).await.expect("all are there");
        assert_eq!(node.local(|store, _| store.level()), kv_store::Store::LEVEL_MAX);
        assert_eq!(node.apply(&expire).await, Ok(Outcome::NotDone), "the key is absent");
    }

    // It is ready at the floor if the level is raised on request.
    let mut config = place.config(4, &[4]);
    config.raises_level = false;
    let held = ReplicatedStore::open(config, place.network.transport(&address(4))).await.expect("it starts");
    held.wait_ready(PATIENCE).await.expect("it leads");
    assert_eq!(held.local(|store, _| store.level()), kv_store::unstable::LEVEL_FLOOR);
    assert_eq!(held.apply(&expire).await, Ok(Outcome::NotDone));
    held.members().raise_level().await.expect("the only member knows it");
    assert_eq!(held.local(|store, _| store.level()), kv_store::Store::LEVEL_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_op_waits_for_the_level_of_a_new_cluster() {
    for members in [&[1][..], &[1, 2, 3]] {
        let place = Place::new();
        let mut nodes = Vec::new();
        for id in members {
            nodes.push(place.open(*id, members).await);
        }
        let push = kv_store::values::list::ListOp::Push {
            end: kv_store::values::End::Back,
            values: vec![b"job"],
            if_present: false,
        };
        assert_eq!(nodes[0].apply(&push.on(b"jobs")).await, Ok(Outcome::Length(1)), "{members:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_added_and_removed_through_a_follower() {
    let place = Place::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(place.open(id, &[1, 2, 3]).await);
    }
    for node in &nodes {
        node.wait_ready(PATIENCE).await.expect("all are there");
    }
    let follower = |nodes: &[ReplicatedStore]| {
        let follows = |node: &&ReplicatedStore| node.summary().role == Role::Follower;
        nodes.iter().find(follows).cloned()
    };
    let asked = eventually("a follower", || follower(&nodes)).await;
    let four = place.join(4, 1).await;
    assert_eq!(asked.members().add(4, &address(4)).await, Ok(()));
    four.wait_ready(PATIENCE).await.expect("it is a member");
    assert_eq!(asked.members().add_learner(4, &address(4)).await, Ok(()));
    assert!(asked.status().configuration.learner(NodeId::new(4)).is_some());
    let never = asked.members().remove(9).await;
    assert_eq!(never, Err(MembershipError::NeverAMember { id: NodeId::new(9) }), "the leader refuses, and says why");

    // It removes itself, and the others tell it.
    let leaving = eventually("a follower", || follower(&nodes)).await;
    let me = leaving.status().me.id;
    assert_eq!(leaving.members().remove(me).await, Ok(()));
    assert_eq!(leaving.wait_ready(PATIENCE).await.expect_err("it was removed").obstacle, Obstacle::Removed);
    let rest = nodes.iter().find(|node| node.status().me.id != me).expect("there are two");
    eventually("the others go on without it", || rest.status().configuration.voter(me).is_none().then_some(())).await;
    rest.put(b"key", b"value").await.expect("confirmed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_knows_how_far_each_follower_is_behind() {
    let cluster = Cluster::start_all(64 << 20, crate::PATIENCE, crate::keep_leader).await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let behind = |of: usize| {
        let peers = cluster.node(leader).status().peers;
        peers.iter().find(|peer| peer.id == cluster.peers[of].0).and_then(|peer| peer.entries_behind)
    };
    eventually("all are up to date", || (behind(away) == Some(0)).then_some(())).await;
    assert!(
        cluster.node(away).status().peers.iter().all(|peer| peer.entries_behind.is_none()),
        "only the leader knows"
    );
    cluster.cut(away);
    for number in 0..20 {
        write(cluster.node(leader), put("key", &number.to_string())).await.expect("two of three confirm");
    }
    assert!(behind(away).expect("it is a member") >= 20);
    cluster.heal(away);
    eventually("it has caught up", || {
        let leads = cluster.node(leader).summary().role == Role::Leader;
        (!leads || behind(away) == Some(0)).then_some(())
    })
    .await;
}
