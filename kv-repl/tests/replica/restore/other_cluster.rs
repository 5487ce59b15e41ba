//! Nodes in the list of peers belong to another cluster.

use kv_repl::ReplicatedStore;
use kv_repl::health::Obstacle;
use kv_repl::status::PeerProblem;

use super::every_node::{ALL, Site, expect_refusal, stop};
use crate::{PATIENCE, eventually};

/// Makes the directory of a cluster that has only this node.
async fn found_alone(site: &Site, id: u64) {
    site.wipe(id);
    let elsewhere = kv_repl::transport::memory::MemoryNetwork::new().transport(&id.to_string());
    let node = ReplicatedStore::open(site.config(id, &[id]), elsewhere).await.expect("it starts");
    node.wait_ready(PATIENCE).await.expect("it serves");
    stop([node]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_that_list_each_other_serve_only_if_told_to() {
    let site = Site::new();
    found_alone(&site, 1).await;
    found_alone(&site, 2).await;
    let one = site.open(1).await;
    one.wait_ready(PATIENCE).await.expect("no other node runs");
    let two = site.open(2).await;
    assert!(two.put(b"owner", b"2").await.is_err(), "not even right after the start");
    expect_refusal(&two, Obstacle::OtherCluster).await;
    expect_refusal(&one, Obstacle::OtherCluster).await;

    stop([two]).await;
    let is_gone = || matches!(one.status().peers[0].problem, Some(PeerProblem::Unreachable { .. }));
    eventually("node 2 is gone", || is_gone().then_some(())).await;
    expect_refusal(&one, Obstacle::OtherCluster).await;

    let mut config = site.config(2, &ALL);
    config.ignores_other_clusters = true;
    let two = site.open_with(config).await;
    two.wait_ready(PATIENCE).await.expect("it was told to serve");
    stop([two]).await;

    site.wipe(2);
    let two = site.open(2).await;
    one.wait_ready(PATIENCE).await.expect("its peer is empty now");
    one.members().add(2, "2").await.expect("added");
    stop([one, two]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stray_node_does_not_stop_a_quorum() {
    let site = Site::new();
    let [one, two, three] = site.open_all().await;
    for node in [&one, &two, &three] {
        node.wait_ready(PATIENCE).await.expect("it serves");
    }
    stop([three]).await;
    found_alone(&site, 3).await;
    let stray = site.open(3).await;
    expect_refusal(&stray, Obstacle::OtherCluster).await;
    for node in [&one, &two] {
        let is_refused = || matches!(node.status().peers[1].problem, Some(PeerProblem::Refused { .. }));
        eventually("node 3 answers", || is_refused().then_some(())).await;
        node.wait_ready(PATIENCE).await.expect("two are a majority");
        node.put(b"key", b"value").await.expect("confirmed");
    }

    stop([two]).await;
    found_alone(&site, 2).await;
    let second_stray = site.open(2).await;
    eventually("node 1 names the reason", || (one.health().obstacle() == Some(Obstacle::OtherCluster)).then_some(()))
        .await;
    stop([one, stray, second_stray]).await;
}
