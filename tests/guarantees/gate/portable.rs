//! Nodes work without the calls and files that only Linux has, as they must on macOS.

// A release build has no switch for this.
#![cfg(debug_assertions)]

use std::process::Command;

use redis::{Commands, InfoDict};

use crate::cluster::{Cluster, Setup, eventually, kv_node};

const SWITCH: &str = "KV_TEST_PORTABLE";

#[test]
fn a_cluster_works_without_the_features_of_linux() {
    let mut cluster = Cluster::start_with(Setup { variables: vec![(SWITCH.into(), "1".into())], ..Setup::default() });
    let leader = cluster.leader();
    let mut client = cluster.client(leader);
    let () = eventually("a write", || client.set("in the checkpoint", 1));
    let () = eventually("a checkpoint", || redis::cmd("SAVE").query(&mut client));
    let () = eventually("a write", || client.set("in the log", 2));

    let info: InfoDict = redis::cmd("INFO").query(&mut client).expect("a reply");
    assert_eq!(info.get("total_system_memory"), Some(0), "the node has read /proc");
    assert!(info.get("used_memory_rss").is_some_and(|bytes: u64| (1 << 20..8 << 30).contains(&bytes)), "{info:?}");
    assert!(info.get("used_cpu_user").is_some_and(|seconds: f64| seconds > 0.0), "{info:?}");
    let findings = doctor(&cluster, leader);
    assert!(findings.contains("is in use, and this node is running\n"), "{findings}");

    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.run(id);
    }
    let values: [u8; 2] = eventually("a read", || cluster.client(leader).mget(&["in the checkpoint", "in the log"]));
    assert_eq!(values, [1, 2]);
    cluster.expect_match();
}

/// What `kv-node doctor` prints for the options of a node.
fn doctor(cluster: &Cluster, id: usize) -> String {
    let mut command = Command::new(kv_node());
    command.arg("doctor").args(&cluster.arguments(id)[1..]).env(SWITCH, "1");
    String::from_utf8(command.output().expect("it runs").stdout).expect("text")
}
