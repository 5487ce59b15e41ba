//! Resharding of a Redis Cluster with `redis-cli --cluster`.

use std::net::SocketAddr;
use std::process::Command;

use super::{Move, Operator, Plan, Tools};
use crate::entrance::{Layout, shard_at};
use crate::servers::redis::master_among;
use crate::wire::{probe, words};

pub(super) struct RedisCli;

fn redis_cli(operator: &Operator, action: &str, options: &str) -> Option<Command> {
    let entry = master_among(operator.layout().values().next()?)?;
    let mut command = Command::new(operator.program.with_file_name("redis-cli"));
    command.args(words(format!("--cluster {action} {entry} --cluster-yes {options}").trim_end()));
    Some(command)
}

fn run(operator: &Operator, action: &str, options: &str) -> Result<String, String> {
    operator.run_tool(redis_cli(operator, action, options).ok_or("the first shard has no master")?)
}

impl Tools for RedisCli {
    fn move_command(&self, operator: &Operator, plan: &Plan) -> Option<Command> {
        let layout = operator.layout();
        let id = |shard| probe(master_among(&layout[shard])?, "CLUSTER MYID");
        let ends = format!("--cluster-from {} --cluster-to {}", id(&plan.source)?.text(), id(&plan.target)?.text());
        let batch = if plan.is_slow { 2 } else { 10 };
        redis_cli(
            operator,
            "reshard",
            &format!("{ends} --cluster-slots {} --cluster-pipeline {batch}", plan.slots.len()),
        )
    }

    fn rebalance_command(&self, operator: &Operator) -> Option<Command> {
        redis_cli(operator, "rebalance", "--cluster-threshold 0.01")
    }

    fn has_moved(&self, output: &str) -> bool {
        output.contains("Moving ")
    }

    /// Redis hands over key by key, so a move is in its hand-over all the time.
    fn move_from(&self, layout: &Layout, leader: SocketAddr) -> Option<Move> {
        let nodes = probe(leader, "CLUSTER NODES")?;
        let (id, _) = nodes.text().split_once("->-")?.1.split_once(']')?;
        let line = nodes.text().lines().find_map(|line| line.strip_prefix(id))?;
        let target = line.split_once('@')?.0.trim().parse().ok()?;
        Some(Move { source: shard_at(layout, leader)?, target: shard_at(layout, target)?, is_in_handover: true })
    }

    fn repair(&self, operator: &Operator) {
        let output = match run(operator, "fix", "") {
            // If two shards have a key with different values, redis-cli stops and advises this.
            Err(output) if output.contains("--cluster-replace") => run(operator, "fix", "--cluster-replace"),
            output => output,
        };
        let has_fixed = output.is_ok_and(|output| output.contains("Fixing"));
        operator.stage.count("moves that needed redis-cli --cluster fix", u64::from(has_fixed));
    }

    fn check_settled(&self, operator: &Operator) -> Result<(), String> {
        run(operator, "check", "").map(drop).inspect_err(|_| self.repair(operator))
    }

    /// Redis rolls nothing back.
    fn read_logs(&self, _: &Operator) {}
}
