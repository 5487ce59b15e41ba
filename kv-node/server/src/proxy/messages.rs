//! Lets the subscribers behind a proxy go on at another node, without a gap or a repeat.
//!
//! All nodes see the same messages in the same entries. So a subscriber's *position* is an index:
//! it has got the messages up to that entry, and no later one. The next node delivers the rest from
//! the newest messages, which every node keeps. If it lacks some, it
//! [recalls](crate::proxy::recall) them:
//!
//! ```text
//! call      := 30  position:u64  until:u64  (is pattern:u8  bytes(name))...
//! its body  := (index:u64  is sharded:u8  bytes(channel)  bytes(text))...
//! ```

use std::collections::HashSet;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use kv_node_proxy::frame::{Fields, Malformed, put_bytes};
use kv_node_util::glob;
use kv_repl::unstable::ReplicatedStoreExt;
use kv_store::Index;
use kv_store::journal::Message;

use crate::clients::connections::Connection;
use crate::clients::shard_positions::ShardPositions;
use crate::node::calls;
use crate::proxy::recall::RecallError;
use crate::pubsub::PubSub;
use crate::pubsub::subscription_start::Start;
use crate::pubsub::subscriptions::{Kind, Published, Subscriber, Subscribers, Subscriptions};
use crate::replication::backend::KEPT_MESSAGES_BYTES_MAX;

/// The channels that concern a subscriber.
#[derive(Default)]
pub(crate) struct Interest<'a> {
    channels: HashSet<&'a [u8]>,
    patterns: Vec<&'a [u8]>,
}

impl<'a> Interest<'a> {
    /// Takes the name of each subscription, and whether that is a pattern.
    pub(crate) fn of(subscriptions: impl IntoIterator<Item = (bool, &'a [u8])>) -> Interest<'a> {
        let mut interest = Interest::default();
        for (is_pattern, name) in subscriptions {
            if is_pattern {
                interest.patterns.push(name);
            } else {
                interest.channels.insert(name);
            }
        }
        interest
    }

    pub(crate) fn includes(&self, channel: &[u8]) -> bool {
        self.channels.contains(channel) || self.patterns.iter().any(|pattern| glob::matches(pattern, channel))
    }

    /// A quick first check, for which apply waits.
    fn may_include(&self, message: &Message) -> bool {
        match message {
            Message::Published { channel, .. } => !self.patterns.is_empty() || self.channels.contains(&channel[..]),
            _ => true,
        }
    }
}

/// The messages after a subscriber's position that another member has sent.
struct Recalled {
    /// The last entry that they cover.
    until: Index,
    messages: Vec<(Index, Message)>,
}

impl PubSub {
    /// Calls `take`, which may take letters from the mailbox. Returns the position of the
    /// connection once it has those, unless letters are left. If its subscriptions `span_shards`,
    /// it also has positions in [other shards](crate::pubsub::other_shards).
    pub(crate) fn positions_after(
        &self,
        connection: &Connection,
        span_shards: bool,
        take: impl FnOnce(),
    ) -> Option<(Index, ShardPositions)> {
        // No entry is delivered in part meanwhile.
        let registry = self.listeners.lock();
        take();
        if connection.mailbox.has_undelivered() {
            return None;
        }

        let shard_positions = match &connection.attachment {
            Some(attachment) if span_shards => registry.other_shards.positions(&attachment.intake()),
            _ => ShardPositions::new(),
        };
        Some((self.listeners.delivered_until(), shard_positions))
    }

    /// Gives a connection its subscriptions, and the messages since its position.
    pub(crate) async fn resume_subscriptions(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        all: &[(Kind, Bytes)],
        position: Index,
    ) -> Result<Subscriptions, RecallError> {
        let nothing = Recalled { until: position, messages: Vec::new() };
        if let Some(subscriptions) = self.subscribe_at(connection, all, position, &nothing) {
            return Ok(subscriptions);
        }

        let recalled = self.recall_messages(all, position).await?;
        self.subscribe_at(connection, all, position, &recalled).ok_or(RecallError::Unanswered)
    }

    /// Returns `None`, and does nothing, if this node lacks a message after the recalled ones.
    fn subscribe_at(
        self: &Arc<Self>,
        connection: &Arc<Connection>,
        all: &[(Kind, Bytes)],
        position: Index,
        recalled: &Recalled,
    ) -> Option<Subscriptions> {
        self.catch_up_with_messages();
        let subscriber = |after| Subscriber { connection: Arc::clone(connection), start: Arc::new(Start::at(after)) };
        let interest = Interest::of(all.iter().map(|(kind, name)| (*kind == Kind::Pattern, &name[..])));
        let mut subscriptions = Subscriptions::default();

        let turn = self.listeners.take_turn();
        let store = self.replication.store()?;
        let (own, applied) = store.messages_after(recalled.until, |message| interest.may_include(message))?;

        let alone = Subscribers::of_one(&subscriber(position), all);
        for (index, message) in recalled.messages.iter().chain(&own) {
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

    /// Gets the messages from a position to the last entry that this node has applied.
    async fn recall_messages(&self, all: &[(Kind, Bytes)], position: Index) -> Result<Recalled, RecallError> {
        let until = self.replication.backend.replica().ok_or(RecallError::Missing)?.summary().applied;
        let mut call = vec![calls::KEPT_MESSAGES];
        call.put_u64_le(position.get());
        call.put_u64_le(until.get());
        for (kind, name) in all {
            call.put_u8((*kind == Kind::Pattern).into());
            put_bytes(&mut call, name);
        }

        let body = self.replication.recall(call.into()).await?;
        let messages = Fields(&body).all(decode_message).map_err(|_| RecallError::Missing)?;
        Ok(Recalled { until, messages })
    }

    pub(crate) async fn answer_about_messages(&self, call: &[u8]) -> Bytes {
        let write_body = |body: &mut Vec<u8>| {
            let (position, until, interest) = decode_call(Fields(call)).ok()?;
            let store = self.replication.store()?;
            let (messages, _) = store.messages_after(position, |message| interest.may_include(message))?;

            for (index, message) in messages.iter().take_while(|(index, _)| *index <= until) {
                Published::for_each_of(*index, message, |published| {
                    if body.len() <= KEPT_MESSAGES_BYTES_MAX && interest.includes(published.channel) {
                        encode_message(published, body);
                    }
                });
                // The notifications about many fields can be far larger than their message.
                if body.len() > KEPT_MESSAGES_BYTES_MAX {
                    return None;
                }
            }
            Some(())
        };
        self.replication.answer_recall(write_body).await
    }
}

fn decode_call(mut fields: Fields<'_>) -> Result<(Index, Index, Interest<'_>), Malformed> {
    let position = Index::new(fields.number()?);
    let until = Index::new(fields.number()?);
    let subscriptions = fields.all(|fields| Ok((fields.flag()?, fields.bytes()?)))?;
    Ok((position, until, Interest::of(subscriptions)))
}

fn encode_message(published: &Published<'_>, out: &mut Vec<u8>) {
    out.put_u64_le(published.index.get());
    out.put_u8((published.kind == Kind::ShardChannel).into());
    put_bytes(out, published.channel);
    put_bytes(out, published.text);
}

/// Copies the message, because a slice would keep the whole answer in a mailbox.
fn decode_message(fields: &mut Fields<'_>) -> Result<(Index, Message), Malformed> {
    let index = Index::new(fields.number()?);
    let is_sharded = fields.flag()?;
    let channel = Bytes::copy_from_slice(fields.bytes()?);
    let text = Bytes::copy_from_slice(fields.bytes()?);
    Ok((index, Message::Published { channel, text, is_sharded }))
}
