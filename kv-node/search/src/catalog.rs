//! The definitions in the system space of a state.
//!
//! ```text
//! schema:search:NAME := reservation  1  (bytes:u32  word)*    the words of FT.CREATE after the name
//! ```
//!
//! The store counts the [`Reservation`] against the memory limit, and removes these keys when
//! database 0 is flushed.

use bytes::Bytes;
use kv_store::memory::KEY_OVERHEAD_BYTES;
use kv_store::unstable::memory::SpaceLimits;
use kv_store::unstable::{ReadViewExt, Reservation};
use kv_store::{ReadView, Space, end_of_prefix};

use crate::definition::Definition;
use crate::error::{Result, SearchError, mistake, shown};
use crate::formula::Formula;

const VERSION: u8 = 1;
pub(crate) const NAME_BYTES_MAX: usize = 1024;
const DEFINITION_BYTES_MAX: usize = 1 << 20;
/// Shards exchange all definitions in one message.
const TOTAL_BYTES_MAX: u64 = 16 << 20;
/// Each prefix adds to the work of a node, also while its keys do not change.
const PREFIXES_COUNT_MAX: usize = 4096;

const TOO_LARGE: SearchError = SearchError::Limit(
    "ERR the index exceeds a limit: 1 KiB for its name, 1 MiB for its definition, and 16 MiB and 4,096 prefixes for all \
     definitions",
);
const NO_ROOM_IN_DATABASE: SearchError = SearchError::Limit(
    "OOM the index does not fit into the limit of database 0: raise that, or give the index a narrower PREFIX or fewer \
     fields",
);
const NO_ROOM: SearchError = SearchError::Limit(
    "OOM the index does not fit into 'maxmemory': raise that limit, or give the index a narrower PREFIX or fewer fields",
);

/// How the keys of definitions in the system space begin.
pub const KEY_PREFIX: &[u8] = b"schema:search:";

/// The key of a definition in the system space.
pub fn key_of(name: &[u8]) -> Vec<u8> {
    [KEY_PREFIX, name].concat()
}

/// The names of all indexes, in order.
pub fn names(state: &ReadView) -> Vec<Bytes> {
    let system = state.space(Space::SYSTEM);
    system.prefix(KEY_PREFIX).map(|(key, _)| Bytes::copy_from_slice(&key[KEY_PREFIX.len()..])).collect()
}

pub(crate) fn stored<'a>(state: &'a ReadView, name: &[u8]) -> Option<&'a [u8]> {
    Some(state.get_in(Space::SYSTEM, &key_of(name))?.value)
}

/// The definition of an index; `None` if there is no such index.
pub fn find(state: &ReadView, name: &[u8]) -> Result<Option<Definition>> {
    let Some(stored) = stored(state, name) else { return Ok(None) };
    let definition = decode(stored).and_then(|words| Definition::parse(name, &words).ok());
    let newer = || mistake(format!("the index '{}' was created by a newer release: use one of its nodes", shown(name)));
    let definition = definition.ok_or_else(newer)?;

    let rates = Reservation::decode(stored).map(|(reservation, _)| reservation.rates);
    let formula = if rates == Some(Formula::V2.rates(&definition)) { Formula::V2 } else { Formula::V1 };
    Ok(Some(definition.with_formula(formula)))
}

/// The words of `FT.CREATE` after the name; `None` if there is no such index, or they are unknown.
pub fn words(state: &ReadView, name: &[u8]) -> Option<Vec<Bytes>> {
    decode(stored(state, name)?)
}

/// The prefixes of an index, without the work of parsing it; `None` if they are unknown.
pub fn prefixes(state: &ReadView, name: &[u8]) -> Option<Vec<Bytes>> {
    Some(Reservation::decode(stored(state, name)?)?.0.prefixes)
}

pub(crate) fn reservation_of(definition: &Definition) -> Reservation {
    let prefixes = definition.distinct_prefixes().into_iter().cloned().collect();
    Reservation { prefixes, rates: definition.formula.rates(definition) }
}

/// The memory that is reserved in a state for a definition as it is stored.
pub(crate) fn reserved_bytes_of(stored: &[u8], state: &ReadView) -> u64 {
    Reservation::decode(stored).map_or(0, |(reservation, _)| reservation.bytes_in(state))
}

/// Fails unless the words of `FT.CREATE` after the name are few enough to be parsed.
pub fn check_size(name: &[u8], words: &[Bytes]) -> Result {
    let bytes: usize = words.iter().map(|word| size_of::<u32>() + word.len()).sum();
    if name.len() > NAME_BYTES_MAX || bytes > DEFINITION_BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
}

/// The value to store for a definition, in place of any of the same name. Fails unless the state
/// has room for it and for its tables, without evicting anything.
pub fn encode(state: &ReadView, definition: &Definition) -> Result<Vec<u8>> {
    let reservation = reservation_of(definition);
    let mut value = reservation.encode();
    value.push(VERSION);
    for word in &definition.words {
        value.extend((word.len() as u32).to_le_bytes());
        value.extend_from_slice(word);
    }

    let key_bytes = key_of(&definition.name).len() as u64;
    let replaced = stored(state, &definition.name);
    let all = state.space(Space::SYSTEM).range_digest(KEY_PREFIX, end_of_prefix(KEY_PREFIX).as_deref());
    let others_bytes = all.bytes - replaced.map_or(0, |replaced| key_bytes + replaced.len() as u64);
    let others = names(state).into_iter().filter(|name| *name != definition.name);
    let prefixes_count: usize = others.filter_map(|name| prefixes(state, &name)).map(|all| all.len()).sum();
    if others_bytes + key_bytes + value.len() as u64 > TOTAL_BYTES_MAX
        || prefixes_count + reservation.prefixes.len() > PREFIXES_COUNT_MAX
    {
        return Err(TOO_LARGE);
    }

    let memory_of =
        |value: &[u8]| key_bytes + value.len() as u64 + KEY_OVERHEAD_BYTES + reserved_bytes_of(value, state);
    let more_bytes = memory_of(&value).saturating_sub(replaced.map_or(0, memory_of));
    let exceeds =
        |used: u64, limit: Option<u64>| more_bytes > 0 && limit.is_some_and(|limit| used + more_bytes > limit);
    if exceeds(state.memory_bytes_in(Space::ZERO), SpaceLimits::stored_in(state).bytes_of(Space::ZERO)) {
        return Err(NO_ROOM_IN_DATABASE);
    }
    if exceeds(state.memory_bytes(), state.memory_limit_bytes()) { Err(NO_ROOM) } else { Ok(value) }
}

pub(crate) fn decode(value: &[u8]) -> Option<Vec<Bytes>> {
    let value = Bytes::copy_from_slice(Reservation::decode(value)?.1.strip_prefix(&[VERSION])?);
    let mut rest = &value[..];
    let mut words = Vec::new();
    while !rest.is_empty() {
        let (length, after) = rest.split_first_chunk()?;
        let (word, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        words.push(value.slice_ref(word));
        rest = after;
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::ReadViewExt;

    use super::*;

    /// Golden bytes: checkpoints and backups have them.
    #[test]
    fn a_definition_has_one_encoding() {
        let words = ["SCHEMA", "t", "TAG"].map(Bytes::from);
        let definition = Definition::parse(b"i", &words).unwrap();
        let value = encode(&ReadView::of_pairs(0, []), &definition).unwrap();
        let (_, rest) = Reservation::decode(&value).unwrap();
        assert_eq!(key_of(b"i"), [kv_store::unstable::SCHEMA_PREFIX, b"search:i"].concat());
        assert_eq!(rest, b"\x01\x06\0\0\0SCHEMA\x01\0\0\0t\x03\0\0\0TAG");
        assert_eq!(decode(&value).unwrap(), words);
        assert_eq!(decode(&value[..value.len() - 1]), None);
        assert_eq!(decode(&[&value[..value.len() - rest.len()], b"\x02"].concat()), None);
        assert_eq!(check_size(&[b'i'; NAME_BYTES_MAX + 1], &words), Err(TOO_LARGE));
    }
}
