//! Writes a stream as Redis 7.0 has it, or with its producers as Redis 8.6 does.
//!
//! ```text
//! stream   := count  (string(first id)  string(listpack))*  length  last id  first id
//!             greatest removed id  entries added  count  group*  producers?
//! listpack := count  0  count  field*  0  entry*
//! entry    := flags  id minus the first  (value* | count  (field  value)*)  its number of items
//! group    := name  last delivered id  entries read  count  (id  time  deliveries)*
//!             count  (name  time seen  time active?  count  id*)*
//! producers := seconds  most messages  count  (name  count  (message  id)*)*  added  repeated
//! ```
//!
//! Redis 7.2 has added the time at which a consumer was last active. Only [`Dialect::Redis8`]
//! has it, so that Redis 7.0 can load the others.

use std::io;
use std::ops::RangeInclusive;

use kv_store::StoredValueRef;
use kv_store::values::stream::{Group, IdempotencyKey, StreamEntry, StreamId, StreamRef};

use super::read::{VERSION_2, VERSION_3, VERSION_4};
use crate::types::Encoding;
use crate::write::Dialect;
use crate::write::encoder::Encoder;
use crate::write::listpack::Listpack;

const PLAIN: Encoding = Encoding { code: VERSION_2, version: 10 };
const WITH_ACTIVE_TIMES: Encoding = Encoding { code: VERSION_3, version: 11 };
const WITH_PRODUCERS: Encoding = Encoding { code: VERSION_4, version: 13 };

/// A listpack is full with so many entries or bytes, as Redis has them by default.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;
/// The flag of an entry that has the fields of the first one.
const SAME_FIELDS: i64 = 2;
/// A group does not know how many entries it has read.
const UNKNOWN: u64 = u64::MAX;
const ALL: RangeInclusive<StreamId> = StreamId::ZERO..=StreamId::MAX;

/// Whether a value has idempotency keys or settings for them, which only [`Dialect::Redis8`] holds.
pub fn has_deduplication(stored: StoredValueRef<'_>) -> bool {
    StreamRef::of(Some(stored)).is_ok_and(|stream| stream.deduplication().is_some())
}

pub(crate) fn encoding(stream: StreamRef<'_>, dialect: Dialect) -> Encoding {
    match dialect {
        Dialect::Redis8 if stream.deduplication().is_some() => WITH_PRODUCERS,
        Dialect::Redis8 => WITH_ACTIVE_TIMES,
        Dialect::Redis | Dialect::Valkey => PLAIN,
    }
}

pub(crate) fn write(out: &mut Encoder<'_>, stream: StreamRef<'_>, dialect: Dialect) -> io::Result<()> {
    let encoding = encoding(stream, dialect);
    write_entries(out, stream, dialect)?;
    stream.groups().try_for_each(|group| write_group(out, stream, group, encoding != PLAIN))?;
    if encoding == WITH_PRODUCERS { write_producers(out, stream) } else { Ok(()) }
}

fn write_producers(out: &mut Encoder<'_>, stream: StreamRef<'_>) -> io::Result<()> {
    let settings = stream.deduplication().unwrap_or_default();
    out.lengths([settings.seconds, settings.count, producers(stream).count() as u64])?;
    for keys in producers(stream) {
        out.string(keys[0].0.producer)?;
        out.length(keys.len() as u64)?;
        for (once, id) in keys {
            out.string(once.message)?;
            out.lengths([id.ms, id.sequence])?;
        }
    }
    out.lengths([settings.added_count, settings.repeated_count])
}

/// The idempotency keys of each producer, the oldest first.
fn producers(stream: StreamRef<'_>) -> impl Iterator<Item = Vec<(IdempotencyKey<'_>, StreamId)>> {
    let mut left = stream.remembered().peekable();
    std::iter::from_fn(move || {
        let producer = left.peek()?.0.producer;
        Some(std::iter::from_fn(|| left.next_if(|(once, _)| once.producer == producer)).collect())
    })
}

/// Writes all that comes before the first group.
fn write_entries(out: &mut Encoder<'_>, stream: StreamRef<'_>, dialect: Dialect) -> io::Result<()> {
    out.length(nodes(stream).count() as u64)?;
    for entries in nodes(stream) {
        out.string(&id_bytes(entries[0].id))?;
        out.string(&listpack(&entries, dialect))?;
    }
    out.length(stream.len())?;
    for id in [stream.last_id(), stream.first_id(), stream.greatest_removed()] {
        out.lengths([id.ms, id.sequence])?;
    }
    out.lengths([stream.added_count(), stream.groups().count() as u64])
}

/// The entries of each listpack.
fn nodes(stream: StreamRef<'_>) -> impl Iterator<Item = Vec<StreamEntry<'_>>> {
    let mut entries = stream.range(ALL);
    std::iter::from_fn(move || {
        let mut node = Vec::new();
        let mut bytes = 0;
        while node.len() < NODE_ENTRIES_MAX
            && bytes < NODE_BYTES_MAX
            && let Some(entry) = entries.next()
        {
            bytes += entry.fields().map(|(field, value)| field.len() + value.len()).sum::<usize>();
            node.push(entry);
        }
        (!node.is_empty()).then_some(node)
    })
}

fn names(entry: StreamEntry<'_>) -> impl Iterator<Item = &[u8]> {
    entry.fields().map(|(field, _)| field)
}

fn listpack(entries: &[StreamEntry<'_>], dialect: Dialect) -> Vec<u8> {
    let mut pack = Listpack::new(dialect);
    let first = entries[0];
    [entries.len(), 0, names(first).count()].into_iter().for_each(|count| pack.integer(count as i64));
    names(first).for_each(|name| pack.string(name));
    pack.integer(0);
    for &entry in entries {
        let is_same = names(entry).eq(names(first));
        let count = names(entry).count() as i64;
        pack.integer(if is_same { SAME_FIELDS } else { 0 });
        pack.integer(entry.id.ms.wrapping_sub(first.id.ms) as i64);
        pack.integer(entry.id.sequence.wrapping_sub(first.id.sequence) as i64);
        if is_same {
            entry.fields().for_each(|(_, value)| pack.string(value));
            pack.integer(3 + count);
        } else {
            pack.integer(count);
            entry.fields().flat_map(|(field, value)| [field, value]).for_each(|text| pack.string(text));
            pack.integer(4 + 2 * count);
        }
    }
    pack.finish()
}

fn write_group(
    out: &mut Encoder<'_>,
    stream: StreamRef<'_>,
    group: Group<'_>,
    has_active_times: bool,
) -> io::Result<()> {
    out.string(group.name)?;
    out.lengths([group.last_delivered.ms, group.last_delivered.sequence, group.read_count.unwrap_or(UNKNOWN)])?;
    out.length(stream.pending_count(group.name, None))?;
    for pending in stream.pending(group.name, ALL) {
        out.raw(&id_bytes(pending.id))?;
        out.time(pending.delivered_ms)?;
        out.length(pending.deliveries_count)?;
    }
    out.length(stream.consumers(group.name).count() as u64)?;
    for consumer in stream.consumers(group.name) {
        out.string(consumer.name)?;
        out.time(consumer.seen_ms)?;
        if has_active_times {
            out.optional_time(consumer.active_ms)?;
        }
        out.length(stream.pending_count(group.name, Some(consumer.name)))?;
        stream.pending_of(group.name, consumer.name, ALL).try_for_each(|pending| out.raw(&id_bytes(pending.id)))?;
    }
    Ok(())
}

fn id_bytes(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.sequence)).to_be_bytes()
}
