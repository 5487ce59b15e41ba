//! A move ends, or says why it cannot, and no client misses that it has happened.

use rustix::process::Signal;

use super::moves::SLOT;
use super::{Sharded, shown};
use crate::cluster::eventually;
use crate::cluster::resp::words;
use crate::survival::full_disk::SmallDisk;

#[test]
fn a_large_hash_is_sent_once_although_a_field_expires_at_the_target() {
    const HASH_BYTES: u64 = 1_000_000;
    let cluster = Sharded::start(&[1, 1]);
    let fields = (0..100).map(|field| words(&format!("HSET {{b}}a {field} {}", "x".repeat(HASH_BYTES as usize / 100))));
    cluster.connect(0, 0).ask_all(&fields.collect::<Vec<_>>());
    assert_eq!(cluster.ask(0, 0, "SET {b}last 1"), "+OK");
    // The hash is the first page, and at this rate the second one is never due.
    assert_eq!(cluster.ask(0, 0, &format!("KV.SHARD MOVE {SLOT} 2 100")), "+OK");
    let sent_bytes = || cluster.status(0, 0)["progress"]["bytes_sent"].as_u64().expect("a number");
    let await_more_than =
        |bytes| eventually("a round", || Some(sent_bytes()).filter(|sent| *sent > bytes).ok_or("none"));
    let with_hash = await_more_than(HASH_BYTES);
    cluster.ask(0, 0, "HPEXPIRE {b}a 3000 FIELDS 1 7");
    await_more_than(with_hash);

    // The source waits for the answer about another field, so the renewal arrives too late.
    cluster.signal(1, 0, Signal::STOP);
    cluster.ask(0, 0, "HSET {b}a other 1");
    cluster.ask(0, 0, "HPEXPIRE {b}a 9000000 FIELDS 1 7");
    assert_eq!(cluster.ask(0, 0, "SET c 1 PX 3000"), "+OK");
    cluster.expect_soon(0, 0, "EXISTS c", ":0");
    cluster.signal(1, 0, Signal::CONT);
    for round in 0..3 {
        let before = sent_bytes();
        cluster.ask(0, 0, &format!("HSET {{b}}a round {round}"));
        await_more_than(before);
    }
    assert!(sent_bytes() < 2 * HASH_BYTES, "{}", sent_bytes());
}

#[test]
fn a_move_leaves_the_reserve_of_a_full_disk_to_deletions() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    let dir = cluster.dir.path().join("1-0");
    let disk = SmallDisk::mount(&dir, 48);
    let options = [cluster.shard_options(1, 2), vec!["--log-segment-bytes=1048576".to_owned()]].concat();
    cluster.run(0, 0);
    cluster.run_with(1, 0, &options);
    cluster.wait_until_complete();
    (0..8).for_each(|number| drop(cluster.ask(0, 0, &format!("SETRANGE {{b}}{number} 500000 x"))));
    let write = format!("SET a {}", "x".repeat(300_000));
    assert_eq!(cluster.ask(1, 0, &write), "+OK");
    let has_reserve = || dir.join("checkpoints/reserve").metadata().is_ok_and(|reserve| reserve.len() > 0);
    eventually("a reserve", || has_reserve().then_some(()).ok_or("none"));
    disk.fill();
    eventually("a full disk", || cluster.ask(1, 0, &write).contains("remove data").then_some(()).ok_or("it has room"));

    let refusal = cluster.try_command(&format!("shard move {SLOT} --to 2")).expect_err("it is rolled back");
    assert!(refusal.contains("the target's disk is full"), "{refusal}");
    cluster.expect_soon(1, 0, "DEL a", ":1");
}

#[test]
fn a_slot_that_moves_away_and_back_ends_watches_and_subscriptions() {
    let cluster = Sharded::start(&[3, 1]);
    let leader = cluster.leader(0);
    let follower = (leader + 1) % 3;
    let mut watcher = cluster.connect(0, leader);
    let mut subscriber = cluster.connect(0, follower);
    assert_eq!(shown(&mut watcher, "WATCH b"), "+OK");
    subscriber.ask("SSUBSCRIBE b");
    let carry = |from: usize, node: usize| {
        let order = format!("KV.SHARD MOVE {SLOT} {}", 2 - from);
        cluster.expect_soon(from, node, &order, "+OK");
        eventually("its end", || {
            cluster.status(from, node)["ownership"]["outgoing"].is_null().then_some(()).ok_or("it runs")
        });
    };
    // The follower applies both moves at once.
    cluster.signal(0, follower, Signal::STOP);
    carry(0, leader);
    assert_eq!([cluster.ask(1, 0, "SET b 1"), cluster.ask(1, 0, "DEL b")], ["+OK", ":1"]);
    carry(1, 0);
    cluster.signal(0, follower, Signal::CONT);

    assert_eq!(cluster.ask(0, leader, "EXISTS b"), ":0");
    ["MULTI", "SET b guarded", "EXEC"].into_iter().for_each(|request| drop(watcher.ask(request)));
    assert_eq!(cluster.ask(0, leader, "EXISTS b"), ":0");
    assert_eq!(subscriber.receive().items()[0].text().as_deref(), Some("sunsubscribe"));
}
