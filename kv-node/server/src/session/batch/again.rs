//! Handles requests once more that were checked against outdated rules: users, or slots.

use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame, Protocol};
use kv_store::Space;

use super::plan::{Planned, plan, plan_transaction};
use super::{Again, Batch, PendingWork};
use crate::command::slots::{self, Unsettled};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::staleness::Staleness;
use crate::spec::{CommandError, Request};

/// A request that has to be handled once more.
pub(super) struct Outdated {
    pub(super) slot: usize,
    pub(super) again: Again,
    pub(super) staleness: Staleness,
}

impl Batch<'_> {
    /// Waits until the slots of the next request are not being handed over.
    pub(super) async fn await_slots(&mut self, client: &mut Client, request: Request<'_>) {
        while let Some(state) = unsettled(client, request) {
            self.finish(client, self.replies.len()).await;
            let may_repeat = await_rules(&client.node, state).await;
            client.follow_rules();
            if !may_repeat {
                return;
            }
        }
    }

    /// The same for the requests that are handled once more.
    async fn await_slots_of_all(&mut self, client: &mut Client, outdated: &mut [Outdated]) {
        loop {
            let waiting = self.steps.iter().filter_map(|(slot, step)| match step {
                PendingWork::Write { again, .. } | PendingWork::Read { again, .. } => Some((*slot, again)),
                PendingWork::Execute(_) => Some((*slot, &None)),
                PendingWork::Answer { .. } => None,
            });
            let is_paused = outdated.iter().map(|one| (one.slot, &one.again)).chain(waiting).any(|(slot, again)| {
                let open = again.as_ref().map(|executed| (&executed.transaction, &executed.watched));
                slots::unsettled(&client.rules, self.requests[slot].get(), open) == Some(Unsettled::Paused)
            });
            if !is_paused || !await_rules(&client.node, Unsettled::Paused).await {
                return;
            }
            client.follow_rules();
        }
    }

    /// Some jobs have met a hand-over. Returns whether that is over, so that they can run again.
    pub(super) async fn may_repeat_jobs(client: &Client) -> bool {
        client.node.access.fetch_rules().await;
        await_rules(&client.node, Unsettled::Paused).await && client.node.access.rules.version() != client.rules.version
    }

    /// Handles requests once more, because other rules were in force than those that they were
    /// checked against. So were those that wait after them.
    pub(super) async fn handle_again(&mut self, client: &mut Client, mut outdated: Vec<Outdated>) {
        let before = client.rules.version;
        client.node.access.reload_rules();
        client.follow_rules();
        self.await_slots_of_all(client, &mut outdated).await;
        if client.rules.version == before && outdated.is_empty() && !client.needs_auth {
            return;
        }
        let mut steps: Vec<(usize, Result<PendingWork, Outdated>)> =
            outdated.into_iter().map(|one| (one.slot, Err(one))).collect();
        steps.extend(self.steps.drain(..).map(|(slot, step)| match step {
            PendingWork::Execute(_) | PendingWork::Answer { .. } => (slot, Ok(step)),
            PendingWork::Write { again, .. } => (slot, Err(Outdated { slot, again, staleness: Staleness::None })),
            PendingWork::Read { again, staleness, .. } => (slot, Err(Outdated { slot, again, staleness })),
        }));
        steps.sort_by_key(|(slot, _)| *slot);
        for (slot, waiting) in steps {
            let handled = match waiting {
                Ok(PendingWork::Execute(_)) if client.needs_auth => Err(CommandError::NoPassword.into_frame()),
                // A job is checked where it runs, but only this node can redirect its client.
                Ok(PendingWork::Execute(work)) => {
                    match slots::check_work(&client.node, &client.rules, &work).map_err(CommandError::into_frame) {
                        Err(refusal) if !slots::is_moving(&refusal) => Err(refusal),
                        _ => Ok(PendingWork::Execute(work)),
                    }
                }
                Ok(step) => Ok(step),
                Err(outdated) => {
                    let next_change = self.deselected.iter().find(|(at, _)| *at >= slot);
                    let database = next_change.map_or(client.database, |(_, before)| *before);
                    once_more(client, self.requests[slot].get(), outdated, (self.replies[slot].protocol, database))
                }
            };
            match handled {
                Ok(step) => self.steps.push_back((slot, step)),
                Err(frame) => self.replies[slot].frame = frame,
            }
        }
    }
}

/// See [`slots::unsettled`].
pub(super) fn unsettled(client: &Client, request: Request<'_>) -> Option<Unsettled> {
    slots::unsettled(&client.rules, request, client.transaction.as_ref().map(|open| (open, &client.watched)))
}

/// Waits for rules that may settle a slot in this state. Returns whether to wait again if they do
/// not.
async fn await_rules(node: &Node, state: Unsettled) -> bool {
    match (&node.shards, state) {
        (Some(shards), Unsettled::Paused) => shards.await_handover().await,
        (Some(shards), Unsettled::Arriving(slot)) => {
            shards.await_arrival(slot).await;
            false
        }
        (None, _) => false,
    }
}

/// Handles a request once more. The connection may have gone on since, for example with another
/// transaction.
fn once_more(
    client: &Client,
    request: Request<'_>,
    outdated: Outdated,
    (protocol, database): (Protocol, Space),
) -> Result<PendingWork, Frame> {
    let login = client.login.clone();
    let users = Arc::clone(&client.rules);
    let mut then = Client::in_name_of(login, users, Arc::clone(&client.node));
    (then.protocol, then.database, then.in_transaction_or_script) = (protocol, database, false);
    then.set_staleness(outdated.staleness);
    if let Some(executed) = outdated.again {
        (then.transaction, then.watched) = (Some(executed.transaction), executed.watched);
    }
    let (planned, _) = plan(&mut then, request);
    match planned {
        Planned::Reply(frame) => Err(frame),
        Planned::PendingWork(step) => Ok(step),
        Planned::Transaction(executed) => plan_transaction(&then, executed),
        // It was a read of this shard, and now needs all shards.
        Planned::Session(_) => {
            Err(Frame::Refused(Code::TryAgain.because("the cluster has just been divided").with(Effect::NotRead)))
        }
    }
}
