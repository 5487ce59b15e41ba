//! How many keys of each space have expired or were evicted. These counts are no part of the state.

use super::store::Store;
use crate::base::space::{Space, Summarized};

/// The keys that a store has removed by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removals {
    /// Those that had expired.
    pub expired_count: u64,
    /// Those that it has evicted.
    pub evicted_count: u64,
}

impl Removals {
    /// The spaces that have lost keys, in no particular order. Each `Store` counts from zero.
    pub fn by_space(store: &Store) -> impl Iterator<Item = (Space, Removals)> {
        store.removals.iter().map(|(space, removals)| (space, *removals))
    }
}

impl Summarized for Removals {
    type Summary = Removals;

    fn summary(&self, _: Space) -> Removals {
        *self
    }

    fn combine(a: Removals, b: Removals) -> Removals {
        Removals { expired_count: a.expired_count + b.expired_count, evicted_count: a.evicted_count + b.evicted_count }
    }
}

impl Store {
    /// How many keys it has removed because they had expired. Each `Store` counts from zero, also
    /// if it comes from a checkpoint.
    pub fn expired_count(&self) -> u64 {
        self.removals.summary().expired_count
    }

    /// How many keys it has evicted. Each `Store` counts from zero, also if it comes from a
    /// checkpoint.
    pub fn evicted_count(&self) -> u64 {
        self.removals.summary().evicted_count
    }

    /// Counts keys of the selected space.
    pub(crate) fn count_removals(&mut self, more: Removals) {
        let before = self.removals.get(self.state.selected).copied().unwrap_or_default();
        self.removals.replace(self.state.selected, Some(Removals::combine(before, more)));
    }
}
