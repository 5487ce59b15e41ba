//! The large form of a collection: a shared handle to trees of elements.
//!
//! The sum of the elements depends neither on the key of the collection nor on its version. So a
//! rename, a copy or a new TTL touches no element.

use std::ops::Range;
use std::thread;

use kv_wal::Index;
use triomphe::Arc;

use super::corruption::Corruption;
use super::digest::{RangeDigest, Secret};
use super::stream_records;
use super::tree::{self, Builder, Tree};
use super::value::StoredValueRef;
use crate::base::kind::Kind;
use crate::base::score::Score;
use crate::base::version::Version;

/// What each element counts against the memory limit, beside its key and value. It is also more
/// than a file needs for it.
pub(crate) const ELEMENT_OVERHEAD_BYTES: u64 = 16;
/// Freeing this many elements takes long enough to be worth a thread.
const FREED_ELSEWHERE_MIN: u64 = 100_000;

/// What an expiry time adds to an element.
const EXPIRY_BYTES: usize = size_of::<u64>();
/// The length of the hash before a name.
pub(crate) const NAME_HASH_BYTES: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct Collection(Arc<Trees>);

#[derive(Clone, Debug)]
struct Trees {
    kind: Kind,
    elements: Tree,
    /// The elements in a second order, as [`index_entry`] gives it. It is in no file and no hash.
    index: Option<Tree>,
}

/// The hash of a field or member. It orders them, and is the cursor of a scan.
pub(super) fn name_hash(name: &[u8]) -> u32 {
    // The product spreads the checksums of similar names.
    (!crc32c::crc32c(name)).wrapping_mul(0x9e37_79b1)
}

/// The key of a field or member.
pub(crate) fn name_key(name: &[u8]) -> Vec<u8> {
    [&name_hash(name).to_be_bytes(), name].concat()
}

fn element(value: &[u8], deadline_ms: Option<u64>) -> StoredValueRef<'_> {
    StoredValueRef::new(value, Version::default(), Index::ZERO, deadline_ms)
}

/// The key and the value that an element has in the index, if it is there.
///
/// | of | key | value |
/// |---|---|---|
/// | a member of a sorted set | its [`name_key`] | its score |
/// | a field with an expiry time | the expiry time, and the field's key | |
/// | a pending entry of a stream | group, consumer and id | |
fn index_entry<'k>(kind: Kind, key: &'k [u8], element: &StoredValueRef<'_>) -> Option<(Vec<u8>, &'k [u8])> {
    match kind {
        Kind::SortedSet => key.split_at_checked(Score::BYTES).map(|(score, member)| (name_key(member), score)),
        Kind::Hash => element.deadline_ms.map(|deadline_ms| ([&deadline_ms.to_be_bytes(), key].concat(), &[][..])),
        Kind::Stream => stream_records::owned_key_of(key, element.value).map(|key| (key, &[][..])),
        Kind::String | Kind::List | Kind::Set => None,
    }
}

impl Trees {
    /// Removes what the stored element of `key` has in the index.
    fn unindex(&mut self, key: &[u8]) {
        let Some(index) = &mut self.index else { return };
        let stored = match self.kind {
            // Its key says everything.
            Kind::SortedSet => Some(element(b"", None)),
            _ => self.elements.get(key),
        };
        if let Some((indexed, _)) = stored.and_then(|stored| index_entry(self.kind, key, &stored)) {
            index.remove_present(&indexed);
        }
    }
}

impl Collection {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> Collection {
        Collection(Arc::new(Trees { kind, elements: Tree::new(Some(secret.clone())), index: None }))
    }

    pub(crate) fn kind(&self) -> Kind {
        self.0.kind
    }

    pub(crate) fn elements(&self) -> &Tree {
        &self.0.elements
    }

    /// The tree that finds an element by [`name_key`].
    pub(crate) fn by_name(&self) -> &Tree {
        self.index().filter(|_| self.kind() == Kind::SortedSet).unwrap_or(&self.0.elements)
    }

    pub(crate) fn index(&self) -> Option<&Tree> {
        self.0.index.as_ref()
    }

    /// The expiry times of the fields of a hash, each followed by the field's key.
    fn deadlines(&self) -> Option<&Tree> {
        self.index().filter(|_| self.kind() == Kind::Hash)
    }

    /// The expiry time with `rank` earlier ones among those of its fields, and the field's key.
    pub(crate) fn nth_expiry(&self, rank: u64) -> Option<(u64, &[u8])> {
        let (deadline, key) = self.deadlines()?.nth(rank)?.0.split_first_chunk::<EXPIRY_BYTES>()?;
        Some((u64::from_be_bytes(*deadline), key))
    }

    /// When its last field expires, if all have an expiry time.
    pub(crate) fn end_ms(&self) -> Option<u64> {
        let last = self.deadlines().and(self.elements().total().count.checked_sub(1))?;
        self.nth_expiry(last).map(|(deadline_ms, _)| deadline_ms)
    }

    /// How many stored fields have expired at this time.
    pub(crate) fn expired_count(&self, clock_ms: u64) -> u64 {
        self.deadlines().map_or(0, |deadlines| match clock_ms.checked_add(1) {
            Some(later_ms) => deadlines.rank(&later_ms.to_be_bytes()),
            None => deadlines.total().count,
        })
    }

    /// Removes so many fields with the earliest expiry times.
    pub(crate) fn remove_earliest(&mut self, count: u64) {
        for _ in 0..count {
            let key = self.nth_expiry(0).expect("so many fields have a deadline").1.to_vec();
            self.remove(&key);
        }
    }

    /// What it counts against the memory limit.
    pub(crate) fn size_bytes(&self) -> u64 {
        let size = |tree: &Tree| tree.total().bytes + tree.total().count * ELEMENT_OVERHEAD_BYTES;
        size(&self.0.elements) + self.index().map_or(0, size)
    }

    /// The digest of its elements, computed from their bytes.
    pub(crate) fn digest_under(&self, secret: &Secret) -> RangeDigest {
        self.elements().range(b"", None).map(|(key, stored)| tree::digest_of(key, &stored, Some(secret))).sum()
    }

    /// Sets an element. The member of a sorted set must not be present with another score.
    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.insert_until(key, value, None);
    }

    /// The same for a field, which may have an expiry time.
    pub(crate) fn insert_until(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let (trees, new) = (Arc::make_mut(&mut self.0), element(value, deadline_ms));
        if trees.kind == Kind::Hash || trees.kind == Kind::Stream && stream_records::is_pending(key) {
            trees.unindex(key);
        }
        trees.elements.insert(key, new);
        if let Some((indexed, value)) = index_entry(trees.kind, key, &new) {
            trees.index.get_or_insert_with(|| Tree::new(None)).insert(&indexed, element(value, None));
        }
    }

    /// Gives a member of a sorted set, which must have the score `before`, another one. Its entry
    /// in the index stays where it is.
    pub(crate) fn change_score(&mut self, member: &[u8], before: Score, score: Score) {
        Arc::make_mut(&mut self.0).elements.remove_present(&before.key(member));
        self.insert(&score.key(member), b"");
    }

    /// Removes an element, which must be present.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let trees = Arc::make_mut(&mut self.0);
        trees.unindex(key);
        trees.elements.remove_present(key);
    }

    /// A collection with all elements but those of these ranks. It costs what it keeps.
    pub(crate) fn without(&self, ranks: Range<u64>, secret: &Secret) -> Collection {
        let (elements, mut builder) = (self.elements(), CollectionBuilder::new(self.kind(), secret));
        let kept = [0..ranks.start, ranks.end..elements.total().count];
        for (key, kept) in kept.into_iter().flat_map(|ranks| elements.range_of_ranks(ranks)) {
            assert!(builder.push(key, kept.value, kept.deadline_ms), "the elements of a collection are valid");
        }
        builder.finish().unwrap_or_else(|| Collection::new(self.kind(), secret))
    }

    /// Flips a bit of its first element, as faulty memory would.
    #[cfg(test)]
    pub(crate) fn flip_bit(&mut self, from_end: usize) {
        let key = self.elements().nth(0).expect("it is not empty").0.to_vec();
        Arc::make_mut(&mut self.0).elements.flip_bit(&key, from_end);
    }

    /// Verifies its trees against their sums and each other.
    pub(crate) fn audit(&self) -> Result<(), Corruption> {
        let mut indexed_count = 0;
        let check = |key: &[u8], element: &StoredValueRef<'_>| {
            let Some((indexed, value)) = index_entry(self.kind(), key, element) else { return Ok(()) };
            indexed_count += 1;
            let found = self.index().and_then(|index| index.get(&indexed));
            if found.is_some_and(|found| found.value == value) { Ok(()) } else { Err(Corruption::Index) }
        };
        self.elements().audit(b"", u64::MAX, check)?;
        let is_whole = indexed_count == self.index().map_or(0, |index| index.total().count);
        if is_whole { Ok(()) } else { Err(Corruption::Index) }
    }
}

impl Drop for Trees {
    fn drop(&mut self) {
        // The copy in a view or an undo log usually shares all but a few nodes with the store.
        if self.elements.owns_at_least(FREED_ELSEWHERE_MIN) {
            let trees = (std::mem::replace(&mut self.elements, Tree::new(None)), self.index.take());
            // Without a thread, they are freed here.
            let _ = thread::Builder::new().name("kv-store-free".to_owned()).spawn(move || drop(trees));
        }
    }
}

/// Builds a collection from the elements in a file.
pub(crate) struct CollectionBuilder {
    kind: Kind,
    elements: Builder,
    /// The keys of the index, each with the score if it has one.
    index: Vec<(Vec<u8>, Option<[u8; Score::BYTES]>)>,
}

impl CollectionBuilder {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> CollectionBuilder {
        CollectionBuilder { kind, elements: Builder::new(Some(secret.clone())), index: Vec::new() }
    }

    /// Adds an element. Returns `false` if it is not valid, or not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) -> bool {
        let is_named =
            || key.split_first_chunk().is_some_and(|(hash, name)| u32::from_be_bytes(*hash) == name_hash(name));
        let is_valid = match self.kind {
            Kind::Hash => is_named(),
            _ if deadline_ms.is_some() => false,
            Kind::String => false,
            Kind::Set => is_named() && value.is_empty(),
            Kind::List => key.len() == size_of::<u64>(),
            Kind::SortedSet => Score::split_key(key).is_some() && value.is_empty(),
            Kind::Stream => stream_records::is_valid(key, value),
        };
        let element = element(value, deadline_ms);
        self.index.extend(index_entry(self.kind, key, &element).map(|(key, score)| (key, score.try_into().ok())));
        is_valid && self.elements.push(key, &element)
    }

    /// `None` if there are no elements, a member came twice, or a stream has no head.
    pub(crate) fn finish(mut self) -> Option<Collection> {
        let mut index = (!self.index.is_empty()).then(|| Builder::new(None));
        self.index.sort_unstable();
        for (key, score) in &self.index {
            index.as_mut()?.push(key, &element(score.as_ref().map_or(&[], |score| score), None)).then_some(())?;
        }
        let (elements, index) = (self.elements.finish(), index.map(Builder::finish));
        let is_whole = elements.total().count > 0 && (self.kind != Kind::Stream || stream_records::has_head(&elements));
        is_whole.then(|| Collection(Arc::new(Trees { kind: self.kind, elements, index })))
    }
}
