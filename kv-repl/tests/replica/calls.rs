//! Calls from one node's program to another's.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use kv_repl::Replica;
use kv_repl::calls::CALL_BYTES_MAX;
use kv_repl::calls::CallError;
use kv_repl::types::NodeId;
use kv_repl::unstable::ReplicaExt;
use kv_store::Store;
use tokio::sync::Notify;

use crate::{Cluster, PATIENCE, eventually};

/// Answers with the caller's id and the request.
fn echo(node: &Replica<Store>) {
    node.calls()
        .serve(|from, request| Box::pin(async move { [format!("{from}: ").as_bytes(), &request].concat().into() }));
}

/// A cluster in which every node knows that the feature level has calls. Each node echoes them.
async fn cluster(write_timeout: Duration) -> Cluster {
    let cluster = Cluster::start_with(64 << 20, write_timeout).await;
    for node in 0..3 {
        let level = || cluster.node(node).status().configuration.levels().replication;
        eventually("the newest feature level", || (level() >= 2).then_some(())).await;
    }
    (0..3).for_each(|node| echo(cluster.node(node)));
    cluster
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_can_call_every_other_and_itself() {
    let cluster = cluster(PATIENCE).await;
    for from in 0..3 {
        let node = cluster.node(from);
        let calls = (0..300).map(|number| node.calls().send(id(number % 3), format!("call {number}").into()));
        for (number, answer) in join_all(calls).await.into_iter().enumerate() {
            assert_eq!(answer, Ok(Bytes::from(format!("{}: call {number}", id(from)))));
        }
    }
}

/// That heartbeats overtake them is tested on a single connection, without a clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "handles many megabytes"]
async fn the_longest_requests_and_answers_cross_in_both_directions() {
    let cluster = cluster(PATIENCE).await;
    (0..3).for_each(|node| cluster.node(node).calls().serve(|_, request| Box::pin(async { request })));
    let longest = Bytes::from(vec![7; CALL_BYTES_MAX]);

    let call =
        |number: usize| cluster.node(number % 3).calls().send(id((number + 1 + number / 3) % 3), longest.clone());
    for answer in join_all((0..6).map(call)).await {
        assert!(answer.expect("answered") == longest);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_says_whether_the_request_may_have_arrived() {
    let mut cluster = cluster(Duration::from_secs(2)).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let (counted, never) = (calls.clone(), Arc::new(Notify::new()));
    cluster.node(1).calls().serve(move |_, _| {
        let (counted, never) = (counted.clone(), never.clone());
        Box::pin(async move {
            counted.fetch_add(1, Ordering::Relaxed);
            never.notified().await;
            Bytes::new()
        })
    });
    let node = cluster.node(0).clone();
    assert_eq!(node.calls().send(id(1), "slow".into()).await, Err(CallError::NoAnswer));
    assert_eq!(node.calls().send(id(8), "?".into()).await, Err(CallError::NotConnected { to: id(8) }));
    let too_long = vec![0; CALL_BYTES_MAX + 1];
    assert_eq!(node.calls().send(id(1), too_long.clone().into()).await, Err(CallError::TooLarge));
    cluster.node(2).calls().serve(move |_, _| {
        let answer = too_long.clone().into();
        Box::pin(async { answer })
    });
    assert_eq!(node.calls().send(id(2), "much".into()).await, Err(CallError::NoAnswer));
    assert_eq!(calls.load(Ordering::Relaxed), 1);

    let lost = tokio::spawn({
        let node = node.clone();
        async move { node.calls().send(id(1), "lost".into()).await }
    });
    eventually("the call to arrive", || (calls.load(Ordering::Relaxed) == 2).then_some(())).await;
    cluster.stop(1).await;
    assert_eq!(lost.await.expect("no panic"), Err(CallError::Lost));
    let refused = eventually("the end of the connection", || {
        node.status().peers.iter().any(|peer| peer.id == id(1) && !peer.connected).then_some(())
    });
    refused.await;
    assert_eq!(node.calls().send(id(1), "?".into()).await, Err(CallError::NotConnected { to: id(1) }));

    cluster.run(1).await.expect("it starts");
    let can_answer = || cluster.node(1).status().peers.iter().any(|peer| peer.id == id(0) && peer.connected);
    eventually("a connection for the answer", || can_answer().then_some(())).await;
    let answer = loop {
        match node.calls().send(id(1), "new".into()).await {
            Err(CallError::NotConnected { .. }) => tokio::time::sleep(Duration::from_millis(5)).await,
            answer => break answer,
        }
    };
    assert_eq!(answer, Err(CallError::NotServed), "the new process has set no function");
    cluster.stop(0).await;
    assert_eq!(node.calls().send(id(1), "?".into()).await, Err(CallError::Stopped));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_the_function_stops_its_node() {
    let cluster = cluster(PATIENCE).await;
    cluster.node(1).calls().serve(|_, _| Box::pin(async { panic!("a planted mistake") }));
    assert_eq!(cluster.node(0).calls().send(id(1), "?".into()).await, Err(CallError::Lost));
    let reason = cluster.node(1).stopped().await.expect("it has failed");
    assert!(reason.contains("a planted mistake"), "{reason}");
}

#[tokio::test]
async fn the_longest_prefix_gets_a_call() {
    let cluster = crate::Cluster::start_with(64 << 20, crate::PATIENCE).await;
    let node = cluster.node(0);
    node.wait_ready(crate::PATIENCE).await.expect("ready");
    node.calls().serve(|_, _| Box::pin(async { "program".into() }));
    node.serve_calls_with_prefix(b"ab", |_, _| Box::pin(async { "long".into() }));
    node.serve_calls_with_prefix(b"a", |_, _| Box::pin(async { "short".into() }));
    for (request, expected) in [("", "program"), ("b", "program"), ("ac", "short"), ("abc", "long")] {
        assert_eq!(node.calls().send(node.status().me.id, request.into()).await.expect("answered"), expected);
    }
    assert!(node.calls().send(node.status().me.id, "\0kv-node".into()).await.is_err());
}
