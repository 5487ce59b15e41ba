//! The expiry times of all pairs, in the order in which they expire.
//!
//! This is a second tree beside the tree of pairs. It has an expiry time, a [`Subject`] and the key
//! of the pair for each. Their order is that in which expired pairs and fields are removed. The
//! tree is as cheap to clone as the other one, which forks and savepoints need.
//!
//! It holds no information that the pairs do not hold. So it is in no hash and no checkpoint, and
//! is rebuilt from the pairs when a checkpoint is read.
//!
//! A key whose expiry time is at or before the replicated clock is invisible to every op and read.
//! Later entries remove such keys: each at most 64, plus one for each change that it makes. An idle
//! leader appends entries for that. Until its removal, an expired key counts in `len`, `rank`,
//! `nth`, digests and memory use. The tree has whole keys, because eviction draws keys by their
//! rank in it.
//!
//! | instead | why not |
//! |---|---|
//! | the leader replicates deletes, as Redis does | until the delete, the answer depends on the node. Each key costs an entry |
//! | remove all expired keys at once | many keys with one expiry time would make an entry slow |
//! | exclude expired keys from counts | that needs a scan, or sums over time in every node of the tree |
//! | a timer wheel or a heap | a copy costs O(n), and a rollback needs the old one |

mod block;
mod deadlines;
mod packing;

use self::deadlines::Deadlines;
#[cfg(any(test, feature = "testing"))]
use super::tree::Tree;
use super::value::StoredValueRef;
use super::window::Window;
use crate::base::space::{Space, Summarized};

/// One expiry time. The order of the fields is that of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline<'a> {
    at_ms: u64,
    subject: Subject,
    key: &'a [u8],
}

impl Deadline<'_> {
    /// Before all deadlines with this time.
    fn first_at(at_ms: u64) -> Deadline<'static> {
        Deadline { at_ms, subject: Subject::Pair, key: b"" }
    }
}

/// What expires at an expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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

    fn first_ms(self) -> Option<u64> {
        self.end_ms.into_iter().chain(self.field_ms).min()
    }

    fn entries(self, key: &[u8]) -> impl Iterator<Item = Deadline<'_>> {
        let deadlines = [(self.end_ms, Subject::Pair), (self.field_ms, Subject::Field)].into_iter();
        deadlines.filter_map(move |(ms, subject)| Some(Deadline { at_ms: ms?, subject, key }))
    }
}

/// The expiry times of all pairs that have one.
#[derive(Clone, Debug)]
pub(crate) struct ExpiryIndex {
    deadlines: Deadlines,
    /// How many of them are of fields.
    fields_count: u64,
    /// The earliest of them, which each entry asks for.
    first_ms: Option<u64>,
}

impl ExpiryIndex {
    /// The expiry times of an empty store.
    pub(crate) fn new() -> Self {
        ExpiryIndex { deadlines: Deadlines::new(), fields_count: 0, first_ms: None }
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
        before.entries(key).for_each(|entry| self.deadlines.remove(entry));
        after.entries(key).for_each(|entry| self.deadlines.insert(entry));
        self.first_ms = match before.first_ms() {
            Some(removed_ms) if Some(removed_ms) == self.first_ms => self.deadlines.nth(0).map(|first| first.at_ms),
            _ => self.first_ms.into_iter().chain(after.first_ms()).min(),
        };
        self.fields_count += u64::from(after.field_ms.is_some());
        self.fields_count -= u64::from(before.field_ms.is_some());
    }

    /// The keys with an expiry time after `from_ms`, and at or before `to_ms`.
    pub(crate) fn between(&self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = (Subject, Vec<u8>)> {
        let first =
            if from_ms < to_ms { self.deadlines.find(Deadline::first_at(from_ms + 1)).rank } else { self.len() };
        let due = self.deadlines.iter_from(first).take_while(move |stored| stored.at_ms <= to_ms);
        due.map(|stored| (stored.subject, stored.key()))
    }

    /// Whether `key` has these expiry times.
    pub(crate) fn has(&self, due: Due, key: &[u8]) -> bool {
        due.entries(key).all(|entry| self.deadlines.find(entry).is_taken())
    }

    /// Whether a pair whose key begins with `prefix` expires at exactly this time.
    pub(crate) fn has_prefix_at(&self, deadline_ms: u64, prefix: &[u8]) -> bool {
        let from = Deadline { at_ms: deadline_ms, subject: Subject::Pair, key: prefix };
        let next = self.deadlines.nth(self.deadlines.find(from).rank);
        next.is_some_and(|next| {
            (next.at_ms, next.subject) == (deadline_ms, Subject::Pair) && next.key().starts_with(prefix)
        })
    }

    /// The distinct expiry times, from the latest to the earliest. Each takes O(log n).
    pub(crate) fn times_from_last(&self) -> impl Iterator<Item = u64> {
        let mut last_ms = None;
        std::iter::from_fn(move || {
            let end = last_ms.map_or(self.len(), |ms| self.deadlines.find(Deadline::first_at(ms)).rank);
            last_ms = Some(self.deadlines.nth(end.checked_sub(1)?)?.at_ms);
            last_ms
        })
    }

    pub(crate) fn compact(&mut self, window: &mut Window) {
        self.deadlines.compact(window);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.deadlines.len() == 0
    }

    /// The number of pairs that will expire.
    pub(crate) fn count(&self) -> u64 {
        self.deadlines.len() - self.fields_count
    }

    /// The number of expiry times, of pairs and of fields.
    pub(crate) fn len(&self) -> u64 {
        self.deadlines.len()
    }

    /// The key of the expiry time with `rank` earlier ones.
    pub(crate) fn nth(&self, rank: u64) -> Option<Vec<u8>> {
        Some(self.deadlines.nth(rank)?.key())
    }

    /// The earliest expiry time.
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.first_ms
    }
}

impl Summarized for ExpiryIndex {
    /// The earliest expiry time, and the first space that has it.
    type Summary = Option<(u64, Space)>;

    fn summary(&self, space: Space) -> Self::Summary {
        self.first_ms().map(|deadline_ms| (deadline_ms, space))
    }

    fn combine(a: Self::Summary, b: Self::Summary) -> Self::Summary {
        a.into_iter().chain(b).min()
    }
}

/// Collects the expiry times of pairs in any order.
#[derive(Debug, Default)]
pub(crate) struct ExpiryIndexBuilder {
    keys: Vec<u8>,
    entries: Vec<Collected>,
    fields_count: u64,
}

#[derive(Debug)]
struct Collected {
    at_ms: u64,
    subject: Subject,
    key_start: usize,
    key_bytes: u32,
}

impl ExpiryIndexBuilder {
    /// Adds the expiry time of a pair, if it has one.
    pub(crate) fn add(&mut self, key: &[u8], stored: &StoredValueRef<'_>) {
        let due = stored.due();
        for Deadline { at_ms, subject, .. } in due.entries(key) {
            self.entries.push(Collected { at_ms, subject, key_start: self.keys.len(), key_bytes: key.len() as u32 });
            self.keys.extend_from_slice(key);
        }
        self.fields_count += u64::from(due.field_ms.is_some());
    }

    /// Builds the ordered set. The keys must be distinct.
    pub(crate) fn finish(self) -> ExpiryIndex {
        let ExpiryIndexBuilder { keys, mut entries, fields_count } = self;
        let deadline = |entry: &Collected| {
            let key = &keys[entry.key_start..][..entry.key_bytes as usize];
            Deadline { at_ms: entry.at_ms, subject: entry.subject, key }
        };
        entries.sort_unstable_by(|a, b| deadline(a).cmp(&deadline(b)));
        let first_ms = entries.first().map(|first| first.at_ms);
        ExpiryIndex { deadlines: Deadlines::of_sorted(entries.iter().map(deadline)), fields_count, first_ms }
    }
}

#[cfg(any(test, feature = "testing"))]
impl ExpiryIndex {
    /// Panics unless this is the set of expiry times of the pairs in `tree`.
    pub(crate) fn check(&self, tree: &Tree) {
        self.deadlines.invariants();
        let keys = |expiry: &ExpiryIndex| {
            expiry.deadlines.iter_from(0).map(|stored| (stored.at_ms, stored.subject, stored.key())).collect::<Vec<_>>()
        };
        let rebuilt = ExpiryIndex::of(tree);
        assert_eq!((keys(self), self.fields_count), (keys(&rebuilt), rebuilt.fields_count));
        assert_eq!(self.first_ms, rebuilt.first_ms);
    }
}
