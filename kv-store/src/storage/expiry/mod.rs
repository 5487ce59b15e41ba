//! The expiry times of all pairs, in the order in which they expire.
//!
//! This is a second tree beside the tree of pairs. Its keys are an expiry time, big-endian,
//! followed by a [`Subject`] and the key of the pair. Their order is that in which expired pairs
//! and fields are removed. The tree is as cheap to clone as the other one, which forks and
//! savepoints need.
//!
//! It holds no information that the pairs do not hold. So it is in no hash and no checkpoint, and
//! is rebuilt from the pairs when a checkpoint is read.

use kv_wal::Index;

use super::tree::{Tree, UnsortedBuilder};
use super::value::StoredValueRef;
use super::window::Window;
use crate::base::space::{Space, Summarized};
use crate::base::version::Version;

const EXPIRY_BYTES: usize = size_of::<u64>();

/// The tree needs only keys, so all of its pairs are empty.
const NOTHING: StoredValueRef<'_> = StoredValueRef::new(b"", Version { index: Index::ZERO, op: 0 }, Index::ZERO, None);

/// What expires at an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Pair,
    /// The first field of a hash.
    Field,
}

/// The expiry times of one stored pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Its own, or that of its last field if that is earlier.
    pub(crate) end_ms: Option<u64>,
    /// That of its first field.
    pub(crate) field_ms: Option<u64>,
}

impl Due {
    pub(crate) fn at(end_ms: Option<u64>) -> Due {
        Due { end_ms, field_ms: None }
    }

    fn entries(self, key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let deadlines = [(self.end_ms, Subject::Pair), (self.field_ms, Subject::Field)].into_iter();
        deadlines.filter_map(move |(ms, subject)| Some([&ms?.to_be_bytes()[..], &[subject as u8], key].concat()))
    }
}

/// The expiry times of all pairs that have one.
#[derive(Clone, Debug)]
pub(crate) struct ExpiryIndex {
    deadlines: Tree,
    /// How many of them are of fields.
    fields_count: u64,
}

impl ExpiryIndex {
    /// The expiry times of an empty store.
    pub(crate) fn new() -> Self {
        ExpiryIndex { deadlines: Tree::new(None), fields_count: 0 }
    }

    /// The expiry times of the pairs in `tree`.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn of(tree: &Tree) -> Self {
        let mut deadlines = ExpiryIndexBuilder::default();
        tree.range(b"", None).for_each(|(key, stored)| deadlines.add(key, &stored));
        deadlines.finish()
    }

    /// Updates the expiry times of `key` from `before` to `after`.
    pub(crate) fn change(&mut self, key: &[u8], before: Due, after: Due) {
        if before == after {
            return;
        }
        before.entries(key).for_each(|entry| self.deadlines.remove_present(&entry));
        after.entries(key).for_each(|entry| _ = self.deadlines.insert(&entry, NOTHING));
        self.fields_count += u64::from(after.field_ms.is_some());
        self.fields_count -= u64::from(before.field_ms.is_some());
    }

    /// The keys with an expiry time after `from_ms`, and at or before `to_ms`.
    pub(crate) fn between(&self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = (Subject, &[u8])> {
        let [from, to] = [from_ms, to_ms].map(|ms| ms.checked_add(1).map(u64::to_be_bytes));
        let to = to.as_ref().map(|to| &to[..]);
        // No expiry time is after the end of time.
        let range = from.filter(|_| from_ms < to_ms).map(|from| self.deadlines.range(&from, to));
        range.into_iter().flatten().map(|(entry, _)| split(entry)).map(|(_, subject, key)| (subject, key))
    }

    /// Whether `key` has these expiry times.
    pub(crate) fn has(&self, due: Due, key: &[u8]) -> bool {
        due.entries(key).all(|entry| self.deadlines.get(&entry).is_some())
    }

    /// Whether a pair whose key begins with `prefix` expires at exactly this time.
    pub(crate) fn has_prefix_at(&self, deadline_ms: u64, prefix: &[u8]) -> bool {
        let from = [&deadline_ms.to_be_bytes()[..], &[Subject::Pair as u8], prefix].concat();
        self.deadlines.nth(self.deadlines.rank(&from)).is_some_and(|(entry, _)| entry.starts_with(&from))
    }

    /// The distinct expiry times, from the latest to the earliest. Each takes O(log n).
    pub(crate) fn times_from_last(&self) -> impl Iterator<Item = u64> {
        let mut last_ms = None;
        std::iter::from_fn(move || {
            let end = last_ms.map_or(self.len(), |ms: u64| self.deadlines.rank(&ms.to_be_bytes()));
            last_ms = Some(split(self.deadlines.nth(end.checked_sub(1)?)?.0).0);
            last_ms
        })
    }

    pub(crate) fn compact(&mut self, window: &mut Window) {
        self.deadlines.compact(window);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deadlines.total().count == 0
    }

    /// The number of pairs that will expire.
    pub(crate) fn count(&self) -> u64 {
        self.deadlines.total().count - self.fields_count
    }

    /// The number of expiry times, of pairs and of fields.
    pub(crate) fn len(&self) -> u64 {
        self.deadlines.total().count
    }

    /// The key of the expiry time with `rank` earlier ones.
    pub(crate) fn nth(&self, rank: u64) -> Option<&[u8]> {
        Some(split(self.deadlines.nth(rank)?.0).2)
    }

    /// The earliest expiry time, and the first key that has it.
    pub(crate) fn first(&self) -> Option<(u64, &[u8])> {
        let (deadline_ms, _, key) = split(self.deadlines.nth(0)?.0);
        Some((deadline_ms, key))
    }
}

impl Summarized for ExpiryIndex {
    /// The earliest expiry time, and the first space that has it.
    type Summary = Option<(u64, Space)>;

    fn summary(&self, space: Space) -> Self::Summary {
        self.first().map(|(deadline_ms, _)| (deadline_ms, space))
    }

    fn combine(a: Self::Summary, b: Self::Summary) -> Self::Summary {
        a.into_iter().chain(b).min()
    }
}

/// Collects the expiry times of pairs in any order.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndexBuilder {
    entries: UnsortedBuilder,
    fields_count: u64,
}

impl ExpiryIndexBuilder {
    /// Adds the expiry time of a pair, if it has one.
    pub(crate) fn add(&mut self, key: &[u8], stored: &StoredValueRef<'_>) {
        let due = stored.due();
        due.entries(key).for_each(|entry| self.entries.push(&entry, b""));
        self.fields_count += u64::from(due.field_ms.is_some());
    }

    /// Builds the ordered set. The keys must be distinct.
    pub(crate) fn finish(self) -> ExpiryIndex {
        ExpiryIndex { deadlines: self.entries.finish().expect("keys are distinct"), fields_count: self.fields_count }
    }
}

fn split(entry: &[u8]) -> (u64, Subject, &[u8]) {
    let (deadline, rest) = entry.split_first_chunk::<EXPIRY_BYTES>().expect("every entry begins with a deadline");
    let subject = if rest[0] == Subject::Pair as u8 { Subject::Pair } else { Subject::Field };
    (u64::from_be_bytes(*deadline), subject, &rest[1..])
}

#[cfg(any(test, feature = "testing"))]
impl ExpiryIndex {
    /// Panics unless this is the set of expiry times of the pairs in `tree`.
    pub(crate) fn check(&self, tree: &Tree) {
        self.deadlines.invariants();
        let keys =
            |expiry: &ExpiryIndex| expiry.deadlines.range(b"", None).map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
        let rebuilt = ExpiryIndex::of(tree);
        assert_eq!((keys(self), self.fields_count), (keys(&rebuilt), rebuilt.fields_count));
    }
}
