//! Handles requests once more that were checked against outdated rules: users, or slots.

use std::sync::Arc;

use kv_node_resp::{Code, Effect, Frame};
use tracing::debug;

use super::{Batch, Record, Step};
use crate::clients::transaction::Transaction;
use crate::command;
use crate::command::slots::{self, Unsettled};
use crate::command::spec::{CommandError, Request};
use crate::node::Node;
use crate::node::client::{Client, Planning};
use crate::replication::staleness::Staleness;

impl Batch<'_> {
    /// Whether a pending request uses a slot that is being handed over.
    fn has_paused_slot(&self, client: &Client) -> bool {
        self.records.until(self.records.len()).any(|(record, request)| {
            let open = record.executed.as_ref().map(|executed| (&executed.transaction, &executed.watched));
            record.is_pending() && slots::unsettled(&client.rules, request, open) == Some(Unsettled::Paused)
        })
    }

    /// Takes the newest rules, because the known ones refuse the request at `position`.
    pub(super) async fn fetch_rules(&mut self, client: &Client, position: usize) {
        // Another node can tell the client of a proxy for certain. Others get what this one knows.
        if !client.node.access.await_newest_rules().await {
            self.fence.move_at(position);
        }
        client.node.access.reload_rules();
    }

    /// Some jobs have met a hand-over. Returns whether that is over, so that they can run again.
    pub(super) async fn may_repeat_jobs(client: &Client) -> bool {
        client.node.access.fetch_rules().await;
        await_rules(&client.node, Unsettled::Paused).await && client.node.access.rules.version() != client.rules.version
    }

    /// Handles the pending requests once more if there are newer rules than they were checked
    /// against, or if a step has found that it `is_outdated`.
    pub(super) async fn handle_again(&mut self, client: &mut Client, is_outdated: bool) {
        let before = client.rules.version;
        client.node.access.reload_rules();
        loop {
            client.follow_rules();
            if !self.has_paused_slot(client) || !await_rules(&client.node, Unsettled::Paused).await {
                break;
            }
        }
        if client.rules.version == before && !is_outdated && !client.needs_auth {
            return;
        }

        debug!(client = client.id(), rules = %client.rules.version, "handling pending requests again");
        let mut is_first = true;
        for (record, request) in self.records.until_mut(self.records.len()) {
            match record.step {
                None | Some(Step::Answer(..)) => {}
                Some(Step::Read(_, staleness)) => plan_again(client, request, record, staleness, is_first),
                Some(Step::Write(_) | Step::Outdated) => plan_again(client, request, record, Staleness::None, is_first),
                Some(Step::Job(_)) if client.needs_auth => record.end_with(CommandError::NoPassword.into_frame()),
                // A job is checked where it runs, but only this node can redirect its client.
                Some(Step::Job(ref work)) => {
                    let checked = slots::check_work(&client.node, client.proxy_ports.as_deref(), &client.rules, work);
                    if let Some(refusal) =
                        checked.err().map(CommandError::into_frame).filter(|refusal| !slots::is_moving(refusal))
                    {
                        record.end_with(refusal);
                    }
                }
            }
            is_first &= !record.is_pending();
        }

        // The writes on both sides of a new refusal would otherwise be submitted together.
        self.see_refusals(client, self.records.done()..self.records.len());
    }
}

/// See [`slots::unsettled`].
pub(super) fn unsettled(client: &Client, request: Request<'_>) -> Option<Unsettled> {
    slots::unsettled(&client.rules, request, client.transaction.as_ref().map(|open| (open, &client.watched)))
}

/// Waits for rules that may settle a slot in this state. Returns whether to wait again if they do
/// not.
pub(super) async fn await_rules(node: &Node, state: Unsettled) -> bool {
    match (&node.shards, state) {
        (Some(shards), Unsettled::Paused) => shards.await_handover().await,
        (Some(shards), Unsettled::Arriving(slot)) => {
            shards.await_arrival(slot).await;
            false
        }
        (None, _) => false,
    }
}

/// Whether the client's rules may refuse a request, or a command of the transaction that it runs.
fn may_be_refused(client: &Client, request: Request<'_>, record: &Record) -> bool {
    let has_refused = |transaction: &Transaction| {
        // Behind a `SELECT`, the permissions of another database count.
        transaction.selected.is_some()
            || transaction.requests.iter().any(|queued| command::is_refused(client, command::catalog().resolve(queued)))
    };
    command::is_refused(client, request)
        || record.executed.as_ref().is_some_and(|executed| has_refused(&executed.transaction))
}

/// Handles a request once more. The connection may have gone on since, for example with another
/// transaction. The request `is_first` if no earlier one is pending.
fn plan_again(client: &Client, request: Request<'_>, record: &mut Record, staleness: Staleness, is_first: bool) {
    let mut then = Client::in_name_of(client.login.clone(), Arc::clone(&client.rules), Arc::clone(&client.node));
    then.protocol = record.reply.protocol;
    then.database = record.database;
    then.in_transaction_or_script = false;
    then.set_staleness(staleness);
    then.proxy_ports.clone_from(&client.proxy_ports);
    let planning = if client.is_behind_proxy() { Planning::ForProxy } else { Planning::Usual };

    // An earlier request may yet run under later rules, which then hold for this one too.
    if !is_first && may_be_refused(&then, request, record) {
        record.step = Some(Step::Outdated);
        return;
    }

    if let Some(executed) = record.executed.take() {
        then.transaction = Some(executed.transaction);
        then.watched = executed.watched;
    }

    record.step = None;
    if let (_, Some(_)) = record.plan(&mut then, request, planning) {
        // It was a read of this shard, and now needs all shards.
        let refusal = Code::TryAgain.because("the cluster has just been divided").with(Effect::NotRead);
        record.end_with(Frame::Refused(refusal));
    }
}
