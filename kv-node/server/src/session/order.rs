//! Keeps the order of a connection after a write has got `UNKNOWN`.
//!
//! That write could still be executed. So before the connection reads or writes again, it is
//! settled: afterwards it has happened, or never will.

use kv_node_resp::{Frame, FrameExt};
use kv_repl::WriteError;

use crate::node::client::Client;
use crate::replication::errors;

/// Settles all earlier writes of this node. An error is the reply to the requests that waited.
pub(super) async fn settle(client: &mut Client) -> Result<(), Frame> {
    let node = &client.node;
    let no_leader = || errors::write_error(&node.replication, WriteError::NoLeader);
    if !node.jobs.cancel_unanswered_jobs().await {
        return Err(no_leader());
    }

    // The writes of a node are executed in order, or skipped. So this one comes after all others.
    let settled = node.replication.advance_clock(client.rules.version).await;
    settled.map_err(|refusal| if refusal.is_unknown() { no_leader() } else { refusal })?;
    client.is_unsettled = false;
    Ok(())
}
