//! What must happen before a request is handled. Most requests need nothing.
//!
//! A prerequisite waits, and the rules may change meanwhile. So each is met in the same three
//! steps: the requests before it finish, it waits, and the client follows the newest rules. All
//! pending requests were therefore checked for the same user, against the same rules.

use std::mem;

use super::jobs::await_passengers;
use super::{Batch, again};
use crate::command;
use crate::command::common::CommonChange;
use crate::command::slots::{self, Unsettled};
use crate::command::spec::{Handling, Request};
use crate::node::client::Client;
use crate::planted::{Mistake, rule};

pub(super) enum Prerequisite {
    /// Only that the requests before it have their replies.
    EarlierReplies,
    CheckIn(Awaited),
    /// The connection has the messages from before the request.
    Messages,
    /// The node has the newest rules. Another node may have allowed what the known ones refuse.
    NewestRules,
    /// The hand-over of a slot has gone on.
    Slot(Unsettled),
    /// The node has the changes of the other shards, so that the request comes after them.
    CommonChange(Box<CommonChange>),
}

/// What a node that has just started must have done. Each includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    Nothing,
    /// It has checked in with the other shards.
    CheckIn,
    CheckInAndLeader,
}

/// Whether the next request needs none of the prerequisites of [`Batch::prepare`].
pub(super) fn is_ready(client: &Client, request: Request<'_>) -> bool {
    let node = &client.node;
    let waiting = Handling::CHANGES_USER | Handling::AWAITS_MESSAGES | Handling::AWAITS_EARLIER;
    node.pause.paused().is_none()
        && node.access.rules.version() == client.rules.version
        && !request.command.is_some_and(|command| command.handling.intersects(waiting))
        && !command::is_refused(client, request)
        && again::unsettled(client, request).is_none()
}

impl Batch<'_> {
    /// Meets the prerequisites of the next request, which is not [ready](is_ready).
    pub(super) async fn prepare(&mut self, client: &mut Client, request: Request<'_>) {
        let awaits_earlier =
            request.has_handling(Handling::CHANGES_USER) || request.has_handling(Handling::AWAITS_EARLIER);
        // Without pending requests, the client can take newer rules at no cost.
        if awaits_earlier || self.records.skip_done() == self.records.len() {
            self.meet(client, request, Prerequisite::EarlierReplies).await;
        }
        if request.has_handling(Handling::AWAITS_MESSAGES) && !client.needs_auth {
            self.meet(client, request, Prerequisite::Messages).await;
        }
        if command::is_refused(client, request) {
            self.meet(client, request, Prerequisite::NewestRules).await;
        }
        let skips_slots = self.replay.as_ref().is_some_and(|replay| replay.skips_slots(self.records.len(), request));
        while !skips_slots
            && let Some(state) = again::unsettled(client, request)
            && self.meet(client, request, Prerequisite::Slot(state)).await
        {}
    }

    /// Waits until the node has checked in, if the next request depends on that. The requests of
    /// one batch wait together.
    pub(super) async fn await_check_in(&mut self, client: &mut Client, request: Request<'_>) {
        let needs_leader = request.command.is_some_and(|command| slots::needs_check_in(client, command));
        let may_pass = command::is_for_anyone(request) && !command::is_login(request);
        let needed = if needs_leader { Awaited::CheckInAndLeader } else { Awaited::CheckIn };
        if !may_pass && self.awaited < needed {
            self.meet(client, request, Prerequisite::CheckIn(needed)).await;
        }
    }

    /// Returns false if it is useless to wait for this prerequisite again.
    pub(super) async fn meet(&mut self, client: &mut Client, request: Request<'_>, prerequisite: Prerequisite) -> bool {
        self.finish(client).await;

        let mut may_repeat = true;
        match prerequisite {
            Prerequisite::EarlierReplies => {}
            Prerequisite::CheckIn(needed) => {
                self.awaited = needed;
                if let Some(shards) = client.node.shards.clone() {
                    shards.await_check_in(needed == Awaited::CheckInAndLeader).await;
                    client.awaits_check_in = !shards.has_checked_in();
                }
            }
            Prerequisite::Messages => self.await_messages(client, request).await,
            Prerequisite::NewestRules => self.fetch_rules(client, self.records.len()).await,
            Prerequisite::Slot(state) => may_repeat = again::await_rules(&client.node, state).await,
            Prerequisite::CommonChange(mut change) => {
                change.begin(&client.node).await;
                self.common_change = Some(change);
            }
        }

        client.follow_rules();
        may_repeat
    }

    async fn await_messages(&mut self, client: &mut Client, request: Request<'_>) {
        // The messages of this batch come before the request. Those of an earlier batch are not
        // awaited, because a new subscription would miss other messages meanwhile.
        let has_own_messages = !(self.written.has_changed_keys && client.has_remote_passengers);
        if !rule(Mistake::UnsubscribedBeforeOwnWrites, has_own_messages) {
            Box::pin(await_passengers(client)).await;
        }
        if command::ends_subscriptions(client, request) && !mem::replace(&mut self.written.are_messages_delivered, true)
        {
            self.await_last_messages(client).await;
        }
        client.node.pubsub.catch_up_with_messages();
    }

    /// Delivers what was published before the next request, which ends subscriptions. A
    /// `SUBSCRIBE` behind it would miss messages meanwhile, so this gives way to further requests.
    async fn await_last_messages(&mut self, client: &Client) {
        if self.records.unadmitted().iter().all(|request| command::ends_subscriptions(client, request.get())) {
            tokio::select! {
                biased;
                () = client.connection.more_input() => {}
                () = client.node.pubsub.catch_up_with_cluster() => {}
            }
        }
    }
}
