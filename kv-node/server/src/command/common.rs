//! The requests that change what all shards have in [common](crate::shards::common).

use kv_node_resp::{Frame, FrameExt};

use crate::command::spec::{Handling, Request};
use crate::node::Node;
use crate::node::client::Client;
use crate::shards::common::change::Change;

pub(super) const COMMANDS: [&str; 13] = [
    "acl|setuser",
    "acl|deluser",
    "config|set",
    "function|load",
    "function|delete",
    "function|flush",
    "function|restore",
    "ft.create",
    "ft.alter",
    "ft.dropindex",
    "ft.aliasadd",
    "ft.aliasupdate",
    "ft.aliasdel",
];

/// A request with such a change, on a sharded cluster.
pub(crate) struct CommonChange {
    /// If the request is `EXEC`: the positions of the changes in its transaction.
    queued: Vec<usize>,
    /// Whether it drops an index with its documents. That would hold a turn for too long.
    deletes_documents: bool,
    begun: Option<Change>,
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
        let deletes_documents = request.command.is_some_and(|command| command.name == "ft.dropindex")
            && request.args.get(2).is_some_and(|option| option.eq_ignore_ascii_case(b"dd"));
        (!super::is_refused(client, request)).then_some(CommonChange { queued, deletes_documents, begun: None })
    }

    pub(crate) async fn begin(&mut self, node: &Node) {
        let Some(shards) = &node.shards else { return };
        let host = shards.host();
        let change =
            if self.deletes_documents { Change::begin_without_turn(host).await } else { Change::begin(host).await };
        self.begun = Some(change);
        node.access.reload_rules();
    }

    /// Sends the change to the other shards. If it may not count on all, the reply becomes an
    /// error.
    pub(crate) async fn end(self, node: &Node, reply: &mut Frame) {
        let is_made = if self.queued.is_empty() { reply.error_code().is_none() } else { reply.is_array() };
        let Some((shards, change)) = node.shards.as_ref().zip(self.begun) else { return };
        if !is_made {
            return change.cancel(shards.host()).await;
        }

        let Err(unconfirmed) = change.finish(shards.host()).await else { return };
        let error = Frame::error(format!("ERR {unconfirmed}"));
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
