//! The command behind `kv-node accept-rollback`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_archive::lineage::{Lineage, Standing};
use kv_node_resp::Frame;
use kv_repl::Consistency;

use super::admin::OWN;
use crate::command::Action;
use crate::command::spec::CommandError;
use crate::command::table::Command;
use crate::node::client::Client;
use crate::node::startup::rollback;
use crate::replication::errors;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.acceptrollback",
    arity: 1,
    since: "0.1.7",
    summary: "Lets a cluster that was started from an older copy go on without the later writes in its archive. Returns \
              0 if nothing needed that.",
    run: accept_rollback,
    ..OWN
}];

fn accept_rollback(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        // The node may be about to find the rollback.
        node.replication.await_bootstrap().await;
        let unavailable = || CommandError::Refused(errors::obstacle(&node.replication));
        let replica = node.backend.replica().ok_or(CommandError::other("ERR this node has no log"))?;
        let lineage = Lineage { cluster: replica.status().cluster.ok_or_else(unavailable)? };
        let standing = async || replica.read(Consistency::Linearizable, |store| lineage.standing(store)).await;
        let Standing::Behind(history) = standing().await.map_err(|_| unavailable())? else {
            if node.replication.holds_clients() {
                return Err(unavailable());
            }
            return Ok(Frame::Integer(0));
        };

        rollback::accept(replica, lineage, history).await;
        Ok(match standing().await {
            Ok(Standing::Writes(_)) => Frame::Integer(1),
            _ => errors::unknown("the decision may not be stored: repeat it"),
        })
    })
}
