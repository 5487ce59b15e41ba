//! Searching a node without reading its keys.
//!
//! Each key lies elsewhere in memory, so a search that compares keys waits for memory at each step.
//! A node therefore keeps four bytes of each key in one array, its *heads*. These are the four
//! bytes after the prefix that all keys of the node share, as a big-endian number, padded with
//! zeros. If one key is before another, its head is not greater. So keys are compared only where
//! heads are equal. (Graefe, "Modern B-tree techniques", 2011, sections 3.2 and 3.3: poor man's
//! normalized keys after prefix truncation.)
//!
//! The prefix must be shared by all keys, but need not be the longest such prefix. A removal leaves
//! it as it is. Splits, merges, and the insertion of a key without the prefix compute it again.
//!
//! The keys are stored elsewhere: methods that need them take a function that returns the key at a
//! position.

use std::cmp::Ordering;
use std::ops::Range;

use super::cache::prefetch;

/// Longest prefix that is left out of the heads, in bytes. With this length a leaf fills its
/// allocation to the end.
const PREFIX_BYTES_MAX: usize = 26;

/// A search compares so many neighbouring heads.
const GROUP_HEADS: usize = 8;

/// Fills the places without a key. No head is greater, so a search can compare all places.
const UNUSED: u32 = u32::MAX;

/// Prefix and heads of at most `N` keys.
#[derive(Clone, Debug)]
pub(super) struct Heads<const N: usize> {
    prefix: [u8; PREFIX_BYTES_MAX],
    prefix_bytes: u8,
    count: u8,
    heads: [u32; N],
}

impl<const N: usize> Heads<N> {
    /// The heads of an empty node.
    pub(super) fn new() -> Self {
        const { assert!(N <= u8::MAX as usize && N.is_multiple_of(GROUP_HEADS)) };
        Heads { prefix: [0; PREFIX_BYTES_MAX], prefix_bytes: 0, count: 0, heads: [UNUSED; N] }
    }

    /// The number of keys.
    pub(super) fn count(&self) -> usize {
        usize::from(self.count)
    }

    /// Returns the position of `key`, or the position where it would be inserted.
    pub(super) fn find<'a>(&self, key: &[u8], key_at: impl Fn(usize) -> &'a [u8]) -> Result<usize, usize> {
        // If keys share more than the longest prefix, all heads may be equal.
        let Range { start: mut from, end: mut to } = self.candidates(key);
        while from < to {
            let middle = from + (to - from) / 2;
            match key_at(middle).cmp(key) {
                Ordering::Less => from = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => to = middle,
            }
        }
        Err(from)
    }

    /// The positions that have the prefix and the head of `key`. All keys before them are less than
    /// `key`, and all after them greater.
    #[inline]
    pub(super) fn candidates(&self, key: &[u8]) -> Range<usize> {
        let prefix = self.prefix();
        let head = match key.split_at_checked(prefix.len()) {
            Some((start, rest)) if are_equal(start, prefix) => head(rest),
            _ if key < prefix => return 0..0,
            _ => return self.count()..self.count(),
        };
        // First the group, then the place within it. No comparison of a step waits for another, as
        // it would in a binary search, and no branch depends on them.
        let (groups, _) = self.heads.as_chunks::<GROUP_HEADS>();
        let group = groups[..groups.len() - 1].iter().filter(|group| group[GROUP_HEADS - 1] < head).count();
        let first = GROUP_HEADS * group + groups[group].iter().filter(|other| **other < head).count();
        first..first + self.heads[first..self.count()].iter().take_while(|other| **other == head).count()
    }

    /// Prefetches what [`Heads::candidates`] reads.
    pub(super) fn prefetch(&self) {
        prefetch(&self.prefix);
        prefetch(&self.heads);
    }

    /// Inserts a key at `at`. Returns `false` if the key lacks the prefix. Then all heads must be
    /// rebuilt.
    #[must_use]
    pub(super) fn insert(&mut self, at: usize, key: &[u8]) -> bool {
        let rest = key.strip_prefix(self.prefix());
        let count = self.count();
        self.heads.copy_within(at..count, at + 1);
        self.heads[at] = rest.map_or(0, head);
        self.count += 1;
        rest.is_some()
    }

    /// Removes the key at `at`.
    pub(super) fn remove(&mut self, at: usize) {
        let count = self.count();
        self.heads.copy_within(at + 1..count, at);
        self.heads[count - 1] = UNUSED;
        self.count -= 1;
    }

    /// Computes the prefix and all heads again, for `count` keys. The keys are sorted, so a prefix
    /// of the first and the last key is a prefix of all.
    pub(super) fn rebuild<'a>(&mut self, count: usize, key_at: impl Fn(usize) -> &'a [u8]) {
        assert!(count <= N, "there is room");
        self.count = count as u8;
        self.heads[count..].fill(UNUSED);
        if count == 0 {
            self.prefix_bytes = 0;
            return;
        }
        let first = key_at(0);
        let last = key_at(count - 1);
        let shared = first.iter().zip(last).take(PREFIX_BYTES_MAX).take_while(|(a, b)| a == b).count();
        self.prefix[..shared].copy_from_slice(&first[..shared]);
        self.prefix_bytes = shared as u8;
        for (at, slot) in self.heads[..count].iter_mut().enumerate() {
            *slot = head(&key_at(at)[shared..]);
        }
    }

    fn prefix(&self) -> &[u8] {
        &self.prefix[..usize::from(self.prefix_bytes)]
    }
}

/// The first four bytes as a number with the same order.
#[inline]
fn head(rest: &[u8]) -> u32 {
    match rest.first_chunk::<4>() {
        Some(bytes) => u32::from_be_bytes(*bytes),
        None => u32::from_be_bytes([0, 1, 2, 3].map(|at| rest.get(at).copied().unwrap_or(0))),
    }
}

/// Compares two short slices of the same length. `==` calls `memcmp`, which takes longer than the
/// rest of the search.
#[inline]
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    match (one.last_chunk::<8>(), other.last_chunk::<8>()) {
        (Some(end), Some(other_end)) => {
            end == other_end && one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0).all(|(a, b)| a == b)
        }
        _ => one.iter().zip(other).all(|(a, b)| a == b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Includes heads that equal [`UNUSED`], and places that have become unused.
    #[test]
    fn every_key_is_found_in_a_node_of_any_size() {
        let all: Vec<[u8; 5]> = (0..48).map(|at| [(6 * at).min(255) as u8, 255, 255, 255, at as u8]).collect();
        let (mut shrunk, mut rebuilt) = (Heads::<48>::new(), Heads::<48>::new());
        shrunk.rebuild(all.len(), |at| &all[at]);
        for count in (0..=all.len()).rev() {
            let keys = &all[..count];
            rebuilt.rebuild(count, |at| &keys[at]);
            for key in &all {
                let found = [&shrunk, &rebuilt].map(|heads| heads.find(key, |at| &keys[at]));
                assert_eq!(found, [keys.binary_search(key); 2], "{key:?} among {count}");
            }
            if let Some(last) = count.checked_sub(1) {
                shrunk.remove(last);
            }
        }
    }

    #[test]
    fn prefixes_that_differ_in_any_byte_are_not_equal() {
        for bytes in 0..=PREFIX_BYTES_MAX {
            let prefix = vec![7; bytes];
            assert!(are_equal(&prefix, &prefix));
            for at in 0..bytes {
                let mut other = prefix.clone();
                other[at] = 8;
                assert!(!are_equal(&prefix, &other), "byte {at} of {bytes}");
            }
        }
    }

    /// Keys that share more than the longest prefix are found by binary search.
    #[test]
    fn a_search_reads_few_keys_even_if_all_heads_are_equal() {
        let keys: Vec<_> = (0..48).map(|number| format!("{}{number:02}", "x".repeat(100))).collect();
        let looks = Cell::new(0);
        let key_at = |at: usize| {
            looks.set(looks.get() + 1);
            keys[at].as_bytes()
        };
        let mut heads = Heads::<48>::new();
        heads.rebuild(keys.len(), key_at);
        for (at, key) in keys.iter().enumerate() {
            looks.set(0);
            assert_eq!(heads.find(key.as_bytes(), key_at), Ok(at));
            assert!(looks.get() <= 6, "{} looks", looks.get());
        }
    }
}
