//! A leaf of the tree: the records of its pairs, one after the other in one allocation.
//!
//! ```text
//!   ends     [ 31 | 60 | 60 | 95 | ...
//!   records  [ record 0 | record 1 | record 3 | ...
//!   large    [ record 2, in its own allocation
//! ```
//!
//! So a leaf is copied by copying bytes, a pair needs little memory besides its key and value, and
//! a search reads neighbouring memory. A record that is too large to be moved whenever a neighbour
//! changes has its own allocation, which copies of the leaf share.

use std::mem;

use super::cache::{prefetch, prefetch_start};
use super::change::Change;
use super::heads::Heads;
use super::large::Large;
use super::places::Places;
use super::{LEAF_PAIRS_MAX, fill, record, sorted};
use crate::digest::{RangeDigest, Secret, Sum};
use crate::pair::PairRef;

/// Longest record inside a leaf. Longer ones get their own allocation.
const RECORD_BYTES_MAX: usize = 384;

/// The memory for records grows in steps of this size. Small steps waste little memory, which is
/// what limits a store.
const SPARE_BYTES: usize = 128;

/// The end of every record in a full leaf fits into two bytes.
const _: () = assert!(RECORD_BYTES_MAX * LEAF_PAIRS_MAX <= u16::MAX as usize);

/// At most [`LEAF_PAIRS_MAX`] pairs, sorted by key, without duplicates.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// For searching. Also holds the number of pairs.
    heads: Heads<LEAF_PAIRS_MAX>,
    /// The end of each record in `records`. Large records take no room there.
    ends: [u16; LEAF_PAIRS_MAX],
    records: Vec<u8>,
    /// The positions of the large records.
    large_places: Places,
    large: Vec<Large>,
}

impl Leaf {
    pub(super) fn new() -> Leaf {
        Leaf {
            heads: Heads::new(),
            ends: [0; LEAF_PAIRS_MAX],
            records: Vec::new(),
            large_places: Places::default(),
            large: Vec::new(),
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
    pub(super) fn pair(&self, at: usize) -> (&[u8], PairRef<'_>) {
        if self.is_large(at) {
            let shared = &self.large[self.large_before(at)];
            let (key, pair) = record::read(shared);
            return (key, pair.sharing(shared));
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
        let (key, pair) = self.pair(at);
        match record::contribution(self.record(at)) {
            Some(contribution) => RangeDigest::of_one(key.len(), pair.size_bytes() as usize, contribution),
            None => super::digest_of(key, &pair, secret),
        }
    }

    /// The contribution of the pair at `at`, if its record stores it.
    pub(super) fn stored_contribution(&self, at: usize) -> Option<Sum> {
        record::contribution(self.record(at))
    }

    /// Flips a bit in the record at `at`, `from_end` bytes before its last one.
    #[cfg(test)]
    pub(super) fn flip_bit(&mut self, at: usize, from_end: usize) {
        use crate::pair::Body;

        let (mut record, mut body) = (self.record(at).to_vec(), self.pair(at).1.body());
        match &mut body {
            Some(Body::Chunks(chunks)) => chunks.flip_bit(chunks.as_ref().len() - 1 - from_end),
            Some(Body::Collection(collection)) => collection.flip_bit(from_end),
            None => *record.iter_mut().nth_back(from_end).expect("the record is long enough") ^= 1,
        }
        if self.is_large(at) {
            let place = self.large_before(at);
            self.large[place] = Large::of(record.len(), body, |out| out.copy_from_slice(&record));
        } else {
            let start = self.start(at);
            self.records[start..][..record.len()].copy_from_slice(&record);
        }
    }

    /// The digest of the pairs at these positions.
    pub(super) fn digest(&self, positions: std::ops::Range<usize>, secret: Option<&Secret>) -> RangeDigest {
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
            let (key, pair) = self.pair(at);
            let contribution = super::kept_digest_of(key, &pair, secret).sum;
            let set = |record: &mut [u8]| record::set_contribution(record, contribution);
            if self.is_large(at) {
                let place = self.large_before(at);
                assert!(self.large[place].change(set), "a new leaf is not shared");
            } else {
                let (start, end) = (self.start(at), usize::from(self.ends[at]));
                set(&mut self.records[start..end]);
            }
        }
        self.digest(0..self.count(), secret)
    }

    /// Replaces the pair at `at` with another one of the same key. `contribution` is its share of
    /// the sum.
    pub(super) fn replace(&mut self, at: usize, key: &[u8], pair: &PairRef<'_>, contribution: Sum) {
        self.put(at, key, pair, contribution);
    }

    /// Changes the value at `at`, which must be outside its record. Returns its new digest.
    pub(super) fn change_body(
        &mut self,
        at: usize,
        key: &[u8],
        secret: Option<&Secret>,
        change: impl Change,
    ) -> RangeDigest {
        let (_, before) = self.pair(at);
        let (body, mut pair) = (before.body().expect("the value is outside its record"), before.metadata());
        // Without the record this is the only handle, unless a view has one.
        self.large.remove(self.large_before(at));
        self.large_places.remove(at);
        let (body, version) = change(body);
        pair.version = version.unwrap_or(pair.version);
        let pair = pair.with_body(&body);
        let digest = super::kept_digest_of(key, &pair, secret);
        self.put(at, key, &pair, digest.sum);
        digest
    }

    /// Inserts a pair at `at`, as returned by [`Leaf::find`]. The leaf must not be full.
    pub(super) fn insert(&mut self, at: usize, key: &[u8], pair: &PairRef<'_>, contribution: Sum) {
        assert!(self.count() < LEAF_PAIRS_MAX, "there is room");
        let count = self.count();
        self.ends.copy_within(at..count, at + 1);
        let has_prefix = self.heads.insert(at, key);
        self.ends[at] = self.start(at) as u16;
        self.large_places.open(at);
        self.put(at, key, pair, contribution);
        if !has_prefix {
            self.rebuild(self.count());
        }
    }

    /// Inserts a pair at `at`. If the leaf is full, splits it and returns the right part.
    pub(super) fn insert_or_split(
        &mut self,
        at: usize,
        key: &[u8],
        pair: &PairRef<'_>,
        contribution: Sum,
    ) -> Option<Leaf> {
        if self.count() < LEAF_PAIRS_MAX {
            self.insert(at, key, pair, contribution);
            return None;
        }
        let keep = fill::left_of_split(at, LEAF_PAIRS_MAX);
        let mut right = self.split_off(keep);
        if at <= keep {
            self.insert(at, key, pair, contribution);
        } else {
            right.insert(at - keep, key, pair, contribution);
        }
        Some(right)
    }

    pub(super) fn remove(&mut self, at: usize) {
        if self.is_large(at) {
            self.large.remove(self.large_before(at));
        } else {
            self.resize(at, 0);
        }
        let count = self.count();
        self.ends.copy_within(at + 1..count, at);
        self.heads.remove(at);
        self.large_places.close(at);
    }

    /// Moves all pairs of `right` to the end of this leaf if room is left. Otherwise both leaves
    /// get half of the pairs.
    pub(super) fn share_with(&mut self, right: &mut Leaf) {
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

    /// Returns a leaf with all pairs that uses no more memory than they need. This leaf becomes
    /// empty, and keeps its memory for the next pairs.
    pub(super) fn take(&mut self) -> Leaf {
        self.rebuild(self.count());
        let taken = self.clone();
        let (mut records, mut large) = (mem::take(&mut self.records), mem::take(&mut self.large));
        records.clear();
        large.clear();
        *self = Leaf { records, large, ..Leaf::new() };
        taken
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

    fn record(&self, at: usize) -> &[u8] {
        if self.is_large(at) {
            return &self.large[self.large_before(at)];
        }
        &self.records[self.start(at)..usize::from(self.ends[at])]
    }

    /// Writes the record of a pair at `at`, replacing the record there.
    fn put(&mut self, at: usize, key: &[u8], pair: &PairRef<'_>, contribution: Sum) {
        let (bytes, body) = (record::bytes(key, pair), pair.body());
        if bytes <= RECORD_BYTES_MAX && body.is_none() {
            if self.is_large(at) {
                self.large.remove(self.large_before(at));
                self.large_places.remove(at);
            }
            self.resize(at, bytes);
            let start = self.start(at);
            record::write(key, pair, contribution, &mut self.records[start..start + bytes]);
            return;
        }
        self.resize(at, 0);
        let place = self.large_before(at);
        let write = |out: &mut [u8]| record::write(key, pair, contribution, out);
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

    /// Changes the length of the record at `at`. The new contents are arbitrary.
    fn resize(&mut self, at: usize, bytes: usize) {
        let (start, end, all) = (self.start(at), usize::from(self.ends[at]), self.records.len());
        let (before, after) = (end - start, start + bytes);
        if bytes > before {
            let more = bytes - before;
            if self.records.capacity() < all + more {
                self.records.reserve_exact((all + more).next_multiple_of(SPARE_BYTES) - all);
            }
            self.records.resize(all + more, 0);
            self.records.copy_within(end..all, after);
        } else if bytes < before {
            self.records.copy_within(end..all, after);
            self.records.truncate(all - (before - bytes));
            // Memory is returned only when more than half is unused. So the cost of moving the
            // bytes is spread over as many changes.
            if self.records.capacity() > 2 * self.records.len() + SPARE_BYTES {
                self.records = tight_copy(&self.records);
            }
        } else {
            return;
        }
        let count = self.count();
        for end in &mut self.ends[at..count] {
            *end = (usize::from(*end) + bytes - before) as u16;
        }
    }

    /// Keeps the first `keep` pairs, and returns the others.
    fn split_off(&mut self, keep: usize) -> Leaf {
        let (start, large) = (self.start(keep), self.large_before(keep));
        let mut right = Leaf::new();
        let moved = self.count() - keep;
        for (to, from) in right.ends.iter_mut().zip(&self.ends[keep..keep + moved]) {
            *to = from - start as u16;
        }
        right.records = tight_copy(&self.records[start..]);
        right.large = self.large.split_off(large);
        self.large.shrink_to_fit();
        right.large_places = self.large_places.split_off(keep);
        self.records = tight_copy(&self.records[..start]);
        self.rebuild(keep);
        right.rebuild(moved);
        right
    }

    /// Appends the pairs of `right`, whose keys are greater. There must be room.
    fn append(&mut self, right: &Leaf) {
        let (start, count) = (self.records.len(), self.count());
        for at in 0..right.count() {
            self.ends[count + at] = start as u16 + right.ends[at];
        }
        self.records.reserve_exact(right.records.len());
        self.records.extend_from_slice(&right.records);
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

/// A copy with little spare memory. `Vec::shrink_to` is no way to get that: mimalloc leaves a block
/// as it is while half of it is used, and a split leaves just that much.
fn tight_copy(records: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(records.len().next_multiple_of(SPARE_BYTES));
    copy.extend_from_slice(records);
    copy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::Version;
    use kv_wal::Index;

    #[test]
    fn memory_is_returned_when_values_shrink() {
        let value = [7; 300];
        let pair = |bytes| PairRef::new(&value[..bytes], Version::default(), Index::ZERO, None);
        let mut leaf = Leaf::new();
        for at in 0..LEAF_PAIRS_MAX {
            leaf.insert(at, &[at as u8], &pair(300), Sum::ZERO);
        }
        assert!(leaf.records.capacity() >= 300 * LEAF_PAIRS_MAX);
        for at in 0..LEAF_PAIRS_MAX {
            leaf.replace(at, &[at as u8], &pair(1), Sum::ZERO);
        }
        assert!(leaf.records.capacity() <= 2 * leaf.records.len() + SPARE_BYTES, "{}", leaf.records.capacity());
    }
}
