//! Sets the memory limit, and evicts keys to keep it.

use kv_wal::Index;

use crate::base::kind::Kind;
use crate::base::ranks::split_mix;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::memory::counted_bytes;
use crate::keyspace::store::{EXPIRED_REMOVED_MAX, Store};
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
        let evictable = self.store.evictable();
        let mut count = 0;
        for (key, version) in keys {
            if self.store.excess_bytes() == 0 || self.store.selected == Space::SYSTEM {
                break;
            }
            let chosen = self.live(key).filter(|stored| stored.version == *version);
            if chosen.is_some_and(|stored| self.store.may_evict(evictable, self.store.selected, key, &stored)) {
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
            let needed_bytes = self.store.memory_bytes() - target_bytes;
            let drawn = draw(self.store, split_mix(&mut seed), self.index, needed_bytes);
            if drawn.is_empty() {
                return false;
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

/// The next keys to evict, in their order. Those that `entry` has written count only if no other
/// key is drawn.
///
/// It stops early when the keys certainly free `needed_bytes`. That changes no state, because later
/// ones would not be evicted. Most writes need one key, and each draw misses the CPU's caches.
fn draw(store: &Store, seed: u64, entry: Index, needed_bytes: u64) -> Vec<(Space, Vec<u8>, Version)> {
    let mut older = Vec::new();
    let mut own = Vec::new();
    let mut freed_bytes_min = 0;
    for (space, key, stored) in store.eviction_candidates(DRAWS_COUNT_MAX, seed).take(DRAWN_COUNT) {
        let victim = (space, key.to_vec(), stored.version);
        if stored.version.index == entry {
            own.push(victim);
        } else if !older.contains(&victim) {
            older.push(victim);
            freed_bytes_min += counted_bytes(key, if stored.kind() == Kind::String { stored.value.len() } else { 0 });
        }
        if freed_bytes_min >= needed_bytes {
            break;
        }
    }
    if older.is_empty() { own } else { older }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::eviction::EVICTION_SETTING;
    use crate::types::set::op::SetOp;

    #[test]
    fn a_write_draws_only_the_first_keys_that_make_room_for_it() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let policy = Op::SetSetting { name: EVICTION_SETTING, value: Some(b"allkeys-random"), is_rule: false };
        store.apply(Index::new(1), 0, &policy.encode().unwrap());
        for index in 2..30_u8 {
            let key = &[index][..];
            let value = &vec![0; usize::from(index).pow(3)][..];
            let op =
                if index % 3 == 0 { SetOp::Add { members: vec![value] }.on(key) } else { Op::Append { key, value } };
            store.apply(Index::new(index.into()), 0, &op.encode().unwrap());
        }

        let entry = Index::new(29);
        for seed in 0..200 {
            let all = draw(&store, seed, entry, u64::MAX);
            assert!(all.iter().all(|(.., version)| version.index != entry));
            assert_eq!(draw(&store, seed, entry, 64), all[..1]);

            let needed_bytes = 1 + seed * 200;
            let some = draw(&store, seed, entry, needed_bytes);
            assert!(all.starts_with(&some));
            let mut after = store.fork();
            let removal = Op::Delete { keys: some.iter().map(|(_, key, _)| &key[..]).collect() };
            after.apply(Index::new(30), 0, &removal.encode().unwrap());
            assert!(store.memory_bytes() - after.memory_bytes() >= needed_bytes, "seed {seed}");
        }
    }
}
