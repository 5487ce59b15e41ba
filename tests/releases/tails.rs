//! Each release has left a killed cluster of three, with a tail that only its leader has.
//!
//! The release itself has then restarted copies of it, once with that leader and once without.
//! Today's nodes must give the same replies. The order of a hash's fields shows the level at which
//! the tail was applied.

use std::fs;

use kv_store::Store;

use super::{expect_transcript, unpack};
use crate::cluster::resp::Connection;
use crate::cluster::{Cluster, Setup, eventually};

const COMMITS: [&str; 7] = ["31b17bd", "18e0686", "70b3a89b", "6d95db43", "afaa303f", "19b04c3e", "81646353"];
const OLD_LEADER: usize = 1;

#[test]
fn an_uncommitted_tail_of_each_release_is_applied_at_its_level() {
    COMMITS.into_iter().for_each(|commit| open_without(commit, 3));
}

#[test]
fn the_cluster_of_each_release_goes_on_without_its_leader_and_its_tail() {
    COMMITS.into_iter().for_each(|commit| open_without(commit, OLD_LEADER));
}

/// The dead member returns in the end.
fn open_without(commit: &str, dead: usize) {
    let unpacked = unpack(commit, "cluster-tail");
    let name = if dead == OLD_LEADER { "tail-lost.txt" } else { "tail-kept.txt" };
    let transcript = fs::read_to_string(unpacked.path().join(name)).expect("it is there");
    let expect_replies = |cluster: &Cluster, id| {
        cluster.await_writes(id);
        expect_transcript(&mut Connection::open(&cluster.address(id)).expect("it runs"), transcript.lines());
    };

    let mut cluster = Cluster::prepare(Setup::default());
    for id in 1..=3 {
        fs::rename(unpacked.path().join(format!("cluster/node{id}")), cluster.dir(id)).expect("it is moved");
    }
    (1..=3).filter(|id| *id != dead).for_each(|id| cluster.run(id));
    expect_replies(&cluster, 2);

    cluster.run(dead);
    eventually(&format!("today's level for {commit}"), || {
        let status = cluster.ask(dead).unwrap_or_default();
        if status["store_level"] == Store::LEVEL_MAX { Ok(()) } else { Err(status) }
    });
    expect_replies(&cluster, dead);
    cluster.expect_match();
}
