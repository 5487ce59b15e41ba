//! `kv-node upgrade`: finishes an upgrade of a cluster that was started with `--hold-upgrade`.

use std::process::ExitCode;

use clap::Args;

use super::member::ask_the_leader;
use super::remote::access::Access;
use super::remote::nodes::{self, NodeReport};
use super::status::leader;
use super::{addresses, print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct UpgradeArgs {
    /// Connect to the node at this client address. Any node of the cluster will do. In a sharded
    /// cluster, only the shard of that node is upgraded.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &UpgradeArgs) -> ExitCode {
    let chosen = addresses::choose(&args.addr, &args.access);
    let before = nodes::discover(chosen, &args.access).unwrap_or_default();
    let was_below_floor = leader(&before).is_some_and(NodeReport::is_below_floor);
    let shard = before.iter().find_map(|node| node.shard);
    // The other addresses may be those of other shards.
    let through = if shard.is_some() { chosen } else { &args.addr };
    match ask_the_leader(through, &args.access, &["KV.UPGRADE".to_owned()]) {
        Ok(_) => {
            // A leader knows only its own levels, so an older one finds nothing left to raise.
            let all = nodes::discover(chosen, &args.access).unwrap_or_default();
            if let Some(leader) = older_leader(&all) {
                if was_below_floor {
                    print_line("the upgrade to the leader's release is finished, and all nodes can serve clients");
                    return ExitCode::SUCCESS;
                }
                print_error(format_args!("the leader, {}, runs an older release: upgrade it first", leader.name()));
                return ExitCode::FAILURE;
            }
            let enabled = "all features that the nodes support are enabled";
            match shard {
                None => print_line(format_args!("the upgrade is finished: {enabled}")),
                Some(shard) => print_line(format_args!(
                    "the upgrade of shard {shard} is finished: {enabled}. Each other shard needs its own kv-node upgrade"
                )),
            }
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}

/// The leader, if another member supports a higher level.
fn older_leader(nodes: &[NodeReport]) -> Option<&NodeReport> {
    let leader = leader(nodes)?;
    let is_newer = |node: &NodeReport| {
        node.feature_level_known > leader.feature_level_known || node.store_level_known > leader.store_level_known
    };
    nodes.iter().filter(|node| node.member.is_some()).any(is_newer).then_some(leader)
}
