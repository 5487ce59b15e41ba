//! A node keeps working when open files run out or its terminal closes.

use std::net::TcpStream;

use rustix::process::Signal;

use super::{Single, with_open_files};
use crate::cluster::eventually;

#[test]
fn idle_clients_cannot_use_up_the_open_files_of_the_log() {
    // Small log files, so that a few writes need a new one.
    let mut node = Single::new(&["--log-segment-bytes=65536", "--checkpoint-log-bytes=262144"]);
    let mut command = with_open_files(&node.command(), 220);
    node.start(&mut command);
    node.serves();
    let mut writer = node.connection();
    let clients: Vec<String> = redis::cmd("CONFIG").arg("GET").arg("maxclients").query(&mut writer).expect("answered");
    let clients_max: usize = clients[1].parse().expect("a number");
    assert!((10..220).contains(&clients_max), "{clients_max}");
    let idle: Vec<_> = (0..300).map(|_| TcpStream::connect(("127.0.0.1", node.port))).collect();
    for number in 0..100 {
        let value = vec![b'v'; 20_000];
        redis::cmd("SET").arg("k").arg(&value).exec(&mut writer).unwrap_or_else(|error| panic!("{number}: {error}"));
    }
    drop(idle);
    node.serves();
}

#[test]
fn a_node_with_too_few_open_files_says_what_to_do() {
    let node = Single::new(&[]);
    let output = with_open_files(&node.command(), 40).stderr(std::process::Stdio::piped()).output().expect("it runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && text.contains("ulimit -n"), "{text}");
}

#[test]
fn a_node_keeps_running_after_sighup() {
    let mut node = Single::new(&[]);
    let log = node.dir.path().join("log");
    let mut command = node.command();
    node.start(command.stderr(std::fs::File::create(&log).expect("a file")));
    node.serves();
    node.signal(Signal::HUP);
    eventually("a line in the log", || {
        let text = std::fs::read_to_string(&log).expect("it is there");
        if text.contains("SIGHUP") { Ok(()) } else { Err(text) }
    });
    node.serves();
    node.signal(Signal::TERM);
    assert!(node.wait().success());
}
