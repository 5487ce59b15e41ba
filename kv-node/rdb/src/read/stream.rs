//! Streams. A number in brackets is the first version of the type that has the part.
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

use std::borrow::Cow;

use super::packed::{Element, Encoding, Packed};
use super::{Id, Part, Pending, ReadError, Reader};

const IS_REMOVED: i64 = 1;
const HAS_SHARED_FIELDS: i64 = 2;
/// More fields than a request can have.
const FIELDS_COUNT_MAX: usize = 1 << 19;
/// Most pending entries in one part.
const PENDING_COUNT_MAX: usize = 1000;
/// The limits of `XCFGSET`.
const REMEMBERED_SECONDS_MAX: u64 = 86_400;
const REMEMBERED_COUNT_MAX: u64 = 10_000;

/// The entries of a stream so far.
#[derive(Default)]
struct Entries {
    count: u64,
    oldest: Option<Id>,
    newest: Id,
}

impl Entries {
    /// How many of them a group has read that is at `position`, if that can be told without
    /// counting. Dumps before Redis 7 do not say it.
    fn count_until(&self, position: Id, last: Id) -> Option<u64> {
        match self.oldest {
            None => Some(0),
            Some(_) if position == last => Some(self.count),
            Some(oldest) => (position <= oldest).then_some((position == oldest).into()),
        }
    }
}

struct Entry<'a> {
    is_removed: bool,
    id: Id,
    items: Vec<Cow<'a, [u8]>>,
}

impl<E: From<ReadError>> Reader<'_, E> {
    pub(super) fn stream(&mut self, version: u8) -> Result<(), E> {
        let mut entries = Entries::default();
        self.repeat(|reader| reader.stream_node(&mut entries))?;
        let length = self.input.length()?;
        let last = self.id()?;
        let (_first, greatest_removed, added_count) = match version {
            1 => ((0, 0), (0, 0), length),
            _ => (self.id()?, self.id()?, self.input.length()?),
        };
        self.input
            .require(entries.count <= length && entries.newest.max(greatest_removed) <= last, "end of a stream")?;
        self.part(Part::StreamEnd { last, added_count: added_count.max(length), greatest_removed })?;
        self.repeat(|reader| reader.group(version, |position| entries.count_until(position, last)))?;
        if version >= 4 { self.producers() } else { Ok(()) }
    }

    fn stream_node(&mut self, entries: &mut Entries) -> Result<(), E> {
        let base = self.input.string()?.try_into().map(id_of).map_err(|_| self.input.corrupt("id of a stream node"))?;
        let Some(bytes) = self.element()? else { return Ok(()) };
        let node = Packed::new(Encoding::Listpack, &bytes).and_then(|mut node| Some((shared_fields(&mut node)?, node)));
        let (shared, mut node) = node.ok_or_else(|| self.input.corrupt("stream node"))?;
        while !node.is_empty() {
            let entry = next_entry(&mut node, base, &shared).ok_or_else(|| self.input.corrupt("stream entry"))?;
            if !entry.is_removed {
                self.input.require(entry.id > entries.newest, "order of stream entries")?;
                *entries =
                    Entries { count: entries.count + 1, oldest: entries.oldest.or(Some(entry.id)), newest: entry.id };
                let items: Vec<&[u8]> = entry.items.iter().map(|item| &item[..]).collect();
                self.part(Part::Entry { id: entry.id, items: &items })?;
            }
        }
        Ok(())
    }

    /// Holds the pending entries of the group in memory, because their owners come after them.
    fn group(&mut self, version: u8, count_until: impl Fn(Id) -> Option<u64>) -> Result<(), E> {
        let group = self.input.string()?;
        let last_delivered = self.id()?;
        let read_count = if version >= 2 { Some(self.input.length()?) } else { count_until(last_delivered) };
        let read_count = read_count.filter(|count| i64::try_from(*count).is_ok());
        self.part(Part::Group { name: &group, last_delivered, read_count })?;
        let mut pending = Vec::new();
        for _ in 0..self.input.length()? {
            let id = id_of(self.input.array()?);
            let delivered_ms = self.input.optional_time()?.unwrap_or(0);
            pending.push(Pending { id, delivered_ms, deliveries_count: self.input.length()? });
        }
        pending.sort_unstable_by_key(|one| one.id);
        self.repeat(|reader| {
            let name = reader.input.string()?;
            let seen_ms = reader.input.optional_time()?.unwrap_or(0);
            let active_ms = if version >= 3 { reader.input.optional_time()? } else { Some(seen_ms) };
            let count = reader.input.length()?;
            reader.consumer((&group, &name), (seen_ms, active_ms), count, &pending)
        })?;
        // Entries that `XNACK` has released have no owner. Redis shows an empty name for it.
        match if version >= 5 { self.input.length()? } else { 0 } {
            0 => Ok(()),
            count => self.consumer((&group, b""), (0, None), count, &pending),
        }
    }

    /// Reads the ids of so many entries that a consumer owns.
    fn consumer(
        &mut self,
        (group, name): (&[u8], &[u8]),
        (seen_ms, active_ms): (u64, Option<u64>),
        count: u64,
        pending: &[Pending],
    ) -> Result<(), E> {
        let mut owned = Vec::new();
        for _ in 0..count {
            if owned.len() == PENDING_COUNT_MAX {
                self.part(Part::Consumer { group, name, seen_ms, active_ms, pending: &owned })?;
                owned.clear();
            }
            let found = pending.binary_search_by_key(&id_of(self.input.array()?), |one| one.id);
            owned.push(pending[found.map_err(|_| self.input.corrupt("pending entry of a consumer"))?]);
        }
        self.part(Part::Consumer { group, name, seen_ms, active_ms, pending: &owned })
    }

    /// What Redis 8.6 remembers for some minutes, to recognize an `XADD IDMP` that is sent again.
    fn producers(&mut self) -> Result<(), E> {
        let seconds = self.input.length()?;
        let count = self.input.length()?;
        let is_valid = (1..=REMEMBERED_SECONDS_MAX).contains(&seconds) && (1..=REMEMBERED_COUNT_MAX).contains(&count);
        self.input.require(is_valid, "IDMP settings of a stream")?;
        self.part(Part::Deduplication { seconds, count })?;
        self.repeat(|reader| {
            let producer = reader.input.string_or_length()?;
            reader.repeat(|reader| match (&producer, reader.input.string_or_length()?, reader.id()?) {
                (Ok(producer), Ok(message), id) => reader.part(Part::Remembered { producer, message: &message, id }),
                // No request can repeat a name that is too long to be read.
                _ => Ok(()),
            })
        })?;
        // Two counters for `XINFO`.
        Ok(self.input.skip_lengths(2)?)
    }

    fn id(&mut self) -> Result<Id, ReadError> {
        Ok((self.input.length()?, self.input.length()?))
    }
}

fn id_of(raw: [u8; 16]) -> Id {
    let number = u128::from_be_bytes(raw);
    ((number >> 64) as u64, number as u64)
}

fn fields_count(node: &mut Packed<'_>) -> Option<usize> {
    usize::try_from(node.next()?.integer()?).ok().filter(|count| *count <= FIELDS_COUNT_MAX)
}

fn shared_fields<'a>(node: &mut Packed<'a>) -> Option<Vec<Element<'a>>> {
    node.nth(1)?;
    let fields = (0..fields_count(node)?).map(|_| node.next()).collect();
    node.next().and(fields)
}

fn next_entry<'a>(node: &mut Packed<'a>, base: Id, shared: &[Element<'a>]) -> Option<Entry<'a>> {
    let mut integer = || node.next()?.integer();
    let flags = integer()?;
    let id = (base.0.wrapping_add_signed(integer()?), base.1.wrapping_add_signed(integer()?));
    let mut items = Vec::new();
    if flags & HAS_SHARED_FIELDS == 0 {
        for _ in 0..2 * fields_count(node)? {
            items.push(node.next()?.bytes());
        }
    } else {
        for field in shared {
            items.extend([field.bytes(), node.next()?.bytes()]);
        }
    }
    node.next().map(|_| Entry { is_removed: flags & IS_REMOVED != 0, id, items })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_of_an_old_dump_has_a_count_only_at_the_ends_of_its_stream() {
        let entries = Entries { count: 4, oldest: Some((2, 0)), newest: (7, 0) };
        let counts = [0, 2, 5, 9, 10].map(|ms| entries.count_until((ms, 0), (9, 0)));
        assert_eq!(counts, [Some(0), Some(1), None, Some(4), None]);
    }
}
