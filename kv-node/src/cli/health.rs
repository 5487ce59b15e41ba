//! `kv-node health`: whether one node can serve clients, for scripts and container health checks.

use std::process::ExitCode;

use clap::Args;

use super::remote::access::Access;
use super::remote::nodes::ask;
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Client address of the node, for example 127.0.0.1:7001
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &HealthArgs) -> ExitCode {
    let status = match ask(&args.addr, &args.access) {
        Ok(status) => status,
        Err(error) => {
            print_error(error);
            return ExitCode::FAILURE;
        }
    };
    // Older releases do not send their problems.
    let has_no_leader = status.leader.is_none() && status.problems.is_empty();
    let no_leader = has_no_leader.then(|| "this node has no known leader".to_owned());
    let problems: Vec<String> = status.problems.into_iter().chain(no_leader).collect();
    if problems.is_empty() {
        print_line(format_args!("node {} can serve clients", status.id));
        return ExitCode::SUCCESS;
    }
    problems.iter().for_each(print_line);
    ExitCode::FAILURE
}
