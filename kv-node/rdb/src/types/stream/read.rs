//! Reads a stream. A number in brackets is the first version of the type that has the part.
//!
//! ```text
//! stream   := many(string(base id)  listpack)  length  last id  [2](first id  removed id  added)
//!             many(group)  [4]producers
//! listpack := count  removed count  many(shared field)  0  entry*
//! entry    := flags  ms  sequence  (values of the shared fields | many(field  value))  its length
//! group    := name  last id  [2]read  many(raw id  time  deliveries)  many(consumer)
//!             [5]many(raw id)
//! consumer := name  seen time  [3]active time  many(raw id)
//! producers := seconds  count  many(name  many(message  id))  added  repeated
//! ```

use std::mem::take;

use bytes::Bytes;
use kv_store::journal::{GroupEdit, StreamEdit};
use kv_store::unstable::ConsumerExt;
use kv_store::unstable::description::{ELEMENTS_COUNT_MAX, Piece, StreamPiece};
use kv_store::values::stream::{Consumer, Deduplication, StreamId};

use super::{can_be_repeated, piece};
use crate::read::packed::{Packed, Packing};
use crate::read::{ReadError, Reader};

/// The codes of the versions of the type.
const VERSION_1: u8 = 15;
pub(super) const VERSION_2: u8 = 19;
pub(super) const VERSION_3: u8 = 21;
pub(super) const VERSION_4: u8 = 26;
const VERSION_5: u8 = 27;

const IS_REMOVED: i64 = 1;
const HAS_SHARED_FIELDS: i64 = 2;
/// More fields than a request can have.
const FIELDS_COUNT_MAX: usize = 1 << 19;
/// The limits of `XCFGSET`.
const REMEMBERED_SECONDS_MAX: u64 = 86_400;
const REMEMBERED_COUNT_MAX: u64 = 10_000;

/// The entries of a stream so far.
#[derive(Default)]
struct Entries {
    count: u64,
    oldest: Option<StreamId>,
    newest: StreamId,
}

impl Entries {
    /// How many of them a group has read that is at `position`, if that can be told without
    /// counting. Dumps before Redis 7 do not say it.
    fn count_until(&self, position: StreamId, last: StreamId) -> Option<u64> {
        match self.oldest {
            None => Some(0),
            Some(_) if position == last => Some(self.count),
            Some(oldest) => (position <= oldest).then_some((position == oldest).into()),
        }
    }
}

struct Entry {
    is_removed: bool,
    id: StreamId,
    fields: Vec<(Bytes, Bytes)>,
}

/// The id of a pending entry, the time of its last delivery, and the number of its deliveries.
type Pending = (StreamId, u64, u64);

pub(crate) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    let version = match code {
        VERSION_1 => 1,
        VERSION_2 => 2,
        VERSION_3 => 3,
        VERSION_4 => 4,
        VERSION_5 => 5,
        _ => return Ok(false),
    };
    reader.stream(version).map(|()| true)
}

impl<E: From<ReadError>> Reader<'_, E> {
    fn stream(&mut self, version: u8) -> Result<(), E> {
        let mut entries = Entries::default();
        self.repeat(|reader| reader.stream_node(&mut entries))?;
        let length = self.input.length()?;
        let last = self.id()?;
        let (_first, greatest_removed, added_count) = match version {
            1 => (StreamId::ZERO, StreamId::ZERO, length),
            _ => (self.id()?, self.id()?, self.input.length()?),
        };
        self.input
            .require(entries.count <= length && entries.newest.max(greatest_removed) <= last, "end of a stream")?;
        if entries.count == 0 {
            self.piece(Piece::Stream(StreamPiece::Empty))?;
        }
        let added_count = added_count.max(length);
        self.piece(piece(StreamEdit::Last { last, added_count, greatest_removed: Some(greatest_removed) }))?;
        self.repeat(|reader| reader.group(version, |position| entries.count_until(position, last)))?;
        if version >= 4 { self.producers(last) } else { Ok(()) }
    }

    fn stream_node(&mut self, entries: &mut Entries) -> Result<(), E> {
        let base = self.input.string()?.try_into().map(id_of).map_err(|_| self.input.corrupt("id of a stream node"))?;
        let Some(bytes) = self.element()? else { return Ok(()) };
        let node = Packed::new(Packing::Listpack, &bytes).and_then(|mut node| Some((shared_fields(&mut node)?, node)));
        let (shared, mut node) = node.ok_or_else(|| self.input.corrupt("stream node"))?;
        while !node.is_empty() {
            let entry = next_entry(&mut node, base, &shared).ok_or_else(|| self.input.corrupt("stream entry"))?;
            if !entry.is_removed {
                self.input.require(entry.id > entries.newest, "order of stream entries")?;
                *entries =
                    Entries { count: entries.count + 1, oldest: entries.oldest.or(Some(entry.id)), newest: entry.id };
                self.piece(piece(StreamEdit::Added(entry.id, entry.fields)))?;
            }
        }
        Ok(())
    }

    /// Holds the pending entries of the group in memory, because their owners come after them.
    fn group(&mut self, version: u8, count_until: impl Fn(StreamId) -> Option<u64>) -> Result<(), E> {
        let group = Bytes::from(self.input.string()?);
        let last_delivered = self.id()?;
        let read_count = if version >= 2 { Some(self.input.length()?) } else { count_until(last_delivered) };
        let read_count = read_count.filter(|count| i64::try_from(*count).is_ok());
        let position = GroupEdit::Position { last_delivered, read_count, is_new: true };
        self.piece(piece(StreamEdit::Group(group.clone(), position)))?;
        let mut pending: Vec<Pending> = Vec::new();
        for _ in 0..self.input.length()? {
            let id = id_of(self.input.array()?);
            let delivered_ms = self.input.optional_time()?.unwrap_or(0);
            pending.push((id, delivered_ms, self.input.length()?));
        }
        pending.sort_unstable_by_key(|(id, ..)| *id);
        self.repeat(|reader| {
            let name = Bytes::from(reader.input.string()?);
            let seen_ms = reader.input.optional_time()?.unwrap_or(0);
            let active_ms = match version {
                3.. => reader.input.optional_time()?,
                // This is how this server writes the owner of released entries.
                _ if Consumer::is_nobody(&name, seen_ms) => None,
                _ => Some(seen_ms),
            };
            let count = reader.input.length()?;
            reader.consumer((&group, &name), (seen_ms, active_ms), count, &pending)
        })?;
        // Entries that `XNACK` has released have no owner. Redis shows an empty name for it.
        match if version >= 5 { self.input.length()? } else { 0 } {
            0 => Ok(()),
            count => self.consumer((&group, &Bytes::new()), (0, None), count, &pending),
        }
    }

    /// Reads the ids of so many entries that a consumer owns.
    fn consumer(
        &mut self,
        (group, name): (&Bytes, &Bytes),
        (seen_ms, active_ms): (u64, Option<u64>),
        count: u64,
        pending: &[Pending],
    ) -> Result<(), E> {
        let owner_of = |pending| {
            Piece::Stream(StreamPiece::Consumer {
                group: group.clone(),
                name: name.clone(),
                seen_ms,
                active_ms,
                pending,
            })
        };
        let mut owned = Vec::new();
        for _ in 0..count {
            if owned.len() == ELEMENTS_COUNT_MAX {
                self.piece(owner_of(take(&mut owned)))?;
            }
            let found = pending.binary_search_by_key(&id_of(self.input.array()?), |(id, ..)| *id);
            owned.push(pending[found.map_err(|_| self.input.corrupt("pending entry of a consumer"))?]);
        }
        self.piece(owner_of(owned))
    }

    /// What Redis 8.6 remembers for some minutes, to recognize an `XADD IDMP` that is sent again.
    fn producers(&mut self, last: StreamId) -> Result<(), E> {
        let seconds = self.input.length()?;
        let count = self.input.length()?;
        let is_valid = (1..=REMEMBERED_SECONDS_MAX).contains(&seconds) && (1..=REMEMBERED_COUNT_MAX).contains(&count);
        self.input.require(is_valid, "IDMP settings of a stream")?;
        self.piece(piece(StreamEdit::Deduplicated(seconds, count)))?;
        self.repeat(|reader| {
            let producer = reader.input.string_or_length()?.map(Bytes::from);
            reader.repeat(|reader| match (&producer, reader.input.string_or_length()?, reader.id()?) {
                (Ok(producer), Ok(message), id) if can_be_repeated(producer, &message) => {
                    reader.piece(piece(StreamEdit::Remembered(id, producer.clone(), message.into())))
                }
                _ => Ok(()),
            })
        })?;
        let mut deduplication = Deduplication::default();
        deduplication.seconds = seconds;
        deduplication.count = count;
        deduplication.added_count = self.input.length()?;
        deduplication.repeated_count = self.input.length()?;
        self.piece(Piece::Stream(StreamPiece::Counters { deduplication, last }))
    }

    fn id(&mut self) -> Result<StreamId, ReadError> {
        Ok(StreamId { ms: self.input.length()?, sequence: self.input.length()? })
    }
}

fn id_of(raw: [u8; 16]) -> StreamId {
    let number = u128::from_be_bytes(raw);
    StreamId { ms: (number >> 64) as u64, sequence: number as u64 }
}

fn fields_count(node: &mut Packed<'_>) -> Option<usize> {
    usize::try_from(node.next()?.integer()?).ok().filter(|count| *count <= FIELDS_COUNT_MAX)
}

fn shared_fields(node: &mut Packed<'_>) -> Option<Vec<Bytes>> {
    node.nth(1)?;
    let fields = (0..fields_count(node)?).map(|_| Some(node.next()?.to_bytes())).collect();
    node.next().and(fields)
}

fn next_entry(node: &mut Packed<'_>, base: StreamId, shared: &[Bytes]) -> Option<Entry> {
    let mut integer = || node.next()?.integer();
    let flags = integer()?;
    let ms = base.ms.wrapping_add_signed(integer()?);
    let sequence = base.sequence.wrapping_add_signed(integer()?);
    let mut fields = Vec::new();
    if flags & IS_REMOVED != 0 {
        // No limit on pieces sees these fields, so they must be cheap.
        let count = if flags & HAS_SHARED_FIELDS == 0 { 2 * fields_count(node)? } else { shared.len() };
        (0..count).try_for_each(|_| node.next().map(drop))?;
    } else if flags & HAS_SHARED_FIELDS == 0 {
        for _ in 0..fields_count(node)? {
            fields.push((node.next()?.to_bytes(), node.next()?.to_bytes()));
        }
    } else {
        for name in shared {
            fields.push((name.clone(), node.next()?.to_bytes()));
        }
    }
    node.next().map(|_| Entry { is_removed: flags & IS_REMOVED != 0, id: StreamId { ms, sequence }, fields })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_an_old_dump_has_a_count_only_at_the_ends_of_its_stream() {
        let id = |ms| StreamId { ms, sequence: 0 };
        let entries = Entries { count: 4, oldest: Some(id(2)), newest: id(7) };
        let counts = [0, 2, 5, 9, 10].map(|ms| entries.count_until(id(ms), id(9)));
        assert_eq!(counts, [Some(0), Some(1), None, Some(4), None]);
    }
}
