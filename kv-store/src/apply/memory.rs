//! The memory limit. It counts the stored bytes and pairs, not the memory that the allocator takes,
//! so that all replicas refuse the same writes.
//!
//! Most ops add at most their own bytes, and some overhead for each key or element. These can take
//! more:
//!
//! | op | takes | bound |
//! |---|---|---|
//! | `SetRange`, `ChangeBits`, `CombineBits` | a value of up to 16 MiB | the limit, before the value is built |
//! | `Copy`, `CopyToSpace` | the source, once either key changes | the limit, before the copy |
//! | `Combine`, `Select` | the members of the sources | the limit, while the result is built |
//! | `GroupOp::Restore` | its names, for each pending entry | the limit, before the first is added |
//! | `GroupOp::Read`, `Claim`, `ClaimIdle` | pending entries, and copies in the outcome | the size of an outcome |
//! | pops, `Scan`, `GetRange`, `Take` | copies in the outcome | the size of an outcome |
//! | `Append`, `HashOp::Expire`, `Insert`, range removals | a copy of a part of their own key | that key |
//! | `Get`, then a write to that value | the old value, in the outcome | the budget |
//! | `Transaction` | the sum of its ops | the budget, after each op; it keeps what it replaces until it ends |
//! | `Part`, and a transaction without a memory limit | the sum of their ops | none: their author has tried them |

use super::Applying;
use crate::collection::split_mix;
use crate::eviction::BUDGET_SINCE;
use crate::op::Op;
use crate::outcome::Outcome;
use crate::pair::Version;
use crate::read_view::PAIR_OVERHEAD_BYTES;
use crate::space::Space;
use crate::store::{EXPIRED_REMOVED_MAX, Store};

/// A write that evicts takes so many keys at a time, from at most so many draws. Both are part of
/// the state machine.
const DRAWN_COUNT: usize = 64;
const DRAWS_COUNT_MAX: usize = 1 << 14;

/// What the memory limit means for one entry. The default is no limit.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    /// An op that would grow the state beyond this size is refused.
    pub(super) op_bytes: Option<u64>,
    /// A transaction that reaches more is undone.
    pub(super) budget_bytes: Option<u64>,
    /// An entry that ends above this size evicts.
    evicts_above_bytes: Option<u64>,
}

impl Limits {
    pub(super) fn of(store: &Store) -> Limits {
        if let limit @ Some(_) = store.trial_limit_bytes {
            return Limits { op_bytes: limit, budget_bytes: limit, evicts_above_bytes: None };
        }
        let ceiling_bytes = store.memory_ceiling_bytes();
        if ceiling_bytes.is_none() || store.level() < BUDGET_SINCE {
            return Limits { op_bytes: ceiling_bytes, ..Limits::default() };
        }
        let (budget_bytes, evicts_above_bytes) =
            (store.entry_budget_bytes(), ceiling_bytes.filter(|_| store.writes_evict()));
        Limits { op_bytes: evicts_above_bytes.and(budget_bytes).or(ceiling_bytes), budget_bytes, evicts_above_bytes }
    }
}

impl Applying<'_> {
    pub(super) fn set_memory_limit(&mut self, bytes: Option<u64>) -> Outcome {
        self.store.state.memory_limit_bytes = bytes;
        Outcome::Done
    }

    /// The keys were chosen on an earlier state, maybe under another policy or limit.
    pub(super) fn evict(&mut self, keys: &[(&[u8], Version)]) -> Outcome {
        let (policy, mut count) = (self.store.eviction_policy(), 0);
        for (key, version) in keys {
            if self.store.excess_bytes() == 0 || self.store.selected == Space::SYSTEM {
                break;
            }
            if self.live(key).is_some_and(|pair| pair.version == *version && policy.may_evict(&pair)) {
                self.remove(key);
                count += 1;
            }
        }
        self.store.evicted_count += count;
        Outcome::Count(count)
    }

    /// Runs the ops of an entry. In a cache, it then evicts what they have added above the ceiling.
    /// If the keys do not suffice, an entry that began above the ceiling is refused, provided that
    /// it `may_be_refused`. So no sequence of such entries exceeds one budget.
    pub(super) fn making_room(&mut self, may_be_refused: bool, run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let Some(ceiling_bytes) = self.limits.evicts_above_bytes else { return run(self) };
        let (before_bytes, evicted_count) = (self.store.memory_bytes(), self.store.evicted_count);
        let savepoint = (may_be_refused && before_bytes > ceiling_bytes).then(|| self.store.savepoint());
        let outcome = run(self);
        let has_room = self.evict_down_to(ceiling_bytes.max(before_bytes));
        let Some(savepoint) = savepoint.filter(|_| !has_room) else { return outcome };
        self.store.restore(savepoint);
        (self.changes, self.store.evicted_count) = (0, evicted_count);
        Outcome::OutOfMemory
    }

    /// Evicts random keys, and those of this entry last. Returns whether it has found enough.
    fn evict_down_to(&mut self, target_bytes: u64) -> bool {
        let mut seed = self.index.get();
        while self.store.memory_bytes() > target_bytes {
            if self.store.remove_expired(EXPIRED_REMOVED_MAX) > 0 {
                continue;
            }
            let drawn = self.store.eviction_candidates(DRAWS_COUNT_MAX, split_mix(&mut seed)).take(DRAWN_COUNT);
            let mut drawn: Vec<_> = drawn.map(|(space, key, pair)| (space, key.to_vec(), pair.version)).collect();
            if drawn.is_empty() {
                return false;
            }
            if drawn.iter().any(|(.., version)| version.index != self.index) {
                drawn.retain(|(.., version)| version.index != self.index);
            }
            for (space, key, version) in drawn {
                if self.store.memory_bytes() > target_bytes {
                    self.run_whole(&Op::Evict { keys: vec![(&key, version)] }.in_space(space));
                }
            }
        }
        true
    }

    /// Whether the transaction has more than its budget: in the state, and in the large values that
    /// only its outcomes still have.
    pub(super) fn exceeds_budget(&self) -> bool {
        let kept_bytes = self.shared_bytes.min(self.copied_bytes) as u64;
        self.limits.budget_bytes.is_some_and(|budget| self.store.memory_bytes() + kept_bytes > budget)
    }

    /// The limit refuses any value for `key` that is larger than this.
    pub(crate) fn room_for(&self, key: &[u8]) -> u64 {
        let free_bytes = |limit: u64| limit.saturating_sub(self.store.memory_bytes());
        self.limits.op_bytes.map_or(u64::MAX, |limit| free_bytes(limit).saturating_add(self.stored_bytes(key)))
    }

    /// Whether the state stays within the limit if it grows by this many bytes.
    pub(super) fn may_grow_by(&self, more_bytes: u64) -> bool {
        let grown = self.store.memory_bytes().saturating_add(more_bytes);
        self.limits.op_bytes.is_none_or(|limit| grown <= limit)
    }

    /// Whether the limit allows a value of this length for `key`, if `freed_bytes` become free at
    /// the same time. A write that does not grow the state is always allowed.
    pub(super) fn has_memory_for(&self, key: &[u8], value_bytes: usize, freed_bytes: u64) -> bool {
        if self.limits.op_bytes.is_none() {
            return true;
        }
        let new = pair_bytes(key, value_bytes);
        // The stored pair is replaced, so its bytes become free, even if it has expired.
        let old = freed_bytes + self.stored_bytes(key);
        new <= old || self.may_grow_by(new - old)
    }

    /// The size of the stored pair of `key` that counts against the limit.
    pub(super) fn stored_bytes(&self, key: &[u8]) -> u64 {
        self.store.state.tree.get(key).map_or(0, |pair| pair_bytes(key, pair.size_bytes() as usize))
    }
}

/// The size of a pair that counts against the limit.
pub(super) fn pair_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + PAIR_OVERHEAD_BYTES
}
