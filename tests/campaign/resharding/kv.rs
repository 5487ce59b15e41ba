//! Resharding with `kv-node shard`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use super::{Move, Operator, Plan, Tools};
use crate::entrance::{Layout, addresses};
use crate::wire::{named, probe_json, words};

pub(super) struct KvNode;

impl Operator<'_> {
    /// `kv-node` with these words, and the addresses of all nodes.
    pub(crate) fn kv_node(&self, arguments: &str) -> Command {
        let addresses: Vec<String> = addresses(&self.layout()).into_iter().map(named).collect();
        let mut command = Command::new(&self.program);
        command.args(words(arguments)).args(["--addr", &addresses.join(",")]).args(&self.access);
        command
    }
}

impl Tools for KvNode {
    fn move_command(&self, operator: &Operator, plan: &Plan) -> Option<Command> {
        let slots: kv_store::unstable::Slots = plan.slots.iter().copied().collect();
        let rate = if plan.is_slow { " --bytes-per-second 200kb" } else { "" };
        Some(operator.kv_node(&format!("shard move {slots} --to {}{rate}", plan.target)))
    }

    fn rebalance_command(&self, operator: &Operator) -> Option<Command> {
        Some(operator.kv_node("shard rebalance"))
    }

    fn has_moved(&self, output: &str) -> bool {
        output.contains(": moved ")
    }

    fn move_from(&self, _: &Layout, leader: SocketAddr) -> Option<Move> {
        let status = probe_json(leader, "KV.SHARD STATUS");
        let outgoing = &status["ownership"]["outgoing"];
        let is_in_handover = outgoing["phase"] != "copying";
        Some(Move { source: status["shard"].as_u64()?, target: outgoing["to"].as_u64()?, is_in_handover })
    }

    /// The shards finish a move or roll it back by themselves.
    fn repair(&self, _: &Operator) {}

    fn check_settled(&self, operator: &Operator) -> Result<(), String> {
        for node in addresses(&operator.layout()) {
            let own = probe_json(node, "KV.SHARD STATUS")["ownership"].take();
            if !own["outgoing"].is_null() || !own["incoming"].is_null() || own["leftovers"] != "" {
                return Err(format!("{node} has an unfinished move: {own}"));
            }
        }
        operator.run_tool(operator.kv_node("shard status --check")).map(drop)
    }

    fn read_logs(&self, operator: &Operator) {
        let files = fs::read_dir(&operator.dir).expect("the directory of the run").flatten().map(|file| file.path());
        for log in files.filter(|path| path.extension().is_some_and(|end| end == "log")) {
            let count =
                fs::read_to_string(log).unwrap_or_default().matches("an attempt to move slots has failed").count();
            operator.stage.count("attempts at a move that were rolled back", count as u64);
        }
    }
}
