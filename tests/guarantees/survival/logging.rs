//! A node keeps working when its log cannot be written, and the log helps to find problems.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use super::Single;
use crate::cluster::{SHORT_WRITE_TIMEOUT, value_of};
use crate::operations::bootstrap::found_at_floor;

/// Makes the node write a line to its log, by a connection to its peer port that is not from a
/// node.
fn cause_a_line(node: &Single) {
    let address = value_of(&node.arguments, "--peer-listen");
    let mut stranger = TcpStream::connect(address).expect("the node listens");
    // The node may close the connection at once.
    drop(stranger.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"));
    drop(std::io::copy(&mut stranger, &mut std::io::sink()));
}

#[test]
fn a_node_keeps_running_when_the_reader_of_its_log_ends() {
    let mut node = Single::new(&[]);
    let mut command = node.command();
    node.start(command.stderr(Stdio::piped()));
    let log = node.process.as_mut().and_then(|child| child.stderr.take()).expect("a pipe");
    let mut lines = BufReader::new(log).lines();
    let first = lines.next().expect("it logs").expect("text");
    assert!(first.contains("INFO"), "{first}");
    drop(lines);
    node.serves();
    for _ in 0..3 {
        cause_a_line(&node);
        node.serves();
    }
    node.signal(Signal::TERM);
    assert!(node.wait().success(), "it ends in good order");
}

#[test]
fn a_node_keeps_running_when_its_log_lines_find_no_disk_space() {
    let full = File::options().write(true).open("/dev/full").expect("Linux has it");
    let mut node = Single::new(&[]);
    let mut command = node.command();
    node.start(command.stderr(full));
    node.serves();
    cause_a_line(&node);
    node.serves();
    node.signal(Signal::TERM);
    assert!(node.wait().success(), "it ends in good order");
}

#[test]
fn every_line_can_be_json() {
    let mut node = Single::new(&["--log-format=json"]);
    // The node cannot start, so the last line is the reason.
    let taken = TcpListener::bind(("127.0.0.1", node.port)).expect("a free port");
    let refused = node.command().stderr(Stdio::piped()).output().expect("it runs");
    assert!(messages(&refused.stderr).last().is_some_and(|last| last.contains("cannot listen")), "{refused:?}");
    drop(taken);

    let log = node.dir.path().join("log");
    let mut command = node.command();
    node.start(command.stderr(File::create(&log).expect("a file")));
    node.serves();
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    let messages = messages(&std::fs::read(&log).expect("it is there"));
    assert!(["ready", "stopped"].iter().all(|text| messages.iter().any(|message| message == text)), "{messages:?}");
}

/// The messages of a log in JSON.
fn messages(log: &[u8]) -> Vec<String> {
    let message = |line: &str| {
        let line: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(line["timestamp"].is_string() && line["level"].is_string(), "{line}");
        line["message"].as_str().expect("a text").to_owned()
    };
    String::from_utf8_lossy(log).lines().map(message).collect()
}

#[test]
fn a_log_level_with_a_typing_error_is_refused() {
    let node = Single::new(&[]);
    let output = node.command().env("KV_LOG", "inof").stderr(Stdio::piped()).output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("KV_LOG=\"inof\"") && text.contains("warn, info, debug"), "{text}");
}

#[test]
fn a_node_without_a_cluster_says_so() {
    let mut node = Single::new(&["--peers=2=127.0.0.1:1"]);
    node.start(node.command().stderr(Stdio::null()));
    let mut client = node.connection();
    crate::cluster::eventually("the end of its start", || redis::cmd("PING").exec(&mut client));
    let refusal = redis::cmd("SET").arg("k").arg("v").exec(&mut client).expect_err("there is no cluster");
    assert!(refusal.to_string().contains("is not in a cluster yet"), "{refusal}");
}

#[test]
fn a_slow_request_logs_what_it_waited_for() {
    // The other node is never started again.
    let mut node = Single::new(&["--peers=2=127.0.0.1:1", SHORT_WRITE_TIMEOUT]);
    let other = tempfile::tempdir().expect("a directory");
    found_at_floor(&[value_of(&node.arguments, "--dir").into(), other.path().to_owned()], &[]);

    let log = other.path().join("lines");
    let mut command = node.command();
    node.start(command.env("KV_LOG", "debug").stderr(File::create(&log).expect("a file")));
    let mut client = node.connection();
    crate::cluster::eventually("the end of its start", || redis::cmd("PING").exec(&mut client));
    crate::cluster::eventually("two lines", || {
        redis::cmd("SET").arg("k").arg("v").exec(&mut client).expect_err("there is no quorum");
        redis::cmd("GET").arg("k").exec(&mut client).expect_err("there is no quorum");
        let text = std::fs::read_to_string(&log).expect("it is there");
        if text.contains("slow write") && text.contains("slow read") { Ok(()) } else { Err(text) }
    });
}
