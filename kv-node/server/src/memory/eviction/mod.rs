//! Eviction: the leader [chooses](choice) keys while the data or a database exceed their memory
//! limit, and logs their removal.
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
//!
//! | instead | why not |
//! |---|---|
//! | access times in the replicated state | every read would be a write |
//! | eviction only in apply | it sees no reads, and fixes the algorithm for ever |
//! | only delaying writes | no node knows how much the writes in flight will add |
//! | refusing at the limit, and retrying | a later write of the pipeline could overtake |

mod choice;
mod usage;
mod uses;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_node_util::blocking::block;
use kv_repl::Role;
use kv_store::memory::EvictionPolicy;
use kv_store::unstable::memory::{Margin, SpaceLimits};
use kv_store::unstable::{ReadViewExt, StoreExt};
use kv_store::{Outcome, Space, Store};
use parking_lot::RwLock;
use tokio::time::{sleep, timeout};

use self::choice::Round;
use self::usage::{Measure, Usage, logarithmic};
pub(crate) use self::uses::Uses;
use self::uses::{Databases, hash_of};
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
/// A round with more samples leaves the runtime's thread to other tasks.
const SAMPLES_IN_PLACE_MAX: usize = 1024;

pub(crate) struct Eviction {
    replication: Arc<Replication>,
    access: Arc<Access>,
    pub(crate) uses: Uses,
    /// See [`Needs::is_cache`].
    is_cache: AtomicBool,
    /// Only the leader has tables: one for LRU and one for LFU, if these are in use.
    usages: RwLock<Vec<Usage>>,
}

/// What the limits and policies of a state ask for.
#[derive(Default)]
struct Needs {
    /// Whether some database is under a limit, and has a policy that evicts.
    is_cache: bool,
    /// Whether such a database or the whole state is above its limit.
    is_exceeded: bool,
    measures: Vec<Measure>,
    /// The databases whose uses count, and about how many keys they have.
    measured: Databases,
    keys_count: u64,
}

impl Needs {
    fn of(store: &Store) -> Needs {
        let mut needs = Needs::default();
        let has_limit = store.memory_limit_bytes().is_some();
        let measures_others = needs.add(store.eviction_policy(), has_limit);
        if measures_others {
            needs.measured = Databases::ALL;
            needs.keys_count = store.total_len_and_bytes().0;
        }

        for limit in SpaceLimits::of(store).all() {
            let policy = store.eviction_policy_of(limit.space);
            let is_measured = needs.add(policy, has_limit || limit.bytes.is_some());
            needs.measured.set(limit.space, is_measured);
            if is_measured && !measures_others {
                needs.keys_count += store.space(limit.space).len();
            }
            needs.is_exceeded |= policy != EvictionPolicy::NoEviction && store.excess_bytes_in(limit.space) > 0;
        }
        needs.is_exceeded |= needs.is_cache && store.excess_bytes() > 0;
        needs
    }

    /// Adds databases with this policy. Returns whether their uses count.
    fn add(&mut self, policy: EvictionPolicy, has_limit: bool) -> bool {
        self.is_cache |= has_limit && policy != EvictionPolicy::NoEviction;
        // `OBJECT FREQ` needs the counts also without a limit.
        let measure = Measure::of(policy).filter(|measure| has_limit || *measure == Measure::Frequency);
        self.measures.extend(measure.filter(|measure| !self.measures.contains(measure)));
        measure.is_some()
    }
}

impl Eviction {
    pub(crate) fn new(replication: Arc<Replication>, access: Arc<Access>) -> Eviction {
        Eviction { replication, access, uses: Uses::default(), is_cache: false.into(), usages: RwLock::default() }
    }

    /// The cluster's policy, as this node knows it.
    pub(crate) fn policy(&self) -> EvictionPolicy {
        self.replication.with_store(Store::eviction_policy).unwrap_or_default()
    }

    /// The policy in force for a database.
    pub(crate) fn policy_of(&self, database: Space) -> EvictionPolicy {
        self.replication.with_store(|store| store.eviction_policy_of(database)).unwrap_or_default()
    }

    /// The limits and policies that databases have of their own.
    pub(crate) fn database_limits(&self) -> SpaceLimits {
        self.replication.with_store(|store| SpaceLimits::of(store).clone()).unwrap_or_default()
    }

    pub(crate) fn counts_uses(&self, database: Space) -> bool {
        Measure::of(self.policy_of(database)) == Some(Measure::Frequency)
    }

    /// How often a key was used, on the scale of Redis. Only the leader knows it.
    pub(crate) fn frequency(&self, space: Space, key: &[u8]) -> u8 {
        let usages = self.usages.read();
        let counts = usages.iter().find(|usage| usage.measure == Measure::Frequency);
        logarithmic(counts.map_or(0, |usage| usage.of(hash_of(space, key))))
    }

    pub(crate) fn evicted_count(&self) -> u64 {
        self.replication.with_store(Store::evicted_count).unwrap_or(0)
    }

    /// Whether more than half of a margin is taken that a write to this database would use. So the
    /// flood of one cache delays no other database while the cluster has room.
    pub(crate) fn is_behind(&self, database: Space) -> bool {
        let is_cluster_behind = |store: &Store| {
            let halfway = store.memory_limit_bytes()?.midpoint(store.memory_ceiling_bytes()?);
            Some(store.memory_bytes() > halfway && store.writes_evict())
        };
        let is_behind = |store: &Store| {
            let is_full_cache =
                store.excess_bytes_in(database) > 0 && store.eviction_policy_of(database) != EvictionPolicy::NoEviction;
            is_full_cache && Margin::of(store).is_some_and(Margin::was_half_used)
                || is_cluster_behind(store) == Some(true)
        };
        self.is_cache.load(Relaxed) && self.replication.with_store(is_behind) == Some(true)
    }

    /// Gives the leader time to choose the keys that make room for a write.
    pub(crate) async fn catch_up(&self, database: Space) {
        let caught_up = async {
            while self.is_behind(database) {
                sleep(WAIT_INTERVAL).await;
            }
        };
        let _ = timeout(WAIT_TIME_MAX, caught_up).await;
    }

    /// Sends the uses of keys to the leader, or evicts as the leader, for ever.
    pub(crate) async fn run(self: Arc<Eviction>) {
        loop {
            let needs = self.replication.with_store(Needs::of).unwrap_or_default();
            self.is_cache.store(needs.is_cache, Relaxed);
            self.uses.want(needs.measured);
            let uses = self.uses.take();
            let measures = !needs.measures.is_empty();

            if !(needs.is_cache || measures) || self.replication.backend.role() != Role::Leader {
                self.usages.write().clear();
                self.send_uses(uses).await;
                sleep(if measures { BUSY_INTERVAL } else { IDLE_INTERVAL }).await;
                continue;
            }
            self.add_uses(&needs, &uses);
            if !needs.is_exceeded || !self.evict().await {
                sleep(BUSY_INTERVAL).await;
            }
        }
    }

    fn add_uses(&self, needs: &Needs, uses: &[u64]) {
        let mut usages = self.usages.write();
        usages.retain(|usage| needs.measures.contains(&usage.measure));
        for measure in &needs.measures {
            if usages.iter().all(|usage| usage.measure != *measure) {
                usages.push(Usage::new(*measure));
            }
        }

        // A hash does not tell its database, so each table gets all.
        for usage in &mut *usages {
            block_if(usage.is_slow(needs.keys_count, uses.len()), || {
                usage.make_room(needs.keys_count);
                uses.iter().for_each(|hash| usage.add(*hash));
            });
        }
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
        // Until a restored cluster has risen to their level, the cluster's policy would take the
        // keys of databases that must keep them.
        if SpaceLimits::are_waiting(&store) {
            return false;
        }

        let round = Round::of(&store);
        let ops =
            block_if(round.samples_count() > SAMPLES_IN_PLACE_MAX, move || round.ops(&store, &self.usages.read()));
        let outcomes = self.replication.submit(ops, self.access.reload_rules().version).await;
        outcomes.iter().any(|outcome| matches!(outcome, Ok(Outcome::Count(1..))))
    }
}

fn block_if<T>(is_slow: bool, work: impl FnOnce() -> T) -> T {
    if is_slow { block(work) } else { work() }
}
