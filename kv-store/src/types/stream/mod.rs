//! Streams, and how they are read.

mod claimable;
pub(crate) mod description;
mod entries;
mod group;
mod group_editor;
pub(crate) mod idempotency;
pub(crate) mod losses;
mod op;
mod removal;
mod shift;

use std::ops::RangeInclusive;

use crate::base::kind::{Kind, WrongType};
use crate::base::stream_id::StreamId;
use crate::keyspace::read_view::end_of_prefix;
use crate::outcome::stream::StreamEntry;
use crate::storage::elements::Elements;
use crate::storage::large::element::{ElementValue, Number};
use crate::storage::large::{Keyed, LargeRef};
use crate::storage::stream_records::{self, Consumer, Group, Head, Pending};
use crate::storage::value::StoredValueRef;

pub(crate) use entries::Entries;
pub use group::{Claim, Deliveries, GroupOp};
pub use op::{NewId, StreamOp, Trim, TrimBy};
pub use removal::References;

const VALID: &str = "records are checked when they are loaded";
/// Longest name of a group, consumer, producer or message. Records store names several times.
pub const STREAM_NAME_BYTES_MAX: usize = 1024;
/// A claim looks at so many pending entries for each one that it may take.
const LOOKS_PER_CLAIM: u64 = 10;

/// A stream, borrowed from a store or a view. Unlike other collections, it stays when it is empty.
///
/// ```
/// use kv_store::values::stream::{NewId, StreamId, StreamOp, StreamRef};
/// use kv_store::{Index, Store};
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
pub struct StreamRef<'a>(Option<LargeRef<'a>>);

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

    fn record(self, key: &[u8]) -> Option<&'a [u8]> {
        Some(self.0?.get(key)?.value)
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
        self.rank(&[stream_records::HEAD])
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
        self.nth(0).map_or(StreamId::ZERO, |entry| entry.id)
    }

    /// The entry with this id.
    pub fn get(self, id: StreamId) -> Option<StreamEntry<'a>> {
        self.nth(self.rank(&stream_records::entry_key(id))).filter(|entry| entry.id == id)
    }

    /// The entries with these ids.
    pub fn range(self, ids: RangeInclusive<StreamId>) -> impl DoubleEndedIterator<Item = StreamEntry<'a>> + use<'a> {
        let ranks = self.rank(&stream_records::entry_key(*ids.start()))..self.count_until(*ids.end());
        self.0.into_iter().flat_map(move |records| records.numbered(ranks.clone())).map(entry_of)
    }

    /// The number of entries after this id, in O(log n).
    pub fn count_after(self, id: StreamId) -> u64 {
        self.len() - self.count_until(id)
    }

    fn count_until(self, id: StreamId) -> u64 {
        id.next().map_or_else(|| self.len(), |next| self.rank(&stream_records::entry_key(next)))
    }

    /// The number of records before a key.
    fn rank(self, key: &[u8]) -> u64 {
        self.0.map_or(0, |records| records.rank(key))
    }

    fn nth(self, rank: u64) -> Option<StreamEntry<'a>> {
        self.0?.nth_numbered(rank).map(entry_of)
    }

    /// The records from a key on and before another one, which are not entries.
    fn records(self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = Keyed<'a>> + use<'a> {
        self.0.map(|records| records.keyed(records.rank(from)..records.rank(to))).into_iter().flatten()
    }

    /// The records whose keys are `prefix` and a name.
    fn by_name(self, prefix: Vec<u8>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.records(&prefix, &end_of(&prefix)).map(move |(key, record)| (&key[prefix.len()..], record.value))
    }

    /// The groups in the order of their names.
    pub fn groups(self) -> impl Iterator<Item = Group<'a>> + use<'a> {
        self.by_name(vec![stream_records::GROUP]).map(|(name, value)| Group::decode(name, value).expect(VALID))
    }

    /// The group with this name.
    pub fn group<'n>(self, name: &'n [u8]) -> Option<Group<'n>> {
        Group::decode(name, self.record(&stream_records::group_key(name))?)
    }

    /// The consumers of a group in the order of their names.
    pub fn consumers(self, group: &[u8]) -> impl Iterator<Item = Consumer<'a>> + use<'a> {
        let records = self.by_name(stream_records::consumers_prefix(group));
        records.map(|(name, value)| Consumer::decode(name, value).expect(VALID))
    }

    /// The number of [`consumers`](StreamRef::consumers) of a group that clients see, in O(log n).
    pub fn consumers_count(self, group: &[u8]) -> u64 {
        let prefix = stream_records::consumers_prefix(group);
        let has_nobody = self.consumer(group, Consumer::NOBODY.name) == Some(Consumer::NOBODY);
        self.rank(&end_of(&prefix)) - self.rank(&prefix) - u64::from(has_nobody)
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
        let (skipped, [from, to]) = keys_of(stream_records::pending_prefix(group), &ids);
        let id_of = move |key: &[u8]| StreamId::of_key(&key[skipped..]).expect(VALID);
        self.records(&from, &to).map(move |(key, record)| Pending::decode(id_of(key), record.value).expect(VALID))
    }

    /// The same for one consumer.
    pub fn pending_of<'g>(
        self,
        group: &'g [u8],
        consumer: &[u8],
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = Pending<'a>> + use<'a, 'g> {
        let (skipped, [from, to]) = keys_of(stream_records::owned_prefix(group, consumer), &ids);
        let index = self.0.and_then(LargeRef::index);
        let indexed = index.map(|index| index.range(&from, Some(&to))).into_iter().flatten();
        // Without an index there are only a few.
        let all = index.is_none().then(|| self.pending(group, ids)).into_iter().flatten();
        let few: Vec<_> = all.filter(|pending| pending.consumer == consumer).collect();
        indexed.filter_map(move |(key, _)| self.pending_entry(group, StreamId::of_key(&key[skipped..])?)).chain(few)
    }

    /// The number of pending entries of a group, or of one of its consumers, in O(log n).
    pub fn pending_count(self, group: &[u8], consumer: Option<&[u8]>) -> u64 {
        let Some(consumer) = consumer else {
            let prefix = stream_records::pending_prefix(group);
            return self.rank(&end_of(&prefix)) - self.rank(&prefix);
        };
        let prefix = stream_records::owned_prefix(group, consumer);
        match self.0.and_then(LargeRef::index) {
            Some(index) => index.range(&prefix, end_of_prefix(&prefix).as_deref()).len() as u64,
            None => self.pending_of(group, consumer, StreamId::ZERO..=StreamId::MAX).count() as u64,
        }
    }

    fn pending_entry(self, group: &[u8], id: StreamId) -> Option<Pending<'a>> {
        Pending::decode(id, self.record(&id.key_after(stream_records::pending_prefix(group)))?)
    }

    /// How many entries a group has yet to get, as Redis counts them; `None` if removed entries
    /// make that unknown.
    pub fn lag(self, group: Group<'_>) -> Option<u64> {
        self.signed_lag(group).map(|lag| u64::try_from(lag).unwrap_or(0))
    }

    /// Like [`lag`](StreamRef::lag), but negative if the group was told that it has read more
    /// entries than were added.
    pub fn signed_lag(self, group: Group<'_>) -> Option<i128> {
        let head = self.head();
        let first = self.first_id();
        if head.added_count == 0 || self.is_empty() {
            return Some(0);
        }
        if group.last_delivered < first && head.greatest_removed < first {
            return Some(self.len().into());
        }
        let known = group.read_count.filter(|_| !self.has_gap_from(group.last_delivered));
        let read_count = known.or_else(|| self.added_until(group.last_delivered))?;
        Some(i128::from(head.added_count) - i128::from(read_count))
    }

    /// Whether an entry from this id on may have been removed from between others.
    fn has_gap_from(self, id: StreamId) -> bool {
        let removed = self.greatest_removed();
        !self.is_empty() && removed != StreamId::ZERO && id <= removed
    }

    /// How many entries were added up to this id, if that can be told.
    fn added_until(self, id: StreamId) -> Option<u64> {
        let Head { last, added_count, greatest_removed } = self.head();
        let first = self.first_id();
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

fn entry_of(((ms, sequence), encoded): (Number, ElementValue<'_>)) -> StreamEntry<'_> {
    StreamEntry { id: StreamId { ms, sequence }, encoded }
}

/// The length of `prefix`, and the range of the keys that are `prefix` and one of these ids.
fn keys_of(prefix: Vec<u8>, ids: &RangeInclusive<StreamId>) -> (usize, [Vec<u8>; 2]) {
    let length = prefix.len();
    let from = ids.start().key_after(prefix.clone());
    let mut to = ids.end().key_after(prefix);
    to.push(0);
    (length, [from, to])
}

fn end_of(prefix: &[u8]) -> Vec<u8> {
    end_of_prefix(prefix).expect("it begins with a small byte")
}
