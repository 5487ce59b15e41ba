//! Tells stores apart, so that what was read from one is not applied to another.

use std::fmt;

use sha2::{Digest, Sha256};

use super::read_view::ReadView;

/// Identifies one [space](crate::Space) of one store. It is the same on all replicas, and after a
/// restart. It is a hash of the store's secret, so no op may depend on it.
///
/// ```
/// use kv_store::{Space, Store};
///
/// let store = Store::new([7; 32]);
/// assert_eq!(store.store_id(), store.fork().store_id());
/// assert_ne!(store.store_id(), Store::new([8; 32]).store_id());
/// assert_ne!(store.store_id(), store.space(Space::new(1)).store_id());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct StoreId(u64);

impl ReadView {
    /// The store and the space that this view reads.
    pub fn store_id(&self) -> StoreId {
        let secret = self.tree.secret().map_or(&[0; 32], |secret| secret.bytes());
        let hasher = Sha256::new().chain_update(b"store id").chain_update(secret);
        let hash: [u8; 32] = hasher.chain_update(self.selected.get().to_le_bytes()).finalize().into();
        StoreId(u64::from_le_bytes(*hash.first_chunk().expect("a hash is longer")))
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreId({:016x})", self.0)
    }
}
