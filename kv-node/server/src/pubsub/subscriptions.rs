//! Channels and patterns: those of one connection, and who on this node has subscribed to each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::journal::Message;
use kv_store::unstable::slot_of;
use kv_store::{Index, Term};

use super::{PubSub, notifications};
use crate::clients::connections::Connection;
use crate::clients::mailbox::Letter;
use crate::clients::presence::Present;
use crate::clients::shard_positions::ShardPosition;
use crate::pubsub::subscription_start::{Start, Verdict};

/// The channel on which a Sentinel announces a new leader.
pub(crate) const SWITCH_CHANNEL: &str = "+switch-master";

/// The first byte of the topics of subscribers behind a proxy. The term of their attachment
/// follows, and then the usual topic. Only those of the present term count: the others have resumed
/// on the new leader, although the old one may not have reported that.
const PROXIED: u8 = 0xff;

/// The kind of a subscription. It is also the first byte of its
/// [topic](crate::clients::presence).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    ShardChannel,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::ShardChannel];

    pub(crate) fn topic(self, name: &[u8]) -> Bytes {
        [&[self as u8], name].concat().into()
    }
}

/// What a connection has subscribed to.
#[derive(Default)]
pub(crate) struct Subscriptions {
    by_kind: [BTreeMap<Bytes, Subscription>; 3],
    /// The length of all names.
    pub(crate) bytes: usize,
    /// The version of the users that have permitted all of them.
    pub(crate) permitted_by: Index,
    /// For the client of a proxy: the topics that were added (`true`) or removed since the last
    /// look.
    pub(crate) changes: Option<Vec<(Bytes, bool)>>,
    /// For the client of a proxy: the topics of the shard channels whose slots have left, while it
    /// may not know that yet.
    lost: BTreeSet<Bytes>,
}

/// Ends when it is dropped.
struct Subscription {
    pubsub: Arc<PubSub>,
    topic: Bytes,
    connection: u64,
    source: Source,
    /// For a shard channel: the epoch of its slot at first.
    epoch: u64,
    _present: Option<Present>,
}

/// Where the messages of a subscription come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Log,
    /// This node, as a Sentinel. No client can publish them, and they need no quorum.
    Sentinel,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.pubsub.listeners.lock().subscribers(self.source).0.remove(&(self.topic.clone(), self.connection));
    }
}

impl Subscriptions {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_kind.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_kind.iter().map(BTreeMap::len).sum()
    }

    pub(crate) fn names(&self, kind: Kind) -> impl ExactSizeIterator<Item = &Bytes> {
        self.by_kind[kind as usize].keys()
    }

    pub(crate) fn has(&self, kind: Kind, name: &[u8]) -> bool {
        self.by_kind[kind as usize].contains_key(name)
    }

    /// The shard channels, each with the epoch that its slot had at the subscription.
    pub(crate) fn shard_channels(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        self.by_kind[Kind::ShardChannel as usize].iter().map(|(name, subscription)| (name, subscription.epoch))
    }

    /// That epoch, if this is the topic of one of its shard channels.
    pub(crate) fn epoch_of(&self, topic: &[u8]) -> Option<u64> {
        let name = topic.strip_prefix(&[Kind::ShardChannel as u8])?;
        self.by_kind[Kind::ShardChannel as usize].get(name).map(|subscription| subscription.epoch)
    }

    /// A shard channel was subscribed to at an earlier leader, when its slot had this epoch.
    pub(crate) fn set_epoch(&mut self, name: &[u8], epoch: u64) {
        if let Some(subscription) = self.by_kind[Kind::ShardChannel as usize].get_mut(name) {
            subscription.epoch = epoch;
        }
    }

    /// Whether it has any that a `PUBLISH` on another shard reaches.
    pub(crate) fn span_shards(&self) -> bool {
        self.len() > self.names(Kind::ShardChannel).len()
    }

    /// Whether any of them gets messages of the log.
    pub(crate) fn follow_log(&self) -> bool {
        self.by_kind.iter().flat_map(BTreeMap::values).any(|subscription| subscription.source == Source::Log)
    }

    pub(crate) fn add(&mut self, pubsub: &Arc<PubSub>, subscriber: &Subscriber, kind: Kind, name: &[u8]) {
        let topic = kind.topic(name);
        let connection = &subscriber.connection;
        let is_announced = connection.is_sentinel() || kind == Kind::Channel && name == SWITCH_CHANNEL.as_bytes();
        let source = if is_announced { Source::Sentinel } else { Source::Log };
        self.by_kind[kind as usize].entry(topic.slice(1..)).or_insert_with(|| {
            self.bytes += name.len();
            self.lost.remove(&topic);
            if let Some(changes) = &mut self.changes {
                changes.push((topic.clone(), true));
            }
            pubsub.listeners.lock().subscribers(source).0.insert((topic.clone(), connection.id), subscriber.clone());
            let counted = connection.attachment.as_ref().map_or(topic.clone(), |own| proxied(own.term, &topic).into());
            let _present = (!connection.is_sentinel()).then(|| pubsub.presence.add(counted));
            let epoch =
                if kind == Kind::ShardChannel { pubsub.access.rules.current().epoch_of(slot_of(name)) } else { 0 };
            Subscription { pubsub: Arc::clone(pubsub), topic, connection: connection.id, source, epoch, _present }
        });
    }

    pub(crate) fn remove(&mut self, kind: Kind, name: &[u8]) {
        let Some(removed) = self.by_kind[kind as usize].remove(name) else { return };
        self.bytes -= name.len();
        if let Some(changes) = &mut self.changes {
            changes.push((removed.topic.clone(), false));
        }
    }

    /// Ends the subscription to a shard channel whose slot has left.
    pub(crate) fn lose(&mut self, name: &[u8]) {
        let Some(removed) = self.by_kind[Kind::ShardChannel as usize].remove(name) else { return };
        self.bytes -= name.len();
        if self.changes.is_some() {
            self.lost.insert(removed.topic.clone());
        }
    }

    pub(crate) fn has_lost_channels(&self) -> bool {
        !self.lost.is_empty()
    }

    pub(crate) fn take_lost_topics(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.lost)
    }
}

#[derive(Clone)]
pub(crate) struct Subscriber {
    pub(crate) connection: Arc<Connection>,
    pub(crate) start: Arc<Start>,
}

/// The subscribers on this node, by topic and id.
#[derive(Default)]
pub(crate) struct Subscribers(BTreeMap<(Bytes, u64), Subscriber>);

/// A message for subscribers.
pub(crate) struct Published<'a> {
    pub(crate) index: Index,
    /// For the message of another shard: that shard, and the entry in its log.
    pub(super) origin: Option<(u64, &'a ShardPosition)>,
    pub(crate) kind: Kind,
    pub(crate) channel: &'a Bytes,
    pub(crate) text: &'a Bytes,
}

impl Published<'_> {
    /// Visits what subscribers get for a message of this entry.
    pub(crate) fn for_each_of(index: Index, message: &Message, mut visit: impl FnMut(&Published<'_>)) {
        let mut publish =
            |kind, channel: &Bytes, text: &Bytes| visit(&Published { index, origin: None, kind, channel, text });
        match message {
            Message::Published { channel, text, is_sharded } => {
                publish(if *is_sharded { Kind::ShardChannel } else { Kind::Channel }, channel, text);
            }
            Message::Notice { space, key, name, setting } => {
                for (channel, text) in notifications::messages(setting, *space, key, name) {
                    publish(Kind::Channel, &channel, &text);
                }
            }
            Message::FieldNotice { space, key, name, fields, setting, .. } => {
                notifications::for_each_field_message(setting, *space, key, name, fields, |channel, text| {
                    publish(Kind::Channel, &channel, &text);
                });
            }
            _ => {}
        }
    }
}

impl Subscribers {
    /// Only this subscriber, with these subscriptions.
    pub(crate) fn of_one(subscriber: &Subscriber, all: &[(Kind, Bytes)]) -> Subscribers {
        let each = |(kind, name): &(Kind, Bytes)| ((kind.topic(name), subscriber.connection.id), subscriber.clone());
        Subscribers(all.iter().map(each).collect())
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = &Arc<Connection>> {
        self.0.values().map(|subscriber| &subscriber.connection)
    }

    /// The name and the connection of each subscription of a kind.
    pub(super) fn subscriptions_of(&self, kind: Kind) -> impl Iterator<Item = (&[u8], &Arc<Connection>)> {
        let all = self.0.iter().filter(move |((topic, _), _)| topic[0] == kind as u8);
        all.map(|((topic, _), subscriber)| (&topic[1..], &subscriber.connection))
    }

    /// The connections that have subscribed to a channel by its name.
    pub(super) fn of_channel(&self, name: &str) -> impl Iterator<Item = &Arc<Connection>> {
        self.of(&Kind::Channel.topic(name.as_bytes())).map(|subscriber| &subscriber.connection)
    }

    fn of(&self, topic: &Bytes) -> impl Iterator<Item = &Subscriber> + use<'_> {
        self.0.range((topic.clone(), 0)..=(topic.clone(), u64::MAX)).map(|(_, subscriber)| subscriber)
    }

    /// The topics of all patterns, each once.
    fn patterns(&self) -> impl Iterator<Item = &Bytes> {
        let after = |topic: Bytes, id| self.0.range((Bound::Excluded((topic, id)), Bound::Unbounded)).peekable();
        let mut rest = after(Bytes::from_static(&[Kind::Pattern as u8]), 0);
        std::iter::from_fn(move || {
            let ((topic, _), _) = rest.next().filter(|((topic, _), _)| topic[0] == Kind::Pattern as u8)?;
            // A seek costs many steps, so it only skips further subscribers.
            if rest.peek().is_some_and(|((next, _), _)| next == topic) {
                rest = after(topic.clone(), u64::MAX);
            }
            Some(topic)
        })
    }

    /// Gives what an entry has sent to all whom it concerns.
    pub(crate) fn deliver_logged(&self, pubsub: &PubSub, index: Index, message: &Message, current_at: Option<Instant>) {
        Published::for_each_of(index, message, |published| self.deliver(pubsub, published, current_at));
    }

    /// Gives a message to all whom it concerns. See [`Start::judge`] for `current_at`.
    pub(super) fn deliver(&self, pubsub: &PubSub, message: &Published<'_>, current_at: Option<Instant>) {
        let Published { index, origin, kind, channel, text } = *message;
        let send = |topic: &Bytes, what: &'static str, pattern: Option<Bytes>| {
            let mut letter = None;
            for Subscriber { connection, start } in self.of(topic) {
                let Verdict::Deliver(gate) = start.judge(&pubsub.replication, index, current_at) else { continue };
                if let Some(((shard, entry), attachment)) = origin.zip(connection.attachment.as_ref())
                    && !attachment.intake().takes(shard, entry)
                {
                    continue;
                }

                let items =
                    || [Bytes::from(what)].into_iter().chain(pattern.clone()).chain([channel.clone(), text.clone()]);
                let letter = letter.get_or_insert_with(|| {
                    let origin = origin.map(|(shard, entry)| (shard, entry.index));
                    Letter::with_origin(index, origin, Frame::Push(items().map(Frame::Bulk).collect()))
                });
                pubsub.connections.post_behind(gate, connection, letter);
            }
        };
        if kind == Kind::ShardChannel {
            return send(&kind.topic(channel), "smessage", None);
        }
        send(&kind.topic(channel), "message", None);
        for topic in self.patterns().filter(|topic| glob::matches(&topic[1..], channel)) {
            send(topic, "pmessage", Some(topic.slice(1..)));
        }
    }
}

impl PubSub {
    /// A connection that subscribes now.
    pub(crate) fn subscriber(&self, connection: &Arc<Connection>) -> Subscriber {
        let start = match connection.attachment {
            Some(_) => Start::on_leader(&self.replication),
            None => Start::now(&self.timeline),
        };
        Subscriber { connection: Arc::clone(connection), start }
    }

    /// How many subscriptions on all nodes get a message to this channel.
    pub(crate) fn receivers_count(&self, kind: Kind, channel: &[u8]) -> u64 {
        let mut count = self.subscribers_count(kind, channel);
        if kind == Kind::Channel {
            self.visit_subscribed(Kind::Pattern, |pattern, more| {
                count += if glob::matches(pattern, channel) { more } else { 0 };
            });
        }
        count
    }

    /// How many connections on all nodes have subscribed to this name.
    pub(crate) fn subscribers_count(&self, kind: Kind, name: &[u8]) -> u64 {
        let topic = kind.topic(name);
        let proxied_count = self.proxied_topic(&topic).map_or(0, |topic| self.presence.count(&topic));
        self.presence.count(&topic) + proxied_count
    }

    /// Calls `visit` with each name of a kind that has subscribers, and their number. One name may
    /// come several times.
    pub(crate) fn visit_subscribed(&self, kind: Kind, mut visit: impl FnMut(&[u8], u64)) {
        let own = [kind as u8];
        for prefix in [Some(&own[..]), self.proxied_topic(&own).as_deref()].into_iter().flatten() {
            self.presence.visit(prefix, |topic, count| visit(&topic[prefix.len()..], count));
        }
    }

    /// The number of names of a kind that have subscribers.
    pub(crate) fn subscribed_count(&self, kind: Kind) -> usize {
        let own = [kind as u8];
        self.presence.count_names([own.to_vec()].into_iter().chain(self.proxied_topic(&own)).collect())
    }

    /// `None` if no subscriber is behind a proxy.
    fn proxied_topic(&self, topic: &[u8]) -> Option<Vec<u8>> {
        let replica = self.replication.backend.replica().filter(|_| self.presence.has_any_from(&[PROXIED]))?;
        Some(proxied(replica.summary().term, topic))
    }
}

fn proxied(term: Term, topic: &[u8]) -> Vec<u8> {
    [&[PROXIED][..], &term.get().to_be_bytes(), topic].concat()
}
