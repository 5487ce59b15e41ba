//! The shards that were added to or removed from a cluster without a roster: see `unidentified`.
//! These are keys of the system space, which all shards have in [common](super::common).
//!
//! ```text
//! shard:NUMBER := peer addresses with commas between them; nothing if it was removed
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::{ReadView, Space};

use super::common::items::writing_ops;
use crate::shards::ownership::Ownership;

pub(super) const PREFIX: &str = "shard:";

fn key_of(shard: u64) -> String {
    format!("{PREFIX}{shard}")
}

fn addresses_in(value: &[u8]) -> Option<Vec<String>> {
    Some(str::from_utf8(value).ok()?.split_terminator(',').map(str::to_owned).collect())
}

/// The peer addresses of a shard, if it has an entry; none if it was removed.
pub(super) fn entry(state: &ReadView, shard: u64) -> Option<Vec<String>> {
    addresses_in(state.space(Space::SYSTEM).get(key_of(shard).as_bytes())?.value)
}

/// The peer addresses of each shard that has an entry; none if it was removed.
pub(super) fn entries(state: &ReadView) -> BTreeMap<u64, Vec<String>> {
    let system = state.space(Space::SYSTEM);
    let entries = system.prefix(PREFIX.as_bytes()).filter_map(|(key, stored)| {
        Some((str::from_utf8(&key[PREFIX.len()..]).ok()?.parse().ok()?, addresses_in(stored.value)?))
    });
    entries.collect()
}

/// The shards that may have slots, in ascending order: from the roster, if there is one.
pub(crate) fn registered(state: &ReadView, own: &Ownership) -> Vec<u64> {
    if let Some(roster) = &own.roster {
        return roster.registered().collect();
    } else if own.waiting.is_some() {
        return Vec::new();
    }
    let mut all: BTreeSet<u64> = own.founders.iter().copied().collect();
    for (shard, addresses) in entries(state) {
        if addresses.is_empty() {
            all.remove(&shard)
        } else {
            all.insert(shard)
        };
    }
    all.into_iter().collect()
}

/// The op that adds a shard, or removes it if it has no addresses.
pub(super) fn entry_op(shard: u64, addresses: &[String]) -> Bytes {
    // These ops ignore the memory limit: a full cluster must be able to grow.
    let mut ops = writing_ops(&[(key_of(shard).into(), Some(addresses.join(",").into()))].into());
    ops.pop().expect("within all limits")
}
