//! Hashes, whose fields may have expiry times.
//!
//! Since Redis 8.10, hashes can share the names of their fields. A file lists these *templates*
//! before its keys. A `DUMP` payload has its own.
//!
//! ```text
//! template                    := id  many(name)
//! hash of a template          := id  value*
//! packed hash of a template   := listpack(id  value*)
//! hash with a template        := names  value*
//! packed hash with a template := names  listpack(id  value*)
//! names                       := 0 listpack(name*) | 1 many(name)
//! ```

use std::collections::HashMap;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::journal::{Edit, ExpirySource};
use kv_store::unstable::description::Piece;
use kv_store::values::hash::HashRef;
use kv_store::{Kind, StoredValueRef};

use super::{Encoding, KindCommands, flat};
use crate::commands::{KeyCommands, signed};
use crate::fetch::{self, BOUNDED_COUNT_MAX, Reading, argument, items, pairs};
use crate::read::gathered::Gathered;
use crate::read::input::Input;
use crate::read::packed::{Element, Packed, Packing};
use crate::read::{Cause, ReadError, Reader};
use crate::write::encoder::Encoder;
use crate::write::{Dialect, VERSION_OF_VALKEY};

const PLAIN: u8 = 4;
const ZIPMAP: u8 = 9;
const ZIPLIST: u8 = 13;
const LISTPACK: u8 = 16;
/// Of Valkey 9, or in another form of the release candidates of Redis 7.4.
const WITH_TTLS: u8 = 22;
const LISTPACK_WITH_TTLS: u8 = 23;
/// These two begin with the earliest expiry time.
const WITH_EARLIEST: u8 = 24;
const LISTPACK_WITH_EARLIEST: u8 = 25;
const LISTPACK_WITH_TEMPLATE: u8 = 29;
const LISTPACK_OF_TEMPLATE: u8 = 30;
const WITH_TEMPLATE: u8 = 31;
const OF_TEMPLATE: u8 = 32;

/// Most memory of the names of one template, and of all those of a file. Compressed names can be
/// hundreds of times as large as their input.
const NAMES_BYTES_MAX: usize = 64 << 20;
const TEMPLATES_BYTES_MAX: usize = 1 << 30;

/// A server that knows this command has expiry times for elements.
pub const ELEMENT_EXPIRY_PROBE: &[&str] = &["HPEXPIRETIME", "", "FIELDS", "1", ""];

pub(super) const KIND: KindCommands = KindCommands {
    kind: Kind::Hash,
    removal: Some("HDEL"),
    length: "HLEN",
    bounded_length_max: BOUNDED_COUNT_MAX,
    fetch: |reading| reading.scan("HSCAN", "0".into(), take_page),
    fetch_outline: |_| {},
};

struct Field {
    name: Bytes,
    value: Bytes,
    deadline_ms: Option<u64>,
}

/// The piece with the values, and then one for each expiry time.
fn pieces(fields: Vec<Field>) -> Vec<Piece> {
    let mut values = Vec::with_capacity(fields.len());
    let mut pieces = Vec::new();
    for Field { name, value, deadline_ms } in fields {
        if deadline_ms.is_some() {
            pieces.push(Piece::Edit(Edit::FieldExpiry(name.clone(), deadline_ms, ExpirySource::Fixed)));
        }
        values.push((name, value));
    }
    pieces.insert(0, Piece::Edit(Edit::Fields(values)));
    pieces
}

pub(super) fn read<E: From<ReadError>>(reader: &mut Reader<'_, E>, code: u8) -> Result<bool, E> {
    let mut hash = HashReader { reader, fields: Gathered::new(pieces) };
    match code {
        PLAIN => hash.plain(Deadlines::None)?,
        ZIPMAP => hash.packed(Packing::Zipmap, false)?,
        ZIPLIST => hash.packed(Packing::Ziplist, false)?,
        LISTPACK => hash.packed(Packing::Listpack, false)?,
        WITH_TTLS if hash.reader.is_valkey => hash.plain(Deadlines::After)?,
        WITH_TTLS => hash.plain(Deadlines::Before(0))?,
        WITH_EARLIEST => {
            let earliest_ms = hash.reader.input.optional_time()?.unwrap_or(0);
            hash.plain(Deadlines::Before(earliest_ms.saturating_sub(1)))?;
        }
        LISTPACK_WITH_TTLS => hash.packed(Packing::Listpack, true)?,
        LISTPACK_WITH_EARLIEST => {
            hash.reader.input.optional_time()?;
            hash.packed(Packing::Listpack, true)?;
        }
        OF_TEMPLATE => {
            let id = hash.reader.input.length()?;
            let names = hash.names_of(id)?;
            hash.values(&names)?;
        }
        WITH_TEMPLATE => {
            let names = own_names(&mut hash.reader.input)?;
            hash.values(&names)?;
        }
        LISTPACK_OF_TEMPLATE => hash.packed_values(None)?,
        LISTPACK_WITH_TEMPLATE => {
            let names = own_names(&mut hash.reader.input)?;
            hash.packed_values(Some(names))?;
        }
        _ => return Ok(false),
    }
    hash.fields.pass_on(hash.reader).map(|()| true)
}

/// Where a hash that is not packed has the expiry times of its fields.
#[derive(Clone, Copy)]
enum Deadlines {
    None,
    /// Before the field, as a length that counts from this time. 0 means none.
    Before(u64),
    After,
}

/// Reads one hash.
struct HashReader<'r, 'a, E> {
    reader: &'r mut Reader<'a, E>,
    fields: Gathered<Field>,
}

impl<E: From<ReadError>> HashReader<'_, '_, E> {
    fn add(&mut self, name: Bytes, value: Bytes, deadline_ms: Option<u64>) -> Result<(), E> {
        let bytes = name.len() + value.len();
        self.fields.add(self.reader, Field { name, value, deadline_ms }, bytes)
    }

    fn plain(&mut self, deadlines: Deadlines) -> Result<(), E> {
        for _ in 0..self.reader.input.length()? {
            let mut deadline_ms = None;
            if let Deadlines::Before(base_ms) = deadlines {
                let distance_ms = self.reader.input.length()?;
                deadline_ms = (distance_ms != 0).then_some(base_ms.saturating_add(distance_ms));
            }
            let name = self.reader.element()?.unwrap_or_default();
            let value = self.reader.element()?.unwrap_or_default();
            if let Deadlines::After = deadlines {
                deadline_ms = self.reader.input.optional_time()?;
            }
            self.add(name, value, deadline_ms)?;
        }
        Ok(())
    }

    /// Reads field and value in turn. With `has_ttls`, an expiry time or 0 follows each value.
    fn packed(&mut self, packing: Packing, has_ttls: bool) -> Result<(), E> {
        self.reader.packed(packing, |reader, name, rest| {
            let corrupt = || reader.input.corrupt(packing.name());
            let value = rest.next().ok_or_else(corrupt)?.to_bytes();
            let at_ms = if has_ttls { rest.next().and_then(unsigned).ok_or_else(corrupt)? } else { 0 };
            let bytes = name.len() + value.len();
            self.fields.add(reader, Field { name, value, deadline_ms: (at_ms != 0).then_some(at_ms) }, bytes)
        })
    }

    fn names_of(&self, id: u64) -> Result<Names, ReadError> {
        self.reader.templates.by_id.get(&id).cloned().ok_or_else(|| self.reader.input.corrupt("id of a hash template"))
    }

    fn values(&mut self, names: &[Bytes]) -> Result<(), E> {
        for name in names {
            let value = self.reader.element()?.unwrap_or_default();
            self.add(name.clone(), value, None)?;
        }
        Ok(())
    }

    /// Reads the id of a template, and the values. The id counts only without `own_names`.
    fn packed_values(&mut self, own_names: Option<Names>) -> Result<(), E> {
        let Some(bytes) = self.reader.element()? else { return Ok(()) };
        let corrupt = || self.reader.input.corrupt("listpack");
        let mut values = Packed::new(Packing::Listpack, &bytes).ok_or_else(corrupt)?;
        let id = values.next().and_then(unsigned).ok_or_else(corrupt)?;
        let names = own_names.map_or_else(|| self.names_of(id), Ok)?;
        self.reader.input.require(values.clone().count() == names.len(), "number of values of a hash")?;
        names.iter().zip(values).try_for_each(|(name, value)| self.add(name.clone(), value.to_bytes(), None))
    }
}

fn unsigned(element: Element<'_>) -> Option<u64> {
    u64::try_from(element.integer()?).ok()
}

type Names = Rc<[Bytes]>;

/// The templates of a file.
#[derive(Default)]
pub(crate) struct Templates {
    by_id: HashMap<u64, Names>,
    bytes: usize,
}

impl Templates {
    /// Reads one more template.
    pub(crate) fn read(&mut self, input: &mut Input<'_>) -> Result<(), ReadError> {
        let id = input.length()?;
        let names = listed_names(input)?;
        self.bytes += memory_of(b"") + names.iter().map(|name| memory_of(name)).sum::<usize>();
        if self.bytes > TEMPLATES_BYTES_MAX {
            return Err(input.error(Cause::TooLarge));
        }
        self.by_id.insert(id, names);
        Ok(())
    }
}

fn own_names(input: &mut Input<'_>) -> Result<Names, ReadError> {
    match input.length()? {
        0 => {
            let bytes = input.string()?;
            let names = Packed::new(Packing::Listpack, &bytes).ok_or_else(|| input.corrupt("listpack"))?;
            collect(names.map(|name| Ok(name.to_bytes())))?.ok_or_else(|| input.error(Cause::TooLarge))
        }
        1 => listed_names(input),
        _ => Err(input.corrupt("format of a hash template")),
    }
}

fn listed_names(input: &mut Input<'_>) -> Result<Names, ReadError> {
    let count = input.length()?;
    let names = collect((0..count).map(|_| input.string().map(Bytes::from)))?;
    names.ok_or_else(|| input.error(Cause::TooLarge))
}

/// `None` if the names take too much memory.
fn collect(names: impl Iterator<Item = Result<Bytes, ReadError>>) -> Result<Option<Names>, ReadError> {
    let mut kept = Vec::new();
    let mut bytes = 0;
    for name in names {
        let name = name?;
        bytes += memory_of(&name);
        if bytes > NAMES_BYTES_MAX {
            return Ok(None);
        }
        kept.push(name);
    }
    Ok(Some(kept.into()))
}

fn memory_of(name: &[u8]) -> usize {
    name.len() + 64
}

pub(super) fn encoding(stored: StoredValueRef<'_>, dialect: Dialect) -> Encoding {
    match (earliest_expiry_ms(stored), dialect) {
        (None, _) => Encoding { code: PLAIN, version: 6 },
        (Some(_), Dialect::Redis | Dialect::Redis8) => Encoding { code: WITH_EARLIEST, version: 12 },
        (Some(_), Dialect::Valkey) => Encoding { code: WITH_TTLS, version: VERSION_OF_VALKEY },
    }
}

pub(super) fn write(
    out: &mut Encoder<'_>,
    stored: StoredValueRef<'_>,
    hash: HashRef<'_>,
    dialect: Dialect,
) -> io::Result<()> {
    match (earliest_expiry_ms(stored), dialect) {
        (None, _) => out.counted(hash.iter(), write_field),
        // Each field begins with one more than its distance from the earliest time, or with 0.
        (Some(earliest_ms), Dialect::Redis | Dialect::Redis8) => {
            out.time(earliest_ms)?;
            out.counted(hash.iter(), |out, (name, value)| {
                out.length(expiry_ms(hash, name).map_or(0, |at_ms| at_ms - earliest_ms + 1))?;
                write_field(out, (name, value))
            })
        }
        (Some(_), Dialect::Valkey) => out.counted(hash.iter(), |out, (name, value)| {
            write_field(out, (name, value))?;
            out.optional_time(expiry_ms(hash, name))
        }),
    }
}

fn write_field(out: &mut Encoder<'_>, (name, value): (&[u8], &[u8])) -> io::Result<()> {
    out.string(name)?;
    out.string(value)
}

/// The earliest expiry time of a field.
pub(super) fn earliest_expiry_ms(mut stored: StoredValueRef<'_>) -> Option<u64> {
    stored.deadline_ms = None;
    stored.next_expiry_ms()
}

fn expiry_ms(hash: HashRef<'_>, name: &[u8]) -> Option<u64> {
    hash.get_with_expiry(name)?.1
}

/// Whether the expiry times of all fields have passed.
pub(super) fn has_expired(hash: HashRef<'_>, now_ms: u64) -> bool {
    hash.iter().all(|(name, _)| expiry_ms(hash, name).is_some_and(|at_ms| at_ms <= now_ms))
}

pub(super) fn set(out: &mut KeyCommands<'_>, fields: &[(Bytes, Bytes)]) {
    out.add_elements("HSET", flat(fields));
}

pub(super) fn expire(out: &mut KeyCommands<'_>, name: &[u8], at_ms: Option<u64>) {
    match at_ms {
        Some(at_ms) => out.add("HPEXPIREAT", &[&signed(at_ms), b"FIELDS", b"1", name]),
        None => out.add("HPERSIST", &[b"FIELDS", b"1", name]),
    }
}

/// Takes the fields and values of a scan, and asks for their expiry times.
fn take_page(reading: &mut Reading, page: &[Frame]) {
    let fields = pairs(page);
    if fields.is_empty() || !reading.server.has_element_expiry {
        return reading.add(Piece::Edit(Edit::Fields(fields)));
    }
    let names = fields.iter().map(|(name, _)| name.clone());
    let arguments = ["FIELDS".into(), argument(fields.len())].into_iter().chain(names).collect();
    reading.ask("HPEXPIRETIME", arguments, move |reading, reply| {
        let mut lasting = Vec::new();
        for ((name, value), time) in fields.into_iter().zip(items(reply)) {
            let at_ms = fetch::expiry_ms(time, 0);
            if at_ms > reading.scope.horizon_ms {
                lasting.push(Field { name, value, deadline_ms: (at_ms != u64::MAX).then_some(at_ms) });
            }
        }
        pieces(lasting).into_iter().for_each(|piece| reading.add(piece));
    });
}
