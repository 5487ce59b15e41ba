//! Removes keys, ranges, and all keys.

use crate::base::limits::DELETE_RANGE_MAX;
use crate::base::space::Space;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::DEL;
use crate::keyspace::journal::mutation::Mutation;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn delete(&mut self, keys: &[&[u8]]) -> Outcome {
        let removed = keys.iter().filter(|key| self.remove(key, DEL).is_some()).count();
        Outcome::Count(removed as u64)
    }

    pub(crate) fn take(&mut self, key: &[u8]) -> Outcome {
        let Ok(_) = self.string(key) else { return Outcome::WrongType };
        let value = self.remove(key, DEL).map(|stored| stored.value);
        Outcome::Previous { done: value.is_some(), value }
    }

    /// Expired keys in the range are removed too, but not counted, because they were absent.
    pub(crate) fn delete_range(&mut self, from: &[u8], to: Option<&[u8]>) -> Outcome {
        let stored = self.store.stored_range(from, to).len() as u64;
        if self.ranged_keys + stored > DELETE_RANGE_MAX {
            return Outcome::TooLarge;
        }
        self.ranged_keys += stored;
        let keys: Vec<Vec<u8>> = self.store.stored_range(from, to).map(|(key, _)| key.to_vec()).collect();
        let removed = keys.iter().filter(|key| self.remove(key, DEL).is_some()).count();
        Outcome::Count(removed as u64)
    }

    pub(crate) fn clear(&mut self) -> Outcome {
        let cleared = self.space();
        self.drop_parked(|space| space == cleared);
        if cleared == Space::ZERO {
            self.drop_schemas();
        }
        self.store.clear();
        self.store.journal.record(|| Mutation::Cleared(self.store.state.selected));
        self.changes += 1;
        Outcome::Done
    }
}
