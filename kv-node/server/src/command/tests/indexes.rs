//! The tables of the search indexes and the queue of searches, as operators and other clients see
//! them.

use std::sync::Arc;
use std::time::Duration;

use super::{Connected, node, until};
use crate::monitor::status::conditions;
use crate::node::Node;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

/// A node with an index and a document. Its indexer does not run yet.
async fn started(index_wait_time_max: Duration) -> (Arc<Node>, Connected) {
    let node = node(Arc::new(TestBackend::new()), NodeOptions { index_wait_time_max, ..NodeOptions::default() });
    let mut client = Connected::to(&node, 1);
    client.check("FT.CREATE i PREFIX 1 k: SCHEMA t TEXT", "+OK\r\n").await;
    client.check("HSET k:1 t word", ":1\r\n").await;
    (node, client)
}

#[tokio::test]
async fn readiness_waits_only_for_the_indexes_of_the_start() {
    let (node, mut client) = started(Duration::MAX).await;
    assert!(node.indexes.unreadiness().is_some());
    client.check("FT.SEARCH i word NOCONTENT", "*2\r\n:1\r\n$3\r\nk:1\r\n").await;

    let indexer = tokio::spawn(Arc::clone(&node.indexes).run());
    until(|| node.indexes.unreadiness().is_none()).await;
    let [index] = &node.indexes.statuses()[..] else { panic!("there is one index") };
    assert_eq!((&index.name[..], index.documents, index.is_building), ("i", 1, false));

    indexer.abort();
    client.check("FT.CREATE j SCHEMA t TEXT", "+OK\r\n").await;
    client.check("FT.ALTER i SCHEMA ADD t AS g TAG", "+OK\r\n").await;
    assert_eq!(node.indexes.unreadiness(), None);
    client.check("FT.SEARCH i @g:{word} NOCONTENT", "*2\r\n:1\r\n$3\r\nk:1\r\n").await;
}

#[tokio::test]
async fn the_wait_of_readiness_ends_with_its_time_or_its_indexes() {
    let (node, _client) = started(Duration::ZERO).await;
    assert_eq!(node.indexes.unreadiness(), None);

    let (node, _client) = started(Duration::from_millis(5)).await;
    until(|| node.indexes.unreadiness().is_none()).await;

    let (node, mut client) = started(Duration::MAX).await;
    assert!(node.indexes.unreadiness().is_some());
    client.check("FT.CREATE j SCHEMA t TEXT", "+OK\r\n").await;
    client.check("FT.DROPINDEX i", "+OK\r\n").await;
    assert_eq!(node.indexes.unreadiness(), None);
}

#[tokio::test]
async fn documents_outside_of_the_tables_raise_a_condition_while_there_is_a_memory_limit() {
    let (node, mut client) = started(Duration::ZERO).await;
    client.check("FT.ALTER i MEMORYFORMULA 1", "+OK\r\n").await;
    let words: String = (0..2000).map(|at| format!("w{at},")).collect();
    client.check(&format!("HSET k:2 t {words}"), ":1\r\n").await;
    tokio::spawn(Arc::clone(&node.indexes).run());
    let is_raised = || conditions::of(&node).iter().any(|condition| condition.name == "search_unindexed");
    let is_complete = || node.indexes.statuses().iter().any(|index| index.documents == 2);

    until(is_complete).await;
    assert!(!is_raised());
    client.check("CONFIG SET maxmemory 1gb", "+OK\r\n").await;
    until(is_raised).await;
    client.check("CONFIG SET maxmemory 0", "+OK\r\n").await;
    until(is_complete).await;
    assert!(!is_raised());

    client.check("CONFIG SET maxmemory 1gb", "+OK\r\n").await;
    until(is_raised).await;
    client.check("FT.ALTER i MEMORYFORMULA 2", "+OK\r\n").await;
    until(is_complete).await;
    assert!(!is_raised());
}

#[tokio::test]
async fn only_searches_wait_for_searches_and_no_longer_than_their_timeout() {
    let (node, mut client) = started(Duration::ZERO).await;
    client.check("JSON.SET cart $ [1,2]", "+OK\r\n").await;
    let mut turns = Vec::new();
    while let Some(turn) = node.buffers.admit_search(|| Duration::ZERO).await {
        turns.push(turn);
    }
    let mut patient = Connected::to(&node, 2);
    patient.send("FT.SEARCH i word LIMIT 0 0 TIMEOUT 0").await;

    client.check("JSON.GET cart $[?(@==2)]", "$3\r\n[2]\r\n").await;
    client.check("KEYS c*", "*1\r\n$4\r\ncart\r\n").await;
    for request in ["FT.SEARCH i word TIMEOUT 5", "FT.AGGREGATE i * TIMEOUT 5\r\nEXISTS cart"] {
        client.check(request, "-ERR Timeout limit was reached").await;
        client.skip_to("\r\n").await;
    }
    client.expect(":1\r\n").await;

    drop(turns);
    patient.expect("*1\r\n:1\r\n").await;
}
