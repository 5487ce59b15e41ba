//! Positions in a collection: its ends, ranges of indexes, and random samples.

use std::ops::Range;

use super::fields::Source;
use super::limits::OpError;

/// An end of a list or of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The first element (Redis: LEFT, MIN).
    Front,
    /// The last element (Redis: RIGHT, MAX).
    Back,
}

impl End {
    pub(crate) fn read(from: &mut Source<'_, '_>) -> Result<End, OpError> {
        from.one_of(&[End::Front, End::Back])
    }

    /// The ranks of up to `count` elements at this end, among `len`.
    pub(crate) fn ranks(self, count: u64, len: u64) -> Range<u64> {
        if self == End::Front { 0..count.min(len) } else { len.saturating_sub(count)..len }
    }
}

/// The ranks from `first` to `last`, both included, among `len` elements. Negative ones count from
/// the end, and -1 is the last element.
pub fn ranks_between(first: i64, last: i64, len: u64) -> std::ops::Range<u64> {
    let place = |at: i64| if at < 0 { i128::from(at) + i128::from(len) } else { i128::from(at) };
    let [start, end] = [place(first), place(last) + 1].map(|at| at.clamp(0, len.into()) as u64);
    start..end.max(start)
}

/// Up to `count` distinct ranks below `len`, in random order. The same `seed` gives the same ones
/// in every release.
pub fn random_ranks(count: u64, len: u64, mut seed: u64) -> impl Iterator<Item = u64> {
    // A Fisher-Yates shuffle that stores only the places that it has changed.
    let mut moved = std::collections::BTreeMap::new();
    (0..count.min(len)).map(move |place| {
        let chosen = place + split_mix(&mut seed) % (len - place);
        let displaced = moved.remove(&place).unwrap_or(place);
        if chosen == place { displaced } else { moved.insert(chosen, displaced).unwrap_or(chosen) }
    })
}

/// The next number of SplitMix64 (Steele, Lea and Flood, 2014). It is part of the state machine.
pub(crate) fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ *state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
