//! Finds keys by the number at their end, without reading the subtrees that have none of them.
//!
//! A key is a *stem* and the decimal digits after it. Byte order puts `n:10` before `n:2`, so a
//! reader in numeric order asks for the keys with one count of digits after the other.
//!
//! Each subtree remembers which lengths its keys have. The first search that needs them computes
//! them, and a change below the subtree erases them. So writes do no work for a search that may
//! never come, and a search reads each leaf once after each change.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::leaf::Leaf;
use super::{Node, Subtree, Tree};
use crate::storage::value::StoredValueRef;

/// Selects keys by the lengths of their two parts.
#[derive(Clone, Debug)]
pub struct KeyShape {
    /// The length of the key without the digits at its end.
    pub stem_bytes: RangeInclusive<usize>,
    /// The number of these digits.
    pub digits_count: RangeInclusive<usize>,
}

impl KeyShape {
    /// The length of the stem of a key, and the number of digits after it.
    pub fn lengths_of(key: &[u8]) -> (usize, usize) {
        let digits_count = key.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
        (key.len() - digits_count, digits_count)
    }

    fn fits(&self, key: &[u8]) -> bool {
        let (stem_bytes, digits_count) = KeyShape::lengths_of(key);
        self.stem_bytes.contains(&stem_bytes) && self.digits_count.contains(&digits_count)
    }
}

/// The lengths that some keys may have. Lengths that do not fit count as the greatest that does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Lengths {
    stem_bytes_min: u16,
    stem_bytes_max: u16,
    /// A bit for each count of digits.
    digits_counts: u32,
}

impl Lengths {
    const NONE: Lengths = Lengths { stem_bytes_min: u16::MAX, stem_bytes_max: 0, digits_counts: 0 };

    fn of_shape(KeyShape { stem_bytes, digits_count }: &KeyShape) -> Lengths {
        let stem = |bytes: &usize| u16::try_from(*bytes).unwrap_or(u16::MAX);
        let bit = |count: &usize| (*count).min(31);
        Lengths {
            stem_bytes_min: stem(stem_bytes.start()),
            stem_bytes_max: stem(stem_bytes.end()),
            digits_counts: (u32::MAX << bit(digits_count.start())) & (u32::MAX >> (31 - bit(digits_count.end()))),
        }
    }

    fn of_key(key: &[u8]) -> Lengths {
        let (stem, digits) = KeyShape::lengths_of(key);
        Lengths::of_shape(&KeyShape { stem_bytes: stem..=stem, digits_count: digits..=digits })
    }

    fn union(self, other: Lengths) -> Lengths {
        Lengths {
            stem_bytes_min: self.stem_bytes_min.min(other.stem_bytes_min),
            stem_bytes_max: self.stem_bytes_max.max(other.stem_bytes_max),
            digits_counts: self.digits_counts | other.digits_counts,
        }
    }

    fn overlaps(self, other: Lengths) -> bool {
        self.stem_bytes_min <= other.stem_bytes_max
            && other.stem_bytes_min <= self.stem_bytes_max
            && self.digits_counts & other.digits_counts != 0
    }
}

/// The [`Lengths`] of a subtree's keys, if they are known. Readers that share the subtree all store
/// the same value, and a writer has the subtree to itself.
#[derive(Debug, Default)]
pub(super) struct CachedLengths(AtomicU64);

impl CachedLengths {
    /// Call this whenever a key enters or leaves the subtree.
    pub(super) fn erase(&mut self) {
        *self.0.get_mut() = 0;
    }

    fn get(&self) -> Option<Lengths> {
        let bits = self.0.load(Relaxed);
        let lengths = Lengths {
            stem_bytes_min: (bits >> 48) as u16,
            stem_bytes_max: (bits >> 32) as u16,
            digits_counts: bits as u32,
        };
        (bits != 0).then_some(lengths)
    }

    fn set(&self, Lengths { stem_bytes_min: min, stem_bytes_max: max, digits_counts }: Lengths) {
        self.0.store((u64::from(min) << 48) | (u64::from(max) << 32) | u64::from(digits_counts), Relaxed);
    }
}

impl Clone for CachedLengths {
    fn clone(&self) -> Self {
        CachedLengths(self.0.load(Relaxed).into())
    }
}

/// Leaves, each with the positions of its pairs that are in a range.
type Leaves<'a> = Box<dyn DoubleEndedIterator<Item = (&'a Leaf, Range<usize>)> + 'a>;

impl Tree {
    /// The pairs at or after `from` and before `to` whose keys have this shape.
    pub(crate) fn range_of_shape<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
        shape: KeyShape,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], StoredValueRef<'a>)> + use<'a> {
        let leaves = self.root.leaves(self.rank(from)..self.rank(to), Lengths::of_shape(&shape));
        leaves.flat_map(|(leaf, positions)| positions.map(|at| leaf.stored(at))).filter(move |(key, _)| shape.fits(key))
    }
}

impl Subtree {
    /// The leaves that may have a key with the `wanted` lengths, among these ranks of the subtree.
    fn leaves(&self, ranks: Range<u64>, wanted: Lengths) -> Leaves<'_> {
        let children = match &*self.node {
            Node::Leaf(leaf) => return Box::new(std::iter::once((leaf, ranks.start as usize..ranks.end as usize))),
            Node::Inner(children) => children,
        };

        let mut first = 0;
        let mut parts = Vec::new();
        for child in children.iter() {
            let part = ranks.start.saturating_sub(first)..ranks.end.saturating_sub(first).min(child.digest.count);
            if !part.is_empty() {
                parts.push((child, part));
            }
            first += child.digest.count;
        }
        // The lengths of a child at the edge would cost a pass over keys outside of the range.
        let may_have = move |(child, part): &(&Subtree, Range<u64>)| {
            part.end - part.start < child.digest.count || child.lengths().overlaps(wanted)
        };
        Box::new(parts.into_iter().filter(may_have).flat_map(move |(child, part)| child.leaves(part, wanted)))
    }

    fn lengths(&self) -> Lengths {
        if let Some(lengths) = self.lengths.get() {
            return lengths;
        }
        let lengths = match &*self.node {
            Node::Leaf(leaf) => {
                (0..leaf.count()).map(|at| Lengths::of_key(leaf.key(at))).fold(Lengths::NONE, Lengths::union)
            }
            Node::Inner(children) => children.iter().map(Subtree::lengths).fold(Lengths::NONE, Lengths::union),
        };
        self.lengths.set(lengths);
        lengths
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kv_wal::Index;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::base::version::Version;

    fn insert(tree: &mut Tree, key: &str) {
        tree.insert(key.as_bytes(), StoredValueRef::new(b"", Version::default(), Index::ZERO, None));
    }

    fn shape(stem_bytes: RangeInclusive<usize>, digits_count: RangeInclusive<usize>) -> KeyShape {
        KeyShape { stem_bytes, digits_count }
    }

    /// Mostly one shape, so that searches for the others skip subtrees.
    fn key() -> impl Strategy<Value = String> {
        prop_oneof![12 => "[0-9]{3}", 1 => "[0-9]{0,2}x?[0-9]{0,2}", 1 => "[0-9]{30,33}"]
    }

    proptest! {
        #[test]
        fn a_search_finds_the_keys_of_its_shape_after_each_change(
            steps in vec((key(), prop::bool::weighted(0.9), 0..12usize), 0..300),
            (from, to) in ("[0-3]{0,2}", "[2-9:]{1,2}"),
        ) {
            let mut tree = Tree::new(None);
            let mut model = BTreeSet::new();
            for (key, is_added, removed_count) in steps {
                if is_added {
                    insert(&mut tree, &key);
                    model.insert(key);
                } else {
                    for key in Vec::from_iter(model.range(key..).take(removed_count).cloned()) {
                        tree.remove_present(key.as_bytes());
                        model.remove(&key);
                    }
                }

                for shape in [shape(0..=0, 0..=2), shape(0..=0, 4..=4), shape(1..=usize::MAX, 0..=9), shape(0..=0, 32..=32)] {
                    let is_wanted = |key: &&String| (&from..&to).contains(key) && shape.fits(key.as_bytes());
                    let expected = Vec::from_iter(model.iter().filter(is_wanted).map(String::as_bytes));
                    let found = || tree.range_of_shape(from.as_bytes(), to.as_bytes(), shape.clone()).map(|(key, _)| key);
                    prop_assert_eq!(&Vec::from_iter(found()), &expected);
                    prop_assert!(found().rev().eq(expected.into_iter().rev()));
                }
            }
        }
    }

    #[test]
    fn a_search_reads_only_the_leaves_with_its_keys() {
        let mut tree = Tree::new(None);
        (0..5_000).for_each(|number| insert(&mut tree, &format!("n:{number}")));
        let leaves_count =
            |tree: &Tree, shape| tree.root.leaves(0..tree.total().count, Lengths::of_shape(&shape)).count();
        let longer = || shape(2..=2, 5..=usize::MAX);
        let no_number = || shape(3..=usize::MAX, 0..=usize::MAX);
        assert_eq!([longer(), no_number(),].map(|shape| leaves_count(&tree, shape)), [0, 0]);
        assert!(leaves_count(&tree, shape(2..=2, 1..=1)) <= 10);

        insert(&mut tree, "n:25000");
        insert(&mut tree, "n:7.5");
        assert_eq!([longer(), no_number()].map(|shape| leaves_count(&tree, shape)), [1, 1]);
    }
}
