//! A cluster that begins empty beside the archive of an earlier one.

use std::fs;

use redis::Commands;

use super::bucket::Bucket;
use super::{OPTIONS, archived, start_one, state, sub_dir};
use crate::cluster::{Cluster, Proxy, Setup, eventually};

const NO_HOLD: &str = "--hold-empty-start=no";

/// Archives a lock and a user, stops the cluster, and returns the option for that archive.
fn archive_of_a_lock(cluster: &mut Cluster) -> String {
    let archive = format!("--archive={}", sub_dir(cluster, "archive").display());
    cluster.run_with(1, &[&archive, OPTIONS[0], OPTIONS[1]]);
    eventually("a write", || cluster.client(1).set::<_, _, ()>("lock", "held"));
    redis::cmd("ACL").arg(&["SETUSER", "shop", "on", ">secret"]).exec(&mut cluster.client(1)).expect("confirmed");
    archived(cluster, &[1], &state(cluster, 1)["index"]);
    cluster.stop(1);
    archive
}

fn await_condition(cluster: &Cluster, id: usize, holds: bool) {
    eventually("the condition started_empty", || {
        let conditions = cluster.ask(id).ok_or("no status".to_owned())?["conditions"].to_string();
        if conditions.contains("started_empty") == holds { Ok(()) } else { Err(conditions) }
    });
}

fn await_refusal(cluster: &Cluster, id: usize) {
    let reason = "its archive has earlier data";
    eventually(reason, || {
        let reply = cluster.connect(id).ask("SET lock again NX");
        assert!(reply.is_error(), "node {id} serves: {reply:?}");
        if format!("{reply:?}").contains(reason) { Ok(()) } else { Err(format!("{reply:?}")) }
    });
}

#[test]
fn without_the_setting_it_serves_and_reports_the_condition_until_that_is_confirmed() {
    let mut cluster = Cluster::prepare_one();
    let archive = archive_of_a_lock(&mut cluster);
    fs::remove_dir_all(cluster.dir(1)).expect("removed");
    cluster.run_with(1, &[&archive, NO_HOLD]);
    await_condition(&cluster, 1, true);
    cluster.await_writes(1);

    // The setting applies only at bootstrap.
    cluster.stop(1);
    cluster.run_with(1, &[&archive]);
    cluster.await_writes(1);
    await_condition(&cluster, 1, true);
    let passes = |flag| cluster.run_tool(1, &["status", flag]).status.success();
    eventually("a healthy node", || if passes("--check") { Ok(()) } else { Err("not yet") });
    assert!(!passes("--strict"));

    assert!(cluster.run_tool(1, &["start-empty"]).status.success());
    await_condition(&cluster, 1, false);
    assert!(passes("--strict"));
}

#[test]
fn a_proxy_that_starts_beside_a_held_cluster_serves_once_the_disks_are_mounted() {
    let mut cluster = Cluster::prepare_one();
    let archive = archive_of_a_lock(&mut cluster);
    let unmounted = cluster.dir(1).with_extension("unmounted");
    fs::rename(cluster.dir(1), &unmounted).expect("moved");
    cluster.run_with(1, &[&archive]);
    await_refusal(&cluster, 1);
    let proxy = Proxy::start(&cluster, &[]);
    eventually("the proxy has the node's status", || match proxy.get("/readyz") {
        (_, reason) if reason.trim_end().ends_with("no node that answers is the leader") => Ok(()),
        (_, reason) => Err(reason),
    });

    cluster.stop(1);
    fs::remove_dir_all(cluster.dir(1)).expect("removed");
    fs::rename(&unmounted, cluster.dir(1)).expect("moved");
    cluster.run_with(1, &[&archive]);
    proxy.await_readiness(200);
    assert_eq!(proxy.connect().ask("GET lock").text().as_deref(), Some("held"));
}

#[test]
fn neither_a_restart_nor_a_new_disk_releases_a_held_cluster() {
    let mut earlier = Cluster::prepare_one();
    let archive = archive_of_a_lock(&mut earlier);
    let mut cluster = Cluster::prepare(Setup::default());
    // Only the machine of node 3 has mounted the archive.
    let mount_point = format!("--archive={}", sub_dir(&cluster, "mount point").display());
    cluster.run_with(1, &[&mount_point, NO_HOLD]);
    cluster.run_with(2, &[&mount_point]);
    cluster.run_with(3, &[&archive, NO_HOLD]);
    for id in 1..=3 {
        await_refusal(&cluster, id);
    }

    for request in ["KV.BACKUP", "KV.BACKUP STALE", "SYNC", "PSYNC ? -1"] {
        let reply = cluster.connect(1).ask(request);
        assert!(format!("{reply:?}").contains("LOADING"), "{request} would replace a good copy: {reply:?}");
    }

    cluster.kill(2);
    cluster.kill(3);
    cluster.run_with(2, &[]);
    fs::remove_dir_all(cluster.dir(3)).expect("removed");
    cluster.run_with(3, &[]);
    for id in [2, 3] {
        await_refusal(&cluster, id);
    }

    eventually("the confirmation", || redis::cmd("KV.STARTEMPTY").exec(&mut cluster.client(3)));
    (1..=3).for_each(|id| cluster.await_writes(id));
    assert_eq!(redis::cmd("KV.STARTEMPTY").query(&mut cluster.client(1)), Ok(0));
}

#[test]
fn an_unreadable_archive_delays_only_the_bootstrap() {
    let mut cluster = Cluster::prepare_one();
    let path = sub_dir(&cluster, "archive");
    let archive = format!("--archive={}", path.display());
    fs::write(&path, "no directory").expect("written");
    cluster.run_with(1, &[&archive]);
    eventually("the reason", || {
        let problems = cluster.ask(1).ok_or("no status".to_owned())?["problems"].to_string();
        if problems.contains("the archive cannot be read") { Ok(()) } else { Err(problems) }
    });

    fs::remove_file(&path).expect("removed");
    cluster.await_writes(1);
    cluster.kill(1);
    fs::remove_dir_all(&path).expect("removed");
    fs::write(&path, "no directory").expect("written");
    cluster.run_with(1, &[&archive]);
    cluster.await_writes(1);
    await_condition(&cluster, 1, false);
}

#[test]
fn the_look_at_the_archive_lists_no_entries() {
    let bucket = Bucket::start();
    let options = ["--archive=s3://archive/kv", OPTIONS[0], OPTIONS[1]];
    let mut cluster = start_one(&options, &bucket.variables());
    cluster.await_writes(1);
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);
    cluster.stop(1);

    bucket.state().requests.clear();
    fs::remove_dir_all(cluster.dir(1)).expect("removed");
    cluster.run(1);
    await_refusal(&cluster, 1);
    let state = bucket.state();
    let whole_listings = state.requests.iter().filter(|request| !request.query.contains_key("delimiter"));
    let prefixes: Vec<&String> = whole_listings.filter_map(|request| request.query.get("prefix")).collect();
    let is_small = |prefix: &&String| prefix.contains("/copies/") || prefix.ends_with("/slots/");
    assert!(!prefixes.is_empty() && prefixes.iter().all(is_small), "{prefixes:?}");
}
