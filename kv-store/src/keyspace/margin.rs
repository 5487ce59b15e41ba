//! The margin by which the spaces that evict may together exceed their own limits.
//!
//! It gives the program time to choose their victims. There is one for all spaces, so that many
//! small caches take no more than a large one. An entry that overdraws it evicts by itself, and
//! only from spaces that are above their limits.

use super::eviction::{EvictionPolicy, margin_of};
use super::space_limits::{SPACES_COUNT_MAX, SpaceLimits};
use super::store::Store;
use crate::base::space::Space;

const _: () = assert!(SPACES_COUNT_MAX <= u64::BITS as usize, "each space has a bit");

/// The margin as an entry finds it. Its methods take later states of the same entry.
#[derive(Clone, Copy, Debug)]
pub struct Margin {
    bytes: u64,
    /// How much of it was in use before the entry. That is more after a limit has been lowered.
    used_bytes: u64,
    /// A bit for each of the [`SpaceLimits`] that has no share in it, because it cannot evict. That
    /// holds for the whole entry: otherwise one could add any amount beside a key with a TTL.
    refusing: u64,
}

impl Margin {
    /// `None` if no space has a limit of its own.
    #[inline]
    pub fn of(store: &Store) -> Option<Margin> {
        if SpaceLimits::of(store).all().is_empty() { None } else { Margin::of_limits(store) }
    }

    fn of_limits(store: &Store) -> Option<Margin> {
        let mut margin = Margin { bytes: 0, used_bytes: 0, refusing: 0 };
        let mut limits_bytes = 0u64;
        for (position, limit) in SpaceLimits::of(store).all().iter().enumerate() {
            let Some(limit_bytes) = limit.bytes else { continue };
            if limit.policy.unwrap_or_else(|| store.eviction_policy()) == EvictionPolicy::NoEviction {
                margin.refusing |= 1 << position;
                continue;
            }

            limits_bytes = limits_bytes.saturating_add(limit_bytes);
            match store.memory_bytes_in(limit.space).saturating_sub(limit_bytes) {
                0 => {}
                excess_bytes if store.can_evict_in(limit.space) => margin.used_bytes += excess_bytes,
                _ => margin.refusing |= 1 << position,
            }
        }
        margin.bytes = margin_of(limits_bytes);
        (limits_bytes > 0 || margin.refusing != 0).then_some(margin)
    }

    /// Whether more than half of it was in use before the entry.
    pub fn was_half_used(self) -> bool {
        self.used_bytes > self.bytes / 2
    }

    /// Whether more than all of it was in use before the entry.
    pub fn was_exceeded(self) -> bool {
        self.used_bytes > self.bytes
    }

    /// How much the entry has to evict.
    #[inline]
    pub fn overdraft_bytes(self, store: &Store) -> u64 {
        let used_bytes: u64 = self.excesses(store).map(|(bytes, _)| bytes).sum();
        used_bytes.saturating_sub(self.bytes.max(self.used_bytes))
    }

    /// The spaces that are above their limits, the furthest first. There are none unless the entry
    /// has to evict.
    #[inline]
    pub fn debtors(self, store: &Store) -> Vec<Space> {
        if self.overdraft_bytes(store) == 0 {
            return Vec::new();
        }
        let mut excesses: Vec<_> = self.excesses(store).filter(|(bytes, _)| *bytes > 0).collect();
        excesses.sort_unstable();
        excesses.into_iter().rev().map(|(_, space)| space).collect()
    }

    /// The limit of a space, if writes above it are refused.
    #[inline]
    pub(crate) fn hard_limit_bytes(self, store: &Store, space: Space) -> Option<u64> {
        let limits = SpaceLimits::of(store);
        let position = limits.position_of(space).ok()?;
        limits.all()[position].bytes.filter(|_| self.is_refusing(position) || !store.can_evict_in(space))
    }

    fn is_refusing(self, position: usize) -> bool {
        self.refusing >> position & 1 == 1
    }

    /// By how much each space that shares the margin exceeds its limit.
    #[inline]
    fn excesses(self, store: &Store) -> impl Iterator<Item = (u64, Space)> {
        let sharing = SpaceLimits::of(store).all().iter().enumerate().filter(move |(at, _)| !self.is_refusing(*at));
        sharing.filter_map(|(_, limit)| {
            let limit_bytes = limit.bytes?;
            Some((store.memory_bytes_in(limit.space).saturating_sub(limit_bytes), limit.space))
        })
    }
}
