//! Eviction: which keys may be removed at the memory limit.
//!
//! The store does not see reads, so the program chooses: it samples
//! [candidates](Store::eviction_candidates), ranks them, and logs its choice as
//! [`Op::Evict`](crate::Op::Evict). Until then, writes may exceed the limit up to a
//! [ceiling](Store::memory_ceiling_bytes). Above it, a write [evicts](Store::writes_evict) random
//! keys by itself. Neither removes the [keys of leases and locks](Store::is_pinned).

use super::space_limits::SpaceLimits;
use super::store::Store;
use super::victims::Victims;
use crate::base::levels::{BUDGET_SINCE, EVICTION_SINCE, LEVEL_FLOOR, PINNED_SINCE};
use crate::base::space::Space;
use crate::storage::expiry::ExpiryIndex;
use crate::storage::value::StoredValueRef;

/// The name of the [setting](crate::Op::SetSetting) whose value is the
/// [name](EvictionPolicy::name) of the policy.
pub const EVICTION_SETTING: &[u8] = b"maxmemory-policy";

/// Writes may exceed the limit by this share of it, or by these bytes if that is more. Both are
/// part of the state machine.
const HEADROOM_DIVISOR: u64 = 8;
const HEADROOM_BYTES_MIN: u64 = 32 << 20;
/// An entry may exceed the ceiling by this share of the limit, or by these bytes if that is more.
/// Both are part of the state machine.
const SLACK_DIVISOR: u64 = 4;
const SLACK_BYTES_MIN: u64 = 64 << 20;

/// Which keys are removed at the memory limit, as in Redis.
///
/// ```
/// use kv_store::memory::{EVICTION_SETTING, EvictionPolicy};
/// use kv_store::{Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let policy = Some(EvictionPolicy::AllKeysRandom.name().as_bytes());
/// store.apply(Index::new(1), 0, &Op::SetSetting { name: EVICTION_SETTING, value: policy, is_rule: false }.encode()?);
/// store.apply(Index::new(2), 0, &Op::SetMemoryLimit { bytes: Some(1) }.encode()?);
/// store.apply(Index::new(3), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
/// assert!(store.excess_bytes() > 0);
///
/// let (space, key, pair) = store.eviction_candidates(1, 99).next().expect("there is a key");
/// let evict = Op::Evict { keys: vec![(key, pair.version)] }.in_space(space).encode()?;
/// store.apply(Index::new(4), 0, &evict);
/// assert_eq!((store.excess_bytes(), store.evicted_count()), (0, 1));
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EvictionPolicy {
    /// None: writes that need more memory are refused.
    #[default]
    NoEviction,
    /// The least recently used keys.
    AllKeysLru,
    /// The least frequently used keys.
    AllKeysLfu,
    /// Any keys.
    AllKeysRandom,
    /// The least recently used keys that have an expiry time.
    VolatileLru,
    /// The least frequently used keys that have an expiry time.
    VolatileLfu,
    /// Any keys that have an expiry time.
    VolatileRandom,
    /// The keys with the earliest expiry times.
    VolatileTtl,
}

impl EvictionPolicy {
    /// All policies, in the order in which Redis lists them.
    pub const ALL: &[EvictionPolicy] = &[
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::NoEviction,
    ];

    /// Its name in Redis, such as `allkeys-lru`.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysRandom => "allkeys-random",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// The policy with this name, in any letter case.
    pub fn of_name(name: &[u8]) -> Option<EvictionPolicy> {
        Self::ALL.iter().copied().find(|policy| policy.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Whether it evicts only keys with an expiry time.
    pub fn is_volatile(self) -> bool {
        matches!(self, Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl)
    }

    fn may_evict(self, stored: &StoredValueRef<'_>) -> bool {
        self != Self::NoEviction && (!self.is_volatile() || stored.deadline_ms.is_some())
    }
}

/// By how much writes may exceed a limit while keys are chosen.
pub(super) fn margin_of(limit_bytes: u64) -> u64 {
    (limit_bytes / HEADROOM_DIVISOR).max(HEADROOM_BYTES_MIN)
}

pub(super) fn ceiling_above(limit_bytes: u64, can_evict: bool) -> u64 {
    limit_bytes.saturating_add(if can_evict { margin_of(limit_bytes) } else { 0 })
}

/// The memory limit with which the rise to the [floor](LEVEL_FLOOR) evicts nothing; `None` if the
/// present one will do. Below the floor, reservations and the second formula may not count yet.
pub fn limit_for_floor(store: &Store) -> Option<u64> {
    let mut raised = store.fork();
    raised.set_level(store.level().max(LEVEL_FLOOR));

    let would_evict = raised.memory_bytes() > store.memory_bytes() && raised.excess_bytes() > 0 && raised.can_evict();
    would_evict.then(|| raised.memory_bytes())
}

impl Store {
    /// The policy in force. Below feature level 4 the setting has no effect.
    pub fn eviction_policy(&self) -> EvictionPolicy {
        let settings = self.settings.as_ref().filter(|_| self.level() >= EVICTION_SINCE);
        settings.map(|settings| settings.eviction_policy).unwrap_or_default()
    }

    /// The size above which writes that need more memory are refused, or
    /// [evict](Store::writes_evict). It is the memory limit. If the policy has keys to evict, it is
    /// an eighth more, and at least 32 MiB more.
    pub fn memory_ceiling_bytes(&self) -> Option<u64> {
        Some(ceiling_above(self.memory_limit_bytes()?, self.can_evict()))
    }

    /// The size that the state may reach while the next entry is applied: the
    /// [ceiling](Store::memory_ceiling_bytes) or the present size, plus a quarter of the memory
    /// limit, and at least 64 MiB. Since [level 5](crate::Op#levels), an entry that needs more is
    /// undone, and its outcome is [`OutOfMemory`](crate::Outcome::OutOfMemory).
    pub fn entry_budget_bytes(&self) -> Option<u64> {
        Some(self.budget_above(self.memory_limit_bytes()?, self.memory_ceiling_bytes()?))
    }

    pub(super) fn budget_above(&self, limit_bytes: u64, ceiling_bytes: u64) -> u64 {
        let slack_bytes = (limit_bytes / SLACK_DIVISOR).max(SLACK_BYTES_MIN);
        ceiling_bytes.max(self.memory_bytes()).saturating_add(slack_bytes)
    }

    /// Whether a write that leaves the state above the [ceiling](Store::memory_ceiling_bytes)
    /// evicts as much as it has added, instead of being refused. That needs
    /// [level 5](crate::Op#levels), a memory limit, and a policy that has keys to evict.
    pub fn writes_evict(&self) -> bool {
        self.level() >= BUDGET_SINCE && self.memory_limit_bytes().is_some() && self.can_evict()
    }

    /// Whether the limit of the whole store has keys to evict.
    pub(super) fn can_evict(&self) -> bool {
        let limits = SpaceLimits::of(self);
        let is_common = |space| limits.policy_of(space).is_none();
        let is_common_source = |space| is_common(space) && (space != Space::SYSTEM || self.level() < BUDGET_SINCE);
        let has_keys = |space| self.tree_of(space).is_some_and(|tree| tree.total().count > 0);

        if limits
            .all()
            .iter()
            .any(|limit| limit.policy.is_some() && has_keys(limit.space) && self.can_evict_in(limit.space))
        {
            return true;
        }
        match self.eviction_policy() {
            EvictionPolicy::NoEviction => false,
            policy if policy.is_volatile() => {
                self.expiries().any(|(space, expiry)| is_common_source(space) && self.has_volatile_keys(space, expiry))
            }
            // Whatever a write adds can be evicted.
            _ if limits.all().iter().all(|limit| limit.policy.is_none()) => true,
            _ => Victims::CommonPolicy.spaces(self).next().is_some(),
        }
    }

    /// Whether a space can keep its own limit by eviction.
    #[inline]
    pub(super) fn can_evict_in(&self, space: Space) -> bool {
        match self.eviction_policy_of(space) {
            EvictionPolicy::NoEviction => false,
            policy if policy.is_volatile() => {
                self.expiry_of(space).is_some_and(|expiry| self.has_volatile_keys(space, expiry))
            }
            _ => true,
        }
    }

    fn has_volatile_keys(&self, space: Space, expiry: &ExpiryIndex) -> bool {
        expiry.count() > 0 && !self.expire_only_with_leases(space, expiry)
    }

    /// Whether this pair may be evicted at the store's level. The caller asks once for many pairs
    /// whether the store [has leases](Store::has_leases).
    pub(crate) fn may_evict(&self, has_leases: bool, space: Space, key: &[u8], stored: &StoredValueRef<'_>) -> bool {
        self.eviction_policy_of(space).may_evict(stored)
            && (self.level() < PINNED_SINCE || !self.is_pinned_beside(has_leases, space, key, stored.deadline_ms))
    }

    /// By how much the state exceeds the memory limit.
    pub fn excess_bytes(&self) -> u64 {
        self.memory_limit_bytes().map_or(0, |limit_bytes| self.memory_bytes().saturating_sub(limit_bytes))
    }

    /// Draws `count` keys at random from all spaces, and returns those that the policy may evict. A
    /// key can come more than once. The same state, level and `seed` give the same keys in every
    /// release.
    pub fn eviction_candidates(
        &self,
        count: usize,
        seed: u64,
    ) -> impl Iterator<Item = (Space, &[u8], StoredValueRef<'_>)> {
        Victims::CommonPolicy.draw(self, count, seed)
    }

    /// Like [`eviction_candidates`](Store::eviction_candidates), but it draws one key from each of
    /// `count` equal ranges. So no place is drawn twice, and the memory is read in order.
    pub fn eviction_sample(&self, count: usize, seed: u64) -> impl Iterator<Item = (Space, &[u8], StoredValueRef<'_>)> {
        Victims::CommonPolicy.sample(self, count, seed)
    }

    pub(super) fn expiries(&self) -> impl Iterator<Item = (Space, &ExpiryIndex)> {
        [(self.state.selected, &self.expiry)].into_iter().chain(self.other_expiry.iter())
    }
}
