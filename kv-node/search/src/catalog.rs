//! The definitions in the system space of a state.
//!
//! ```text
//! schema:search:NAME := 1  (bytes:u32  word)*        the words of FT.CREATE after the name
//! ```
//!
//! The store removes these keys when database 0 is flushed.

use bytes::Bytes;
use kv_store::{ReadView, SCHEMA_PREFIX, Space, end_of_prefix};

use crate::definition::Definition;
use crate::error::{Result, SearchError, mistake, shown};
use crate::words::Words;

const VERSION: u8 = 1;
const NAME_BYTES_MAX: usize = 1024;
const DEFINITION_BYTES_MAX: usize = 1 << 20;
/// The system space does not count toward `maxmemory`, so all definitions together have a limit.
const TOTAL_BYTES_MAX: u64 = 16 << 20;

const TOO_LARGE: SearchError = SearchError::Limit(
    "ERR the index exceeds a limit: 1 KiB for its name, 1 MiB for its definition, and 16 MiB for all definitions",
);

/// The key of a definition in the system space.
pub fn key_of(name: &[u8]) -> Vec<u8> {
    [SCHEMA_PREFIX, b"search:", name].concat()
}

/// The names of all indexes, in order.
pub fn names(state: &ReadView) -> Vec<Bytes> {
    let prefix = key_of(b"");
    state.space(Space::SYSTEM).prefix(&prefix).map(|(key, _)| Bytes::copy_from_slice(&key[prefix.len()..])).collect()
}

/// The definition of an index; `None` if there is no such index.
pub fn find(state: &ReadView, name: &[u8]) -> Result<Option<Definition>> {
    let Some(stored) = state.get_in(Space::SYSTEM, &key_of(name)) else { return Ok(None) };
    let definition = decode(&stored.value_bytes()).and_then(|words| Definition::parse(name, &words).ok());
    let newer = || mistake(format!("the index '{}' was created by a newer release: use one of its nodes", shown(name)));
    definition.map(Some).ok_or_else(newer)
}

/// The prefixes of an index, without the work of parsing its fields; `None` if they are unknown.
pub fn prefixes(state: &ReadView, name: &[u8]) -> Option<Vec<Bytes>> {
    let words = decode(&state.get_in(Space::SYSTEM, &key_of(name))?.value_bytes())?;
    Some(Definition::without_fields(name, &mut Words::new(&words)).ok()?.prefixes)
}

/// The value to store for the words of `FT.CREATE` after the name. Fails unless there is room.
pub fn encode(state: &ReadView, name: &[u8], words: &[Bytes]) -> Result<Vec<u8>> {
    let prefix = key_of(b"");
    let stored = state.space(Space::SYSTEM).range_digest(&prefix, end_of_prefix(&prefix).as_deref());
    let bytes: usize = words.iter().map(|word| size_of::<u32>() + word.len()).sum();
    if name.len() > NAME_BYTES_MAX || bytes > DEFINITION_BYTES_MAX || stored.bytes + bytes as u64 > TOTAL_BYTES_MAX {
        return Err(TOO_LARGE);
    }
    let mut value = vec![VERSION];
    for word in words {
        value.extend((word.len() as u32).to_le_bytes());
        value.extend_from_slice(word);
    }
    Ok(value)
}

fn decode(value: &Bytes) -> Option<Vec<Bytes>> {
    let mut rest = value.strip_prefix(&[VERSION])?;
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
    use super::*;

    /// Golden bytes: checkpoints and backups have them.
    #[test]
    fn a_definition_has_one_encoding() {
        let words = ["SCHEMA", "t", "TAG"].map(Bytes::from);
        let state = ReadView::of_pairs(0, []);
        let value = Bytes::from(encode(&state, b"i", &words).unwrap());
        assert_eq!(key_of(b"i"), b"schema:search:i");
        assert_eq!(value, &b"\x01\x06\0\0\0SCHEMA\x01\0\0\0t\x03\0\0\0TAG"[..]);
        assert_eq!(decode(&value).unwrap(), words);
        assert_eq!(decode(&value.slice(..value.len() - 1)), None);
        assert_eq!(decode(&Bytes::from_static(b"\x02")), None);
        assert_eq!(encode(&state, &[b'i'; NAME_BYTES_MAX + 1], &words), Err(TOO_LARGE));
    }
}
