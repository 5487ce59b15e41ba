//! The memory limit. It counts the stored bytes and keys, not the memory that the allocator takes,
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
use crate::base::levels::BUDGET_SINCE;
use crate::keyspace::eviction::ceiling_above;
use crate::keyspace::store::Store;
use crate::outcome::Outcome;
use crate::storage::value::KEY_OVERHEAD_BYTES;

/// What the memory limit means for one entry. The default is no limit.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    /// An op that would grow the state beyond this size is refused.
    pub(crate) op_bytes: Option<u64>,
    /// A transaction that reaches more is undone.
    pub(crate) budget_bytes: Option<u64>,
    /// An entry that ends above this size evicts.
    pub(crate) evicts_above_bytes: Option<u64>,
}

impl Limits {
    pub(crate) fn of(store: &Store) -> Limits {
        if let limit @ Some(_) = store.trial_limit_bytes {
            return Limits { op_bytes: limit, budget_bytes: limit, evicts_above_bytes: None };
        }
        let Some(limit_bytes) = store.memory_limit_bytes() else { return Limits::default() };
        // Once for each entry, because it searches the expiry times.
        let can_evict = store.can_evict();
        let ceiling_bytes = ceiling_above(limit_bytes, can_evict);
        if store.level() < BUDGET_SINCE {
            return Limits { op_bytes: Some(ceiling_bytes), ..Limits::default() };
        }
        let budget_bytes = store.budget_above(limit_bytes, ceiling_bytes);
        Limits {
            op_bytes: Some(if can_evict { budget_bytes } else { ceiling_bytes }),
            budget_bytes: Some(budget_bytes),
            evicts_above_bytes: can_evict.then_some(ceiling_bytes),
        }
    }
}

impl Applying<'_> {
    /// Whether the transaction has more than its budget: in the state, and in the large values that
    /// only its outcomes still have.
    pub(crate) fn exceeds_budget(&self) -> bool {
        let kept_bytes = self.shared_bytes.min(self.copied_bytes) as u64;
        self.limits.budget_bytes.is_some_and(|budget| self.store.memory_bytes() + kept_bytes > budget)
    }

    /// Runs an op that can move keys to where memory is reserved for them, although it adds no
    /// data. It is undone if the limit has no room for that.
    pub(crate) fn moving_keys(&mut self, run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let reserved_bytes = self.store.reserved_bytes();
        if reserved_bytes == 0 || self.limits.op_bytes.is_none() {
            return run(self);
        }
        let savepoint = self.store.savepoint();
        let changes = self.changes;
        let outcome = run(self);
        if self.store.reserved_bytes() <= reserved_bytes || self.may_grow_by(0) {
            return outcome;
        }
        self.store.restore(savepoint);
        self.changes = changes;
        Outcome::OutOfMemory
    }

    /// The limit refuses any value for `key` that is larger than this.
    pub(crate) fn room_for(&self, key: &[u8]) -> u64 {
        let free_bytes = |limit: u64| limit.saturating_sub(self.store.memory_bytes());
        self.limits.op_bytes.map_or(u64::MAX, |limit| free_bytes(limit).saturating_add(self.stored_bytes(key)))
    }

    /// Whether the state stays within the limit if it grows by this many bytes.
    pub(crate) fn may_grow_by(&self, more_bytes: u64) -> bool {
        self.limits.op_bytes.is_none_or(|limit| self.store.memory_bytes().saturating_add(more_bytes) <= limit)
    }

    /// Whether the limit allows a value of this length for `key`, if `freed_bytes` become free at
    /// the same time. A write that does not grow the state is always allowed.
    pub(crate) fn has_memory_for(&self, key: &[u8], value_bytes: usize, freed_bytes: u64) -> bool {
        let new = counted_bytes(key, value_bytes);
        // Far from the limit, this saves a lookup.
        if self.may_grow_by(new) {
            return true;
        }
        // The stored key is replaced, so its bytes become free, even if it has expired.
        let old = freed_bytes + self.stored_bytes(key);
        new <= old || self.may_grow_by(new - old)
    }

    /// The size of the stored pair of `key` that counts against the limit.
    pub(crate) fn stored_bytes(&self, key: &[u8]) -> u64 {
        self.store.state.tree.get(key).map_or(0, |stored| counted_bytes(key, stored.size_bytes() as usize))
    }
}

/// The size of a key that counts against the limit.
pub(crate) fn counted_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + KEY_OVERHEAD_BYTES
}
