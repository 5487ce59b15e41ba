//! `kv-node declare-successor`: lets the proxies of an old cluster follow a recovered or restored
//! one.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use kv_node_proxy::frame::CLUSTER_DIGITS;
use kv_node_util::hex::hex;

use super::remote::access::Access;
use super::remote::client::Client;
use super::shell::{program, quote};
use super::{addresses, print_error, print_line};

/// Longer than a node waits for a leader, which the command may do several times.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct DeclareSuccessorArgs {
    /// Succeed the cluster with this id. `kv-node recover apply` and `kv-node restore` print it,
    /// and so does /readyz of a proxy that waits.
    #[arg(value_name = "OLD_CLUSTER")]
    predecessor: String,
    /// Connect to the node at this client address. Any node of the new cluster will do. In a
    /// sharded cluster, the proxies must reach a node of its shard.
    #[arg(long, value_name = "ADDR")]
    addr: String,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &DeclareSuccessorArgs) -> ExitCode {
    let connected = Client::connect_with(addresses::choose(&args.addr, &args.access), ANSWER_TIME_MAX, &args.access);
    if let Err(error) = connected.and_then(|mut client| client.call(&["KV.DECLARESUCCESSOR", &args.predecessor])) {
        print_error(error);
        return ExitCode::FAILURE;
    }
    print_line(format_args!(
        "this cluster is the successor of {}. The proxies of that cluster follow, if they know one of this one's \
         addresses; restart the others with new ones. kv-node doctor --production reports proxies that still wait",
        args.predecessor
    ));
    ExitCode::SUCCESS
}

/// The last steps of a recovery or a restore from the cluster `old`. `node_file` is the
/// configuration of the new node.
pub(super) fn last_steps(old: Option<&[u8; 32]>, node_file: Option<&Path>) -> String {
    let old = old.map_or_else(|| "OLD_CLUSTER".to_owned(), |id| hex(&id[..CLUSTER_DIGITS / 2]));
    let command = match node_file {
        Some(file) => format!("sudo -u kv kv-node declare-successor {old} --config {}", quote(file.as_os_str())),
        None => format!("{} declare-successor {old} --addr ADDR", program()),
    };
    format!(
        "before the clients return, wait for the longest TTL of their locks, and raise the counters of fencing tokens: \
         see docs/runbooks.md\n\
         last, unless this is a drill, restart the proxies, or let them follow with: {command}"
    )
}
