//! The vocabulary in which each type [describes](crate::description) its values.

use std::mem::take;

use bytes::Bytes;

use crate::base::stream_id::StreamId;
use crate::keyspace::journal::mutation::Edit;
use crate::storage::stream_records::Deduplication;
use crate::types::json::JsonPiece;

/// Most elements in one piece or op, and most bytes unless it has only one. An import is resumed by
/// the number of its ops, also by another release, so these limits stay.
pub const ELEMENTS_COUNT_MAX: usize = 1000;
pub(crate) const ELEMENTS_BYTES_MAX: usize = 64 << 10;

/// A part of a value, or a change of one. Most pieces are edits of the journal. The others say
/// what no edit can, because `Edit` is released and gets no further variants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// An edit of the key.
    Edit(Edit),
    /// The key is this string, whatever it was before.
    String {
        /// The whole string.
        value: Bytes,
        /// Its expiry time.
        deadline_ms: Option<u64>,
    },
    /// A fact about a stream.
    Stream(StreamPiece),
    /// A part of a JSON document, or a change of one.
    Json(JsonPiece),
}

/// What the journal's edits cannot say of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamPiece {
    /// The stream exists, and has no entries.
    Empty,
    /// A consumer with some of its pending entries. Further pieces have the others.
    Consumer {
        /// Its group.
        group: Bytes,
        /// Its name, which is empty for the owner of released entries.
        name: Bytes,
        /// See [`Consumer::seen_ms`](crate::values::stream::Consumer::seen_ms).
        seen_ms: u64,
        /// See [`Consumer::active_ms`](crate::values::stream::Consumer::active_ms).
        active_ms: Option<u64>,
        /// The id of each entry, the time of its last delivery, and the number of its deliveries.
        pending: Vec<(StreamId, u64, u64)>,
    },
    /// The counters of the idempotency keys, and what corrects their age. Adding a key needs the
    /// correction and changes the counters, so this piece comes before and after the keys.
    Counters {
        /// The settings in it are those of the preceding edit.
        deduplication: Deduplication,
        /// The stream's last id.
        last: StreamId,
    },
}

/// How much of a value a description covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// All of it.
    Whole,
    /// Its expiry time and, of an ordered collection, the first and the last element. With the
    /// length, this shows at once whether a copy has expired before an edit reached it.
    Outline,
}

/// Takes the pieces of a description, one after the other.
pub type Visit<'v, E> = &'v mut dyn FnMut(Piece) -> Result<(), E>;

impl Extent {
    /// The elements of an ordered collection that it covers.
    pub(crate) fn ordered<T>(self, mut all: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        let (count_max, last) = match self {
            Extent::Whole => (usize::MAX, None),
            Extent::Outline => (1, all.next_back()),
        };
        all.take(count_max).chain(last)
    }

    /// The elements without an order that it covers.
    pub(crate) fn unordered<T>(self, all: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        all.take(if self == Extent::Whole { usize::MAX } else { 0 })
    }
}

/// Gathers items into chunks that keep the limits of a piece or op.
#[derive(Debug)]
pub struct Chunker<T> {
    items: Vec<T>,
    bytes: usize,
}

impl<T> Default for Chunker<T> {
    fn default() -> Self {
        Chunker { items: Vec::new(), bytes: 0 }
    }
}

impl<T> Chunker<T> {
    /// Adds an item of so many bytes. Returns the earlier items if it does not fit beside them.
    #[must_use]
    pub fn push(&mut self, item: T, bytes: usize) -> Option<Vec<T>> {
        let is_full = self.items.len() == ELEMENTS_COUNT_MAX || self.bytes + bytes > ELEMENTS_BYTES_MAX;
        let full = if is_full { self.flush() } else { None };
        self.items.push(item);
        self.bytes += bytes;
        full
    }

    /// Takes the items that wait, if there are any.
    pub fn flush(&mut self) -> Option<Vec<T>> {
        self.bytes = 0;
        if self.items.is_empty() { None } else { Some(take(&mut self.items)) }
    }
}

/// Divides items so that each piece or op keeps its limits.
pub(crate) fn in_chunks<T, E>(
    items: impl Iterator<Item = T>,
    size: impl Fn(&T) -> usize,
    mut visit: impl FnMut(Vec<T>) -> Result<(), E>,
) -> Result<(), E> {
    let mut chunker = Chunker::default();
    for item in items {
        let bytes = size(&item);
        if let Some(full) = chunker.push(item, bytes) {
            visit(full)?;
        }
    }
    chunker.flush().map_or(Ok(()), visit)
}

/// Divides the names or values of an edit so that each op keeps its limits.
pub(crate) fn in_slices<'a, E>(all: &'a [Bytes], visit: impl FnMut(Vec<&'a [u8]>) -> Result<(), E>) -> Result<(), E> {
    in_chunks(all.iter().map(|one| &one[..]), |one| one.len(), visit)
}
