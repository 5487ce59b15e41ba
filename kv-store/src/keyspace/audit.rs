//! Finds corruption of a store's memory, such as a flipped bit.
//!
//! The state hash is updated with each write and never reads the stored bytes again, so it does not
//! show such a fault. An audit hashes the bytes, and compares the result with the sums in the tree.

use super::read_view::ReadView;
use super::store::Store;
use crate::base::space::Space;
use crate::storage::corruption::{AuditedSlice, Corruption};
use crate::storage::digest::RangeDigest;
use crate::storage::expiry::Due;

impl Store {
    /// Verifies the memory of the pairs of space 0 from the key `from` on, until they count for
    /// `bytes_max`: their bytes, and the indexes that find them. The empty key begins a pass, whose
    /// first slice also verifies the settings. The store may change between two slices. To let it
    /// change during one, audit a [`fork`](Store::fork). A collection is verified whole, however
    /// large it is.
    ///
    /// ```
    /// use kv_store::{Index, Op, Store};
    ///
    /// let mut store = Store::new([7; 32]);
    /// store.apply(Index::new(1), 0, &Op::Append { key: b"k", value: b"v" }.encode()?);
    ///
    /// let mut from = Vec::new();
    /// while let Some(next) = store.audit_slice(&from, 64 << 10)?.next {
    ///     from = next;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// The memory is corrupt.
    ///
    /// # Panics
    ///
    /// A corrupt length can cause a panic, here as in any read.
    pub fn audit_slice(&self, from: &[u8], bytes_max: u64) -> Result<AuditedSlice, Corruption> {
        self.audit_slice_in(Space::ZERO, from, bytes_max)
    }

    /// Like [`audit_slice`](Store::audit_slice), for any space.
    ///
    /// # Errors
    ///
    /// The memory is corrupt.
    pub fn audit_slice_in(&self, space: Space, from: &[u8], bytes_max: u64) -> Result<AuditedSlice, Corruption> {
        if from.is_empty() && space == Space::ZERO {
            self.verify_settings()?;
        }
        let Some(tree) = self.tree_of(space) else { return Ok(AuditedSlice { bytes: 0, next: None }) };
        let is_listed = |due, key: &[u8]| self.expiry_of(space).is_some_and(|all| all.has(due, key));
        tree.audit(from, bytes_max, |key, stored| match stored.due() {
            due if due == Due::default() || is_listed(due, key) => Ok(()),
            _ => Err(Corruption::Deadlines),
        })
    }
}

impl ReadView {
    /// Verifies the memory of these keys and their values, as [`Store::audit_slice`] does for a
    /// range. Absent keys are skipped. It is fastest if the keys are in order.
    ///
    /// # Errors
    ///
    /// The memory of these keys, or of their neighbors, is corrupt.
    pub(crate) fn audit_keys(&self, keys: &[&[u8]]) -> Result<(), Corruption> {
        self.tree.audit_keys(keys)
    }

    pub(crate) fn verify_settings(&self) -> Result<(), Corruption> {
        let is_intact = self.settings.as_ref().is_none_or(|settings| settings.hash() == settings.computed_hash());
        if is_intact { Ok(()) } else { Err(Corruption::Settings) }
    }
}

/// Compares the digest of all keys, as it was hashed from their bytes, with that of their tree.
pub(crate) fn verify_total(hashed: RangeDigest, total: RangeDigest) -> Result<(), Corruption> {
    if hashed == total { Ok(()) } else { Err(Corruption::Pairs) }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::base::work;
    use crate::persist::backup::Backup;
    use crate::persist::checkpoint::CheckpointMeta;
    use crate::{Condition, EntryId, Expiry, Index, Op, Term, backup, checkpoint};

    /// Lengths of values: in the leaf, there with its contribution, and in its own allocation.
    const LENGTHS: [usize; 3] = [10, 344, 5000];
    const EXPIRY_MS: u64 = 1 << 40;

    fn last() -> EntryId {
        EntryId::new(Term::new(1), Index::new(1))
    }

    fn key(number: usize) -> Vec<u8> {
        format!("key{number:03}").into_bytes()
    }

    fn apply(store: &mut Store, op: &Op<'_>) {
        store.apply(Index::new(1), 0, &op.encode().expect("within limits"));
    }

    fn put(store: &mut Store, number: usize, length: usize, deadline: Expiry) {
        let (key, value) = (&key(number), &vec![7; length]);
        apply(store, &Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false });
    }

    /// Key `n` has a value of `LENGTHS[n % 3]`.
    fn filled() -> Store {
        let mut store = Store::new([7; 32]);
        (0..120).for_each(|number| put(&mut store, number, LENGTHS[number % 3], Expiry::None));
        store
    }

    /// Returns the bytes of one pass.
    fn pass(store: &Store, bytes_max: u64) -> Result<u64, Corruption> {
        let (mut from, mut bytes) = (Some(Vec::new()), 0);
        while let Some(key) = from {
            let slice = store.audit_slice(&key, bytes_max)?;
            (from, bytes) = (slice.next, bytes + slice.bytes);
        }
        Ok(bytes)
    }

    #[test]
    #[ignore = "tries damage at many places"]
    fn a_flipped_bit_in_any_value_key_or_version_is_found() {
        let intact = filled();
        for (number, bytes_max) in (0..120).flat_map(|number| [(number, 1), (number, 20_000)]) {
            let length = LENGTHS[number % 3];
            // The value, the key, and the version or the stored contribution.
            for from_end in [0, length + 2, length + 7] {
                let mut store = intact.fork();
                store.state.tree.unguarded().flip_bit(&key(number), from_end);
                assert_eq!(store.digest(), intact.digest(), "the state hash does not show it");
                assert!(pass(&store, bytes_max).is_err(), "key {number}, byte {from_end}, slices of {bytes_max}");
            }
        }
    }

    #[test]
    fn an_audit_of_keys_finds_their_flipped_bits_and_skips_distant_keys() {
        let (intact, keys) = (filled(), [3, 61, 62, 500].map(key));
        let keys = keys.each_ref().map(Vec::as_slice);
        assert_eq!(intact.audit_keys(&keys), Ok(()));
        for (number, is_found) in [(3, true), (61, true), (62, true), (119, false)] {
            let mut store = intact.fork();
            store.state.tree.unguarded().flip_bit(&key(number), 0);
            assert_eq!(store.audit_keys(&keys).is_err(), is_found, "key {number}");
        }
    }

    #[test]
    fn a_small_corrupt_pair_is_found_after_it_was_changed_and_its_leaf_was_split_and_merged() {
        let key = &key(60);
        let changes = [
            Op::Append { key, value: b"more" },
            Op::Delete { keys: vec![key] },
            Op::Copy { from: key, to: b"elsewhere", if_absent: false, remove_source: true },
        ];
        for change in changes {
            let mut store = filled();
            store.state.tree.unguarded().flip_bit(key, 0);
            apply(&mut store, &change);
            for suffix in 0..50 {
                apply(&mut store, &Op::Append { key: &[key, &[suffix][..]].concat(), value: b"" });
            }
            assert_eq!(pass(&store, 1000), Err(Corruption::Pairs), "{change:?}");
            apply(&mut store, &Op::DeleteRange { from: b"key010", to: Some(b"key110") });
            assert_eq!(pass(&store, 1000), Err(Corruption::Pairs), "{change:?}");
        }
    }

    #[test]
    fn corrupt_inner_nodes_and_deadlines_are_found() {
        for from in [None, Some(&b"key"[..]), Some(b"key119")] {
            let mut store = filled();
            store.state.tree.unguarded().damage_root(from);
            assert!(pass(&store, 1000).is_err(), "{from:?}");
        }
        let mut store = filled();
        put(&mut store, 60, 10, Expiry::At(EXPIRY_MS));
        assert!(pass(&store, 1000).is_ok());
        store.expiry.change(&key(60), Due::at(Some(EXPIRY_MS)), Due::at(Some(EXPIRY_MS ^ 1)));
        assert_eq!(pass(&store, 1000), Err(Corruption::Deadlines));
    }

    #[test]
    fn a_slice_hashes_little_more_than_its_limit() {
        let store = filled();
        let hashed = work::hashed_bytes(|| drop(store.audit_slice(&key(50), 6000)));
        assert!((5000..12_000).contains(&hashed), "{hashed}");
    }

    #[test]
    fn a_corrupt_store_gives_no_checkpoint_and_no_backup() {
        for number in 60..63 {
            let mut store = filled();
            store.state.tree.unguarded().flip_bit(&key(number), 0);
            let error = checkpoint::write(&store, &CheckpointMeta::default(), &mut Vec::new()).expect_err("corrupt");
            assert_eq!(error.downcast::<Corruption>().ok(), Some(Corruption::Pairs));

            let mut pieces = Backup::new(store.view(), last(), [0; 32]);
            let file = pieces.by_ref().collect::<Vec<_>>().concat();
            assert_eq!(pieces.corruption(), Some(Corruption::Pairs));
            assert!(backup::verify(&mut &file[..]).is_err());
        }
    }

    #[test]
    fn expired_pairs_are_no_corruption_of_a_backup() {
        let mut store = filled();
        (0..120).filter(|number| *number != 50).for_each(|number| put(&mut store, number, 5000, Expiry::At(9)));
        for (view, count) in [(store.view(), 120), (store.at(9), 1)] {
            let file = Backup::new(view, last(), [0; 32]).collect::<Vec<_>>().concat();
            assert_eq!(backup::verify(&mut &file[..]).expect("it is whole").pairs_count, count);
        }
    }

    proptest! {
        #[test]
        fn an_intact_store_passes_while_it_changes(
            changes in vec((0..200usize, 0..4usize, any::<bool>()), 0..400),
            bytes_max in 0..20_000u64,
        ) {
            let (mut store, mut from) = (Store::new([7; 32]), Vec::new());
            for (number, kind, expires) in changes {
                let deadline = if expires { Expiry::At(EXPIRY_MS) } else { Expiry::None };
                match LENGTHS.get(kind) {
                    Some(length) => put(&mut store, number, *length, deadline),
                    None => apply(&mut store, &Op::DeleteRange { from: &key(number), to: Some(&key(number + 9)) }),
                }
                from = store.audit_slice(&from, bytes_max)?.next.unwrap_or_default();
            }
            prop_assert_eq!(pass(&store, bytes_max), Ok(store.memory_bytes()));
        }
    }
}
