//! The command behind `kv-node rehash`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::integrity::HashFunction;

use super::admin::OWN;
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::node::startup::hash_function::{estimate_pause, op};
use crate::replication::errors;
use crate::replication::first_values::set_if_unset;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.rehash",
    arity: -1,
    since: "0.1.4",
    complexity: "O(bytes stored)",
    summary: "Switches the state hash to its faster function, or estimates how long that pauses all requests.",
    arguments: &[Argument::word("dryrun", "DRYRUN").optional()],
    run: rehash,
    ..OWN
}];

fn rehash(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[1..]);
    let is_dry_run = options.accept("DRYRUN");
    options.end()?;
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        let replica = node.backend.replica().ok_or(CommandError::other("ERR this node has no log"))?;
        if !is_dry_run {
            return Ok(if set_if_unset(replica, &op()).await { Frame::OK } else { errors::unknown(UNCONFIRMED) });
        }
        let store = replica.local(|store, _| store.fork());
        let function = store.hash_function();
        let pause = match function {
            HashFunction::Highway => Default::default(),
            _ => node
                .threads
                .audits
                .run(move || estimate_pause(&store))
                .await
                .map_err(|error| CommandError::other(format!("ERR the estimate failed: {error}")))?,
        };
        Ok(Frame::map([
            ("function", Frame::text(function.name())),
            ("pause-ms", Frame::count(pause.as_millis() as u64)),
        ]))
    })
}

const UNCONFIRMED: &str = "the switch may still be running; KV.REHASH DRYRUN shows the function";
