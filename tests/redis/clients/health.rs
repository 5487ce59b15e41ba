//! The health fields that monitors and clients read follow the state of the nodes.

use std::fs;

use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, eventually};

fn await_text(client: &mut Connection, request: &str, holds: impl Fn(&str) -> bool) {
    eventually(request, || {
        let text = client.ask(request).text().expect("a text");
        if holds(&text) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn a_follower_that_hangs_is_offline_and_shows_its_lag() {
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let mut client = Connection::open(&cluster.address(leader)).expect("the node listens");
    let are_all_online = |info: &str| info.contains("connected_slaves:2") && !info.contains("offline");
    await_text(&mut client, "INFO replication", are_all_online);

    cluster.pause(follower);
    let start = format!("slave1:ip={},state=offline,", cluster.address(follower).replace(':', ",port="));
    await_text(&mut client, "INFO replication", |info| {
        let lag_s = info.lines().find_map(|line| line.strip_prefix(&start)?.split_once("lag=")?.1.parse::<u64>().ok());
        info.contains("connected_slaves:1") && lag_s >= Some(6)
    });
    await_text(&mut client, "INFO raft", |info| info.contains(&format!("id={follower},state=disconnected")));
    await_text(&mut client, "CLUSTER NODES", |nodes| nodes.matches(",fail").count() == 1);
    assert_eq!(client.ask("ROLE").items()[2].items().len(), 1);

    cluster.resume(follower);
    let mut client = Connection::open(&cluster.address(cluster.leader())).expect("the node listens");
    await_text(&mut client, "INFO replication", are_all_online);
}

#[test]
fn an_automatic_checkpoint_that_fails_is_reported() {
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &["--checkpoint-log-bytes=65536"]);
    cluster.await_writes(1);
    let mut client = Connection::open(&cluster.address(1)).expect("the node listens");
    let checkpoints = cluster.dir(1).join("checkpoints");
    let elsewhere = checkpoints.with_file_name("elsewhere");

    fs::rename(&checkpoints, &elsewhere).expect("renamed");
    let value = "v".repeat(64 << 10);
    eventually("a failed checkpoint", || {
        client.call(&["SET", "key", &value]);
        Some(()).filter(|()| cluster.log(1).contains("could not write a checkpoint")).ok_or("none")
    });
    await_text(&mut client, "INFO persistence", |info| info.contains("rdb_last_bgsave_status:err"));

    fs::rename(&elsewhere, &checkpoints).expect("renamed");
    assert!(!client.ask("SAVE").is_error());
    await_text(&mut client, "INFO persistence", |info| info.contains("rdb_last_bgsave_status:ok"));
}
