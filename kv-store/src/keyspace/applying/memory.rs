//! The memory limits: that of the store, and those of single spaces. They count the stored bytes
//! and keys, not the memory that the allocator takes, so that all replicas refuse the same writes.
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
use crate::base::space::Space;
use crate::keyspace::eviction::{EvictionPolicy, ceiling_above};
use crate::keyspace::margin::Margin;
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
    /// Present if spaces have limits of their own.
    pub(crate) margin: Option<Margin>,
    /// Whether an op is refused that would grow a space beyond a limit that it cannot evict for.
    pub(crate) checks_spaces: bool,
}

/// See [`Store::set_trial_limit`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trial {
    pub(crate) bytes: Option<u64>,
    pub(crate) checks_spaces: bool,
}

impl Limits {
    #[inline]
    pub(crate) fn of(store: &Store) -> Limits {
        let margin = Margin::of(store);
        match store.trial {
            Some(Trial { bytes, checks_spaces }) => {
                Limits { op_bytes: bytes, budget_bytes: bytes, evicts_above_bytes: None, margin, checks_spaces }
            }
            None => Limits { margin, checks_spaces: true, ..Limits::of_whole(store) },
        }
    }

    /// Whether there is no limit that could refuse an op.
    pub(crate) fn are_absent(&self) -> bool {
        self.op_bytes.is_none() && self.margin.is_none()
    }

    #[inline]
    fn of_whole(store: &Store) -> Limits {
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
            ..Limits::default()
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
    /// data. It is undone if a limit has no room for that.
    pub(crate) fn moving_keys(&mut self, run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let reserved_bytes = self.store.reserved_bytes();
        if reserved_bytes == 0 || self.limits.are_absent() {
            return run(self);
        }
        self.undoing_refused(run, |entry| {
            let is_refused = entry.store.reserved_bytes() > reserved_bytes && !entry.may_grow_in(Space::ZERO, 0);
            is_refused.then(|| entry.refusal_in(Space::ZERO))
        })
    }

    /// Swaps two spaces, whose limits and policies stay. That is refused if one grows beyond its
    /// limit, unless both evict: a swap must not evict keys that were safe before it.
    pub(crate) fn swapping(&mut self, spaces: [Space; 2], run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let evicts = |space| self.store.eviction_policy_of(space) != EvictionPolicy::NoEviction;
        if self.limits.margin.is_none() || spaces.into_iter().all(evicts) {
            return self.moving_keys(run);
        }
        let before = spaces.map(|space| (space, self.store.excess_bytes_in(space)));
        self.undoing_refused(
            |entry| entry.moving_keys(run),
            |entry| {
                let full = before.into_iter().find(|(space, bytes)| entry.store.excess_bytes_in(*space) > *bytes);
                full.map(|(space, _)| Outcome::SpaceFull(space))
            },
        )
    }

    fn undoing_refused(
        &mut self,
        run: impl FnOnce(&mut Self) -> Outcome,
        refusal: impl FnOnce(&Self) -> Option<Outcome>,
    ) -> Outcome {
        let savepoint = self.store.savepoint();
        let changes = self.changes;
        let outcome = run(self);
        let Some(refusal) = refusal(self) else { return outcome };
        self.store.restore(savepoint);
        self.changes = changes;
        refusal
    }

    /// The limits refuse any value for `key` that is larger than this.
    pub(crate) fn room_for(&self, key: &[u8]) -> u64 {
        let free_bytes = self.free_bytes().into_iter().chain(self.free_bytes_in(self.space())).min();
        free_bytes.map_or(u64::MAX, |bytes| u64::try_from(bytes).unwrap_or(0).saturating_add(self.stored_bytes(key)))
    }

    /// Whether the state stays within the limits if the selected space grows by this many bytes.
    #[inline]
    pub(crate) fn may_grow_by(&self, more_bytes: u64) -> bool {
        self.may_grow_in(self.space(), more_bytes)
    }

    #[inline]
    fn may_grow_in(&self, space: Space, more_bytes: u64) -> bool {
        let suffices = |free_bytes| i128::from(more_bytes) <= free_bytes;
        self.free_bytes().is_none_or(suffices) && self.free_bytes_in(space).is_none_or(suffices)
    }

    /// The outcome of an op in a space that has found no room. It names the limit that has less.
    pub(crate) fn refusal_in(&self, space: Space) -> Outcome {
        match self.free_bytes_in(space) {
            Some(own_bytes) if self.free_bytes().is_none_or(|bytes| own_bytes <= bytes) => Outcome::SpaceFull(space),
            _ => Outcome::OutOfMemory,
        }
    }

    /// What an op may add to the store; negative if that is above its limit.
    #[inline]
    fn free_bytes(&self) -> Option<i128> {
        self.limits.op_bytes.map(|limit| i128::from(limit) - i128::from(self.store.memory_bytes()))
    }

    /// What an op may add to a space by its own limit.
    #[inline]
    fn free_bytes_in(&self, space: Space) -> Option<i128> {
        let limit = self.limits.margin.filter(|_| self.limits.checks_spaces)?.hard_limit_bytes(self.store, space)?;
        Some(i128::from(limit) - i128::from(self.store.memory_bytes_in(space)))
    }

    /// Whether the selected space's own limit allows a value of this length for `key`.
    pub(crate) fn space_has_memory_for(&self, key: &[u8], value_bytes: usize, freed_bytes: u64) -> bool {
        self.free_bytes_in(self.space()).is_none_or(|free_bytes| {
            let more_bytes = counted_bytes(key, value_bytes).saturating_sub(freed_bytes + self.stored_bytes(key));
            i128::from(more_bytes) <= free_bytes.max(0)
        })
    }

    /// Whether the limits allow a value of this length for `key`, if `freed_bytes` become free at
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
