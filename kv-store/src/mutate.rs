//! The few ways in which pairs change. Each keeps the tree, the deadlines and the events in step.
//!
//! All of them work on the selected space. Selecting another one moves its tree out of the map of
//! spaces, so ops in space 0 never touch that map.

use bytes::Bytes;

use crate::chunks::Chunks;
use crate::collection::{Collection, Kind};
use crate::events::EventsPosition;
use crate::expiry::Expiry;
use crate::pair::{Body, Pair, PairRef, Version};
use crate::read_view::{PAIR_OVERHEAD_BYTES, ReadView};
use crate::space::{Space, SpaceMap};
use crate::store::Store;
use crate::tree::{Observe, Tree};

/// The state of a store at one moment, for undoing changes.
pub(crate) struct Savepoint {
    state: ReadView,
    expiry: Expiry,
    other_expiry: SpaceMap<Expiry>,
    events_end: EventsPosition,
}

impl Store {
    /// Selects a space, and returns the one that was selected.
    pub(crate) fn select(&mut self, space: Space) -> Space {
        let before = self.state.selected;
        if space != before {
            self.exchange_expiry(space, before);
            self.state.select(space);
        }
        before
    }

    /// Does to the deadlines what [`ReadView::exchange`] does to the pairs.
    fn exchange_expiry(&mut self, from: Space, to: Space) {
        let taken = self.other_expiry.replace(from, None);
        if taken.is_some() || self.expiry.count() > 0 {
            let expiry = std::mem::replace(&mut self.expiry, taken.unwrap_or_else(Expiry::new));
            self.other_expiry.replace(to, (expiry.count() > 0).then_some(expiry));
        }
    }

    pub(crate) fn expiry_of(&self, space: Space) -> Option<&Expiry> {
        if space == self.state.selected { Some(&self.expiry) } else { self.other_expiry.get(space) }
    }

    /// Sets the pair of `key`. A key that is present keeps its creation index.
    pub(crate) fn overwrite(&mut self, key: &[u8], pair: PairRef<'_>) {
        let ReadView { selected, clock_ms, .. } = self.state;
        self.state.is_extended |= selected != Space::ZERO || pair.is_chunked() || pair.kind() != Kind::String;
        let mut record = self.recorder.as_mut().map(|recorder| {
            move |old: Option<PairRef<'_>>, new: PairRef<'_>| {
                recorder.changed(selected, key, old.filter(|old| !old.is_expired(clock_ms)), Some(new));
            }
        });
        let observe = record.as_mut().map(|record| record as Observe<'_>);
        let replaced = self.state.tree.overwrite(key, pair, clock_ms, observe);
        self.expiry.change(key, replaced.and_then(|replaced| replaced.deadline_ms), pair.deadline_ms);
    }

    /// Changes the value of `key`, which must be live and chunked, and gives it this version.
    pub(crate) fn change_chunks(&mut self, key: &[u8], version: Version, change: impl FnOnce(&mut Chunks)) {
        if let Some(recorder) = &mut self.recorder {
            recorder.changed_in_place(self.state.selected, key, || self.state.get(key).expect("the key is live"));
        }
        self.state.tree.change_body(key, |body| {
            let Body::Chunks(mut chunks) = body else { unreachable!("the value is chunked") };
            change(&mut chunks);
            (Body::Chunks(chunks), Some(version))
        });
    }

    /// Edits the value of `key`, which must be live and a large collection. `change` returns its
    /// new version if it has changed anything.
    pub(crate) fn change_collection(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Collection) -> (Collection, Option<Version>),
    ) {
        let old =
            self.recorder.as_ref().and_then(|_| self.state.get(key)).map(|old| old.metadata().with_kind(old.kind()));
        let mut version = None;
        self.state.tree.change_body(key, |body| {
            let Body::Collection(mut collection) = body else { unreachable!("the value is a large collection") };
            (collection, version) = change(collection);
            (Body::Collection(collection), version)
        });
        if let (Some(recorder), Some(old), Some(version)) = (&mut self.recorder, old, version) {
            let mut new = old;
            new.version = version;
            recorder.changed(self.state.selected, key, Some(old), Some(new));
        }
    }

    /// Removes and returns the pair of `key`, even if it has expired.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Pair> {
        if let Some(recorder) = &mut self.recorder
            && let Some(old) = self.state.get(key)
        {
            recorder.changed(self.state.selected, key, Some(old), None);
        }
        let removed = self.state.tree.remove(key)?;
        self.expiry.change(key, removed.deadline_ms, None);
        Some(removed)
    }

    /// Removes all pairs of the selected space.
    pub(crate) fn clear(&mut self) {
        self.record_all(self.state.selected, Recording::Removed);
        self.state.tree = Tree::new(self.state.tree.secret().cloned());
        self.expiry = Expiry::new();
    }

    /// Exchanges the pairs of two spaces, in O(1) but for the events.
    pub(crate) fn swap(&mut self, a: Space, b: Space) {
        let selected = self.select(a);
        [a, b].into_iter().for_each(|space| self.record_all(space, Recording::Removed));
        self.exchange_expiry(b, b);
        self.state.exchange(b, b);
        self.state.is_extended = true;
        [a, b].into_iter().for_each(|space| self.record_all(space, Recording::Added));
        self.select(selected);
    }

    /// Records an event for each live pair of a space, or one for all if they are too many.
    fn record_all(&mut self, space: Space, recording: Recording) {
        let (Some(recorder), Some(tree)) = (&mut self.recorder, self.state.tree_of(space)) else { return };
        let total = tree.total();
        let bytes = total.bytes + total.count * PAIR_OVERHEAD_BYTES;
        if bytes > 0 && !recorder.has_room(recorder.listed_bytes + bytes) {
            return recorder.unlisted(space, matches!(recording, Recording::Added));
        }
        // Expired pairs take time too, although they have no events.
        recorder.listed_bytes += total.count;
        for (key, pair) in tree.range(b"", None).filter(|(_, pair)| !pair.is_expired(self.state.clock_ms)) {
            match recording {
                Recording::Removed => recorder.changed(space, key, Some(pair), None),
                Recording::Added => recorder.changed(space, key, None, Some(pair)),
            }
        }
    }

    /// Records the pairs that expire when the clock advances to `clock_ms`. They count as removed
    /// then, even if later entries free their memory.
    pub(crate) fn record_expiry_until(&mut self, clock_ms: u64) {
        if self.recorder.is_none() || self.next_deadline_ms().is_none_or(|first_ms| first_ms > clock_ms) {
            return;
        }
        let Store { recorder: Some(recorder), state, expiry, other_expiry, .. } = self else { return };
        let is_due = |first: &Option<(u64, Space)>| first.is_some_and(|(first_ms, _)| first_ms <= clock_ms);
        for (space, expiry) in [(state.selected, &*expiry)].into_iter().chain(other_expiry.iter_where(is_due)) {
            for key in expiry.between(state.clock_ms, clock_ms) {
                if !recorder.has_room(0) {
                    recorder.unlisted(space, false);
                    break;
                }
                recorder.changed(space, key, state.get_in(space, key), None);
            }
        }
    }

    /// The earliest deadline, and the first space that has it.
    pub(crate) fn first_deadline(&self) -> Option<(u64, Space)> {
        let own = self.expiry.first().map(|(deadline_ms, _)| (deadline_ms, self.state.selected));
        own.into_iter().chain(self.other_expiry.summary()).min()
    }

    /// Removes up to `most` expired pairs in order of deadline, space and key. Returns how many.
    pub(crate) fn remove_expired(&mut self, most: usize) -> usize {
        let (selected, mut count) = (self.state.selected, 0);
        while count < most
            && let Some((_, space)) = self.first_deadline().filter(|(first_ms, _)| *first_ms <= self.state.clock_ms)
        {
            self.select(space);
            let key = Bytes::copy_from_slice(self.expiry.first().expect("the space has a deadline").1);
            assert!(self.remove(&key).is_some(), "every deadline belongs to a stored pair");
            count += 1;
        }
        self.select(selected);
        self.expired_count += count as u64;
        count
    }

    /// Remembers the current state, in O(1). While the savepoint exists, nodes are copied before
    /// they change.
    pub(crate) fn savepoint(&self) -> Savepoint {
        let events_end = self.recorder.as_ref().map(|recorder| recorder.events.end()).unwrap_or_default();
        let (state, expiry, other_expiry) = (self.state.clone(), self.expiry.clone(), self.other_expiry.clone());
        Savepoint { state, expiry, other_expiry, events_end }
    }

    /// Undoes all changes since the savepoint, and drops their events.
    pub(crate) fn restore(&mut self, savepoint: Savepoint) {
        let Savepoint { state, expiry, other_expiry, events_end } = savepoint;
        (self.state, self.expiry, self.other_expiry) = (state, expiry, other_expiry);
        if let Some(recorder) = &mut self.recorder {
            recorder.undo(events_end);
        }
    }
}

#[derive(Clone, Copy)]
enum Recording {
    Removed,
    Added,
}
