//! An option for a setting of the whole cluster takes effect once all nodes have been given it.

use std::fs;

use super::bootstrap::first_reply;
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

const LRU: &str = "--maxmemory-policy=allkeys-lru";
const NO_EVICTION: &str = "--maxmemory-policy=noeviction";

/// The value of a setting, as soon as the node serves.
pub(super) fn config(cluster: &Cluster, id: usize, name: &str) -> String {
    let (mut client, _) = first_reply(&cluster.address(id), "GET absent");
    client.call(&["CONFIG", "GET", name]).items()[1].text().expect("a value")
}

fn policy(cluster: &Cluster, id: usize) -> String {
    config(cluster, id, "maxmemory-policy")
}

fn set(cluster: &Cluster, id: usize, pairs: &str) {
    assert!(!first_reply(&cluster.address(id), &format!("CONFIG SET {pairs}")).1.is_error());
}

/// Returns the policy with which the node serves.
fn restart(cluster: &mut Cluster, id: usize, options: &[&str]) -> String {
    cluster.kill(id);
    cluster.run_with(id, options);
    policy(cluster, id)
}

#[test]
fn a_single_node_serves_with_each_edited_option() {
    let names = ["maxmemory", "maxmemory-policy", "notify-keyspace-events", "protected-mode", "script-timeout-ms"];
    let mut node = Cluster::prepare_one();
    node.run_with(1, &["--max-memory=2mb", LRU, "--notify-keyspace-events=Ex", "--protected-mode=no"]);
    set(&node, 1, "script-timeout-ms 7000");
    assert!(!first_reply(&node.address(1), "ACL SETUSER ada on").1.is_error());

    let edited =
        ["--max-memory=0", NO_EVICTION, "--notify-keyspace-events=", "--protected-mode=yes", "--script-timeout-ms=9s"];
    restart(&mut node, 1, &edited);
    assert_eq!(names.map(|name| config(&node, 1, name)), ["0", "noeviction", "", "yes", "9000"]);
    node.await_line(1, "applied an edited option");

    // Neither another spelling nor a removal is an edit.
    set(&node, 1, "maxmemory 3mb maxmemory-policy volatile-lru script-timeout-ms 7000");
    for options in [&["--maxmemory=0kb", NO_EVICTION, "--script-timeout-ms=9000"][..], &["--script-timeout-ms=9s"]] {
        restart(&mut node, 1, options);
        assert_eq!(names.map(|name| config(&node, 1, name)), ["3145728", "volatile-lru", "", "yes", "7000"]);
    }
}

#[test]
fn only_an_edit_on_all_nodes_undoes_config_set() {
    let mut cluster = Cluster::prepare(Setup::default());
    (1..=3).for_each(|id| cluster.run_with(id, &[LRU]));
    for id in 1..=2 {
        assert_eq!(policy(&cluster, id), "allkeys-lru");
        assert_eq!(restart(&mut cluster, id, &[NO_EVICTION]), "allkeys-lru", "the change is half done");
    }
    // An edit outlasts a restart.
    assert_eq!(restart(&mut cluster, 1, &[NO_EVICTION]), "allkeys-lru");
    assert_eq!(restart(&mut cluster, 3, &[NO_EVICTION]), "noeviction");

    set(&cluster, 1, "maxmemory-policy volatile-ttl");
    assert_eq!(restart(&mut cluster, 2, &[LRU]), "volatile-ttl", "one file is stale");
    assert_eq!(restart(&mut cluster, 2, &[NO_EVICTION]), "volatile-ttl", "it is corrected");
    cluster.await_line(2, "an option differs from the cluster's value");

    cluster.settle_on_disks();
    cluster.kill(3);
    fs::remove_dir_all(cluster.dir(3)).expect("it is removed");
    cluster.run_with(3, &[LRU]);
    assert_eq!(policy(&cluster, 3), "volatile-ttl");
    assert_eq!(restart(&mut cluster, 3, &[NO_EVICTION]), "volatile-ttl", "an emptied node is corrected");
}

#[test]
fn a_restored_or_upgraded_node_only_remembers_its_options() {
    let mut original = Cluster::prepare_one();
    original.run_with(1, &[LRU]);
    assert_eq!(policy(&original, 1), "allkeys-lru");
    let mut restored = Cluster::prepare_one();
    let [file, dir] = [original.dir(1).with_extension("kvb"), restored.dir(1)].map(|path| path.display().to_string());
    assert!(original.run_tool(1, &["backup", "--to", &file]).status.success());
    assert!(run_kv_node(&["restore", &file, "--dir", &dir]).status.success());
    restored.run_with(1, &[NO_EVICTION]);
    assert_eq!(policy(&restored, 1), "allkeys-lru");

    // Release 0.1.6 has no such file.
    original.kill(1);
    fs::remove_file(original.dir(1).join("checkpoints/options")).expect("it is removed");
    original.run_with(1, &[NO_EVICTION]);
    assert_eq!(policy(&original, 1), "allkeys-lru");

    for mut node in [original, restored] {
        assert_eq!(restart(&mut node, 1, &[NO_EVICTION]), "allkeys-lru");
        assert_eq!(restart(&mut node, 1, &["--maxmemory-policy=volatile-lru"]), "volatile-lru");
    }
}

#[test]
fn doctor_names_the_differences_of_the_cluster_of_init() {
    let mut cluster = Cluster::start_from_init();
    let expect_findings = |cluster: &Cluster, expected: &[&str]| {
        let own: Vec<&str> = cluster.arguments(1)[1..].iter().map(String::as_str).collect();
        eventually("the findings", || {
            let output = run_kv_node(&[&["doctor", "--json"], &own[..]].concat());
            let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
            let findings = report["findings"].as_array().expect("a list").iter();
            let found: Vec<_> = findings.filter(|one| one["check"] == "options").map(|one| &one["found"]).collect();
            if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
        });
    };

    for id in 1..=3 {
        cluster.files().edit_config(id, "drop-in = true", "drop-in = true\nmaxmemory-policy = 'allkeys-lfu'");
    }
    let found = |place| format!(r#"maxmemory-policy is "allkeys-lfu" {place}, but the cluster has "noeviction""#);
    expect_findings(&cluster, &[&found("in this machine's settings")]);
    for (id, place) in [(1, Some("on node 1")), (2, Some("on nodes 1, 2")), (3, None)] {
        cluster.stop(id);
        cluster.run(id);
        cluster.await_writes(id);
        expect_findings(&cluster, place.map(found).as_deref().as_slice());
    }
}
