//! The connections between shards, with the test in the place of another shard's node.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use super::Sharded;
use crate::cluster::PATIENCE;

/// Connects to the bus of the first node, for calls or else as a follower.
fn dial(cluster: &Sharded, is_for_calls: bool) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0][0].peer_port)).expect("the node listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("an open socket");
    // The bus is group 0 of the peer port.
    let mut answer = [1];
    stream.write_all(b"kvgroup\x01\0\0\0\0\0\0\0\0").and_then(|()| stream.read_exact(&mut answer)).expect("an answer");
    assert_eq!(answer, [0]);
    let hello = format!(r#"{{"cluster":"","after":0,"calls":{is_for_calls}}}"#);
    stream.write_all(&[&(hello.len() as u32).to_be_bytes(), hello.as_bytes()].concat()).expect("sent");
    stream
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
    let mut follower = dial(&cluster, false);
    await_frame(&mut follower, |report| !report.contains(r#""after":null"#));

    let mut caller = dial(&cluster, true);
    caller.shutdown(Shutdown::Write).expect("an open socket");
    caller.read_to_end(&mut Vec::new()).expect("the node closes it, too");
    assert_eq!(cluster.ask(0, 0, "PUBLISH news after-the-call"), ":0");
    await_frame(&mut follower, |frame| frame.contains("after-the-call"));
}
