//! The data directories, backups and archives of two shards with one node each, from 6d95db43 on.
//!
//! `shard-1.txt` and `shard-2.txt` have what they replied to reads of all their keys. The first
//! then began to move the slot of the hash tag `b` to the second, and both were killed.

use serde_json::json;

use super::{expect_remembered_ids, expect_replies, expect_transcript, file_of, report, restore, unpack};
use crate::cluster::resp::Connection;
use crate::cluster::shards::{ownership, run_shards};
use crate::cluster::{Cluster, eventually};

/// The ids in the rosters. The shards of 6d95db43 have no roster.
const ID_OF_AFAA303F: &str = "6320efa3cbb60c94396c516ccc751dfe";
const ID_OF_19B04C3E: &str = "e18bbf509986824f2d21c5bdac8663e3";
const ID_OF_81646353: &str = "aa4f153a5c792a4b457ef21c9be09c0e";

#[test]
fn a_move_that_6d95db43_was_copying_is_finished() {
    finish_move("6d95db43", "shards-copying", 37);
}

#[test]
fn a_move_whose_slot_6d95db43_had_released_is_finished() {
    finish_move("6d95db43", "shards-released", 37);
}

#[test]
fn a_move_that_afaa303f_was_copying_is_finished() {
    expect_same_cluster(&finish_move("afaa303f", "shards-copying", 30), ID_OF_AFAA303F);
}

#[test]
fn a_move_whose_slot_afaa303f_had_released_is_finished() {
    expect_same_cluster(&finish_move("afaa303f", "shards-released", 30), ID_OF_AFAA303F);
}

#[test]
fn a_move_that_19b04c3e_was_copying_is_finished() {
    expect_same_cluster(&finish_move("19b04c3e", "shards-copying", 40), ID_OF_19B04C3E);
}

#[test]
fn a_move_whose_slot_19b04c3e_had_released_is_finished() {
    expect_same_cluster(&finish_move("19b04c3e", "shards-released", 40), ID_OF_19B04C3E);
}

#[test]
fn a_move_that_81646353_was_copying_is_finished() {
    expect_same_cluster(&finish_move("81646353", "shards-copying", 37), ID_OF_81646353);
}

#[test]
fn a_move_whose_slot_81646353_had_released_is_finished() {
    expect_same_cluster(&finish_move("81646353", "shards-released", 37), ID_OF_81646353);
}

#[test]
fn a_backup_of_the_shards_of_6d95db43_is_restored() {
    restore_shards("6d95db43");
}

#[test]
fn a_backup_of_the_shards_of_afaa303f_is_restored_as_a_copy_of_their_cluster() {
    expect_copy(&restore_shards("afaa303f"), ID_OF_AFAA303F);
}

#[test]
fn a_backup_of_the_shards_of_19b04c3e_is_restored_as_a_copy_of_their_cluster() {
    expect_copy(&restore_shards("19b04c3e"), ID_OF_19B04C3E);
}

#[test]
fn a_backup_of_the_shards_of_81646353_is_restored_as_a_copy_of_their_cluster() {
    expect_copy(&restore_shards("81646353"), ID_OF_81646353);
}

/// The archive goes on through both kills, to the end of the move.
#[test]
fn one_archive_of_the_shards_of_19b04c3e_is_restored_to_its_end_and_to_a_time_before_the_move() {
    let dir = unpack("19b04c3e", "shard-archive");
    let archive = dir.path().join("archive").display().to_string();
    let found = report(&["backup", "verify", &archive]);
    for (history, hashed_index) in [(0, 136), (1, 426)] {
        assert_eq!(found["histories"][history]["hash_matches_at"], hashed_index, "{found:#}");
    }

    let shards = restore_archive(&[&archive]);
    expect_moved(&shards, "19b04c3e", 40);
    expect_copy(&shards, ID_OF_19B04C3E);
    drop(shards);

    expect_unmoved(&restore_archive(&[&archive, "--to-time=1798965386651"]), "19b04c3e");
}

#[test]
fn an_archive_of_afaa303f_says_which_shard_it_has() {
    let dir = unpack("afaa303f", "shard-archive");
    let archive = dir.path().join("archive").display().to_string();
    let history = &report(&["backup", "verify", &archive, "--shard=2"])["histories"][0];
    assert_eq!(history["hash_matches_at"], 71, "{history:#}");
    assert_eq!(history["part"]["sharded_cluster_id"], ID_OF_AFAA303F);
    assert_eq!(history["part"]["slots"], "8192-16383");
    restore(&[&archive, "--shard=2"], 71);
}

#[test]
fn an_undivided_shard_of_afaa303f_still_takes_any_keys_and_databases() {
    read_undivided("afaa303f");
}

#[test]
fn an_undivided_shard_of_19b04c3e_still_takes_any_keys_and_databases() {
    read_undivided("19b04c3e");
}

fn read_undivided(commit: &str) {
    let dir = unpack(commit, "shard-undivided");
    let mut shards = [Cluster::prepare_one()];
    std::fs::rename(dir.path().join("node"), shards[0].dir(1)).expect("it is moved");
    run_shards(&mut shards);
    let mut client = shards[0].client(1);
    for (database, values) in [(0, [1, 2]), (3, [3, 4])] {
        redis::cmd("SELECT").arg(database).exec(&mut client).expect("the shard has databases");
        assert_eq!(redis::cmd("MGET").arg(&["a", "b"]).query::<[u64; 2]>(&mut client), Ok(values));
    }
}

fn restore_shards(commit: &str) -> [Cluster; 2] {
    let dir = unpack(commit, "shard-backups");
    let mut shards = [1, 2].map(|number| {
        let shard = Cluster::prepare_one();
        let backup = dir.path().join(format!("backups/shard-{number}.backup")).display().to_string();
        report(&["restore", &backup, "--with-users=no", "--dir", &shard.dir(1).display().to_string()]);
        shard
    });
    run_shards(&mut shards);
    expect_unmoved(&shards, commit);
    shards
}

/// Restores both shards from one archive, and starts them.
fn restore_archive(source: &[&str]) -> [Cluster; 2] {
    let mut shards = [1, 2].map(|number| {
        let shard = Cluster::prepare_one();
        let target = [format!("--shard={number}"), format!("--dir={}", shard.dir(1).display())];
        report(&[&["restore", "--all-shards", &target[0], &target[1]], source].concat());
        shard
    });
    run_shards(&mut shards);
    shards
}

fn expect_unmoved(shards: &[Cluster; 2], commit: &str) {
    for (number, shard) in (1..).zip(shards) {
        let mut client = expect_replies(&shard.address(1), commit, &format!("shard-{number}.txt"));
        expect_remembered_ids(&mut client, ["{b}stream:small", "{a}stream"][number - 1]);
        expect_function_and_setting(&mut client);
    }
    assert_eq!(shards.each_ref().map(|shard| ownership(shard)["slots"].clone()), ["0-8191", "8192-16383"]);
}

fn finish_move(commit: &str, name: &str, target_keys_count: i64) -> [Cluster; 2] {
    let dir = unpack(commit, name);
    let mut shards = [1, 2].map(|number| {
        let shard = Cluster::prepare_one();
        std::fs::rename(dir.path().join(format!("shards/{number}")), shard.dir(1)).expect("it is moved");
        shard
    });
    run_shards(&mut shards);
    expect_moved(&shards, commit, target_keys_count);
    // Unlike a backup or an archive, a data directory has the users.
    for shard in &shards {
        redis::cmd("AUTH").arg(("ada", "lovelace")).exec(&mut shard.client(1)).expect("the user exists");
    }
    shards
}

fn expect_moved(shards: &[Cluster; 2], commit: &str, target_keys_count: i64) {
    eventually("the end of the move", || match ownership(&shards[0]) {
        source if source["outgoing"].is_null() && source["leftovers"] == "" => Ok(()),
        source => Err(source),
    });
    let slots = shards.each_ref().map(|shard| ownership(shard)["slots"].clone());
    assert_eq!(slots, ["0-3299,3301-8191", "3300,8192-16383"]);

    let [mut source, mut target] = shards.each_ref().map(|shard| Connection::open(&shard.address(1)).expect("it runs"));
    let of_first = std::fs::read_to_string(file_of(commit, "shard-1.txt")).expect("it is there");
    expect_transcript(&mut source, of_first.lines().filter(|line| !line.contains("{b}")));
    expect_transcript(&mut target, of_first.lines().filter(|line| line.contains("{b}")));
    expect_replies(&shards[1].address(1), commit, "shard-2.txt");
    expect_remembered_ids(&mut target, "{b}stream:small");
    for (client, count) in [(&mut source, 1), (&mut target, target_keys_count)] {
        assert_eq!(client.ask("DBSIZE").integer(), Some(count));
        expect_function_and_setting(client);
    }
}

/// The shards have kept their id, and both know that the moved slot is in its next epoch.
fn expect_same_cluster(shards: &[Cluster], id: &str) {
    for stored in shards.iter().map(ownership) {
        assert_eq!(stored["roster"]["id"], id);
        assert_eq!(stored["claims"][1], json!([3300, 3300, 1, 2]), "{stored}");
    }
}

/// The shards have a new id, and remember that of the original.
fn expect_copy(shards: &[Cluster], original_id: &str) {
    for stored in shards.iter().map(ownership) {
        assert_eq!(stored["roster"]["origins"], json!([original_id]));
        assert_ne!(stored["roster"]["id"], original_id);
    }
}

/// Each was set on one shard, and has reached the other.
fn expect_function_and_setting(client: &mut Connection) {
    assert_eq!(client.ask("FCALL everywhere 0").text().as_deref(), Some("on all shards"));
    assert_eq!(client.ask("CONFIG GET maxmemory").items()[1].text().as_deref(), Some("104857600"));
}
