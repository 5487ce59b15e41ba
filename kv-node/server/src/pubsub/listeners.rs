//! Hands what this node applies to its subscribers and tracking clients.
//!
//! ```text
//! apply --> feed --> dispatch --> a mailbox for each connection --> its session
//! ```
//!
//! A gap is never silent: if the feed has one, or the node cannot reach a leader, all of them are
//! disconnected. The clients of a proxy [resume](crate::proxy::messages) instead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_node_util::blocking::block;
use kv_repl::unstable::{Feed, FeedCause, FeedItem, ReplicatedStoreExt, kept_bytes_of};
use kv_store::{Index, Space};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;

use super::PubSub;
use crate::clients::connections::Connection;
use crate::clients::mailbox::Letter;
use crate::pubsub::other_shards::OtherShards;
use crate::pubsub::subscriptions::{Kind, Published, Source, Subscribers};
use crate::pubsub::tracking::Caches;
use crate::replication::backend::kept_messages_bytes_max;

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
    /// Wakes all waiters when another shard has reported its position.
    pub(super) shard_reported: Notify,
    /// The messages of all entries up to this one are in the mailboxes.
    delivered_until: AtomicU64,
}

#[derive(Default)]
pub(crate) struct Registry {
    pub(super) of_log: Subscribers,
    of_sentinel: Subscribers,
    /// All messages that were committed before this moment have been delivered.
    current_at: Option<Instant>,
    /// The size of the messages on all channels since the positions were renewed.
    pub(super) passed_bytes: usize,
    pub(crate) other_shards: OtherShards,
    pub(crate) caches: Caches,
}

impl Listeners {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    /// Keeps further messages from being delivered.
    pub(crate) fn take_turn(&self) -> MutexGuard<'_, ()> {
        self.turn.try_lock().unwrap_or_else(|| block(|| self.turn.lock()))
    }

    /// The last entry whose messages were delivered. It changes no further while the registry is
    /// locked, except across entries without messages.
    pub(crate) fn delivered_until(&self) -> Index {
        Index::new(self.delivered_until.load(Ordering::Acquire))
    }

    fn have_delivered(&self, last: Index) {
        self.delivered_until.fetch_max(last.get(), Ordering::Release);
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
        let message = Published { index: Letter::UNLOGGED, origin: None, kind: Kind::Channel, channel, text };
        let registry = &mut *self.listeners.lock();
        registry.subscribers(Source::Sentinel).deliver(self, &message, Some(Instant::now()));
    }

    /// Slots have left this shard. Empties the client-side caches, and wakes the subscribers, so
    /// that they end their subscriptions to shard channels of those slots.
    pub(crate) fn report_lost_slots(&self) {
        self.dispatch();
        let registry = &mut *self.listeners.lock();
        registry.caches.invalidate_all(&self.connections);
        for (_, connection) in registry.of_log.subscriptions_of(Kind::ShardChannel) {
            self.ask_to_check_slots(connection);
        }
    }

    /// A session looks for shard channels whose slots have left whenever it has mail.
    pub(crate) fn ask_to_check_slots(&self, connection: &Arc<Connection>) {
        self.connections.post(connection, &Letter::at(Letter::UNLOGGED, Frame::Several(Vec::new())));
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
        self.dispatch_until(Index::ZERO);
    }

    /// Delivers all that the feed has. It has the items of all entries up to `last`.
    pub(crate) fn dispatch_until(&self, last: Index) {
        // A session checks the permissions of its subscriptions against the users, so they must be
        // as new as the items. Reading them can wait for a slow command, and must not hold the
        // registry meanwhile: other tasks wait for that lock without yielding their thread.
        let _turn = self.listeners.take_turn();
        let Some((feed, replica)) = self.listeners.feed.get().zip(self.replication.backend.replica()) else { return };
        // The feed has the items of an entry before that counts as applied.
        let mut last = last.max(replica.summary().applied);
        let items = feed.take_with_causes();
        if items.is_empty() {
            return self.listeners.have_delivered(last);
        }

        self.access.reload_rules();
        let registry = &mut *self.listeners.lock();
        let mut items = items.into_iter().peekable();
        while let Some((index, item, cause)) = items.next() {
            last = last.max(index);
            match item {
                FeedItem::Message(message) => {
                    registry.passed_bytes += kept_bytes_of(&message);
                    registry.of_log.deliver_logged(self, index, &message, registry.current_at)
                }
                FeedItem::Changed(Space::SYSTEM, _) | FeedItem::AnyChanged(Space::SYSTEM) => {}
                FeedItem::Changed(_, key) => {
                    registry.caches.invalidate(&self.connections, &key, (cause == FeedCause::Op).then_some(index))
                }
                FeedItem::AnyChanged(_) => registry.caches.invalidate_all(&self.connections),
                FeedItem::Gap => self.disconnect_listeners(registry, "this node may have missed messages"),
                _ => {}
            }
            if items.peek().is_none_or(|(next, ..)| *next != index) {
                registry.caches.end_entry(&self.connections);
            }
        }
        self.listeners.have_delivered(last);
        registry.renew_positions_if_due();
    }

    fn disconnect_listeners(&self, registry: &Registry, reason: &str) {
        let mut count = 0usize;
        for connection in registry.connections() {
            if connection.mailbox.close() && !connection.move_at_once() {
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

    /// Makes the sessions of a proxy's subscribers send a new token. They do that every second, but
    /// a burst on other channels can replace all kept messages in less time.
    pub(super) fn renew_positions_if_due(&mut self) {
        static PASSED_BYTES_MAX: LazyLock<usize> = LazyLock::new(|| kept_messages_bytes_max() / 4);

        if self.passed_bytes < *PASSED_BYTES_MAX {
            return;
        }
        self.passed_bytes = 0;
        for connection in self.of_log.connections() {
            if let Some(attachment) = &connection.attachment {
                attachment.needs_token.store(true, Ordering::Relaxed);
                connection.signal.notify();
            }
        }
    }

    /// The listeners that depend on the log.
    fn connections(&self) -> impl Iterator<Item = Arc<Connection>> {
        self.of_log.connections().cloned().chain(self.caches.live().map(|cache| Arc::clone(&cache.connection)))
    }
}
