//! A leaf of the tree: the records of its pairs, one after the other in one allocation.
//!
//! ```text
//!   ends     [ 31 | 60 | 60 | 95 | ...
//!   records  [ record 0 | record 1 | record 3 | ...
//!   large    [ record 2, in its own allocation
//! ```
//!
//! So a pair needs little memory besides its key and value, and a search reads neighbouring memory.
//! A record that is too large to be moved whenever a neighbour changes has its own allocation.
//!
//! Copies of a leaf share all these allocations. While `records` is shared, a small record is
//! *deferred*: it is stored like a large one, and its old bytes stay unused in `records`. The next
//! change of `records` moves it back. So a write during a checkpoint needs memory for one record,
//! and not for all of its leaf.

mod open;

use std::mem;
use std::ops::Range;

use super::buffer::Buffer;
use super::cache::{prefetch, prefetch_start};
use super::change::Change;
use super::heads::Heads;
use super::places::Places;
use super::{LEAF_PAIRS_MAX, Large, fill, record, sorted};
use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::key_tree::Footprint;
use crate::storage::value::{Body, StoredValueRef};
use crate::storage::window::Window;

pub(super) use open::OpenLeaf;

/// Longest record inside a leaf. Longer ones get their own allocation.
const RECORD_BYTES_MAX: usize = 384;
/// Most bytes of all records inside a leaf.
pub(super) const RECORDS_BYTES_MAX: usize = RECORD_BYTES_MAX * LEAF_PAIRS_MAX;

/// The memory that a record in its own allocation needs besides its bytes, roughly.
const LARGE_OVERHEAD_BYTES: usize = 48;

/// The end of every record in a full leaf fits into two bytes.
const _: () = assert!(RECORDS_BYTES_MAX <= u16::MAX as usize);

/// At most [`LEAF_PAIRS_MAX`] pairs, sorted by key, without duplicates.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// For searching. Also holds the number of pairs.
    heads: Heads<LEAF_PAIRS_MAX>,
    /// The end of each record in `records`. Large records take no room there, unless deferred.
    ends: [u16; LEAF_PAIRS_MAX],
    records: Buffer,
    /// The positions of the large and the deferred records.
    large_places: Places,
    large: Vec<Large>,
    /// The memory that deferring has cost. Zero only if no record is deferred.
    deferred_bytes: u16,
}

impl Leaf {
    pub(super) fn new() -> Leaf {
        Leaf {
            heads: Heads::new(),
            ends: [0; LEAF_PAIRS_MAX],
            records: Buffer::of(&[]),
            large_places: Places::default(),
            large: Vec::new(),
            deferred_bytes: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.heads.count()
    }

    /// Returns the position of `key`, or the position where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.find(key, |at| self.key(at))
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        record::key(self.record(at))
    }

    /// The key and the pair at `at`.
    pub(super) fn stored(&self, at: usize) -> (&[u8], StoredValueRef<'_>) {
        if self.is_large(at) {
            let shared = &self.large[self.large_before(at)];
            let (key, stored) = record::read(shared);
            return (key, stored.sharing(shared));
        }
        record::read(self.record(at))
    }

    /// Prefetches what it takes to find a record.
    pub(super) fn prefetch_heads(&self) {
        self.heads.prefetch();
        prefetch(&self.ends);
        prefetch(&self.large);
    }

    /// Prefetches the record that is probably that of `key`. Reads no record.
    pub(super) fn prefetch_record_of(&self, key: &[u8]) {
        // A write looks at the reference count.
        prefetch_start(&self.records);
        match self.heads.candidates(key).next() {
            Some(at) if self.is_large(at) => prefetch_start(self.record(at)),
            Some(at) => prefetch(self.record(at)),
            None => {}
        }
    }

    /// Prefetches all records; of the large ones, only the beginning.
    pub(super) fn prefetch_records(&self) {
        prefetch(&self.records);
        self.large.iter().for_each(|large| prefetch_start(large));
    }

    /// The digest of the pair at `at`. Its sum is zero if there is no secret.
    pub(super) fn digest_at(&self, at: usize, secret: Option<&Secret>) -> RangeDigest {
        let (key, stored) = self.stored(at);
        self.digest_of_stored(at, key, &stored, secret)
    }

    /// The same for a caller that has read that pair.
    pub(super) fn digest_of_stored(
        &self,
        at: usize,
        key: &[u8],
        stored: &StoredValueRef<'_>,
        secret: Option<&Secret>,
    ) -> RangeDigest {
        match self.stored_contribution(at) {
            Some(contribution) => RangeDigest::of_one(key.len(), stored.size_bytes() as usize, contribution),
            None => super::kept_digest_of(key, stored, secret),
        }
    }

    /// The contribution of the pair at `at`, if its record stores it.
    pub(super) fn stored_contribution(&self, at: usize) -> Option<Sum> {
        record::contribution(self.record(at))
    }

    /// Flips a bit in the record at `at`, `from_end` bytes before its last one.
    #[cfg(test)]
    pub(super) fn flip_bit(&mut self, at: usize, from_end: usize) {
        let mut record = self.record(at).to_vec();
        let mut body = self.stored(at).1.body();
        match &mut body {
            Some(Body::Chunks(chunks)) => chunks.flip_bit(chunks.as_ref().len() - 1 - from_end),
            Some(Body::Collection(collection)) => collection.flip_bit(from_end),
            None => *record.iter_mut().nth_back(from_end).expect("the record is long enough") ^= 1,
        }
        if self.is_large(at) {
            let place = self.large_before(at);
            self.large[place] = Large::of(record.len(), body, |out| out.copy_from_slice(&record));
        } else {
            self.resize(at, record.len()).copy_from_slice(&record);
        }
    }

    /// The digest of the pairs at these positions.
    pub(super) fn digest(&self, positions: Range<usize>, secret: Option<&Secret>) -> RangeDigest {
        positions.map(|at| self.digest_at(at, secret)).sum()
    }

    /// Computes the contributions of all pairs, which must have been inserted with zeros instead.
    /// Returns the digest of the leaf.
    pub(super) fn hash(&mut self, secret: Option<&Secret>) -> RangeDigest {
        for at in 0..self.count() {
            if record::contribution(self.record(at)).is_none() {
                continue;
            }
            if let Some(secret) = secret.filter(|_| self.is_large(at)) {
                let place = self.large_before(at);
                self.large[place].change_chunks(|chunks| chunks.hash(secret));
            }
            let (key, pair) = self.stored(at);
            let contribution = super::kept_digest_of(key, &pair, secret).sum;
            let set = |record: &mut [u8]| record::set_contribution(record, contribution);
            if self.is_large(at) {
                let place = self.large_before(at);
                assert!(self.large[place].change(set), "a new leaf is not shared");
            } else {
                set(self.resize(at, self.span(at).len()));
            }
        }
        self.digest(0..self.count(), secret)
    }

    /// Replaces the pair at `at` with another one of the same key. `contribution` is its share of
    /// the sum, if that is [kept](record::kept).
    pub(super) fn replace(&mut self, at: usize, key: &[u8], stored: &StoredValueRef<'_>, contribution: Option<Sum>) {
        self.put(at, key, stored, contribution);
    }

    /// Changes the value at `at`, which must be outside its record. Returns its new digest and
    /// footprint.
    pub(super) fn change_body(
        &mut self,
        at: usize,
        key: &[u8],
        secret: Option<&Secret>,
        change: impl Change,
    ) -> (RangeDigest, Footprint) {
        let (_, before) = self.stored(at);
        let body = before.body().expect("the value is outside its record");
        let mut stored = before.metadata();
        // Without the record this is the only handle, unless a view has one.
        self.take_large(at);
        let (body, version) = change(body);
        stored.version = version.unwrap_or(stored.version);
        let stored = stored.with_body(&body);
        let digest = super::kept_digest_of(key, &stored, secret);
        self.put(at, key, &stored, Some(digest.sum));
        (digest, Footprint::of(&stored))
    }

    /// Inserts a pair at `at`, as returned by [`Leaf::find`]. The leaf must not be full.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], stored: &StoredValueRef<'_>, contribution: Option<Sum>) {
        assert!(self.count() < LEAF_PAIRS_MAX, "there is room");
        let count = self.count();
        self.ends.copy_within(at..count, at + 1);
        let has_prefix = self.heads.insert(at, key);
        self.ends[at] = self.start(at) as u16;
        self.large_places.open(at);
        self.put(at, key, stored, contribution);
        if !has_prefix {
            self.rebuild(self.count());
        }
    }

    /// Inserts a pair at `at`. If the leaf is full, splits it and returns the right part.
    pub(super) fn insert_or_split(
        &mut self,
        at: usize,
        key: &[u8],
        stored: &StoredValueRef<'_>,
        contribution: Option<Sum>,
    ) -> Option<Leaf> {
        if self.count() < LEAF_PAIRS_MAX {
            self.insert(at, key, stored, contribution);
            return None;
        }
        self.settle();
        let keep = fill::left_of_split(at, LEAF_PAIRS_MAX);
        let mut right = self.split_off(keep);
        if at <= keep {
            self.insert(at, key, stored, contribution);
        } else {
            right.insert(at - keep, key, stored, contribution);
        }
        Some(right)
    }

    pub(super) fn remove(&mut self, at: usize) {
        if !self.span(at).is_empty() {
            self.settle();
        }
        self.take_large(at);
        self.vacate(at);
        let count = self.count();
        self.ends.copy_within(at + 1..count, at);
        self.heads.remove(at);
        self.large_places.close(at);
    }

    /// Moves all pairs of `right` to the end of this leaf if room is left. Otherwise both leaves
    /// get half of the pairs.
    pub(super) fn share_with(&mut self, right: &mut Leaf) {
        self.settle();
        right.settle();
        let keep = fill::left_of_refill(self.count() + right.count(), LEAF_PAIRS_MAX);
        if self.count() < keep {
            let rest = right.split_off(keep - self.count());
            self.append(right);
            *right = rest;
        } else {
            let mut moved = self.split_off(keep);
            moved.append(right);
            *right = moved;
        }
    }

    /// Moves the records that begin in the window to new allocations.
    pub(super) fn compact(&mut self, mut window: Window) {
        if window.has_start() && !self.records.is_shared() {
            self.settle();
            self.records = Buffer::of(&[&self.records]);
        }
        for at in 0..if self.large.is_empty() { 0 } else { self.count() } {
            let (key, stored) = self.stored(at);
            let own = window.pass(RangeDigest::of_one(key.len(), stored.size_bytes() as usize, Sum::ZERO));
            if let Some(own) = own.filter(|_| self.is_large(at)) {
                let place = self.large_before(at);
                self.large[place].compact(own);
            }
        }
    }

    fn is_large(&self, at: usize) -> bool {
        self.large_places.has(at)
    }

    fn large_before(&self, at: usize) -> usize {
        self.large_places.before(at)
    }

    fn start(&self, at: usize) -> usize {
        if at == 0 { 0 } else { usize::from(self.ends[at - 1]) }
    }

    /// The bytes of `records` that belong to this position.
    fn span(&self, at: usize) -> Range<usize> {
        self.start(at)..usize::from(self.ends[at])
    }

    pub(super) fn record(&self, at: usize) -> &[u8] {
        if self.is_large(at) {
            return &self.large[self.large_before(at)];
        }
        &self.records[self.span(at)]
    }

    /// Writes the record of a pair at `at`, replacing the record there.
    fn put(&mut self, at: usize, key: &[u8], stored: &StoredValueRef<'_>, contribution: Option<Sum>) {
        let bytes = record::bytes(key, stored, contribution);
        let body = stored.body();
        let write = |out: &mut [u8]| record::write(key, stored, contribution, out);
        let is_small = fits_into_leaf(bytes, body.as_ref());
        if (is_small || !self.span(at).is_empty()) && !self.defers(if is_small { bytes } else { 0 }) {
            self.settle();
            if is_small {
                self.take_large(at);
                return write(self.resize(at, bytes));
            }
            self.vacate(at);
        }
        let place = self.large_before(at);
        if self.is_large(at) {
            let before = &mut self.large[place];
            if before.len() != bytes || body.is_some() || before.body().is_some() || !before.change(write) {
                *before = Large::of(bytes, body, write);
            }
        } else {
            sorted::insert(&mut self.large, place, Large::of(bytes, body, write));
            self.large_places.add(at);
        }
    }

    /// Whether a change of `records` is put off, which then takes this many bytes elsewhere. It is
    /// while they are shared, until that has cost half as much memory as a copy.
    fn defers(&mut self, bytes: usize) -> bool {
        let deferred_bytes = usize::from(self.deferred_bytes) + bytes + LARGE_OVERHEAD_BYTES;
        let defers = self.records.is_shared() && deferred_bytes <= self.records.len() / 2;
        if defers {
            self.deferred_bytes = deferred_bytes as u16;
        }
        defers
    }

    /// Moves the deferred records into `records`, and removes the unused bytes there.
    fn settle(&mut self) {
        if mem::take(&mut self.deferred_bytes) == 0 {
            return;
        }
        for at in 0..self.count() {
            let Some(large) = self.is_large(at).then(|| &self.large[self.large_before(at)]) else { continue };
            if !fits_into_leaf(large.len(), large.body()) {
                self.vacate(at);
            } else if let Some(record) = self.take_large(at) {
                self.resize(at, record.len()).copy_from_slice(&record);
            }
        }
        self.large.shrink_to_fit();
    }

    /// Removes the record at `at` if it has its own allocation. Its position stays.
    fn take_large(&mut self, at: usize) -> Option<Large> {
        let large = self.is_large(at).then(|| self.large.remove(self.large_before(at)));
        self.large_places.remove(at);
        large
    }

    /// Removes the bytes of this position from `records`.
    fn vacate(&mut self, at: usize) {
        if !self.span(at).is_empty() {
            self.resize(at, 0);
        }
    }

    /// Gives this position so many bytes of `records`, and returns them. They are arbitrary, unless
    /// their number stays and `records` is not shared.
    fn resize(&mut self, at: usize, bytes: usize) -> &mut [u8] {
        let span = self.span(at);
        let count = self.count();
        if bytes != span.len() {
            for end in &mut self.ends[at..count] {
                *end = (usize::from(*end) + bytes - span.len()) as u16;
            }
        }
        self.records.splice(span, bytes)
    }

    /// Keeps the first `keep` pairs, and returns the others.
    fn split_off(&mut self, keep: usize) -> Leaf {
        let start = self.start(keep);
        let large = self.large_before(keep);
        let mut right = Leaf::new();
        let moved = self.count() - keep;
        for (to, from) in right.ends.iter_mut().zip(&self.ends[keep..keep + moved]) {
            *to = from - start as u16;
        }
        right.records = Buffer::of(&[&self.records[start..]]);
        right.large = self.large.split_off(large);
        self.large.shrink_to_fit();
        right.large_places = self.large_places.split_off(keep);
        self.records = Buffer::of(&[&self.records[..start]]);
        self.rebuild(keep);
        right.rebuild(moved);
        right
    }

    /// Appends the pairs of `right`, whose keys are greater. There must be room.
    fn append(&mut self, right: &Leaf) {
        let start = self.records.len();
        let count = self.count();
        for at in 0..right.count() {
            self.ends[count + at] = start as u16 + right.ends[at];
        }
        self.records = Buffer::of(&[&self.records, &right.records]);
        self.large.extend_from_slice(&right.large);
        self.large_places.append(right.large_places, count);
        self.rebuild(count + right.count());
    }

    /// Rebuilds the heads for the first `count` pairs.
    fn rebuild(&mut self, count: usize) {
        let mut heads = mem::replace(&mut self.heads, Heads::new());
        heads.rebuild(count, |at| self.key(at));
        self.heads = heads;
    }
}

/// Whether a record of this length belongs inside its leaf.
fn fits_into_leaf(bytes: usize, body: Option<&Body>) -> bool {
    bytes <= RECORD_BYTES_MAX && body.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;
    use kv_wal::Index;

    #[test]
    fn memory_is_returned_when_values_shrink() {
        let value = [7; 300];
        let stored = |bytes| StoredValueRef::new(&value[..bytes], Version::default(), Index::ZERO, None);
        let mut leaf = Leaf::new();
        for at in 0..LEAF_PAIRS_MAX {
            leaf.insert(at, &[at as u8], &stored(300), None);
        }
        assert!(leaf.records.capacity() >= 300 * LEAF_PAIRS_MAX);
        for at in 0..LEAF_PAIRS_MAX {
            leaf.replace(at, &[at as u8], &stored(1), None);
        }
        assert!(leaf.records.capacity() <= 2 * leaf.records.len() + 128, "{}", leaf.records.capacity());
    }

    fn values(leaf: &Leaf) -> Vec<Vec<u8>> {
        (0..leaf.count()).map(|at| leaf.stored(at).1.stored_bytes().to_vec()).collect()
    }

    fn set(leaf: &mut Leaf, at: usize, value: &[u8]) {
        let (key, stored) = ([at as u8], StoredValueRef::new(value, Version::default(), Index::ZERO, None));
        if at < leaf.count() { leaf.replace(at, &key, &stored, None) } else { leaf.insert(at, &key, &stored, None) }
    }

    #[test]
    fn a_write_to_a_copy_leaves_the_records_shared() {
        let mut leaf = Leaf::new();
        (0..7).for_each(|at| set(&mut leaf, at, &[1; 200]));
        let (view, mut expected) = (leaf.clone(), values(&leaf));
        expected.push(Vec::new());
        for (at, value) in [(2, &[2; 100][..]), (4, &[4; 1000]), (7, &[7; 200])] {
            set(&mut leaf, at, value);
            expected[at] = value.to_vec();
        }
        assert!(leaf.records.is_shared());
        assert_eq!((values(&leaf), values(&view)), (expected.clone(), vec![vec![1; 200]; 7]));

        drop(view);
        set(&mut leaf, 0, &[1; 200]);
        assert_eq!(values(&leaf), expected);
        assert!(leaf.large.len() == 1 && leaf.span(4).is_empty(), "only the large record is still outside");
    }

    #[test]
    fn many_writes_to_a_copy_copy_the_records() {
        let mut leaf = Leaf::new();
        (0..8).for_each(|at| set(&mut leaf, at, &[1; 200]));
        let view = leaf.clone();
        (0..4).for_each(|at| set(&mut leaf, at, &[2; 200]));
        assert!(leaf.large.is_empty() && !view.records.is_shared());
        assert_eq!((&values(&leaf)[3..5], values(&view)), (&[vec![2; 200], vec![1; 200]][..], vec![vec![1; 200]; 8]));
    }
}
