//! Eviction: the leader chooses keys while the data exceed the memory limit, and logs their
//! removal.
//!
//! Writes wait for that while it is far behind. Those that go on anyway evict random keys by
//! themselves, in [apply](Store::writes_evict).
//!
//! Reads are in no log. So for LRU and LFU each node notes the keys that its clients use, and sends
//! their hashes to the leader. A lost call or a new leader costs hit rate only.
//!
//! ```text
//! call := 16  hash:u64...
//! ```

mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_util::blocking::block;
use kv_repl::Role;
use kv_store::memory::{EvictionPolicy, KEY_OVERHEAD_BYTES};
use kv_store::unstable::ReadViewExt;
use kv_store::{Op, Outcome, Space, Store, Version};
use parking_lot::{Mutex, RwLock};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::usage::{Measure, Usage, logarithmic};
use crate::node::calls;
use crate::replication::Replication;
use crate::users::Access;

const CALL_TIME_MAX: Duration = Duration::from_secs(1);
/// Time between two looks at the store, with and without eviction.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// How long a write waits for eviction at most, and how often it looks.
const WAIT_TIME_MAX: Duration = Duration::from_millis(250);
const WAIT_INTERVAL: Duration = Duration::from_millis(2);
/// Most uses that wait. Further ones are not noted.
const WAITING_COUNT_MAX: usize = 1 << 17;
/// So many keys are drawn for each one that is evicted, and at least so many in all.
const SAMPLES_PER_KEY: usize = 8;
const SAMPLES_MIN: usize = 32;
/// Limits of one round, which other writes wait for.
const KEYS_COUNT_MAX: usize = 4096;
const KEYS_BYTES_MAX: usize = 1 << 20;
/// A round with more samples leaves the runtime's thread to other tasks.
const SAMPLES_IN_PLACE_MAX: usize = 1024;

/// The uses of keys that are not in the leader's table yet.
#[derive(Default)]
pub(crate) struct Uses {
    are_wanted: AtomicBool,
    /// Whether there is a memory limit, and a policy that evicts.
    is_cache: AtomicBool,
    waiting: Mutex<Vec<u64>>,
}

impl Uses {
    /// True if eviction needs access statistics.
    pub(crate) fn are_wanted(&self) -> bool {
        self.are_wanted.load(Relaxed)
    }

    pub(crate) fn note(&self, space: Space, keys: &[impl AsRef<[u8]>]) {
        self.add(keys.iter().map(|key| hash_of(space, key.as_ref())));
    }

    /// Adds the uses that another node has sent.
    pub(crate) fn add_remote(&self, hashes: &[u8]) {
        self.add(hashes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    }

    fn add(&self, hashes: impl Iterator<Item = u64>) {
        let mut waiting = self.waiting.lock();
        let room = WAITING_COUNT_MAX - waiting.len();
        waiting.extend(hashes.take(room));
    }
}

fn hash_of(space: Space, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, space.get().into())
}

fn measure_of(policy: EvictionPolicy) -> Option<Measure> {
    match policy {
        EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru => Some(Measure::Recency),
        EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => Some(Measure::Frequency),
        _ => None,
    }
}

pub(crate) struct Eviction {
    replication: Arc<Replication>,
    access: Arc<Access>,
    pub(crate) uses: Uses,
    /// Only the leader has the table, under an LRU or LFU policy.
    usage: RwLock<Option<Usage>>,
}

impl Eviction {
    pub(crate) fn new(replication: Arc<Replication>, access: Arc<Access>) -> Eviction {
        Eviction { replication, access, uses: Uses::default(), usage: RwLock::default() }
    }

    /// The policy, as this node knows it.
    pub(crate) fn policy(&self) -> EvictionPolicy {
        self.replication.with_store(Store::eviction_policy).unwrap_or_default()
    }

    pub(crate) fn counts_uses(&self) -> bool {
        measure_of(self.policy()) == Some(Measure::Frequency)
    }

    /// How often a key was used, on the scale of Redis. Only the leader knows it.
    pub(crate) fn frequency(&self, space: Space, key: &[u8]) -> u8 {
        let usage = self.usage.read();
        let counts = usage.as_ref().filter(|usage| usage.measure == Measure::Frequency);
        logarithmic(counts.map_or(0, |usage| usage.of(hash_of(space, key))))
    }

    pub(crate) fn evicted_count(&self) -> u64 {
        self.replication.with_store(Store::evicted_count).unwrap_or(0)
    }

    /// Whether the data have taken more than half of the room between limit and ceiling.
    pub(crate) fn is_behind(&self) -> bool {
        let is_behind = |store: &Store| {
            let halfway = store.memory_limit_bytes()?.midpoint(store.memory_ceiling_bytes()?);
            Some(store.memory_bytes() > halfway && store.writes_evict())
        };
        self.uses.is_cache.load(Relaxed) && self.replication.with_store(is_behind).flatten() == Some(true)
    }

    /// Gives the leader time to choose the keys that make room for a write.
    pub(crate) async fn catch_up(&self) {
        let caught_up = async {
            while self.is_behind() {
                sleep(WAIT_INTERVAL).await;
            }
        };
        let _ = timeout(WAIT_TIME_MAX, caught_up).await;
    }

    /// Sends the uses of keys to the leader, or evicts as the leader, for ever.
    pub(crate) async fn run(self: Arc<Eviction>) {
        loop {
            let look = |store: &Store| {
                let policy = store.eviction_policy();
                let is_cache = store.memory_limit_bytes().is_some() && policy != EvictionPolicy::NoEviction;
                self.uses.is_cache.store(is_cache, Relaxed);
                // `OBJECT FREQ` needs the counts also without a limit.
                let is_needed = is_cache || measure_of(policy) == Some(Measure::Frequency);
                is_needed.then(|| (policy, store.total_len_and_bytes().0, is_cache && store.excess_bytes() > 0))
            };
            let found = self.replication.with_store(look).flatten();
            let measure = found.and_then(|(policy, ..)| measure_of(policy));
            self.uses.are_wanted.store(measure.is_some(), Relaxed);
            let uses = std::mem::take(&mut *self.uses.waiting.lock());
            let Some((_, keys_count, is_exceeded)) = found.filter(|_| self.replication.backend.role() == Role::Leader)
            else {
                *self.usage.write() = None;
                self.send_uses(uses).await;
                sleep(if measure.is_some() { BUSY_INTERVAL } else { IDLE_INTERVAL }).await;
                continue;
            };
            self.add_uses(measure, keys_count, uses);
            if !is_exceeded || !self.evict().await {
                sleep(BUSY_INTERVAL).await;
            }
        }
    }

    fn add_uses(&self, measure: Option<Measure>, keys_count: u64, uses: Vec<u64>) {
        let mut usage = self.usage.write();
        *usage = usage.take().filter(|usage| Some(usage.measure) == measure).or_else(|| measure.map(Usage::new));
        let Some(usage) = &mut *usage else { return };

        block_if(usage.is_slow(keys_count, uses.len()), || {
            usage.make_room(keys_count);
            uses.into_iter().for_each(|hash| usage.add(hash));
        });
    }

    async fn send_uses(&self, uses: Vec<u64>) {
        if !uses.is_empty() {
            let call = || [calls::KEY_USES].into_iter().chain(uses.into_iter().flat_map(u64::to_le_bytes)).collect();
            let _ = timeout(CALL_TIME_MAX, self.replication.backend.call_leader(Box::new(call))).await;
        }
    }

    /// One round. Returns whether it has evicted a key.
    async fn evict(&self) -> bool {
        let Some((store, _)) = self.replication.backend.fork() else { return false };
        let count = victims_count(&store);
        let ops = block_if(count * SAMPLES_PER_KEY > SAMPLES_IN_PLACE_MAX, move || {
            eviction_ops(&store, self.usage.read().as_ref(), count)
        });
        let outcomes = self.replication.submit(ops, self.access.reload_rules().version).await;
        outcomes.iter().any(|outcome| matches!(outcome, Ok(Outcome::Count(1..))))
    }
}

fn block_if<T>(is_slow: bool, work: impl FnOnce() -> T) -> T {
    if is_slow { block(work) } else { work() }
}

/// How many keys of average size make up the excess, and a quarter more for the writes that are
/// under way. Apply stops at the limit.
fn victims_count(store: &Store) -> usize {
    let (keys_count, bytes) = store.total_len_and_bytes();
    let needed = store.excess_bytes().div_ceil(bytes / keys_count.max(1) + KEY_OVERHEAD_BYTES);
    (needed + needed / 4).min(KEYS_COUNT_MAX as u64) as usize
}

/// The ops that evict the `count` least valuable keys of a sample.
fn eviction_ops(store: &Store, usage: Option<&Usage>, count: usize) -> Vec<Bytes> {
    let is_by_expiry = store.eviction_policy() == EvictionPolicy::VolatileTtl;
    let is_ranked = usage.is_some() || is_by_expiry;
    let samples_count = (count * if is_ranked { SAMPLES_PER_KEY } else { 1 }).max(SAMPLES_MIN);
    let candidates = store.eviction_sample(samples_count, fastrand::u64(..));
    let ranked = candidates.map(|(space, key, stored)| {
        let worth = match usage {
            Some(usage) => usage.of(hash_of(space, key)).into(),
            None if is_by_expiry => stored.deadline_ms.unwrap_or(u64::MAX),
            None => fastrand::u64(..),
        };
        // A new leader knows no uses yet. Then the oldest writes go first.
        (worth, stored.version, space, key)
    });
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_unstable();
    ranked.dedup();
    // Of few keys, all are drawn. Most of them must stay, or the ranking is lost.
    ranked.truncate(count.min(if is_ranked { ranked.len().div_ceil(4) } else { usize::MAX }));
    let mut by_space = BTreeMap::<Space, Vec<(&[u8], Version)>>::new();
    let mut bytes = 0;
    for (_, version, space, key) in ranked {
        by_space.entry(space).or_default().push((key, version));
        bytes += key.len();
        if bytes >= KEYS_BYTES_MAX {
            break;
        }
    }
    let encode = |(space, keys)| Op::Evict { keys }.in_space(space).encode().expect("it is within all limits").into();
    by_space.into_iter().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use kv_store::memory::EVICTION_SETTING;
    use kv_store::{Index, Transaction};

    use super::*;

    #[test]
    fn the_leader_chooses_no_lock() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let keys = Transaction::new().put(b"__kv/mutex/1/m/01-1", b"").put(b"cached", b"").to_op();
        let policy = Op::SetSetting { name: EVICTION_SETTING, value: Some(b"allkeys-random"), is_rule: false };
        for (index, op) in (1..).zip([keys, policy, Op::SetMemoryLimit { bytes: Some(1) }]) {
            store.apply(Index::new(index), 0, &op.encode().unwrap());
        }
        for op in eviction_ops(&store, None, 100) {
            store.apply(Index::new(4), 0, &op);
        }
        assert!(store.iter().map(|(key, _)| key).eq([b"__kv/mutex/1/m/01-1"]));
    }
}
