//! The connections between shards, with the test in the place of another shard's node.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use serde_json::{Value, json};

use super::Sharded;
use crate::cluster::PATIENCE;

/// Connects to the bus of the first node, for calls or else as a follower.
fn dial(cluster: &Sharded, is_for_calls: bool, card: &Value) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0][0].peer_port)).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("an open socket");
    // The bus is group 0 of the peer port.
    let mut answer = [1];
    stream.write_all(b"kvgroup\x01\0\0\0\0\0\0\0\0").and_then(|()| stream.read_exact(&mut answer)).expect("an answer");
    assert_eq!(answer, [0]);
    let hello = format!(r#"{{"cluster":"","after":0,"calls":{is_for_calls},"card":{card}}}"#);
    stream.write_all(&[&(hello.len() as u32).to_be_bytes(), hello.as_bytes()].concat()).expect("sent");
    stream
}

/// The card of a shard that was added to the cluster with this id.
fn card_of(id: &Value) -> Value {
    json!({
        "shard": 2, "raft": "ab", "address": "machine:1", "stage": "member", "store_level": 6, "founders": 0,
        "cluster": id, "origins": [], "generation": 1,
    })
}

fn await_frame(stream: &mut TcpStream, is_wanted: impl Fn(&str) -> bool) {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        let mut length = [0; 4];
        stream.read_exact(&mut length).expect("a frame");
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).expect("the whole frame");
        if is_wanted(&String::from_utf8_lossy(&frame)) {
            return;
        }
    }
    panic!("only other frames have come");
}

/// With one shard, no further connection arrives that could wake the node.
#[test]
fn messages_flow_after_another_shard_has_closed_its_connection_for_calls() {
    let cluster = Sharded::start(&[1]);
    let card = card_of(&cluster.status(0, 0)["ownership"]["roster"]["id"]);
    let mut follower = dial(&cluster, false, &card);
    await_frame(&mut follower, |report| !report.contains(r#""after":null"#));

    let mut caller = dial(&cluster, true, &card);
    caller.shutdown(Shutdown::Write).expect("an open socket");
    caller.read_to_end(&mut Vec::new()).expect("the node closes it, too");
    assert_eq!(cluster.ask(0, 0, "PUBLISH news after-the-call"), ":0");
    await_frame(&mut follower, |frame| frame.contains("after-the-call"));
}

#[test]
fn a_stranger_gets_no_report_and_no_users() {
    let cluster = Sharded::start(&[1]);
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER ada on"), "+OK");
    for (card, warning) in [(card_of(&json!("other")), "shard 2 at machine:1"), (Value::Null, "release 0.1.3")] {
        let mut all = Vec::new();
        dial(&cluster, false, &card).read_to_end(&mut all).expect("the node closes it");
        assert!(!String::from_utf8_lossy(&all).contains("members"), "{all:?}");

        let mut caller = dial(&cluster, true, &card);
        let head = br#"{"exchange":{"digest":null}}"#;
        let [frame_bytes, head_bytes] = [head.len() + 4, head.len()].map(|length| (length as u32).to_be_bytes());
        caller.write_all(&[&frame_bytes[..], &head_bytes, head].concat()).expect("sent");
        await_frame(&mut caller, |answer| {
            assert!(answer.contains("refused") && !answer.contains("ada"), "{answer}");
            true
        });
        cluster.expect_in_log(0, 0, warning);
        cluster.expect_soon(0, 0, "KV.STATUS", warning);
    }
}
