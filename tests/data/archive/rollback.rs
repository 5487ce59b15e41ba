//! A cluster whose nodes all start from old copies, beside the archive of its later writes.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{OPTIONS, archived, json, prepare, start_one, state, status_when};
use crate::cluster::{Cluster, PATIENCE, eventually};

const TAKE_LOCK: &str = "SET lock held NX";

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().expect("cp runs").success());
}

/// Copies the directories of a cluster, which then archives a lock and stops.
fn copy_and_take_lock(cluster: &mut Cluster, ids: &[usize]) {
    archived(cluster, ids, &state(cluster, 1)["index"]);
    ids.iter().for_each(|id| cluster.stop(*id));
    for id in ids {
        copy(&cluster.dir(*id), &cluster.dir(*id).with_extension("old"));
    }
    ids.iter().for_each(|id| cluster.run(*id));
    cluster.await_writes(1);
    assert!(cluster.connect(1).expect_success(TAKE_LOCK).is_ok());
    archived(cluster, ids, &state(cluster, 1)["index"]);
    ids.iter().for_each(|id| cluster.stop(*id));
}

fn start_from_copies(cluster: &mut Cluster, ids: &[usize]) {
    for id in ids {
        copy(&cluster.dir(*id).with_extension("old"), &cluster.dir(*id));
        cluster.run(*id);
    }
}

/// No attempt may be served, not even the first.
fn expect_held(cluster: &Cluster, id: usize) {
    eventually("the hold", || {
        let mut client = cluster.try_connect(id, PATIENCE).map_err(|error| error.to_string())?;
        let reply = client.ask(TAKE_LOCK);
        assert!(reply.is_error(), "node {id} serves: {reply:?}");
        if format!("{reply:?}").contains("older copy") { Ok(()) } else { Err(format!("{reply:?}")) }
    });
    assert!(format!("{:?}", cluster.connect(id).ask("KV.BACKUP STALE")).contains("LOADING"));
    assert!(!cluster.run_tool(id, &["status", "--check"]).status.success());
    assert!(cluster.ask(id).expect("it answers")["conditions"].to_string().contains("rolled_back"));
}

fn accept(cluster: &Cluster, id: usize) {
    let output = cluster.run_tool(id, &["accept-rollback"]);
    assert!(String::from_utf8_lossy(&output.stdout).contains("without the later writes"), "{output:?}");
}

#[test]
fn old_copies_serve_only_after_a_decision_which_counts_once() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let ids = [1, 2, 3];
    let mut cluster = prepare(&[&["--archive", archive], &OPTIONS[..]].concat(), &[]);
    ids.iter().for_each(|id| cluster.run(*id));
    cluster.await_writes(1);
    copy_and_take_lock(&mut cluster, &ids);

    for histories_count in [2, 3] {
        start_from_copies(&mut cluster, &ids);
        ids.iter().for_each(|id| expect_held(&cluster, *id));
        accept(&cluster, 2);
        ids.iter().for_each(|id| cluster.await_writes(*id));

        // A follower that lags behind the new history is no old copy.
        let lagging = cluster.leader() % 3 + 1;
        let others = [lagging % 3 + 1, (lagging + 1) % 3 + 1];
        cluster.stop(lagging);
        assert!(cluster.connect(others[0]).expect_success(TAKE_LOCK).is_ok());
        archived(&cluster, &others, &state(&cluster, others[0])["index"]);
        cluster.run(lagging);
        cluster.await_writes(lagging);

        let shown = json(&["backup", "inspect", archive], &[]);
        assert_eq!(shown["histories"].as_array().map(Vec::len), Some(histories_count), "{shown}");
        ids.iter().for_each(|id| cluster.kill(*id));
    }
}

#[test]
fn an_unreachable_archive_lets_it_serve_until_that_is_back() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let [archive, away] = ["archive", "away"].map(|name| place.path().join(name));
    let mut cluster = start_one(&[&format!("--archive={}", archive.display()), OPTIONS[0], OPTIONS[1]], &[]);
    copy_and_take_lock(&mut cluster, &[1]);

    fs::rename(&archive, &away).expect("renamed");
    fs::write(&archive, "").expect("written");
    start_from_copies(&mut cluster, &[1]);
    // Its log then is longer than the archive, but has other entries.
    (0..20).for_each(|_| cluster.await_writes(1));

    fs::remove_file(&archive).expect("removed");
    fs::rename(&away, &archive).expect("renamed");
    cluster.await_line(1, "it was started from an older copy");
    expect_held(&cluster, 1);

    // The cluster has stored the finding, so it also holds without the archive.
    cluster.stop(1);
    fs::rename(&archive, &away).expect("renamed");
    cluster.run(1);
    expect_held(&cluster, 1);
}

#[test]
fn the_history_of_a_drill_is_only_a_condition() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let archive = place.path().to_str().expect("a plain path");
    let mut cluster = start_one(&[&["--archive", archive], &OPTIONS[..]].concat(), &[]);
    copy_and_take_lock(&mut cluster, &[1]);
    let production = cluster.dir(1).with_extension("production");
    copy(&cluster.dir(1), &production);

    start_from_copies(&mut cluster, &[1]);
    expect_held(&cluster, 1);
    accept(&cluster, 1);
    (0..20).for_each(|_| cluster.await_writes(1));
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);
    cluster.stop(1);

    copy(&production, &cluster.dir(1));
    cluster.run(1);
    cluster.await_writes(1);
    status_when(&cluster, 1, "the condition", |status| status["problem"].to_string().contains("such as a drill"));
    archived(&cluster, &[1], &state(&cluster, 1)["index"]);
    let shown = json(&["backup", "inspect", archive], &[]);
    assert_eq!(shown["histories"].as_array().map(Vec::len), Some(2), "it goes on with its own: {shown}");
}
