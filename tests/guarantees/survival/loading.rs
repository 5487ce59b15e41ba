//! A node that is still reading its data says so, and can be stopped. In these tests it reads a
//! pipe in place of a checkpoint, so that it takes as long as the test needs.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use redis::ErrorKind;
use rustix::process::Signal;

use super::Single;
use crate::cluster::{eventually, free_port, http, run_kv_node};

/// A node that has stored a key, and that now waits for a pipe in its data directory.
fn stuck(more: &[&str]) -> (Single, PathBuf) {
    let mut node = Single::new(more);
    let mut command = node.command();
    node.start(&mut command);
    node.serves();
    node.signal(Signal::TERM);
    assert!(node.wait().success());
    let pipe = node.dir.path().join("node/checkpoints/00000000000fffff-0000000000000001.checkpoint");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo runs").success());
    node.start(&mut command);
    (node, pipe)
}

#[test]
fn a_loading_node_answers_every_request_at_once() {
    let http_port = free_port();
    let (node, pipe) = stuck(&[&format!("--http=127.0.0.1:{http_port}")]);
    let mut client = node.connection();
    for request in [&["PING"][..], &["GET", "k"], &["SET", "k", "w"]] {
        let refused = redis::cmd(request[0]).arg(&request[1..]).exec(&mut client).expect_err("it has no data yet");
        assert_eq!(refused.kind(), ErrorKind::Server(redis::ServerErrorKind::BusyLoading), "{request:?}: {refused}");
    }
    let info: String = redis::cmd("INFO").arg("persistence").query(&mut client).expect("answered");
    assert!(info.contains("loading:1"), "{info}");
    let status = run_kv_node(&["status", "--addr", &format!("127.0.0.1:{}", node.port)]);
    assert!(status.status.success() && String::from_utf8_lossy(&status.stdout).contains("loading"), "{status:?}");
    assert_eq!(http::get(http_port, "/livez").0, 200);
    let (code, reasons) = http::get(http_port, "/readyz");
    assert!(code == 503 && reasons.contains("still loading its data"), "{code} {reasons}");
    let health = run_kv_node(&["health", "--addr", &format!("127.0.0.1:{}", node.port)]);
    assert_eq!((health.status.code(), String::from_utf8_lossy(&health.stdout).into_owned()), (Some(1), reasons));
    // The pipe ends. It is not a checkpoint, so the node starts without it.
    drop(File::options().write(true).open(pipe).expect("the node reads it"));
    let value = eventually("the key that was there", || redis::cmd("GET").arg("k").query::<String>(&mut client));
    assert_eq!(value, "v");
    http::await_ready(http_port);
}

#[test]
fn a_loading_node_can_be_stopped() {
    let (mut node, _pipe) = stuck(&[]);
    redis::cmd("HELLO").exec(&mut node.connection()).expect("answered");
    node.signal(Signal::TERM);
    assert!(node.wait().success(), "SIGTERM ends it with success");
}
