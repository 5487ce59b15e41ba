//! The types of values.

/// The type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// Bytes.
    #[default]
    String,
    /// Fields with values: see [`HashRef`](crate::values::hash::HashRef).
    Hash,
    /// A sequence of values: see [`ListRef`](crate::values::list::ListRef).
    List,
    /// Distinct members: see [`SetRef`](crate::values::set::SetRef).
    Set,
    /// Distinct members in the order of their scores: see
    /// [`SortedSetRef`](crate::values::sorted_set::SortedSetRef).
    SortedSet,
    /// Entries in the order of their ids, and consumer groups: see
    /// [`StreamRef`](crate::values::stream::StreamRef).
    Stream,
    /// A JSON document: see [`JsonRef`](crate::values::json::JsonRef).
    Json,
}

/// How the store keeps the elements of a type. Storage knows only these, so a new type that can use
/// one of them needs no change there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Bytes, without elements.
    Bytes,
    /// Distinct names with values. Each may have an expiry time.
    NamedValues,
    /// Values in an order of their own.
    Sequence,
    /// Distinct names.
    Names,
    /// Distinct names, in the order of their scores.
    ScoredNames,
    /// Values with ascending ids, and [further records](crate::storage::stream_records).
    Records,
    /// Values in the order of their keys, to which the type gives a meaning.
    Keyed,
}

impl Kind {
    /// Files and outcomes have six bits for a kind.
    pub(crate) const COUNT_MAX: usize = 64;

    /// All kinds, each at the position `kind as u8`.
    pub const ALL: [Kind; 7] =
        [Kind::String, Kind::Hash, Kind::List, Kind::Set, Kind::SortedSet, Kind::Stream, Kind::Json];

    /// The kind that `kind as u8` stands for.
    pub(crate) fn of_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.get(usize::from(byte)).copied()
    }

    /// The name that Redis' `TYPE` has for it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Stream => "stream",
            Kind::Json => "ReJSON-RL",
        }
    }

    /// Its name for people.
    pub fn full_name(self) -> &'static str {
        match self {
            Kind::SortedSet => "sorted set",
            Kind::Json => "JSON document",
            Kind::String | Kind::Hash | Kind::List | Kind::Set | Kind::Stream => self.name(),
        }
    }

    pub(crate) const fn layout(self) -> Layout {
        match self {
            Kind::String => Layout::Bytes,
            Kind::Hash => Layout::NamedValues,
            Kind::List => Layout::Sequence,
            Kind::Set => Layout::Names,
            Kind::SortedSet => Layout::ScoredNames,
            Kind::Stream => Layout::Records,
            Kind::Json => Layout::Keyed,
        }
    }

    /// Whether its elements can have expiry times of their own.
    pub(crate) const fn has_expiring_elements(self) -> bool {
        matches!(self.layout(), Layout::NamedValues)
    }
}

const _: () = assert!(Kind::ALL.len() <= Kind::COUNT_MAX);

/// A key holds a value of another [`Kind`] than the one that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the key holds a value of another type")]
pub struct WrongType;
