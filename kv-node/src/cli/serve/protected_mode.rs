//! `--protected-mode`, and what the log says of it at the start.

use std::sync::Arc;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args};
use futures::StreamExt;
use kv_repl::Replica;
use kv_repl::status::StatusSummary;
use kv_server::Node;
use kv_server::unstable::NodeExt;
use kv_server::unstable::access::protection::{Admission, BOOTSTRAP_MARK, OpenTo};
use kv_store::Store;
use tokio::time::sleep;
use tracing::warn;

/// Time between two looks at a node that does not know its cluster yet.
const PAUSE: Duration = Duration::from_millis(100);

// A comment for documentation would replace what the help says of the command.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProtectedMode {
    /// Refuse remote clients while the cluster has no password. A changed value applies once
    /// all nodes have it.
    #[arg(long, value_name = "yes|no", default_value = "yes", hide_possible_values = true, action = ArgAction::Set, value_parser = BoolishValueParser::new())]
    protected_mode: bool,
}

impl ProtectedMode {
    pub(crate) fn is_on(&self) -> bool {
        self.protected_mode
    }

    /// The mark of a cluster that begins like this.
    pub(crate) fn founding_mark(&self) -> Option<[u8; 8]> {
        self.protected_mode.then_some(BOOTSTRAP_MARK)
    }
}

/// Warns, as soon as the node knows its cluster, if clients of other machines can connect and need
/// neither a password nor a certificate; or if they are refused for that reason.
pub(crate) async fn warn_if_open(node: Arc<Node>, replica: Replica<Store>) {
    let has_leader = |summary: &StatusSummary| std::future::ready(summary.leader.is_some());
    if replica.watch().filter(has_leader).boxed().next().await.is_none() {
        return;
    }
    // The state says nothing before its first entries are applied.
    while node.access().admit_for_certain().await == Admission::Undecided {
        sleep(PAUSE).await;
    }
    match node.access().open_to() {
        Some(OpenTo::Anyone) => warn!(
            "any machine that reaches the client port can change all data and remove members: set --password-file or \
             --client-authority, or keep the port on a private network and run CONFIG SET protected-mode yes \
             (docs/security.md)"
        ),
        Some(OpenTo::Loopback) => warn!(
            "the cluster is in protected mode and has no password: only local clients on a loopback address such as \
             127.0.0.1 are served. To allow remote clients, set --password-file or --client-authority \
             (docs/security.md)"
        ),
        Some(OpenTo::Nobody) | None => {}
    }
}
