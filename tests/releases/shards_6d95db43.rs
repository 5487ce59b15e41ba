//! The data directories and backups of two shards of release 6d95db43, with one node each.
//!
//! `shard-1.txt` and `shard-2.txt` have what they replied to reads of all their keys. The first
//! then began to move the slot of the hash tag `b` to the second, and both were killed.

use super::{expect_remembered_ids, expect_replies, expect_transcript, file_of, report, unpack};
use crate::cluster::resp::Connection;
use crate::cluster::shards::{ownership, run_shards};
use crate::cluster::{Cluster, eventually};

const COMMIT: &str = "6d95db43";

#[test]
fn a_move_that_6d95db43_was_copying_is_finished() {
    finish_move("shards-copying");
}

#[test]
fn a_move_whose_slot_6d95db43_had_released_is_finished() {
    finish_move("shards-released");
}

#[test]
fn a_backup_of_the_shards_of_6d95db43_is_restored() {
    let dir = unpack(COMMIT, "shard-backups");
    let mut shards = [1, 2].map(|number| {
        let shard = Cluster::prepare_one();
        let backup = dir.path().join(format!("backups/shard-{number}.backup")).display().to_string();
        report(&["restore", &backup, "--dir", &shard.dir(1).display().to_string()]);
        shard
    });
    run_shards(&mut shards);
    for (number, shard) in (1..).zip(&shards) {
        let mut client = expect_replies(&shard.address(1), COMMIT, &format!("shard-{number}.txt"));
        expect_remembered_ids(&mut client, ["{b}stream:small", "{a}stream"][number - 1]);
        expect_function_and_setting(&mut client);
    }
    assert_eq!(shards.each_ref().map(|shard| ownership(shard)["slots"].clone()), ["0-8191", "8192-16383"]);
}

fn finish_move(name: &str) {
    let dir = unpack(COMMIT, name);
    let mut shards = [1, 2].map(|number| {
        let shard = Cluster::prepare_one();
        std::fs::rename(dir.path().join(format!("shards/{number}")), shard.dir(1)).expect("it is moved");
        shard
    });
    run_shards(&mut shards);
    eventually("the end of the move", || match ownership(&shards[0]) {
        source if source["outgoing"].is_null() && source["leftovers"] == "" => Ok(()),
        source => Err(source),
    });
    let slots = shards.each_ref().map(|shard| ownership(shard)["slots"].clone());
    assert_eq!(slots, ["0-3299,3301-8191", "3300,8192-16383"]);

    let [mut source, mut target] = shards.each_ref().map(|shard| Connection::open(&shard.address(1)).expect("it runs"));
    let of_first = std::fs::read_to_string(file_of(COMMIT, "shard-1.txt")).expect("it is there");
    expect_transcript(&mut source, of_first.lines().filter(|line| !line.contains("{b}")));
    expect_transcript(&mut target, of_first.lines().filter(|line| line.contains("{b}")));
    expect_replies(&shards[1].address(1), COMMIT, "shard-2.txt");
    expect_remembered_ids(&mut target, "{b}stream:small");
    for (client, count) in [(&mut source, 1), (&mut target, 37)] {
        assert_eq!(client.ask("DBSIZE").integer(), Some(count));
        expect_function_and_setting(client);
        assert!(!client.ask("AUTH ada lovelace").is_error());
    }
}

/// Each was set on one shard, and has reached the other.
fn expect_function_and_setting(client: &mut Connection) {
    assert_eq!(client.ask("FCALL everywhere 0").text().as_deref(), Some("on all shards"));
    assert_eq!(client.ask("CONFIG GET maxmemory").items()[1].text().as_deref(), Some("104857600"));
}
