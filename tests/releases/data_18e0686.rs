//! The data directory, backup, archive and groups that release 18e0686 wrote.
//!
//! The first three are of one node. It ran six rounds, each of which wrote ten keys, removed one of
//! them, and moved money with a watched transaction and with a script. The checkpoint is from after
//! round 3, the backup from after round 5, and the archive has copies from after rounds 1 and 5.

use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::{Consistency, Groups, ReplicaConfig, Store};
use redis::{Commands, Connection};

use super::{Node, expect_digest, expect_switched, file_of, report, restore, unpack};
use crate::cluster::{PATIENCE, eventually};

const COMMIT: &str = "18e0686";
const YEAR_2100_MS: i64 = 4_102_444_800_000;
/// When the key of each round expires that got a relative TTL, as that release answered.
const LEASE_DEADLINES_MS: [i64; 6] =
    [4951855268992, 4951855270666, 4951855272343, 4951855275215, 4951855276894, 4951855278607];

#[test]
fn data_of_a_node_of_18e0686_is_read_completely() {
    let sum = "23d5ae172fc1dc21984057cc67493e79fb20d290a1801d8778fe63203c1de798";
    expect_digest(COMMIT, (71, 4_299, sum));
    let dir = unpack(COMMIT, "node");
    // The second start reads a checkpoint that today's build has written.
    for _ in 0..2 {
        let node = Node::start(&dir.path().join("node"));
        expect_rounds(&node, 6);
        expect_users(&node);
        let mut client = node.client();
        expect_switched(&node, (71, 4_299));
        redis::cmd("SAVE").exec(&mut client).expect("a checkpoint is written");
    }
}

#[test]
fn a_backup_of_18e0686_is_restored() {
    let backup = file_of(COMMIT, "backup.kvb").display().to_string();
    let summary = report(&["backup", "verify", &backup]);
    assert_eq!(summary["hash"], "3dc4a3487b770f7ff9371d72a48221fc356455a6d643b9098be9c7e3bb50382f");
    expect_restored(&[&backup, "--with-users=no"], 100, 5);
}

#[test]
fn an_archive_of_18e0686_is_restored_to_its_end_to_an_index_and_to_a_time() {
    let dir = unpack(COMMIT, "archive");
    let archive = dir.path().join("archive").display().to_string();
    let found = report(&["backup", "verify", &archive]);
    let states = &found["histories"][0]["states"][0];
    assert_eq!((&states["from"]["index"], &states["to"]["index"]), (&29.into(), &117.into()), "{found:#}");
    let restored = restore(&[&archive], 117);
    let node = Node::start(restored.path());
    expect_rounds(&node, 6);
    expect_users(&node);
    expect_restored(&[&archive, "--to-index=81"], 81, 4);
    expect_restored(&[&archive, "--to-time=2026-12-26T03:21:11.471Z"], 46, 2);
}

/// Group 1 has a checkpoint and a tail, group 2 has all its entries in the shared log,
/// and group 7 was removed.
#[tokio::test]
async fn groups_of_18e0686_are_read_completely() {
    let dir = unpack(COMMIT, "groups");
    let mut config = ReplicaConfig::new(1, dir.path().join("groups"), [(1, "one")]);
    config.log_segment_bytes = 64 << 10;
    let sums = [
        (1, "e032e7d2fac758a46ed90eca0e903500cab701d2abd4b8308eca662c3ad4b934"),
        (2, "3d717b3b01635c83e99e05c892a31715b9e433192d6efd0331d797fc111ea5df"),
    ];
    for _ in 0..2 {
        let groups = Groups::open(&config, MemoryNetwork::new().transport("one")).await.expect("they open");
        for (number, sum) in sums {
            let group = groups.start::<Store>(number, config.clone()).await.expect("it starts");
            group.wait_ready(PATIENCE).await.expect("it elects itself");
            let view = group.read(Consistency::Linearizable, Store::view).await.expect("readable");
            let pairs = view.audit();
            assert_eq!((pairs.count, pairs.sum.to_string().as_str()), (64, sum), "as that release computed");
            assert_eq!(view.get(b"tail").expect("it is there").value, format!("group{number}").as_bytes());
            assert_eq!(view.setting(b"early").expect("it is set"), "in the checkpoint");
            assert_eq!(view.setting(b"late").expect("it is set"), "in the log");
            assert_eq!(view.memory_limit_bytes(), Some(1 << 30));
            group.checkpoint().await.expect("the disk works");
        }
        let removed = groups.start::<Store>(7, config.clone()).await.expect("it starts");
        removed.wait_ready(PATIENCE).await.expect("it elects itself");
        assert_eq!(removed.read(Consistency::Linearizable, |store| store.len()).await, Ok(0));
        groups.shutdown().await;
    }
}

fn expect_restored(source: &[&str], index: u64, rounds: usize) {
    let dir = restore(source, index);
    expect_rounds(&Node::start(dir.path()), rounds);
}

/// Expects the keys, values, TTLs and memory limit after so many rounds, and no other keys.
fn expect_rounds(node: &Node, rounds: usize) {
    let mut client = node.client();
    let count: usize = eventually("an answer", || redis::cmd("DBSIZE").query(&mut client));
    assert_eq!(count, 5 + 11 * rounds);
    let mut expect = |key: &[u8], value: &[u8], deadline_ms: i64| {
        let found: (Vec<u8>, i64) = redis::pipe().get(key).pexpire_time(key).query(&mut client).expect("readable");
        assert_eq!(found, (value.to_vec(), deadline_ms), "{} after {rounds} rounds", key.escape_ascii());
    };
    expect(b"", b"empty key", -1);
    expect(&(0..=255).collect::<Vec<u8>>(), &(0..=255).rev().collect::<Vec<u8>>(), -1);
    expect(b"cash", (1000 - 11 * rounds).to_string().as_bytes(), -1);
    expect(b"savings", (11 * rounds).to_string().as_bytes(), -1);
    expect(b"rounds", &b"123456"[..rounds], -1);
    for round in 1..=rounds {
        for number in 1..10 {
            let value = format!("value-{round}-{number}-{}", "x".repeat(number * 10));
            expect(format!("key:{round}:{number}").as_bytes(), value.as_bytes(), -1);
        }
        let saved = (11 * round).to_string();
        expect(format!("receipt:{round}").as_bytes(), saved.as_bytes(), YEAR_2100_MS + round as i64);
        expect(format!("lease:{round}").as_bytes(), b"held", LEASE_DEADLINES_MS[round - 1]);
    }

    // Round 5 began with another memory limit.
    let limit: (String, u64) = redis::cmd("CONFIG").arg(&["GET", "maxmemory"]).query(&mut client).expect("answered");
    assert_eq!(limit.1, if rounds < 5 { 100 << 20 } else { 200 << 20 });
}

/// One user is in the checkpoint, the other in the log.
fn expect_users(node: &Node) {
    log_in(node, "bob", "builder").expect("his password is valid");
    let mut ada = log_in(node, "ada", "lovelace").expect("her password is valid");
    ada.get::<_, String>("key:1:1").expect("she may read it");
    assert_eq!(ada.get::<_, String>("cash").expect_err("she may not read it").code(), Some("NOPERM"));
}

fn log_in(node: &Node, user: &str, password: &str) -> redis::RedisResult<Connection> {
    let mut client = node.client();
    redis::cmd("AUTH").arg(user).arg(password).exec(&mut client).map(|()| client)
}
