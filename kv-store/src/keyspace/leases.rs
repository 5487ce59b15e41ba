//! The keys of kv-repl's leases, locks and elections, which eviction must leave.
//!
//! They are ordinary keys, so that all releases exclude each other with the same ones. A lease
//! also has keys whose names the program chooses. Nothing marks them, but they always have the
//! expiry time of the lease's own key.

use super::store::Store;
use crate::base::levels::PINNED_SINCE;
use crate::base::space::Space;
use crate::storage::expiry::ExpiryIndex;

/// Keys of space 0 with this prefix are never evicted, since [level 6](crate::Op#levels).
pub const RESERVED_PREFIX: &[u8] = b"__kv/";
/// The prefix of the key that represents a lease. Keys of space 0 that expire in the same
/// millisecond are not evicted either.
pub const LEASE_PREFIX: &[u8] = b"__kv/lease/";

/// [`Store::expire_only_with_leases`] looks at so many expiry times. It is part of the state
/// machine.
const LOOKS_MAX: usize = 32;

impl Store {
    /// Whether a key with this expiry time belongs to a lease, a lock or an election: see
    /// [`RESERVED_PREFIX`] and [`LEASE_PREFIX`]. Since [level 6](crate::Op#levels), no op evicts
    /// such a key. Below it, leave them out of the [candidates](Store::eviction_candidates).
    pub fn is_pinned(&self, space: Space, key: &[u8], deadline_ms: Option<u64>) -> bool {
        self.is_pinned_beside(self.has_leases(), space, key, deadline_ms)
    }

    /// The same for many keys of one state, of which the caller knows whether it has leases.
    pub(super) fn is_pinned_beside(
        &self,
        has_leases: bool,
        space: Space,
        key: &[u8],
        deadline_ms: Option<u64>,
    ) -> bool {
        let is_leased = |ms| self.expiry_of(Space::ZERO).is_some_and(|expiry| expiry.has_prefix_at(ms, LEASE_PREFIX));
        space == Space::ZERO && (key.starts_with(RESERVED_PREFIX) || has_leases && deadline_ms.is_some_and(is_leased))
    }

    /// Whether the key of a lease is stored, even if it has expired. A cache has none, and this is
    /// much quicker to find out than what expires at some time.
    pub(crate) fn has_leases(&self) -> bool {
        let next = self.tree_of(Space::ZERO).and_then(|tree| tree.nth(tree.rank(LEASE_PREFIX)));
        next.is_some_and(|(key, _)| key.starts_with(LEASE_PREFIX))
    }

    /// Whether all these expiry times of a space, which has some, are those of leases. Each entry
    /// asks this, so the answer is `false` if there are many leases.
    pub(super) fn expire_only_with_leases(&self, space: Space, expiry: &ExpiryIndex) -> bool {
        if space != Space::ZERO || self.level() < PINNED_SINCE || !self.has_leases() {
            return false;
        }
        let mut times = expiry.times_from_last();
        times.by_ref().take(LOOKS_MAX).all(|ms| expiry.has_prefix_at(ms, LEASE_PREFIX)) && times.next().is_none()
    }
}
