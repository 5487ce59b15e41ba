//! The clusters of three nodes, the durable store and the groups that release 81646353 wrote.
//!
//! The clusters ran the same two rounds as the single node of `data.rs`, so they have its replies.

use std::fs;

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, Groups, ReplicaConfig, Store};
use kv_store::values::hash::HashRef;
use kv_store::{DurableOptions, DurableStore, ReadView};

use super::data::{expect_deduplication, expect_pops_settled, expect_users};
use super::{FLOOR, expect_transcript, file_of, unpack, unpack_cluster};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, PATIENCE, Release, eventually};

const COMMIT: &str = "81646353";

#[test]
fn a_killed_cluster_of_81646353_is_read_completely() {
    let sum = "73e4574e63c94d46855c2247cb54824d1a000000000000000000000000000000";
    read_cluster("cluster", 8, (55, 112_735, sum));
}

#[test]
fn a_killed_cluster_that_81646353_held_at_level_7_is_read_completely() {
    let sum = "8da5b3c271a69e687071224b7ecaeff01c000000000000000000000000000000";
    read_cluster("cluster-held", 7, (55, 114_351, sum));
}

/// The cluster was killed at `level`. The digest is that of database 0, as 81646353 answered it.
/// Nodes 1 and 2 have a checkpoint and a tail, and node 3 has only its log.
fn read_cluster(name: &str, level: u16, (count, bytes, sum): (u64, u64, &str)) {
    let (mut cluster, _) = unpack_cluster(COMMIT, name);
    for id in 1..=3 {
        cluster.run_with(id, &["--hold-upgrade"]);
    }
    expect_last_round(&cluster, level);
    expect_pops_settled(&mut cluster.client(3));
    for id in 1..=3 {
        assert_eq!(cluster.levels(id), FLOOR, "node {id}");
        let mut client = cluster.client(id);
        let mark: u64 = eventually("a mark", || redis::cmd("KV.MARK").query(&mut client));
        let digest = redis::cmd("KV.DIGEST").arg(mark).arg("").query(&mut client);
        assert_eq!(digest, Ok((count, bytes, sum.to_owned())), "node {id}");
    }

    for id in 1..=3 {
        cluster.kill(id);
        cluster.run(id);
    }
    (1..=3).for_each(|id| cluster.await_levels(id, Release::Today.levels()));
    expect_last_round(&cluster, level);
    let mut client = Connection::open(&cluster.address(1)).expect("it runs");
    expect_deduplication(&mut client, 2);
    expect_users(&mut client);
}

/// Expects the same replies from each node, for data that was written at `level`.
fn expect_last_round(cluster: &Cluster, level: u16) {
    let transcript = fs::read_to_string(file_of(COMMIT, "round-2.txt")).expect("it is there");
    // Below level 8, a long hash does not keep the order of its fields.
    let applies = |line: &&str| level >= 8 || !line.starts_with("HKEYS long:");
    for id in 1..=3 {
        cluster.await_writes(id);
        let mut client = Connection::open(&cluster.address(id)).expect("it runs");
        expect_transcript(&mut client, transcript.lines().filter(applies));
    }
    cluster.expect_match();
}

#[test]
fn a_durable_store_of_81646353_is_read_completely() {
    let dir = unpack(COMMIT, "store");
    // The second start reads a checkpoint that today's build has written.
    for has_tail in [true, false] {
        let mut options = DurableOptions::default();
        options.segment_bytes = 64 << 10;
        let (store, recovered) = DurableStore::open(&dir.path().join("store"), options).expect("it opens");
        assert!(!recovered.log.is_damaged() && recovered.damaged_checkpoints.is_empty(), "{recovered:?}");
        assert_eq!(recovered.checkpoint.expect("a checkpoint") < recovered.last, has_tail);
        expect_embedded(&store.view(), "b3dcd5fba879356ac35fcf54e1ef5ed705000000000000000000000000000000");
        store.checkpoint().expect("the disk works");
        store.close().expect("the disk works");
    }
}

/// Group 1 has a checkpoint and a tail, and group 2 has all its entries in the shared log.
#[tokio::test]
async fn groups_of_81646353_are_read_completely() {
    let sums = [
        (1, "0a1693ea65e5756b09c884765b3193e006000000000000000000000000000000"),
        (2, "676b4fa8e7858502b6314a11bafd555205000000000000000000000000000000"),
    ];
    let dir = unpack(COMMIT, "groups");
    let mut config = ReplicaConfig::new(1, dir.path().join("groups"), [(1, "one")]);
    config.log_segment_bytes = 64 << 10;
    for _ in 0..2 {
        let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("they open");
        assert_eq!(groups.list().await.expect("the disk works"), [1, 2]);
        for (number, sum) in sums {
            let group = groups.start::<Store>(number, config.clone()).await.expect("it starts");
            group.wait_ready(PATIENCE).await.expect("it elects itself");
            expect_embedded(&group.read(Consistency::Linearizable, Store::view).await.expect("readable"), sum);
            group.checkpoint().await.expect("the disk works");
        }
        groups.shutdown().await;
    }
}

/// The sum covers every byte of the keys and values, and is the one that the release computed.
fn expect_embedded(view: &ReadView, sum: &str) {
    let pairs = view.audit();
    assert_eq!((pairs.count, pairs.sum.to_string().as_str()), (12, sum));
    for key in [b"long:1", b"long:2"] {
        assert_eq!(HashRef::of(view.get(key)).expect("a hash").len(), 50);
    }
}
