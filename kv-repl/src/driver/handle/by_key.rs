//! What the calls of one node share while they work on the same key. The layers above the driver
//! choose the types.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

type Value = dyn Any + Send + Sync;

/// With this, the callers take turns.
pub(crate) type FairLock = tokio::sync::Mutex<()>;

#[derive(Default)]
pub(crate) struct ByKey(Mutex<HashMap<(TypeId, Bytes), Weak<Value>>>);

impl ByKey {
    /// The value of this type for a key. It lasts for as long as any caller holds it.
    pub(crate) fn get<T: Default + Send + Sync + 'static>(&self, key: &Bytes) -> Arc<T> {
        let name = (TypeId::of::<T>(), key.clone());
        let mut all = self.0.lock();
        let value = all.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Only before the map would grow, so this is amortized O(1).
            if all.len() == all.capacity() {
                all.retain(|_, value| value.strong_count() > 0);
            }
            let value: Arc<Value> = Arc::new(T::default());
            all.insert(name, Arc::downgrade(&value));
            value
        });
        value.downcast().expect("its name has its type")
    }
}
