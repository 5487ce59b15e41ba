//! A cluster of the previous release can be upgraded node by node while clients write, and each
//! node can go back until the upgrade is finished.

#[path = "../../support/cluster/mod.rs"]
mod cluster;
mod commands;
mod floor;
mod founders;
mod groups;
mod groups_node;
#[expect(dead_code, reason = "the tests of imports use the rest")]
#[path = "../../data/import/importer.rs"]
mod importer;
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
fn an_upgrade_is_not_finished_while_an_old_node_leads_or_follows() {
    let mut nodes = Nodes::start_all();
    nodes.replace(1, Release::Today);
    nodes.replace(2, Release::Today);
    for leader in [3, 1] {
        nodes.lead(leader);
        let output = run_kv_node(&["upgrade", "--addr", &nodes.addresses()[1]]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("older"), "leader {leader}: {output:?}");
        nodes.expect_levels_of(Release::Previous);
    }
}

/// A node can go back to the old release until the cluster is at a feature level that it lacks.
#[test]
fn a_cluster_is_upgraded_node_by_node_and_a_node_can_go_back() {
    let mut nodes = Nodes::start_all();
    let writer = Writer::start(nodes.addresses());
    writer.expect_more();

    // The leader goes last, so that until then an old leader has followers of today's release.
    let leader = nodes.leader();
    for id in followers_of(leader).into_iter().chain([leader]) {
        nodes.replace(id, Release::Today);
        writer.expect_more();
        nodes.expect_equal();
    }

    // Now a leader of today's release has an old follower.
    for release in [Release::Previous, Release::Today] {
        nodes.replace(leader, release);
        writer.expect_more();
        nodes.expect_equal();
    }

    nodes.expect_levels_of(Release::Previous);
    nodes.upgrade();
    writer.expect_more();
    nodes.expect_equal();
    nodes.expect_refusal(nodes.leader() % 3 + 1);
    writer.expect_more();
    nodes.expect_equal();
    writer.finish(nodes.addresses());
}

/// Each node is replaced by one with an empty directory, which learns the feature level from the
/// leader. In the end no founding member is left.
#[test]
fn a_cluster_is_upgraded_by_replacing_its_machines() {
    let mut nodes = Nodes::start_all();
    let writer = Writer::start(nodes.addresses());
    let leader = nodes.leader();
    for id in followers_of(leader).into_iter().chain([leader]) {
        nodes.replace_machine(id, Release::Today);
        writer.expect_more();
    }
    nodes.expect_equal();
    writer.finish(nodes.addresses());
}
