//! `kv-node leader`: chooses the node that leads.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use kv_node_resp::Frame;

use super::member::ask_the_leader;
use super::remote::access::Access;
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct LeaderArgs {
    #[command(subcommand)]
    change: LeaderCommand,
}

#[derive(Debug, Subcommand)]
enum LeaderCommand {
    /// Transfer leadership to another node. Do so before maintenance on the leader's machine, for
    /// example.
    Transfer {
        /// Make the node with this id the leader. The default is the most up-to-date follower.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
        /// Connect to the node at this client address. Any node of the cluster will do, such as
        /// 127.0.0.1:7001. With a comma-separated list, the command also works while some nodes are
        /// down.
        #[arg(long, value_name = "ADDR")]
        addr: String,
        #[command(flatten)]
        access: Access,
    },
}

pub(super) fn run(args: &LeaderArgs) -> ExitCode {
    let LeaderCommand::Transfer { id, addr, access } = &args.change;
    let request: Vec<String> =
        std::iter::once("KV.TRANSFERLEADER".to_owned()).chain(id.map(|id| id.to_string())).collect();
    match ask_the_leader(addr, access, &request) {
        Ok(Frame::Integer(leader)) => {
            print_line(format_args!("node {leader} is the leader"));
            ExitCode::SUCCESS
        }
        Ok(_) => {
            print_error("the reply does not name the new leader: check kv-node status");
            ExitCode::FAILURE
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}
