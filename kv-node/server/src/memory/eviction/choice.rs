//! Chooses the keys that one round evicts: for each database above its own limit, and then for the
//! limit of the cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::memory::{EvictionPolicy, KEY_OVERHEAD_BYTES};
use kv_store::unstable::StoreExt;
use kv_store::unstable::memory::{SpaceLimits, Victims};
use kv_store::{Op, Space, Store, Version};

use super::usage::{Measure, Usage};
use super::uses::hash_of;

/// So many keys are drawn for each one that is evicted, and at least so many in all.
const SAMPLES_PER_KEY: usize = 8;
const SAMPLES_MIN: usize = 32;
/// Limits of one round, which other writes wait for.
const KEYS_COUNT_MAX: usize = 4096;
const KEYS_BYTES_MAX: usize = 1 << 20;

/// How many keys a round wants of which victims.
pub(super) struct Round(Vec<(Victims, usize)>);

/// A key with its worth, by which it is sorted. The version decides among equals: a new leader
/// knows no uses yet, and evicts the oldest writes first.
type Ranked<'a> = (u64, Version, Space, &'a [u8]);

impl Round {
    /// Empty if there is nothing to evict.
    pub(super) fn of(store: &Store) -> Round {
        let mut wanted = Vec::new();
        let mut excess_bytes = store.excess_bytes();
        for limit in SpaceLimits::of(store).all() {
            let own_bytes = store.excess_bytes_in(limit.space);
            if let Some(count) = victims_count(store, Victims::In(limit.space), own_bytes) {
                wanted.push((Victims::In(limit.space), with_surplus(count)));
                excess_bytes = excess_bytes.saturating_sub(own_bytes);
            }
        }
        // While a full database needs further rounds, apply would evict the surplus of others.
        let may_want_surplus = wanted.is_empty();
        for victims in Victims::OF_STORE {
            if let Some(count) = victims_count(store, victims, excess_bytes) {
                wanted.push((victims, if may_want_surplus { with_surplus(count) } else { count }));
            }
        }
        Round(wanted)
    }

    /// About how many keys it looks at.
    pub(super) fn samples_count(&self) -> usize {
        self.0.iter().map(|(_, count)| count * SAMPLES_PER_KEY).sum()
    }

    /// The ops that evict the least valuable keys of a sample.
    pub(super) fn ops(&self, store: &Store, usages: &[Usage]) -> Vec<Bytes> {
        let mut ops = Vec::new();
        for &(victims, count) in &self.0 {
            let chosen = choose(store, usages, victims, count.min(KEYS_COUNT_MAX / self.0.len()));
            let is_enough = victims == Victims::OwnPolicy && !chosen.is_empty();
            ops.extend(encode(chosen, KEYS_BYTES_MAX / self.0.len()));
            if is_enough {
                break;
            }
        }
        ops
    }
}

/// A quarter more, for the writes that are under way. Apply stops at the limit.
fn with_surplus(count: usize) -> usize {
    (count + count / 4).min(KEYS_COUNT_MAX)
}

/// How many keys of average size make up the excess. `None` if there is no excess, or no victim.
fn victims_count(store: &Store, victims: Victims, excess_bytes: u64) -> Option<usize> {
    if excess_bytes == 0 {
        return None;
    }
    let mut keys_count = 0;
    let mut bytes = 0;
    for database in victims.spaces(store).map(|space| store.space(space)) {
        keys_count += database.len();
        bytes += database.bytes();
    }

    let needed = excess_bytes.div_ceil(bytes.checked_div(keys_count)? + KEY_OVERHEAD_BYTES);
    Some(needed.min(KEYS_COUNT_MAX as u64) as usize)
}

fn is_ranked(policy: EvictionPolicy) -> bool {
    Measure::of(policy).is_some() || policy == EvictionPolicy::VolatileTtl
}

/// The ranks of different policies cannot be compared. So each policy gives up keys by its share of
/// the sample.
fn choose<'a>(store: &'a Store, usages: &[Usage], victims: Victims, count: usize) -> Vec<Ranked<'a>> {
    let has_ranks = victims.spaces(store).any(|space| is_ranked(store.eviction_policy_of(space)));
    let samples_count = (count * if has_ranks { SAMPLES_PER_KEY } else { 1 }).max(SAMPLES_MIN);

    let mut by_policy: Vec<(EvictionPolicy, Vec<Ranked<'a>>)> =
        EvictionPolicy::ALL.iter().map(|policy| (*policy, Vec::new())).collect();
    for (space, key, stored) in victims.sample(store, samples_count, fastrand::u64(..)) {
        let policy = store.eviction_policy_of(space);
        let worth = match usages.iter().find(|usage| Some(usage.measure) == Measure::of(policy)) {
            Some(usage) => usage.of(hash_of(space, key)).into(),
            None if policy == EvictionPolicy::VolatileTtl => stored.deadline_ms.unwrap_or(u64::MAX),
            None => fastrand::u64(..),
        };
        let (_, ranked) = by_policy.iter_mut().find(|(other, _)| *other == policy).expect("it has all policies");
        ranked.push((worth, stored.version, space, key));
    }

    let drawn_count: usize = by_policy.iter().map(|(_, ranked)| ranked.len()).sum();
    let mut chosen = Vec::new();
    for (policy, mut ranked) in by_policy.into_iter().filter(|(_, ranked)| !ranked.is_empty()) {
        let share = (count * ranked.len()).div_ceil(drawn_count);
        ranked.sort_unstable();
        ranked.dedup();
        // Of few keys, all are drawn. Most of them must stay, or the ranking is lost.
        ranked.truncate(if is_ranked(policy) { share.min(ranked.len().div_ceil(4)) } else { share });
        chosen.append(&mut ranked);
    }
    chosen
}

/// An op for each database, with the first keys that have about `bytes_max` together.
fn encode(chosen: Vec<Ranked<'_>>, bytes_max: usize) -> impl Iterator<Item = Bytes> {
    let mut by_space = BTreeMap::<Space, Vec<(&[u8], Version)>>::new();
    let mut bytes = 0;
    for (_, version, space, key) in chosen {
        by_space.entry(space).or_default().push((key, version));
        bytes += key.len();
        if bytes >= bytes_max {
            break;
        }
    }
    let op = |(space, keys)| Op::Evict { keys }.in_space(space).encode().expect("it is within all limits").into();
    by_space.into_iter().map(op)
}

#[cfg(test)]
mod tests {
    use kv_store::memory::EVICTION_SETTING;
    use kv_store::unstable::ReadViewExt;
    use kv_store::unstable::memory::SPACE_LIMITS_SETTING;
    use kv_store::{Index, Transaction};

    use super::*;
    use crate::replication::first_values::setting;

    /// The store after these ops, and after all rounds that evict anything.
    fn settled<'a>(ops: impl IntoIterator<Item = Op<'a>>) -> Store {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let mut indexes = (1..).map(Index::new);
        for (op, index) in ops.into_iter().zip(&mut indexes) {
            store.apply(index, 0, &op.encode().unwrap());
        }
        while let ops @ [_, ..] = &Round::of(&store).ops(&store, &[])[..] {
            for (op, index) in ops.iter().zip(&mut indexes) {
                store.apply(index, 0, op);
            }
        }
        store
    }

    #[test]
    fn the_leader_chooses_no_lock() {
        let keys = Transaction::new().put(b"__kv/mutex/1/m/01-1", b"").put(b"cached", b"").to_op();
        let store = settled([keys, setting(EVICTION_SETTING, "allkeys-random"), Op::SetMemoryLimit { bytes: Some(1) }]);
        assert!(store.iter().map(|(key, _)| key).eq([b"__kv/mutex/1/m/01-1"]));
    }

    #[test]
    fn victims_come_from_full_databases_then_from_those_with_a_policy_then_from_the_others() {
        // Each key counts 100 bytes.
        let keys: Vec<[u8; 36]> = (0..100).map(|number| [number; 36]).collect();
        for (limits, limit_bytes, left) in [
            ("1=2000:allkeys-lru,2=5000,3=100:noeviction", None, [100, 20, 50, 100]),
            ("1=allkeys-lru,3=noeviction", Some(35_000), [100, 50, 100, 100]),
            ("1=allkeys-lru,2=allkeys-random,3=noeviction", Some(15_000), [50, 0, 0, 100]),
            ("1=allkeys-lru,2=7000,3=noeviction", Some(36_000), [100, 90, 70, 100]),
            ("0=noeviction,1=volatile-lru,3=noeviction", Some(1), [100, 100, 0, 100]),
        ] {
            let fill = |space| keys.iter().map(move |key| Op::Append { key, value: b"" }.in_space(Space::new(space)));
            let store = settled((0..4).flat_map(fill).chain([
                setting(SPACE_LIMITS_SETTING.as_bytes(), limits),
                setting(EVICTION_SETTING, "allkeys-lfu"),
                Op::SetMemoryLimit { bytes: limit_bytes },
            ]));
            assert_eq!([0, 1, 2, 3].map(|space| store.memory_bytes_in(Space::new(space)) / 100), left, "{limits}");
        }
    }
}
