//! The one stream of events from apply, which all watches of a node share.
//!
//! ```text
//!   dropped   | from ... events ... events ... | next: not applied yet
//!                              ^ the first unread entry of a watch
//! ```
//!
//! The store records events while it applies an entry. The applier moves them here, and tells the
//! watches that they concern. It never waits for a watch. One that reads too slowly finds that its
//! entry was dropped, and ends with an error. One that nothing concerns never falls behind.
//!
//! The history begins with the first watch. When no watch is left, it goes on until it is full, so
//! that a watch can be resumed. Then it ends, unless it is kept for ever.
//!
//! If the state differs from the majority's, watches may have been told wrong values. So all of
//! them end, and none can be resumed from before the entry at which the state was right again.

pub(super) mod by_name;
pub(super) mod visits;

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kv_store::journal::{Event, Message, Recorded};
use kv_store::unstable::StoreExt;
use kv_store::{KeyChange, Outcome, Space, Store};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::by_name::Place;
use super::feed::{Feeding, Feeds};
use super::messages::RecentMessages;
use super::recent::Recent;
use super::subscribers::{Selection, Subscriber, SubscriberId, Subscribers};
use super::tail::{Tailing, Tails};
use crate::driver::error::ChangesError;
use crate::driver::observer::Observer;
use crate::driver::shared::Shared;
use crate::driver::state::replicated::{Effect, Replicated, command_in};
use crate::planted::{self, Mistake};
use crate::types::{Entry, Index, kind};

/// A watch looks at about this many events at once, during which the applier may have to wait.
const PART_EVENTS: usize = 1024;
/// For so many ended watches, large values are still kept for a while.
const ENDED_COUNT_MAX: usize = 256;

/// All changes of one entry that a [`Watch`](crate::changes::Watch) selects. The changes of a
/// transaction are in one update, so a copy of the data never shows a part of them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Update {
    /// The index of the entry. To continue later, [start after it](crate::changes::Watch::after).
    pub index: Index,
    /// The replicated clock at this entry, in milliseconds since 1970.
    pub stamp_ms: u64,
    /// The changes, in key order. There is at least one, and one for each key.
    pub changes: Vec<KeyChange>,
}

/// The newest changes of a node.
pub(super) struct History {
    kept: Arc<Mutex<Kept>>,
    /// Whether a tail may need mutations. It changes only while the state is locked.
    wants_mutations: AtomicBool,
    bytes_max: usize,
}

struct Kept {
    recent: Recent,
    messages: RecentMessages,
    /// The first entry from which on all events are kept.
    from: Index,
    /// The first entry that has not been applied. `None` while nothing is kept.
    next: Option<Index>,
    subscribers: Subscribers,
    feeds: Feeds,
    tails: Tails,
    /// Watches that may come back, each with `added_bytes` at its end.
    ended: VecDeque<(Selection, u64)>,
    /// The size of all events so far.
    added_bytes: u64,
    /// Whether the last batch of entries has pushed out older events.
    is_full: bool,
    /// Whether it goes on without watches.
    is_permanent: bool,
    /// Whether the state differs from the majority's. Then no changes are told.
    is_wrong: bool,
}

impl Kept {
    /// Forgets everything before the entry `next`. If the state has been beyond it, it also takes
    /// later entries until a watch can be resumed.
    fn restart(&mut self, next: Index) {
        if let Some(before) = self.next {
            self.subscribers.tell_all(before);
        }
        if !planted::is(Mistake::FeedWithoutGap) {
            self.feeds.add_gap();
        }
        self.tails.end();
        let passed = self.next.filter(|passed| *passed > next).map_or(next, Index::next);
        self.from = self.from.max(passed);
        self.next = Some(next);
        self.recent.clear();
        self.messages.restart_after(self.from.prev());
    }

    fn check(&self, from: Index) -> Result<(), ChangesError> {
        if self.is_wrong {
            Err(ChangesError::Gone { from, oldest: self.from.max(from).next() })
        } else if from < self.from {
            Err(ChangesError::Gone { from, oldest: self.from })
        } else {
            Ok(())
        }
    }

    /// Whether a watch may ask for the large values of a key.
    fn is_watched(&self, space: Space, key: &[u8]) -> bool {
        self.subscribers.want_values_of(space, key) || self.ended.iter().any(|(ended, _)| ended.has(space, key))
    }
}

/// Removes a listener of one channel or key from its history when it is dropped. No entry would
/// find out that it is gone.
pub(super) struct Listening {
    kept: Weak<Mutex<Kept>>,
    listener: Listener,
}

enum Listener {
    Feed(Place),
    Tail(Place),
}

impl Drop for Listening {
    fn drop(&mut self) {
        let Some(kept) = self.kept.upgrade() else { return };
        match &self.listener {
            Listener::Feed(place) => kept.lock().feeds.by_channel.remove(place),
            Listener::Tail(place) => kept.lock().tails.by_key.remove(place),
        }
    }
}

/// The place of one watch in a history.
pub(super) struct Subscription {
    history: Arc<History>,
    id: SubscriberId,
    /// Is notified when there may be something to read.
    pub(super) news: Arc<Notify>,
}

/// What a watch has read.
#[derive(Debug, PartialEq)]
pub(super) enum Part {
    /// The next updates, which may be none. More may follow at once.
    Updates(Vec<Update>),
    /// Nothing is left.
    End,
    /// It wants this entry next, and this node has not reached the one before.
    Ahead(Index),
}

impl History {
    pub(super) fn new(bytes_max: usize) -> History {
        let kept = Kept {
            recent: Recent::new(bytes_max),
            messages: RecentMessages::default(),
            from: Index::ZERO,
            next: None,
            subscribers: Subscribers::default(),
            feeds: Feeds::default(),
            tails: Tails::default(),
            ended: VecDeque::new(),
            added_bytes: 0,
            is_full: false,
            is_permanent: false,
            is_wrong: false,
        };
        History { kept: Arc::new(Mutex::new(kept)), wants_mutations: false.into(), bytes_max }
    }

    /// Runs `work` on the history of a node, which begins now if it has none. No entry is applied
    /// meanwhile, and the history has all entries after it.
    pub(super) fn with<T>(shared: &Shared<Store>, bytes_max: usize, work: impl FnOnce(&Arc<History>) -> T) -> T {
        let state = shared.look();
        let history = shared.observation.begin(|| History::new(bytes_max));
        history.begin(state.applied.index.next(), || shared.is_diverged.load(Ordering::Acquire));
        work(&history)
    }

    /// Begins to keep events from the entry `next` on, unless it does so already. The state must be
    /// locked until this has a subscriber, or is permanent.
    pub(super) fn begin(&self, next: Index, is_wrong: impl FnOnce() -> bool) {
        let mut kept = self.kept.lock();
        // Under this lock, because the result of a comparison can arrive at any time.
        kept.is_wrong = is_wrong();
        if kept.next.is_none() {
            kept.restart(next);
        }
    }

    pub(super) fn make_permanent(&self) {
        self.kept.lock().is_permanent = true;
    }

    pub(super) fn keep_messages(&self, bytes_max: usize) {
        let mut kept = self.kept.lock();
        kept.messages.set_limit(bytes_max);
        kept.is_permanent = true;
    }

    /// Drops all messages, and returns the last entry that was applied.
    #[cfg(feature = "testing")]
    pub(super) fn forget_messages(&self) -> Index {
        let mut kept = self.kept.lock();
        let last = kept.next.map_or(Index::ZERO, Index::prev);
        kept.messages.restart_after(last);
        last
    }

    /// See [`ReplicatedStore::messages_after`](super::ReplicatedStore::messages_after).
    pub(super) fn messages_after(
        &self,
        last: Index,
        mut is_wanted: impl FnMut(&Message) -> bool,
    ) -> Option<(Vec<(Index, Message)>, Index)> {
        let kept = self.kept.lock();
        let applied = kept.next.filter(|_| !kept.is_wrong)?.prev();
        let wanted = kept.messages.after(last)?.filter(|(_, message)| is_wanted(message));
        Some((wanted.cloned().collect(), applied))
    }

    /// Adds a feed. One of a single channel lasts as long as the result.
    pub(super) fn add_feed(&self, feed: Feeding, channel: Option<Bytes>) -> Option<Listening> {
        let mut kept = self.kept.lock();
        kept.is_permanent = true;
        kept.feeds.add(feed, channel).map(|place| self.listening(Listener::Feed(place)))
    }

    /// Adds a tail. One of a single key lasts as long as the result.
    pub(super) fn add_tail(&self, tail: Tailing) -> Option<Listening> {
        let mut kept = self.kept.lock();
        kept.is_permanent = true;
        if kept.is_wrong {
            tail.end();
            return None;
        }

        self.wants_mutations.fetch_or(tail.wants_mutations(), Ordering::Relaxed);
        kept.tails.add(tail).map(|place| self.listening(Listener::Tail(place)))
    }

    fn listening(&self, listener: Listener) -> Listening {
        Listening { kept: Arc::downgrade(&self.kept), listener }
    }

    /// The store asks about a key when it needs to know, so a new watch costs it nothing. Therefore
    /// `kept` must not be locked while an entry is applied.
    fn record_events(&self, store: &mut Store) {
        let kept = self.kept.clone();
        store.record_events_with(self.bytes_max, move |space, key| kept.lock().is_watched(space, key));
    }

    /// Subscribes to the entries that are not applied yet.
    pub(super) fn subscribe(self: &Arc<History>, selection: Selection, wants_values: bool) -> Subscription {
        let mut kept = self.kept.lock();
        let news = Arc::<Notify>::default();
        let unread_from = kept.next.filter(|next| kept.check(*next).is_err());
        let id = kept.subscribers.add(Subscriber {
            selection,
            wants_values,
            wants_removals: wants_values,
            unread_from,
            news: news.clone(),
        });
        Subscription { history: self.clone(), id, news }
    }

    pub(super) fn for_each_event_from(&self, from: Index, mut visit: impl FnMut(Index, Event<'_>)) -> bool {
        let kept = self.kept.lock();
        if kept.check(from).is_err() {
            return false;
        }
        for (index, _, events) in kept.recent.entries_from(from) {
            events.for_each(|event| visit(index, event));
        }
        true
    }

    /// Whether an entry from `from` on has written one of these keys, or that is unknown.
    pub(super) fn may_have_written(&self, keys: &HashSet<(Space, &[u8])>, from: Index) -> bool {
        let spaces: BTreeSet<Space> = keys.iter().map(|(space, _)| *space).collect();
        let kept = self.kept.lock();
        let concerns = |event: Event<'_>| match event {
            Event::Changed { space, key, new, .. } => !new.is_absent() && keys.contains(&(space, key)),
            Event::Unlisted { space, are_added } => are_added && spaces.contains(&space),
            _ => false,
        };
        kept.check(from).is_err() || kept.recent.entries_from(from).any(|(.., mut events)| events.any(concerns))
    }
}

impl Subscription {
    /// Continues with the entry `next`.
    pub(super) fn seek(&self, next: Index) {
        self.history.kept.lock().subscribers.get(self.id).unread_from = Some(next);
    }

    pub(super) fn include_removals(&self) {
        self.history.kept.lock().subscribers.get(self.id).wants_removals = true;
    }

    /// Counts all entries so far as read.
    pub(super) fn skip(&self) {
        self.history.kept.lock().subscribers.get(self.id).unread_from = None;
    }

    /// The first entry that may concern it and that it has not read, and whether there is one.
    pub(super) fn next(&self) -> (Index, bool) {
        let mut kept = self.history.kept.lock();
        let unread_from = kept.subscribers.get(self.id).unread_from;
        (unread_from.or(kept.next).expect("a history with a subscriber goes on"), unread_from.is_some())
    }

    pub(super) fn read(&self) -> Result<Part, ChangesError> {
        let kept = &mut *self.history.kept.lock();
        let Some(from) = kept.subscribers.get(self.id).unread_from else { return Ok(Part::End) };
        kept.check(from)?;
        if kept.next.is_some_and(|next| next < from) {
            return Ok(Part::Ahead(from));
        }
        let subscriber = kept.subscribers.get(self.id);
        let mut updates = Vec::new();
        let mut events_count = 0;
        subscriber.unread_from = None;
        for (index, stamp_ms, events) in kept.recent.entries_from(from) {
            let counted = events.inspect(|_| events_count += 1);
            let Some(changes) = changes(counted, &subscriber.selection) else {
                subscriber.unread_from = Some(index);
                let gone = ChangesError::Gone { from: index, oldest: index.next() };
                return if updates.is_empty() { Err(gone) } else { Ok(Part::Updates(updates)) };
            };
            if !changes.is_empty() {
                updates.push(Update { index, stamp_ms, changes });
            }
            if events_count >= PART_EVENTS {
                subscriber.unread_from = Some(index.next());
                break;
            }
        }
        Ok(Part::Updates(updates))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let kept = &mut *self.history.kept.lock();
        let Subscriber { selection, wants_values, .. } = kept.subscribers.remove(self.id);
        if wants_values {
            kept.ended.push_back((selection, kept.added_bytes));
            kept.ended.drain(..kept.ended.len().saturating_sub(ENDED_COUNT_MAX));
        }
    }
}

/// What the events of one entry have made of the selected keys; `None` if not all of it was kept.
fn changes<'a>(events: impl Iterator<Item = Event<'a>>, selection: &Selection) -> Option<Vec<KeyChange>> {
    let mut sides = BTreeMap::<&[u8], [Recorded<'_>; 2]>::new();
    for event in events {
        match event {
            Event::Changed { space, key, old, new } if selection.has(space, key) => {
                sides.entry(key).or_insert([old, new])[1] = new;
            }
            Event::Unlisted { space, .. } if space == selection.space => return None,
            _ => {}
        }
    }
    let stored = |side: Recorded<'_>| if side.is_absent() { Some(None) } else { side.to_stored().map(Some) };
    let mut changes = Vec::new();
    for (key, [old, new]) in sides {
        let old = stored(old)?;
        let new = stored(new)?;
        if old.as_ref().map(|stored| stored.version) != new.as_ref().map(|stored| stored.version) {
            changes.push(KeyChange::new(Bytes::copy_from_slice(key), old, new));
        }
    }
    Some(changes)
}

/// An entry with more mutations ends the tails that need them.
const ENTRY_MUTATIONS_BYTES_MAX: usize = 512 << 20;

impl Observer<Store> for History {
    fn apply(&self, state: &mut Replicated<Store>, entry: &Entry) -> Effect<Outcome> {
        let parts = command_in(entry).and_then(|command| state.machine.parts_of(command));
        let wants_mutations = self.wants_mutations.load(Ordering::Relaxed);
        state.machine.record_mutations(wants_mutations);
        state.machine.limit_mutations(ENTRY_MUTATIONS_BYTES_MAX);
        let effect = state.apply(entry);
        let index = entry.index();
        let stamp_ms = state.stamp_ms();
        let kept = &mut *self.kept.lock();
        kept.next = Some(index.next());
        if entry.kind() == kind::STEP {
            // It has changed all expiry times, and reports none.
            kept.tails.end();
        }
        if state.machine.has_too_many_mutations() {
            kept.tails.overrun();
        }
        let mutations = if wants_mutations { state.machine.take_mutations() } else { Vec::new() };
        kept.tails.add_entry(entry, parts.as_ref(), &effect, &mutations, &mut state.machine);
        if wants_mutations && !kept.tails.want_mutations() {
            self.wants_mutations.store(false, Ordering::Relaxed);
        }
        let messages = state.machine.take_messages();
        if let Some(events) = state.machine.events_mut().filter(|_| !kept.is_wrong) {
            kept.feeds.add_entry(index, events, &messages);
        }
        if !messages.is_empty() {
            kept.messages.add(index, messages);
        }
        match state.machine.events_mut() {
            Some(events) if events.is_empty() => {}
            Some(events) => {
                if !kept.subscribers.is_empty() {
                    events.iter().for_each(|event| kept.subscribers.tell(index, &event));
                }
                kept.added_bytes += (events.bytes() + events.large_bytes()) as u64;
                if let Some(dropped) = kept.recent.add(index, stamp_ms, events) {
                    kept.from = kept.from.max(dropped.next());
                    kept.is_full = true;
                }
            }
            // This entry has created the store.
            None => self.record_events(&mut state.machine),
        }
        effect
    }

    fn begin_batch(&self, state: &mut Replicated<Store>) {
        let kept = &mut *self.kept.lock();
        let is_forgotten = |(_, at): &mut (Selection, u64)| kept.added_bytes - *at > self.bytes_max as u64;
        while kept.ended.pop_front_if(is_forgotten).is_some() {}
        if state.machine.events_mut().is_none() {
            self.record_events(&mut state.machine);
        }
    }

    fn finish_batch(&self, state: &mut Replicated<Store>) -> bool {
        let mut kept = self.kept.lock();
        let ends = std::mem::take(&mut kept.is_full) && kept.subscribers.is_empty() && !kept.is_permanent;
        if ends {
            kept.recent.clear();
            kept.next = None;
            state.machine.stop_recording();
        }
        !ends
    }

    fn state_replaced(&self, last: Index) {
        self.kept.lock().restart(last.next());
    }

    fn state_compared(&self, is_diverged: bool) {
        let mut kept = self.kept.lock();
        kept.is_wrong = is_diverged;
        if let Some(next) = kept.next {
            kept.restart(next);
        }
    }
}

#[cfg(test)]
mod tests;
