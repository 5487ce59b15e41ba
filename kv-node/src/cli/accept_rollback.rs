//! `kv-node accept-rollback`: lets a cluster that was started from old copies go on without the
//! later writes in its archive.

use std::process::ExitCode;

use super::accept_loss::{AcceptLossArgs, confirm};

pub(super) fn run(args: &AcceptLossArgs) -> ExitCode {
    confirm(
        args,
        "KV.ACCEPTROLLBACK",
        "the cluster goes on without the later writes, and begins a new history in the archive",
    )
}
