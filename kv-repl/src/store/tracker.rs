//! Tells whether a key was written, also if it was removed again.

use std::collections::HashSet;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use kv_store::Space;
use tokio::sync::watch;
use tokio::time::sleep;

use super::ReplicatedStore;
use super::history::Subscription;
use super::subscribers::Selection;
use crate::types::Index;

/// Keeps a loop around [`KeyTracker::written`] from spinning after the node has stopped.
const STOPPED_PAUSE: Duration = Duration::from_millis(100);

/// Notices every write of one key on this node, but no removal. Unlike a version, it also shows
/// that an absent key was present meanwhile. It keeps no values, and so works for any length of
/// time.
pub struct KeyTracker {
    subscription: Subscription,
    stopped: watch::Receiver<Option<String>>,
}

impl KeyTracker {
    /// From now on, removing the key counts as writing it.
    #[must_use]
    pub fn with_removals(self) -> KeyTracker {
        self.subscription.include_removals();
        self
    }

    /// The last entry that this node has applied, if none has written the key since
    /// [`ReplicatedStore::track_key`]. `None` if one has, or if the node has received a whole
    /// state.
    pub fn unwritten_until(&self) -> Option<Index> {
        let (next, was_written) = self.subscription.next();
        (!was_written).then(|| next.prev())
    }

    /// Waits until [`unwritten_until`](KeyTracker::unwritten_until) would return `None`, and then
    /// tracks the key anew. Cancel safe.
    ///
    /// It also returns shortly after the node has stopped. The next read of the key then fails.
    pub async fn written(&mut self) {
        while self.unwritten_until().is_some() {
            tokio::select! {
                biased;
                () = self.subscription.news.notified() => continue,
                _ = self.stopped.wait_for(Option::is_some) => {}
            }
            return sleep(STOPPED_PAUSE).await;
        }
        self.subscription.skip();
    }
}

impl fmt::Debug for KeyTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyTracker").field("unwritten_until", &self.unwritten_until()).finish()
    }
}

impl ReplicatedStore {
    /// Tracks a key, from the present state of this node on.
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// let lock = store.track_key(kv_repl::Space::ZERO, b"lock");
    /// store.put(b"other", b"").await?;
    /// let until = lock.unwritten_until().expect("another key was written");
    ///
    /// store.put(b"lock", b"").await?;
    /// store.delete(b"lock").await?;
    /// assert_eq!(lock.unwritten_until(), None);
    /// assert!(store.may_have_written(&[(kv_repl::Space::ZERO, &b"lock"[..])].into(), until));
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    pub fn track_key(&self, space: Space, key: &[u8]) -> KeyTracker {
        let selection = Selection { space, key: Bytes::copy_from_slice(key), is_prefix: false };
        let subscription = self.with_history(|history| history.subscribe(selection, false));
        KeyTracker { subscription, stopped: self.inner.shared.stopped.subscribe() }
    }

    /// Whether an entry after `last` that this node has applied has written any of these keys. It
    /// is also true if the node no longer has all these changes: see
    /// [`keep_history`](ReplicatedStore::keep_history).
    pub fn may_have_written(&self, keys: &HashSet<(Space, &[u8])>, last: Index) -> bool {
        self.with_history(|history| history.may_have_written(keys, last.next()))
    }

    /// Calls `visit` with the events of the entries after `last` that this node has applied. It
    /// must be quick, because the applier waits. Returns `false`, without a call, if the node no
    /// longer has all of them.
    pub(crate) fn for_each_event_after(
        &self,
        last: Index,
        visit: impl FnMut(Index, kv_store::journal::Event<'_>),
    ) -> bool {
        self.with_history(|history| history.for_each_event_from(last.next(), visit))
    }
}
