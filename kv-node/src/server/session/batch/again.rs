//! Handles requests once more that were checked against outdated users.

use std::sync::Arc;

use kv_store::Space;

use super::plan::{Planned, plan};
use super::{Batch, Outdated, PendingWork};
use crate::node::client::Client;
use crate::node::replication::staleness::Staleness;
use crate::resp::{Frame, Protocol};
use crate::spec::{CommandError, Request};

impl Batch<'_> {
    /// Handles requests once more, because other users were in force than those that they were
    /// checked against. So were those that wait after them.
    pub(super) fn handle_again(&mut self, client: &mut Client, outdated: Vec<Outdated>) {
        let before = client.users.version;
        client.node.access.reload_users();
        client.follow_users();
        if client.users.version == before && outdated.is_empty() && !client.needs_auth {
            return;
        }
        let mut steps: Vec<(usize, Result<PendingWork<'_>, Outdated>)> =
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
                // A job is checked where it runs.
                Ok(step) => Ok(step),
                Err(outdated) => {
                    let next_change = self.deselected.iter().find(|(at, _)| *at >= slot);
                    let database = next_change.map_or(client.database, |(_, before)| *before);
                    once_more(client, self.requests[slot], outdated, (self.replies[slot].protocol, database))
                }
            };
            match handled {
                Ok(step) => self.steps.push_back((slot, step)),
                Err(frame) => self.replies[slot].frame = frame,
            }
        }
    }
}

/// Handles a request once more. The connection may have gone on since, for example with another
/// transaction.
fn once_more<'a>(
    client: &Client,
    request: Request<'a>,
    outdated: Outdated,
    (protocol, database): (Protocol, Space),
) -> Result<PendingWork<'a>, Frame> {
    let (login, users) = (client.login.clone(), Arc::clone(&client.users));
    let mut then = Client::in_name_of(login, users, Arc::clone(&client.node));
    (then.protocol, then.database, then.in_transaction_or_script) = (protocol, database, false);
    then.set_staleness(outdated.staleness);
    if let Some(executed) = outdated.again {
        (then.transaction, then.watched) = (Some(executed.transaction), executed.watched);
    }
    match plan(&mut then, request) {
        Planned::Reply(frame) => Err(frame),
        Planned::PendingWork(step) => Ok(step),
        Planned::Session(_) => unreachable!("it was a write or a read"),
    }
}
