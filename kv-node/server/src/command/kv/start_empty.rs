//! The command behind `kv-node start-empty`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::Consistency;

use super::admin::OWN;
use crate::command::Action;
use crate::command::spec::CommandError;
use crate::command::table::Command;
use crate::node::client::Client;
use crate::node::startup::empty_start::{Stage, confirm};
use crate::replication::errors;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.startempty",
    arity: 1,
    since: "0.1.6",
    summary: "Confirms that a cluster is meant to begin without the data in its archive. Returns 0 if nothing needed \
              a confirmation.",
    run: start_empty,
    ..OWN
}];

fn start_empty(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let replica = node.backend.replica().ok_or(CommandError::other("ERR this node has no log"))?;
        let stage = async || replica.read(Consistency::Linearizable, |store| Stage::of(store)).await;
        match stage().await {
            Err(_) => return Err(CommandError::Refused(errors::obstacle(&node.replication))),
            Ok(Stage::Settled) => return Ok(Frame::Integer(0)),
            Ok(_) => confirm(replica).await,
        }

        Ok(match stage().await {
            Ok(Stage::Settled) => Frame::Integer(1),
            _ => errors::unknown("the confirmation may not be stored: repeat it"),
        })
    })
}
