//! The types of values.

/// The type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// Bytes.
    #[default]
    String,
    /// Fields with values: see [`HashRef`](crate::HashRef).
    Hash,
    /// A sequence of values: see [`ListRef`](crate::ListRef).
    List,
    /// Distinct members: see [`SetRef`](crate::SetRef).
    Set,
    /// Distinct members in the order of their scores: see [`SortedSetRef`](crate::SortedSetRef).
    SortedSet,
    /// Entries in the order of their ids, and consumer groups: see [`StreamRef`](crate::StreamRef).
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
