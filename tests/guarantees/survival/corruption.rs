//! A bit flips in the memory of a running node. The node finds it, stops serving that state, and
//! loads it from its disk again. The wrong value gets into no checkpoint, backup or archive.

#![cfg(target_os = "linux")]

use redis::Commands;

use crate::cluster::memory::{MARKER, flip_bits};
use crate::cluster::{Cluster, Setup, eventually, free_port, http, run_kv_node};

const NO_AUDIT: &str = "--audit-bytes-per-second=0";
const KEY: &str = "balance:ada";

/// A value that begins with the marker. The store keeps short and long ones differently.
fn value(padding: usize) -> String {
    format!("{MARKER}{}", ".".repeat(padding))
}

/// Flips a bit in the stored value of [`KEY`]. Only the store has a key directly before its value,
/// so buffers and entries of the log stay intact.
fn flip_bit(cluster: &Cluster, id: usize) {
    flip_bit_after(cluster, id, KEY);
}

/// Flips a bit in each copy of the value that comes directly after this text.
fn flip_bit_after(cluster: &Cluster, id: usize, before: &str) {
    let pid = cluster.ask(id).expect("it runs")["pid"].as_u64().expect("a number");
    // A new store soon switches its hash function, which would also find the corruption.
    eventually("the switch of the hash function", || redis::cmd("KV.REHASH").exec(&mut cluster.client(id)));
    cluster.pause(id);
    flip_bits(pid, before);
    cluster.resume(id);
}

/// What the node has in its own memory.
fn stored(cluster: &Cluster, id: usize) -> redis::RedisResult<String> {
    let mut client = cluster.client(id);
    redis::cmd("READONLY").exec(&mut client)?;
    client.get(KEY)
}

fn write(cluster: &Cluster, id: usize, value: &str) {
    eventually("a confirmed write", || cluster.client(id).set::<_, _, ()>(KEY, value));
    expect_value(cluster, id, value);
}

fn expect_value(cluster: &Cluster, id: usize, value: &str) {
    eventually(&format!("the right value on node {id}"), || match stored(cluster, id) {
        Ok(found) if found == value => Ok(()),
        other => Err(format!("{:.40}", format!("{other:?}"))),
    });
}

/// Waits until the node has been repaired so many times, and has this value.
fn expect_repaired(cluster: &Cluster, id: usize, count: usize, value: &str) {
    expect_value(cluster, id, value);
    let info: String = eventually("an answer", || redis::cmd("INFO").arg("raft").query(&mut cluster.client(id)));
    assert!(info.contains(&format!("memory_corruptions:{count}\r\n")), "{info}");
    assert!(cluster.log(id).contains("memory corruption detected: this node stops"));
}

/// One node that has a value with a flipped bit, and does not find it by itself.
fn corrupt_node(arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare_one();
    cluster.run_with(1, &[&[NO_AUDIT], arguments].concat());
    write(&cluster, 1, MARKER);
    flip_bit(&cluster, 1);
    assert_eq!(stored(&cluster, 1).expect("it serves"), "<9000 euros>");
    cluster
}

#[test]
fn a_flipped_bit_on_a_follower_and_on_the_leader_is_repaired() {
    let cluster = Cluster::start_with(Setup::default());
    let leader = cluster.leader();
    write(&cluster, leader, MARKER);
    for id in [leader % 3 + 1, leader] {
        expect_value(&cluster, id, MARKER);
        flip_bit(&cluster, id);
        expect_repaired(&cluster, id, 1, MARKER);
        cluster.leader();
    }
    cluster.expect_match();
}

#[test]
fn a_single_node_repairs_itself_from_its_checkpoint_and_its_log() {
    let (mut cluster, http_port) = (Cluster::prepare_one(), free_port());
    cluster.run_with(1, &[&format!("--http=127.0.0.1:{http_port}")]);
    cluster.leader();
    // A large value is stored apart from its key, so all of its copies in memory are hit.
    for (count, padding, before) in [(1, 0, KEY), (2, 100_000, "")] {
        write(&cluster, 1, &value(padding));
        redis::cmd("SAVE").exec(&mut cluster.client(1)).expect("a checkpoint is written");
        let _: () = cluster.client(1).set("after the checkpoint", count).expect("confirmed");
        flip_bit_after(&cluster, 1, before);
        expect_repaired(&cluster, 1, count, &value(padding));
        assert_eq!(eventually("an answer", || cluster.client(1).get::<_, usize>("after the checkpoint")), count);
    }
    assert!(http::get(http_port, "/metrics").1.contains("\nkv_memory_corruptions_total 2\n"));
}

#[test]
fn a_corrupt_value_is_not_written_to_a_checkpoint_after_it_was_appended_to() {
    let mut cluster = corrupt_node(&[]);
    let _: () = cluster.client(1).append(KEY, ".").expect("confirmed");
    redis::cmd("SAVE").exec(&mut cluster.client(1)).expect_err("the state is corrupt");
    expect_repaired(&cluster, 1, 1, &value(1));
    eventually("a checkpoint", || redis::cmd("SAVE").exec(&mut cluster.client(1)));
    cluster.kill(1);
    cluster.run(1);
    expect_value(&cluster, 1, &value(1));
}

#[test]
fn a_backup_of_a_corrupt_state_fails() {
    let cluster = corrupt_node(&[]);
    let file = cluster.dir(1).with_extension("backup");
    let backup = || run_kv_node(&["backup", "--addr", &cluster.address(1), "--to", &file.display().to_string()]);
    let failed = backup();
    assert!(!failed.status.success() && !file.exists(), "{failed:?}");
    expect_repaired(&cluster, 1, 1, MARKER);
    assert!(backup().status.success());
}

#[test]
fn verify_has_a_corrupt_state_repaired() {
    let cluster = corrupt_node(&[]);
    assert!(!run_kv_node(&["verify", "--addr", &cluster.address(1)]).status.success());
    expect_repaired(&cluster, 1, 1, MARKER);
    cluster.expect_match();
}

/// The write makes the state hash wrong, and `verify` has that hash logged as the majority's.
#[test]
fn a_single_node_serves_again_after_it_has_logged_the_hash_of_a_corrupt_state() {
    let cluster = corrupt_node(&[]);
    let _: () = cluster.client(1).append(KEY, ".").expect("confirmed");
    assert!(!run_kv_node(&["verify", "--addr", &cluster.address(1)]).status.success());
    expect_repaired(&cluster, 1, 1, &value(1));
    write(&cluster, 1, "after the repair");
    cluster.expect_match();
}

#[test]
fn an_archive_gets_no_copy_of_a_corrupt_state() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = dir.path().join("archive").display().to_string();
    let mut cluster = Cluster::prepare_one();
    let often = ["--archive-interval=100ms", "--archive-copy-interval=1s"];
    cluster.run_with(1, &[&[NO_AUDIT, "--archive", &archive][..], &often].concat());
    write(&cluster, 1, MARKER);
    flip_bit(&cluster, 1);
    // A copy is made only after a write.
    eventually("a copy that finds the fault", || {
        let _ = cluster.client(1).incr::<_, _, u64>("writes", 1);
        if cluster.log(1).contains("memory corruption") { Ok(()) } else { Err("none yet") }
    });
    expect_repaired(&cluster, 1, 1, MARKER);
    eventually("a sound archive", || {
        let verified = run_kv_node(&["backup", "verify", &archive]);
        if verified.status.success() { Ok(()) } else { Err(format!("{verified:?}")) }
    });
    cluster.stop(1);
    let mut restored = Cluster::prepare_one();
    let output = run_kv_node(&["restore", &archive, "--dir", &restored.dir(1).display().to_string()]);
    assert!(output.status.success(), "{output:?}");
    restored.run(1);
    expect_value(&restored, 1, MARKER);
}
