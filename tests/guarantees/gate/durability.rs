//! Promises about confirmed writes: a majority has them, and they are never lost.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use redis::Commands;

use crate::cluster::{Cluster, Setup, eventually};
use crate::replication::{other_than, read_numbered};

/// A shorter time until a node reports a write as not confirmed, so that the tests are quick.
fn short_write_timeout() -> Vec<String> {
    vec!["--write-timeout-ms".into(), "2000".into()]
}

/// Sets a key through a node that may not have a session yet, which can take longer than that.
fn set_first(client: &mut redis::Connection, key: &str, value: &str) {
    eventually("a confirmed write", || client.set::<_, _, ()>(key, value));
}

/// With two of three nodes down no write is confirmed, and the client gets an error. When one of
/// them is back, writes work again.
#[test]
fn no_majority_no_confirmation() {
    let mut cluster = Cluster::start_with(Setup { arguments: short_write_timeout(), ..Setup::default() });
    let leader = cluster.leader();
    let (one, two) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut client = cluster.client(leader);
    set_first(&mut client, "before", "confirmed");
    cluster.kill(one);
    let _: () = client.set("with two", "confirmed").expect("two of three confirm");
    cluster.kill(two);
    for attempt in 0..3 {
        let error = client.set::<_, _, ()>(format!("alone {attempt}"), "x").expect_err("one of three confirms nothing");
        assert!(matches!(error.code(), Some("UNKNOWN" | "CLUSTERDOWN")), "{error}");
    }
    let read = client.get::<_, Option<String>>("before").expect_err("a read could be stale, so it fails, too");
    assert_eq!(read.code(), Some("CLUSTERDOWN"), "{read}");
    cluster.run(one);
    cluster.leader_among(&[leader, one]);
    set_first(&mut cluster.client(one), "after", "confirmed");
    cluster.run(two);
    cluster.leader();
    for id in 1..=3 {
        let mut client = cluster.client(id);
        for key in ["before", "with two", "after"] {
            assert_eq!(client.get::<_, Option<String>>(key).expect("readable").as_deref(), Some("confirmed"), "{key}");
        }
    }
    cluster.settle();
    cluster.expect_match();
}

/// A disconnected follower answers no reads, because it may lack confirmed writes. Once connected
/// again, it has all of them.
#[test]
fn cut_off_follower_catches_up() {
    let cluster = Cluster::start_with(Setup { cables: true, arguments: short_write_timeout(), ..Setup::default() });
    let leader = cluster.leader();
    let follower = other_than(leader);
    let third = 6 - leader - follower;
    cluster.cut(follower, leader);
    cluster.cut(follower, third);
    let mut client = cluster.client(leader);
    set_first(&mut client, "first", "confirmed");
    for key in 0..200 {
        let _: () = client.set(format!("key {key}"), key).expect("two of three confirm");
    }
    let mut isolated = cluster.client(follower);
    let stale = isolated.get::<_, Option<u64>>("key 0").expect_err("an isolated node cannot know the current value");
    assert_eq!(stale.code(), Some("CLUSTERDOWN"), "{stale}");
    eventually("its election timeout", || {
        cluster.ask(follower).filter(|status| status["role"] != "follower").ok_or("no")
    });
    let term = cluster.ask(leader).expect("it answers")["term"].clone();
    cluster.heal(follower, leader);
    cluster.heal(follower, third);
    assert_eq!(read_numbered::<u64>(&cluster, follower, "key", 200), Vec::from_iter(0..200));
    cluster.settle();
    assert_eq!(
        cluster.ask(leader).expect("it answers")["term"],
        term,
        "pre-vote: a node that returns causes no election"
    );
    cluster.expect_match();
}

/// An isolated leader confirms no write and answers no read. Its unconfirmed writes are dropped
/// when it is connected again.
#[test]
fn cut_off_leader_confirms_nothing() {
    let cluster = Cluster::start_with(Setup { cables: true, arguments: short_write_timeout(), ..Setup::default() });
    let old = cluster.leader();
    let others: Vec<usize> = (1..=3).filter(|id| *id != old).collect();
    let mut client = cluster.client(old);
    set_first(&mut client, "contested", "before");
    others.iter().for_each(|other| cluster.cut(old, *other));
    let tail = client.set::<_, _, ()>("tail", "never confirmed").expect_err("an isolated leader confirms nothing");
    assert_eq!(tail.code(), Some("UNKNOWN"), "it had been appended: {tail}");
    let new = cluster.leader_among(&others);
    set_first(&mut cluster.client(new), "contested", "after");
    let stale = client.get::<_, Option<String>>("contested").expect_err("it must not return an old value");
    assert_eq!(stale.code(), Some("CLUSTERDOWN"), "{stale}");
    others.iter().for_each(|other| cluster.heal(old, *other));
    assert_ne!(cluster.leader(), old);
    for id in 1..=3 {
        let mut client = cluster.client(id);
        assert_eq!(client.get::<_, Option<String>>("contested").expect("readable").as_deref(), Some("after"));
        assert_eq!(client.get::<_, Option<String>>("tail").expect("readable"), None, "the tail is gone on node {id}");
    }
    let _: () = cluster.client(old).set("tail", "through the old leader").expect("it forwards writes as a follower");
    cluster.settle();
    cluster.expect_match();
}

/// A client numbers its writes and remembers each confirmed one, while one node after the other is
/// killed with -9 and started again. In the end every confirmed write is on every node.
#[test]
fn kill_nine_loses_nothing() {
    let rounds = if cfg!(debug_assertions) { 6 } else { 12 };
    let mut cluster = Cluster::start();
    let (done, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let addresses: Vec<String> = (1..=3).map(|id| cluster.address(id)).collect();
    let confirmed = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(&done, &count, &addresses));
        for round in 0..rounds {
            let leader = cluster.leader();
            let victim = if round % 2 == 0 { leader } else { other_than(leader) };
            std::thread::sleep(Duration::from_millis(37 * (round % 5)));
            cluster.kill(victim);
            let survivors: Vec<usize> = (1..=3).filter(|id| *id != victim).collect();
            cluster.leader_among(&survivors);
            cluster.run(victim);
        }
        cluster.leader();
        eventually(
            "writes",
            || if count.load(Ordering::Relaxed) > 100 { Ok(()) } else { Err("too few are confirmed") },
        );
        done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer does not panic")
    });
    assert!(confirmed.len() > 100, "only {} writes were confirmed", confirmed.len());
    for id in 1..=3 {
        let mut client = cluster.client(id);
        for chunk in confirmed.chunks(1000) {
            let names: Vec<String> = chunk.iter().map(|number| format!("write {number}")).collect();
            let found: Vec<Option<u64>> = client.mget(&names).expect("readable");
            for (number, value) in chunk.iter().zip(found) {
                assert_eq!(value, Some(*number), "confirmed write {number} is missing on node {id}");
            }
        }
    }
    cluster.settle();
    cluster.expect_match();
}

/// Writes numbered keys through any node that answers. Returns the numbers that were confirmed.
fn write_until(done: &AtomicBool, count: &AtomicUsize, addresses: &[String]) -> Vec<u64> {
    let mut confirmed = Vec::new();
    let mut number = 0;
    for address in addresses.iter().cycle() {
        if done.load(Ordering::Relaxed) {
            return confirmed;
        }
        let client = redis::Client::open(format!("redis://{address}/")).expect("valid address");
        let Ok(mut connection) = client.get_connection_with_timeout(Duration::from_secs(1)) else { continue };
        connection.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout can be set");
        while !done.load(Ordering::Relaxed) {
            number += 1;
            match connection.set::<_, _, ()>(format!("write {number}"), number) {
                Ok(()) => {
                    confirmed.push(number);
                    count.store(confirmed.len(), Ordering::Relaxed);
                }
                Err(_) => break,
            }
        }
    }
    confirmed
}
