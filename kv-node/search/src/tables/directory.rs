//! Gives each document an id, and knows what can change about it without a write.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_store::unstable::{Slots, slot_of};

use super::postings::{Edit, Id, Ordered, allocated_bytes, entry_bytes};

/// The counts of an `Arc`.
const SHARED_HEADER_BYTES: usize = 16;
/// The most that an id takes in the bitmaps of the tables.
const BITMAPS_BYTES: usize = 4;

pub(crate) type Key = Arc<[u8]>;

#[derive(Default)]
pub(super) struct Directory {
    ids: BTreeMap<Key, Id>,
    /// By id.
    keys: Vec<Option<Key>>,
    keys_bytes: usize,
    free: Vec<Id>,
    slots: Ordered<u16>,
    /// When each document, or its first field, expires.
    expiries: Ordered<u64>,
}

impl Directory {
    pub(super) fn add(&mut self, key: &[u8], expiry_ms: Option<u64>) -> Id {
        let id = self.free.pop().unwrap_or_else(|| {
            self.keys.push(None);
            (self.keys.len() - 1) as Id
        });
        self.edit(Edit::Add, key, expiry_ms, id);
        self.keys_bytes += allocated_bytes(SHARED_HEADER_BYTES + key.len());
        let key = Key::from(key);
        self.keys[id as usize] = Some(Arc::clone(&key));
        self.ids.insert(key, id);
        id
    }

    /// The document must have been added with this expiry time.
    pub(super) fn remove(&mut self, key: &[u8], expiry_ms: Option<u64>) -> Id {
        let id = self.ids.remove(key).expect("the document was added");
        self.edit(Edit::Remove, key, expiry_ms, id);
        self.keys_bytes -= allocated_bytes(SHARED_HEADER_BYTES + key.len());
        self.keys[id as usize] = None;
        self.free.push(id);
        id
    }

    /// Changes the expiry time of a document, which keeps its id.
    pub(super) fn set_expiry(&mut self, key: &[u8], before_ms: Option<u64>, after_ms: Option<u64>) {
        let id = self.id(key).expect("the document was added");
        for (edit, expiry_ms) in [(Edit::Remove, before_ms), (Edit::Add, after_ms)] {
            if let Some(expiry_ms) = expiry_ms {
                self.expiries.edit(edit, expiry_ms, id);
            }
        }
    }

    fn edit(&mut self, edit: Edit, key: &[u8], expiry_ms: Option<u64>, id: Id) {
        self.slots.edit(edit, slot_of(key), id);
        if let Some(expiry_ms) = expiry_ms {
            self.expiries.edit(edit, expiry_ms, id);
        }
    }

    pub(super) fn id(&self, key: &[u8]) -> Option<Id> {
        self.ids.get(key).copied()
    }

    pub(super) fn key(&self, id: Id) -> &Key {
        self.keys[id as usize].as_ref().expect("the id is in use")
    }

    pub(super) fn count(&self) -> usize {
        self.ids.len()
    }

    /// All ids are below this number, also those that are free again.
    pub(super) fn ids_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn in_key_order(&self) -> impl Iterator<Item = Id> {
        self.ids.values().copied()
    }

    /// The documents of which something has expired at this time.
    pub(super) fn due_at(&self, clock_ms: u64) -> impl Iterator<Item = Id> {
        self.expiries.range(0..=clock_ms).map(|(_, id)| id)
    }

    pub(super) fn in_slots(&self, slots: &Slots) -> impl Iterator<Item = Id> {
        slots.ranges().into_iter().flat_map(|slots| self.slots.range(slots)).map(|(_, id)| id)
    }

    pub(super) fn size_bytes(&self) -> usize {
        let by_id_bytes = self.keys.capacity() * (size_of::<Option<Key>>() + BITMAPS_BYTES);
        let lists_bytes = by_id_bytes + self.free.capacity() * size_of::<Id>();
        let trees_bytes = self.ids.len() * entry_bytes::<(Key, Id)>() + self.slots.size_bytes();
        lists_bytes + trees_bytes + self.keys_bytes + self.expiries.size_bytes()
    }
}
