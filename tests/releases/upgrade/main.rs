//! A cluster of each earlier release can be upgraded node by node while clients write, and each
//! node can go back until the upgrade is finished.
//!
//! The name of each test has the commit of the release that it needs. `.ci/run` runs those of the
//! previous release, and `.ci/nightly` the others.

mod administration;
#[path = "../../support/cluster/mod.rs"]
mod cluster;
mod forms;
mod founders;
mod groups;
mod groups_node;
#[expect(dead_code, reason = "the tests of imports use the rest")]
#[path = "../../data/import/importer.rs"]
mod importer;
mod level_4;
mod level_5;
mod level_6;
mod level_7;
mod level_8;
mod moves;
mod nodes;
mod priority;
mod proxy;
mod random_logs;
mod securing;
mod shards;
mod store_replay;
mod writer;

use cluster::{Release, run_kv_node};
use nodes::{Nodes, followers_of};
use writer::Writer;

#[test]
fn a_cluster_of_31b17bd_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of31b17bd);
}

#[test]
fn a_cluster_of_18e0686_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of18e0686);
}

#[test]
fn a_cluster_of_70b3a89b_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of70b3a89b);
}

#[test]
fn a_cluster_of_6d95db43_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of6d95db43);
}

#[test]
fn a_cluster_of_afaa303f_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::OfAfaa303f);
}

#[test]
fn a_cluster_of_19b04c3e_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of19b04c3e);
}

#[test]
fn a_cluster_of_81646353_is_upgraded_node_by_node_and_a_node_can_go_back() {
    upgrade_node_by_node(Release::Of81646353);
}

#[test]
fn a_cluster_of_31b17bd_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of31b17bd);
}

#[test]
fn a_cluster_of_18e0686_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of18e0686);
}

#[test]
fn a_cluster_of_70b3a89b_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of70b3a89b);
}

#[test]
fn a_cluster_of_6d95db43_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of6d95db43);
}

#[test]
fn a_cluster_of_afaa303f_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::OfAfaa303f);
}

#[test]
fn a_cluster_of_19b04c3e_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of19b04c3e);
}

#[test]
fn a_cluster_of_81646353_is_upgraded_by_replacing_its_machines() {
    replace_machines(Release::Of81646353);
}

#[test]
fn an_upgrade_is_not_finished_while_a_node_of_6d95db43_leads_or_follows() {
    let mut nodes = Nodes::start_all(Release::Of6d95db43);
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for leader in [3, 1] {
        nodes.lead(leader);
        let output = run_kv_node(&["upgrade", "--addr", &nodes.addresses()[1]]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("older"), "leader {leader}: {output:?}");
        assert_eq!(nodes.are_at_levels_of(Release::Of6d95db43), Ok(()));
    }
}

/// A node can go back to the old release until the cluster is at a feature level that it lacks.
fn upgrade_node_by_node(old: Release) {
    let mut nodes = Nodes::start_all(old);
    let writer = Writer::start(nodes.addresses(), old);
    writer.expect_more();

    // The leader goes last, so that until then an old leader has followers of today's release.
    let leader = nodes.leader();
    for id in followers_of(leader).into_iter().chain([leader]) {
        nodes.replace(id, Release::Today);
        writer.expect_more();
        nodes.expect_equal();
    }

    // Now a leader of today's release has an old follower.
    for release in [old, Release::Today] {
        nodes.replace(leader, release);
        writer.expect_more();
        nodes.expect_equal();
    }

    assert_eq!(nodes.are_at_levels_of(old), Ok(()), "the levels stay until they are raised");
    if old == Release::Of31b17bd {
        let refusal = nodes.set_user(leader).expect_err("that release has no users");
        assert!(refusal.to_string().contains("until the rolling upgrade is complete"), "{refusal}");
    }
    nodes.upgrade();
    nodes.set_user(leader).expect("each node knows users");
    writer.expect_more();
    nodes.expect_equal();
    let follower = nodes.leader() % 3 + 1;
    if old.levels() == Release::Today.levels() {
        nodes.replace(follower, old);
    } else {
        nodes.expect_refusal(follower, old);
    }
    writer.expect_more();
    nodes.expect_equal();
    writer.finish(nodes.addresses());
}

/// Each node is replaced by one with an empty directory, which learns the feature level from the
/// leader. In the end no founding member is left.
fn replace_machines(old: Release) {
    let mut nodes = Nodes::start_all(old);
    let writer = Writer::start(nodes.addresses(), old);
    let leader = nodes.leader();
    for id in followers_of(leader).into_iter().chain([leader]) {
        nodes.replace_machine(id, Release::Today);
        writer.expect_more();
    }
    nodes.expect_equal();
    writer.finish(nodes.addresses());
}
