//! The command behind `kv-node declare-successor`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;

use super::admin::OWN;
use crate::command::Action;
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::proxy::succession::{declare, short_id};
use crate::replication::errors;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.declaresuccessor",
    arity: 2,
    since: "0.1.7",
    summary: "Declares this cluster the successor of another one, whose proxies then follow it.",
    arguments: &[Argument::string("cluster-id")],
    run: declare_successor,
    ..OWN
}];

fn declare_successor(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let predecessor = short_id(&request[1])
        .ok_or(CommandError::other("ERR the id of a cluster has at least 12 hexadecimal digits"))?;
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let replica = node.backend.replica().ok_or(CommandError::other("ERR this node has no log"))?;
        let unavailable = || CommandError::Refused(errors::obstacle(&node.replication));
        node.backend.barrier().await.map_err(|_| unavailable())?;
        let own = node.replication.cluster_id().and_then(|id| short_id(id.as_bytes())).ok_or_else(unavailable)?;
        if own == predecessor {
            return Err(CommandError::other(
                "ERR that is the id of this cluster: name the old cluster, and connect to a node of the new one",
            ));
        }

        let is_stored = declare(replica, &own, &predecessor).await;
        Ok(if is_stored { Frame::OK } else { errors::unknown("the declaration may not be stored: repeat it") })
    })
}
