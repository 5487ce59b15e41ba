//! The requests that change what all shards have in [common](crate::shards::common).

use kv_node_resp::Frame;

use crate::node::Node;
use crate::node::client::Client;
use crate::shards::calls::Failure;
use crate::shards::{common, unreached};
use crate::spec::{Handling, Request};

pub(super) const COMMANDS: [&str; 9] = [
    "acl|setuser",
    "acl|deluser",
    "config|set",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
    "ft.create",
    "ft.dropindex",
];

/// A request with such a change, on a sharded cluster.
pub(crate) struct CommonChange {
    /// If the request is `EXEC`: the positions of the changes in its transaction.
    queued: Vec<usize>,
    /// The shards that did not answer before the change.
    silent: Result<Vec<u64>, Failure>,
}

fn is_change(request: Request<'_>) -> bool {
    request.command.is_some_and(|command| COMMANDS.contains(&command.name))
}

impl CommonChange {
    /// `None` unless the next request of a client makes such a change.
    pub(crate) fn of(client: &Client, request: Request<'_>) -> Option<CommonChange> {
        if client.node.shards.is_none() || client.needs_auth {
            return None;
        }
        let queued = match &client.transaction {
            None if is_change(request) => Vec::new(),
            Some(open) if request.has_handling(Handling::RUNS_QUEUED) && !open.is_refused => {
                let is_queued_change =
                    |position: &usize| is_change(client.node.catalog.resolve(&open.requests[*position]));
                Some((0..open.len()).filter(is_queued_change).collect::<Vec<_>>()).filter(|all| !all.is_empty())?
            }
            _ => return None,
        };
        (!super::is_refused(client, request)).then_some(CommonChange { queued, silent: Ok(Vec::new()) })
    }

    pub(crate) async fn begin(&mut self, node: &Node) {
        if let Some(shards) = &node.shards {
            self.silent = common::catch_up(shards.host()).await;
        }
    }

    /// Sends the change to the other shards. If one may not have it, the reply becomes an error.
    pub(crate) async fn end(self, node: &Node, reply: &mut Frame) {
        let is_made = if self.queued.is_empty() { reply.error_code().is_none() } else { reply.is_array() };
        let Some(shards) = node.shards.as_ref().filter(|_| is_made) else { return };
        let Some(missing) = unreached(self.silent, common::spread(shards.host()).await) else { return };
        let error =
            Frame::error(format!("ERR the change is made, but has not reached {missing} yet: that happens by itself"));
        if self.queued.is_empty() {
            *reply = error;
        } else if let Some(mut replies) = reply.items() {
            for position in self.queued {
                if let Some(reply) = replies.get_mut(position).filter(|reply| reply.error_code().is_none()) {
                    *reply = error.clone();
                }
            }
            *reply = Frame::Array(replies);
        }
    }
}
