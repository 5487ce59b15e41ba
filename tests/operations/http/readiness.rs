//! What a node says while it cannot serve clients. Other tests make the rest of the troubles, and
//! expect the same there: full disks, older copies of a directory, and data that is still read.

use super::run;
use crate::cluster::damage::flip_value;
use crate::cluster::http::{await_ready, expect_not_ready};
use crate::cluster::{Cluster, Setup, eventually, run_kv_node};

#[test]
fn a_removed_node_is_not_ready() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let leader = cluster.leader();
    let (removed, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let output = run_kv_node(&["member", "remove", &removed.to_string(), "--addr", &cluster.address(other)]);
    assert!(output.status.success(), "{output:?}");
    expect_not_ready(ports[removed - 1], &cluster.address(removed), "member", "this node was removed from its cluster");
    await_ready(ports[other - 1]);
    eventually("the two others are a whole cluster", || {
        let status = run_kv_node(&["status", "--check", "--addr", &cluster.address(other)]);
        if status.status.success() { Ok(()) } else { Err(format!("{status:?}")) }
    });
}

#[test]
fn a_node_with_a_damaged_log_is_not_ready_until_others_repair_it() {
    let mut cluster = Cluster::prepare(Setup::default());
    let ports = [1, 2, 3].map(|id| run(&mut cluster, id));
    let leader = cluster.leader();
    let mut client = cluster.client(leader);
    // Without intact batches after the damaged one, the node would rejoin as a new member. A
    // follower that lags writes several entries in one batch.
    for (key, value) in [("key", "<some value>"), ("later", "1"), ("last", "2")] {
        redis::cmd("SET").arg(key).arg(value).exec(&mut client).expect("confirmed");
        cluster.settle_on_disks();
    }
    (1..=3).for_each(|id| cluster.kill(id));
    flip_value(&cluster.dir(1).join("log"), "<some value>");
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{}", ports[0])]);
    expect_not_ready(ports[0], &cluster.address(1), "log", "this node has lost log entries");

    cluster.run(2);
    cluster.run(3);
    await_ready(ports[0]);
    let value: String = redis::cmd("GET").arg("key").query(&mut cluster.client(1)).expect("answered");
    assert_eq!(value, "<some value>");
}
