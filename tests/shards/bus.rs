//! The connections between shards, with the test in the place of another shard's node.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::Sharded;
use crate::cluster::resp::{Connection, Reply, words};
use crate::cluster::{PATIENCE, free_port};

const EXCHANGE: &str = r#"{"exchange":{"digest":null}}"#;
const UPGRADE_ADVICE: &str = "has not finished its upgrade to release 0.1.6";

/// Connects to the bus of a shard's first node, for calls or else as a follower.
fn dial(cluster: &Sharded, shard: usize, is_for_calls: bool, card: &Value) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[shard][0].peer_port)).expect("the node listens");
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
        "shard": 2, "raft": "ab", "address": "machine:1", "stage": "member", "store_level": 8, "founders": 0,
        "cluster": id, "origins": [], "generation": 1, "has_slots": true,
    })
}

fn try_receive(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    Ok(String::from_utf8_lossy(&frame).into_owned())
}

fn receive(stream: &mut TcpStream) -> String {
    try_receive(stream).expect("a frame")
}

fn await_frame(stream: &mut TcpStream, is_wanted: impl Fn(&str) -> bool) {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        if is_wanted(&receive(stream)) {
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
    let mut follower = dial(&cluster, 0, false, &card);
    await_frame(&mut follower, |report| !report.contains(r#""after":null"#));

    let mut caller = dial(&cluster, 0, true, &card);
    caller.shutdown(Shutdown::Write).expect("an open socket");
    caller.read_to_end(&mut Vec::new()).expect("the node closes it, too");
    assert_eq!(cluster.ask(0, 0, "PUBLISH news after-the-call"), ":0");
    await_frame(&mut follower, |frame| frame.contains("after-the-call"));
}

/// Makes a call without items, and returns its answer.
fn call(caller: &mut TcpStream, head: &str) -> String {
    let [frame_bytes, head_bytes] = [head.len() + 4, head.len()].map(|length| (length as u32).to_be_bytes());
    caller.write_all(&[&frame_bytes[..], &head_bytes, head.as_bytes()].concat()).expect("sent");
    receive(caller)
}

#[test]
fn a_stranger_gets_no_report_and_no_users() {
    let cluster = Sharded::start(&[1]);
    assert_eq!(cluster.ask(0, 0, "ACL SETUSER ada on"), "+OK");
    let card = card_of(&json!("other"));
    let mut all = Vec::new();
    dial(&cluster, 0, false, &card).read_to_end(&mut all).expect("the node closes it");
    assert!(!String::from_utf8_lossy(&all).contains("members"), "{all:?}");

    let answer = call(&mut dial(&cluster, 0, true, &card), EXCHANGE);
    assert!(answer.contains("refused") && !answer.contains("ada"), "{answer}");
    cluster.expect_in_log(0, 0, "shard 2 at machine:1");
    cluster.expect_soon(0, 0, "KV.STATUS", "shard 2 at machine:1");
}

#[test]
fn a_shard_below_the_lowest_level_gets_only_a_greeting() {
    let cluster = Sharded::start(&[1]);
    let mut card = card_of(&cluster.status(0, 0)["ownership"]["roster"]["id"]);
    assert!(call(&mut dial(&cluster, 0, true, &card), EXCHANGE).contains("done"));

    card["store_level"] = json!(7);
    let mut caller = dial(&cluster, 0, true, &card);
    assert!(call(&mut caller, r#""greet""#).contains("greeting"));
    let answer = call(&mut caller, EXCHANGE);
    assert!(answer.contains("refused") && answer.contains(UPGRADE_ADVICE), "{answer}");
    cluster.expect_in_log(0, 0, UPGRADE_ADVICE);
}

/// Answers every call at this port with `answer`, as a node of another release.
fn pose_as_node(listener: TcpListener, answer: &Value) {
    let head = answer.to_string();
    let [frame_bytes, head_bytes] = [head.len() + 4, head.len()].map(|length| (length as u32).to_be_bytes());
    let frame = [&frame_bytes[..], &head_bytes, head.as_bytes()].concat();
    let converse = move |mut stream: TcpStream| -> std::io::Result<()> {
        stream.read_exact(&mut [0; 16])?;
        stream.write_all(&[0])?;
        let is_for_calls = try_receive(&mut stream)?.contains(r#""calls":true"#);
        while is_for_calls && try_receive(&mut stream).is_ok() {
            stream.write_all(&frame)?;
        }
        Ok(())
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let converse = converse.clone();
            std::thread::spawn(move || converse(stream));
        }
    });
}

#[test]
fn a_shard_of_an_earlier_release_gets_no_slots_and_is_not_taken_for_gone() {
    for knows_greetings in [true, false] {
        let mut cluster = Sharded::start(&[1, 1]);
        let roster = cluster.status(0, 0)["ownership"]["roster"].clone();
        cluster.stop(1, 0);

        let mut card = card_of(&roster["id"]);
        card["raft"] = roster["seats"]["2"]["holder"].clone();
        card["store_level"] = json!(7);
        let answer = match knows_greetings {
            true => json!({ "Ok": { "greeting": { "card": card, "verdict": null, "keys": null } } }),
            false => json!({ "Err": { "interrupted": "it does not understand" } }),
        };
        pose_as_node(TcpListener::bind(("127.0.0.1", cluster.nodes[1][0].peer_port)).expect("it is free"), &answer);

        cluster.expect_soon(0, 0, "KV.SHARD MOVE 0 2", "+OK");
        cluster.expect_in_log(0, 0, UPGRADE_ADVICE);
        let refusal = cluster.ask(0, 0, "KV.SHARD FORGET 2");
        assert!(refusal.contains(if knows_greetings { "still answers" } else { UPGRADE_ADVICE }), "{refusal}");
        assert_eq!(cluster.status(0, 0)["ownership"]["slots"], "0-8191");
    }
}

#[test]
fn a_joining_shard_lets_its_followers_wait_instead_of_redial() {
    // With a wrong address of the second shard, the third gets a seat but cannot confirm its slots.
    let mut cluster = Sharded::prepare(&[1, 1, 1]);
    let [right, wrong] = [cluster.nodes[1][0].peer_port, free_port()].map(|port| format!(":{port},"));
    let options: Vec<String> = cluster.shard_options(2, 3).iter().map(|one| one.replace(&right, &wrong)).collect();
    cluster.run_with(2, 0, &options);
    (0..2).for_each(|shard| cluster.run(shard, 0));
    cluster.expect_in_log(2, 0, "this shard has a seat");
    cluster.expect_in_log(0, 0, "this shard has confirmed its slots");

    let mut card = card_of(&cluster.status(0, 0)["ownership"]["roster"]["id"]);
    card["shard"] = json!(4);
    let started = Instant::now();
    let mut refusal = Vec::new();
    dial(&cluster, 2, false, &card).read_to_end(&mut refusal).expect("the node closes it");
    assert!(String::from_utf8_lossy(&refusal).contains(r#""stage":"joining""#), "{refusal:?}");
    // A slow machine only prolongs it.
    assert!(started.elapsed() >= Duration::from_secs(2), "it was refused at once");

    cluster.run(2, 0);
    cluster.wait_until_complete();
}

fn subscribe(cluster: &Sharded, shard: usize, node: usize, request: &str) -> Connection {
    let mut subscriber = cluster.connect(shard, node);
    assert!(!subscriber.ask(request).is_error());
    subscriber
}

#[test]
fn a_node_that_has_missed_messages_of_another_shard_disconnects_their_subscribers() {
    let cluster = Sharded::start(&[1, 1]);
    let of_all_shards = ["SUBSCRIBE news", "PSUBSCRIBE n*"].map(|request| subscribe(&cluster, 0, 0, request));
    // These two depend only on their own shard.
    let mut of_shard = subscribe(&cluster, 0, 0, "SSUBSCRIBE b");
    let mut tracking = cluster.connect(0, 0);
    assert!(!tracking.ask_all(&["HELLO 3", "CLIENT TRACKING ON", "GET b"].map(words)).iter().any(Reply::is_error));

    // Much more than the other shard keeps, and the sockets hold.
    cluster.signal(0, 0, Signal::STOP);
    let mut publisher = cluster.connect(1, 0);
    let ballast = format!("PUBLISH ballast {}", "x".repeat(1 << 20));
    for _ in 0..56 {
        assert_eq!(publisher.ask(&ballast).integer(), Some(0));
    }
    cluster.signal(0, 0, Signal::CONT);

    assert_eq!(of_all_shards.map(Connection::await_end), [0, 0]);
    assert_eq!((cluster.ask(0, 0, "SPUBLISH b still"), cluster.ask(0, 0, "SET b 1")), (":1".into(), "+OK".into()));
    assert!(format!("{:?}", of_shard.receive()).contains("still"));
    assert!(format!("{:?}", tracking.receive()).contains("invalidate"));
}

#[test]
fn a_subscriber_is_disconnected_if_its_node_begins_to_follow_a_shard_too_late() {
    let mut cluster = Sharded::start(&[1, 1]);
    cluster.stop(1, 0);
    cluster.run(0, 0);
    cluster.expect_soon(0, 0, "SET b 1", "+OK");
    let subscriber = subscribe(&cluster, 0, 0, "SUBSCRIBE news");

    cluster.signal(0, 0, Signal::STOP);
    cluster.run(1, 0);
    cluster.expect_soon(1, 0, "PUBLISH news missed", ":0");
    cluster.signal(0, 0, Signal::CONT);
    assert_eq!(subscriber.await_end(), 0);
}
