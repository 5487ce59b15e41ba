//! A node serves only from the floor on, and raising a cluster to it needs a quorum. The way out
//! of a lost quorum must therefore work below the floor.

use std::fs;

use super::{COMMITS, FLOOR, expect_transcript, file_of, report, unpack_cluster};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, Release};

#[test]
fn a_lone_node_of_each_release_serves_no_data_but_is_backed_up_and_recovered() {
    for commit in COMMITS {
        let (mut old, unpacked) = unpack_cluster(commit, "cluster-tail");
        old.run_with(1, &["--write-timeout-ms=100"]);
        let mut client = old.connect(1);
        for request in ["GET k", "SET k v", "EVAL return(redis.call('set','k','v')) 0"] {
            let reply = format!("{:?}", client.ask(request));
            let is_refused = ["-CLUSTERDOWN ", "-LOADING "].iter().any(|code| reply.starts_with(code));
            assert!(
                is_refused && (reply.contains("quorum") || reply.contains("leader")),
                "{commit}: {request}: {reply}"
            );
        }
        assert!(!old.run_tool(1, &["health"]).status.success(), "{commit}");

        let status = old.run_tool(1, &["status"]);
        assert!(String::from_utf8_lossy(&status.stdout).contains(&old.address(1)), "{commit}: {status:?}");
        let file = unpacked.path().join("backup").display().to_string();
        report(&["backup", "--stale", "--addr", &old.address(1), "--to", &file]);
        report(&["backup", "verify", &file]);
        old.kill(1);

        let mut new = Cluster::prepare_one();
        fs::rename(old.dir(1), new.dir(1)).expect("it is moved");
        report(&["recover", "apply", "--dir", &new.dir(1).display().to_string()]);
        new.run(1);
        new.await_writes(1);
        let transcript = fs::read_to_string(unpacked.path().join("tail-kept.txt")).expect("it is there");
        expect_transcript(&mut Connection::open(&new.address(1)).expect("it runs"), transcript.lines());
    }
}

#[test]
fn a_new_or_restored_cluster_begins_at_the_newest_level_unless_it_holds_its_upgrade() {
    let backup = file_of("18e0686", "backup.kvb").display().to_string();
    for (options, levels) in [(&[][..], Release::Today.levels()), (&["--hold-upgrade"], FLOOR)] {
        for is_restored in [false, true] {
            let mut node = Cluster::prepare_one();
            if is_restored {
                report(&["restore", &backup, "--with-users=no", "--dir", &node.dir(1).display().to_string()]);
            }
            node.run_with(1, options);
            node.await_writes(1);
            assert_eq!(node.levels(1), levels, "{options:?}, restored: {is_restored}");
        }
    }
}
