//! Disks that hang, and disks that are slower than the election timeout.

use std::process::Command;

use tempfile::TempDir;

use super::{ask, connect, roles, start_with};
use crate::cluster::{Cluster, SHORT_WRITE_TIMEOUT, Setup, eventually};

/// A cluster whose syncs `slow_sync.c` delays, and the directory that controls it.
fn start(setup: Setup, arguments: &[&str]) -> (Cluster, TempDir) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
    let (library, source) =
        (dir.path().join("sync.so"), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/guarantees/outages/slow_sync.c"));
    assert!(
        Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status().expect("cc runs").success()
    );
    let variables = [("LD_PRELOAD", &*library), ("SYNC_DIR", dir.path()), ("SYNC_MS", "1500".as_ref())];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.display().to_string())).into();
    (start_with(Setup { variables, ..setup }, arguments), dir)
}

#[test]
fn a_node_with_a_stalled_disk_is_not_ready_and_says_why() {
    let (cluster, dir) = start(Setup::default(), &["--drop-in", "--strict-ping", SHORT_WRITE_TIMEOUT]);
    // A follower, then the leader.
    for role in [1, 0] {
        let roles = roles(&cluster);
        let (stalled, stall) = (roles[role], dir.path().join(cluster.pid(roles[role]).to_string()));
        let mut user = connect(&cluster, stalled);
        assert_eq!(ask(&mut user, "EXISTS absent"), ":0");
        std::fs::write(&stall, "").expect("writable");
        eventually("the others commit", || connect(&cluster, roles[2]).try_ask("INCR n"));
        assert_eq!(user.await_end(), 0);
        assert!(ask(&mut connect(&cluster, stalled), "PING").contains("disk has stalled"));
        assert!(cluster.log(stalled).contains("the disk has stalled"));
        assert_ne!(cluster.leader(), stalled);

        std::fs::remove_file(stall).expect("it is there");
        eventually("it is ready", || connect(&cluster, stalled).ask("PING").text().ok_or("not yet"));
        cluster.settle();
    }
}

mod timed {
    use super::*;

    #[test]
    fn a_leader_is_elected_although_a_sync_outlasts_the_timeout() {
        // The election takes several of these syncs, and the write has to wait for it.
        let (mut cluster, dir) = start(Setup::timed(), &["--write-timeout-ms=50s"]);
        let [leader, follower, _] = roles(&cluster);
        std::fs::write(dir.path().join("slow"), "").expect("writable");
        cluster.kill(leader);
        assert_eq!(ask(&mut connect(&cluster, follower), "INCR n"), ":1");
    }
}
