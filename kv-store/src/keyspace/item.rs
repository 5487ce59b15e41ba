//! What the blocks of checkpoints and backups hold: pairs, and the elements of large collections.
//!
//! ```text
//! pair, 36 bytes, key and value
//!  0           4             8         16     20         28         36
//!  +-----------+-------------+---------+------+----------+----------+-------+---------+
//!  | key bytes | value bytes |  index  |  op  |  created | deadline |  key  |  value  |
//!  +-----------+-------------+---------+------+----------+----------+-------+---------+
//!       u32          u32         u64     u32      u64        u64
//!
//! element, 8 bytes, key and value
//!  0                   4             8
//!  +-------------------+-------------+-------+---------+
//!  | key bytes, bit 31 | value bytes |  key  |  value  |
//!  +-------------------+-------------+-------+---------+
//! ```
//!
//! A field with an expiry time has bit 30 of `key bytes` set, and the expiry time as a u64 before
//! its key. `value bytes` of a pair also has its form, as in the [state
//! hash](crate::storage::digest). A large collection has no value. Its elements follow it in order,
//! over any number of blocks.

use std::ops::ControlFlow;

use kv_wal::Index;

use crate::base::kind::Kind;
use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::base::score::Score;
use crate::base::version::Version;
use crate::base::wire::Reader;
use crate::storage::chunks::CHUNKED_BYTES_MIN;
use crate::storage::digest::{IS_CHUNKED, IS_COLLECTION, IS_PACKED, length_and_form};
use crate::storage::packed;
use crate::storage::value::StoredValueRef;

#[cfg(test)]
pub(crate) const PAIR_HEADER_BYTES: usize = 36;
const ELEMENT_HEADER_BYTES: usize = 8;
const ELEMENT_KEY_BYTES_MAX: usize = Score::BYTES + VALUE_BYTES_MAX;

/// Longest item: a field and its value.
pub(crate) const ITEM_BYTES_MAX: usize =
    ELEMENT_HEADER_BYTES + size_of::<u64>() + ELEMENT_KEY_BYTES_MAX + VALUE_BYTES_MAX;

const IS_ELEMENT: u32 = 1 << 31;
const HAS_EXPIRY: u32 = 1 << 30;

#[derive(Clone, Copy)]
pub(crate) enum Item<'a> {
    Pair(&'a [u8], StoredValueRef<'a>),
    /// The key, the value and the expiry time of an element of the last pair.
    Element(&'a [u8], &'a [u8], Option<u64>),
}

impl<'a> Item<'a> {
    /// Visits the items of a pair, without the first `skipped` ones.
    pub(crate) fn visit_all<B>(
        key: &[u8],
        stored: StoredValueRef<'_>,
        skipped: u64,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        if skipped == 0 {
            visit(Item::Pair(key, stored))?;
        }
        let Some(large) = stored.large() else { return ControlFlow::Continue(()) };
        large.visit_from(skipped.saturating_sub(1), |key, one| visit(Item::Element(key, one.value, one.deadline_ms)))
    }

    pub(crate) fn key(&self) -> &'a [u8] {
        let (Item::Pair(key, _) | Item::Element(key, ..)) = self;
        key
    }

    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        let value = match self {
            Item::Pair(key, stored) => {
                body.extend((key.len() as u32).to_le_bytes());
                body.extend(length_and_form(stored).to_le_bytes());
                body.extend(stored.version.index.get().to_le_bytes());
                body.extend(stored.version.op.to_le_bytes());
                body.extend(stored.created.get().to_le_bytes());
                body.extend(stored.deadline_ms.unwrap_or(0).to_le_bytes());
                stored.stored_bytes()
            }
            Item::Element(key, value, deadline_ms) => {
                body.extend((key.len() as u32 | IS_ELEMENT | deadline_ms.map_or(0, |_| HAS_EXPIRY)).to_le_bytes());
                body.extend((value.len() as u32).to_le_bytes());
                body.extend(deadline_ms.iter().flat_map(|deadline_ms| deadline_ms.to_le_bytes()));
                value
            }
        };
        body.extend_from_slice(self.key());
        body.extend_from_slice(value);
    }

    /// Decodes an item. Returns `None` if the bytes are too few, a length exceeds its limit, or the
    /// form needs a file that `is_extended`.
    pub(crate) fn read(reader: &mut Reader<'a>, is_extended: bool) -> Option<Item<'a>> {
        let key_bytes = reader.u32()?;
        let length = reader.u32()?;
        if is_extended && key_bytes & IS_ELEMENT != 0 {
            let deadline_ms = if key_bytes & HAS_EXPIRY == 0 { None } else { Some(reader.u64().filter(|ms| *ms > 0)?) };
            let key = read_up_to(reader, key_bytes & !(IS_ELEMENT | HAS_EXPIRY), ELEMENT_KEY_BYTES_MAX)?;
            return Some(Item::Element(key, read_up_to(reader, length, VALUE_BYTES_MAX)?, deadline_ms));
        }
        let version = Version { index: Index::new(reader.u64()?), op: reader.u32()? };
        let created = Index::new(reader.u64()?);
        let deadline_ms = Some(reader.u64()?).filter(|ms| *ms > 0);
        let key = read_up_to(reader, key_bytes, KEY_BYTES_MAX)?;
        let form = if is_extended { length & (IS_CHUNKED | IS_PACKED | IS_COLLECTION) } else { 0 };
        let stored = |value| StoredValueRef::new(value, version, created, deadline_ms);
        let mut value = || read_up_to(reader, length & !form, VALUE_BYTES_MAX);
        let stored = match form {
            0 => stored(value()?),
            IS_CHUNKED => stored(value().filter(|value| value.len() >= CHUNKED_BYTES_MIN)?).chunked_in_file(),
            IS_PACKED => stored(b"").with_inline(value().filter(|value| packed::is_valid(value))?),
            IS_COLLECTION => {
                let kind = u8::try_from(length & !form).ok().and_then(Kind::of_byte);
                stored(b"").with_kind(kind.filter(|kind| *kind != Kind::String)?)
            }
            _ => return None,
        };
        Some(Item::Pair(key, stored))
    }
}

fn read_up_to<'a>(reader: &mut Reader<'a>, length: u32, bytes_max: usize) -> Option<&'a [u8]> {
    reader.bytes(Some(length as usize).filter(|length| *length <= bytes_max)?)
}
