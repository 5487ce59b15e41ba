//! The keys that one entry has changed: the difference of the states before and after it.
//!
//! An entry can only change the keys that its op names, the pairs of the ranges that it deletes,
//! and the keys whose expiry time passes at its time. These are compared in both states. So it does
//! not matter how an op works, or whether a transaction was undone.

use bytes::Bytes;

use super::Op;
use super::apply::sequence::Parts;
use super::clock_step::read_step;
use super::effects::Effect;
use crate::base::space::Space;
use crate::keyspace::store::Store;
use crate::storage::value::{StoredValue, StoredValueRef};

/// What comparing one key costs besides the bytes of its values.
const KEY_COST_BYTES: usize = size_of::<KeyChange>();

/// A key whose value has changed: it was written or removed, or has expired. A write of the same
/// value and a new expiry time are changes too, because the key gets a new version. Of a document
/// or collection, both sides have the kind and the metadata, but not the contents.
///
/// ```
/// use kv_store::{Index, Op, Store};
///
/// let mut store = Store::new([7; 32]);
/// let command = Op::Append { key: b"k", value: b"v" }.encode()?;
/// let before = store.fork();
/// store.apply(Index::new(1), 0, &command);
/// let changes = store.changes_since(&before, &command, 1 << 20).expect("few bytes");
/// assert_eq!(changes[0].key, "k");
/// assert_eq!(changes[0].old, None);
/// assert_eq!(changes[0].new.as_ref().expect("present").value, "v");
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// The value before the entry; `None` if the key was absent.
    pub old: Option<StoredValue>,
    /// The value after the entry; `None` if the key is absent now.
    pub new: Option<StoredValue>,
}

impl KeyChange {
    /// The change of a key from one value to another.
    pub fn new(key: Bytes, old: Option<StoredValue>, new: Option<StoredValue>) -> KeyChange {
        KeyChange { key, old, new }
    }

    /// How many bytes it takes in memory. A large value may be shared with the store.
    pub fn bytes(&self) -> usize {
        let value = |stored: &Option<StoredValue>| stored.as_ref().map_or(0, |stored| stored.value.len());
        KEY_COST_BYTES + self.key.len() + value(&self.old) + value(&self.new)
    }
}

impl Store {
    /// The pairs of space 0 that one entry has changed, in key order. `before` is a
    /// [fork](Store::fork) from right before this store applied the entry, and `command` is its op,
    /// or empty if it only advanced the clock. [`Events`](crate::journal::Events) cost less than a
    /// fork for each entry.
    ///
    /// A key that has expired counts as removed by the entry that advanced the clock to its
    /// expiry time, even if a later entry frees its memory.
    ///
    /// Returns `None` if more than about `bytes_max` bytes of keys and values had to be compared,
    /// and after a step of the clock.
    pub fn changes_since(&self, before: &Store, command: &[u8], bytes_max: usize) -> Option<Vec<KeyChange>> {
        if read_step(command).is_some() {
            return None;
        }
        let mut keys = Vec::new();
        let mut ranges = Vec::new();
        let parts = before.parts_of(command);
        for op in parts.iter().flat_map(Parts::ops).chain(Op::decode(command)) {
            op.for_each_effect(&mut |effect| match effect {
                Effect::Key(Space::ZERO, key, _) => keys.push(key),
                Effect::Range(Space::ZERO, from, to) => ranges.push(before.range(from, to)),
                Effect::AllSpaces => ranges.push(before.iter()),
                Effect::Swap(Space::ZERO, _) | Effect::Swap(_, Space::ZERO) => {
                    ranges.extend([before.iter(), self.iter()])
                }
                Effect::Key(..) | Effect::Range(..) | Effect::Swap(..) | Effect::Message => {}
            });
        }
        let mut left_bytes = bytes_max;
        let mut spend = |bytes: usize| {
            left_bytes = left_bytes.checked_sub(KEY_COST_BYTES + bytes)?;
            Some(())
        };
        // Whatever else the entry has written into a range is among the keys.
        for (key, _) in ranges.into_iter().flatten() {
            spend(key.len())?;
            keys.push(key);
        }
        for key in before.expiring_until(self.clock_ms()) {
            spend(key.len())?;
            keys.push(key);
        }
        keys.sort_unstable();
        keys.dedup();
        let mut changes = Vec::new();
        for key in keys {
            let old = before.get(key);
            let new = self.get(key);
            if old.map(|stored| stored.version) != new.map(|stored| stored.version) {
                spend(key.len() + [old, new].iter().flatten().map(|stored| stored.value.len()).sum::<usize>())?;
                let [old, new] = [old, new].map(|stored| stored.as_ref().map(StoredValueRef::to_stored));
                changes.push(KeyChange { key: Bytes::copy_from_slice(key), old, new });
            }
        }
        Some(changes)
    }
}
