//! `kv-node health`: whether one node can serve clients, for scripts and container health checks.

use std::process::ExitCode;

use clap::Args;

use super::remote::access::Access;
use super::remote::nodes::ask;
use super::{addresses, print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Check the node at this client address. An example is 127.0.0.1:7001. With a comma-separated
    /// list, all nodes must be healthy.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &HealthArgs) -> ExitCode {
    let addresses = addresses::split(&args.addr);
    let failed = addresses.iter().filter(|address| !is_healthy(address, &args.access, addresses.len() > 1));
    if failed.count() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints how one node is.
fn is_healthy(address: &str, access: &Access, is_one_of_several: bool) -> bool {
    let status = match ask(address, access) {
        Ok(status) => status,
        Err(error) => {
            print_error(error);
            return false;
        }
    };
    let problems = status.problems;
    if problems.is_empty() {
        print_line(format_args!("node {} can serve clients", status.id));
    }
    let node = if is_one_of_several { format!("node {}: ", status.id) } else { String::new() };
    problems.iter().for_each(|problem| print_line(format_args!("{node}{problem}")));
    problems.is_empty()
}
