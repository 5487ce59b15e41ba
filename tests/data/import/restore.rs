//! `RESTORE` of what a real Redis has dumped, and the commands of the importer.

use kv_store::values::stream::{GroupOp, StreamId, StreamOp};
use kv_store::{Op, Space};

use super::data::{DATABASES, Streams, expect_equal, fill};
use super::documents::CBOR_ID;
use super::json::module_id;
use super::server::Redis;
use super::{connect, one_node};
use crate::cluster::Cluster;
use crate::cluster::resp::{Connection, Reply, Request, several, words};
use crate::redis::differential::scripts::script;

fn restore(redis: &mut Connection, key: &[u8], options: &str) -> Request {
    let replies = redis.ask_all(&["PEXPIRETIME", "DUMP"].map(|name| vec![name.into(), key.to_vec()]));
    let Reply::Bulk(_, payload) = &replies[1] else { panic!("no payload") };
    let deadline = replies[0].integer().expect("a time").max(0).to_string();
    [vec!["RESTORE".into(), key.to_vec(), deadline.into(), payload.clone()], words(options)].concat()
}

fn last(node: &mut Connection, requests: &[Request]) -> String {
    format!("{:?}", node.ask_all(requests).last().expect("a reply"))
}

/// This needs long timeouts: a debug build takes 0.2 s of CPU on each node for the largest stream.
#[test]
fn every_type_is_restored_through_a_follower() {
    let (redis, cluster) = (Redis::start(""), Cluster::start());
    let (mut source, mut node) = (redis.connect(), connect(&cluster, cluster.leader() % 3 + 1));
    fill(&mut source, 4);
    for database in DATABASES {
        let mut requests = vec![words(&format!("SELECT {database}"))];
        source.ask_all(&requests);
        for key in source.ask("KEYS *").items() {
            let Reply::Bulk(_, key) = key else { panic!("not a key") };
            requests.push(restore(&mut source, key, "ABSTTL"));
        }
        for reply in node.ask_all(&requests) {
            assert_eq!(format!("{reply:?}"), "+OK");
        }
    }
    expect_equal(&mut source, &mut node, Streams::Exactly);

    [&mut source, &mut node].into_iter().for_each(|server| _ = server.ask("SELECT 2"));
    let [again, replace] = ["ABSTTL", "ABSTTL REPLACE"].map(|options| restore(&mut source, b"list:1100", options));
    assert!(last(&mut node, std::slice::from_ref(&again)).starts_with("-BUSYKEY"));
    let transaction = [words("MULTI"), again.clone(), replace.clone(), words("LLEN list:1100"), words("EXEC")];
    assert_eq!(last(&mut node, &transaction), "*[-BUSYKEY Target key name already exists., +OK, :1100]");
    assert!(!node.ask_all(&[script("EVAL", &[words("DEL list:1100"), again])])[0].is_error());

    // Its first op, which removes the key, succeeds.
    let mut larger = replace.clone();
    larger[1] = "list:20".into();
    node.ask("CONFIG SET maxmemory 1000");
    assert!(last(&mut node, &[larger]).contains("OOM"));
    node.ask("CONFIG SET maxmemory 0");
    expect_equal(&mut source, &mut node, Streams::Exactly);

    [&mut source, &mut node].into_iter().for_each(|server| _ = server.ask("SELECT 2"));
    let mut relative = restore(&mut source, b"hash:20", "REPLACE");
    relative[2] = "9000000".into();
    let ttl = node.ask_all(&[relative, words("TTL hash:20")])[1].integer();
    assert!(ttl.is_some_and(|ttl| (8900..=9001).contains(&ttl)), "{ttl:?}");
}

#[test]
fn a_small_payload_with_millions_of_numbers_is_refused_without_converting_them() {
    const RUNS_COUNT: u32 = 180_000;

    // Each run of LZF repeats 264 bytes. The first number is not finite, so converting it would
    // give another error.
    let numbers_bytes = 4 + 264 * RUNS_COUNT;
    let head = [&b"\xd8\x54\x5a"[..], &numbers_bytes.to_be_bytes(), b"\x00\x7e\x55\x35"].concat();
    let compressed = [&[head.len() as u8 - 1], &head[..], &b"\xe0\xff\x01".repeat(RUNS_COUNT as usize)].concat();
    let lengths =
        [compressed.len() as u32, 7 + numbers_bytes].map(|bytes| [&[0x80], &bytes.to_be_bytes()[..]].concat());
    let payload =
        [&[7], &module_id(CBOR_ID)[..], &[5, 0xc3], &lengths.concat(), &compressed, &[0, 15, 0], &[0; 8]].concat();

    let cluster = one_node();
    let reply = last(&mut connect(&cluster, 1), &[[words("RESTORE k 0"), vec![payload]].concat()]);
    assert!(reply.starts_with("-ERR the value is too large"), "{reply}");
}

#[test]
fn a_batch_applies_only_at_its_position_and_within_the_rights_of_its_user() {
    let cluster = one_node();
    let mut node = connect(&cluster, 1);
    let batch = |positions: &str, op: Op<'_>| {
        [words(&format!("KV.IMPORT {positions}")), vec![op.encode().expect("an op")]].concat()
    };
    let delete = |key: &'static [u8]| Op::Delete { keys: vec![key] };
    assert_eq!(last(&mut node, &[words("MSET a 1 b 2"), batch(" one", delete(b"a"))]), "+OK");
    assert!(last(&mut node, &[batch(" other", delete(b"b"))]).starts_with("-TRYAGAIN"));
    let transaction = several("MULTI; KV.IMPORT one two; INCR b; EXEC");
    assert_eq!(last(&mut node, &transaction), "*[+OK, :3]");
    assert!(last(&mut node, &transaction).starts_with("-EXECABORT"));
    assert_eq!(last(&mut node, &several("KEYS *")), r#"*[$"b"]"#);

    assert!(last(&mut node, &[batch("two three", delete(b"b").in_space(Space::SYSTEM))]).starts_with("-ERR"));
    assert!(last(&mut node, &[batch("two three", Op::Take { key: b"b" })]).starts_with("-ERR"));
    let (name, pending) = (&[b'n'; 1024], vec![(StreamId { ms: 1, sequence: 0 }, 0, 0); 70_000]);
    let op = GroupOp::Restore { consumer: name, seen_ms: 0, active_ms: None, pending };
    let refusal = last(&mut node, &[batch("two three", StreamOp::Group { name, op }.on(b"s"))]);
    assert!(refusal.contains("pending entries of the batch"), "{refusal}");
    node.ask_all(&several("ACL SETUSER ada on nopass +@all ~a*; AUTH ada any"));
    assert!(last(&mut node, &[batch("two three", delete(b"b"))]).starts_with("-NOPERM"));
    assert_eq!(last(&mut node, &several("KV.IMPORTPOSITION CLAIM")), r#"$"two ""#);
    assert!(last(&mut node, &[batch("two three", delete(b"a"))]).starts_with("-TRYAGAIN"));
}
