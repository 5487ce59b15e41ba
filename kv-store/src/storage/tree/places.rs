//! A set of positions in a leaf, with one bit for each.

use super::LEAF_PAIRS_MAX;

const _: () = assert!(LEAF_PAIRS_MAX <= u32::BITS as usize);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Places(u32);

impl Places {
    pub(super) fn has(self, at: usize) -> bool {
        self.0 & 1 << at != 0
    }

    /// The number of members before `at`, which may be the end of a full leaf.
    pub(super) fn before(self, at: usize) -> usize {
        (self.0 & below(at)).count_ones() as usize
    }

    pub(super) fn add(&mut self, at: usize) {
        self.0 |= 1 << at;
    }

    pub(super) fn remove(&mut self, at: usize) {
        self.0 &= !(1 << at);
    }

    /// Inserts a position at `at`, which is not a member. Members from there on move up by one.
    pub(super) fn open(&mut self, at: usize) {
        self.0 = self.0 & below(at) | (self.0 & !below(at)) << 1;
    }

    /// Removes the position at `at`. Members after it move down by one.
    pub(super) fn close(&mut self, at: usize) {
        self.0 = self.0 & below(at) | self.0 >> 1 & !below(at);
    }

    /// Keeps the members before `keep`. Returns the others, counted from there.
    pub(super) fn split_off(&mut self, keep: usize) -> Places {
        let right = u64::from(self.0) >> keep;
        self.0 &= below(keep);
        Places(right as u32)
    }

    /// Adds the members of a leaf that is appended after `count` positions.
    pub(super) fn append(&mut self, right: Places, count: usize) {
        self.0 |= (u64::from(right.0) << count) as u32;
    }
}

/// A bit for every position before `at`.
fn below(at: usize) -> u32 {
    ((1_u64 << at) - 1) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn places(flags: &[bool]) -> Places {
        let mut places = Places::default();
        (0..flags.len()).filter(|at| flags[*at]).for_each(|at| places.add(at));
        places
    }

    proptest! {
        /// Includes the last bit of the word.
        #[test]
        fn places_are_a_vector_of_flags(flags in proptest::collection::vec(any::<bool>(), 1..=32), at in any::<prop::sample::Index>()) {
            let at = at.index(flags.len());
            let all = places(&flags);
            prop_assert_eq!(all.has(at), flags[at]);
            for end in 0..=flags.len() {
                prop_assert_eq!(all.before(end), flags[..end].iter().filter(|flag| **flag).count());
                let mut left = all;
                let right = left.split_off(end);
                prop_assert_eq!((left, right), (places(&flags[..end]), places(&flags[end..])));
                left.append(right, end);
                prop_assert_eq!(left, all);
            }
            let (mut shorter, mut fewer) = (all, flags.clone());
            shorter.close(at);
            fewer.remove(at);
            prop_assert_eq!(shorter, places(&fewer));
            shorter.open(at);
            fewer.insert(at, false);
            prop_assert_eq!(shorter, places(&fewer));
            shorter.add(at);
            shorter.remove(at);
            prop_assert_eq!(shorter, places(&fewer));
        }
    }
}
