//! The contents of an inner node: children sorted by key.

use std::ops::Deref;

use super::fill;
use super::heads::Heads;

/// Extra room for this many items is allocated at once.
const GROWTH: usize = 3;

/// An item with a key to sort by.
pub(super) trait Keyed {
    fn key(&self) -> &[u8];
}

/// At most `N` items, sorted by key, without duplicates.
#[derive(Clone, Debug)]
pub(super) struct Sorted<T, const N: usize> {
    heads: Heads<N>,
    all: Vec<T>,
}

impl<T: Keyed, const N: usize> Sorted<T, N> {
    pub(super) fn new(all: Vec<T>) -> Self {
        assert!(all.len() <= N, "fits into a node");
        let mut sorted = Sorted { heads: Heads::new(), all };
        sorted.rebuild();
        sorted
    }

    /// Returns the position of `key`, or the position where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.find(key, |at| self.all[at].key())
    }

    /// Prefetches what [`Sorted::find`] reads first.
    pub(super) fn prefetch_heads(&self) {
        self.heads.prefetch();
    }

    /// An item to change in place. Its key must stay the same.
    pub(super) fn at_mut(&mut self, at: usize) -> &mut T {
        &mut self.all[at]
    }

    /// Inserts an item at `at`, as returned by [`Sorted::find`]. There must be room.
    pub(super) fn insert(&mut self, at: usize, one: T) {
        let has_prefix = self.heads.insert(at, one.key());
        insert(&mut self.all, at, one);
        if !has_prefix {
            self.rebuild();
        }
    }

    /// Inserts an item at `at`. If there is no room, splits the node and returns the right part.
    pub(super) fn insert_or_split(&mut self, at: usize, one: T) -> Option<Self> {
        if self.all.len() < N {
            self.insert(at, one);
            return None;
        }
        let keep = fill::left_of_split(at, N);
        let mut right = Sorted::new(self.all.split_off(keep));
        self.all.shrink_to_fit();
        self.rebuild();
        if at <= keep {
            self.insert(at, one)
        } else {
            right.insert(at - keep, one)
        }
        Some(right)
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.heads.remove(at);
        self.all.remove(at)
    }

    /// Moves all items of `right` to this node if room is left. Otherwise both get half.
    pub(super) fn share_with(&mut self, right: &mut Self) {
        let keep = fill::left_of_refill(self.all.len() + right.all.len(), N);
        if self.all.len() < keep {
            self.all.extend(right.all.drain(..keep - self.all.len()));
        } else {
            right.all.splice(..0, self.all.drain(keep..));
        }
        self.rebuild();
        right.rebuild();
    }

    fn rebuild(&mut self) {
        self.heads.rebuild(self.all.len(), |at| self.all[at].key());
    }
}

/// Inserts with little spare memory. A vector that grows by itself doubles its capacity.
pub(super) fn insert<T>(all: &mut Vec<T>, at: usize, one: T) {
    if all.len() == all.capacity() {
        all.reserve_exact(GROWTH);
    }
    all.insert(at, one);
}

impl<T, const N: usize> Deref for Sorted<T, N> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    impl Keyed for Bytes {
        fn key(&self) -> &[u8] {
            self
        }
    }

    /// Keys that share long prefixes, end early, or differ only in zero bytes.
    fn key() -> impl Strategy<Value = Bytes> {
        let shared = prop_oneof![Just(0usize), Just(1), Just(9), Just(40)];
        (shared, vec(0u8..3, 0..11)).prop_map(|(shared, rest)| Bytes::from([&vec![1; shared][..], &rest].concat()))
    }

    fn check(sorted: &Sorted<Bytes, 16>, probe: &Bytes) {
        assert!(sorted.is_sorted_by(|a, b| a < b));
        assert_eq!(sorted.find(probe), sorted.binary_search(probe));
        for (at, key) in sorted.iter().enumerate() {
            assert_eq!(sorted.find(key), Ok(at));
        }
    }

    proptest! {
        #[test]
        fn agrees_with_binary_search(keys in btree_set(key(), 0..16), probes in vec(key(), 1..20)) {
            let sorted = Sorted::new(keys.into_iter().collect());
            probes.iter().for_each(|probe| check(&sorted, probe));
        }

        #[test]
        fn keeps_order_through_changes(keys in vec(key(), 1..60)) {
            let mut sorted = Sorted::new(Vec::new());
            for key in &keys {
                match sorted.find(key) {
                    Ok(at) => drop(sorted.remove(at)),
                    Err(at) => {
                        if let Some(mut right) = sorted.insert_or_split(at, key.clone()) {
                            check(&sorted, key);
                            check(&right, key);
                            right.remove(0);
                            sorted.share_with(&mut right);
                            check(&right, key);
                        }
                    }
                }
                check(&sorted, key);
            }
        }
    }
}
