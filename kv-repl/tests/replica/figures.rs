//! The figures in the status and the counters of a node.

use kv_repl::types::Index;

use crate::{Cluster, eventually, put, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_of_followers_are_counted_as_forwarded() {
    let cluster = Cluster::start(u64::MAX).await;
    let mut writes = 0;
    let counts = loop {
        writes += 1;
        for node in 0..3 {
            write(cluster.node(node), put("key", "value")).await.expect("confirmed");
        }
        // A follower answers without waiting for its own disk.
        let stats = || [0, 1, 2].map(|node| cluster.node(node).stats());
        let has_synced = || Some(stats()).filter(|all| all.iter().all(|stats| stats.log_syncs >= writes));
        let stats = eventually("a sync for each round", has_synced).await;
        // The leader may have changed meanwhile, but two of three nodes always follow it.
        if stats.iter().filter(|stats| stats.commands_forwarded > 0).count() >= 2 {
            break stats;
        }
    };
    for stats in counts {
        assert!(stats.commands_forwarded - stats.commands_forwarded_again <= writes, "{writes} writes: {stats:?}");
        assert!(stats.log_sync_us_total >= stats.log_sync_us_max, "{stats:?}");
        assert!(stats.log_sync_us_total < (stats.log_sync_us_max + 1) * stats.log_syncs, "{stats:?}");
        assert!(stats.log_sync_us_max > 0, "a sync of a file takes time");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_shows_the_newest_checkpoint_and_where_the_log_begins() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let status = cluster.node(0).status();
    assert_eq!((status.checkpoint.index, status.base), (Index::ZERO, Index::ZERO));
    let mut checkpoints = Vec::new();
    for node in [0, 0, 1, 2, 1, 2] {
        write(cluster.node(node), put("key", "value")).await.expect("confirmed");
        checkpoints.push(cluster.node(node).checkpoint().await.expect("written"));
    }
    let status = cluster.node(0).status();
    assert_eq!((status.checkpoint.index, status.checkpoint.term > kv_repl::types::Term::ZERO), (checkpoints[1], true));
    // The log is kept back to the older one of two checkpoints.
    eventually("a shorter log", || (cluster.node(0).status().base == checkpoints[0]).then_some(())).await;
    cluster.stop(0).await;
    cluster.run(0).await.expect("it starts");
    assert_eq!(cluster.node(0).status().checkpoint, status.checkpoint);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_to_each_peer_are_counted() {
    let mut cluster = Cluster::start(u64::MAX).await;
    let third = |cluster: &Cluster| cluster.node(0).status().peers.into_iter().find(|peer| peer.id.get() == 3);
    let before = eventually("a connection", || third(&cluster).filter(|peer| peer.connected)).await;
    assert!(before.connections_opened > 0 && before.last_connected.is_some());
    cluster.stop(2).await;
    let is_counted = |failed: u64| failed > before.connections_failed;
    eventually("a failed attempt", || third(&cluster).filter(|peer| is_counted(peer.connections_failed))).await;
    cluster.run(2).await.expect("it starts");
    let after = eventually("a new connection", || third(&cluster).filter(|peer| peer.connected)).await;
    assert!(after.connections_opened > before.connections_opened);
}
