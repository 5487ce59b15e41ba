//! The cases of `docs/proxy.md` in which the proxy may close a client.
//!
//! The reason of a closing only selects the case. Whether that holds is decided by what the client
//! has sent, and by what has happened to the nodes.

use std::time::Duration;

use kv_node_proxy::{Cause, Closing};
use kv_server::unstable::clients::uncertainty::Uncertainty;

use crate::history::{History, Operation};
use crate::layout::nodes_of;
use crate::requests::{Command, Key, Outcome};
use crate::scene::{Route, Scene};
use crate::shards::refusals::Refusal;

/// When a node was last unable to help a client that resumes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lapses {
    /// It was down or has installed a checkpoint, and so lacks the earlier replies and messages.
    pub(crate) forgot_at: Duration,
    /// The leader had no connection to it.
    pub(crate) unreachable_at: Duration,
}

/// A client whose connection to the proxy has ended.
pub(crate) struct ClosedClient {
    pub(crate) route: Route,
    /// Its place in the history.
    pub(crate) connection: usize,
    pub(crate) has_request_under_way: bool,
    /// `None` if the proxy takes it for an ordinary end.
    pub(crate) closing: Option<Closing>,
}

/// The name of the case. An error if the manual promises that this client stays connected.
pub(crate) fn case_of(scene: &Scene, client: &ClosedClient) -> Result<&'static str, String> {
    let history = scene.history.lock();
    let shard = if let Route::ShardPort(shard) = client.route { shard } else { 0 };
    let lapses = scene.lapses.lock()[nodes_of(shard)].to_vec();
    let operations = &history.connections[client.connection].operations[..];
    let unanswered = operations.iter().position(|operation| operation.outcome == Outcome::Unknown);
    let (answered, unanswered) = operations.split_at(unanswered.unwrap_or(operations.len()));
    let since = last_in_step(answered, unanswered.first());
    let is = |uncertainty: Uncertainty| {
        client.closing == Some(Closing { cause: Cause::Refused, reason: uncertainty.reason().to_owned() })
    };

    if is(Uncertainty::OutcomesMissing) && client.has_request_under_way {
        if has_no_reachable_node_kept(&lapses, since) {
            return Ok("closed_for_replies");
        } else if scene.keeps_few_outcomes {
            return Ok("closed_for_room");
        }
    }
    if is(Uncertainty::MessagesMissing)
        && let Some(subscribe) = open_subscription(answered)
        && has_no_reachable_node_kept(&lapses, last_in_step(answered, Some(subscribe)))
    {
        return Ok("closed_for_messages");
    }
    if (is(Uncertainty::AcceptedNow) || is(Uncertainty::RefusedNow))
        && unanswered.iter().flat_map(Operation::steps).any(|(command, _)| command.key() == Some(Key::Guarded))
        && may_have_changed_permissions(&history, since)
    {
        return Ok("closed_for_permissions");
    }
    if is(Uncertainty::AcceptedNow)
        && let Some(next) = unanswered.first()
        && answered.iter().any(|it| it.sent_at == next.sent_at && Refusal::of(it, client.route) == Some(Refusal::Stuck))
    {
        return Ok("closed_for_stuck_move");
    }

    let name = &history.connections[client.connection].name;
    Err(format!("{name}, in step at {since:?}: {:?}\n{lapses:?}", client.closing))
}

/// The last time at which a client was certainly in step with the log, before the pipeline of
/// `next`. A resume needs nothing that was committed before it.
fn last_in_step(answered: &[Operation], next: Option<&Operation>) -> Duration {
    let has_had_quorum = |operation: &&Operation| {
        matches!(operation.outcome, Outcome::Replies(_)) && !operation.request.commands[0].needs_no_quorum()
    };
    let times = answered.iter().filter(has_had_quorum).map(|operation| operation.sent_at);
    times.rev().find(|at| next.is_none_or(|next| *at < next.sent_at)).unwrap_or_default()
}

/// That takes several faults at once: the leader and another node have forgotten, and the third one
/// has too, or cannot be asked.
fn has_no_reachable_node_kept(lapses: &[Lapses], since: Duration) -> bool {
    lapses.iter().filter(|node| node.forgot_at >= since).count() >= 2
        && lapses.iter().all(|node| node.forgot_at.max(node.unreachable_at) >= since)
}

fn open_subscription(answered: &[Operation]) -> Option<&Operation> {
    let last = answered
        .iter()
        .rfind(|operation| matches!(operation.request.commands[0], Command::Subscribe(_) | Command::Unsubscribe(_)));
    last.filter(|operation| matches!(operation.request.commands[0], Command::Subscribe(_)))
}

fn may_have_changed_permissions(history: &History, since: Duration) -> bool {
    let mut operations = history.connections.iter().flat_map(|connection| &connection.operations);
    operations
        .any(|operation| matches!(operation.request.commands[0], Command::SetDenied(_)) && operation.done_by >= since)
}
