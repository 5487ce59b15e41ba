//! `kv-node upgrade`: finishes an upgrade of a cluster that was started with `--hold-upgrade`.

use std::process::ExitCode;

use clap::Args;

use super::member::{LeaderError, ask_the_leader};
use super::remote::access::Access;
use super::remote::client::ClientError;
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct UpgradeArgs {
    /// Client address of any node of the cluster
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &UpgradeArgs) -> ExitCode {
    match ask_the_leader(&args.addr, &args.access, &["KV.UPGRADE".to_owned()]) {
        Ok(_) => {
            print_line("the upgrade is finished: all features that the nodes support are enabled");
            ExitCode::SUCCESS
        }
        Err(LeaderError::Client(ClientError::Refused { address, text })) if text.starts_with("ERR unknown command") => {
            print_error(format_args!("the leader ({address}) runs an older release: upgrade it first"));
            ExitCode::FAILURE
        }
        Err(error) => {
            print_error(error);
            ExitCode::FAILURE
        }
    }
}
