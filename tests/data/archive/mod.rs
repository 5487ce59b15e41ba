//! The archive of a cluster, from which it is restored to any index or time.

mod bucket;
mod busy;
mod clocks;
mod copies;
mod damage;
mod doctor;
mod empty_start;
mod env_file;
mod histories;
mod keep;
mod mistake;
mod replay;
mod rollback;
mod server;
mod shutdown;
mod slow;
mod status;
mod stores;

use std::path::{Path, PathBuf};
use std::process::Command;

use redis::Commands;
use serde_json::Value;

use crate::cluster::{Cluster, Setup, eventually, kv_node};

/// Short, so that the tests need not wait.
const OPTIONS: [&str; 2] = ["--archive-interval", "100ms"];

/// `kv-node` with these variables.
fn command(arguments: &[&str], variables: &[(String, String)]) -> Command {
    let mut command = Command::new(kv_node());
    command.args(arguments).envs(variables.iter().cloned());
    command
}

/// A cluster that is not started yet, with these arguments and variables for each node.
fn prepare(arguments: &[&str], variables: &[(String, String)]) -> Cluster {
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    Cluster::prepare(Setup { arguments, variables: variables.to_vec(), ..Setup::default() })
}

/// A running cluster of one node.
fn start_one(arguments: &[&str], variables: &[(String, String)]) -> Cluster {
    let mut cluster = prepare(arguments, variables);
    let port = cluster.address(1).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let mut arguments = cluster.arguments(1).to_vec();
    let peers = arguments.iter().position(|word| word == "--peers").expect("it is there") + 1;
    arguments[peers] = arguments[peers].split(',').next().expect("node 1").to_owned();
    cluster.use_arguments(1, port, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.run(1);
    cluster.leader_among(&[1]);
    cluster
}

/// Waits until the status of the archive on a node satisfies a condition, and returns it.
fn status_when(cluster: &Cluster, id: usize, what: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let status = cluster.ask(id).map_or(Value::Null, |mut status| status["archive"].take());
        if !status.is_null() && is_reached(&status) { Ok(status) } else { Err(status) }
    })
}

/// Runs `kv-node`, which must succeed, and returns the JSON that it prints.
pub(crate) fn json(arguments: &[&str], variables: &[(String, String)]) -> Value {
    let output = command(arguments, variables).arg("--json").output().expect("kv-node runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Runs `kv-node`, which must fail and leave no file in its working directory. Returns what it
/// prints.
fn refusal(arguments: &[&str], variables: &[(String, String)]) -> String {
    let place = tempfile::tempdir().expect("temporary directory");
    let output = command(arguments, variables).current_dir(&place).output().expect("kv-node runs");
    assert!(!output.status.success(), "{arguments:?}");
    assert_eq!(std::fs::read_dir(&place).expect("listed").count(), 0, "{arguments:?} has left files");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// What a backup says of the present state: index, time and hash.
pub(crate) fn state(cluster: &Cluster, id: usize) -> Value {
    let file = cluster.dir(0).with_file_name("backup");
    let file = file.to_str().expect("a plain path");
    json(&["backup", "--addr", &cluster.address(id), "--to", file, "--force"], &[])
}

/// Waits until the archive has this entry. Returns the node that writes it.
pub(crate) fn archived(cluster: &Cluster, ids: &[usize], index: &Value) -> usize {
    eventually("the archive has the entry", || {
        let all: Vec<(usize, Value)> =
            ids.iter().filter_map(|id| Some((*id, cluster.ask(*id)?["archive"].take()))).collect();
        let writer =
            all.iter().find(|(_, archive)| archive["writes"] == true && archive["last"].as_u64() >= index.as_u64());
        writer.map(|(id, _)| *id).ok_or_else(|| format!("{index}: {all:?}"))
    })
}

/// Restores from an archive, and returns what was printed.
pub(crate) fn restore(archive: &str, dir: &Path, more: &[&str], variables: &[(String, String)]) -> Value {
    let dir = dir.to_str().expect("a plain path");
    json(&[&["restore", archive, "--dir", dir], more].concat(), variables)
}

pub(crate) fn expect_equal(restored: &Value, original: &Value) {
    for field in ["hash", "pairs", "bytes"] {
        assert_eq!(restored[field], original[field], "{field} of {restored} and {original}");
    }
}

/// Writes of several kinds, some of which depend on the time or on earlier writes.
fn write(cluster: &Cluster, id: usize, round: u32) {
    let mut client = cluster.client(id);
    for number in 0..50 {
        let mut several = redis::pipe();
        several.incr("count", 1).ignore();
        several.append("log", format!("{round}.{number};")).ignore();
        several.pset_ex(format!("short:{number}"), "x", 1 + number).ignore();
        several.set_ex(format!("long:{number}"), round, 100_000).ignore();
        several.exec(&mut client).expect("confirmed");
    }
}

/// Waits until the clock of the cluster is beyond that of this state, which nothing changes any
/// more.
fn pass(cluster: &Cluster, id: usize, state: &Value) {
    eventually("the clock goes on", || {
        let (seconds, micros): (u64, u64) = redis::cmd("TIME").query(&mut cluster.client(id)).expect("answered");
        let now_ms = seconds * 1000 + micros / 1000;
        if Some(now_ms) > state["clock_ms"].as_u64().map(|ms| ms + 1) { Ok(()) } else { Err(now_ms) }
    });
}

/// Keys that expire soon would make two states at different times differ.
fn until_expired(cluster: &Cluster, id: usize) {
    eventually("short keys expire", || {
        let keys: Vec<String> = cluster.client(id).keys("short:*").expect("readable");
        if keys.is_empty() { Ok(()) } else { Err(keys.len()) }
    });
}

pub(crate) fn sub_dir(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir(0).with_file_name(name)
}

#[test]
fn a_cluster_is_restored_to_any_index_and_time_although_its_writer_was_killed() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().join("new").display().to_string();
    let arguments = [&["--archive", &archive], &OPTIONS[..], &["--archive-copy-interval", "1s"]].concat();
    let arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    let mut cluster = Cluster::start_with(Setup { arguments, ..Setup::default() });

    let mut states: Vec<Value> = Vec::new();
    let (mut writer, mut alive) = (0, vec![1, 2, 3]);
    // What was written before the archive began cannot be restored.
    archived(&cluster, &alive, &Value::from(1));
    for round in 0..4 {
        // The store refuses writes that were checked against other rights than those in force.
        let user = format!("user-{round}");
        redis::cmd("ACL").arg(&["SETUSER", &user, "on", "+get"]).exec(&mut cluster.client(alive[0])).expect("defined");
        write(&cluster, alive[0], round);
        until_expired(&cluster, alive[0]);
        let state = state(&cluster, alive[0]);
        pass(&cluster, alive[0], &state);
        if round == 1 {
            // Some entries are on their way.
            writer = archived(&cluster, &alive, &states[0]["index"]);
            cluster.kill(writer);
            alive.retain(|id| *id != writer);
            cluster.leader_among(&alive);
        }
        states.push(state);
    }
    let successor = archived(&cluster, &alive, &states[3]["index"]);
    assert_ne!(successor, writer);
    cluster.run(writer);
    cluster.leader();
    cluster.expect_match();

    for (number, state) in states.iter().enumerate() {
        let (index, clock_ms) = (state["index"].to_string(), state["clock_ms"].to_string());
        for (option, value) in [("--to-index", &index), ("--to-time", &clock_ms)] {
            let restored = restore(&archive, &sub_dir(&cluster, &format!("{number}{option}")), &[option, value], &[]);
            expect_equal(&restored, state);
        }
    }
    let shown = json(&["backup", "verify", &archive], &[]);
    assert_eq!(shown["histories"].as_array().map(Vec::len), Some(1), "{shown}");
    assert_eq!(shown["histories"][0]["states"].as_array().map(Vec::len), Some(1), "{shown}");
    let later = refusal(&["restore", &archive, "--dir", "unused", "--to-time", "2100-01-01 UTC"], &[]);
    assert!(later.contains("after the end of the archive"), "{later}");

    let mut new = Cluster::prepare_one();
    let newest = restore(&archive, &new.dir(1), &[], &[]);
    expect_equal(&newest, &states[3]);
    new.run_with(1, &["--archive", &archive, "--archive-interval", "100ms"]);
    new.leader();
    let users: Vec<String> = redis::cmd("ACL").arg("USERS").query(&mut new.client(1)).expect("answered");
    assert_eq!(users, ["default", "user-0", "user-1", "user-2", "user-3"]);
    write(&new, 1, 9);
    archived(&new, &[1], &state(&new, 1)["index"]);
    assert_eq!(new.client(1).get::<_, u64>("count"), Ok(250));
    let several = refusal(&["restore", &archive, "--dir", "unused"], &[]);
    assert!(
        several.contains("--history") && several.contains(newest["cluster_id"].as_str().expect("text")),
        "{several}"
    );
}
