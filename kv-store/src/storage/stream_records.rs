//! The records of a stream, as the elements of a large collection. Its entries come first, so their
//! ranks are those in the stream. Its head keeps a stream without entries present.
//!
//! | record | key | value |
//! |---|---|---|
//! | entry | id, whose first byte is at most 8 | `bytes(field) bytes(value)`, once or more |
//! | head | 16 | `last:id  added:varint  greatest removed:id` |
//! | group | 17, group | `last delivered:id  optional(entries read:varint)` |
//! | consumer | 18, `name(group)`, consumer | `seen:varint  optional(active:varint)` |
//! | pending entry | 19, `name(group)`, id | `bytes(consumer)  delivered:varint  deliveries:varint` |
//! | deduplication | 20 | `seconds:varint  count:varint  added:varint  repeated:varint  [id  shift:zigzag]` |
//! | idempotency key | 21, `name(producer)`, message | `id` |
//! | the same by age | 22, `name(producer)`, id, message | `id  bytes(message)` |
//!
//! The last three exist since level 5, and the shift since level 6. `name(x)` is the length as a
//! big-endian u32, and `x`. The index has a key `name(group)`, `name(consumer)`, id for each
//! pending entry. The index by delivery has a key `name(group)`, `delivered:u64`,
//! `has consumer:u8`, id for each, with the time in big-endian order.

use crate::base::fields::{Fields, Source};
use crate::base::limits::OpError;
use crate::base::stream_id::StreamId;
use crate::base::wire::{Reader, Sink};

pub(crate) const HEAD: u8 = 16;
pub(crate) const GROUP: u8 = 17;
const CONSUMER: u8 = 18;
const PENDING: u8 = 19;
pub(crate) const DEDUPLICATION: u8 = 20;
const REMEMBERED: u8 = 21;
pub(crate) const BY_AGE: u8 = 22;

/// A consumer group. See [`GroupOp`](crate::values::stream::GroupOp).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// It gets the entries after this id.
    pub last_delivered: StreamId,
    /// How many entries were added up to that id, if that is known.
    pub read_count: Option<u64>,
}

/// A consumer of a group. See [`GroupOp`](crate::values::stream::GroupOp).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Consumer<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// When it last asked for entries, by the replicated clock.
    pub seen_ms: u64,
    /// When it last got one.
    pub active_ms: Option<u64>,
}

/// An entry that a consumer has got, and not acknowledged. See
/// [`GroupOp`](crate::values::stream::GroupOp).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pending<'a> {
    /// The id of the entry, which may have been removed since.
    pub id: StreamId,
    /// The name of the consumer.
    pub consumer: &'a [u8],
    /// When it was last delivered, by the replicated clock.
    pub delivered_ms: u64,
    /// How often it was delivered.
    pub deliveries_count: u64,
}

/// Names an entry, so that a producer can send it again without adding it twice. See
/// [`StreamOp::AddWith`](crate::values::stream::StreamOp::AddWith).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey<'a> {
    /// The name of the producer.
    pub producer: &'a [u8],
    /// Its name for the entry.
    pub message: &'a [u8],
}

/// Which [idempotency keys](IdempotencyKey) a stream remembers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deduplication {
    /// For how long after the time of the entry's id.
    pub seconds: u64,
    /// How many of each producer.
    pub count: u64,
    /// How many were ever added.
    pub added_count: u64,
    /// How many entries were recognized as repeated.
    pub repeated_count: u64,
    /// Present if the stream has come from a store with another clock.
    pub shift: Option<IdShift>,
}

/// How far a store's clock is ahead of the one that has made some ids of a stream. The age of an
/// [idempotency key](IdempotencyKey) is corrected by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdShift {
    /// The last of these ids.
    pub last: StreamId,
    /// The difference between the clocks.
    pub by_ms: i64,
}

/// What a stream remembers of entries that may be gone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    pub(crate) last: StreamId,
    pub(crate) added_count: u64,
    pub(crate) greatest_removed: StreamId,
}

fn with_name(mut prefix: Vec<u8>, name: &[u8]) -> Vec<u8> {
    prefix.extend((name.len() as u32).to_be_bytes());
    prefix.extend_from_slice(name);
    prefix
}

/// The name at the start of these bytes, and the rest.
fn split_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

pub(crate) fn entry_key(id: StreamId) -> Vec<u8> {
    id.key_after(Vec::new())
}

pub(crate) fn encode_entry(fields: &[(&[u8], &[u8])]) -> Vec<u8> {
    const LENGTHS_BYTES_USUAL: usize = 4;

    let bytes = fields.iter().map(|(field, value)| field.len() + value.len() + LENGTHS_BYTES_USUAL).sum();
    let mut entry = Vec::with_capacity(bytes);
    for (field, value) in fields {
        entry.key(field).bytes(value);
    }
    entry
}

pub(crate) fn group_key(group: &[u8]) -> Vec<u8> {
    [&[GROUP], group].concat()
}

pub(crate) fn consumers_prefix(group: &[u8]) -> Vec<u8> {
    with_name(vec![CONSUMER], group)
}

pub(crate) fn consumer_key(group: &[u8], consumer: &[u8]) -> Vec<u8> {
    [&consumers_prefix(group), consumer].concat()
}

pub(crate) fn pending_prefix(group: &[u8]) -> Vec<u8> {
    with_name(vec![PENDING], group)
}

/// What the keys in the index begin with that belong to one consumer.
pub(crate) fn owned_prefix(group: &[u8], consumer: &[u8]) -> Vec<u8> {
    with_name(with_name(Vec::new(), group), consumer)
}

pub(crate) fn is_pending(key: &[u8]) -> bool {
    key.first() == Some(&PENDING)
}

/// The key in the index of a record, if it is a pending entry.
pub(crate) fn owned_key_of(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let (group, pending) = pending_of(key, value)?;
    Some(pending.id.key_after(owned_prefix(group, pending.consumer)))
}

/// What the keys in the index by delivery begin with that belong to one group.
pub(crate) fn deliveries_prefix(group: &[u8]) -> Vec<u8> {
    with_name(Vec::new(), group)
}

/// The key in the index by delivery of a record, if it is a pending entry.
pub(crate) fn delivery_key_of(key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let (group, pending) = pending_of(key, value)?;
    let mut prefix = deliveries_prefix(group);
    prefix.extend(pending.delivered_ms.to_be_bytes());
    prefix.push(u8::from(!pending.consumer.is_empty()));
    Some(pending.id.key_after(prefix))
}

/// The id in a key of the index by delivery.
pub(crate) fn id_of_delivery(key: &[u8]) -> Option<StreamId> {
    let (_, rest) = split_name(key)?;
    StreamId::of_key(rest.get(size_of::<u64>() + 1..)?)
}

/// The group and the pending entry of a record, if it is one.
fn pending_of<'a>(key: &'a [u8], value: &'a [u8]) -> Option<(&'a [u8], Pending<'a>)> {
    let (group, id) = split_name(key.strip_prefix(&[PENDING])?)?;
    Some((group, Pending::decode(StreamId::of_key(id)?, value)?))
}

/// Whether bytes from a file are a record.
pub(crate) fn is_valid(key: &[u8], value: &[u8]) -> bool {
    match key {
        [HEAD] => Head::decode(value).is_some(),
        [GROUP, name @ ..] => Group::decode(name, value).is_some(),
        [CONSUMER, rest @ ..] => split_name(rest).and_then(|(_, name)| Consumer::decode(name, value)).is_some(),
        [PENDING, ..] => owned_key_of(key, value).is_some(),
        [DEDUPLICATION] => Deduplication::decode(value).is_some(),
        [REMEMBERED, rest @ ..] => split_name(rest).is_some() && decode_id(value).is_some(),
        [BY_AGE, ..] => IdempotencyKey::decode(key, value).is_some_and(|(found, id)| found.key_by_age(id) == key),
        _ => StreamId::of_key(key).is_some() && are_fields(value),
    }
}

pub(crate) fn are_fields(value: &[u8]) -> bool {
    let mut reader = Reader::new(value);
    while reader.remaining() > 0 {
        if read_field(&mut reader).is_none() {
            return false;
        }
    }
    true
}

fn read_field<'a>(reader: &mut Reader<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let mut from = Source::new(reader);
    from.value().ok().zip(from.value().ok())
}

pub(crate) fn encode(
    write: impl for<'f, 'o> FnOnce(&'f mut Fields<'o, Vec<u8>>) -> &'f mut Fields<'o, Vec<u8>>,
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    write(&mut Fields::new(&mut bytes));
    bytes
}

fn decode<'a, T>(value: &'a [u8], read: impl FnOnce(&mut Source<'_, 'a>) -> Result<T, OpError>) -> Option<T> {
    let mut reader = Reader::new(value);
    read(&mut Source::new(&mut reader)).ok().filter(|_| reader.remaining() == 0)
}

impl Head {
    pub(crate) fn encode(self) -> Vec<u8> {
        encode(|out| out.id(self.last).number(self.added_count).id(self.greatest_removed))
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Head> {
        decode(value, |from| Ok(Head { last: from.id()?, added_count: from.number()?, greatest_removed: from.id()? }))
    }
}

impl<'a> Group<'a> {
    pub(crate) fn encode(self) -> Vec<u8> {
        encode(|out| out.id(self.last_delivered).optional(self.read_count, Fields::number))
    }

    pub(crate) fn decode(name: &'a [u8], value: &[u8]) -> Option<Group<'a>> {
        decode(value, |from| Ok(Group { name, last_delivered: from.id()?, read_count: from.optional(Source::number)? }))
    }
}

impl<'a> Consumer<'a> {
    /// Stands for the owner of [released](crate::values::stream::GroupOp::Release) entries.
    pub const NOBODY: Consumer<'static> = Consumer { name: b"", seen_ms: 0, active_ms: None };

    /// Whether a name and a time, of a consumer or of its pending entry, are those of
    /// [`NOBODY`](Self::NOBODY). A client's consumer can have the empty name too.
    pub(crate) fn is_nobody(name: &[u8], time_ms: u64) -> bool {
        name == Consumer::NOBODY.name && time_ms == Consumer::NOBODY.seen_ms
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        encode(|out| out.number(self.seen_ms).optional(self.active_ms, Fields::number))
    }

    pub(crate) fn decode(name: &'a [u8], value: &[u8]) -> Option<Consumer<'a>> {
        decode(value, |from| Ok(Consumer { name, seen_ms: from.number()?, active_ms: from.optional(Source::number)? }))
    }
}

pub(crate) fn decode_id(value: &[u8]) -> Option<StreamId> {
    decode(value, |from| from.id())
}

/// As in Redis.
impl Default for Deduplication {
    fn default() -> Self {
        Deduplication { seconds: 100, count: 100, added_count: 0, repeated_count: 0, shift: None }
    }
}

impl Deduplication {
    /// Whether the key of the entry with this id is forgotten at this time.
    pub fn has_expired(self, id: StreamId, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.time_of(id)) > self.seconds.saturating_mul(1000)
    }

    /// When the entry with this id was added, by this store's clock.
    pub(crate) fn time_of(self, id: StreamId) -> u64 {
        let shift_ms = self.shift.filter(|shift| id <= shift.last).map_or(0, |shift| shift.by_ms);
        id.ms.saturating_add_signed(shift_ms)
    }

    /// Its form in a store whose clock is ahead by `by_ms`, if the stream ends with `last` at
    /// `now_ms`. If keys from before an earlier shift are still remembered, all get the longer one.
    #[must_use]
    pub fn shifted(self, by_ms: i64, last: StreamId, now_ms: u64) -> Deduplication {
        let earlier_ms = match self.shift {
            Some(earlier) if earlier.last >= last => earlier.by_ms,
            Some(earlier) if !self.has_expired(earlier.last, now_ms) => earlier.by_ms.max(0),
            _ => 0,
        };
        let by_ms = by_ms.saturating_add(earlier_ms);
        Deduplication { shift: (by_ms != 0).then_some(IdShift { last, by_ms }), ..self }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        encode(|out| {
            out.number(self.seconds).number(self.count).number(self.added_count).number(self.repeated_count);
            self.shift.into_iter().fold(out, |out, shift| out.id(shift.last).signed(shift.by_ms))
        })
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Deduplication> {
        let read = |from: &mut Source<'_, '_>, has_shift: bool| {
            Ok(Deduplication {
                seconds: from.number()?,
                count: from.number()?,
                added_count: from.number()?,
                repeated_count: from.number()?,
                shift: if has_shift { Some(IdShift { last: from.id()?, by_ms: from.signed()? }) } else { None },
            })
        };
        decode(value, |from| read(from, false)).or_else(|| decode(value, |from| read(from, true)))
    }
}

impl<'a> IdempotencyKey<'a> {
    pub(crate) fn key(self) -> Vec<u8> {
        [&with_name(vec![REMEMBERED], self.producer), self.message].concat()
    }

    pub(crate) fn producer_prefix(self) -> Vec<u8> {
        with_name(vec![BY_AGE], self.producer)
    }

    pub(crate) fn key_by_age(self, id: StreamId) -> Vec<u8> {
        [&id.key_after(self.producer_prefix()), self.message].concat()
    }

    /// Reads its record by age.
    pub(crate) fn decode(key: &'a [u8], value: &'a [u8]) -> Option<(Self, StreamId)> {
        let (producer, _) = split_name(key.get(1..)?)?;
        let (id, message) = decode(value, |from| Ok((from.id()?, from.key()?)))?;
        Some((IdempotencyKey { producer, message }, id))
    }
}

impl<'a> Pending<'a> {
    /// Whether it was [released](crate::values::stream::GroupOp::Release), and belongs to no
    /// consumer.
    pub fn is_released(self) -> bool {
        self.consumer.is_empty() && self.delivered_ms == 0
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        encode(|out| out.key(self.consumer).number(self.delivered_ms).number(self.deliveries_count))
    }

    pub(crate) fn decode(id: StreamId, value: &'a [u8]) -> Option<Pending<'a>> {
        #[cfg(test)]
        crate::base::work::note_read_pending();
        decode(value, |from| {
            Ok(Pending { id, consumer: from.key()?, delivered_ms: from.number()?, deliveries_count: from.number()? })
        })
    }
}
