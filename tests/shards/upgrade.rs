//! The steps of a rolling upgrade on a sharded cluster. Each node restarts with the same program;
//! `tests/releases/upgrade/moves.rs` starts from an earlier release.

use serde_json::Value;

use super::Sharded;
use super::moves::SLOT;
use crate::cluster::eventually;

const ADVICE: &str = "run kv-node upgrade";

impl Sharded {
    fn run_holding(&mut self, shard: usize, node: usize) {
        let options = [self.shard_options(shard, self.nodes.len()), vec!["--hold-upgrade".to_owned()]].concat();
        self.run_with(shard, node, &options);
    }

    /// Waits until `kv-node status --check` passes on a shard, with this text.
    fn expect_in_status(&self, shard: usize, text: &str) -> String {
        eventually(text, || match self.try_command_at(shard, "status --check") {
            Ok(output) if output.contains(text) => Ok(output),
            Ok(output) | Err(output) => Err(output),
        })
    }

    /// Whether the move of a shard has ended. It must not have been rolled back.
    fn has_finished_move(&self, shard: usize) -> bool {
        let ownership = &self.status(shard, 0)["ownership"];
        assert_eq!(ownership["failure"], Value::Null);
        ownership["outgoing"].is_null()
    }
}

#[test]
#[ignore = "restarts the nodes of a sharded cluster"]
fn every_node_is_restarted_while_clients_write_and_a_slot_moves() {
    let mut cluster = Sharded::start(&[3, 3, 3]);
    cluster.add_ballast(0, "b");
    let writer = cluster.start_writer();
    // The slot goes back and forth between the first two shards, so that it moves at each restart.
    let mut source = 1;
    for shard in 0..3 {
        let leader = cluster.leader(shard);
        for node in [(leader + 1) % 3, (leader + 2) % 3, leader] {
            if cluster.has_finished_move(source) {
                source = 1 - source;
                cluster.expect_soon(source, 0, &format!("KV.SHARD MOVE {SLOT} {} 150000", 2 - source), "+OK");
            }
            cluster.stop(shard, node);
            cluster.run_holding(shard, node);
            cluster.status(shard, node);
            cluster.expect_in_status(shard, &format!("nodes of shard {}:", shard + 1));
            writer.expect_more();
        }
    }
    for shard in 0..3 {
        cluster.try_command_at(shard, "upgrade").expect("all nodes have the same release");
    }
    eventually("the end of the move", || cluster.has_finished_move(source).then_some(()).ok_or("it goes on"));
    assert_eq!(cluster.ask(1 - source, 0, &format!("CLUSTER COUNTKEYSINSLOT {SLOT}")), ":41");
    writer.expect_more();
    cluster.wait_until_complete();
    writer.finish();
    assert_eq!(cluster.command("verify").matches("MATCH").count(), 3);
}

#[test]
fn an_upgrade_is_finalized_on_each_shard() {
    let mut cluster = Sharded::prepare(&[1, 1]);
    for shard in 0..2 {
        cluster.run_holding(shard, 0);
    }
    for shard in 0..2 {
        eventually(ADVICE, || {
            let (Ok(output) | Err(output)) = cluster.try_command_at(shard, "status");
            if output.contains(ADVICE) { Ok(()) } else { Err(output) }
        });
        let output = cluster.try_command_at(shard, "upgrade").expect("the node supports a higher level");
        assert!(output.starts_with(&format!("the upgrade of shard {} is finished", shard + 1)), "{output}");
    }
    cluster.wait_until_complete();
    (0..2).for_each(|shard| assert!(!cluster.expect_in_status(shard, "8192-16383").contains(ADVICE)));
}
