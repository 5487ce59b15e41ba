//! A move ends, or says why it cannot, and no client misses that it has happened.

use std::collections::BTreeSet;

use rustix::process::Signal;

use super::moves::SLOT;
use super::{Sharded, shown};
use crate::cluster::eventually;
use crate::cluster::resp::{Reply, words};
use crate::guarantees::survival::full_disk::SmallDisk;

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

#[test]
fn keys_that_expire_while_their_slot_moves_have_their_events() {
    const KEYS_COUNT: usize = 1000;
    let cluster = Sharded::start(&[1, 1]);
    assert_eq!(cluster.ask(0, 0, "CONFIG SET notify-keyspace-events Ex"), "+OK");
    let mut subscribers = [0, 1].map(|shard| cluster.connect(shard, 0));
    subscribers.iter_mut().for_each(|subscriber| drop(subscriber.ask("SUBSCRIBE __keyevent@0__:expired end")));
    let writes: Vec<_> = (0..KEYS_COUNT).map(|n| words(&format!("SET {{b}}{n} 1 PX {}", 500 + 3 * n))).collect();
    assert!(!cluster.connect(0, 0).ask_all(&writes).iter().any(Reply::is_error));

    let mut owner = 0;
    while cluster.ask(owner, 0, "DBSIZE") != ":0" {
        owner = 1 - owner;
        cluster.command(&format!("shard move {SLOT} --to {}", owner + 1));
    }
    eventually("no keys", || (cluster.ask(1 - owner, 0, "DBSIZE") == ":0").then_some(()).ok_or("some are left"));
    cluster.ask(0, 0, "PUBLISH end end");
    let mut expired = BTreeSet::new();
    for subscriber in &mut subscribers {
        let messages = std::iter::repeat_with(|| subscriber.receive()).filter_map(|message| message.items()[2].text());
        expired.extend(messages.take_while(|text| text != "end"));
    }
    assert_eq!(expired.len(), KEYS_COUNT);
}

#[test]
fn a_stream_keeps_the_counters_of_its_idempotency_keys() {
    let cluster = Sharded::start(&[1, 1]);
    assert!(cluster.ask(0, 0, "XADD b * f v").contains('-'));
    assert_eq!(cluster.ask(0, 0, "XCFGSET b IDMP-DURATION 3600 IDMP-MAXSIZE 2"), "+OK");
    for message in ["1", "2", "3", "3"] {
        cluster.ask(0, 0, &format!("XADD b IDMP producer {message} * f v"));
    }
    let before = cluster.ask(0, 0, "XINFO STREAM b");
    assert!(before.contains("iids-duplicates"), "{before}");
    cluster.command(&format!("shard move {SLOT} --to 2"));
    assert_eq!(cluster.ask(1, 0, "XINFO STREAM b"), before);
}
