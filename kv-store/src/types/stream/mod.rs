//! Streams, and how they are read.

mod group;
mod group_editor;
mod op;

use std::ops::RangeInclusive;

use crate::base::kind::{Kind, WrongType};
use crate::base::stream_id::StreamId;
use crate::keyspace::read_view::end_of_prefix;
use crate::outcome::stream::StreamEntry;
use crate::storage::elements::Elements;
use crate::storage::large::Collection;
use crate::storage::stream_records::{self, Consumer, Group, Head, Pending};
use crate::storage::tree::Tree;
use crate::storage::value::StoredValueRef;

pub use group::{Claim, GroupOp};
pub use op::{NewId, StreamOp, Trim, TrimBy};

const VALID: &str = "records are checked when they are loaded";

/// A stream, borrowed from a store or a view. Unlike other collections, it stays when it is empty.
///
/// ```
/// use kv_store::{Index, NewId, Store, StreamId, StreamOp, StreamRef};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let add = StreamOp::Add { id: NewId::Auto, fields: vec![(b"job", b"mail")], if_present: false, trim: None };
/// store.apply(Index::new(1), 1000, &add.on(b"events").encode()?);
///
/// let events = StreamRef::of(store.get(b"events"))?;
/// let entry = events.range(StreamId::ZERO..=StreamId::MAX).next().expect("it has one");
/// assert_eq!((entry.id.to_string(), entry.fields().count()), ("1000-0".to_owned(), 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StreamRef<'a>(Option<&'a Collection>);

impl<'a> StreamRef<'a> {
    /// The stream of a pair. An absent key is an empty stream.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(stored: Option<StoredValueRef<'a>>) -> Result<StreamRef<'a>, WrongType> {
        Elements::of(stored, Kind::Stream).map(StreamRef::of_elements)
    }

    fn of_elements(elements: Elements<'a>) -> StreamRef<'a> {
        StreamRef(if let Elements::Large(records) = elements { Some(records) } else { None })
    }

    fn records(self) -> Option<&'a Tree> {
        self.0.map(Collection::elements)
    }

    fn record(self, key: &[u8]) -> Option<&'a [u8]> {
        Some(self.records()?.get(key)?.value)
    }

    fn head(self) -> Head {
        self.record(&[stream_records::HEAD]).map_or_else(Head::default, |value| Head::decode(value).expect(VALID))
    }

    /// Whether the key is present.
    pub fn exists(self) -> bool {
        self.0.is_some()
    }

    /// The number of entries.
    pub fn len(self) -> u64 {
        self.records().map_or(0, |records| records.rank(&[stream_records::HEAD]))
    }

    /// Whether it has no entries.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The id of the last entry that was added. New ones are greater.
    pub fn last_id(self) -> StreamId {
        self.head().last
    }

    /// How many entries were ever added.
    pub fn added_count(self) -> u64 {
        self.head().added_count
    }

    /// The greatest id that [`StreamOp::Remove`] has removed.
    pub fn greatest_removed(self) -> StreamId {
        self.head().greatest_removed
    }

    /// The id of the first entry, or zero.
    pub fn first_id(self) -> StreamId {
        self.records().and_then(|records| StreamId::of_key(records.nth(0)?.0)).unwrap_or_default()
    }

    /// The entry with this id.
    pub fn get(self, id: StreamId) -> Option<StreamEntry<'a>> {
        Some(StreamEntry { id, encoded: self.record(&stream_records::entry_key(id))? })
    }

    /// The entries with these ids.
    pub fn range(self, ids: RangeInclusive<StreamId>) -> impl DoubleEndedIterator<Item = StreamEntry<'a>> + use<'a> {
        by_id(self.records(), Vec::new(), ids).map(|(id, encoded)| StreamEntry { id, encoded })
    }

    /// The number of entries after this id, in O(log n).
    pub fn count_after(self, id: StreamId) -> u64 {
        let before = |records: &Tree, next| records.rank(&stream_records::entry_key(next));
        self.records().zip(id.next()).map_or(0, |(records, next)| self.len() - before(records, next))
    }

    /// The groups in the order of their names.
    pub fn groups(self) -> impl Iterator<Item = Group<'a>> + use<'a> {
        by_name(self.records(), vec![stream_records::GROUP])
            .map(|(name, value)| Group::decode(name, value).expect(VALID))
    }

    /// The group with this name.
    pub fn group<'n>(self, name: &'n [u8]) -> Option<Group<'n>> {
        Group::decode(name, self.record(&stream_records::group_key(name))?)
    }

    /// The consumers of a group in the order of their names.
    pub fn consumers(self, group: &[u8]) -> impl Iterator<Item = Consumer<'a>> + use<'a> {
        let records = by_name(self.records(), stream_records::consumers_prefix(group));
        records.map(|(name, value)| Consumer::decode(name, value).expect(VALID))
    }

    fn consumer<'n>(self, group: &[u8], name: &'n [u8]) -> Option<Consumer<'n>> {
        Consumer::decode(name, self.record(&stream_records::consumer_key(group, name))?)
    }

    /// The pending entries of a group with these ids.
    pub fn pending(
        self,
        group: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending<'a>> + use<'a> {
        let records = by_id(self.records(), stream_records::pending_prefix(group), ids);
        records.map(|(id, value)| Pending::decode(id, value).expect(VALID))
    }

    /// The same for one consumer.
    pub fn pending_of<'g>(
        self,
        group: &'g [u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = Pending<'a>> + use<'a, 'g> {
        let owned = by_id(self.0.and_then(Collection::index), stream_records::owned_prefix(group, consumer), ids);
        owned.filter_map(move |(id, _)| self.pending_entry(group, id))
    }

    /// The number of pending entries of a group, or of one of its consumers, in O(log n).
    pub fn pending_count(self, group: &[u8], consumer: Option<&[u8]>) -> u64 {
        let (tree, prefix) = match consumer {
            None => (self.records(), stream_records::pending_prefix(group)),
            Some(consumer) => (self.0.and_then(Collection::index), stream_records::owned_prefix(group, consumer)),
        };
        tree.map_or(0, |tree| tree.range(&prefix, end_of_prefix(&prefix).as_deref()).len() as u64)
    }

    fn pending_entry(self, group: &[u8], id: StreamId) -> Option<Pending<'a>> {
        Pending::decode(id, self.record(&id.key_after(stream_records::pending_prefix(group)))?)
    }

    /// How many entries a group has yet to get, as Redis counts them; `None` if removed entries
    /// make that unknown.
    pub fn lag(self, group: Group<'_>) -> Option<u64> {
        let (head, first) = (self.head(), self.first_id());
        if head.added_count == 0 || self.is_empty() {
            return Some(0);
        }
        if group.last_delivered < first && head.greatest_removed < first {
            return Some(self.len());
        }
        let known = group.read_count.filter(|_| !self.has_gap_from(group.last_delivered));
        known.or_else(|| self.added_until(group.last_delivered)).map(|read| head.added_count.saturating_sub(read))
    }

    /// Whether an entry from this id on may have been removed from between others.
    fn has_gap_from(self, id: StreamId) -> bool {
        let removed = self.greatest_removed();
        !self.is_empty() && removed != StreamId::ZERO && id <= removed
    }

    /// How many entries were added up to this id, if that can be told.
    fn added_until(self, id: StreamId) -> Option<u64> {
        let (Head { last, added_count, greatest_removed }, first) = (self.head(), self.first_id());
        if added_count == 0 || self.is_empty() && id <= last {
            return Some(added_count);
        }
        if id != StreamId::ZERO && id < greatest_removed || id > last {
            return None;
        }
        let is_before_gaps = (greatest_removed == StreamId::ZERO || greatest_removed < first) && id <= first;
        let trimmed_count = added_count.saturating_sub(self.len());
        if id == last { Some(added_count) } else { is_before_gaps.then(|| trimmed_count + u64::from(id == first)) }
    }
}

/// The records whose keys are `prefix` and one of these ids.
fn by_id(
    tree: Option<&Tree>,
    prefix: Vec<u8>,
    ids: RangeInclusive<StreamId>,
) -> impl DoubleEndedIterator<Item = (StreamId, &[u8])> {
    let (skipped, from, mut to) = (prefix.len(), ids.start().key_after(prefix.clone()), ids.end().key_after(prefix));
    to.push(0);
    let records = tree.filter(|_| !ids.is_empty()).map(|tree| tree.range(&from, Some(&to)));
    records
        .into_iter()
        .flatten()
        .map(move |(key, record)| (StreamId::of_key(&key[skipped..]).expect(VALID), record.value))
}

/// The records whose keys are `prefix` and a name.
fn by_name(tree: Option<&Tree>, prefix: Vec<u8>) -> impl Iterator<Item = (&[u8], &[u8])> {
    let records = tree.map(|tree| tree.range(&prefix, end_of_prefix(&prefix).as_deref()));
    records.into_iter().flatten().map(move |(key, record)| (&key[prefix.len()..], record.value))
}
