//! Nodes are added, removed and moved while the cluster goes on.

use std::collections::BTreeMap;

use kv_repl::health::Obstacle;
use kv_repl::members::MembershipError;
use kv_repl::transport::Transport;
use kv_repl::transport::memory::{Memory, MemoryNetwork, MemoryStream};
use kv_repl::types::NodeId;
use kv_repl::{Consistency, ReadError, Replica, ReplicaConfig, ReplicatedStore, Role};
use kv_store::Store;
use tempfile::TempDir;
use tokio::sync::watch;

use crate::{PATIENCE, eventually, keep_leader};

/// Nodes in one network, which a test starts one by one.
struct Nodes {
    dir: TempDir,
    network: MemoryNetwork,
    running: BTreeMap<u64, ReplicatedStore>,
    configure: fn(&mut ReplicaConfig),
}

fn address(id: u64) -> String {
    format!("node-{id}")
}

fn lists(node: &ReplicatedStore, id: u64) -> bool {
    node.status().peers.iter().any(|peer| peer.id.get() == id)
}

impl Nodes {
    /// Nodes 1 to `count` have founded a cluster.
    async fn of(count: u64) -> Nodes {
        Nodes::configured(count, |_| ()).await
    }

    async fn configured(count: u64, configure: fn(&mut ReplicaConfig)) -> Nodes {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut nodes = Nodes { dir, network: MemoryNetwork::new(), running: BTreeMap::new(), configure };
        for id in 1..=count {
            nodes.open(id, 1..=count).await;
        }
        nodes
    }

    /// Node 4 was down when it was removed, and no other node dials it any more.
    async fn after_removal_of_node_4() -> Nodes {
        let mut nodes = Nodes::of(4).await;
        eventually("node 4 is a member", || nodes.running[&4].status().leader).await;
        nodes.stop(4).await;
        nodes.remove(4).await;
        let is_forgotten = || nodes.running.values().all(|node| !lists(node, 4));
        eventually("all have applied the removal", || is_forgotten().then_some(())).await;
        nodes
    }

    fn config(&self, id: u64, peers: impl IntoIterator<Item = u64>) -> ReplicaConfig {
        let peers = peers.into_iter().map(|peer| (peer, address(peer)));
        let mut config = ReplicaConfig::new(id, self.dir.path().join(address(id)), peers);
        config.raft.fast_failover = false;
        config.log_segment_bytes = 1 << 20;
        (self.configure)(&mut config);
        config
    }

    async fn open(&mut self, id: u64, peers: impl IntoIterator<Item = u64>) {
        let node = ReplicatedStore::open(self.config(id, peers), self.network.transport(&address(id))).await;
        self.running.insert(id, node.expect("it starts"));
    }

    /// Starts a node that knows only one member of the cluster.
    async fn join(&mut self, id: u64, known: u64) {
        let joined = kv_repl::Replica::join(self.config(id, [id, known]), self.network.transport(&address(id))).await;
        self.running.insert(id, joined.expect("it starts").into());
    }

    async fn stop(&mut self, id: u64) {
        self.running.remove(&id).expect("it runs").shutdown().await;
    }

    async fn leader(&self) -> ReplicatedStore {
        let leads = |node: &&ReplicatedStore| node.status().role == Role::Leader;
        eventually("a leader", || self.running.values().find(leads).cloned()).await
    }

    /// Asks the leader, and asks again if it has changed.
    async fn add(&self, id: u64) {
        while let Err(error) = self.leader().await.members().add(id, &address(id)).await {
            assert!(matches!(error, MembershipError::TryAgain | MembershipError::NotLeader { .. }), "{error}");
        }
    }

    async fn remove(&self, id: u64) {
        while let Err(error) = self.leader().await.members().remove(id).await {
            assert!(matches!(error, MembershipError::TryAgain | MembershipError::NotLeader { .. }), "{error}");
        }
    }

    fn voters(&self, of: u64) -> Vec<u64> {
        self.running[&of].status().configuration.voters().iter().map(|voter| voter.id.get()).collect()
    }
}

/// In the end no founder is left. Each new node knew only one other node when it was started.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_outlives_all_its_founders() {
    let mut nodes = Nodes::of(3).await;
    for (old, new) in [(1, 4), (2, 5), (3, 6)] {
        nodes.leader().await.put(format!("before {new}").as_bytes(), b"value").await.expect("confirmed");
        nodes.join(new, old).await;
        nodes.add(new).await;
        nodes.remove(old).await;
        nodes.stop(old).await;
    }
    eventually("node 6 has the last change", || (nodes.voters(6) == [4, 5, 6]).then_some(())).await;
    // All start at once, with a list that names a removed node, and one that has never been a
    // member. The log has the right members.
    for id in [4, 5, 6] {
        nodes.stop(id).await;
    }
    for id in [4, 5, 6] {
        nodes.open(id, [id, id - 3, 9]).await;
    }
    for node in nodes.running.values() {
        for new in [4, 5, 6] {
            assert!(node.get(format!("before {new}").as_bytes()).await.expect("answered").is_some());
        }
        eventually("only the members are peers", || (node.status().peers.len() == 2).then_some(())).await;
    }
    assert_eq!(nodes.leader().await.increment(b"count", 1).await, Ok(1));
}

/// The node knows the addresses of the voters at the time when it left. The leader is not among
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_away_follows_a_leader_that_was_added_meanwhile() {
    let mut nodes = Nodes::configured(3, keep_leader).await;
    nodes.leader().await.put(b"key", b"before").await.expect("confirmed");
    nodes.stop(1).await;
    nodes.join(4, 2).await;
    nodes.add(4).await;
    while nodes.leader().await.status().me.id != NodeId::new(4) {
        // Node 4 may have to catch up first, or another node is elected in between.
        let _ = nodes.leader().await.members().transfer_leadership(NodeId::new(4)).await;
    }
    nodes.open(1, 1..=3).await;
    nodes.running[&4].put(b"key", b"after").await.expect("confirmed");
    let has_it = || nodes.running[&1].local(|store, _| store.get(b"key").is_some_and(|pair| pair.value == b"after"));
    eventually("it has what the new leader has", || has_it().then_some(())).await;
    assert_eq!(nodes.running[&4].status().role, Role::Leader, "it has led all the time");
}

/// The new node gets the founding record. It names a disk that the leader no longer has, and the
/// node must answer the leader all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_follows_a_founder_with_a_new_disk() {
    let mut nodes = Nodes::of(3).await;
    nodes.leader().await.put(b"key", b"value").await.expect("confirmed");
    nodes.stop(2).await;
    std::fs::remove_dir_all(nodes.dir.path().join(address(2))).expect("it was there");
    nodes.open(2, 1..=3).await;
    let me = nodes.running[&2].status().me;
    eventually("it votes again", || nodes.running[&1].status().configuration.is_voter(me).then_some(())).await;
    while nodes.leader().await.status().me != me {
        // Node 2 may have to catch up first, or another node is elected in between.
        let _ = nodes.leader().await.members().transfer_leadership(me.id).await;
    }
    nodes.join(4, 1).await;
    nodes.add(4).await;
    assert_eq!(nodes.running[&4].get(b"key").await.expect("answered").expect("present"), "value");
}

/// Its address has changed and its disk is gone. The call returns when the node at the new address
/// is a voter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_moves_to_another_machine() {
    let mut nodes = Nodes::of(3).await;
    nodes.leader().await.put(b"key", b"value").await.expect("confirmed");
    let id = (1..=3).find(|id| nodes.running[id].status().role != Role::Leader).expect("there are two");
    nodes.stop(id).await;
    std::fs::remove_dir_all(nodes.dir.path().join(address(id))).expect("it was there");
    let (elsewhere, known) = ("elsewhere", id % 3 + 1);
    let (asking, leader) = (nodes.leader().await, nodes.leader().await);
    let asked = tokio::spawn(async move { asking.members().add(id, elsewhere).await });
    let mut config = nodes.config(id, [known]);
    config.peers.push((NodeId::new(id), elsewhere.to_owned()));
    let moved = kv_repl::Replica::join(config, nodes.network.transport(elsewhere)).await.expect("it starts");
    assert_eq!(asked.await.expect("no panic"), Ok(()));
    assert!(leader.status().configuration.is_voter(moved.status().me), "the member with the new disk");
    nodes.running.insert(id, moved.into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_has_all_data_and_is_not_needed() {
    let mut nodes = Nodes::of(1).await;
    nodes.running[&1].put(b"key", b"value").await.expect("confirmed");
    // The learner is added before it runs.
    let (asking, id) = (nodes.running[&1].clone(), NodeId::new(2));
    let asked = tokio::spawn(async move { asking.members().add_learner(id, "node-2").await });
    nodes.join(2, 1).await;
    assert_eq!(asked.await.expect("no panic"), Ok(()));
    assert_eq!(nodes.running[&2].get(b"key").await.expect("answered").expect("present"), "value");
    assert_eq!(nodes.running[&2].increment(b"count", 1).await, Ok(1), "it writes through the leader");
    assert_eq!(nodes.voters(1), [1]);
    nodes.stop(2).await;
    assert_eq!(nodes.running[&1].increment(b"count", 1).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_are_refused_and_change_nothing() {
    let nodes = Nodes::of(3).await;
    let leader = nodes.leader().await;
    assert_eq!(leader.members().add(0, "node-0").await, Err(MembershipError::Invalid));
    assert_eq!(leader.members().add(9, &"x".repeat(2000)).await, Err(MembershipError::Invalid));
    assert_eq!(nodes.voters(1), [1, 2, 3]);
    let alone = Nodes::of(1).await;
    alone.leader().await;
    let id = NodeId::new(9);
    assert_eq!(alone.running[&1].members().remove(9).await, Err(MembershipError::NeverAMember { id }));
    assert_eq!(alone.running[&1].members().remove(1).await, Err(MembershipError::LastVoter { id: NodeId::new(1) }));
}

/// A member that is not a founder loses its disk. Then all nodes get other addresses while none of
/// them runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_recover_and_move_like_founders() {
    let mut nodes = Nodes::of(3).await;
    nodes.join(4, 1).await;
    nodes.add(4).await;
    nodes.leader().await.put(b"key", b"value").await.expect("confirmed");
    nodes.stop(4).await;
    std::fs::remove_dir_all(nodes.dir.path().join(address(4))).expect("it was there");
    nodes.open(4, [1, 4]).await;
    let is_back = || {
        let me = nodes.running[&4].status().me;
        nodes.running[&1].status().configuration.voter(me.id).is_some_and(|voter| voter == me).then_some(())
    };
    eventually("it votes again, with the new disk", is_back).await;

    for id in 1..=4 {
        nodes.stop(id).await;
    }
    let moved = |id: u64| format!("moved-{id}");
    for id in 1..=4 {
        let mut config = nodes.config(id, []);
        config.peers = (1..=4).map(|peer| (NodeId::new(peer), moved(peer))).collect();
        let node = ReplicatedStore::open(config, nodes.network.transport(&moved(id))).await;
        nodes.running.insert(id, node.expect("it starts"));
    }
    for node in nodes.running.values() {
        assert_eq!(node.get(b"key").await.expect("answered").expect("present"), "value");
    }
}

/// A node that never appears delays no other, and requests at the same time are all fulfilled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_members_do_not_wait_for_each_other() {
    let mut nodes = Nodes::of(3).await;
    let leader = nodes.leader().await;
    let (asking, never) = (leader.clone(), "nowhere");
    let waiting = tokio::spawn(async move { asking.members().add(4, never).await });
    nodes.join(5, 1).await;
    nodes.join(6, 2).await;
    let (five, six) = tokio::join!(nodes.add(5), nodes.add(6));
    let ((), ()) = (five, six);
    assert!(!waiting.is_finished(), "no node runs at that address");
    nodes.remove(4).await;
    assert_eq!(waiting.await.expect("no panic"), Err(MembershipError::Superseded), "a newer request replaces this one");
    eventually("node 1 has both changes", || (nodes.voters(1) == [1, 2, 3, 5, 6]).then_some(())).await;
}

/// The other nodes know its old address, and go on. It has its disk, so it is still the same
/// member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_new_address_is_found_by_its_greeting() {
    let mut nodes = Nodes::of(3).await;
    nodes.leader().await.put(b"key", b"before").await.expect("confirmed");
    let id = (1..=3).find(|id| nodes.running[id].status().role != Role::Leader).expect("there are two");
    for place in ["elsewhere", "still elsewhere", &address(id)] {
        nodes.stop(id).await;
        nodes.leader().await.put(b"key", place.as_bytes()).await.expect("two of three confirm");
        let mut config = nodes.config(id, (1..=3).filter(|other| *other != id));
        config.peers.push((NodeId::new(id), place.to_owned()));
        let node = ReplicatedStore::open(config, nodes.network.transport(place)).await.expect("it starts");
        nodes.running.insert(id, node);
        assert_eq!(nodes.running[&id].get(b"key").await.expect("answered").expect("present"), place);
        let others = nodes.running.iter().filter(|(other, _)| **other != id);
        for (_, other) in others {
            let dialed = || other.status().peers.into_iter().find(|peer| peer.id == NodeId::new(id) && peer.connected);
            let dialed = eventually("a connection to it", dialed).await;
            assert_eq!(dialed.peer_address, place, "the status has its new address");
        }
    }
}

/// Another node is started with the id of a running one: with an empty directory, and at another
/// address. This happens when a unit file is copied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_is_used_twice_stays_with_the_member() {
    let mut nodes = Nodes::of(3).await;
    let client_address = |nodes: &Nodes| {
        let seen =
            nodes.running[&1].status().peers.into_iter().find(|peer| peer.id == NodeId::new(2) && peer.connected);
        seen.and_then(|peer| peer.client_address)
    };
    for node in nodes.running.values() {
        node.wait_ready(PATIENCE).await.expect("it is ready");
    }
    let before = eventually("node 2 is there", || client_address(&nodes)).await;
    let mut config = nodes.config(2, 1..=3);
    config.dir = nodes.dir.path().join("second");
    config.client_address = "second".to_owned();
    let second = ReplicatedStore::open(config, nodes.network.transport("second")).await.expect("it starts");
    // It asks the others at once, and repeats it.
    for count in 1..=200 {
        assert_eq!(nodes.leader().await.increment(b"count", 1).await, Ok(count));
        assert_eq!(client_address(&nodes).as_ref(), Some(&before));
    }
    assert_eq!(second.status().cluster, None, "no node accepts it");
    assert!(nodes.leader().await.status().configuration.is_voter(nodes.running[&2].status().me));
    second.shutdown().await;

    // The real node loses its disk, and becomes a member again by itself.
    nodes.stop(2).await;
    std::fs::remove_dir_all(nodes.dir.path().join(address(2))).expect("it was there");
    nodes.open(2, 1..=3).await;
    let me = nodes.running[&2].status().me;
    eventually("it votes again", || nodes.running[&1].status().configuration.is_voter(me).then_some(())).await;
}

/// It was down, so its log still names it as a member. Its clients must not wait for a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_learns_of_it_and_refuses_at_once() {
    let nodes = Nodes::after_removal_of_node_4().await;
    let mut config = nodes.config(4, 1..=4);
    (config.write_timeout, config.read_timeout) = (PATIENCE * 10, PATIENCE * 10);
    let removed = Replica::<Store>::open(config, nodes.network.transport(&address(4))).await.expect("it starts");
    eventually("the notice", || (removed.health().obstacle() == Some(Obstacle::Removed)).then_some(())).await;
    let reading = tokio::time::timeout(PATIENCE, removed.barrier(Consistency::Linearizable));
    assert_eq!(reading.await.expect("it refuses at once"), Err(ReadError::NoLeader));
    let members = removed.status().configuration;
    assert_eq!(members.voters().iter().map(|voter| voter.id.get()).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(nodes.running.values().all(|node| !lists(node, 4)), "they have dialed it only to tell it");
    nodes.add(4).await;
    eventually("all list it again", || nodes.running.values().all(|node| lists(node, 4)).then_some(())).await;
    removed.shutdown().await;
}

/// Dials at once, but accepts connections only when it is open.
struct SlowToAccept {
    inner: Memory,
    is_open: watch::Receiver<bool>,
}

impl Transport for SlowToAccept {
    type Stream = MemoryStream;

    async fn connect(&self, address: &str) -> std::io::Result<MemoryStream> {
        self.inner.connect(address).await
    }

    async fn accept(&self) -> std::io::Result<MemoryStream> {
        self.is_open.clone().wait_for(|is_open| *is_open).await.map_err(std::io::Error::other)?;
        self.inner.accept().await
    }
}

/// Each entry about members makes a node drop its links to removed ones. Here that happens after
/// the removed node has connected, and before the others have connected back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_learns_of_it_although_members_change_while_it_connects() {
    let nodes = Nodes::after_removal_of_node_4().await;
    let (open, is_open) = watch::channel(false);
    let transport = SlowToAccept { inner: nodes.network.transport(&address(4)), is_open };
    let removed = Replica::<Store>::open(nodes.config(4, 1..=4), transport).await.expect("it starts");
    let has_greeted = || removed.status().peers.iter().all(|peer| peer.connected);
    eventually("it is connected to all", || has_greeted().then_some(())).await;
    nodes.add(1).await;
    for node in nodes.running.values() {
        while node.increment(b"after the request", 1).await.is_err() {}
    }
    open.send_replace(true);
    eventually("the notice", || (removed.health().obstacle() == Some(Obstacle::Removed)).then_some(())).await;
    removed.shutdown().await;
}
