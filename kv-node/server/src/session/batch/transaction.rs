//! What a batch does for `EXEC`. Some commands change the connection while `EXEC` handles them, and
//! that counts only if the transaction is executed.

use std::mem;

use kv_store::Space;

use super::Batch;
use super::plan::plan_transaction;
use crate::command::{self, Executed, Subscribed};
use crate::node::client::Client;
use crate::spec::Handling;

impl Batch<'_> {
    /// Adds the transaction of the `EXEC` at `slot`. Returns the subscriptions that it has changed.
    pub(super) fn add_transaction(
        &mut self,
        client: &mut Client,
        slot: usize,
        mut executed: Box<Executed>,
    ) -> Vec<Subscribed> {
        let commands = mem::take(&mut executed.commands);
        let subscribed_before = mem::take(&mut executed.effects.subscribed_before);
        if !commands.is_empty() {
            self.transactions.push((slot, commands));
        }
        match plan_transaction(client, executed) {
            Ok(step) => self.steps.push_back((slot, step)),
            Err(frame) => self.reply_at_once(client, slot, frame),
        }
        subscribed_before
    }

    /// Runs the transaction at `slot`, and restores the subscriptions unless it is executed.
    pub(super) async fn settle_subscriptions(&mut self, client: &mut Client, slot: usize, before: Vec<Subscribed>) {
        self.finish(client, slot + 1).await;
        if !self.replies[slot].frame.is_array() {
            command::restore_subscriptions(client, before);
        }
    }

    /// The request at `slot` has selected another database. Within a transaction, that counts only
    /// if the transaction is executed. Returns `false` if that is unknown.
    pub(super) async fn deselect(&mut self, client: &mut Client, slot: usize, before: Space) -> bool {
        self.deselected.push((slot, before));
        if self.requests[slot].get().has_handling(Handling::RUNS_QUEUED) {
            self.finish(client, slot + 1).await;
            if !self.replies[slot].frame.is_array() {
                client.database = before;
            }
        }
        !self.replies[slot].frame.is_unknown()
    }
}
