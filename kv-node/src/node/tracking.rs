//! Client-side caching: which clients of this node may have cached which keys.
//!
//! A key is noted before it is read, and its invalidation is sent between batches. So a change
//! after the read is never missed, and never overtakes the reply. As in Redis, the keys of all
//! databases count as one set.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::Node;
use super::connections::{Connection, is_subscriber};
use super::mailbox::Letter;
use crate::resp::Frame;

/// Most bytes that the table takes. Beyond that, keys are invalidated although they are unchanged.
const TABLE_BYTES_MAX: usize = 128 << 20;
/// About what a key takes in the table, beside its name, and what each of its clients takes.
const KEY_BYTES: usize = 256;
const CLIENT_BYTES: usize = 32;

/// Where the invalidations of one connection go. They end when it is dropped.
pub(crate) struct Cache {
    pub(crate) connection: Arc<Connection>,
    /// If there are any, it is told of all keys that begin with one, whatever it has read.
    pub(crate) prefixes: parking_lot::Mutex<Vec<Bytes>>,
    /// The keys of its [`OwnWrite`]s.
    pub(crate) written: parking_lot::Mutex<HashMap<Bytes, Written>>,
}

#[derive(Default)]
pub(crate) struct Written {
    /// How many writes are under way.
    writes_count: usize,
    /// The changes since the first of them, less those that were certainly its own.
    changes_count: usize,
}

/// A write of a client with `NOLOOP`. The feed does not say who has changed a key. So changes are
/// counted until the write is done, and told only if they are more than it has certainly made.
pub(crate) struct OwnWrite {
    node: Arc<Node>,
    cache: Arc<Cache>,
    /// Those of its keys that the client would be told of.
    pub(crate) keys: Vec<Bytes>,
    has_changed: bool,
}

impl OwnWrite {
    pub(crate) fn begin(node: &Arc<Node>, cache: &Arc<Cache>, keys: Vec<Bytes>, mode: Mode) -> OwnWrite {
        // A key that is not tracked would not be counted.
        let caches = &mut node.listeners.lock().caches;
        let is_tracked = |key: &Bytes| match mode {
            Mode::Broadcast => cache.prefixes.lock().iter().any(|prefix| key.starts_with(prefix)),
            _ => caches.has(cache, key),
        };
        let keys: Vec<_> = keys.into_iter().filter(is_tracked).collect();
        keys.iter().for_each(|key| cache.written.lock().entry(key.clone()).or_default().writes_count += 1);
        OwnWrite { node: Arc::clone(node), cache: Arc::clone(cache), keys, has_changed: false }
    }

    /// This node has applied it, and it has changed each of its keys once.
    pub(crate) fn confirm(mut self) {
        self.node.catch_up_with_messages();
        self.has_changed = true;
    }
}

impl Drop for OwnWrite {
    fn drop(&mut self) {
        for key in &self.keys {
            let caches = &mut self.node.listeners.lock().caches;
            let mut all = self.cache.written.lock();
            let written = all.get_mut(key).expect("it has counted its keys");
            written.writes_count -= 1;
            written.changes_count = written.changes_count.saturating_sub(self.has_changed.into());
            if written.writes_count == 0 && all.remove(key).is_some_and(|last| last.changes_count > 0) {
                let tracked = caches.by_key.get_mut(key).and_then(|readers| readers.remove(&self.cache.connection.id));
                caches.bytes -= tracked.map_or(0, |_| CLIENT_BYTES);
                self.cache.tell(&self.node, Some(key));
            }
        }
    }
}

/// What `CLIENT TRACKING` has begun.
pub(crate) struct Tracking {
    pub(crate) cache: Arc<Cache>,
    pub(crate) mode: Mode,
    pub(crate) is_noloop: bool,
    /// Whether `CLIENT CACHING` has made an exception of the next request.
    pub(crate) has_exception: bool,
    /// The keys whose replies are not sent yet, if another connection gets the invalidations.
    pub(crate) unanswered: Vec<Bytes>,
}

impl Tracking {
    /// The replies have been sent. An invalidation on another connection may have come before its
    /// reply, and so has not removed that from the cache: it is sent again.
    pub(crate) fn repeat_invalidations(&mut self, node: &Node) {
        for key in self.unanswered.drain(..) {
            let caches = &node.listeners.lock().caches;
            if !caches.has(&self.cache, &key) {
                self.cache.tell(node, Some(&key));
            }
        }
    }
}

/// Which keys a connection is told of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Those that it has read.
    Read,
    /// Only those that it has read as an exception.
    OptIn,
    /// All that it has read but those.
    OptOut,
    /// Those with its prefixes.
    Broadcast,
}

#[derive(Default)]
pub(crate) struct Caches {
    all: Vec<Weak<Cache>>,
    broadcast: Vec<Weak<Cache>>,
    by_key: HashMap<Bytes, BTreeMap<u64, Weak<Cache>>>,
    bytes: usize,
}

impl Caches {
    pub(crate) fn add(&mut self, cache: &Arc<Cache>, mode: Mode) {
        self.all.push(Arc::downgrade(cache));
        self.broadcast.extend((mode == Mode::Broadcast).then(|| Arc::downgrade(cache)));
    }

    pub(super) fn live(&self) -> impl Iterator<Item = Arc<Cache>> {
        self.all.iter().filter_map(Weak::upgrade)
    }

    /// Forgets the caches that have ended. Returns whether any is left.
    pub(super) fn prune(&mut self) -> bool {
        [&mut self.all, &mut self.broadcast].into_iter().for_each(|list| list.retain(|cache| cache.strong_count() > 0));
        if self.all.is_empty() {
            *self = Caches::default();
        }
        !self.all.is_empty()
    }

    fn has(&self, cache: &Cache, key: &[u8]) -> bool {
        self.by_key.get(key).is_some_and(|readers| readers.contains_key(&cache.connection.id))
    }

    /// A client is about to read a key.
    pub(crate) fn note(&mut self, node: &Node, cache: &Arc<Cache>, key: &[u8]) {
        if self.bytes > TABLE_BYTES_MAX {
            let evicted: Vec<Bytes> = self.by_key.keys().step_by(8).cloned().collect();
            evicted.iter().for_each(|key| self.forget(key).iter().for_each(|cache| cache.tell(node, Some(key))));
        }
        let readers = self.by_key.entry(Bytes::copy_from_slice(key)).or_insert_with(|| {
            self.bytes += KEY_BYTES + key.len();
            BTreeMap::new()
        });
        if readers.insert(cache.connection.id, Arc::downgrade(cache)).is_none() {
            self.bytes += CLIENT_BYTES;
        }
    }

    /// A key has changed.
    pub(super) fn invalidate(&mut self, node: &Node, key: &Bytes) {
        for cache in self.forget(key) {
            if cache.count_change(key) {
                // It may keep what it has written, so it must hear of the next change.
                self.note(node, &cache, key);
            } else {
                cache.tell(node, Some(key));
            }
        }
        let caches = self.broadcast.iter().filter_map(Weak::upgrade);
        for cache in caches.filter(|cache| cache.prefixes.lock().iter().any(|prefix| key.starts_with(prefix))) {
            if !cache.count_change(key) {
                cache.tell(node, Some(key));
            }
        }
    }

    /// Returns the caches that may have the key.
    fn forget(&mut self, key: &Bytes) -> Vec<Arc<Cache>> {
        let Some(readers) = self.by_key.remove(key) else { return Vec::new() };
        self.bytes -= KEY_BYTES + key.len() + readers.len() * CLIENT_BYTES;
        readers.values().filter_map(Weak::upgrade).collect()
    }

    /// Any key may have changed.
    pub(super) fn invalidate_all(&mut self, node: &Node) {
        (self.by_key, self.bytes) = Default::default();
        self.live().for_each(|cache| cache.tell(node, None));
    }
}

impl Cache {
    /// Returns whether the change may be its own.
    fn count_change(&self, key: &[u8]) -> bool {
        self.written.lock().get_mut(key).map(|written| written.changes_count += 1).is_some()
    }

    /// Invalidates a key, or all.
    fn tell(&self, node: &Node, key: Option<&Bytes>) {
        let keys = key.map_or(Frame::Null, |key| Frame::Array(vec![Frame::Bulk(key.clone())]));
        let redirect = u64::try_from(self.connection.activity.redirect.load(Relaxed)).ok().filter(|id| *id > 0);
        let (to, items) = match redirect.map(|id| node.connections.get(id)) {
            None => (Arc::clone(&self.connection), vec![Frame::text("invalidate"), keys]),
            Some(Some(other)) if has_pushes(&other) => (other, vec![Frame::text("invalidate"), keys]),
            Some(Some(other)) if is_subscriber(&other) => {
                let items = vec![Frame::text("message"), Frame::text("__redis__:invalidate"), keys];
                return node.post(&other, &Letter::new(items));
            }
            Some(_) => return self.report_broken_redirect(node),
        };
        if has_pushes(&to) {
            node.post(&to, &Letter::new(items));
        }
    }

    /// RESP2 has no way to say it.
    fn report_broken_redirect(&self, node: &Node) {
        let redirect = Frame::Integer(self.connection.activity.redirect.load(Relaxed));
        if has_pushes(&self.connection) {
            node.post(&self.connection, &Letter::new(vec![Frame::text("tracking-redir-broken"), redirect]));
        }
    }
}

impl Node {
    /// A connection has ended. If it has not sent all invalidations, their clients are told.
    pub(crate) fn report_lost_invalidations(&self, ended: &Connection) {
        if ended.mailbox.has_undelivered() {
            let redirects = |cache: &Arc<Cache>| cache.connection.activity.redirect.load(Relaxed) == ended.id as i64;
            self.listeners.lock().caches.live().filter(redirects).for_each(|cache| cache.report_broken_redirect(self));
        }
    }
}

fn has_pushes(connection: &Connection) -> bool {
    connection.activity.protocol.load(Relaxed) == 3
}
