//! Tells whether a key has changed, also if it was created and removed again.

use std::fmt;

use bytes::Bytes;
use kv_store::Space;

use super::ReplicatedStore;
use super::history::Subscription;
use super::subscribers::Selection;
use crate::types::Index;

/// Notices any change of one key on this node. Unlike a version, it also shows that an absent key
/// was present meanwhile. It keeps no values, and so works for any length of time.
pub struct KeyTracker(Subscription);

impl KeyTracker {
    /// The last entry that this node has applied, if none has changed the key since
    /// [`ReplicatedStore::track_key`]. `None` if one has, or if the node has received a whole
    /// state.
    pub fn unchanged_until(&self) -> Option<Index> {
        let (next, has_changed) = self.0.next();
        (!has_changed).then(|| next.prev())
    }
}

impl fmt::Debug for KeyTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyTracker").field("unchanged_until", &self.unchanged_until()).finish()
    }
}

impl ReplicatedStore {
    /// Tracks a key, from the present state of this node on.
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// let lock = store.track_key(kv_repl::Space::ZERO, b"lock");
    /// store.put(b"other", b"").await?;
    /// let until = lock.unchanged_until().expect("another key has changed");
    ///
    /// store.put(b"lock", b"").await?;
    /// store.delete(b"lock").await?;
    /// assert_eq!(lock.unchanged_until(), None);
    /// assert!(store.may_have_changed(&[(kv_repl::Space::ZERO, b"lock")], until));
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    pub fn track_key(&self, space: Space, key: &[u8]) -> KeyTracker {
        let selection = Selection { space, key: Bytes::copy_from_slice(key), is_prefix: false };
        KeyTracker(self.with_history(|history| history.subscribe(selection, false)))
    }

    /// Whether an entry after `last` that this node has applied has changed any of these keys. It
    /// is also true if the node no longer has all these changes: see
    /// [`keep_history`](ReplicatedStore::keep_history).
    pub fn may_have_changed(&self, keys: &[(Space, &[u8])], last: Index) -> bool {
        self.with_history(|history| history.may_have_changed(keys, last.next()))
    }
}
