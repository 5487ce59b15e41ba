//! The data directories, backups, archives and groups that the releases from 6d95db43 on wrote.
//!
//! The first three are of one node. It ran two rounds, each of which used the ops of its newest
//! store level on small and large values. The checkpoint and the backup are from after round 1.
//! `round-1.txt` and `round-2.txt` have what that release replied to reads of all keys.

use std::time::Duration;

use kv_repl::collections::Codec;
use kv_repl::concurrency::{Lease, Mutex};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, Groups, Op, Outcome, ReplicaConfig, ReplicatedStore, Store};

use super::{
    Node, digest_of, expect_digest, expect_remembered_ids, expect_replies, expect_switched, file_of, report, restore,
    unpack,
};
use crate::cluster::resp::Connection;
use crate::cluster::{PATIENCE, eventually};

#[test]
fn data_of_a_node_of_6d95db43_is_read_completely() {
    let sum = "04b52ba9da9853d6fee760813d8a22455f3d461fdbd3b0c96e779ee6cfc30392";
    read_node("6d95db43", (68, 214_840, sum));
}

#[test]
fn data_of_a_node_of_afaa303f_is_read_completely() {
    let sum = "04cf81d5e91f78a22b3a6991b274635216000000000000000000000000000000";
    read_node("afaa303f", (49, 168_639, sum));
}

#[test]
fn data_of_a_node_of_19b04c3e_is_read_completely() {
    let sum = "2703e697ac8c631706b5a6d0ad837e671d000000000000000000000000000000";
    read_node("19b04c3e", (59, 215_057, sum));
}

#[test]
fn data_of_a_node_of_81646353_is_read_completely() {
    let sum = "1b04f0942d63a297cf854c33548653891a000000000000000000000000000000";
    read_node("81646353", (55, 112_735, sum));
}

/// The indexes of round 1 are in the checkpoint, and those of round 2 in the log.
#[test]
fn a_node_of_19b04c3e_keeps_its_aliases_and_memory_formulas() {
    let dir = unpack("19b04c3e", "node");
    let node = Node::start(&dir.path().join("node"));
    let mut client = expect_round(&node, "19b04c3e", 2);
    for (name, reserved_bytes) in
        [("shop1", 1_067_080), ("shop2", 1_067_080), ("documents1", 2_208_484), ("current", 2_208_484)]
    {
        assert_eq!(index_figure(&mut client, name, "memory_formula"), 2, "{name}");
        assert_eq!(index_figure(&mut client, name, "memory_reserved"), reserved_bytes, "{name}");
    }

    // These were deleted, or dropped with their index, so their names are free.
    for alias in ["gone1", "gone2", "orphan1", "orphan2"] {
        assert!(!client.call(&["FT.ALIASADD", alias, "teas1"]).is_error(), "{alias}");
    }
    assert!(client.ask("FT.ALIASADD current teas1").is_error());
}

/// This node ran both rounds with SHA-256. The switch to the faster function is in its log.
#[test]
fn a_node_of_afaa303f_repeats_its_rehash_and_keeps_its_reservations_and_permissions() {
    let dir = unpack("afaa303f", "node-rehashed");
    let node = Node::start_with(&dir.path().join("node"), &["--hold-upgrade"]);
    let mut client = expect_round(&node, "afaa303f", 2);
    let sum = "f962039445984b630bfde026ed454a3f13000000000000000000000000000000";
    assert_eq!(digest_of(&node), (49, 168_639, sum.to_owned()));

    // The first index and the first user are in the checkpoint, the others in the log.
    for (index, reserved_bytes) in [("teas1", 167_750), ("documents2", 111_718)] {
        assert_eq!(index_figure(&mut client, index, "memory_reserved"), reserved_bytes, "{index}");
    }
    for login in ["AUTH reader1 secret1", "AUTH reader2 secret2"] {
        for allowed in [login, "SELECT 0", "JSON.GET json:small:1", "FT.SEARCH documents1 *"] {
            assert!(!client.ask(allowed).is_error(), "{login}: {allowed}");
        }
        for forbidden in ["SELECT 3", "JSON.SET json:small:1 $ 1", "FT.SEARCH teas1 *"] {
            assert!(client.ask(forbidden).is_error(), "{login}: {forbidden}");
        }
    }
}

/// A number in the reply to `FT.INFO`.
fn index_figure(client: &mut Connection, index: &str, name: &str) -> i64 {
    let info = client.call(&["FT.INFO", index]);
    let field = info.items().chunks(2).find(|field| field[0].text().as_deref() == Some(name));
    field.and_then(|field| field[1].integer()).unwrap_or_else(|| panic!("{name} is not in {info:?}"))
}

/// The digest is that of database 0, as the release answered it.
fn read_node(commit: &str, (count, bytes, sum): (u64, u64, &str)) {
    expect_digest(commit, (count, bytes, sum));
    let dir = unpack(commit, "node");
    // The second start reads a checkpoint that today's build has written.
    for is_last in [false, true] {
        let node = Node::start(&dir.path().join("node"));
        let mut client = expect_round(&node, commit, 2);
        expect_switched(&node, (count, bytes));
        expect_pops_settled(&mut node.client());
        assert!(!client.ask("SAVE").is_error());
        if is_last {
            expect_deduplication(&mut client, 2);
        }
        expect_users(&mut client);
    }
}

#[test]
fn a_backup_of_6d95db43_is_restored() {
    restore_backup("6d95db43", 210, "0759465033e33ba454eb7258b2395c39fbee62051e1935a4bb4ee801b53db3c4");
}

#[test]
fn a_backup_of_afaa303f_is_restored() {
    restore_backup("afaa303f", 121, "749a9ee459f98580ce8a970967b9bd8f00d99c8fb36cd692dd109b1500eb65e8");
}

#[test]
fn a_backup_of_19b04c3e_is_restored() {
    restore_backup("19b04c3e", 139, "0a9cf5bb9b1cc481f73aebb0dd9c63ce1f861f8fe1e5555269db91e2306da10f");
}

#[test]
fn a_backup_of_81646353_is_restored() {
    restore_backup("81646353", 95, "04b35eb6e51aa87ed311d30debe5dd2148f5a37ac2390281c4e93a637b93480b");
}

fn restore_backup(commit: &str, index: u64, hash: &str) {
    let backup = file_of(commit, "backup.kvb").display().to_string();
    let summary = report(&["backup", "verify", &backup]);
    assert_eq!(summary["hash"], hash);
    let unused = tempfile::tempdir().expect("temporary directory");
    let refused = crate::cluster::run_kv_node(&["restore", &backup, "--dir", &unused.path().display().to_string()]);
    let reason = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && reason.contains("--with-users=no"), "{refused:?}");

    let restored = restore(&[&backup, "--with-users=no"], index);
    let node = Node::start(restored.path());
    expect_deduplication(&mut expect_round(&node, commit, 1), 1);
}

#[test]
fn an_archive_of_6d95db43_is_restored_to_its_end_and_to_an_index() {
    restore_archive("6d95db43", [210, 449], 447);
}

#[test]
fn an_archive_of_afaa303f_is_restored_to_its_end_and_to_an_index() {
    restore_archive("afaa303f", [121, 242], 240);
}

#[test]
fn an_archive_of_19b04c3e_is_restored_to_its_end_and_to_an_index() {
    restore_archive("19b04c3e", [139, 274], 271);
}

#[test]
fn an_archive_of_81646353_is_restored_to_its_end_and_to_an_index() {
    restore_archive("81646353", [95, 188], 188);
}

/// Takes the index at which each round ends, and that of the last state hash in the archive.
fn restore_archive(commit: &str, [first_end, second_end]: [u64; 2], hashed_index: u64) {
    let dir = unpack(commit, "archive");
    let archive = dir.path().join("archive").display().to_string();
    let found = report(&["backup", "verify", &archive]);
    assert_eq!(found["histories"][0]["hash_matches_at"], hashed_index, "{found:#}");
    let to_first_end = format!("--to-index={first_end}");
    for (source, index, round) in [(&[&*archive][..], second_end, 2), (&[&archive, &to_first_end], first_end, 1)] {
        let restored = restore(source, index);
        let node = Node::start(restored.path());
        expect_deduplication(&mut expect_round(&node, commit, round), round);
    }
}

#[tokio::test]
async fn groups_of_6d95db43_are_read_completely() {
    let sums = [
        (1, "1ca44ccbbda92410bc969f2b70bcad53350443f755992ed932434c3baa83426e"),
        (2, "10762de77972e0f1e12a337ddf52fa085264489b5bf06469a700dbebbc900137"),
    ];
    read_groups("6d95db43", 47, sums).await;
}

/// Group 1 uses HighwayHash, and group 2 uses SHA-256.
#[tokio::test]
async fn groups_of_afaa303f_are_read_completely() {
    let sums = [
        (1, "d988cf42564b89f38c69971519283ad90c000000000000000000000000000000"),
        (2, "35637d675b7c19a9ad2a246a673137bb2b20a4e865b0b62955524e5cf5b46d7b"),
    ];
    read_groups("afaa303f", 32, sums).await;
}

/// Group 1 has switched to HighwayHash by `uses_fast_hash`, and group 2 uses SHA-256.
#[tokio::test]
async fn groups_of_19b04c3e_are_read_completely() {
    let sums = [
        (1, "baa4ed86ea561add36de5064a9e5b99a1c000000000000000000000000000000"),
        (2, "7b1a220014c2e77894f658fccfee603d15c9f4895b3f1f30ce06320eb7dda087"),
    ];
    read_groups("19b04c3e", 53, sums).await;
}

/// Group 1 has a checkpoint and a tail, group 2 has all its entries in the shared log, and group 7
/// was destroyed. Their clocks are held, so nothing has expired since.
async fn read_groups(commit: &str, keys_count: u64, sums: [(u64, &str); 2]) {
    let dir = unpack(commit, "groups");
    let mut config = ReplicaConfig::new(1, dir.path().join("groups"), [(1, "one")]);
    config.log_segment_bytes = 64 << 10;
    for is_last in [false, true] {
        let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("they open");
        assert_eq!(groups.list().await.expect("the disk works"), [1, 2]);
        for (number, sum) in sums {
            let group = groups.start::<Store>(number, config.clone()).await.expect("it starts");
            group.wait_ready(PATIENCE).await.expect("it elects itself");
            let pairs = group.read(Consistency::Linearizable, Store::view).await.expect("readable").audit();
            assert_eq!((pairs.count, pairs.sum.to_string().as_str()), (keys_count, sum), "as that release computed");
            group.checkpoint().await.expect("the disk works");
            if is_last {
                continue_work(&ReplicatedStore::from(group)).await;
            }
        }
        groups.shutdown().await;
    }
}

/// That release has left a part of a sequence, a held lock, and a queue whose job 2 is taken and
/// whose job 3 was released.
async fn continue_work(store: &ReplicatedStore) {
    let ops = vec![Op::Increment { key: b"other part", by: 1 }];
    assert_eq!(store.apply(&Op::Part { number: 1, is_last: true, ops }).await, Ok(Outcome::Done));
    assert_eq!(store.get(b"first part").await.expect("readable").as_deref(), Some(&b"2"[..]));

    let lease = Lease::grant(store, PATIENCE).await.expect("it is granted");
    assert!(Mutex::new(&lease, b"lock").try_lock().await.expect("it is answered").is_none());

    let queue = store.queue("queue:2", Duration::MAX).with(Codec::<u64>::text());
    for expected in [(3, 2), (4, 1)] {
        let job = queue.take(Duration::ZERO).await.expect("it is answered").expect("a job");
        assert_eq!((job.value().expect("a number"), job.deliveries_count()), expected);
        assert_eq!(queue.ack(&job).await, Ok(true));
    }
    assert_eq!(queue.len().await, Ok(1));
}

fn expect_round(node: &Node, commit: &str, round: usize) -> Connection {
    expect_replies(&node.address(), commit, &format!("round-{round}.txt"))
}

/// One user is in the checkpoint, the other in the log.
pub(super) fn expect_users(client: &mut Connection) {
    for login in ["AUTH user1 secret1", "AUTH user2 secret2"] {
        let requests = [login, "HLEN hash:small:1", "HGETDEL hash:absent FIELDS 1 f", "HLEN totals", "LLEN hash:0"];
        assert_eq!(requests.map(|request| client.ask(request).is_error()), [false, false, false, true, true]);
    }
}

pub(super) fn expect_deduplication(client: &mut Connection, rounds: usize) {
    (1..=rounds).for_each(|round| expect_remembered_ids(client, &format!("stream:small:{round}")));
}

/// Each round ended with a blocking pop, whose copy was still parked at the kill.
pub(super) fn expect_pops_settled(client: &mut redis::Connection) {
    redis::cmd("SELECT").arg(9).exec(client).expect("the node has databases");
    for (key, expected) in [("at-least-once", &["first", "second"][..]), ("at-most-once", &["second"])] {
        eventually(key, || match redis::cmd("LRANGE").arg(key).arg(0).arg(-1).query::<Vec<String>>(client) {
            Ok(elements) if elements == expected => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
}
