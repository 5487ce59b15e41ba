//! The uses of keys that a node has noted, and that are not in the leader's tables yet.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kv_store::Space;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Most uses that wait. Further ones are not noted.
const WAITING_COUNT_MAX: usize = 1 << 17;

#[derive(Default)]
pub(crate) struct Uses {
    /// The bits of [`Databases`].
    wanted: AtomicU64,
    waiting: Mutex<Vec<u64>>,
}

/// A set of databases that fits an atomic. All from 63 on share one bit, so it may have too many.
#[derive(Clone, Copy, Default)]
pub(super) struct Databases(u64);

impl Databases {
    pub(super) const ALL: Databases = Databases(u64::MAX);
    const SHARED: u32 = u64::BITS - 1;

    pub(super) fn set(&mut self, space: Space, is_member: bool) {
        if is_member {
            self.0 |= Databases::bit_of(space);
        } else if space.get() < Databases::SHARED {
            self.0 &= !Databases::bit_of(space);
        }
    }

    fn bit_of(space: Space) -> u64 {
        1 << space.get().min(Databases::SHARED)
    }
}

impl Uses {
    /// Whether eviction needs to know the uses in this database.
    pub(crate) fn are_wanted(&self, space: Space) -> bool {
        self.wanted.load(Relaxed) & Databases::bit_of(space) != 0
    }

    pub(crate) fn note(&self, space: Space, keys: &[impl AsRef<[u8]>]) {
        self.add(keys.iter().map(|key| hash_of(space, key.as_ref())));
    }

    /// Adds the uses that another node has sent.
    pub(crate) fn add_remote(&self, hashes: &[u8]) {
        self.add(hashes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    }

    pub(super) fn want(&self, databases: Databases) {
        self.wanted.store(databases.0, Relaxed);
    }

    pub(super) fn take(&self) -> Vec<u64> {
        std::mem::take(&mut *self.waiting.lock())
    }

    fn add(&self, hashes: impl Iterator<Item = u64>) {
        let mut waiting = self.waiting.lock();
        let room = WAITING_COUNT_MAX - waiting.len();
        waiting.extend(hashes.take(room));
    }
}

pub(super) fn hash_of(space: Space, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, space.get().into())
}
