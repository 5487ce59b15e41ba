//! The data directory, backup, archive and groups that release 70b3a89b wrote.
//!
//! The first three are of one node. It ran two rounds, each of which wrote small and large values
//! of every type. The checkpoint, the backup and the archive's copy are from after round 1.
//! `round-1.txt` and `round-2.txt` have what that release replied to reads of all keys.

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, Groups, ReplicaConfig, Store};
use kv_store::values::sorted_set::SortedSetRef;

use super::{Node, expect_digest, expect_replies, expect_switched, file_of, report, restore, unpack};
use crate::cluster::PATIENCE;
use crate::cluster::resp::Connection;

const COMMIT: &str = "70b3a89b";

#[test]
fn data_of_a_node_of_70b3a89b_is_read_completely() {
    let sum = "256693fb3f4e300587c103989df8ac282def5ea21ebeb2793c92d2204f4b6e23";
    expect_digest(COMMIT, (49, 162_820, sum));
    let dir = unpack(COMMIT, "node");
    // The second start reads a checkpoint that today's build has written.
    for _ in 0..2 {
        let node = Node::start(&dir.path().join("node"));
        let mut client = expect_round(&node, 2);
        expect_switched(&node, (49, 162_820));
        assert_eq!(client.ask("CONFIG GET maxmemory-policy").items()[1].text().as_deref(), Some("allkeys-lru"));
        assert!(!client.ask("SAVE").is_error());
        // One user is in the checkpoint, the other in the log.
        for login in ["AUTH user1 secret1", "AUTH user2 secret2"] {
            let replies = [login, "HLEN hash:small:1", "LLEN done"].map(|request| client.ask(request).is_error());
            assert_eq!(replies, [false, false, true], "{login}");
        }
    }
}

#[test]
fn a_backup_of_70b3a89b_is_restored() {
    let backup = file_of(COMMIT, "backup.kvb").display().to_string();
    let summary = report(&["backup", "verify", &backup]);
    assert_eq!(summary["hash"], "50311dcff8662d9f240d5f8246ee35cf43277baf5b3a76067f0da7ab03fa76f1");
    let restored = restore(&[&backup, "--with-users=no"], 85);
    expect_round(&Node::start(restored.path()), 1);
}

#[test]
fn an_archive_of_70b3a89b_is_restored_to_its_end_and_to_an_index() {
    let dir = unpack(COMMIT, "archive");
    let archive = dir.path().join("archive").display().to_string();
    let found = report(&["backup", "verify", &archive]);
    assert_eq!(found["histories"][0]["hash_matches_at"], 181, "{found:#}");
    for (source, index, round) in [(&[&*archive][..], 181, 2), (&[&archive, "--to-index=85"], 85, 1)] {
        let restored = restore(source, index);
        expect_round(&Node::start(restored.path()), round);
    }
}

/// Group 1 has a checkpoint and a tail, group 2 has all its entries in the shared log,
/// and group 7 was destroyed.
#[tokio::test]
async fn groups_of_70b3a89b_are_read_completely() {
    let dir = unpack(COMMIT, "groups");
    let mut config = ReplicaConfig::new(1, dir.path().join("groups"), [(1, "one")]);
    config.log_segment_bytes = 64 << 10;
    let sums = [
        (1, "78f05160f5efdd4519033ceddd2933286262e5ffcdaf023a2a6d157827e0e257"),
        (2, "08fbdae104a9240fc20cb7a8b194f5a6503fabec066086381cb9ed1915f4ac23"),
    ];
    for _ in 0..2 {
        let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("they open");
        assert_eq!(groups.list().await.expect("the disk works"), [1, 2]);
        for (number, sum) in sums {
            let group = groups.start::<Store>(number, config.clone()).await.expect("it starts");
            group.wait_ready(PATIENCE).await.expect("it elects itself");
            let view = group.read(Consistency::Linearizable, Store::view).await.expect("readable");
            let pairs = view.audit();
            assert_eq!((pairs.count, pairs.sum.to_string().as_str()), (20, sum), "as that release computed");
            let set = SortedSetRef::of(view.get(b"zset:4:2")).expect("a sorted set");
            assert_eq!(set.len(), 1, "that release removed members outside of a range");
            group.checkpoint().await.expect("the disk works");
        }
        groups.shutdown().await;
    }
}

fn expect_round(node: &Node, round: usize) -> Connection {
    expect_replies(&node.address(), COMMIT, &format!("round-{round}.txt"))
}
