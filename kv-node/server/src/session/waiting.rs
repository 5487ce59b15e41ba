//! Requests that wait by themselves, outside of the reads and writes of a batch.

use std::sync::Arc;

use futures::future::BoxFuture;
use kv_node_resp::Frame;

use super::order;
use crate::command;
use crate::command::spec::{CommandError, Flags, Request};
use crate::node::client::Client;
use crate::replication::errors;
use crate::users::protection::Admission;

/// Waits for a reply, if the user may still have it.
pub(super) async fn later(client: &mut Client, request: Request<'_>, answer: BoxFuture<'static, Frame>) -> Frame {
    if command::waits_for_permissions(client, request) {
        Box::pin(client.node.access.fetch_rules()).await;
        if let Err(error) = check_again(client, request) {
            return error.into_frame();
        }
    }
    if client.is_unsettled
        && is_pop(request)
        && let Err(refusal) = Box::pin(order::settle(client)).await
    {
        return refusal;
    }
    answer.await
}

/// Whether a request waits for an element of a key.
pub(crate) fn is_pop(request: Request<'_>) -> bool {
    request.command.is_some_and(|command| command.flags.contains(Flags::BLOCKING) && !command.keys.is_none())
}

/// Checks a request against the rules that the node has got since it was handled.
fn check_again(client: &mut Client, request: Request<'_>) -> Result<(), CommandError> {
    client.follow_rules();
    if client.needs_auth { Err(CommandError::NoPassword) } else { command::check_permissions(client, request) }
}

/// Remembers the versions of the keys of a request.
pub(super) async fn watch(client: &mut Client, request: Request<'_>) -> Frame {
    if let Err(error) = client.node.backend.barrier().await {
        client.watched.is_incomplete = true;
        return errors::read_error(&client.node.replication, error);
    }
    let node = Arc::clone(&client.node);
    node.access.reload_rules();
    if let Err(error) = check_again(client, request) {
        return error.into_frame();
    }
    request.args[1..].iter().for_each(|key| client.watched.add(&node.replication, client.database, key));
    for slot in request.args[1..].iter().filter(|_| node.shards.is_some()).map(|key| kv_store::unstable::slot_of(key)) {
        client.watched.epochs.entry(slot).or_insert_with(|| client.rules.epoch_of(slot));
    }
    Frame::OK
}

/// Whether protected mode lets a client of another machine in, or the node does not know it yet.
pub(super) async fn passes_protection(client: &mut Client) -> bool {
    match client.node.access.admit_for_certain().await {
        Admission::Admitted => client.admission_pending = false,
        // The request is refused, and the connection stays.
        Admission::Undecided => {}
        Admission::Refused => {
            client.node.access.log_refused(&client.connection.endpoints.client);
            return false;
        }
    }
    true
}
