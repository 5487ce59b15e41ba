//! Objects that are damaged or missing, and entries that never reached the archive.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{archived, expect_equal, json, refusal, restore, state, sub_dir, until_expired, write};
use crate::cluster::{Cluster, eventually};

/// All objects of an archive whose names contain this, in order. A `#` marks a temporary file.
pub(super) fn objects(archive: &Path, kind: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut dirs = vec![archive.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("readable") {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.to_str().is_some_and(|name| name.contains(kind) && !name.contains('#')) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// One node with an archive in this directory, which soon removes entries from its log.
fn start(archive: &str) -> Cluster {
    let mut cluster = Cluster::prepare_one();
    let port = cluster.address(1).rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let mut arguments = cluster.arguments(1).to_vec();
    let option = arguments.iter().position(|word| word == "--log-segment-bytes").expect("it is there");
    arguments[option + 1] = "64kb".to_owned();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    cluster.use_arguments(1, port, &arguments);
    cluster.run_with(1, &["--archive", archive, "--archive-interval", "100ms", "--checkpoint-log-bytes", "64kb"]);
    cluster.leader();
    // What was written before the archive began cannot be restored.
    archived(&cluster, &[1], &Value::from(1));
    cluster
}

/// The last entry in an object, according to its name.
fn last_entry(piece: &Path) -> Option<u64> {
    piece.file_name()?.to_str()?.split('-').nth(1)?.parse().ok()
}

#[test]
fn damage_is_found_and_named() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let cluster = start(archive);
    let mut states: Vec<Value> = Vec::new();
    for round in 0..3 {
        write(&cluster, 1, round);
        until_expired(&cluster, 1);
        states.push(state(&cluster, 1));
        archived(&cluster, &[1], &states[round as usize]["index"]);
    }
    drop(cluster);
    json(&["backup", "verify", archive], &[]);

    // Nothing else has the entries of this object. Those before it can still be used.
    let pieces = objects(place.path(), "/entries/");
    let broken = &pieces[pieces.len() - 1];
    let whole = fs::read(broken).expect("readable");
    let mut bytes = whole.clone();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(broken, &bytes).expect("writable");
    let name = broken.file_name().and_then(|name| name.to_str()).expect("a plain name");
    for arguments in [&["backup", "verify", archive][..], &["restore", archive, "--dir", "unused"]] {
        let said = refusal(arguments, &[]);
        assert!(said.contains(name) && said.contains("corrupt"), "{said}");
    }
    let target = tempfile::tempdir().expect("temporary directory");
    let index = states[0]["index"].to_string();
    expect_equal(&restore(archive, &target.path().join("first"), &["--to-index", &index], &[]), &states[0]);
    fs::write(broken, whole).expect("writable");

    // An object that is gone leaves a gap, which is never passed over.
    let second = states[1]["index"].as_u64();
    let gone = pieces.iter().find(|piece| last_entry(piece) >= second).expect("it is archived");
    fs::remove_file(gone).expect("removed");
    for arguments in [&["backup", "inspect", archive][..], &["restore", archive, "--dir", "unused"]] {
        let said = refusal(arguments, &[]);
        assert!(said.contains("gap"), "{said}");
    }
    let copies = objects(place.path(), "/copies/");
    fs::remove_file(&copies[0]).expect("removed");
    let said = refusal(&["restore", archive, "--dir", "unused", "--to-index", &index], &[]);
    assert!(said.contains("is missing"), "{said}");
}

#[test]
fn entries_that_never_reached_the_archive_are_a_gap() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (dir, away) = (place.path().join("archive"), place.path().join("away"));
    let archive = dir.to_str().expect("a plain path");
    let cluster = start(archive);
    write(&cluster, 1, 0);
    until_expired(&cluster, 1);
    let before = state(&cluster, 1);
    archived(&cluster, &[1], &before["index"]);
    // A file in place of the directory: it cannot be opened again.
    fs::rename(&dir, &away).expect("renamed");
    fs::write(&dir, "").expect("written");

    let mut client = cluster.client(1);
    redis::cmd("SET").arg("lost").arg(1).exec(&mut client).expect("clients go on");
    // The copy that ends the gap can be of any state after the log has removed this one.
    let lost = cluster.ask(1).expect("it runs")["last"].as_u64().expect("a number");
    eventually("the log removes entries", || {
        for number in 0..50 {
            redis::cmd("SET").arg(number).arg(vec![7_u8; 4000]).exec(&mut client).expect("clients go on");
        }
        let info: String = redis::cmd("INFO").arg("raft").query(&mut client).expect("answered");
        let kept = info.lines().find_map(|line| line.strip_prefix("log_entries:")).expect("a field").to_owned();
        let applied = cluster.ask(1).expect("it runs")["last"].as_u64().expect("a number");
        if applied - kept.parse::<u64>().expect("a number") > lost { Ok(()) } else { Err(kept) }
    });
    let removed = state(&cluster, 1);
    write(&cluster, 1, 1);
    fs::remove_file(&dir).expect("removed");
    fs::rename(&away, &dir).expect("renamed");
    until_expired(&cluster, 1);
    // The gap ends with the next copy.
    archived(&cluster, &[1], &removed["index"]);
    let after = state(&cluster, 1);
    archived(&cluster, &[1], &after["index"]);
    assert!(cluster.log(1).contains("log entries were truncated before they were archived"));
    let conditions = cluster.ask(1).expect("it runs")["conditions"].to_string();
    assert!(conditions.contains("archive_problem") && conditions.contains("it has a gap"), "{conditions}");

    let said = refusal(&["backup", "inspect", archive], &[]);
    assert!(said.contains("gap      no restorable state between index"), "{said}");
    let index = lost.to_string();
    let said = refusal(&["restore", archive, "--dir", "unused", "--to-index", &index], &[]);
    assert!(said.contains("there is a gap in the archive"), "{said}");
    for (number, state) in [before, after].iter().enumerate() {
        let target = sub_dir(&cluster, &format!("restored{number}"));
        expect_equal(&restore(archive, &target, &["--to-index", &state["index"].to_string()], &[]), state);
    }
}
