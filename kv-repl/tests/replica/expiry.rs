//! Expiry on a cluster without writes, and reads by lease.

use std::time::{SystemTime, UNIX_EPOCH};

use super::*;

fn put_until(key: &str, deadline_ms: u64) -> Bytes {
    let deadline = Expiry::At(deadline_ms);
    let op = Op::Put { key: key.as_bytes(), value: b"v", condition: Condition::Always, deadline, want_previous: false };
    Bytes::from(op.encode().expect("within limits"))
}

/// More pairs than one entry removes expire at the same time, and one pair stays.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_an_idle_cluster_advances_the_clock_until_all_expired_pairs_are_gone() {
    let cluster = Cluster::start(u64::MAX).await;
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock that is right");
    let deadline_ms = since.as_millis() as u64 + 1000;
    let many =
        (0..3 * kv_store::limits::EXPIRED_REMOVED_MAX).map(|number| put_until(&format!("gone-{number}"), deadline_ms));
    let commands: Vec<Bytes> = many.chain([put_until("stays", u64::MAX)]).collect();
    for outcome in cluster.node(1).write_all(commands).await {
        assert_eq!(outcome.expect("written"), Outcome::Done);
    }
    for node in 0..3 {
        eventually("only what has not expired is left", || {
            let count = cluster.node(node).local(|store, _| (store.len(), store.iter().count()));
            (count == (1, 1)).then_some(())
        })
        .await;
    }
    assert_eq!(read(cluster.node(2), "stays").await, Ok(Some("v".to_owned())));
    cluster.expect_equal_states().await;
}

/// Reads that the leader answers from its lease have every write that was confirmed before.
#[tokio::test(flavor = "multi_thread")]
async fn reads_by_lease_see_every_write_before_them() {
    let mut cluster = Cluster::start_leased().await;
    let leader = cluster.leader().await;
    for number in 0..200 {
        let value = number.to_string();
        assert_eq!(write(cluster.node((leader + 1) % 3), put("k", &value)).await, Ok(Outcome::Done));
        let is_there = |store: &Store| store.get(b"k").is_some_and(|pair| pair.value == value.as_bytes());
        assert_eq!(cluster.node(leader).read(Consistency::Lease, is_there).await, Ok(true));
    }
    // The lease of a leader that is cut off ends before another node can lead.
    cluster.cut(leader);
    eventually("it does not lead any more", || (cluster.node(leader).status().role != Role::Leader).then_some(()))
        .await;
    assert!(cluster.node(leader).read(Consistency::Lease, |_| ()).await.is_err());
    cluster.heal(leader);
    cluster.stop(leader).await;
}
