//! Every message that this node applies, once and in the order of the log.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kv_store::journal::{Event, Events, Message};
use kv_store::{Index, Space, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ReplicatedStore;
use super::history::by_name::{ByName, Place};
use super::history::{History, Listening, visits};
use super::messages::owned_bytes;
use crate::driver::shared::Shared;

/// Most bytes of items that wait in a feed. Then they are dropped for a gap.
const BYTES_MAX: usize = 256 << 20;

/// What a [`Feed`] reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedItem {
    /// An entry has sent this.
    Message(Message),
    /// This key was written or removed, or has expired: see [`Feed::report_changes`].
    Changed(Space, Bytes),
    /// Any key of this space may have changed.
    AnyChanged(Space),
    /// Items may be missing here, and earlier ones may have been wrong: the node has received a
    /// whole state, or its state has diverged, or the feed was not read in time.
    Gap,
}

/// What has caused a [`FeedItem`]: see [`Feed::take_with_causes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedCause {
    /// The op of the entry. Messages and gaps always have this cause.
    Op,
    /// Expiry or eviction.
    Automatic,
}

/// The messages of all entries that this node applies. A change of leader leaves no gap. The
/// applier never waits for a feed.
///
/// ```
/// # use kv_repl::unstable::ReplicatedStoreExt;
#[doc = include_str!("../doc/store.md")]
/// use kv_repl::unstable::FeedItem;
/// use kv_store::journal::Message;
/// use kv_store::Op;
///
/// # store.wait_ready(Duration::from_secs(60)).await?;
/// let feed = store.feed();
/// store.apply(&Op::Publish { channel: b"news", text: b"hello", is_sharded: false }).await?;
///
/// feed.ready().await;
/// let sent = Message::Published { channel: "news".into(), text: "hello".into(), is_sharded: false };
/// assert_eq!(feed.take(), [FeedItem::Message(sent)]);
#[doc = include_str!("../doc/store_end.md")]
/// ```
pub struct Feed {
    queue: Arc<Queue>,
    wants_changes: Arc<AtomicBool>,
    _listening: Option<Listening>,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    news: Notify,
}

#[derive(Default)]
struct Waiting {
    items: Vec<(Index, FeedItem, FeedCause)>,
    bytes: usize,
}

impl Feed {
    /// A feed of this node. Its history has at most `history_bytes`, unless it has one already.
    pub(crate) fn of(shared: &Shared<Store>, history_bytes: usize) -> Feed {
        History::with(shared, history_bytes, |history| Feed::begin(history, None))
    }

    /// With a channel, the feed has only the messages of that channel.
    pub(super) fn begin(history: &History, channel: Option<Bytes>) -> Feed {
        let queue = Arc::<Queue>::default();
        let wants_changes = Arc::<AtomicBool>::default();
        let feeding = Feeding { queue: Arc::downgrade(&queue), wants_changes: Arc::clone(&wants_changes) };
        Feed { queue, wants_changes, _listening: history.add_feed(feeding, channel) }
    }

    /// Takes the items that wait.
    pub fn take(&self) -> Vec<FeedItem> {
        self.take_with_indexes().into_iter().map(|(_, item)| item).collect()
    }

    /// Takes the waiting items, each with the index of its entry. A gap has the index 0.
    pub fn take_with_indexes(&self) -> Vec<(Index, FeedItem)> {
        self.take_with_causes().into_iter().map(|(index, item, _)| (index, item)).collect()
    }

    /// Takes the waiting items, each with the index of its entry and its cause.
    pub fn take_with_causes(&self) -> Vec<(Index, FeedItem, FeedCause)> {
        let mut waiting = self.queue.waiting.lock();
        waiting.bytes = 0;
        std::mem::take(&mut waiting.items)
    }

    /// Waits until there is an item. Only one task may wait at a time. Cancel safe.
    pub async fn ready(&self) {
        while self.queue.waiting.lock().items.is_empty() {
            self.queue.news.notified().await;
        }
    }

    /// Sets whether it also reports the keys that entries change from now on.
    pub fn report_changes(&self, is_wanted: bool) {
        self.wants_changes.store(is_wanted, Ordering::SeqCst);
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl ReplicatedStore {
    /// A feed that begins with the next entry. It [keeps the history](Self::keep_history) too.
    pub(crate) fn feed(&self) -> Feed {
        Feed::of(&self.replica.inner.shared, self.replica.inner.watch_bytes_max)
    }

    pub(super) fn feed_of_channel(&self, channel: Bytes) -> Feed {
        self.with_history(|history| Feed::begin(history, Some(channel)))
    }
}

/// The applier's ends of all feeds.
#[derive(Default)]
pub(super) struct Feeds {
    whole: Vec<Feeding>,
    pub(super) by_channel: ByName<Feeding>,
}

impl Feeds {
    pub(super) fn add(&mut self, feed: Feeding, channel: Option<Bytes>) -> Option<Place> {
        let Some(channel) = channel else {
            self.whole.push(feed);
            return None;
        };
        Some(self.by_channel.add(channel, feed))
    }

    /// Gives what an entry has done to the feeds that it concerns.
    pub(super) fn add_entry(&mut self, index: Index, events: &Events, messages: &[Message]) {
        self.whole.retain(|feed| feed.add(index, Some(events), messages));
        for message in messages {
            if let Message::Published { channel, is_sharded: false, .. } = message {
                self.by_channel.retain_of(channel, |feed| feed.add(index, None, std::slice::from_ref(message)));
            }
        }
    }

    pub(super) fn add_gap(&self) {
        self.whole.iter().chain(self.by_channel.iter()).for_each(Feeding::add_gap);
    }
}

/// The applier's end of a feed.
pub(super) struct Feeding {
    queue: Weak<Queue>,
    /// Beside the queue, so that an entry without news for the feed takes no lock.
    wants_changes: Arc<AtomicBool>,
}

impl Feeding {
    /// Adds what an entry has done. Returns whether the feed still exists.
    fn add(&self, index: Index, events: Option<&Events>, messages: &[Message]) -> bool {
        visits::note();
        let events = events.filter(|_| self.wants_changes.load(Ordering::SeqCst));
        if events.is_none() && messages.is_empty() {
            return self.queue.strong_count() > 0;
        }

        let Some(queue) = self.queue.upgrade() else { return false };
        let waiting = &mut *queue.waiting.lock();
        let was_empty = waiting.items.is_empty();
        if let Some(events) = events {
            events.iter().for_each(|event| match event {
                Event::Changed { space, key, new, .. } => {
                    let cause = if new.is_automatic() { FeedCause::Automatic } else { FeedCause::Op };
                    waiting.push(index, FeedItem::Changed(space, Bytes::copy_from_slice(key)), cause)
                }
                Event::Unlisted { space, .. } => waiting.push(index, FeedItem::AnyChanged(space), FeedCause::Op),
                _ => {}
            });
        }
        for message in messages {
            waiting.push(index, FeedItem::Message(message.clone()), FeedCause::Op);
        }
        if was_empty && !waiting.items.is_empty() {
            queue.news.notify_one();
        }
        true
    }

    fn add_gap(&self) {
        if let Some(queue) = self.queue.upgrade() {
            queue.waiting.lock().push(Index::ZERO, FeedItem::Gap, FeedCause::Op);
            queue.news.notify_one();
        }
    }
}

impl Waiting {
    fn push(&mut self, index: Index, item: FeedItem, cause: FeedCause) {
        self.bytes += size_of::<(Index, FeedItem, FeedCause)>()
            + match &item {
                FeedItem::Message(message) => owned_bytes(message),
                FeedItem::Changed(_, key) => key.len(),
                _ => 0,
            };
        if self.bytes > BYTES_MAX {
            self.items = vec![(Index::ZERO, FeedItem::Gap, FeedCause::Op)];
            self.bytes = 0;
        } else {
            self.items.push((index, item, cause));
        }
    }
}
