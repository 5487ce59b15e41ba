//! The commands with which an operator sets up, tries and repairs a cluster. This file has `kv-node
//! doctor` and `kv-node bench`.

mod access;
mod node_file;
mod openssl;
mod production;
mod rehash;
mod spellings;
mod two_disks;

use std::fs;
use std::net::TcpListener;
use std::process::Output;
use std::thread;

use serde_json::Value;

use crate::cluster::certificates::{Authority, Validity};
use crate::cluster::{Cluster, Setup, eventually, free_port, run_kv_node};

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {}", text(output)))
}

/// The findings of one check, each as `level: text`.
fn findings(json: &Value, check: &str) -> Vec<String> {
    let all = json["findings"].as_array().expect("findings").iter().filter(|finding| finding["check"] == check);
    all.map(|finding| format!("{}: {}", finding["level"].as_str().unwrap(), finding["found"].as_str().unwrap()))
        .collect()
}

#[test]
fn doctor_names_what_keeps_a_node_from_working() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let dir = home.path().join("new/node");
    let held = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (taken, free, peer) = (held.local_addr().expect("an address").to_string(), free_port(), free_port());
    let files = tempfile::tempdir().expect("temporary directory");
    let settings = files.path().join("node.toml").display().to_string();
    let own =
        format!("id = 1\ndir = '{}'\npeer-listen = '127.0.0.1:{peer}'\npeers = '1=127.0.0.1:{peer}'\n", dir.display());
    fs::write(&settings, own).expect("written");
    let doctor = |listen: &str, more: &[&str]| {
        run_kv_node(&[&["doctor", "--config", &settings, "--listen", listen], more].concat())
    };
    let free = format!("127.0.0.1:{free}");
    let output = doctor(&free, &["--json"]);
    let found = json(&output);
    assert_eq!((output.status.code(), &found["works"]), (Some(0), &Value::Bool(true)), "{found:#}");
    assert!(findings(&found, "sync")[0].contains("fsync latency: median "), "{found:#}");
    for check in ["directory", "space", "open files", "memory", "clock"] {
        assert!(!findings(&found, check).is_empty(), "{check} is not in {found:#}");
    }
    let without_advice = found["findings"]
        .as_array()
        .expect("findings")
        .iter()
        .find(|one| one["level"] != "ok" && one["advice"].is_null());
    assert_eq!(without_advice, None);
    assert_eq!(fs::read_dir(home.path()).expect("readable").count(), 0, "it leaves nothing");

    let output = doctor(&taken, &[]);
    let shown = text(&output);
    assert!(output.status.code() == Some(1) && shown.contains("PROBLEM  ports"), "{shown}");
    assert!(shown.contains("stop the process that uses the address, or set another --listen"), "{shown}");
    drop(held);

    let authority = Authority::new();
    let trusted = authority.write(&files.path().join("authority.pem"));
    for (validity, code) in [(Validity::Valid, 0), (Validity::Expired, 1)] {
        let [cert, key] = authority.issue(&files.path().join("node.pem"), validity);
        let output = doctor(&free, &["--peer-cert", &cert, "--peer-key", &key, "--peer-authority", &trusted]);
        assert_eq!(output.status.code(), Some(code), "{validity:?}: {}", text(&output));
    }
}

#[test]
fn doctor_works_beside_a_running_node() {
    let mut cluster = Cluster::start();
    let gone = cluster.leader() % 3 + 1;
    cluster.kill(gone);
    let id = gone % 3 + 1;
    let own: Vec<&str> = cluster.arguments(id)[1..].iter().map(String::as_str).collect();
    let output = run_kv_node(&[&["doctor", "--json"], &own[..]].concat());
    let found = json(&output);
    assert_eq!(output.status.code(), Some(0), "{found:#}");
    assert!(findings(&found, "ports").iter().all(|port| port.contains("this node is running (pid ")), "{found:#}");
    let peers = findings(&found, "peers");
    assert_eq!(peers.iter().filter(|peer| peer.starts_with("ok")).count(), 1, "{peers:?}");
    assert!(peers.iter().any(|peer| peer.starts_with(&format!("warning: node {gone} is unreachable"))), "{peers:?}");
    assert!(findings(&found, "version")[0].starts_with(&format!("ok: node {id} ")), "{found:#}");
    assert!(findings(&found, "clock")[0].starts_with("ok: the local clock is "), "{found:#}");
}

/// The number of keys, with the password if there is one.
fn keys_count(cluster: &Cluster, id: usize, password: &str) -> u64 {
    let client = redis::Client::open(format!("redis://{password}{}/", cluster.address(id))).expect("valid address");
    redis::cmd("DBSIZE").query(&mut client.get_connection().expect("a connection")).expect("a number")
}

#[test]
fn bench_counts_every_request_and_removes_its_keys() {
    let files = tempfile::tempdir().expect("temporary directory");
    let file = files.path().join("password").display().to_string();
    fs::write(&file, "secret\n").expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--password-file", &file]);
    let address = cluster.address(1);
    let access = ["--addr", &address, "--password-file", &file];
    eventually("the node can serve", || {
        let health = run_kv_node(&[&["health"], &access[..]].concat());
        if health.status.success() { Ok(()) } else { Err(text(&health)) }
    });
    let load = ["bench", "--clients", "3", "--pipeline", "4", "--keys", "1500", "--requests", "2001", "--reads", "25%"];
    let output = run_kv_node(&[&load, &access[..], &["--json"]].concat());
    let report = json(&output);
    assert_eq!((output.status.code(), &report["requests"]), (Some(0), &2001.into()), "{report:#}");
    assert_eq!(report["errors"], Value::Object(Default::default()));
    let latency = &report["latency_us"];
    let count = |kind: &str| latency[kind]["count"].as_u64().expect("a count");
    assert!(count("reads") > 0 && count("writes") > count("reads"), "{report:#}");
    assert_eq!(count("reads") + count("writes"), 2001);
    let histogram = report["histogram"].as_array().expect("a histogram");
    assert_eq!(histogram.iter().filter_map(|range| range["requests"].as_u64()).sum::<u64>(), 2001, "{report:#}");
    assert!(latency["all"]["p50"].as_u64() <= latency["all"]["p99_9"].as_u64(), "{report:#}");
    assert_eq!(keys_count(&cluster, 1, ":secret@"), 0, "it removes its keys");

    let refused = run_kv_node(&["bench", "--addr", &address]);
    assert!(refused.status.code() == Some(1) && text(&refused).contains("NOAUTH"), "{}", text(&refused));
}

#[test]
fn bench_logs_in_as_its_user_and_asks_for_local_reads() {
    let files = tempfile::tempdir().expect("temporary directory");
    let file = files.path().join("password").display().to_string();
    fs::write(&file, "secret\n").expect("written");
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &[]);
    let address = cluster.address(1);
    eventually("a user that may not send READONLY", || {
        let mut connection = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
        redis::cmd("ACL").arg(&["SETUSER", "load", "on", ">secret", "~*", "+@all", "-readonly"]).exec(&mut connection)
    });
    let load = ["bench", "--addr", &address, "--user", "load", "--password-file", &file, "--requests", "5", "--json"];
    assert_eq!(json(&run_kv_node(&load))["requests"], 5);
    let report = json(&run_kv_node(&[&load[..], &["--readonly"]].concat()));
    assert_eq!(report["errors"]["NOPERM"], 5, "{report:#}");
}

#[test]
fn bench_counts_a_write_by_the_reply_to_waitaof_if_asked() {
    let cluster = Cluster::start_one();
    let address = cluster.address(1);
    let load = ["bench", "--addr", &address, "--requests", "20", "--pipeline", "4", "--reads", "0", "--json"];
    let bench = || run_kv_node(&[&load[..], &["--wait-aof", "0"]].concat());
    assert_eq!(json(&bench())["latency_us"]["writes"]["count"], 20);
    redis::cmd("ACL").arg(&["SETUSER", "default", "-waitaof"]).exec(&mut cluster.client(1)).expect("confirmed");
    let refused: serde_json::Value = serde_json::from_slice(&bench().stdout).expect("a report");
    assert_eq!(refused["errors"]["NOPERM"], 20, "{refused:#}");
}

#[test]
fn bench_goes_on_when_the_leader_is_killed() {
    let mut cluster = Cluster::start_with(Setup::default());
    let leader = cluster.leader();
    // It writes its keys through the first address, and gives up if that fails.
    let addresses = [leader % 3 + 1, (leader + 1) % 3 + 1, leader].map(|id| cluster.address(id)).join(",");
    let load = thread::spawn(move || {
        run_kv_node(&[
            "bench",
            "--addr",
            &addresses,
            "--duration",
            "8s",
            "--clients",
            "6",
            "--rate",
            "500",
            "--keys",
            "50",
        ])
    });
    let other = leader % 3 + 1;
    eventually("keys of the benchmark", || if keys_count(&cluster, other, "") > 0 { Ok(()) } else { Err("none") });
    cluster.kill(leader);
    let output = load.join().expect("it runs");
    let shown = text(&output);
    assert!(output.status.success() && shown.contains(" x connection"), "{shown}");
    assert_eq!(keys_count(&cluster, other, ""), 0, "{shown}");
}
