//! Mistakes in operation, with real processes: a node with a new address, an id that is used twice,
//! a copied data directory, garbage on the peer port. The cluster keeps working, and the logs say
//! what to do.

mod copies;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::cluster::{Cluster, Process, Timeouts, eventually, free_port, kv_node, run_kv_node, value_of};

/// A node that does not belong to the `Cluster` of the test. Dropping it ends the process.
struct Extra {
    _process: Process,
    log: PathBuf,
}

impl Extra {
    fn start(arguments: &[String], log: PathBuf) -> Extra {
        File::create(&log).expect("an empty log");
        let mut command = Command::new(kv_node());
        Timeouts::Long.apply(&mut command, 3);
        Extra { _process: Process::start_logged(command.args(arguments), &log), log }
    }

    /// Waits for a line in its log that contains all these words.
    fn expect_line(&self, words: &[&str]) -> String {
        eventually(&format!("a line with {words:?}"), || {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let line = log.lines().find(|line| words.iter().all(|word| line.contains(word)));
            line.map(str::to_owned).ok_or(log)
        })
    }
}

fn loopback() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// The arguments of a node, with other values for some of them.
fn with(cluster: &Cluster, id: usize, changes: &[(&str, &str)]) -> Vec<String> {
    let mut arguments = cluster.arguments(id).to_vec();
    for (option, value) in changes {
        let at = arguments.iter().position(|word| word == option).expect("given") + 1;
        (*value).clone_into(&mut arguments[at]);
    }
    arguments
}

/// Id, address, process and membership of each node, as `kv-node status` shows them.
fn members(cluster: &Cluster) -> Vec<Value> {
    let output = run_kv_node(&["status", "--addr", &cluster.address(1), "--json"]);
    let status: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let nodes = status["nodes"].as_array().expect("a list of nodes").clone();
    nodes
        .iter()
        .map(|node| Value::from(["id", "addr", "pid", "member"].map(|field| node[field].clone()).to_vec()))
        .collect()
}

fn set(cluster: &Cluster, id: usize, value: &str) {
    redis::cmd("SET").arg("key").arg(value).exec(&mut cluster.client(id)).expect("it is confirmed");
}

fn get(cluster: &Cluster, id: usize) -> String {
    redis::cmd("GET").arg("key").query(&mut cluster.client(id)).expect("it is answered")
}

#[test]
fn a_node_can_be_restarted_with_another_address() {
    let mut cluster = Cluster::start();
    set(&cluster, 1, "before");
    cluster.stop(3);
    let address = loopback();
    let peers = value_of(cluster.arguments(3), "--peers");
    let peers = peers.replace(value_of(cluster.arguments(3), "--peer-listen"), &address);
    let arguments = with(&cluster, 3, &[("--peer-listen", &address), ("--peers", &peers)]);
    let _moved = Extra::start(&arguments, cluster.dir(3).with_extension("moved.log"));
    assert_eq!(get(&cluster, 3), "before");
    set(&cluster, 3, "after");
    assert_eq!(get(&cluster, 1), "after");
    eventually("what has happened, and how to make it known for good", || {
        let (log, command) = (cluster.log(1), format!("kv-node member add 3={address}"));
        if log.contains(&command) { Ok(()) } else { Err(log) }
    });
}

#[test]
fn a_second_node_with_the_same_id_is_ignored_and_warns() {
    let cluster = Cluster::start();
    let before = members(&cluster);
    let second = cluster.dir(2).with_extension("second");
    let (listen, peer_listen, dir) = (loopback(), loopback(), second.display().to_string());
    let changes = [("--listen", &*listen), ("--peer-listen", &peer_listen), ("--dir", &dir)];
    let second = Extra::start(&with(&cluster, 2, &changes), second.with_extension("log"));
    second.expect_line(&["WARN", "node 2 is already running", "a unique id"]);
    set(&cluster, 1, "value");
    assert_eq!(members(&cluster), before);
    cluster.settle();
    cluster.expect_match();
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("readable") {
        let entry = entry.expect("readable");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}

/// The copy has everything that identifies a member. The others send it no requests, so it neither
/// votes nor acknowledges entries, and its log says why.
#[test]
fn a_node_on_a_copied_data_directory_is_ignored_and_warns() {
    let mut cluster = Cluster::start();
    set(&cluster, 1, "value");
    let directory = cluster.dir(2).with_extension("copy");
    cluster.stop(2);
    copy(&cluster.dir(2), &directory);
    cluster.run(2);
    cluster.leader();
    let before = members(&cluster);
    let (listen, address, dir) = (loopback(), loopback(), directory.display().to_string());
    let peers = value_of(cluster.arguments(2), "--peers");
    let peers = peers.replace(value_of(cluster.arguments(2), "--peer-listen"), &address);
    let changes = [("--listen", &*listen), ("--peer-listen", &address), ("--dir", &dir), ("--peers", &peers)];
    let second = Extra::start(&with(&cluster, 2, &changes), directory.with_extension("log"));
    second.expect_line(&["WARN", "this node is a copy", "Stop it"]);
    set(&cluster, 3, "still written");
    assert_eq!(members(&cluster), before);
    cluster.settle();
    cluster.expect_match();
}

/// The node answers every connection, so it has handled all of them when the log is read.
#[test]
fn garbage_on_the_peer_port_does_not_fill_the_log() {
    let cluster = Cluster::start();
    let address = value_of(cluster.arguments(1), "--peer-listen");
    for number in 0..300_u32 {
        let mut stream = TcpStream::connect(address).expect("the node listens");
        // A different length each time, so that the reason for the refusal differs, too.
        stream.write_all(&(u32::MAX - number).to_le_bytes()).expect("sent");
        stream.write_all(b"no greeting").expect("sent");
        let mut told = Vec::new();
        // The connection may be reset, because the node does not read everything.
        let _ = stream.read_to_end(&mut told);
    }
    let log = cluster.log(1);
    let lines = log.lines().filter(|line| line.contains("refused")).count();
    assert!((1..30).contains(&lines), "{lines} lines for 300 connections:\n{log}");
}

/// Starting, restarting and adding nodes is normal operation, so the logs contain no warnings.
#[test]
fn normal_operation_logs_no_warnings() {
    let mut cluster = Cluster::start();
    cluster.stop(2);
    set(&cluster, 1, "value");
    cluster.run(2);
    cluster.leader();
    assert_eq!(get(&cluster, 2), "value");
    let new = cluster.join(1);
    let added = run_kv_node(&["member", "add", &new, "--addr", &cluster.address(1)]);
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    for id in 1..=4 {
        let log = cluster.log(id);
        let warnings: Vec<&str> =
            log.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR ")).collect();
        assert_eq!(warnings, Vec::<&str>::new(), "node {id}");
    }
}
