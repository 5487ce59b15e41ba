//! The aliases of indexes in the system space of a state.
//!
//! ```text
//! schema:alias:ALIAS := reservation  1  index                  the reservation has no prefixes
//! ```
//!
//! As in Redis, an index hides an alias of the same name. An alias is removed with its index, but
//! on shards the two changes can overlap. So an alias whose index is absent counts as absent too.

use bytes::Bytes;
use kv_store::unstable::{Rates, Reservation};
use kv_store::{ReadView, Space};

use crate::catalog::{self, NAME_BYTES_MAX};
use crate::error::{Result, SearchError};

const VERSION: u8 = 1;
/// Shards exchange all aliases in one message.
const COUNT_MAX: usize = 4096;

const TOO_MANY: SearchError = SearchError::Limit("ERR there can be 4,096 aliases, each with a name of at most 1 KiB");

/// How the keys of aliases in the system space begin.
pub const KEY_PREFIX: &[u8] = b"schema:alias:";

/// The key of an alias in the system space.
pub fn key_of(alias: &[u8]) -> Vec<u8> {
    [KEY_PREFIX, alias].concat()
}

/// The name of the index of an alias; `None` if there is no such alias.
pub fn index_of<'a>(state: &'a ReadView, alias: &[u8]) -> Option<&'a [u8]> {
    let index = decode(state.get_in(Space::SYSTEM, &key_of(alias))?.value)?;
    catalog::stored(state, index).map(|_| index)
}

/// The name of the index that a request means by a name. An unknown name stays as it is.
pub fn resolve<'a>(state: &'a ReadView, name: &'a [u8]) -> &'a [u8] {
    if catalog::stored(state, name).is_some() { name } else { index_of(state, name).unwrap_or(name) }
}

/// The stored aliases for this name of an index, in order.
pub fn of_index(state: &ReadView, index: &[u8]) -> Vec<Bytes> {
    all(state).filter(|(_, other)| other == index).map(|(alias, _)| alias).collect()
}

/// All stored aliases in order, each with the name of its index.
pub(crate) fn all(state: &ReadView) -> impl Iterator<Item = (Bytes, Bytes)> {
    let system = state.space(Space::SYSTEM);
    let pairs = system.prefix(KEY_PREFIX).filter_map(|(key, stored)| {
        Some((Bytes::copy_from_slice(&key[KEY_PREFIX.len()..]), Bytes::copy_from_slice(decode(stored.value)?)))
    });
    pairs.collect::<Vec<_>>().into_iter()
}

/// The value to store for an alias of an index. Fails if that would exceed a limit.
pub fn encode(state: &ReadView, alias: &[u8], index: &[u8]) -> Result<Vec<u8>> {
    if alias.len() > NAME_BYTES_MAX || all(state).filter(|(other, _)| other != alias).count() >= COUNT_MAX {
        return Err(TOO_MANY);
    }

    let rates = Rates { base_bytes: 0, key_bytes: 0, factor: 0, scaled_bytes_max: 0 };
    Ok([&Reservation { prefixes: Vec::new(), rates }.encode()[..], &[VERSION], index].concat())
}

fn decode(value: &[u8]) -> Option<&[u8]> {
    Reservation::decode(value)?.1.strip_prefix(&[VERSION])
}

#[cfg(test)]
mod tests {
    use kv_store::unstable::ReadViewExt;

    use super::*;

    /// Golden bytes: checkpoints and backups have them.
    #[test]
    fn an_alias_has_one_encoding() {
        let state = ReadView::of_pairs(0, []);
        let value = encode(&state, b"a", b"index").unwrap();
        assert_eq!(key_of(b"a"), [kv_store::unstable::SCHEMA_PREFIX, b"alias:a"].concat());
        assert_eq!(value, [&[1][..], &[0; 20], b"\x01index"].concat());
        assert_eq!(decode(&value), Some(&b"index"[..]));
        assert_eq!(encode(&state, &[b'a'; NAME_BYTES_MAX + 1], b"index"), Err(TOO_MANY));
    }
}
