//! Today's nodes in a cluster that the previous release still holds below the floor.

use crate::cluster::{Cluster, Release, Setup, eventually};
use crate::nodes::ask;

/// Where a new cluster of the previous release stops with `--hold-upgrade`.
const HELD: (u16, u16) = (7, 7);

/// Returns the cluster, its old leader, and the one follower that runs today's release.
fn start_held() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        cluster.run_program(id, &Release::Previous.kv_node(), &["--hold-upgrade"]);
    }
    (1..=3).for_each(|id| cluster.await_writes(id));
    let old = cluster.leader();
    let new = old % 3 + 1;
    assert_eq!(cluster.levels(old), HELD);

    cluster.stop(new);
    cluster.run_with(new, &["--hold-upgrade", "--write-timeout-ms=1s"]);
    assert_eq!(ask(&mut cluster.client(old), "SET early 1"), "ok");
    cluster.settle();
    (cluster, old, new)
}

fn expect_all_to_serve(cluster: &Cluster) {
    for id in 1..=3 {
        cluster.await_writes(id);
        assert_eq!(ask(&mut cluster.client(id), "MGET early refused"), "[1 nil]", "node {id}");
        cluster.await_levels(id, Release::Previous.levels());
    }
    cluster.expect_match();
}

#[test]
fn a_follower_replicates_and_serves_only_after_the_upgrade_that_it_names() {
    let (cluster, old, new) = start_held();
    for request in ["GET early", "SET refused 1", "EVAL return(redis.call('set','refused',1)) 0"] {
        eventually(request, || {
            let reply = ask(&mut cluster.client(new), request);
            assert!(reply != "1" && reply != "ok", "{request} was served");
            if reply.contains("kv-node upgrade") { Ok(()) } else { Err(reply) }
        });
    }
    assert!(!cluster.run_tool(new, &["health"]).status.success());
    assert_eq!((cluster.leader(), cluster.levels(old)), (old, HELD));

    eventually("the upgrade", || {
        let output = cluster.run_tool(new, &["upgrade"]);
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    expect_all_to_serve(&cluster);
}

#[test]
fn a_leader_raises_the_cluster_to_the_floor_and_the_old_nodes_go_on_serving() {
    let (cluster, _, new) = start_held();
    eventually("today's leader", || match cluster.leader() {
        leader if leader == new => Ok(()),
        leader => Err(ask(&mut cluster.client(leader), &format!("KV.TRANSFERLEADER {new}"))),
    });
    expect_all_to_serve(&cluster);
}
