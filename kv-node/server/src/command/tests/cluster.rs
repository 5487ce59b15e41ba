//! What clients of a Redis Cluster ask for.

use std::sync::Arc;

use kv_node_util::hex::hex;

use super::{Connected, check, node, talk, talk_with};
use crate::node::options::{FollowerMode, NodeOptions};
use crate::replication::backend::Backend;
use crate::replication::backend::testing::TestBackend;

#[test]
fn the_leader_has_all_slots() {
    let backend = Arc::new(TestBackend::new());
    let status = backend.status();
    let (id, term) = (hex(&status.cluster.expect("it is founded")[..12]) + "0000000000000001", status.term);
    let check = |lines: &[&str], replies: &str| {
        assert_eq!(super::talk_to(Arc::clone(&backend), (lines.join("\r\n") + "\r\n").as_bytes()), replies);
    };
    let node = format!("*4\r\n$9\r\n127.0.0.1\r\n:7001\r\n$40\r\n{id}\r\n*0\r\n");
    check(&["CLUSTER SLOTS"], &format!("*1\r\n*3\r\n:0\r\n:16383\r\n{node}"));
    check(&["cluster myid"], &format!("$40\r\n{id}\r\n"));
    let line = format!("{id} 127.0.0.1:7001@7101 myself,master - 0 0 {term} connected 0-16383\n");
    check(&["CLUSTER NODES"], &format!("${}\r\n{line}\r\n", line.len()));
    let info = talk("CLUSTER INFO\r\n");
    for field in ["cluster_state:ok\r\n", "cluster_slots_ok:16384\r\n", "cluster_known_nodes:1\r\n"] {
        assert!(info.contains(field), "{field} in {info}");
    }
    check(&["CLUSTER LINKS"], "*0\r\n");
    let shards = talk("HELLO 3\r\nCLUSTER SHARDS\r\n");
    let shards = shards.split_once("*1\r\n%2\r\n").expect("one shard").1;
    let slots = "$5\r\nslots\r\n*2\r\n:0\r\n:16383\r\n$5\r\nnodes\r\n*1\r\n%7\r\n";
    assert!(shards.starts_with(slots) && shards.ends_with("$6\r\nhealth\r\n$6\r\nonline\r\n"), "{shards}");
}

#[test]
fn keys_of_a_slot() {
    check(&["CLUSTER KEYSLOT foo", "CLUSTER KEYSLOT a{foo}"], ":12182\r\n:12182\r\n");
    let count = ["MSET foo 1 {foo}2 2 other 3", "CLUSTER COUNTKEYSINSLOT 12182", "CLUSTER GETKEYSINSLOT 12182 1"];
    check(&count, "+OK\r\n:2\r\n*1\r\n$3\r\nfoo\r\n");
    // Between two writes, too, a read sees all keys.
    check(&["SET foo 1", "CLUSTER COUNTKEYSINSLOT 12182", "SET foo 2"], "+OK\r\n:1\r\n+OK\r\n");
    check(&["CLUSTER COUNTKEYSINSLOT 16384", "CLUSTER COUNTKEYSINSLOT -1"], &"-ERR Invalid slot\r\n".repeat(2));
    check(&["CLUSTER GETKEYSINSLOT 0 -1"], "-ERR Invalid slot or number of keys\r\n");
    check(&["CLUSTER GETKEYSINSLOT x 1"], "-ERR value is not an integer or out of range\r\n");
    check(&["CLUSTER MEET 1.1.1.1 1"], "-ERR unknown subcommand 'MEET'. Try CLUSTER HELP.\r\n");
}

/// `CLUSTER` works in both modes; which one it is, all commands tell alike.
#[test]
fn the_mode_is_the_same_everywhere() {
    for (follower_mode, mode, flag, setting) in
        [(FollowerMode::Forward, "standalone", 0, "no"), (FollowerMode::Redirect, "cluster", 1, "yes")]
    {
        let options = NodeOptions { follower_mode, ..NodeOptions::default() };
        let told = talk_with(Arc::new(TestBackend::new()), options, b"HELLO\r\nINFO\r\nCONFIG GET cluster-enabled\r\n");
        let hello = format!("$4\r\nmode\r\n${}\r\n{mode}\r\n", mode.len());
        for part in [hello, format!("redis_mode:{mode}\r\n"), format!("cluster_enabled:{flag}\r\n")] {
            assert!(told.contains(&part), "{part} in {told}");
        }
        assert!(told.ends_with(&format!("\r\n{setting}\r\n")), "{told}");
    }
}

#[test]
fn followers_redirect_clients_to_the_leader() {
    let redirecting = |sent: &[u8]| {
        let options = NodeOptions { follower_mode: FollowerMode::Redirect, ..NodeOptions::default() };
        talk_with(Arc::new(TestBackend::follower()), options, sent)
    };
    assert_eq!(redirecting(b"SET foo 1\r\nget foo\r\n"), "-MOVED 12182 10.0.0.2:7002\r\n".repeat(2));
    assert_eq!(redirecting(b"PING\r\nDBSIZE\r\n"), "+PONG\r\n:0\r\n");
    let refused = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    let transaction = redirecting(b"MULTI\r\nSET foo 1\r\nEXEC\r\n");
    assert_eq!(transaction, format!("+OK\r\n-MOVED 12182 10.0.0.2:7002\r\n{refused}"));
    let reads = redirecting(b"READONLY\r\nGET foo\r\nSET foo 1\r\nREADWRITE\r\nGET foo\r\n");
    let moved = "-MOVED 12182 10.0.0.2:7002\r\n";
    assert_eq!(reads, format!("+OK\r\n$-1\r\n{moved}+OK\r\n{moved}"));
    assert_eq!(redirecting(b"GET\r\nASKING\r\n"), "-ERR wrong number of arguments for 'get' command\r\n+OK\r\n");
}

#[test]
fn reads_are_as_new_as_the_connection_wants_them() {
    let barriers = |lines: &str| {
        let backend = Arc::new(TestBackend::follower());
        super::talk_to(Arc::clone(&backend), lines.replace('|', "\r\n").as_bytes());
        backend.calls().len()
    };
    assert_eq!(barriers("GET a|READWRITE|GET a|"), 1);
    assert_eq!(barriers("READONLY|GET a|"), 0);
    // One barrier serves all reads that accept its age.
    assert_eq!(barriers("READONLY 3600000|GET a|PING|ECHO x|GET a|"), 1);
    assert_eq!(barriers("READONLY 0|GET a|"), 1);
    assert_eq!(barriers("READONLY|GET a|READWRITE|GET a|"), 1);
    assert_eq!(barriers("READONLY|RESET|GET a|"), 1);
    check(&["READONLY x"], "-ERR value is not an integer or out of range\r\n");
    check(&["READONLY -1"], "-ERR max-age-ms is negative\r\n");
    check(&["READONLY 1 2"], "-ERR wrong number of arguments for 'readonly' command\r\n");
}

#[test]
fn plain_readonly_has_no_effect_on_the_leader() {
    let backend = Arc::new(TestBackend::new());
    super::talk_to(Arc::clone(&backend), b"READONLY\r\nGET a\r\n");
    assert_eq!(backend.calls(), [0]);
}

#[tokio::test]
async fn one_barrier_serves_several_connections() {
    let backend = Arc::new(TestBackend::new());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let (mut one, mut two) = (Connected::to(&node, 1), Connected::to(&node, 2));
    one.check("READONLY 3600000", "+OK\r\n").await;
    two.check("READONLY 3600000", "+OK\r\n").await;
    one.check("GET a", "$-1\r\n").await;
    two.check("GET a", "$-1\r\n").await;
    assert_eq!(backend.calls(), [0]);
    two.check("READONLY 0", "+OK\r\n").await;
    two.check("GET a", "$-1\r\n").await;
    assert_eq!(backend.calls(), [0, 0]);
}

/// Reads that accept an old state still do not see what has expired, and ask no other node.
#[tokio::test]
async fn local_reads_skip_expired_keys() {
    let backend = Arc::new(TestBackend::follower());
    let node = node(Arc::clone(&backend), NodeOptions::default());
    let mut one = Connected::to(&node, 1);
    one.check("SET a 1 PX 1000", "+OK\r\n").await;
    one.check("READONLY", "+OK\r\n").await;
    one.check("GET a", "$1\r\n1\r\n").await;
    backend.advance(1000);
    one.check("GET a", "$-1\r\n").await;
    one.check("PTTL a", ":-2\r\n").await;
    assert_eq!(backend.calls(), [1]);
}
