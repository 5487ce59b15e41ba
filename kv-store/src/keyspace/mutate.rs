//! The few ways in which keys change. Each keeps the tree, the expiry times, the journal and the
//! undo log in step.
//!
//! All of them work on the selected space. Selecting another one moves its tree out of the map of
//! spaces, so ops in space 0 never touch that map.

use bytes::Bytes;

use super::journal::Journal;
use super::journal::mutation::{Edit, Mutation, owned};
use super::read_view::ReadView;
use super::removals::Removals;
use super::store::Store;
use crate::base::kind::Kind;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::storage::chunks::Chunks;
use crate::storage::digest::Secret;
use crate::storage::elements::Elements;
use crate::storage::expiry::{Due, ExpiryIndex, Subject};
use crate::storage::key_tree::Footprint;
use crate::storage::large::element::NAME_HASH_BYTES;
use crate::storage::large::{LargeBuf, LargeRef};
use crate::storage::tree::{Change, Observe};
use crate::storage::value::{Body, StoredValue, StoredValueRef};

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

    /// Does to the expiry times what [`ReadView::exchange`] does to the keys.
    fn exchange_expiry(&mut self, from: Space, to: Space) {
        let taken = self.other_expiry.replace(from, None);
        if taken.is_some() || !self.expiry.is_empty() {
            let expiry = std::mem::replace(&mut self.expiry, taken.unwrap_or_else(ExpiryIndex::new));
            self.other_expiry.replace(to, (!expiry.is_empty()).then_some(expiry));
        }
    }

    pub(crate) fn expiry_of(&self, space: Space) -> Option<&ExpiryIndex> {
        if space == self.state.selected { Some(&self.expiry) } else { self.other_expiry.get(space) }
    }

    /// Sets the pair of `key`. A key that is present keeps its creation index. Returns whether the
    /// key is new.
    pub(crate) fn overwrite(&mut self, key: &[u8], stored: StoredValueRef<'_>) -> bool {
        self.before_change_of(key);
        let ReadView { selected, clock_ms, .. } = self.state;
        self.state.is_extended |= selected != Space::ZERO || stored.is_chunked() || stored.kind() != Kind::String;
        self.state.packed_level = self.state.packed_level.max(stored.packed_level());
        let expired_fields = self.expired_fields_for_notice(key);
        let mut record = self.journal.recorder.as_mut().map(|recorder| {
            move |old: Option<StoredValueRef<'_>>, new: StoredValueRef<'_>| {
                recorder.changed(selected, key, old.and_then(|old| old.seen_at(clock_ms)), Some(new));
            }
        });
        let observe = record.as_mut().map(|record| record as Observe<'_>);
        let replaced = self.state.change_key(key, |tree| tree.overwrite(key, stored, clock_ms, observe));
        let due = replaced.unwrap_or_default();
        self.expiry.change(key, due, stored.due());
        self.report_if_expired(key, due, &expired_fields) || replaced.is_none()
    }

    /// Changes the value of `key`, which must be live and chunked, and gives it this version.
    pub(crate) fn change_chunks(&mut self, key: &[u8], version: Version, change: impl FnOnce(&mut Chunks)) {
        self.before_change_of(key);
        if let Some(recorder) = &mut self.journal.recorder {
            recorder.changed_in_place(self.state.selected, key, || self.state.get(key).expect("the key is live"));
        }
        self.change_body(key, |body| {
            let Body::Chunks(mut chunks) = body else { unreachable!("the value is chunked") };
            change(&mut chunks);
            (Body::Chunks(chunks), Some(version))
        });
    }

    /// Edits the value of `key`, which must be live. `change` returns its new version if it has
    /// changed anything.
    pub(crate) fn change_collection(
        &mut self,
        key: &[u8],
        found: FoundCollection,
        change: impl FnOnce(LargeBuf) -> (LargeBuf, Option<Version>),
    ) {
        self.before_change_of(key);
        let FoundCollection { old, due, flat } = found;
        let clock_ms = self.state.clock_ms;
        let mut changed = None;
        let noting = |large| {
            let (large, version) = change(large);
            changed = version.map(|version| Changed::of(old, version, large.as_ref(), clock_ms));
            (large, version)
        };
        let flat = match flat {
            Some(flat) => Some(noting(flat).0),
            None => self.change_trees(key, noting),
        };
        let Some(changed) = changed else { return };
        let mut new = old;
        if let Some(large) = flat {
            new.version = changed.version;
            self.state.change_key(key, |tree| tree.insert(key, new.with_large(large.as_ref(), 0)));
        }
        self.expiry.change(key, due, changed.due);
        if let Some(recorder) = &mut self.journal.recorder {
            new.version = changed.seen_version;
            recorder.changed(self.state.selected, key, Some(old), Some(new));
        }
    }

    /// Changes a collection in trees in place. Returns it if it is now small enough to be flat.
    fn change_trees(
        &mut self,
        key: &[u8],
        change: impl FnOnce(LargeBuf) -> (LargeBuf, Option<Version>),
    ) -> Option<LargeBuf> {
        let has_sums = self.has_sums();
        let mut flat = None;
        self.change_body(key, |body| {
            let Body::Collection(mut trees) = body else { unreachable!("the value is a large collection") };
            if !has_sums {
                trees.stop_hashing();
            }
            let (LargeBuf::Trees(trees), version) = change(LargeBuf::Trees(trees)) else { unreachable!("trees stay") };
            flat = version.and_then(|_| trees.to_flat_if_small()).map(LargeBuf::Flat);
            (Body::Collection(trees), version)
        });
        flat
    }

    fn change_body(&mut self, key: &[u8], change: impl Change) {
        self.state.change_key(key, |tree| tree.change_body(key, change));
    }

    /// Removes and returns the pair of `key`, even if it has expired. Also says whether it has not.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<(StoredValue, bool)> {
        self.before_change_of(key);
        let expired_fields = self.expired_fields_for_notice(key);
        let stored = self.state.tree.get(key)?;
        let footprint = Footprint::of(&stored);
        let live = stored.seen_at(self.state.clock_ms);
        if let (Some(recorder), Some(_)) = (&mut self.journal.recorder, live) {
            recorder.changed(self.state.selected, key, live, None);
        }
        let removed = (stored.to_stored(), live.is_some());
        self.expiry.change(key, footprint.due, Due::default());
        self.report_if_expired(key, footprint.due, &expired_fields);
        self.state.change_key(key, |tree| tree.remove_present(key, footprint));
        Some(removed)
    }

    /// Removes all pairs of the selected space.
    pub(crate) fn clear(&mut self) {
        self.before_change_of_all();
        self.record_all(self.state.selected, Recording::Removed);
        self.state.tree = self.state.tree.emptied();
        self.state.count_reserved();
        self.expiry = ExpiryIndex::new();
    }

    /// Exchanges the pairs of two spaces, in O(1).
    pub(crate) fn swap(&mut self, a: Space, b: Space) {
        self.before_change_of_all();
        let selected = self.select(a);
        self.record_all(a, Recording::Removed);
        self.record_all(b, Recording::Removed);
        self.exchange_expiry(b, b);
        self.state.exchange(b, b);
        self.state.count_reserved();
        self.state.is_extended = true;
        self.record_all(a, Recording::Added);
        self.record_all(b, Recording::Added);
        self.select(selected);
    }

    fn record_all(&mut self, space: Space, recording: Recording) {
        if let (Some(recorder), Some(tree)) = (&mut self.journal.recorder, self.state.tree_of(space)) {
            recorder.changed_all(space, tree, self.state.clock_ms, matches!(recording, Recording::Added));
        }
    }

    /// Records the keys that expire when the clock advances to `clock_ms`. They count as removed
    /// then, even if later entries free their memory.
    pub(crate) fn record_expiry_until(&mut self, clock_ms: u64) {
        if self.journal.recorder.is_none() || self.next_expiry_ms().is_none_or(|first_ms| first_ms > clock_ms) {
            return;
        }
        let Store { journal: Journal { recorder: Some(recorder), .. }, state, expiry, other_expiry, .. } = self else {
            return;
        };
        recorder.is_automatic = true;
        let is_due = |first: &Option<(u64, Space)>| first.is_some_and(|(first_ms, _)| first_ms <= clock_ms);
        for (space, expiry) in [(state.selected, &*expiry)].into_iter().chain(other_expiry.iter_where(is_due)) {
            for (_, key) in expiry.between(state.clock_ms, clock_ms).filter(|(subject, _)| *subject == Subject::Pair) {
                if !recorder.has_room(0) {
                    recorder.unlisted(space, false);
                    break;
                }
                recorder.changed(space, &key, state.get_in(space, &key), None);
            }
        }
        recorder.is_automatic = false;
    }

    /// The fields of a hash that has expired as a whole, if a notice has to name them.
    #[inline]
    fn expired_fields_for_notice(&self, key: &[u8]) -> Vec<Bytes> {
        if !self.wants_field_notices() {
            return Vec::new();
        }
        let clock_ms = self.state.clock_ms;
        let expired = self
            .state
            .tree
            .get(key)
            .filter(|stored| stored.kind().has_expiring_elements() && stored.is_expired(clock_ms));
        let Some(Elements::Large(hash)) = expired.and_then(|stored| stored.elements()) else { return Vec::new() };
        let fields = hash.by_expiry().take_while(|(at_ms, _)| *at_ms <= clock_ms);
        fields.map(|(_, field)| owned(&field[NAME_HASH_BYTES..])).collect()
    }

    /// Reports a key with these expiry times that is no longer stored, if it had expired. Returns
    /// whether it had. Unlike its event, this waits for its removal, which has a budget.
    fn report_if_expired(&mut self, key: &[u8], due: Due, expired_fields: &[Bytes]) -> bool {
        let Some(end_ms) = due.end_ms.filter(|end_ms| *end_ms <= self.state.clock_ms) else { return false };
        if let Some(field_ms) = due.field_ms.filter(|field_ms| *field_ms <= end_ms) {
            self.send_expiry_notice(key, "hexpired", expired_fields, field_ms..=end_ms);
            self.send_expiry_notice(key, "del", &[], end_ms..=end_ms);
        } else {
            self.send_expiry_notice(key, "expired", &[], end_ms..=end_ms);
        }
        self.record_edit(key, Edit::Expired);
        true
    }

    /// Adds an edit of a key in the selected space to the journal.
    pub(crate) fn record_edit(&mut self, key: &[u8], edit: Edit) {
        self.journal.record(|| Mutation::Key { space: self.state.selected, key: owned(key), edit });
    }

    /// The earliest expiry time, and the first space that has it.
    pub(crate) fn first_expiry(&self) -> Option<(u64, Space)> {
        let own = self.expiry.first_ms().map(|deadline_ms| (deadline_ms, self.state.selected));
        own.into_iter().chain(self.other_expiry.summary()).min()
    }

    /// Removes up to `most` expired keys and fields in order of expiry time, space and key. Returns
    /// how many.
    #[inline]
    pub(crate) fn remove_expired(&mut self, most: usize) -> usize {
        let is_due = |first_ms: u64| first_ms <= self.state.clock_ms;
        let has_expired = self.expiry.first_ms().is_some_and(is_due)
            || self.other_expiry.summary().is_some_and(|(first_ms, _)| is_due(first_ms));
        if has_expired { self.remove_due(most) } else { 0 }
    }

    fn remove_due(&mut self, most: usize) -> usize {
        let selected = self.state.selected;
        let mut count = 0;
        while count < most
            && let Some((_, space)) = self.first_expiry().filter(|(first_ms, _)| *first_ms <= self.state.clock_ms)
        {
            self.select(space);
            count += self.remove_first_due(most - count);
        }
        self.select(selected);
        count
    }

    /// Like [`Store::remove_expired`], for the selected space only.
    pub(crate) fn remove_expired_here(&mut self, most: usize) -> usize {
        let mut count = 0;
        while count < most && self.expiry.first_ms().is_some_and(|first_ms| first_ms <= self.state.clock_ms) {
            count += self.remove_first_due(most - count);
        }
        count
    }

    /// Removes the key of the selected space that has expired first, or up to `most` of its fields.
    fn remove_first_due(&mut self, most: usize) -> usize {
        let key = self.expiry.nth(0).expect("the space has a deadline");
        if self.state.get(&key).is_some() {
            return self.remove_expired_fields(&key, most);
        }
        assert!(self.remove(&key).is_some(), "every deadline belongs to a stored pair");
        self.count_removals(Removals { expired_count: 1, evicted_count: 0 });
        1
    }

    /// Removes up to `most` expired fields of a hash that has others. Returns how many.
    fn remove_expired_fields(&mut self, key: &[u8], most: usize) -> usize {
        let stored = self.state.tree.get(key).expect("the key is live");
        let Some(Elements::Large(hash)) = stored.elements() else { unreachable!("only large hashes have deadlines") };
        let count = hash.expired_count(self.state.clock_ms).min(most as u64);
        assert!(count > 0, "a live pair is due only for a field");
        let version = stored.version.after_expiry_of(count);
        let fields =
            || hash.by_expiry().take(count as usize).map(|(_, field)| owned(&field[NAME_HASH_BYTES..])).collect();
        let edit = self.journal.mutations.is_some().then(|| Edit::FieldsExpired(fields()));
        let named = if self.wants_field_notices() { fields() } else { Vec::new() };
        let mut times = hash.by_expiry().take(count as usize).map(|(at_ms, _)| at_ms);
        let first_ms = times.next().expect("a field has expired");
        let expiry_ms = first_ms..=times.last().unwrap_or(first_ms);
        let found = FoundCollection::of(stored, self.secret());
        let was_automatic = self.journal.set_automatic(true);
        self.change_collection(key, found, |mut hash| {
            hash.remove_earliest(count);
            (hash, Some(version))
        });
        self.journal.set_automatic(was_automatic);
        if let Some(edit) = edit {
            self.record_edit(key, edit);
        }
        self.send_expiry_notice(key, "hexpired", &named, expiry_ms);
        count as usize
    }
}

/// What the lookup of a large collection has found, so that its change needs no other one.
pub(crate) struct FoundCollection {
    /// The metadata and the kind.
    old: StoredValueRef<'static>,
    due: Due,
    /// A copy, unless it is in trees, which change in place.
    flat: Option<LargeBuf>,
}

impl FoundCollection {
    /// `stored` must be a large collection as the tree has it.
    pub(crate) fn of(stored: StoredValueRef<'_>, secret: &Secret) -> FoundCollection {
        let flat = match stored.large().expect("the value is a large collection") {
            flat @ LargeRef::Flat(_) => Some(flat.to_buf(secret)),
            LargeRef::Trees(_) => None,
        };
        FoundCollection { old: stored.metadata().with_kind(stored.kind()), due: stored.due(), flat }
    }
}

/// A large collection after its change.
struct Changed {
    version: Version,
    /// The version that reads see, which counts the expired fields of a hash.
    seen_version: Version,
    due: Due,
}

impl Changed {
    fn of(old: StoredValueRef<'_>, version: Version, large: LargeRef<'_>, clock_ms: u64) -> Changed {
        let mut new = old.with_large(large, 0);
        new.version = version;
        Changed { version, seen_version: new.seen_at(clock_ms).map_or(version, |seen| seen.version), due: new.due() }
    }
}

#[derive(Clone, Copy)]
enum Recording {
    Removed,
    Added,
}
