//! JSON documents need a module, which the installed servers lack.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::files::backup;
use super::{connect, run, temporary_directory};
use crate::cluster::resp::read_reply;
use crate::cluster::{Cluster, PATIENCE, eventually};
use crate::data::import::server::Redis;
use crate::redis::differential::redis_server;

const NOTE: &str = "a server without it cannot load this file";
const WARNING: &str = "unless it has the JSON module";

#[test]
fn a_file_with_a_document_says_that_it_needs_the_module() {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    let dir = temporary_directory();
    for (number, (write, needs_module)) in [("SET k v", false), ("JSON.SET j $ [1]", true)].into_iter().enumerate() {
        run(&mut node, write);
        let [own, direct, converted] =
            ["kvb", "rdb", "converted"].map(|end| dir.path().join(format!("{number}.{end}")));
        backup(&["--addr", &cluster.address(1)], &own);
        assert_eq!(backup(&["--addr", &cluster.address(1), "--format", "rdb"], &direct).contains(NOTE), needs_module);
        assert_eq!(backup(&["convert", &own.display().to_string()], &converted).contains(NOTE), needs_module);
        // The type of modules, the key, ReJSON-RL in version 3, and one string.
        let value = b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00";
        let file = std::fs::read(direct).expect("it was written");
        assert_eq!(file.windows(value.len()).any(|window| window == value), needs_module);
    }
}

/// The stream of a replica, after its snapshot.
fn attach(cluster: &Cluster) -> BufReader<TcpStream> {
    let mut stream = BufReader::new(TcpStream::connect(cluster.address(1)).expect("the node listens"));
    stream.get_mut().set_read_timeout(Some(PATIENCE)).expect("it is open");
    stream.get_mut().write_all(b"SYNC\r\n").expect("it is open");
    let line = stream.by_ref().lines().map(|line| line.expect("a line")).find(|line| !line.is_empty());
    let length = line.and_then(|line| line.strip_prefix('$')?.parse().ok()).expect("a length");
    stream.read_exact(&mut vec![0; length]).expect("a snapshot");
    stream
}

#[test]
fn a_replica_gets_changes_of_documents_and_the_log_warns_of_the_module() {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    run(&mut node, "SET k v");
    let mut replica = attach(&cluster);
    assert!(!cluster.log(1).contains(WARNING));

    run(&mut node, &format!(r#"JSON.SET j $ {{"a":[{}1]}}"#, "0.5,".repeat(1000)));
    run(&mut node, r"JSON.NUMINCRBY j a[-1] 1; JSON.ARRTRIM j a -900 -1; JSON.SET j $['odd\\'] 1");
    let commands = std::iter::repeat_with(|| read_reply(&mut replica).expect("a command"));
    let commands = commands.map(|command| command.items().iter().filter_map(|word| word.text()).collect::<Vec<_>>());
    let commands: Vec<Vec<String>> =
        commands.filter(|words| words.get(1).is_some_and(|key| key == "j")).take(4).collect();
    assert_eq!(
        commands.iter().map(|words| &words[0]).collect::<Vec<_>>(),
        ["RESTORE", "JSON.SET", "JSON.ARRTRIM", "RESTORE"]
    );
    assert_eq!(commands[2][2..], [r#"$["a"]"#, "101", "1000"]);

    let _second = attach(&cluster);
    eventually("a warning", || Some(cluster.log(1)).filter(|log| log.contains(WARNING)).ok_or("none"));
}

/// Starts a Redis that skips the commands that it does not know, and lets it follow a new node.
fn follow_with(options: &str) -> (Cluster, Redis) {
    let cluster = Cluster::start_one();
    let mut node = connect(&cluster, 1);
    let primary = cluster.address(1).replace(':', " ");
    let redis = Redis::start_program(redis_server(), &format!("--replicaof {primary} {options}"));
    assert_eq!(node.ask("KV.WAITREDIS 1 30000").integer(), Some(1));
    (cluster, redis)
}

#[test]
fn a_replica_that_skips_data_is_not_counted_until_it_has_a_new_snapshot() {
    let before_7_4 = "--rename-command HPTTL a --rename-command HPEXPIREAT b";
    for (options, write, skipped) in [
        ("", "JSON.SET k $ [1]", "skips JSON documents"),
        (before_7_4, "HSET k f v; HEXPIRE k 9000 FIELDS 1 f", "skips hash fields with TTLs"),
    ] {
        let (cluster, redis) = follow_with(options);
        let mut node = connect(&cluster, 1);
        run(&mut node, &format!("{write}; SET later 1"));
        eventually("the replica has acknowledged all", || {
            let info = node.ask("INFO replication").text().expect("a text");
            if info.contains("state=incomplete") && info.contains("entries_behind=0") { Ok(()) } else { Err(info) }
        });
        assert_eq!(node.ask("KV.WAITREDIS 1 1").integer(), Some(0));
        eventually(skipped, || Some(cluster.log(1)).filter(|log| log.contains(skipped)).ok_or("no warning"));

        run(&mut node, "DEL k");
        run(&mut redis.connect(), "CLIENT KILL TYPE master");
        assert_eq!(node.ask("KV.WAITREDIS 1 30000").integer(), Some(1));
    }
}

#[test]
fn a_replica_that_knows_the_commands_of_the_module_is_counted() {
    let (cluster, _redis) = follow_with("--rename-command TYPE JSON.TYPE");
    let mut node = connect(&cluster, 1);
    run(&mut node, "MULTI; JSON.SET j $ [1]; HSET k f v; HEXPIRE k 9000 FIELDS 1 f; EXEC");
    assert_eq!(node.ask("KV.WAITREDIS 1 30000").integer(), Some(1));
    assert_eq!(cluster.log(1).matches("sending the data to a Redis replica").count(), 1);
}
