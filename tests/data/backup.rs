//! The data of a running cluster becomes a file, and the file a new cluster.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redis::{Commands, Connection};
use serde_json::Value;

use crate::cluster::http::expect_not_ready;
use crate::cluster::resp::{self, several};
use crate::cluster::{Cluster, Setup, eventually, free_port, kv_node, run_kv_node};

/// Far in the future, so that nothing expires while the test runs.
const DEADLINE_S: u64 = 4_102_444_800;

/// Runs `kv-node` with `--json`, and returns what it prints.
fn run(arguments: &[&str]) -> Value {
    let output = run_kv_node(&[arguments, &["--json"]].concat());
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Runs `kv-node`, which must refuse, and returns its reason.
fn refusal(arguments: &[&str]) -> String {
    let output = run_kv_node(arguments);
    assert!(!output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn backup(cluster: &Cluster, id: usize, to: &str) -> Value {
    run(&["backup", "--addr", &cluster.address(id), "--to", to])
}

/// Several megabytes, so that the backup has many pieces; and keys that expire.
fn fill(client: &mut Connection) {
    let mut large = redis::pipe();
    for number in 0..3_000 {
        large.set(format!("large:{number}"), vec![number as u8; 1000]).ignore();
    }
    large.exec(client).expect("confirmed");
    let _: () = client.set(b"\0binary\xff", b"\r\n\0").expect("confirmed");
    let _: () = client.set("session", "lasts").expect("confirmed");
    let _: () = client.expire_at("session", DEADLINE_S as i64).expect("confirmed");
    let _: () = client.pset_ex("gone", "soon", 1).expect("confirmed");
    eventually("it expires", || match client.exists("gone") {
        Ok(false) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Each transaction adds a key and counts it, so every state has as many keys as it counts.
fn count_up(mut client: Connection, counted: &AtomicU64, stop: &AtomicBool) {
    while !stop.load(Ordering::SeqCst) {
        let next = counted.load(Ordering::SeqCst) + 1;
        let mut transaction = redis::pipe();
        transaction.atomic().set(format!("counted:{next}"), next).ignore().incr("count", 1).ignore();
        transaction.exec(&mut client).expect("confirmed");
        counted.store(next, Ordering::SeqCst);
    }
}

/// Stops the writer also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Makes a backup from a follower while a client writes. Returns what was printed, and how many
/// writes were confirmed before.
fn backup_under_writes(cluster: &Cluster, file: &str) -> (Value, u64) {
    let follower = cluster.leader() % 3 + 1;
    let (counted, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| count_up(cluster.client(follower % 3 + 1), &counted, &stop));
        let at_least = |count| {
            eventually(
                "writes go on",
                || if counted.load(Ordering::SeqCst) >= count { Ok(()) } else { Err("not yet") },
            );
        };
        at_least(100);
        let before = counted.load(Ordering::SeqCst);
        let summary = backup(cluster, follower, file);
        at_least(counted.load(Ordering::SeqCst) + 100);
        (summary, before)
    })
}

/// The index in the version of a key.
fn version_of(client: &mut Connection, key: &str) -> u64 {
    let mark: u64 = redis::cmd("KV.MARK").query(client).expect("confirmed");
    let pairs: Vec<(String, u64, u64, String)> = eventually("the mark is applied", || {
        redis::cmd("KV.PAIRS").arg(mark).arg(key).arg(format!("{key}\0")).query(client)
    });
    assert_eq!((pairs.len(), pairs[0].0.as_str()), (1, key));
    pairs[0].1
}

#[test]
fn a_backup_becomes_a_new_cluster() {
    let old = Cluster::start();
    fill(&mut old.client(1));
    let file = old.dir(0).with_file_name("backup");
    let file = file.to_str().expect("a plain path");
    let (summary, confirmed) = backup_under_writes(&old, file);
    assert_eq!(run(&["backup", "verify", file]), summary);
    assert_eq!(run(&["backup", "inspect", file]), summary);
    assert!(refusal(&["backup", "--addr", &old.address(1), "--to", file]).contains("--force"));

    let damaged = format!("{file}-damaged");
    let mut bytes = std::fs::read(file).expect("readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, bytes).expect("written");

    let mut new = Cluster::prepare_one();
    let dir = new.dir(1);
    let dir = dir.to_str().expect("a plain path");
    for command in [&["backup", "verify", &damaged][..], &["restore", &damaged, "--dir", dir]] {
        let reason = refusal(command);
        assert!(reason.contains("the backup is corrupt"), "{reason}");
    }
    let mut restored = run(&["restore", file, "--dir", dir]);
    restored.as_object_mut().expect("an object").remove("settings");
    assert_eq!(restored, summary);
    assert!(refusal(&["restore", file, "--dir", dir]).contains("is not empty"));
    new.run(1);
    new.leader();
    let joins = new.join(1);
    let added = run_kv_node(&["member", "add", &joins, "--addr", &new.address(1)]);
    assert!(added.status.success(), "{added:?}");
    new.expect_match();

    let again = backup(&new, 2, &format!("{file}-again"));
    for field in ["hash", "pairs", "bytes"] {
        assert_eq!(again[field], summary[field], "{field}");
    }
    assert_ne!(again["cluster_id"], summary["cluster_id"]);
    let last = summary["index"].as_u64().expect("a number");
    assert!(again["index"].as_u64() > Some(last) && again["term"].as_u64() > summary["term"].as_u64());
    assert!(again["clock_ms"].as_u64() >= summary["clock_ms"].as_u64(), "{again:#}");

    let mut client = new.client(2);
    let (count, keys): (u64, Vec<String>) =
        (client.get("count").expect("readable"), client.keys("counted:*").expect("readable"));
    assert!(count >= confirmed, "{count} of at least {confirmed} writes");
    assert_eq!(keys.len() as u64, count, "the state of one moment");
    assert_eq!(client.get::<_, Vec<u8>>(b"\0binary\xff").expect("readable"), b"\r\n\0");
    assert_eq!(redis::cmd("EXPIRETIME").arg("session").query(&mut client), Ok(DEADLINE_S));
    assert_eq!(client.exists("gone"), Ok(false));
    let _: () = client.set("new", "value").expect("confirmed");
    assert!(version_of(&mut client, "new") > last, "versions stay unique");
}

/// A backup of a cluster in which `key` has this value, and so has the one element of `jobs`. The
/// cluster has the file.
fn backup_with(value: &str) -> (Cluster, String) {
    let mut old = Cluster::start_one();
    let _: () = old.client(1).set("key", value).expect("confirmed");
    let _: () = old.client(1).rpush("jobs", value).expect("confirmed");
    let file = old.dir(0).with_file_name("backup").display().to_string();
    backup(&old, 1, &file);
    old.stop(1);
    (old, file)
}

fn restore(cluster: &Cluster, id: usize, file: &str) {
    run(&["restore", file, "--dir", &cluster.dir(id).display().to_string(), "--id", &id.to_string()]);
}

/// Starts a node, and returns its port for HTTP.
fn run_monitored(cluster: &mut Cluster, id: usize) -> u16 {
    let port = free_port();
    cluster.run_with(id, &["--http", &format!("127.0.0.1:{port}")]);
    port
}

/// Expects that a node refuses writes and a read with this error.
fn expect_error(cluster: &Cluster, id: usize, code: &str, reason: &str) {
    for request in ["SET key refused", "GET key", "RPUSH jobs refused", "PFADD visitors refused"] {
        let words: Vec<&str> = request.split(' ').collect();
        let error = redis::cmd(words[0]).arg(&words[1..]).exec(&mut cluster.client(id)).expect_err("refused");
        assert!(error.code() == Some(code) && error.to_string().contains(reason), "node {id}, {request}: {error}");
    }
}

fn wait_for_value(cluster: &Cluster, id: usize, value: &str) {
    let found: String = eventually("the node serves", || cluster.client(id).get("key"));
    assert_eq!(found, value, "node {id}");
}

/// The first request that node 2 serves is a blocking pop. No event has told of the restored list.
fn a_worker_gets_the_restored_job_and_a_later_one(cluster: &Cluster) {
    let mut worker = resp::Connection::open(&cluster.address(2)).expect("the node listens");
    let restored = eventually("the node serves", || match format!("{:?}", worker.ask("BLPOP jobs 0")) {
        reply if reply.starts_with("-LOADING") || reply.starts_with("-CLUSTERDOWN") => Err(reply),
        reply => Ok(reply),
    });
    assert_eq!(restored, r#"*[$"jobs", $"saved"]"#);
    worker.send(&several("BLPOP jobs 0"));
    eventually("the worker waits", || {
        let info: String = redis::cmd("INFO").arg("clients").query(&mut cluster.client(2)).expect("answered");
        if info.contains("blocked_clients:1\r") { Ok(()) } else { Err(info) }
    });
    wait_for_value(cluster, 3, "saved");
    assert_eq!(cluster.client(3).rpush("jobs", "later"), Ok(1));
    assert_eq!(format!("{:?}", worker.receive()), r#"*[$"jobs", $"later"]"#);
    assert_eq!(cluster.client(3).exists("jobs"), Ok(false));
}

#[test]
fn a_restored_cluster_has_the_settings_of_the_old_one() {
    let expected = [
        ("maxmemory-policy", "allkeys-lru"),
        ("maxmemory-formula", "2"),
        ("notify-keyspace-events", "xE"),
        ("script-timeout-ms", "900"),
    ];
    let await_settings = |cluster: &Cluster, expected: &[(&str, &str)]| {
        for (name, value) in expected {
            eventually(name, || {
                match redis::cmd("CONFIG").arg("GET").arg(name).query::<(String, String)>(&mut cluster.client(1)) {
                    Ok((_, found)) if found == *value => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            });
        }
    };
    let mut old = Cluster::prepare_one();
    old.run_with(1, &["--maxmemory-policy=allkeys-lru", "--notify-keyspace-events=Ex"]);
    old.leader();
    redis::cmd("CONFIG").arg(&["SET", "script-timeout-ms", "900"]).exec(&mut old.client(1)).expect("confirmed");
    await_settings(&old, &expected);
    let file = old.dir(0).with_file_name("backup").display().to_string();
    backup(&old, 1, &file);

    let mut new = Cluster::prepare_one();
    restore(&new, 1, &file);
    new.run_with(1, &["--maxmemory-policy=volatile-ttl"]);
    new.leader();
    await_settings(&new, &expected);

    // The options fill in what a backup lacks.
    let ((_other, file), mut new) = (backup_with("saved"), Cluster::prepare_one());
    restore(&new, 1, &file);
    new.run_with(1, &["--maxmemory-policy=volatile-ttl"]);
    await_settings(&new, &[("maxmemory-policy", "volatile-ttl")]);
}

#[test]
fn one_backup_restored_on_every_node_becomes_one_cluster() {
    let ((_old, file), (_other, other_file)) = (backup_with("saved"), backup_with("other"));
    let mut new = Cluster::prepare(Setup::default());
    restore(&new, 1, &other_file);
    restore(&new, 2, &file);
    restore(&new, 3, &file);
    let port = run_monitored(&mut new, 3);
    new.run(2);
    expect_error(&new, 2, "LOADING", "start every node");
    expect_not_ready(port, &new.address(3), "data", "this node was restored");

    new.run(1);
    expect_not_ready(port, &new.address(3), "member", "this node and its peers were restored from different backups");
    expect_error(&new, 3, "CLUSTERDOWN", "different backups");
    new.kill(1);
    std::fs::remove_dir_all(new.dir(1)).expect("removed");
    restore(&new, 1, &file);
    new.run(1);
    a_worker_gets_the_restored_job_and_a_later_one(&new);
    (1..=3).for_each(|id| wait_for_value(&new, id, "saved"));
    new.expect_match();
    let _: () = new.client(1).set("key", "later").expect("confirmed");
    new.kill(1);
    wait_for_value(&new, 3, "later");
}

#[test]
fn nodes_whose_peers_are_another_cluster_serve_only_if_told_to() {
    let (_old, file) = backup_with("saved");
    let mut split = Cluster::prepare(Setup::default());
    for id in [1, 2] {
        restore(&split, id, &file);
        // Earlier releases do not write this file, and each node is a cluster of its own.
        let _ = std::fs::remove_file(split.dir(id).join("checkpoints/restored"));
    }
    let port = run_monitored(&mut split, 1);
    wait_for_value(&split, 1, "saved");
    split.run(2);
    expect_error(&split, 2, "CLUSTERDOWN", "another cluster");
    expect_not_ready(port, &split.address(1), "member", "peers of this node belong to another cluster");
    expect_error(&split, 1, "CLUSTERDOWN", "another cluster");
    eventually("the log says so", || match split.log(1) {
        log if log.contains("this node refuses all requests: peers of this node belong to another cluster") => Ok(()),
        log => Err(log),
    });
    split.stop(2);
    split.run_with(2, &["--ignore-other-clusters"]);
    wait_for_value(&split, 2, "saved");
}

/// What is left of a cluster can be saved.
#[test]
fn a_node_without_a_majority_gives_what_it_has() {
    let mut cluster = Cluster::start_with(Setup::impatient());
    let _: () = cluster.client(1).set("k", "v").expect("confirmed");
    cluster.settle();
    cluster.kill(2);
    cluster.kill(3);
    let file = cluster.dir(0).with_file_name("backup");
    let file = file.to_str().expect("a plain path");
    let arguments = ["backup", "--addr", &cluster.address(1), "--to", file];
    assert!(refusal(&arguments).contains("--stale"));
    assert!(!Path::new(file).exists());
    assert_eq!(run(&[&arguments[..], &["--stale"]].concat())["pairs"], 1);
}

#[test]
fn a_restored_cluster_of_any_size_has_the_fast_state_hash_when_it_serves() {
    let old = Cluster::start_one();
    let mut client = old.client(1);
    // A cluster of this size does not switch by itself once it serves.
    for number in 0..10 {
        redis::cmd("SETRANGE").arg((format!("big{number}"), 1 << 20, "x")).exec(&mut client).expect("confirmed");
    }
    let file = old.dir(0).with_file_name("backup").display().to_string();
    backup(&old, 1, &file);

    let mut new = Cluster::prepare_one();
    restore(&new, 1, &file);
    new.run(1);
    eventually("a write", || redis::cmd("SET").arg(("key", "value")).exec(&mut new.client(1)));
    let said = run_kv_node(&["rehash", "--addr", &new.address(1)]);
    assert!(String::from_utf8_lossy(&said.stdout).contains("already has the faster"), "{said:?}");

    let own: Vec<&str> = new.arguments(1)[1..].iter().map(String::as_str).collect();
    let findings = String::from_utf8(run_kv_node(&[&["doctor"], &own[..]].concat()).stdout).expect("text");
    assert!(!findings.is_empty() && !findings.contains("kv-node rehash"), "{findings}");
}

#[test]
fn a_restore_hides_no_database_and_guesses_no_time_zone() {
    let mut old = Cluster::prepare_one();
    old.run_with(1, &["--databases=32"]);
    old.leader();
    let write = redis::pipe().cmd("SELECT").arg(20).cmd("SET").arg(("key", "value")).clone();
    eventually("a write", || write.exec(&mut old.client(1)));
    let [file, dir, config] =
        ["backup", "restored", "node.toml"].map(|name| old.dir(0).with_file_name(name).display().to_string());
    backup(&old, 1, &file);

    let said = refusal(&["restore", &file, "--dir", &dir]);
    assert!(said.contains("would hide 1 of them") && said.contains("databases = 21"), "{said}");
    assert!(!Path::new(&dir).exists());
    std::fs::write(&config, format!("dir = '{dir}'\ndatabases = 21")).expect("writable");
    run(&["restore", &file, "--config", &config]);
    let printed = run_kv_node(&["restore", &file, "--dir", &format!("{dir}-2"), "--databases=21"]);
    assert!(String::from_utf8_lossy(&printed.stdout).contains("ALL_NODES --databases 21"), "{printed:?}");

    let mut restore = Command::new(kv_node());
    restore.args(["restore", &file, "--dir", &dir, "--to-time", "2026-05-01 12:00"]).env("TZ", "EET-2");
    let said = String::from_utf8(restore.output().expect("kv-node runs").stderr).expect("text");
    assert!(said.contains("2026-05-01T12:00:00+02:00 for local time"), "{said}");
}
