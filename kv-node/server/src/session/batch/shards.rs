//! What a batch does for other shards: it waits until its node has checked in with them, and has
//! them take part in a change of users, functions or settings.

use super::Batch;
use crate::command::common::CommonChange;
use crate::command::{self, slots};
use crate::node::client::Client;
use crate::spec::Request;

impl Batch<'_> {
    /// Waits until the node has checked in, if the next request depends on that. The requests of
    /// one batch wait together.
    pub(super) async fn await_check_in(&mut self, client: &mut Client, request: Request<'_>) {
        let Some(shards) = client.node.shards.clone() else { return };
        let needs_leader = request.command.is_some_and(|command| slots::needs_check_in(client, command));
        let may_pass = command::is_for_anyone(request) && !command::is_login(request);
        if may_pass || self.check_in_wait >= Some(needs_leader) {
            return;
        }
        self.check_in_wait = Some(needs_leader);
        self.finish(client, self.replies.len()).await;
        shards.await_check_in(needs_leader).await;
        client.awaits_check_in = !shards.has_checked_in();
        client.follow_rules();
    }

    /// Takes the changes of the other shards, so that the next request comes after them.
    pub(super) async fn begin_common_change(&mut self, client: &mut Client, mut change: CommonChange) {
        self.finish(client, self.replies.len()).await;
        change.begin(&client.node).await;
        client.follow_rules();
        self.common_change = Some(Box::new(change));
    }

    /// If the request at `slot` was such a change, its reply waits until all shards have it.
    pub(super) async fn end_common_change(&mut self, client: &mut Client, slot: usize) {
        let Some(change) = self.common_change.take() else { return };
        self.finish(client, slot + 1).await;
        change.end(&client.node, &mut self.replies[slot].frame).await;
    }
}
