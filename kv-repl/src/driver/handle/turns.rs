//! Lets the calls that wait for elements of one key take turns.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

type Turn = tokio::sync::Mutex<()>;

#[derive(Default)]
pub(crate) struct Turns(Mutex<HashMap<Bytes, Weak<Turn>>>);

impl Turns {
    /// The lock of a key. It is fair.
    pub(crate) fn of(&self, key: &Bytes) -> Arc<Turn> {
        let mut all = self.0.lock();
        all.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Only before the map would grow, so this is amortized O(1).
            if all.len() == all.capacity() {
                all.retain(|_, turn| turn.strong_count() > 0);
            }
            let turn = Arc::default();
            all.insert(key.clone(), Arc::downgrade(&turn));
            turn
        })
    }
}
