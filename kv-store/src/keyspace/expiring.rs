//! What expires next, for programs that keep a copy of the data in another system.

use super::store::Store;
use crate::base::space::Space;
use crate::storage::elements::Elements;
use crate::storage::expiry::Subject;
use crate::storage::large::element::NAME_HASH_BYTES;

impl Store {
    /// Calls `visit` with each stored key that has expired at `clock_ms`, and with each such field
    /// of the other hashes. Its arguments are the space, the key, and the field if it is one.
    ///
    /// ```
    /// # use kv_store::unstable::StoreExt;
    /// use kv_store::{Condition, Expiry, Index, Op, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// let (condition, deadline) = (Condition::Always, Expiry::At(1_500));
    /// let put = Op::Put { key: b"k", value: b"v", condition, deadline, want_previous: false };
    /// store.apply(Index::new(1), 1_000, &put.encode()?);
    ///
    /// let mut keys = Vec::new();
    /// store.for_each_expired_at(1_500, |_, key, _| keys.push(key.to_vec()));
    /// assert_eq!(keys, [b"k"]);
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub(crate) fn for_each_expired_at(&self, clock_ms: u64, mut visit: impl FnMut(Space, &[u8], Option<&[u8]>)) {
        if self.next_expiry_ms().is_none_or(|first_ms| first_ms > clock_ms) {
            return;
        }
        for (space, tree) in self.trees() {
            for (subject, key) in self.expiry_of(space).into_iter().flat_map(|expiry| expiry.between(0, clock_ms)) {
                let (key, stored) = tree.get_key_value(&key).expect("every deadline belongs to a stored pair");
                match (subject, stored.elements()) {
                    (Subject::Pair, _) => visit(space, key, None),
                    (Subject::Field, Some(Elements::Large(hash))) if !stored.is_expired(clock_ms) => {
                        let fields = hash.by_expiry().take_while(|(at_ms, _)| *at_ms <= clock_ms);
                        fields.for_each(|(_, field)| visit(space, key, Some(&field[NAME_HASH_BYTES..])));
                    }
                    (Subject::Field, _) => {}
                }
            }
        }
    }
}
