//! Sets the memory limit, and evicts keys to keep it and the limits of spaces.

use kv_wal::Index;

use crate::base::kind::Kind;
use crate::base::ranks::split_mix;
use crate::base::space::Space;
use crate::base::version::Version;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::memory::counted_bytes;
use crate::keyspace::margin::Margin;
use crate::keyspace::removals::Removals;
use crate::keyspace::store::{EXPIRED_REMOVED_MAX, Store};
use crate::keyspace::victims::Victims;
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
        let space = self.space();
        let has_leases = self.store.has_leases();
        let mut count = 0;
        for (key, version) in keys {
            if self.store.excess_bytes() == 0 && self.store.excess_bytes_in(space) == 0 || space == Space::SYSTEM {
                break;
            }
            let chosen = self.live(key).filter(|stored| stored.version == *version);
            if chosen.is_some_and(|stored| self.store.may_evict(has_leases, space, key, &stored)) {
                self.remove(key, &["evicted"]);
                self.store.journal.record_eviction(space, key);
                count += 1;
            }
        }
        if count > 0 {
            self.store.count_removals(Removals { expired_count: 0, evicted_count: count });
        }
        Outcome::Count(count)
    }

    /// Runs the ops of an entry. In a cache, it then evicts what they have added above the ceiling,
    /// or above the margin of the spaces. If the keys do not suffice, an entry that began above one
    /// of these is refused, provided that it `may_be_refused`. So no sequence of such entries
    /// exceeds one budget.
    pub(super) fn making_room(&mut self, may_be_refused: bool, run: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let ceiling_bytes = self.limits.evicts_above_bytes;
        let margin = self.limits.margin.filter(|_| self.store.trial.is_none());
        if ceiling_bytes.is_none() && margin.is_none() {
            return run(self);
        }
        let target_bytes = ceiling_bytes.map(|bytes| bytes.max(self.store.memory_bytes()));
        let is_above = target_bytes > ceiling_bytes || margin.is_some_and(Margin::was_exceeded);
        let before = (may_be_refused && is_above).then(|| (self.store.savepoint(), self.store.removals.clone()));
        let outcome = run(self);

        self.store.journal.set_automatic(true);
        let full_space = margin.and_then(|margin| self.evict_into(margin));
        let has_room = target_bytes.is_none_or(|target_bytes| {
            self.evict_needed(&Victims::OF_STORE, |store| store.memory_bytes().saturating_sub(target_bytes))
        });
        self.store.journal.set_automatic(false);

        let Some((savepoint, removals)) = before.filter(|_| full_space.is_some() || !has_room) else { return outcome };
        self.store.restore(savepoint);
        self.store.removals = removals;
        self.changes = 0;
        full_space.map_or(Outcome::OutOfMemory, Outcome::SpaceFull)
    }

    /// Evicts from the spaces that overdraw their margin. Returns one of them if that does not
    /// suffice.
    #[inline]
    fn evict_into(&mut self, margin: Margin) -> Option<Space> {
        let debtors = margin.debtors(self.store);
        if debtors.is_empty() {
            return None;
        }
        for space in debtors {
            let needed_bytes = |store: &Store| margin.overdraft_bytes(store).min(store.excess_bytes_in(space));
            self.evict_needed(&[Victims::In(space)], needed_bytes);
        }
        margin.debtors(self.store).first().copied()
    }

    /// Evicts random keys of the first victims that have any, and those of this entry last, until
    /// no more bytes are needed. Returns whether it has found enough.
    #[inline]
    fn evict_needed(&mut self, victims: &[Victims], needed_bytes: impl Fn(&Store) -> u64) -> bool {
        let mut seed = self.index.get();
        while let bytes @ 1.. = needed_bytes(self.store) {
            let expired_count = match *victims {
                [Victims::In(space)] => {
                    self.in_space(space, |entry| entry.store.remove_expired_here(EXPIRED_REMOVED_MAX))
                }
                _ => self.store.remove_expired(EXPIRED_REMOVED_MAX),
            };
            if expired_count > 0 {
                continue;
            }

            let seed = split_mix(&mut seed);
            let mut draws = victims.iter().map(|victims| draw(self.store, *victims, seed, self.index, bytes));
            let Some(drawn) = draws.find(|drawn| !drawn.is_empty()) else { return false };
            for (space, key, version) in drawn {
                if needed_bytes(self.store) > 0 {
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
fn draw(store: &Store, victims: Victims, seed: u64, entry: Index, needed_bytes: u64) -> Vec<(Space, Vec<u8>, Version)> {
    let mut older = Vec::new();
    let mut own = Vec::new();
    let mut freed_bytes_min = 0;
    for (space, key, stored) in victims.draw(store, DRAWS_COUNT_MAX, seed).take(DRAWN_COUNT) {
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
            let all = draw(&store, Victims::CommonPolicy, seed, entry, u64::MAX);
            assert!(all.iter().all(|(.., version)| version.index != entry));
            assert_eq!(draw(&store, Victims::CommonPolicy, seed, entry, 64), all[..1]);

            let needed_bytes = 1 + seed * 200;
            let some = draw(&store, Victims::CommonPolicy, seed, entry, needed_bytes);
            assert!(all.starts_with(&some));
            let mut after = store.fork();
            let removal = Op::Delete { keys: some.iter().map(|(_, key, _)| &key[..]).collect() };
            after.apply(Index::new(30), 0, &removal.encode().unwrap());
            assert!(store.memory_bytes() - after.memory_bytes() >= needed_bytes, "seed {seed}");
        }
    }
}
