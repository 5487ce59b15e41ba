//! `kv-node start-empty`: confirms that a new cluster is meant to begin without the data in its
//! archive.

use std::process::ExitCode;

use super::accept_loss::{AcceptLossArgs, confirm};

pub(super) fn run(args: &AcceptLossArgs) -> ExitCode {
    confirm(args, "KV.STARTEMPTY", "the cluster goes on without the earlier data, which stays in the archive")
}
