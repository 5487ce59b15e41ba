//! Reads that a leader answers by its lease.

use std::time::Duration;

use kv_repl::unstable::ReplicaExt;

use crate::{Cluster, PATIENCE, eventually, put, write};

async fn cluster() -> Cluster {
    Cluster::start_all(64 << 20, PATIENCE, |config| config.raft.lease = Some(Duration::from_millis(400))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_current_leader_has_every_write_that_other_nodes_have_confirmed() {
    let cluster = cluster().await;
    let mut looks = 0;
    for number in 0..1000 {
        let leader = cluster.leader().await;
        let (leading, follower) = (cluster.node(leader), cluster.node((leader + 1) % 3));
        write(follower, put("key", &number.to_string())).await.expect("confirmed");
        if leading.is_current() {
            let value = leading.local(|store, _| store.get(b"key").map(|pair| pair.value.to_vec()));
            assert_eq!(value, Some(number.to_string().into_bytes()));
            looks += 1;
        }
    }
    assert!(looks > 0, "the leader never had a lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_not_current_once_another_one_confirms_writes() {
    let cluster = cluster().await;
    for _ in 0..3 {
        let old = eventually("a lease", || (0..3).find(|node| cluster.node(*node).is_current())).await;
        let others: Vec<usize> = (0..3).filter(|node| *node != old).collect();
        let is_other_current = others.iter().any(|node| cluster.node(*node).is_current());
        assert!(!is_other_current || !cluster.node(old).is_current(), "only one node has a lease");
        cluster.cut(old);
        let new = cluster.leader_among(&others).await;
        write(cluster.node(new), put("key", "new")).await.expect("confirmed");
        assert!(!cluster.node(old).is_current());
        cluster.heal(old);
    }
}
