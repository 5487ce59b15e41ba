//! Tells a held cluster to go on without data that its archive has.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_resp::Frame;

use super::remote::access::Access;
use super::remote::client::Client;
use super::{addresses, print_error, print_line};

/// Longer than a node waits for a leader, which the command may do several times.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct AcceptLossArgs {
    /// Connect to the node at this client address. Any node of the cluster will do. In a sharded
    /// cluster, the command applies only to the shard of that node.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

/// Prints `result` if the command has changed something.
pub(super) fn confirm(args: &AcceptLossArgs, command: &str, result: &str) -> ExitCode {
    let connected = Client::connect_with(addresses::choose(&args.addr, &args.access), ANSWER_TIME_MAX, &args.access);
    match connected.and_then(|mut client| client.call(&[command])) {
        Ok(Frame::Integer(0)) => print_line("nothing was changed: the cluster needs no confirmation"),
        Ok(_) => print_line(result),
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
