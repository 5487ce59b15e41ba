//! A majority of the disks is lost, and a new cluster begins with one of the others.

use std::fs;

use kv_repl::recovery::{RecoverError, RecoverOptions, Recovered};
use kv_repl::types::{EntryId, Index};
use kv_repl::{NodeId, Replica, ReplicaConfig};
use kv_store::Store;

use crate::{Cluster, expect_equal_states, put, read, write};

impl Cluster {
    async fn recover(&self, node: usize) -> Result<Recovered, RecoverError> {
        self.recover_with(node, Vec::new()).await
    }

    async fn recover_with(&self, node: usize, peers: Vec<(NodeId, String)>) -> Result<Recovered, RecoverError> {
        let (_, address) = &self.peers[node];
        let mut options = RecoverOptions::new(self.dir.path().join(address));
        options.peers = peers;
        kv_repl::recovery::recover::<Store>(options, self.network.transport(address)).await
    }

    fn last(&self, node: usize) -> EntryId {
        let plan = kv_repl::recovery::plan::<Store>(&self.dir.path().join(&self.peers[node].1)).expect("readable");
        assert!(plan.committed < plan.last.index, "no node stores what it has committed last");
        plan.last
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_directory_becomes_a_cluster_that_others_join() {
    let mut cluster = Cluster::start(u64::MAX).await;
    write(cluster.node(0), put("early", "confirmed")).await.expect("confirmed");
    cluster.stop(2).await;
    write(cluster.node(0), put("late", "confirmed")).await.expect("confirmed");
    cluster.stop(1).await;
    cluster.stop(0).await;
    let newest = if cluster.last(0) > cluster.last(1) { 0 } else { 1 };
    assert!(cluster.last(newest) > cluster.last(2), "it has missed a write");

    for lost in (0..3).filter(|node| *node != newest) {
        fs::remove_dir_all(cluster.dir.path().join(&cluster.peers[lost].1)).expect("removed");
    }
    let last = cluster.last(newest);
    let recovered = cluster.recover(newest).await.expect("recovered");
    assert_eq!((recovered.id, recovered.last.index), (cluster.peers[newest].0, last.index));

    let (id, address) = cluster.peers[newest].clone();
    let config = ReplicaConfig::new(id, cluster.dir.path().join(&address), [(id, address.clone())]);
    let first = Replica::<Store>::open(config, cluster.network.transport(&address)).await.expect("it starts");
    assert_eq!(read(&first, "late").await, Ok(Some("confirmed".to_owned())));
    assert!(first.status().term > last.term);
    let unused = first.status().base;
    assert!(
        unused > last.index.plus(1_000_000),
        "lost nodes may have had more entries, and clients seen them: {unused}"
    );
    let config = ReplicaConfig::new(9, cluster.dir.path().join("new"), [(id, address), (9.into(), "new".to_owned())]);
    let second = Replica::<Store>::join(config, cluster.network.transport("new")).await.expect("it starts");
    first.members().add(9, "new").await.expect("added");
    assert_eq!(read(&second, "early").await, Ok(Some("confirmed".to_owned())));
    expect_equal_states([&first, &second]).await;
    second.shutdown().await;
    first.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_can_go_on_is_not_replaced() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let ids = |ids: &[u64]| ids.iter().map(|id| NodeId::new(*id)).collect::<Vec<_>>();
    cluster.stop(0).await;
    let refused = cluster.recover(0).await.expect_err("a majority runs");
    assert!(matches!(refused, RecoverError::MajorityRuns { nodes } if nodes == ids(&[2, 3])));
    cluster.stop(1).await;
    let refused = cluster.recover(0).await.expect_err("two of three are well");
    assert!(matches!(refused, RecoverError::MajorityRuns { nodes } if nodes == ids(&[3])));
    cluster.stop(2).await;

    // An earlier version did not store the addresses.
    let home = cluster.dir.path().join(&cluster.peers[0].1);
    fs::remove_file(home.join("peers")).expect("removed");
    let refused = cluster.recover(0).await.expect_err("nothing is known of the others");
    assert!(matches!(refused, RecoverError::UnknownAddress { nodes } if nodes == ids(&[2, 3])));
    let before = cluster.last(0);

    // Nodes with empty disks have nothing to go on with.
    for lost in [1, 2] {
        fs::remove_dir_all(cluster.dir.path().join(&cluster.peers[lost].1)).expect("removed");
        cluster.run(lost).await.expect("it starts");
    }
    let recovered = cluster.recover_with(0, cluster.peers.clone()).await.expect("recovered");
    assert_eq!(recovered.last.index, before.index);
    assert!(recovered.last.index > Index::ZERO);
}
