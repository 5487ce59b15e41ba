//! Collections: hashes, lists, sets, sorted sets and streams.
//!
//! A collection is one pair. Its elements are entries of a key and a value, in one of two forms:
//!
//! | | [`packed`], in the pair's record | [`large`], in a tree of its own |
//! |---|---|---|
//! | hash | field, value; in the order of insertion | hash of the field and field, value |
//! | set | member; integers by value, others as inserted | hash of the member and member |
//! | sorted set | score and member; sorted | score and member |
//! | list | value | label, value |
//! | stream | never | its [records](stream::layout) |
//!
//! The form is replicated state: a large collection never becomes packed again. A hash becomes
//! large when a field gets a deadline. No collection is without elements.
//!
//! [`Elements`] reads both forms and [`Editor`] changes them. The file of each type has its read
//! view, its ops with their bytes, and what they do.

mod editor;
mod elements;
mod expiring;
mod fields;
mod hash;
mod large;
mod list;
mod op;
pub(crate) mod packed;
mod parking;
mod prefetch;
mod prepared;
mod score;
mod set;
mod sorted_set;
mod stream;

pub(crate) use editor::{Content, Editor};
pub(crate) use elements::Elements;
pub use hash::{HashOp, HashRef};
pub(crate) use large::{Collection, CollectionBuilder};
pub use list::{End, ListOp, ListRef};
pub use op::CollectionOp;
pub use parking::{ParkOp, Parked};
pub use prepared::Prepared;
pub(crate) use prepared::Results;
pub use score::Score;
pub use set::{SetOp, SetOperator, SetRef};
#[cfg(feature = "durable")]
pub(crate) use sorted_set::ANY_SCORES_SINCE;
pub use sorted_set::{Aggregate, Combination, ScoreCondition, Selection, SortedRange, SortedSetOp, SortedSetRef};
pub use stream::{
    Claim, Consumer, Delivery, Group, GroupOp, NewId, Pending, StreamEntry, StreamError, StreamId, StreamOp,
    StreamOutcome, StreamRef, Trim, TrimBy,
};

/// The type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// Bytes.
    #[default]
    String,
    /// Fields with values: see [`HashRef`].
    Hash,
    /// A sequence of values: see [`ListRef`].
    List,
    /// Distinct members: see [`SetRef`].
    Set,
    /// Distinct members in the order of their scores: see [`SortedSetRef`].
    SortedSet,
    /// Entries in the order of their ids, and consumer groups: see [`StreamRef`].
    Stream,
}

impl Kind {
    /// The kind that `kind as u8` stands for.
    pub(crate) fn of_byte(byte: u8) -> Option<Kind> {
        [Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream].get(usize::from(byte)).copied()
    }
}

/// A key holds a value of another [`Kind`] than the one that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key holds a value of another type")]
pub struct WrongType;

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

#[cfg(test)]
mod tests;
