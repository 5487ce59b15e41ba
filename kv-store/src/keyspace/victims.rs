//! Draws keys at random among those whose eviction keeps a limit.
//!
//! Only spaces that may evict are drawn from. So a small cache is found beside any amount of other
//! data.

use super::eviction::EvictionPolicy;
use super::space_limits::SpaceLimits;
use super::store::Store;
use crate::base::ranks::split_mix;
use crate::base::space::Space;
use crate::storage::value::StoredValueRef;

/// A key that may be evicted.
pub type Candidate<'a> = (Space, &'a [u8], StoredValueRef<'a>);

/// Some spaces that keys are evicted from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    /// One space, for its own limit.
    In(Space),
    /// The spaces that have a policy of their own.
    OwnPolicy,
    /// The spaces that have the policy of the whole store.
    CommonPolicy,
}

/// A space whose policy evicts.
struct Source {
    space: Space,
    is_volatile: bool,
    /// The number of its keys, or of its expiry times.
    count: u64,
}

impl Victims {
    /// Those for the limit of the whole store. The second is taken only if the first has no keys.
    pub const OF_STORE: [Victims; 2] = [Victims::OwnPolicy, Victims::CommonPolicy];

    /// The spaces among them that have keys to draw.
    pub fn spaces(self, store: &Store) -> impl Iterator<Item = Space> {
        self.sources(store).into_iter().map(|source| source.space)
    }

    /// Draws `count` keys, and returns those that may be evicted. A key can come more than once.
    /// The same state, level and `seed` give the same keys in every release.
    pub(crate) fn draw(self, store: &Store, count: usize, mut seed: u64) -> impl Iterator<Item = Candidate<'_>> {
        self.candidates_at(store, move |total| (0..count).map_while(move |_| split_mix(&mut seed).checked_rem(total)))
    }

    /// Draws one key from each of `count` equal ranges, and returns those that may be evicted. So
    /// no place is drawn twice, and the memory is read in order.
    pub fn sample(self, store: &Store, count: usize, mut seed: u64) -> impl Iterator<Item = Candidate<'_>> {
        self.candidates_at(store, move |total| {
            let count = total.min(count as u64);
            let start_of = move |range: u64| (u128::from(range) * u128::from(total) / u128::from(count)) as u64;
            (0..count).map(move |at| start_of(at) + split_mix(&mut seed) % (start_of(at + 1) - start_of(at)))
        })
    }

    /// `places` gets the number of keys or expiry times, and returns numbers below it.
    fn candidates_at<I: Iterator<Item = u64>>(
        self,
        store: &Store,
        places: impl FnOnce(u64) -> I,
    ) -> impl Iterator<Item = Candidate<'_>> {
        // Each source with the end of its ranks among those of all.
        let mut ends = Vec::new();
        let mut total = 0;
        for source in self.sources(store) {
            total += source.count;
            ends.push((source, total));
        }

        let has_leases = total > 0 && store.has_leases();
        places(total).filter_map(move |drawn| {
            let (Source { space, is_volatile, .. }, end) = ends[ends.partition_point(|(_, end)| *end <= drawn)];
            let tree = store.tree_of(space)?;
            let rank = end - drawn - 1;
            let (key, stored) = match is_volatile {
                true => store.expiry_of(space)?.nth(rank).and_then(|key| tree.get_key_value(&key))?,
                false => tree.nth(rank)?,
            };
            let stored = stored.seen_at(store.clock_ms())?;
            (store.may_evict(has_leases, space, key, &stored) && store.owns(key)).then_some((space, key, stored))
        })
    }

    /// Their order is part of the state machine.
    fn sources(self, store: &Store) -> Vec<Source> {
        let source = |space: Space| {
            let policy = store.eviction_policy_of(space);
            let is_volatile = policy.is_volatile();
            let count = if is_volatile { store.expiry_of(space)?.len() } else { store.tree_of(space)?.total().count };
            let has_victims = count > 0 && policy != EvictionPolicy::NoEviction && space != Space::SYSTEM;
            has_victims.then_some(Source { space, is_volatile, count })
        };

        let limits = SpaceLimits::of(store);
        let is_common = |space: &Space| limits.policy_of(*space).is_none();
        match self {
            Victims::In(space) => source(space).into_iter().collect(),
            Victims::OwnPolicy => {
                let own = limits.all().iter().filter(|limit| limit.policy.is_some());
                own.filter_map(|limit| source(limit.space)).collect()
            }
            Victims::CommonPolicy if store.eviction_policy().is_volatile() => {
                store.expiries().map(|(space, _)| space).filter(is_common).filter_map(source).collect()
            }
            Victims::CommonPolicy => {
                store.spaces().map(|(space, _)| space).filter(is_common).filter_map(source).collect()
            }
        }
    }
}
