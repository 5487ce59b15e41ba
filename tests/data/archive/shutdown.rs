//! A clean shutdown uploads the last confirmed writes.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fs, thread};

use redis::{Commands, InfoDict};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::bucket::{Bucket, Fault};
use super::{json, prepare, restore, start_one, status_when};
use crate::cluster::{Cluster, eventually};

/// So long that only the start and the shutdown upload anything.
const NEVER: &str = "--archive-interval=1h";

fn terminate(cluster: &Cluster, ids: &[usize]) {
    let pid = |id: &usize| {
        let info: InfoDict = redis::cmd("INFO").arg("server").query(&mut cluster.client(*id)).expect("answered");
        info.get("process_id").and_then(Pid::from_raw).expect("a process id")
    };
    for pid in ids.iter().map(pid).collect::<Vec<_>>() {
        kill_process(pid, Signal::TERM).expect("the node runs");
    }
}

/// The value of `count` in the newest state of an archive.
fn restored_count(archive: &TempDir) -> u64 {
    let archive = archive.path().to_str().expect("a plain path");
    json(&["backup", "verify", archive], &[]);
    let mut new = Cluster::prepare_one();
    restore(archive, &new.dir(1), &[], &[]);
    new.run(1);
    new.leader();
    new.client(1).get::<_, Option<u64>>("count").expect("readable").unwrap_or(0)
}

/// Stops three nodes while a client of each writes, and expects every confirmed write back.
fn check(stop: impl FnOnce(&mut Cluster)) {
    let archive = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let mut cluster = prepare(&[&format!("--archive={}", archive.path().display()), NEVER], &[]);
    (1..=3).for_each(|id| cluster.run(id));
    cluster.leader();
    let path = archive.path().to_str().expect("a plain path");
    eventually("a first copy", || {
        let output = super::command(&["backup", "inspect", path], &[]).output().expect("kv-node runs");
        if output.status.success() { Ok(()) } else { Err("none yet") }
    });
    let confirmed = &AtomicU64::new(0);
    thread::scope(|scope| {
        for id in 1..=3 {
            let mut client = cluster.client(id);
            // A follower confirms a script that the leader has run, and may not have applied it.
            let mut script = redis::cmd("EVAL");
            script.arg("return redis.call('INCR', KEYS[1])").arg(1).arg("count");
            scope.spawn(move || {
                while let Ok(count) = client.incr("count", 1).inspect(|count| _ = confirmed.fetch_max(*count, Relaxed))
                {
                    confirmed.fetch_max(script.query(&mut client).unwrap_or(count), Relaxed);
                }
            });
        }
        eventually("some writes", || if confirmed.load(Relaxed) > 30 { Ok(()) } else { Err("few") });
        stop(&mut cluster);
    });
    let (restored, confirmed) = (restored_count(&archive), confirmed.load(Relaxed));
    assert!(restored >= confirmed, "{confirmed} writes were confirmed, {restored} restored");
}

#[test]
fn nodes_that_stop_together_upload_every_confirmed_write() {
    check(|cluster| {
        terminate(cluster, &[1, 2, 3]);
        (1..=3).for_each(|id| assert!(cluster.wait(id).success(), "{}", cluster.log(id)));
    });
}

#[test]
fn nodes_that_stop_one_by_one_upload_every_confirmed_write() {
    check(|cluster| {
        let leader = cluster.leader();
        (0..3).for_each(|step| cluster.stop((leader - 1 + step) % 3 + 1));
    });
}

#[test]
fn a_cluster_that_stops_right_after_its_start_makes_its_first_copy() {
    let archive = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let mut cluster = start_one(&[&format!("--archive={}", archive.path().display()), NEVER], &[]);
    let () = cluster.client(1).set("count", 7).expect("confirmed");
    cluster.stop(1);
    assert_eq!(restored_count(&archive), 7);
}

#[test]
fn an_archive_that_hangs_does_not_keep_a_node_from_stopping() {
    let bucket = Bucket::start();
    let mut cluster = start_one(&["--archive=s3://archive/kv", "--archive-interval=100ms"], &bucket.variables());
    status_when(&cluster, 1, "a first copy", |status| status["last"] != 0);
    bucket.set_rule(|_| Some(Fault::Hang));
    let () = cluster.client(1).set("count", 7).expect("confirmed");
    cluster.stop(1);
    let log = cluster.log(1);
    assert!(log.contains("the archive may be missing the latest writes") && log.contains("shutdown timeout"), "{log}");
}

/// The archive has more entries than the older copy, but not its last write.
#[test]
fn a_node_that_was_set_back_does_not_claim_that_its_writes_are_archived() {
    let place = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let [archive, away, older] = ["archive", "away", "older"].map(|name| place.path().join(name));
    let mut cluster = start_one(&[&format!("--archive={}", archive.display()), NEVER], &[]);
    cluster.stop(1);
    assert!(Command::new("cp").arg("-a").arg(cluster.dir(1)).arg(&older).status().expect("cp runs").success());
    cluster.run(1);
    let mut client = cluster.client(1);
    (0..50).for_each(|count| client.set::<_, _, ()>("count", count).expect("confirmed"));
    cluster.stop(1);

    fs::remove_dir_all(cluster.dir(1)).expect("removed");
    fs::rename(older, cluster.dir(1)).expect("renamed");
    fs::rename(&archive, &away).expect("renamed");
    fs::write(&archive, "").expect("written");
    cluster.run(1);
    let () = cluster.client(1).set("count", 777).expect("confirmed");
    status_when(&cluster, 1, "a failed upload", |status| status["problem"].is_string());
    fs::remove_file(&archive).expect("removed");
    fs::rename(&away, &archive).expect("renamed");
    cluster.stop(1);
    // The writer may have begun another history in time.
    let shown = super::command(&["backup", "inspect"], &[]).arg(&archive).output().expect("kv-node runs");
    let has_another = String::from_utf8_lossy(&shown.stdout).matches("history  ").count() == 2;
    assert!(has_another || cluster.log(1).contains("may be missing the latest writes"), "{}", cluster.log(1));
}

mod timed {
    use std::sync::mpsc;

    use super::*;

    fn stop_before_first_copy(resume_delay_ms: u64) {
        let bucket = Bucket::start();
        let (held, release) = mpsc::channel();
        bucket.set_rule(move |_| release.recv().ok());
        let mut variables = bucket.variables();
        variables.push(("KV_TEST_RESUME_DELAY_MS".to_owned(), resume_delay_ms.to_string()));
        let mut cluster = prepare(&["--archive=s3://archive/kv", "--hold-empty-start=no", NEVER], &variables);
        (1..=3).for_each(|id| cluster.run(id));
        let () = cluster.client(cluster.leader()).set("count", 7).expect("confirmed");

        terminate(&cluster, &[1, 2, 3]);
        (1..=3).for_each(|id| cluster.await_line(id, "stopped serving clients"));
        drop(held);
        (1..=3).for_each(|id| assert!(cluster.wait(id).success(), "{}", cluster.log(id)));

        let mut new = Cluster::prepare_one();
        restore("s3://archive/kv", &new.dir(1), &[], &bucket.variables());
        new.run(1);
        new.leader();
        assert_eq!(new.client(1).get("count"), Ok(7));
    }

    #[test]
    fn three_nodes_that_stop_before_their_first_copy_still_make_it() {
        stop_before_first_copy(0);
    }

    #[test]
    fn nodes_that_stop_before_they_have_begun_to_archive_still_make_a_copy() {
        stop_before_first_copy(300);
    }
}
