//! Today's nodes in a cluster that the previous release still holds below the floor.

use crate::cluster::resp::{Reply, several};
use crate::cluster::{Cluster, Proxy, Release, SHORT_WRITE_TIMEOUT, Setup, eventually};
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
    cluster.run_with(new, &["--hold-upgrade", SHORT_WRITE_TIMEOUT]);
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

#[test]
fn a_proxied_transaction_runs_once_in_a_failover_to_a_leader_that_raises_the_cluster_of_init() {
    let arguments = vec!["--hold-upgrade".to_owned()];
    let setup = Setup { program: Some(Release::Previous.kv_node()), arguments, ..Setup::default() };
    let mut cluster = Cluster::start_from_init_with(3, setup);
    let old = cluster.leader();
    assert_eq!(cluster.levels(old), HELD);
    let proxy = Proxy::start(&cluster, &[]);
    let mut client = proxy.connect();
    let mut count = || {
        let replies = client.ask_all(&several("MULTI; INCR count; EXEC; EVAL return(redis.call('incr','count')) 0"));
        replies.last().and_then(Reply::integer).unwrap_or_else(|| panic!("{replies:?}"))
    };
    assert_eq!(count(), 2);

    let followers = [old % 3 + 1, (old + 1) % 3 + 1];
    for (id, expected) in followers.into_iter().zip([4, 6]) {
        cluster.stop(id);
        cluster.run_program(id, &Release::Today.kv_node(), &[]);
        assert_eq!(count(), expected);
        cluster.settle();
    }
    assert_eq!((cluster.leader(), cluster.levels(old)), (old, HELD));

    cluster.kill(old);
    assert_eq!(count(), 8);
    assert_eq!(cluster.levels(cluster.leader_among(&followers)), Release::Previous.levels());
    assert_eq!(proxy.metric("clients_accepted_total"), 1);
}
