//! The shards that were added or removed after the founding. These are keys of the system space,
//! which all shards have in [common](super::common).
//!
//! ```text
//! shard:NUMBER := peer addresses with commas between them; nothing if it was removed
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_store::{Failure, Op, PutManyCondition, ReadView, Space};

use crate::node::ownership::Ownership;

pub(super) const PREFIX: &str = "shard:";

/// The peer addresses of each; none if it was removed.
pub(super) fn entries(state: &ReadView) -> BTreeMap<u64, Vec<String>> {
    let system = state.space(Space::SYSTEM);
    let entries = system.prefix(PREFIX.as_bytes()).filter_map(|(key, stored)| {
        let addresses = str::from_utf8(stored.value).ok()?.split_terminator(',').map(str::to_owned).collect();
        Some((str::from_utf8(&key[PREFIX.len()..]).ok()?.parse().ok()?, addresses))
    });
    entries.collect()
}

/// The shards that may have slots, in ascending order.
pub(crate) fn registered(state: &ReadView, own: &Ownership) -> Vec<u64> {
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
pub(crate) fn entry_op(shard: u64, addresses: &[String]) -> Bytes {
    let (key, value) = (format!("{PREFIX}{shard}"), addresses.join(","));
    let op = Op::PutMany { pairs: vec![(key.as_bytes(), value.as_bytes())], condition: PutManyCondition::Always };
    // A full cluster must be able to grow.
    let (then, failure) = (vec![op.in_space(Space::SYSTEM)], Failure::UndoWithoutMemoryLimit);
    Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure }
        .encode()
        .expect("within all limits")
        .into()
}
