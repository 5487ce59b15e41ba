//! Runs a [passenger](Passenger) on the copy of the state.

use std::sync::Arc;

use kv_node_resp::{Frame, FrameExt};

use super::draft::Draft;
use super::scope::OnDraft;
use super::unit::Unit;
use crate::command::spec::Request;
use crate::command::{self, Action};
use crate::jobs::{Item, Job, Passenger};
use crate::node::Node;
use crate::node::client::Client;
use crate::users::login::Login;
use crate::users::rules::Rules;

/// Returns the draft after a passenger, and its reply. `None` if it has to be returned. The replies
/// before it take `held_bytes`.
pub(super) fn run(
    node: &Arc<Node>,
    users: &Arc<Rules>,
    draft: Draft,
    job: &Job,
    held_bytes: usize,
) -> Option<(Draft, Frame)> {
    let login = Login::known(job.user.clone(), job.user_since);
    let mut client = Client::in_name_of(login, Arc::clone(users), Arc::clone(node));
    client.protocol = job.protocol;
    if client.needs_auth || held_bytes > Passenger::EARLIER_BYTES_MAX {
        return None;
    }

    let mut unit = Unit::begin(draft, job.work.is_transaction);
    let mut replies = Vec::with_capacity(job.work.items.len());
    let mut room_bytes = Passenger::BYTES_MAX;
    for item in &job.work.items {
        match item {
            Item::Database(space) => client.database = *space,
            Item::Request(request) => {
                let request = node.catalog.resolve(request);
                let mut stopwatch = node.slow.stopwatch();
                let reply = run_request(&mut client, &mut unit.draft, request)?;
                node.slow.log(stopwatch.lap(), request, || job.work.origin.address.with_name());
                room_bytes = room_bytes.checked_sub(reply.size_bytes())?;
                replies.push(reply);
            }
            Item::Reply(_) | Item::ParkAs(_) => return None,
        }
    }

    let reply = if job.work.is_transaction { Frame::Array(replies) } else { replies.pop()? };
    Some((unit.end().ok()?, reply))
}

fn run_request(client: &mut Client, draft: &mut Draft, request: Request<'_>) -> Option<Frame> {
    // The client's node has accepted it. That node may have older rules, or a newer release.
    let action = command::dispatch(client, request).action.ok()?;
    let is_plain = match &action {
        Action::Read(read) => read.preparation.is_none() && read.cost_in(draft.state()) <= Passenger::COST_MAX,
        Action::Write(_) | Action::Reply(_) => true,
        _ => false,
    };
    if !is_plain {
        return None;
    }

    let scope = &mut OnDraft { node: &client.node, draft, space: client.database, request };
    let reply = action.run(scope, client, request).ok()??;
    draft.excess().is_none().then_some(reply)
}
