//! Sets the memory limit, and evicts keys to keep it.

use crate::base::ranks::split_mix;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::keyspace::applying::Applying;
use crate::keyspace::store::EXPIRED_REMOVED_MAX;
use crate::op::Op;
use crate::outcome::Outcome;

/// A write that evicts takes so many keys at a time, from at most so many draws. Both are part of
/// the state machine.
const DRAWN_COUNT: usize = 64;
const DRAWS_COUNT_MAX: usize = 1 << 14;

impl Applying<'_> {
    pub(super) fn set_memory_limit(&mut self, bytes: Option<u64>) -> Outcome {
        self.store.state.memory_limit_bytes = bytes;
        Outcome::Done
    }

    /// The keys were chosen on an earlier state, maybe under another policy or limit.
    pub(super) fn evict(&mut self, keys: &[(&[u8], Version)]) -> Outcome {
        let policy = self.store.eviction_policy();
        let mut count = 0;
        for (key, version) in keys {
            if self.store.excess_bytes() == 0 || self.store.selected == Space::SYSTEM {
                break;
            }
            let chosen = self.live(key).filter(|stored| stored.version == *version);
            if chosen.is_some_and(|stored| self.store.may_evict(policy, self.store.selected, key, &stored)) {
                self.remove(key, &["evicted"]);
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
        let before_bytes = self.store.memory_bytes();
        let evicted_count = self.store.evicted_count;
        let savepoint = (may_be_refused && before_bytes > ceiling_bytes).then(|| self.store.savepoint());
        let outcome = run(self);
        self.store.journal.set_automatic(true);
        let has_room = self.evict_down_to(ceiling_bytes.max(before_bytes));
        self.store.journal.set_automatic(false);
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
            let mut drawn: Vec<_> = drawn.map(|(space, key, stored)| (space, key.to_vec(), stored.version)).collect();
            if drawn.is_empty() {
                return false;
            }
            if drawn.iter().any(|(.., version)| version.index != self.index) {
                drawn.retain(|(.., version)| version.index != self.index);
            }
            for (space, key, version) in drawn {
                if self.store.memory_bytes() > target_bytes {
                    self.run(&Op::Evict { keys: vec![(&key, version)] }.in_space(space));
                }
            }
        }
        true
    }
}
