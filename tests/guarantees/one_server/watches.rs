//! `WATCH` and `KV.WATCH` through nodes that lag or are cut off.

use super::{connect, last};
use crate::cluster::resp::{Connection, Reply, several};
use crate::cluster::{Cluster, Setup, eventually};

/// What happens to the follower between `WATCH` and `EXEC`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    None,
    Paused,
    CutOff,
}

#[test]
fn watches_miss_nothing_on_a_node_that_lags_or_is_cut_off() {
    let cluster = Cluster::start_with(Setup { cables: true, ..Setup::impatient() });
    a_key_watch_resumes_elsewhere(&cluster);
    for trouble in [Trouble::None, Trouble::Paused, Trouble::CutOff] {
        let exec = |writes| eventually("a transaction without an error", || exec_after(&cluster, trouble, writes));
        assert_eq!(exec("SET absent 1; DEL absent"), "*-1", "{trouble:?}");
        let others = "SET other 1; DEL other; DEL absent; SELECT 1; SET absent 1; DEL absent";
        assert_eq!(exec(others), "*[+OK]", "{trouble:?}");
    }
}

/// Sends requests that may be repeated. An error is what an election can cause.
fn attempt(client: &mut Connection, requests: &str) -> Result<(), String> {
    let replies = client.ask_all(&several(requests));
    if replies.iter().any(Reply::is_error) { Err(format!("{replies:?}")) } else { Ok(()) }
}

fn others(id: usize) -> [usize; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

/// The reply to a transaction through a follower that watches an absent key during these writes.
fn exec_after(cluster: &Cluster, trouble: Trouble, writes: &str) -> Result<String, String> {
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let (mut watcher, mut writer) = (connect(cluster, follower), connect(cluster, leader));
    attempt(&mut watcher, "DEL absent; WATCH absent; MULTI; SET done 1")?;
    match trouble {
        Trouble::None => {}
        Trouble::Paused => cluster.pause(follower),
        Trouble::CutOff => others(follower).into_iter().for_each(|other| cluster.cut(follower, other)),
    }
    let written = attempt(&mut writer, writes);
    // It arrives before the follower can have learned of the writes.
    watcher.send(&several("EXEC"));
    match trouble {
        Trouble::None => {}
        Trouble::Paused => cluster.resume(follower),
        Trouble::CutOff => others(follower).into_iter().for_each(|other| cluster.heal(follower, other)),
    }
    let reply = watcher.receive();
    written?;
    if reply.is_error() { Err(format!("{reply:?}")) } else { Ok(format!("{reply:?}")) }
}

/// Watches database 1 of a node that is cut off later, and then of one that has never had a watch.
fn a_key_watch_resumes_elsewhere(cluster: &Cluster) {
    let first = cluster.leader() % 3 + 1;
    let [second, third] = others(first);
    let write = |requests: &str| eventually(requests, || attempt(&mut connect(cluster, third), requests));
    let mut watcher = connect(cluster, first);
    let begun = last(&mut watcher, "HELLO 3; SELECT 1; KV.WATCH job: PROGRESS 100");
    assert!(begun.starts_with(':'), "{begun}");
    write("SET job:0 elsewhere; SELECT 1; SET job:1 a NX; SET unwatched 1");
    let (mut position, key) = next_change(&mut watcher);
    assert_eq!(key, "job:1");
    let changed_at = position;
    write("SET unwatched 2");
    eventually("progress beyond the change", || {
        position = progress(&watcher.receive()).expect("no other message");
        if position > changed_at { Ok(()) } else { Err(position) }
    });

    others(first).into_iter().for_each(|other| cluster.cut(first, other));
    write("SELECT 1; SET job:2 b NX; DEL job:1");
    let end = eventually("the end of the watch", || {
        let message = watcher.receive();
        let Some(index) = progress(&message) else { return Ok(format!("{message:?}")) };
        position = index;
        Err("only progress")
    });
    assert!(end.contains("kv.watch-end") && end.contains("this node receives no changes: "), "{end}");
    others(first).into_iter().for_each(|other| cluster.heal(first, other));

    cluster.leader();
    let mut watcher = connect(cluster, second);
    let resumed = last(&mut watcher, &format!("HELLO 3; SELECT 1; KV.WATCH job: FROM {position}"));
    assert_eq!(resumed, format!(":{position}"));
    let mut keys = Vec::new();
    while keys.len() < 2 {
        keys.extend(changes(&watcher.receive()));
    }
    keys.sort();
    assert_eq!(keys, ["job:1", "job:2"]);
}

fn progress(message: &Reply) -> Option<i64> {
    message.items()[1].integer().filter(|_| message.items()[0].text().as_deref() == Some("kv.watch-progress"))
}

/// The keys of a message about changes.
fn changes(message: &Reply) -> Vec<String> {
    assert_eq!(message.items()[0].text().as_deref(), Some("kv.watch"), "{message:?}");
    message.items()[2].items().iter().filter_map(|change| change.items()[0].text()).collect()
}

/// Index and keys of the next message that is not about progress.
fn next_change(watcher: &mut Connection) -> (i64, String) {
    let message =
        eventually("a change", || Some(watcher.receive()).filter(|one| progress(one).is_none()).ok_or("none"));
    (message.items()[1].integer().unwrap_or_default(), changes(&message).join(" "))
}
