//! Nodes and whole shards that fail.

use rustix::process::Signal;

use super::{KEYS, Sharded};
use crate::cluster::eventually;

/// A cluster client adds numbers to sets of all shards, while each leader is killed in turn.
#[test]
fn no_acknowledged_write_is_lost_when_leaders_are_killed() {
    let mut cluster = Sharded::start(&[3, 3]);
    let writer = cluster.start_writer();
    for shard in [0, 1] {
        let leader = cluster.leader(shard);
        writer.expect_more();
        cluster.kill(shard, leader);
        // The other shard sends clients to the new leader.
        eventually("the new leader in a redirect", || {
            let reply = cluster.ask(1 - shard, 0, &format!("SCARD {}", KEYS[2 * shard]));
            if reply.ends_with(&cluster.address(shard, cluster.leader(shard))) { Ok(()) } else { Err(reply) }
        });
        writer.expect_more();
        cluster.run(shard, leader);
    }
    cluster.wait_until_complete();
    writer.finish();
}

#[test]
fn a_shard_that_is_down_takes_only_its_own_slots_with_it() {
    let mut cluster = Sharded::start(&[1, 1, 1]);
    assert_eq!(cluster.ask(2, 0, "SET a kept"), "+OK");
    cluster.kill(2, 0);
    cluster.expect_soon(0, 0, "CLUSTER INFO", "cluster_slots_fail:5462");
    // It learns of the missing shard from the one that is left.
    cluster.run(0, 0);
    cluster.expect_soon(0, 0, "CLUSTER INFO", "cluster_state:ok");
    assert_eq!(cluster.ask(0, 0, "SET b 1"), "+OK");
    assert!(cluster.ask(0, 0, "GET a").ends_with(&cluster.address(2, 0)));

    cluster.run(2, 0);
    cluster.wait_until_complete();
    assert_eq!(cluster.ask(2, 0, "GET a"), "kept");
}

/// Whichever node the other shard follows, it hangs in one of the rounds.
#[test]
fn messages_between_shards_survive_a_node_that_hangs() {
    let cluster = Sharded::start(&[3, 1]);
    let mut subscriber = cluster.connect(1, 0);
    subscriber.ask("SUBSCRIBE news");
    for hanging in 0..3 {
        cluster.signal(0, hanging, Signal::STOP);
        let publisher = (hanging + 1) % 3;
        cluster.expect_soon(0, publisher, "SET b 1", "+OK");
        for text in ["first", "second"].map(|text| format!("{text}-{hanging}")) {
            assert!(cluster.ask(0, publisher, &format!("PUBLISH news {text}")).starts_with(':'));
            assert_eq!(subscriber.receive().items()[2].text(), Some(text));
        }
        cluster.signal(0, hanging, Signal::CONT);
    }
}

#[test]
fn a_restart_of_all_shards_repeats_no_message() {
    let mut cluster = Sharded::start(&[3, 1]);
    cluster.ask(0, 0, "PUBLISH news old");
    cluster.all().into_iter().for_each(|(shard, node)| cluster.kill(shard, node));
    cluster.run(1, 0);
    cluster.run(0, 0);
    cluster.expect_soon(1, 0, "SET a 1", "+OK");
    let mut subscriber = cluster.connect(1, 0);
    subscriber.ask("SUBSCRIBE news");
    (1..3).for_each(|node| cluster.run(0, node));
    cluster.wait_until_complete();

    // A node that replays a message cannot tell its age, so the subscriber may be disconnected.
    let first = eventually("a message", || {
        cluster.ask(0, 0, "PUBLISH news new");
        subscriber.try_receive().inspect_err(|_| {
            subscriber = cluster.connect(1, 0);
            subscriber.ask("SUBSCRIBE news");
        })
    });
    assert_eq!(first.items()[2].text().as_deref(), Some("new"));
}
