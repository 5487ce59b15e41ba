//! The deadlines of all pairs, in the order in which they expire.
//!
//! This is a second tree beside the tree of pairs. Its keys are a deadline, big-endian, followed by
//! the key of the pair, so they sort by deadline and then by key. That is the order in which
//! expired pairs are removed. The tree is as cheap to clone as the other one, which undoing a
//! transaction needs.
//!
//! It holds no information that the pairs do not hold. So it is in no hash and no checkpoint, and
//! is rebuilt from the pairs when a checkpoint is read.

use kv_wal::Index;

use crate::pair::{PairRef, Version};
use crate::space::{Space, Summarized};
use crate::tree::{Builder, Tree};

const DEADLINE_BYTES: usize = size_of::<u64>();

/// The tree needs only keys, so all of its pairs are empty.
const NOTHING: PairRef<'_> = PairRef::new(b"", Version { index: Index::ZERO, op: 0 }, Index::ZERO, None);

/// The deadlines of all pairs that have one.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    deadlines: Tree,
}

impl Expiry {
    /// The deadlines of an empty store.
    pub(crate) fn new() -> Self {
        Expiry { deadlines: Tree::new(None) }
    }

    /// The deadlines of the pairs in `tree`.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn of(tree: &Tree) -> Self {
        let mut deadlines = Deadlines::default();
        tree.range(b"", None).for_each(|(key, pair)| deadlines.add(key, &pair));
        deadlines.finish()
    }

    /// Updates the deadline of `key` from `before` to `after`.
    pub(crate) fn change(&mut self, key: &[u8], before: Option<u64>, after: Option<u64>) {
        if before == after {
            return;
        }
        if let Some(deadline_ms) = before {
            let removed = self.deadlines.remove(&entry(deadline_ms, key));
            assert!(removed.is_some(), "every deadline of a pair is in the set");
        }
        if let Some(deadline_ms) = after {
            self.deadlines.insert(&entry(deadline_ms, key), NOTHING);
        }
    }

    /// The keys whose deadline is after `from_ms`, and at or before `to_ms`.
    pub(crate) fn between(&self, from_ms: u64, to_ms: u64) -> impl Iterator<Item = &[u8]> {
        let [from, to] = [from_ms, to_ms].map(|ms| ms.checked_add(1).map(|ms| entry(ms, b"")));
        // No deadline is after the end of time.
        let range = from.filter(|_| from_ms < to_ms).map(|from| self.deadlines.range(&from, to.as_deref()));
        range.into_iter().flatten().map(|(entry, _)| &entry[DEADLINE_BYTES..])
    }

    /// Whether `key` has this deadline.
    pub(crate) fn has(&self, deadline_ms: u64, key: &[u8]) -> bool {
        self.deadlines.get(&entry(deadline_ms, key)).is_some()
    }

    /// The number of deadlines.
    pub(crate) fn count(&self) -> u64 {
        self.deadlines.total().count
    }

    /// The earliest deadline, and the first key that has it.
    pub(crate) fn first(&self) -> Option<(u64, &[u8])> {
        let (entry, _) = self.deadlines.nth(0)?;
        let (deadline, key) = entry.split_first_chunk::<DEADLINE_BYTES>().expect("every entry begins with a deadline");
        Some((u64::from_be_bytes(*deadline), key))
    }
}

impl Summarized for Expiry {
    /// The earliest deadline, and the first space that has it.
    type Summary = Option<(u64, Space)>;

    fn summary(&self, space: Space) -> Self::Summary {
        self.first().map(|(deadline_ms, _)| (deadline_ms, space))
    }

    fn combine(a: Self::Summary, b: Self::Summary) -> Self::Summary {
        a.into_iter().chain(b).min()
    }
}

/// Collects the deadlines of pairs in any order.
#[derive(Debug, Default)]
pub(crate) struct Deadlines(Vec<Vec<u8>>);

impl Deadlines {
    /// Adds the deadline of a pair, if it has one.
    pub(crate) fn add(&mut self, key: &[u8], pair: &PairRef<'_>) {
        self.0.extend(pair.deadline_ms.map(|deadline_ms| entry(deadline_ms, key)));
    }

    /// Builds the ordered set. The keys must be distinct.
    pub(crate) fn finish(mut self) -> Expiry {
        self.0.sort_unstable();
        let mut builder = Builder::new(None);
        let rise = self.0.iter().all(|entry| builder.push(entry, &NOTHING));
        assert!(rise, "keys are distinct");
        Expiry { deadlines: builder.finish() }
    }
}

fn entry(deadline_ms: u64, key: &[u8]) -> Vec<u8> {
    [&deadline_ms.to_be_bytes(), key].concat()
}

#[cfg(any(test, feature = "testing"))]
impl Expiry {
    /// Panics unless this is the set of deadlines of the pairs in `tree`.
    pub(crate) fn check(&self, tree: &Tree) {
        self.deadlines.invariants();
        let keys = |expiry: &Expiry| expiry.deadlines.range(b"", None).map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
        assert_eq!(keys(self), keys(&Expiry::of(tree)));
    }
}
