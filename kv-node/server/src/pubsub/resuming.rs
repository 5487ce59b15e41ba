//! Lets the subscribers behind a proxy go on at another node, without a gap or a repeat.
//!
//! All nodes see the same messages in the same entries. So a subscriber's *position* is an index:
//! it has got the messages up to that entry, and no later one. The next node delivers the rest from
//! the newest messages, which every node keeps.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_store::{Index, Message};

use super::PubSub;
use super::subscription_start::Start;
use super::subscriptions::{Kind, Subscriber, Subscribers, Subscriptions};
use crate::clients::connections::Connection;

impl PubSub {
    /// Calls `take`, which may take letters from the mailbox. Returns the position of the
    /// connection once it has those, unless letters are left.
    pub(crate) fn position_after(&self, connection: &Connection, take: impl FnOnce()) -> Option<Index> {
        // No entry is delivered in part meanwhile.
        let _registry = self.listeners.lock();
        take();
        (!connection.mailbox.has_undelivered()).then(|| self.listeners.delivered_until())
    }

    /// Gives a connection its subscriptions, and the messages since its position. `None` if this
    /// node does not have all of them.
    pub(crate) fn resume_subscriptions(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        all: &[(Kind, Bytes)],
        position: Index,
    ) -> Option<Subscriptions> {
        self.catch_up_with_messages();
        let subscriber = |after| Subscriber { connection: Arc::clone(connection), start: Arc::new(Start::at(after)) };
        let mut subscriptions = Subscriptions::default();

        let turn = self.listeners.take_turn();
        let has_patterns = all.iter().any(|(kind, _)| *kind == Kind::Pattern);
        let names: HashSet<&Bytes> = all.iter().map(|(_, name)| name).collect();
        let may_concern = |message: &Message| match message {
            Message::Published { channel, .. } => has_patterns || names.contains(channel),
            _ => true,
        };
        let (missed, applied) = self.replication.store()?.messages_after(position, may_concern)?;

        let alone = Subscribers::of_one(&subscriber(position), all);
        for (index, message) in &missed {
            alone.deliver_logged(self, *index, message, None);
        }
        let live = subscriber(applied.max(position));
        for (kind, name) in all {
            subscriptions.add(self, &live, *kind, name);
        }
        drop(turn);

        // So that its next position is not before the messages that its mailbox has now.
        self.dispatch_until(applied);
        Some(subscriptions)
    }
}
