//! The command behind `kv-node skip-entry`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::changes::Change;
use tracing::warn;

use super::admin::{OWN, log_index};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::monitor::status::halt::describe;
use crate::node::client::Client;

/// Most entries of each list in the reply.
const LISTED_COUNT_MAX: usize = 1000;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.skipentry",
    // A halted node cannot learn of newer users, and no other node has applied any.
    handling: Handling::NOT_IN_SCRIPTS.union(Handling::NEVER_WAITS),
    arity: -2,
    since: "0.1.3",
    complexity: "O(entries after it)",
    summary: "Lets the cluster go on without the log entry at which all its members have halted.",
    arguments: &[Argument::integer("index"), Argument::word("dryrun", "DRYRUN").optional()],
    run: skip,
    ..OWN
}];

fn skip(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let index = log_index(&request[1])?;
    let mut options = Arguments::new(&request[2..]);
    let is_dry_run = options.accept("DRYRUN");
    options.end()?;
    let node = Arc::clone(&client.node);
    let address = client.connection.endpoints.client.clone();
    Action::wait(async move {
        let replica = node.backend.replica().ok_or(CommandError::other("ERR this node has no log"))?;
        let skip =
            if is_dry_run { replica.health().plan_skip(index).await } else { replica.health().skip_entry(index).await };
        let skip = skip.map_err(|error| CommandError::other(format!("ERR {error}")))?;
        if !is_dry_run {
            warn!(client = address, entry = %index, dropped = skip.dropped.len(), "skipping a fatal entry on request");
        }
        Ok(Frame::map([
            ("dropped-count", Frame::count(skip.dropped.len())),
            ("dropped", listed(&skip.dropped)),
            ("later-count", Frame::count(skip.later.len())),
            ("later", listed(&skip.later)),
        ]))
    })
}

fn listed(changes: &[Change]) -> Frame {
    let line = |change: &Change| Frame::text(format!("{} {}", change.index, describe(&change.command)));
    Frame::Array(changes.iter().take(LISTED_COUNT_MAX).map(line).collect())
}
