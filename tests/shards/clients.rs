//! The cluster modes of client libraries and of Redis' tools.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use super::Sharded;
use crate::cluster::{Process, Timeouts, eventually, free_port_block, kv_node, require};
use crate::redis::clients::roles::RoleListener;

fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis/clients");
    let mut command = Command::new(program);
    command.env("PYTHONPATH", clients.join("site-packages")).env("PYTHONDONTWRITEBYTECODE", "1").current_dir(clients);
    let output = command.args(arguments).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("{program} {arguments:?}: {text}")) }
}

#[test]
fn libraries_and_tools_find_all_shards() {
    require(&["python3", "node", "redis-cli", "redis-benchmark"]);
    let cluster = Sharded::start(&[1, 3, 1]);
    let (address, port) = (cluster.address(1, 0), cluster.nodes[1][0].port.to_string());
    for (program, script) in [("python3", "shards.py"), ("node", "shards.js")] {
        run(program, &[script, &port]).unwrap_or_else(|failure| panic!("{failure}"));
    }
    let check = eventually("a consistent map", || run("redis-cli", &["--cluster", "check", &address]));
    assert!(check.contains("All 16384 slots covered") && check.contains("in 3 masters"), "{check}");
    let benchmark =
        run("redis-benchmark", &["--cluster", "-p", &port, "-q", "-n", "300", "-c", "6", "-t", "set,lpush"]);
    assert!(benchmark.as_ref().is_ok_and(|text| text.contains("LPUSH: ") && !text.contains("rror")), "{benchmark:?}");
}

#[test]
fn the_nodes_of_all_shards_announce_a_new_primary() {
    let mut cluster = Sharded::start(&[3, 1]);
    let old = cluster.leader(0);
    let followers = [1, 2].map(|step| cluster.address(0, (old + step) % 3));
    let listeners = [&cluster.address(1, 0), &followers[0], &followers[1]].map(|address| RoleListener::pair(address));

    cluster.kill(0, old);
    for mut listener in listeners.into_iter().flatten() {
        listener.await_primary(&followers);
    }
}

#[test]
fn one_command_starts_a_sharded_cluster() {
    require(&["redis-cli"]);
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port_block());
    let mut command = Command::new(kv_node());
    Timeouts::Long.apply(&mut command, 1);
    command.args(["cluster", "--shards=3", "--nodes=1", &format!("--port={port}"), "--dir"]).arg(dir.path());
    let output = dir.path().join("output");
    let _cluster = Process::start_supervisor(command.stdout(File::create(&output).expect("writable")));
    eventually("the leaders", || {
        let text = std::fs::read_to_string(&output).expect("readable");
        if text.contains("leader of shard 3: node 3 ") { Ok(()) } else { Err(text) }
    });
    for (words, expected) in [(["set", "a", "1"].as_slice(), "OK\n"), (&["get", "a"], "1\n")] {
        assert_eq!(run("redis-cli", &[&["-c", "-p", &port.to_string()], words].concat()).as_deref(), Ok(expected));
    }
}
