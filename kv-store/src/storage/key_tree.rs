//! The keys of one space: a [`Tree`], and what [formula 2](crate::memory::MemoryFormula::V2) adds
//! to its size.
//!
//! That surcharge is in no hash and no file. It depends only on the keys and values, not on their
//! layout in memory, so it is the same on all replicas.

use std::ops::Deref;

use super::digest::{RangeDigest, Sum};
use super::expiry::Due;
use super::tree::{Change, Observe, Tree};
use super::value::StoredValueRef;
use super::window::Window;
use crate::base::kind::Layout;
use crate::base::space::{Space, Summarized};

/// For each entry of the expiry index, beside its key, which counts as a whole copy.
const EXPIRY_ENTRY_BYTES: u64 = 16;
/// For each element of a large hash, set or sorted set, and for its entry in their index.
const ELEMENT_BYTES: u64 = 12;

#[derive(Clone, Debug)]
pub(crate) struct KeyTree {
    tree: Tree,
    surcharge_bytes: u64,
}

/// What a stored key has in other trees.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Footprint {
    pub(crate) due: Due,
    elements_count: u64,
}

impl Footprint {
    #[inline]
    pub(crate) fn of(stored: &StoredValueRef<'_>) -> Footprint {
        let elements_count = stored.large().map_or(0, |large| match large.kind().layout() {
            Layout::Names | Layout::Keyed => large.len(),
            Layout::ScoredNames => 2 * large.len(),
            Layout::NamedValues => large.len() + large.expired_count(u64::MAX),
            Layout::Bytes | Layout::Sequence | Layout::Records => 0,
        });
        Footprint { due: stored.due(), elements_count }
    }

    pub(crate) fn surcharge_bytes(self, key: &[u8]) -> u64 {
        let expiries_count = u64::from(self.due.end_ms.is_some()) + u64::from(self.due.field_ms.is_some());
        expiries_count * (key.len() as u64 + EXPIRY_ENTRY_BYTES) + self.elements_count * ELEMENT_BYTES
    }
}

impl KeyTree {
    /// `surcharge_bytes` must be the sum for all keys of the tree.
    pub(crate) fn of(tree: Tree, surcharge_bytes: u64) -> KeyTree {
        KeyTree { tree, surcharge_bytes }
    }

    /// An empty tree with the same secret.
    pub(crate) fn emptied(&self) -> KeyTree {
        KeyTree::of(Tree::new(self.secret().cloned()), 0)
    }

    pub(crate) fn surcharge_bytes(&self) -> u64 {
        self.surcharge_bytes
    }

    /// See [`Tree::insert`].
    pub(crate) fn insert(&mut self, key: &[u8], stored: StoredValueRef<'_>) {
        let replaced = self.tree.insert(key, stored);
        self.account(key, replaced.unwrap_or_default(), Footprint::of(&stored));
    }

    /// See [`Tree::overwrite`].
    pub(crate) fn overwrite(
        &mut self,
        key: &[u8],
        stored: StoredValueRef<'_>,
        clock_ms: u64,
        observe: Option<Observe<'_>>,
    ) -> Option<Due> {
        let replaced = self.tree.overwrite(key, stored, clock_ms, observe);
        self.account(key, replaced.unwrap_or_default(), Footprint::of(&stored));
        replaced.map(|replaced| replaced.due)
    }

    /// Removes a key that has this footprint.
    pub(crate) fn remove_present(&mut self, key: &[u8], footprint: Footprint) {
        self.tree.remove_present(key);
        self.account(key, footprint, Footprint::default());
    }

    /// See [`Tree::change_body`].
    pub(crate) fn change_body(&mut self, key: &[u8], change: impl Change) {
        let (before, after) = self.tree.change_body(key, change);
        self.account(key, before, after);
    }

    /// See [`Tree::add_to_sum`].
    pub(crate) fn add_to_sum(&mut self, difference: Sum) {
        self.tree.add_to_sum(difference);
    }

    /// See [`Tree::stop_hashing`].
    pub(crate) fn stop_hashing(&mut self) {
        self.tree.stop_hashing();
    }

    pub(crate) fn compact(&mut self, window: &mut Window) {
        self.tree.compact(window);
    }

    fn account(&mut self, key: &[u8], before: Footprint, after: Footprint) {
        self.surcharge_bytes = self.surcharge_bytes + after.surcharge_bytes(key) - before.surcharge_bytes(key);
    }

    /// For tests that corrupt it.
    #[cfg(test)]
    pub(crate) fn unguarded(&mut self) -> &mut Tree {
        &mut self.tree
    }

    /// Panics if an invariant is violated.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn invariants(&self) {
        self.tree.invariants();
        let each = self.range(b"", None).map(|(key, stored)| Footprint::of(&stored).surcharge_bytes(key));
        assert_eq!(self.surcharge_bytes, each.sum::<u64>());
    }
}

impl Deref for KeyTree {
    type Target = Tree;

    fn deref(&self) -> &Tree {
        &self.tree
    }
}

impl Summarized for KeyTree {
    /// The digest, and the surcharge.
    type Summary = (RangeDigest, u64);

    fn summary(&self, _: Space) -> Self::Summary {
        (self.total(), self.surcharge_bytes)
    }

    fn combine(a: Self::Summary, b: Self::Summary) -> Self::Summary {
        ([a.0, b.0].into_iter().sum(), a.1 + b.1)
    }
}
