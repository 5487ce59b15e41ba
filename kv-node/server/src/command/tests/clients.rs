//! `CLIENT`, with several connections to one node, and the order of blocked clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::FutureExt;
use kv_store::{Index, Kind, Space};
use tokio::time::Instant;

use super::{Connected, check, node, talk, until, until_blocked};
use crate::blocking::waiters::{QueuePosition, Wanted};
use crate::node::Node;
use crate::node::options::NodeOptions;
use crate::replication::backend::testing::TestBackend;

fn new_node() -> Arc<Node> {
    node(Arc::new(TestBackend::new()), NodeOptions::default())
}

#[test]
fn a_connection_is_described() {
    let info = talk("HELLO 3 SETNAME me\r\nCLIENT SETINFO lib-name lib\r\nCLIENT INFO\r\n");
    let fields: Vec<&str> = info.rsplit_once("txt:").expect("a verbatim string").1.split_whitespace().collect();
    for field in ["id=42", "name=me", "age=0", "flags=N", "multi=-1", "cmd=client|info", "resp=3", "lib-name=lib"] {
        assert!(fields.contains(&field), "{field} in {info}");
    }
    check(&["MULTI", "CLIENT ID", "EXEC"], "+OK\r\n+QUEUED\r\n*1\r\n:42\r\n");
}

#[test]
fn refused_requests() {
    check(&["CLIENT LIST ID x", "CLIENT LIST x"], "-ERR Invalid client ID\r\n-ERR syntax error\r\n");
    check(&["CLIENT LIST TYPE x"], "-ERR Unknown client type 'x'\r\n");
    check(&["CLIENT KILL 1.1.1.1:1", "CLIENT KILL ID 7"], "-ERR No such client\r\n:0\r\n");
    check(&["CLIENT KILL ID x"], "-ERR client-id should be greater than 0\r\n");
    check(&["CLIENT KILL USER x", "CLIENT KILL ID 1 x"], "-ERR No such user 'x'\r\n-ERR syntax error\r\n");
    check(&["CLIENT REPLY x", "CLIENT NO-EVICT x"], &"-ERR syntax error\r\n".repeat(2));
    check(&["CLIENT PAUSE x"], "-ERR timeout is not an integer or out of range\r\n");
    check(&["CLIENT PAUSE -1", "CLIENT UNBLOCK 9"], "-ERR timeout is negative\r\n:0\r\n");
    check(&["CLIENT MAINT_NOTIFICATIONS ON"], "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.\r\n");
}

#[test]
fn replies_can_be_switched_off() {
    check(&["CLIENT REPLY SKIP", "PING", "PING x"], "$1\r\nx\r\n");
    let lines = ["CLIENT REPLY OFF", "SET a 1", "CLIENT REPLY SKIP", "GET a", "x", "CLIENT REPLY ON", "GET a"];
    check(&lines, "+OK\r\n$1\r\n1\r\n");
}

#[tokio::test]
async fn a_connection_closes_others() {
    let node = new_node();
    let (mut one, mut two, mut three) = (Connected::to(&node, 1), Connected::to(&node, 2), Connected::to(&node, 3));
    two.check("PING", "+PONG\r\n").await;
    three.check("PING", "+PONG\r\n").await;
    one.check("CLIENT KILL ID 2", ":1\r\n").await;
    two.expect_end().await;
    one.check("CLIENT KILL TYPE normal", ":1\r\n").await;
    three.expect_end().await;
    one.check("CLIENT KILL TYPE pubsub SKIPME no", ":0\r\n").await;
    one.check("CLIENT KILL TYPE normal SKIPME no", ":1\r\n").await;
    one.expect_end().await;
}

#[tokio::test]
async fn a_client_is_closed_while_it_waits_for_a_confirmation() {
    let node = node(Arc::new(TestBackend::unconfirmed()), NodeOptions::default());
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.send("SET a 1").await;
    // Its session runs first, because both share one thread.
    two.check("CLIENT KILL ID 1", ":1\r\n").await;
    one.expect_end().await;
}

#[tokio::test]
async fn paused_clients_wait() {
    let node = new_node();
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.check("CLIENT PAUSE 600000 WRITE", "+OK\r\n").await;
    one.check("GET a", "$-1\r\n").await;
    two.send("PING\r\nSET a 1\r\nGET a").await;
    one.check("GET a", "$-1\r\n").await;
    one.check("CLIENT UNPAUSE", "+OK\r\n").await;
    two.expect("+PONG\r\n+OK\r\n$1\r\n1\r\n").await;
    one.check("CLIENT PAUSE 600000", "+OK\r\n").await;
    two.send("GET a").await;
    one.check("CLIENT UNPAUSE", "+OK\r\n").await;
    two.expect("$1\r\n1\r\n").await;
    // A pause also ends by itself.
    one.check("CLIENT PAUSE 1", "+OK\r\n").await;
    two.check("GET a", "$1\r\n1\r\n").await;
}

#[tokio::test]
async fn a_pause_of_writes_neither_weakens_nor_extends_a_pause_of_all() {
    let node = new_node();
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    let began = Instant::now();
    one.check("CLIENT PAUSE 200 ALL", "+OK\r\n").await;
    one.check("CLIENT PAUSE 600000 WRITE", "+OK\r\n").await;
    assert!(began.elapsed() >= Duration::from_millis(200));

    two.check("GET a\r\nSET a 1", "$-1\r\n").await;
    one.check("GET a\r\nCLIENT UNPAUSE", "$-1\r\n+OK\r\n").await;
    two.expect("+OK\r\n").await;
}

#[tokio::test]
async fn wait_counts_the_followers_that_have_the_write_on_disk() {
    let backend = Arc::new(TestBackend::new());
    *backend.followers.lock() = vec![Index::ZERO; 2];
    let node = node(backend.clone(), NodeOptions::default());
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.check("SET a 1\r\nSET a 2", "+OK\r\n+OK\r\n").await;
    one.check("WAIT 0 0", ":0\r\n").await;
    one.check("WAIT 1 20", ":0\r\n").await;
    one.send("WAIT 1 0").await;
    // Other clients do not wait.
    two.check("SET b 1", "+OK\r\n").await;
    *backend.followers.lock() = vec![Index::new(1), backend.applied()];
    one.expect(":1\r\n").await;
    one.send("WAITAOF 1 2 0").await;
    *backend.followers.lock() = vec![backend.applied(); 2];
    one.expect("*2\r\n:1\r\n:2\r\n").await;
}

#[tokio::test]
async fn earlier_replies_are_sent_while_a_request_waits() {
    let node = new_node();
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.check("SET a 1\r\nCLIENT REPLY SKIP\r\nPING\r\nGET a\r\nWAIT 1 0\r\nINCR a", "+OK\r\n$1\r\n1\r\n").await;
    one.send("INCR a").await;
    until_blocked(&node, 1).await;
    two.check("GET a\r\nCLIENT UNBLOCK 1", "$1\r\n1\r\n:1\r\n").await;
    one.expect(":0\r\n:2\r\n:3\r\n").await;

    two.check("CLIENT PAUSE 600000 WRITE", "+OK\r\n").await;
    one.check("GET a\r\nINCR a\r\nPING", "$1\r\n3\r\n").await;
    two.check("CLIENT UNPAUSE", "+OK\r\n").await;
    one.expect(":4\r\n+PONG\r\n").await;
}

#[tokio::test]
async fn a_client_that_disconnects_while_it_waits_is_noticed() {
    let node = new_node();
    let mut one = Connected::to(&node, 1);
    one.check("PING\r\nWAIT 1 0", "+PONG\r\n").await;
    drop(one);
    until(|| node.connections.all().is_empty()).await;
}

#[tokio::test]
async fn a_client_that_waits_can_be_unblocked() {
    let node = new_node();
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    for (how, reply) in [("", ":0\r\n"), (" error", "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n")] {
        one.send("WAIT 1 0").await;
        until_blocked(&node, 1).await;
        two.check(&format!("CLIENT UNBLOCK 1{how}"), ":1\r\n").await;
        one.expect(reply).await;
        two.check("CLIENT UNBLOCK 1", ":0\r\n").await;
    }
}

#[tokio::test]
async fn psync_hands_the_connection_over_after_the_earlier_replies() {
    let node = node(Arc::new(TestBackend::new()), NodeOptions::default());
    let mut replica = Connected::to(&node, 1);
    replica.send("SET a 1\r\nSYNC now\r\nPSYNC ? -1\r\nPING").await;
    replica.expect("+OK\r\n-ERR wrong number of arguments for 'sync' command\r\n+FULLRESYNC ").await;
}

/// Makes node 2 announce a client that waits like the only one of `node`, but came so much later.
fn announce_rival(node: &Node, later_ms: i64) {
    // A topic is the name of a queue, and the time at which a client has begun to wait.
    let mut topics = Vec::new();
    node.presence.visit(b"", |known, _| topics.push(known.to_vec()));
    let topic = topics.first().expect("the node's own topics come first");
    let (queue, since_ms) = topic.split_last_chunk().expect("a time");

    // The node, its run, the number of the call, and the count of the topic.
    let mut call = Vec::new();
    for number in [2, 0, 0, 1] {
        call.put_u64_le(number);
    }
    call.put_u32_le(topic.len() as u32);
    call.put_slice(queue);
    call.put_u64(u64::from_be_bytes(*since_ms).saturating_add_signed(later_ms));
    assert!(!node.presence.answer_call(&call).is_empty(), "the call is accepted");
}

#[tokio::test]
async fn an_element_is_left_to_an_earlier_client_of_another_node_for_50_ms() {
    let node = new_node();
    let mut producer = Connected::to(&node, 1);
    producer.check("RPUSH jobs a", ":1\r\n").await;
    let keys = vec![Bytes::from_static(b"jobs")];
    let wanted =
        Wanted { space: Space::ZERO, keys, kind: Kind::List, group: Bytes::new(), count: 1, claims_idle_ms: None };
    let mut position = QueuePosition::new(&node.waiters, &wanted);
    position.show();

    announce_rival(&node, 1);
    assert!(position.turn().now_or_never().is_some(), "the rival came later");

    announce_rival(&node, -1);
    let began_at = Instant::now();
    drop(position.turn().await);
    let waited = began_at.elapsed();
    assert!((Duration::from_millis(50)..Duration::from_millis(55)).contains(&waited), "{waited:?}");

    producer.check("RPUSH jobs b", ":2\r\n").await;
    assert!(position.turn().now_or_never().is_some(), "there is an element for each");
}
