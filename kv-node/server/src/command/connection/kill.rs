//! `CLIENT KILL`: which nodes a filter reaches, and the reply.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::OptionFuture;
use kv_node_resp::Frame;

use super::client::{can_see, sees_other_nodes};
use crate::clients::filter::Filter;
use crate::command::Action;
use crate::command::action::SessionAction;
use crate::command::spec::CommandError;
use crate::node::client::Client;
use crate::users::kill::KillReport;

const IN_TRANSACTION: &str = "a transaction cannot reach the other nodes: send CLIENT KILL USER by itself";
const NO_MEMBERS: &str = "this node is still starting, and does not know the other nodes: use another one";

pub(super) fn kill(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = &request[2..];
    let filter = Filter::of_kill(options, &client.rules)?;
    let node = Arc::clone(&client.node);
    let caller = client.id();

    // The caller still gets the reply.
    let matches_caller = filter.matches(&client.connection);
    let kills_caller = matches_caller && !filter.spares_caller;
    // Access that is revoked has to end everywhere.
    let is_for_all = filter.names_user && !client.connection.is_sentinel();
    if is_for_all {
        node.access.barred.note_filter(options);
    }
    let killed = node.access.kill_here(&filter, |one| one.id != caller && can_see(client, one));
    let mut own = KillReport { killed_count: killed.count + u64::from(kills_caller), failures: Vec::new() };

    if is_for_all && node.backend.status().cluster.is_none() {
        own.failures.push(NO_MEMBERS.to_owned());
    }

    // Only one client is meant by an address.
    let seeks_address = filter.names_address && !is_for_all;
    let has_found = matches_caller || killed.count > 0;
    let others = if is_for_all {
        node.access.other_members()
    } else if sees_other_nodes(client) && !(seeks_address && has_found) {
        node.access.members_named_by(&filter)
    } else {
        Vec::new()
    };
    let shards = node.shards.clone().filter(|_| is_for_all);
    let is_local = others.is_empty() && shards.is_none();

    let is_old_form = options.len() == 1;
    if client.in_transaction_or_script || is_local && killed.attachments.is_empty() {
        if !is_local {
            own.failures.push(IN_TRANSACTION.to_owned());
        }
        let reply = reply_to_kill(is_old_form, own)?;
        return Ok(if kills_caller { Action::Session(SessionAction::Close(reply)) } else { Action::Reply(reply) });
    }

    let options = options.to_vec();
    Action::wait(async move {
        let ((), of_nodes, of_shards) = tokio::join!(
            node.access.bar_everywhere(&killed.attachments),
            node.access.kill_on_nodes(&others, &options),
            OptionFuture::from(shards.as_ref().map(|shards| shards.kill_on_other_shards(&options))),
        );
        if kills_caller {
            node.connections.end(caller);
        }

        let mut report = KillReport::sum([own, of_nodes].into_iter().chain(of_shards));
        if seeks_address && report.killed_count > 0 {
            report.failures.clear();
        }
        reply_to_kill(is_old_form, report)
    })
}

fn reply_to_kill(is_old_form: bool, KillReport { killed_count, failures }: KillReport) -> Result<Frame, CommandError> {
    if !failures.is_empty() {
        return Err(CommandError::other(format!(
            "ERR {}. Clients killed elsewhere: {killed_count}",
            failures.join("; ")
        )));
    }
    match (is_old_form, killed_count) {
        (true, 0) => Err(CommandError::other("ERR No such client")),
        (true, _) => Ok(Frame::OK),
        (false, count) => Ok(Frame::count(count)),
    }
}
