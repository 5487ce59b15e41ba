//! Hands what this node applies to its subscribers and tracking clients.
//!
//! ```text
//! apply --> feed --> dispatch --> a mailbox for each connection --> its session
//! ```
//!
//! A gap is never silent: if the feed has one, or the node cannot reach a leader, all of them are
//! disconnected.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::blocking::block;
use kv_repl::{Feed, FeedCause, FeedItem};
use kv_store::{Message, Space};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use super::PubSub;
use crate::clients::connections::Connection;
use crate::clients::mailbox::Letter;
use crate::pubsub::notifications;
use crate::pubsub::subscriptions::{Kind, Published, Source, Subscribers};
use crate::pubsub::tracking::Caches;

/// How often a node with listeners makes sure that it still follows a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Listeners {
    registry: Mutex<Registry>,
    /// Held while taking from the feed, so that messages stay in order.
    turn: Mutex<()>,
    /// The feed of applied messages, which is opened for the first listener.
    feed: OnceLock<Feed>,
    begun: Notify,
}

#[derive(Default)]
pub(crate) struct Registry {
    of_log: Subscribers,
    of_sentinel: Subscribers,
    /// All messages that were committed before this moment have been delivered.
    current_at: Option<Instant>,
    pub(crate) caches: Caches,
}

impl Listeners {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    /// Makes the feed report changed keys, if and only if a client tracks them.
    pub(crate) fn follow_caches(&self) {
        let mut registry = self.lock();
        let is_tracked = registry.caches.prune();
        if let Some(feed) = self.feed.get() {
            feed.report_changes(is_tracked);
        }
    }
}

impl PubSub {
    /// Delivers all messages that this node has applied. Call it before a connection begins or
    /// stops to listen.
    pub(crate) fn catch_up_with_messages(&self) {
        self.begin_feed();
        self.dispatch();
    }

    /// Delivers all messages that the cluster has committed, or disconnects all listeners.
    pub(crate) async fn catch_up_with_cluster(&self) {
        let began = Instant::now();
        if self.replication.backend.barrier().await.is_err() {
            return self.disconnect_listeners(&self.listeners.lock(), "this node cannot reach a leader");
        }
        self.catch_up_with_messages();
        let current_at = &mut self.listeners.lock().current_at;
        *current_at = Some(began).max(*current_at);
    }

    /// Sends a message of the Sentinel. On the client port, patterns do not get it: a program
    /// that subscribes to `*` expects only its own messages.
    pub(crate) fn announce(&self, channel: &'static str, text: String) {
        let channel = &Bytes::from(channel);
        let text = &Bytes::from(text);
        let message = Published { index: Letter::UNLOGGED, kind: Kind::Channel, channel, text };
        let registry = &mut *self.listeners.lock();
        registry.subscribers(Source::Sentinel).deliver(self, &message, Some(Instant::now()));
    }

    /// Delivers a message that another shard has published.
    pub(crate) fn deliver_from_other_shard(&self, channel: &Bytes, text: &Bytes) {
        let message = Published { index: Letter::UNLOGGED, kind: Kind::Channel, channel, text };
        self.listeners.lock().of_log.deliver(self, &message, Some(Instant::now()));
    }

    /// Slots have left this shard. Empties the client-side caches, and wakes the subscribers, so
    /// that they end their subscriptions to shard channels of those slots.
    pub(crate) fn report_lost_slots(&self) {
        self.dispatch();
        let registry = &mut *self.listeners.lock();
        let nothing = Letter::at(Letter::UNLOGGED, Frame::Several(Vec::new()));
        registry.caches.invalidate_all(&self.connections);
        registry
            .of_log
            .connections_of(Kind::ShardChannel)
            .for_each(|connection| self.connections.post(connection, &nothing));
    }

    fn begin_feed(&self) {
        let Some(store) = self.replication.store() else { return };
        self.listeners.feed.get_or_init(|| {
            self.listeners.begun.notify_one();
            self.disconnect_listeners(&self.listeners.lock(), "they began before this node had loaded its data");
            store.feed()
        });
    }

    /// Serves the listeners, for ever.
    pub(crate) async fn run(&self) {
        let deliver = async {
            self.listeners.begun.notified().await;
            let feed = self.listeners.feed.wait();
            loop {
                feed.ready().await;
                self.dispatch();
                tokio::task::yield_now().await;
            }
        };
        let check = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.listeners.follow_caches();
                if self.listeners.lock().connections().next().is_none() {
                    continue;
                }
                self.begin_feed();
                self.catch_up_with_cluster().await;
            }
        };
        tokio::join!(deliver, check, self.send_primaries());
    }

    fn dispatch(&self) {
        // A session checks the permissions of its subscriptions against the users, so they must be
        // as new as the items. Reading them can wait for a slow command, and must not hold the
        // registry meanwhile: other tasks wait for that lock without yielding their thread.
        let _turn = self.listeners.turn.try_lock().unwrap_or_else(|| block(|| self.listeners.turn.lock()));
        let items = self.listeners.feed.get().map(Feed::take_with_causes).unwrap_or_default();
        if items.is_empty() {
            return;
        }
        self.access.reload_rules();
        let registry = &mut *self.listeners.lock();
        for (index, item, cause) in items {
            let deliver = |kind, channel: &Bytes, text: &Bytes| {
                registry.of_log.deliver(self, &Published { index, kind, channel, text }, registry.current_at);
            };
            match item {
                FeedItem::Message(Message::Published { channel, text, is_sharded }) => {
                    let kind = if is_sharded { Kind::ShardChannel } else { Kind::Channel };
                    deliver(kind, &channel, &text);
                }
                FeedItem::Message(Message::Notice { space, key, name, setting }) => {
                    for (channel, text) in notifications::messages(&setting, space, &key, name) {
                        deliver(Kind::Channel, &channel, &text);
                    }
                }
                FeedItem::Message(Message::FieldNotice { space, key, name, fields, setting, .. }) => {
                    notifications::for_each_field_message(&setting, space, &key, name, &fields, |channel, text| {
                        deliver(Kind::Channel, &channel, &text);
                    });
                }
                FeedItem::Changed(Space::SYSTEM, _) | FeedItem::AnyChanged(Space::SYSTEM) => {}
                FeedItem::Changed(_, key) => {
                    registry.caches.invalidate(&self.connections, &key, (cause == FeedCause::Op).then_some(index))
                }
                FeedItem::AnyChanged(_) => registry.caches.invalidate_all(&self.connections),
                FeedItem::Gap => self.disconnect_listeners(registry, "this node may have missed messages"),
                _ => {}
            }
        }
    }

    fn disconnect_listeners(&self, registry: &Registry, reason: &str) {
        let mut count = 0usize;
        for connection in registry.connections() {
            if connection.mailbox.close() {
                self.connections.end(connection.id);
                count += 1;
            }
        }
        if count > 0 {
            warn!(clients = count, reason, "disconnected subscribers and tracking clients");
        }
    }
}

impl Registry {
    pub(super) fn subscribers(&mut self, source: Source) -> &mut Subscribers {
        match source {
            Source::Log => &mut self.of_log,
            Source::Sentinel => &mut self.of_sentinel,
        }
    }

    /// The listeners that depend on the log.
    fn connections(&self) -> impl Iterator<Item = Arc<Connection>> {
        self.of_log.connections().cloned().chain(self.caches.live().map(|cache| Arc::clone(&cache.connection)))
    }
}
