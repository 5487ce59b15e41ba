//! Each release has left a killed cluster of three, with a tail that only its leader has.
//!
//! The release itself has then restarted copies of it, once with that leader and once without.
//! Today's nodes must give the same replies. The order of a hash's fields shows the level at which
//! the tail was applied.

use std::fs;

use super::{COMMITS, FLOOR, expect_transcript, unpack_cluster};
use crate::cluster::resp::{Connection, Reply};
use crate::cluster::{Cluster, Release};

const OLD_LEADER: usize = 1;

#[test]
fn an_uncommitted_tail_of_each_release_is_applied_at_its_level() {
    COMMITS.into_iter().for_each(|commit| open_without(commit, 3, &[]));
}

#[test]
fn the_cluster_of_each_release_goes_on_without_its_leader_and_its_tail() {
    COMMITS.into_iter().for_each(|commit| open_without(commit, OLD_LEADER, &[]));
}

#[test]
fn the_cluster_of_each_release_stops_at_the_floor_if_it_holds_its_upgrade() {
    COMMITS.into_iter().for_each(|commit| open_without(commit, 3, &["--hold-upgrade"]));
}

/// The dead member returns in the end.
fn open_without(commit: &str, dead: usize, options: &[&str]) {
    let (mut cluster, unpacked) = unpack_cluster(commit, "cluster-tail");
    let name = if dead == OLD_LEADER { "tail-lost.txt" } else { "tail-kept.txt" };
    let transcript = fs::read_to_string(unpacked.path().join(name)).expect("it is there");
    let expect_replies = |cluster: &Cluster, id| {
        cluster.await_writes(id);
        let mut client = Connection::open(&cluster.address(id)).expect("it runs");
        expect_transcript(&mut client, transcript.lines());
        expect_long_hashes(&mut client);
    };

    // Only the floor is reached without all members.
    (1..=3).filter(|id| *id != dead).for_each(|id| cluster.run_with(id, options));
    expect_replies(&cluster, 2);
    assert_eq!(cluster.levels(2), FLOOR, "{commit}");

    cluster.run_with(dead, options);
    expect_replies(&cluster, dead);
    cluster.expect_match();
    cluster.await_levels(dead, if options.is_empty() { Release::Today.levels() } else { FLOOR });
}

/// Only from level 8 on does a hash of over 2 KiB keep the order of its fields.
fn expect_long_hashes(client: &mut Connection) {
    let names = || (0..60).rev().map(|number| format!("f{number}"));
    let fields: String = names().map(|name| format!(" {name} {:050}", 0)).collect();
    assert_eq!(client.ask(&format!("HSET floor{fields}")).integer(), Some(60));

    let found = client.ask("HKEYS floor");
    assert!(found.items().iter().map(Reply::text).eq(names().map(Some)), "{found:?}");
    assert_eq!(client.ask("DEL floor").integer(), Some(1));
}
