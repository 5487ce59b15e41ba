//! Client-side caching: which clients of this node may have cached which keys.
//!
//! A key is noted before it is read, and its invalidation is sent between batches. So a change
//! after the read is never missed, and never overtakes the reply. As in Redis, the keys of all
//! databases count as one set, and a client with `BCAST` gets the keys of one entry in one message
//! for each prefix.
//!
//! The keys that a script reads are known only from its [trace](crate::jobs::trace). They are
//! noted before its reply is sent, and the history of events says which have changed since.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::unstable::ReplicatedStoreExt;
use kv_store::journal::Event;
use kv_store::{Index, Space};

use super::PubSub;
use crate::clients::connections::{Connection, Connections, is_subscriber};
use crate::clients::mailbox::Letter;
use crate::jobs::trace::{JobTrace, Trace};

/// Most bytes that the table takes. Beyond that, keys are invalidated although they are unchanged.
const TABLE_BYTES_MAX: usize = 128 << 20;
/// About what a key takes in the table, beside its name, and what each of its clients takes.
const KEY_BYTES: usize = 256;
const CLIENT_BYTES: usize = 32;

/// Most invalidations that wait for [`OwnWrites`]. Further ones are sent at once.
const HELD_COUNT_MAX: usize = 1 << 16;

/// Where the invalidations of one connection go. They end when it is dropped.
pub(crate) struct Cache {
    pub(crate) connection: Arc<Connection>,
    /// If there are any, it is told of all keys that begin with one, whatever it has read.
    pub(crate) prefixes: parking_lot::Mutex<Vec<Bytes>>,
    /// While it has [`OwnWrites`]: the keys that ops have changed, each with its entry.
    pub(crate) held: parking_lot::Mutex<Option<Vec<(Index, Bytes)>>>,
}

/// Writes of a client with `NOLOOP` that are under way. Its invalidations wait until their entries
/// are known, and then only those of other entries are sent.
pub(crate) struct OwnWrites {
    pubsub: Arc<PubSub>,
    cache: Arc<Cache>,
    pub(crate) entries: Vec<Index>,
}

impl OwnWrites {
    pub(crate) fn begin(pubsub: &Arc<PubSub>, cache: &Arc<Cache>) -> OwnWrites {
        *cache.held.lock() = Some(Vec::new());
        OwnWrites { pubsub: Arc::clone(pubsub), cache: Arc::clone(cache), entries: Vec::new() }
    }

    /// Sends the invalidations of other entries. Returns the keys that only its own have changed.
    fn release(&mut self) -> Vec<Bytes> {
        self.pubsub.catch_up_with_messages();
        let caches = &mut self.pubsub.listeners.lock().caches;
        let held = self.cache.held.lock().take().unwrap_or_default();
        let mut told = HashSet::new();
        let (own, others): (Vec<_>, Vec<_>) =
            held.into_iter().partition(|(index, _)| self.entries.binary_search(index).is_ok());
        let is_broadcast = !self.cache.prefixes.lock().is_empty();
        for entry in others.chunk_by(|one, next| one.0 == next.0) {
            let keys = entry.iter().map(|(_, key)| key).filter(|key| told.insert(Bytes::clone(key)));
            if is_broadcast {
                self.cache.broadcast(
                    &self.pubsub.connections,
                    keys.map(|key| (key, None)),
                    &mut Invalidation::default(),
                );
            } else {
                keys.for_each(|key| caches.tell_and_forget(&self.pubsub.connections, &self.cache, key));
            }
        }
        own.into_iter().map(|(_, key)| key).filter(|key| !told.contains(key)).collect()
    }
}

impl Drop for OwnWrites {
    fn drop(&mut self) {
        if self.cache.held.lock().is_some() {
            self.release();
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
    /// Whether all keys were invalidated before such a reply.
    pub(crate) must_repeat_all: bool,
}

impl Tracking {
    /// Whether the keys that the next request reads are tracked.
    pub(crate) fn tracks_reads(&self) -> bool {
        match self.mode {
            Mode::Read => true,
            Mode::OptIn => self.has_exception,
            Mode::OptOut => !self.has_exception,
            Mode::Broadcast => false,
        }
    }

    /// The trace that a job of this client needs.
    pub(crate) fn trace(&self, has_tracked_script: bool) -> Trace {
        if has_tracked_script {
            Trace::ReadsAndWrites
        } else if self.is_noloop {
            Trace::Writes
        } else {
            Trace::None
        }
    }

    /// Tracks keys whose values the client is about to get.
    pub(crate) fn note_reads(&mut self, pubsub: &PubSub, keys: Vec<Bytes>) {
        let caches = &mut pubsub.listeners.lock().caches;
        keys.iter().for_each(|key| caches.note(&pubsub.connections, &self.cache, key));
        self.expect_replies(keys);
    }

    fn expect_replies(&mut self, keys: Vec<Bytes>) {
        if self.mode != Mode::Broadcast && self.cache.connection.activity.redirect.load(Relaxed) > 0 {
            self.unanswered.extend(keys);
        }
    }

    /// Tracks the keys that these consecutive jobs have read, and invalidates those that have
    /// changed since. This node must have applied the jobs.
    pub(crate) fn note_script_reads(&mut self, pubsub: &PubSub, traces: Vec<JobTrace>) {
        pubsub.catch_up_with_messages();
        let mut seen_by_key = HashMap::new();
        let mut is_complete = true;
        for trace in &traces {
            is_complete &= trace.reads.listed().is_some();
            trace
                .reads
                .listed()
                .into_iter()
                .flatten()
                .for_each(|key| _ = seen_by_key.entry(&key[..]).or_insert(trace.seen));
        }
        self.note_reads(pubsub, seen_by_key.keys().map(|key| Bytes::copy_from_slice(key)).collect());
        let mut changed = HashSet::new();
        let mut has_unlisted = false;
        let is_own = |index| self.is_noloop && traces.iter().any(|trace| trace.written_at == Some(index));
        let visit = |index, event: Event<'_>| match event {
            Event::Changed { space: Space::SYSTEM, .. } | Event::Unlisted { space: Space::SYSTEM, .. } => {}
            Event::Changed { key, new, .. } => {
                let is_news = |seen: &Index| index > *seen && (new.is_automatic() || !is_own(index));
                changed.extend(seen_by_key.get(key).is_some_and(is_news).then(|| Bytes::copy_from_slice(key)));
            }
            _ => has_unlisted = true,
        };
        if let Some(earliest) = seen_by_key.values().min() {
            is_complete &= pubsub.replication.store().is_some_and(|store| store.for_each_event_after(*earliest, visit));
        }
        let caches = &mut pubsub.listeners.lock().caches;
        changed.iter().for_each(|key| caches.tell_and_forget(&pubsub.connections, &self.cache, key));
        if !is_complete || has_unlisted {
            self.invalidate_all(pubsub);
        }
    }

    /// The client may have cached values that this node does not track.
    pub(crate) fn invalidate_all(&mut self, pubsub: &PubSub) {
        self.cache.tell(&pubsub.connections, None);
        self.must_repeat_all = self.cache.connection.activity.redirect.load(Relaxed) > 0;
    }

    /// With `NOLOOP`, holds the invalidations of writes back.
    pub(crate) fn begin_writes(&self, pubsub: &Arc<PubSub>) -> Option<OwnWrites> {
        self.is_noloop.then(|| OwnWrites::begin(pubsub, &self.cache))
    }

    /// The client may cache what it has written, so these keys stay tracked.
    pub(crate) fn end_writes(&mut self, mut own: OwnWrites) {
        self.expect_replies(own.release());
    }

    /// The replies have been sent. An invalidation on another connection may have come before its
    /// reply, and so has not removed that from the cache: it is sent again.
    pub(crate) fn repeat_invalidations(&mut self, pubsub: &PubSub) {
        if std::mem::take(&mut self.must_repeat_all) {
            self.cache.tell(&pubsub.connections, None);
        }
        for key in self.unanswered.drain(..) {
            let caches = &pubsub.listeners.lock().caches;
            if !caches.has(&self.cache, &key) {
                self.cache.tell(&pubsub.connections, Some(&key));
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
    /// The changes of the entry that is being delivered, while any cache has prefixes.
    changed: Vec<(Bytes, Option<Index>)>,
    by_key: HashMap<Bytes, BTreeMap<u64, Weak<Cache>>>,
    /// The pairs of a key and a client in `by_key`.
    items_count: usize,
    keys_bytes: usize,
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

    /// The numbers of tracked keys, of their pairs with a client, and of distinct prefixes.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        let caches = self.broadcast.iter().filter_map(Weak::upgrade);
        let prefixes: HashSet<Bytes> = caches.flat_map(|cache| cache.prefixes.lock().clone()).collect();
        (self.by_key.len(), self.items_count, prefixes.len())
    }

    fn has(&self, cache: &Cache, key: &[u8]) -> bool {
        self.by_key.get(key).is_some_and(|readers| readers.contains_key(&cache.connection.id))
    }

    /// A client is about to read a key.
    pub(crate) fn note(&mut self, connections: &Connections, cache: &Arc<Cache>, key: &[u8]) {
        if self.keys_bytes + self.items_count * CLIENT_BYTES > TABLE_BYTES_MAX {
            let evicted: Vec<Bytes> = self.by_key.keys().step_by(8).cloned().collect();
            evicted.iter().for_each(|key| self.forget(key).iter().for_each(|cache| cache.tell(connections, Some(key))));
        }
        let readers = self.by_key.entry(Bytes::copy_from_slice(key)).or_insert_with(|| {
            self.keys_bytes += KEY_BYTES + key.len();
            BTreeMap::new()
        });
        if readers.insert(cache.connection.id, Arc::downgrade(cache)).is_none() {
            self.items_count += 1;
        }
    }

    /// A key has changed: by the op of this entry, or else by expiry or eviction. Call
    /// [`end_entry`](Caches::end_entry) after the last change of an entry.
    pub(super) fn invalidate(&mut self, connections: &Connections, key: &Bytes, entry: Option<Index>) {
        for cache in self.forget(key) {
            if cache.hold(entry, key) {
                // It may keep what it has written, so it must hear of the next change.
                self.note(connections, &cache, key);
            } else {
                cache.tell(connections, Some(key));
            }
        }
        if !self.broadcast.is_empty() {
            self.changed.push((key.clone(), entry));
        }
    }

    /// Sends the changes of an entry to the caches with prefixes.
    pub(super) fn end_entry(&mut self, connections: &Connections) {
        let changed = std::mem::take(&mut self.changed);
        if changed.is_empty() {
            return;
        }
        let mut last = Invalidation::default();
        for cache in self.broadcast.iter().filter_map(Weak::upgrade) {
            cache.broadcast(connections, changed.iter().map(|(key, entry)| (key, *entry)), &mut last);
        }
    }

    fn tell_and_forget(&mut self, connections: &Connections, cache: &Cache, key: &Bytes) {
        let tracked = self.by_key.get_mut(key).and_then(|readers| readers.remove(&cache.connection.id));
        self.items_count -= usize::from(tracked.is_some());
        cache.tell(connections, Some(key));
    }

    /// Returns the caches that may have the key.
    fn forget(&mut self, key: &Bytes) -> Vec<Arc<Cache>> {
        let Some(readers) = self.by_key.remove(key) else { return Vec::new() };
        self.keys_bytes -= KEY_BYTES + key.len();
        self.items_count -= readers.len();
        readers.values().filter_map(Weak::upgrade).collect()
    }

    /// Any key may have changed.
    pub(super) fn invalidate_all(&mut self, connections: &Connections) {
        (self.by_key, self.items_count, self.keys_bytes) = Default::default();
        self.live().for_each(|cache| cache.tell(connections, None));
    }
}

/// The letters that invalidate some keys, or all. Their receivers share them.
#[derive(Default)]
struct Invalidation {
    keys: Option<Vec<Bytes>>,
    push: OnceCell<Arc<Letter>>,
    message: OnceCell<Arc<Letter>>,
}

impl Invalidation {
    fn of(keys: Option<Vec<Bytes>>) -> Invalidation {
        Invalidation { keys, ..Invalidation::default() }
    }

    fn as_push(&self) -> &Arc<Letter> {
        self.push.get_or_init(|| Letter::new(vec![Frame::text("invalidate"), self.frame()]))
    }

    /// For a subscriber with RESP2.
    fn as_message(&self) -> &Arc<Letter> {
        let items = || vec![Frame::text("message"), Frame::text("__redis__:invalidate"), self.frame()];
        self.message.get_or_init(|| Letter::new(items()))
    }

    fn frame(&self) -> Frame {
        self.keys.as_ref().map_or(Frame::Null, |keys| Frame::Array(keys.iter().cloned().map(Frame::Bulk).collect()))
    }
}

impl Cache {
    /// Holds an invalidation back if its entry may be one of the client's own. Returns whether it
    /// has.
    fn hold(&self, entry: Option<Index>, key: &Bytes) -> bool {
        let mut held = self.held.lock();
        let held = held.as_mut().filter(|held| held.len() < HELD_COUNT_MAX);
        held.zip(entry).map(|(held, index)| held.push((index, key.clone()))).is_some()
    }

    /// Invalidates the changed keys that have one of its prefixes, unless they are
    /// [held](Cache::hold). As in Redis, each prefix gets one message, with its keys in order.
    /// `last` is what another cache was sent, which is often the same.
    fn broadcast<'a>(
        &self,
        connections: &Connections,
        changed: impl Iterator<Item = (&'a Bytes, Option<Index>)>,
        last: &mut Invalidation,
    ) {
        let mut told = Vec::new();
        let prefixes = self.prefixes.lock();
        for (key, entry) in changed {
            if let Some(prefix) = prefixes.iter().find(|prefix| key.starts_with(prefix))
                && !self.hold(entry, key)
            {
                told.push((prefix.clone(), key));
            }
        }
        drop(prefixes);

        told.sort_unstable();
        told.dedup();
        for keys in told.chunk_by(|one, next| one.0 == next.0) {
            let keys = keys.iter().map(|(_, key)| *key);
            if !last.keys.as_ref().is_some_and(|last| last.iter().eq(keys.clone())) {
                *last = Invalidation::of(Some(keys.cloned().collect()));
            }
            self.send(connections, last);
        }
    }

    /// Invalidates a key, or all.
    fn tell(&self, connections: &Connections, key: Option<&Bytes>) {
        self.send(connections, &Invalidation::of(key.map(|key| vec![key.clone()])));
    }

    fn send(&self, connections: &Connections, invalidation: &Invalidation) {
        let redirect = u64::try_from(self.connection.activity.redirect.load(Relaxed)).ok().filter(|id| *id > 0);
        match redirect.map(|id| connections.get(id)) {
            None if has_pushes(&self.connection) => connections.post(&self.connection, invalidation.as_push()),
            None => {}
            Some(Some(other)) if has_pushes(&other) => connections.post(&other, invalidation.as_push()),
            Some(Some(other)) if is_subscriber(&other) => connections.post(&other, invalidation.as_message()),
            Some(_) => self.report_broken_redirect(connections),
        }
    }

    /// RESP2 has no way to say it.
    fn report_broken_redirect(&self, connections: &Connections) {
        let redirect = Frame::Integer(self.connection.activity.redirect.load(Relaxed));
        if has_pushes(&self.connection) {
            connections.post(&self.connection, &Letter::new(vec![Frame::text("tracking-redir-broken"), redirect]));
        }
    }
}

impl PubSub {
    /// The client of a proxy has resumed. The invalidations that others have redirected to it
    /// meanwhile are lost.
    pub(crate) fn repeat_redirected_invalidations(&self, resumed: &Connection) {
        for cache in self.listeners.lock().caches.live() {
            if cache.connection.activity.redirect.load(Relaxed) == resumed.id as i64 {
                cache.tell(&self.connections, None);
            }
        }
    }

    /// A connection has ended. If it has not sent all invalidations, their clients are told.
    pub(crate) fn report_lost_invalidations(&self, ended: &Connection) {
        if ended.mailbox.has_undelivered() {
            let redirects = |cache: &Arc<Cache>| cache.connection.activity.redirect.load(Relaxed) == ended.id as i64;
            self.listeners
                .lock()
                .caches
                .live()
                .filter(redirects)
                .for_each(|cache| cache.report_broken_redirect(&self.connections));
        }
    }
}

fn has_pushes(connection: &Connection) -> bool {
    connection.activity.protocol.load(Relaxed) == 3
}
