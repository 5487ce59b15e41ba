//! Backups: what happens when a data directory is replaced by an older copy.

use std::fs;
use std::path::{Path, PathBuf};

use super::{copy, get, set};
use crate::cluster::{Cluster, Setup, eventually, free_port, http};

impl Cluster {
    /// Waits until the cluster knows that this node was started `starts` times. From then on it
    /// recognizes older copies of the directory.
    fn expect_known(&self, id: usize, starts: usize) {
        eventually("the start to be known", || {
            let known = self.log(id).matches("disk epoch committed").count();
            if known == starts { Ok(()) } else { Err(format!("{known} of {starts}")) }
        });
        self.settle();
    }

    /// Stops a node, copies its directory, and starts it again.
    fn back_up(&mut self, id: usize) -> PathBuf {
        self.stop(id);
        let copied = self.dir(id).with_extension("copy");
        copy(&self.dir(id), &copied);
        self.run(id);
        self.leader();
        self.expect_known(id, 2);
        copied
    }

    fn restore(&self, id: usize, copied: &Path) {
        let directory = self.dir(id);
        fs::rename(&directory, directory.with_extension("newer")).expect("moved away");
        copy(copied, &directory);
    }

    fn expect_line(&self, id: usize, words: &str) {
        eventually(words, || {
            let log = self.log(id);
            if log.contains(words) { Ok(()) } else { Err(log) }
        });
    }
}

/// The copy lacks the writes that its node has confirmed since. If it voted, a majority without
/// those writes could elect a leader, and they would be lost.
#[test]
fn an_older_copy_of_a_data_directory_loses_no_confirmed_write() {
    let mut cluster = Cluster::start_with(Setup::impatient());
    cluster.expect_known(1, 1);
    let older = cluster.back_up(1);

    cluster.stop(3);
    cluster.leader_among(&[1, 2]);
    set(&cluster, 2, "confirmed by nodes 1 and 2");
    cluster.stop(1);
    cluster.stop(2);
    cluster.restore(1, &older);
    let port = free_port();
    cluster.run_with(1, &["--http", &format!("127.0.0.1:{port}")]);
    cluster.run(3);
    cluster.expect_line(1, "this data directory is a stale copy");
    http::expect_not_ready(port, &cluster.address(1), "state", "this node's data directory is a stale copy");
    let written = redis::cmd("SET").arg("key").arg("lost").exec(&mut cluster.client(3));
    assert!(written.is_err(), "nodes 1 and 3 are no majority");

    cluster.run(2);
    cluster.expect_line(1, "this node rejoins as a new member");
    cluster.leader();
    assert_eq!(get(&cluster, 1), "confirmed by nodes 1 and 2");
    cluster.expect_match();
}

/// The copies were made one after the other, so the later ones know of starts that the earlier ones
/// lack. No newer data exists, which the operator confirms with `--trust-older-copy`.
#[test]
fn a_cluster_can_be_restored_from_copies_of_all_its_nodes() {
    let mut cluster = Cluster::start();
    (1..=3).for_each(|id| cluster.expect_known(id, 1));
    set(&cluster, 1, "in all copies");
    cluster.settle();
    let copies = [1, 2, 3].map(|id| cluster.back_up(id));
    set(&cluster, 1, "in no copy");
    (1..=3).for_each(|id| cluster.stop(id));
    for (id, copied) in (1..).zip(&copies) {
        cluster.restore(id, copied);
        cluster.run(id);
    }
    cluster.expect_line(1, "start it with --trust-older-copy");
    for id in 1..=3 {
        eventually("a node that handles signals", || cluster.ask(id).ok_or("no answer"));
        cluster.stop(id);
    }
    (1..=3).for_each(|id| cluster.run_with(id, &["--trust-older-copy"]));
    cluster.leader();
    assert_eq!(get(&cluster, 1), "in all copies");
    set(&cluster, 2, "after that");
    cluster.settle();
    cluster.expect_match();

    // The option is needed only once.
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.run(id));
    cluster.leader();
    assert_eq!(get(&cluster, 3), "after that");
}
