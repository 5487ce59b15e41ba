//! A replay gives the state that the cluster had, or says that it may not.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::Commands;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::damage::objects;
use super::{archived, command, expect_equal, json, refusal, restore, state, sub_dir};
use crate::cluster::{Cluster, eventually};

fn start() -> (Cluster, String) {
    let mut cluster = Cluster::prepare_one();
    let archive = sub_dir(&cluster, "archive").display().to_string();
    cluster.run_with(1, &["--archive", &archive, "--archive-interval", "100ms", "--script-timeout-ms", "600000"]);
    archived(&cluster, &[1], &Value::from(1));
    (cluster, archive)
}

/// Runs `kv-node restore --json`, and returns its exit status with what it prints.
fn restore_unverified(archive: &str, dir: &Path, more: &[&str]) -> (Option<i32>, Value) {
    let mut restore = command(&["restore", archive, "--json", "--allow-unverified"], &[]);
    let output = restore.arg("--dir").arg(dir).args(more).output().expect("kv-node runs");
    (output.status.code(), serde_json::from_slice(&output.stdout).expect("JSON"))
}

/// Such transactions are replicated under a condition on a range of keys. Beside another writer,
/// many attempts are in the log whose condition has not held.
#[test]
fn transactions_that_look_at_all_keys_are_restored() {
    let (cluster, archive) = start();
    let (mut client, is_done) = (cluster.client(1), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut other = cluster.client(1);
            for number in (0..300).take_while(|_| !is_done.load(Relaxed)) {
                let key = format!("other:{}", number % 5);
                let _: () =
                    if number % 3 == 0 { other.del(key) } else { other.pset_ex(key, 1, 20) }.expect("confirmed");
            }
        });
        for number in 0..10 {
            let mut multi = redis::pipe();
            multi.atomic().cmd("DBSIZE").incr("orders", 1).exec(&mut client).expect("confirmed");
            for list in ["redis.call('KEYS', '*')", "redis.call('SCAN', 0, 'COUNT', 1000)[2]"] {
                let script = format!("redis.call('APPEND', 'seen:{number}', #{list})");
                redis::cmd("EVAL").arg(script).arg(0).exec(&mut client).expect("confirmed");
            }
        }
        is_done.store(true, Relaxed);
    });
    let many = "for i = 0, 69 do local keys = {} for j = 1, 1000 do keys[j] = 'o:' .. i * 1000 + j end \
                redis.call('MGET', unpack(keys)) end redis.call('SET', 'after many reads', 1)";
    let _: () = client.set("o:5", "within the range").expect("confirmed");
    redis::cmd("EVAL").arg(many).arg(0).exec(&mut client).expect("confirmed");

    let last = state(&cluster, 1);
    archived(&cluster, &[1], &last["index"]);
    let index = last["index"].to_string();
    expect_equal(&restore(&archive, &sub_dir(&cluster, "restored"), &["--to-index", &index], &[]), &last);
    json(&["backup", "verify", &archive], &[]);
}

#[test]
fn a_state_without_the_recorded_hash_is_refused() {
    let (cluster, archive) = start();
    cluster.leader();
    let _: () = cluster.client(1).set("key", "value").expect("confirmed");
    let last = state(&cluster, 1);
    archived(&cluster, &[1], &last["index"]);
    let matches_at = eventually("a hash of the last write", || {
        let verified = json(&["backup", "verify", &archive], &[]);
        let matches_at = verified["histories"][0]["hash_matches_at"].as_u64();
        matches_at
            .filter(|index| Some(*index) >= last["index"].as_u64().map(|index| index.saturating_sub(2)))
            .ok_or(verified)
    });
    let mut cluster = cluster;
    cluster.kill(1);
    let restored = restore(&archive, &sub_dir(&cluster, "right"), &[], &[]);
    assert!(restored["hash_matches_at"].as_u64() >= Some(matches_at), "{restored}");

    let recorded = objects(Path::new(&archive), "/hashes/").pop().expect("a hash");
    let name = recorded.to_str().expect("a plain path");
    let other = format!("{}{}", &name[..name.len() - 1], if name.ends_with('0') { '1' } else { '0' });
    std::fs::rename(&recorded, other).expect("renamed");
    for arguments in [&["backup", "verify", &archive][..], &["restore", &archive, "--dir", "unused"]] {
        let said = refusal(arguments, &[]);
        assert!(said.contains(&format!("hash mismatch after entry {}:", restored["hash_matches_at"])), "{said}");
    }
    let (status, forced) = restore_unverified(&archive, &sub_dir(&cluster, "forced"), &[]);
    assert_eq!((status, &forced["hash"], &forced["verified"]), (Some(3), &last["hash"], &json!(false)));
}

/// An archive and its data directory. `tests/releases/README.md` lists its entries.
fn archive_of_18e0686() -> (TempDir, String, String) {
    let place = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/18e0686/undecided.tar.gz");
    assert!(
        Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(place.path()).status().expect("tar runs").success()
    );
    let [archive, node] = ["archive", "node"].map(|name| place.path().join(name).display().to_string());
    (place, archive, node)
}

#[test]
fn an_archive_of_18e0686_is_restored_as_far_as_it_can_be_decided() {
    let (place, archive, node) = archive_of_18e0686();
    let dir = |name: &str| place.path().join(name);
    let hash = "9a51538ab789b7698d08620fb2b9a52a7720bf74a4dc494ebd12deb9bf9804f3";

    for arguments in [&["backup", "verify", &archive][..], &["restore", &archive, "--dir", "unused"]] {
        let said = refusal(arguments, &[]);
        let named = [12, 14, 16, 17].map(|index| said.contains(&format!("index {index} (")));
        assert_eq!(named, [false, true, true, true], "{said}");
        assert!(said.contains("\"order\"") && said.contains("--secret-from"), "{said}");
    }
    // A later entry proves that entry 12 was applied.
    assert_eq!(restore(&archive, &dir("12"), &["--to-index", "12"], &[])["pairs"], 2);

    json(&["backup", "verify", &archive, "--secret-from", &node], &[]);
    assert_eq!(restore(&archive, &dir("exact"), &["--secret-from", &node], &[])["hash"], hash);
    let said =
        refusal(&["restore", &archive, "--dir", "unused", "--secret-from", dir("exact").to_str().expect("plain")], &[]);
    assert!(said.contains("belongs to cluster"), "{said}");

    let (status, assumed) = restore_unverified(&archive, &dir("assumed"), &[]);
    assert_eq!((status, &assumed["pairs"], &assumed["undecided"][1]["index"]), (Some(3), &json!(8), &json!(16)));
    let (status, chosen) = restore_unverified(&archive, &dir("chosen"), &["--skip-entry", "16"]);
    assert_eq!((status, &chosen["hash"]), (Some(3), &json!(hash)));
}

/// A hash that is recorded after the upgrade proves the operator's choice.
#[test]
fn a_later_hash_confirms_that_an_entry_was_skipped() {
    let (place, archive, node) = archive_of_18e0686();
    let mut upgraded = Cluster::prepare_one();
    std::fs::rename(node, upgraded.dir(1)).expect("moved");
    upgraded.run_with(1, &["--archive", &archive, "--archive-interval", "100ms", "--archive-copy-interval", "36500d"]);
    eventually("a hash", || objects(Path::new(&archive), "/hashes/").pop().ok_or("none yet"));
    upgraded.kill(1);
    let said = refusal(&["backup", "verify", &archive], &[]);
    assert!(said.contains("damage   none") && said.contains("index 16 ("), "{said}");
    let (status, chosen) = restore_unverified(&archive, &place.path().join("chosen"), &["--skip-entry", "16"]);
    assert_eq!((status, &chosen["pairs"]), (Some(0), &json!(7)));
}
