//! Watches: the changes of a key or of a prefix, as a stream.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use kv_store::{Space, Store};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::ReplicatedStore;
use super::history::{History, Part, Subscription, Update};
use super::subscribers::Selection;
use crate::driver::error::ChangesError;
use crate::driver::handle::inner::Inner;
use crate::driver::handle::replica::Replica;
use crate::driver::obstacle::Obstacle;
use crate::driver::reads::{ReadRequest, catch_up};
use crate::types::Index;

/// How often a watch that requires a leader looks for one.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The changes of a key or of all keys with a prefix, entry by entry: see
/// [`ReplicatedStore::watch_key`] and [`ReplicatedStore::watch_prefix`].
///
/// There is an update for each entry that has changed a selected key, also if the key has
/// expired. A write that was refused or changed nothing gives none. All nodes give the same
/// updates.
///
/// A change has the old and new value of a string. For a document or a collection, it has the
/// [`kind`](kv_store::StoredValue::kind), the version and the expiry time, and its `value` is
/// empty, because a copy for each write would cost as much as the key is large. Read the key again,
/// or follow its contents with [`ReplicatedStore::watch_elements`].
///
/// A node keeps the newest
/// [`ReplicaConfig::watch_bytes_max`](crate::ReplicaConfig::watch_bytes_max) bytes of changes, and
/// as many of values of 16 KiB or more. A watch whose next change is no longer there ends with
/// [`ChangesError::Gone`], and never delays the node. The same happens if the node was so far
/// behind the others that it got a whole state from them, or if its state was
/// [wrong](crate::health::Health::is_diverged). Then read the state, and continue after its index.
///
/// This keeps a copy of all flags up to date:
///
/// ```
#[doc = include_str!("../doc/store.md")]
/// use std::collections::BTreeMap;
///
/// store.put(b"flag:dark", b"on").await?;
/// let mut watch = store.watch_prefix(b"flag:");
/// // This node may lack the newest writes. Right after its first start, it may have no data at all.
/// store.barrier(Consistency::Linearizable).await?;
/// // The watch begins before this state, so no change is missing between them.
/// let (view, applied) = store.local(|store, applied| (store.view(), applied));
/// let mut flags: BTreeMap<_, _> = view.prefix(b"flag:").map(|(key, pair)| (key.to_vec(), pair.value_bytes())).collect();
/// watch = watch.after(applied);
///
/// let switch = Transaction::new().delete(b"flag:dark").put(b"flag:beta", b"on");
/// assert!(store.transact(&switch).await?.is_done());
/// match watch.next().await.expect("the node runs") {
///     Ok(update) => {
///         for change in update.changes {
///             match change.new {
///                 Some(pair) => flags.insert(change.key.to_vec(), pair.value),
///                 None => flags.remove(&change.key[..]),
///             };
///         }
///     }
///     // This copy was too slow: read the state as above, and continue after its index.
///     Err(gone) => return Err(gone.into()),
/// }
/// assert_eq!(flags, BTreeMap::from([(b"flag:beta".to_vec(), "on".into())]));
#[doc = include_str!("../doc/store_end.md")]
/// ```
pub struct Watch {
    subscription: Subscription,
    ready: VecDeque<Update>,
    node: Weak<Inner<Store>>,
    leader_check: Option<LeaderCheck>,
    /// Tell whether the cluster has reached an entry that this node has not.
    reads: mpsc::Sender<ReadRequest>,
    /// Such a read. It outlives a call of `next`, which may be dropped sooner every time. `Shared`
    /// keeps the watch `Sync`.
    catching_up: Option<Shared<BoxFuture<'static, Option<Index>>>>,
    /// Why the node has stopped, if it has.
    stopped: watch::Receiver<Option<String>>,
    is_over: bool,
}

struct LeaderCheck {
    patience: Duration,
    due_at: Instant,
    /// Since when the node cannot serve.
    missing_since: Option<Instant>,
}

impl Watch {
    /// Continues after the entry `last`, which may be from a watch of another node. So the updates
    /// of a watch that was interrupted go on without a gap, if this node still has them.
    ///
    /// A node keeps no changes before its first watch, unless you call
    /// [`keep_history`](ReplicatedStore::keep_history). It keeps a small change of a value of 16
    /// KiB or more only if one of its watches selects the key, or has done so recently.
    ///
    /// If this node has not reached that entry yet, the watch waits for it. If the cluster has not,
    /// the index is from another one, and the watch ends with [`ChangesError::Gone`].
    #[must_use]
    pub fn after(self, last: Index) -> Watch {
        self.subscription.seek(last.next());
        Watch { ready: VecDeque::new(), catching_up: None, is_over: false, ..self }
    }

    /// Ends the watch with [`ChangesError::Unavailable`] when this node has been unable to serve
    /// for this long: for example, because it is cut off or was removed. Without this, a watch on
    /// such a node is silent. It must then be read within a Tokio runtime.
    #[must_use]
    pub fn require_leader(self, patience: Duration) -> Watch {
        Watch { leader_check: Some(LeaderCheck { patience, due_at: Instant::now(), missing_since: None }), ..self }
    }

    /// The last entry that this watch covers, also if it changed no selected key: the place to
    /// [continue after](Watch::after).
    pub fn position(&self) -> Index {
        self.ready.front().map_or_else(|| self.subscription.next().0, |update| update.index).prev()
    }

    /// Waits for the next update. Returns `None` when the node has stopped, or after an error. If
    /// the future is dropped, no update is lost.
    ///
    /// # Errors
    ///
    /// [`ChangesError::Gone`] if the node no longer has all changes after [`Watch::position`], or
    /// if the cluster has not reached that entry.
    pub async fn next(&mut self) -> Option<Result<Update, ChangesError>> {
        while !self.is_over {
            if let Some(update) = self.ready.pop_front() {
                return Some(Ok(update));
            }
            if let Err(error) = self.read_or_wait().await {
                self.is_over = true;
                return Some(Err(error));
            }
        }
        None
    }

    async fn read_or_wait(&mut self) -> Result<(), ChangesError> {
        let has_stopped = self.stopped.borrow().is_some();
        let part = self.subscription.read()?;
        if !matches!(part, Part::Ahead(_)) {
            self.catching_up = None;
        }
        let ahead = match part {
            Part::Updates(updates) => {
                self.ready = updates.into();
                return Ok(());
            }
            Part::End => None,
            Part::Ahead(next) => Some(next),
        };
        let news = async {
            let Some(from) = ahead else {
                self.subscription.news.notified().await;
                return Ok(());
            };
            let read = self.catching_up.get_or_insert_with(|| {
                let reads = self.reads.clone();
                async move { catch_up(&reads).await }.boxed().shared()
            });
            let applied = read.await;
            self.catching_up = None;
            match applied {
                Some(applied) if applied.next() < from => Err(ChangesError::Gone { from, oldest: applied.next() }),
                Some(_) => Ok(()),
                None => std::future::pending().await,
            }
        };
        self.is_over = has_stopped;
        tokio::select! {
            biased;
            _ = self.stopped.wait_for(Option::is_some) => Ok(()),
            result = news => result,
            error = leader_lost(&mut self.leader_check, &self.node) => Err(error),
        }
    }

    /// The updates as a [`Stream`](futures::Stream).
    pub fn into_stream(self) -> BoxStream<'static, Result<Update, ChangesError>> {
        stream::unfold(self, |mut watch| async move { watch.next().await.map(|item| (item, watch)) }).boxed()
    }
}

/// Returns when the node has been unable to serve for too long. Cancel safe.
async fn leader_lost(check: &mut Option<LeaderCheck>, node: &Weak<Inner<Store>>) -> ChangesError {
    let Some(check) = check else { return std::future::pending().await };
    loop {
        sleep_until(check.due_at).await;
        let now = Instant::now();
        let obstacle = node.upgrade().and_then(|inner| Replica::background(inner).health().obstacle());
        check.due_at = now + LEADER_CHECK_INTERVAL;
        match obstacle.filter(|obstacle| *obstacle != Obstacle::CatchingUp) {
            None => check.missing_since = None,
            Some(obstacle) if now - *check.missing_since.get_or_insert(now) >= check.patience => {
                return ChangesError::Unavailable(obstacle);
            }
            Some(_) => {}
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").field("position", &self.position()).finish_non_exhaustive()
    }
}

impl ReplicatedStore {
    /// Watches one key, from the present state of this node on.
    ///
    /// ```
    #[doc = include_str!("../doc/store.md")]
    /// let mut watch = store.watch_key(b"greeting");
    /// let written = store.put_versioned(b"greeting", b"hello").await?;
    /// store.put(b"other", b"").await?;
    /// store.delete(b"greeting").await?;
    ///
    /// let update = watch.next().await.expect("the node runs")?;
    /// assert_eq!(update.changes[0].new.as_ref().expect("present").version, written);
    /// let update = watch.next().await.expect("the node runs")?;
    /// assert_eq!(update.changes[0].new, None);
    #[doc = include_str!("../doc/store_end.md")]
    /// ```
    pub fn watch_key(&self, key: &[u8]) -> Watch {
        self.watch_selected(Selection { space: Space::ZERO, key: Bytes::copy_from_slice(key), is_prefix: false })
    }

    /// Watches all keys that begin with `prefix`, from the present state of this node on. The empty
    /// prefix selects all keys. See [`Watch`] for an example.
    pub fn watch_prefix(&self, prefix: &[u8]) -> Watch {
        self.watch_prefix_in(Space::ZERO, prefix)
    }

    /// Like [`watch_prefix`](ReplicatedStore::watch_prefix), in any space.
    pub fn watch_prefix_in(&self, space: Space, prefix: &[u8]) -> Watch {
        self.watch_selected(Selection { space, key: Bytes::copy_from_slice(prefix), is_prefix: true })
    }

    /// Keeps the newest changes from now on, whether or not this node has a watch. Call it on every
    /// node, so that a watch can [continue](Watch::after) on any of them.
    pub fn keep_history(&self) {
        self.with_history(|history| history.make_permanent());
    }

    fn watch_selected(&self, selection: Selection) -> Watch {
        let inner = &self.replica.inner;
        let subscription = self.with_history(|history| history.subscribe(selection, true));
        let reads = inner.reads.clone();
        let stopped = inner.shared.stopped.subscribe();
        let node = Arc::downgrade(inner);
        let ready = VecDeque::new();
        Watch { subscription, ready, node, leader_check: None, reads, catching_up: None, stopped, is_over: false }
    }

    /// No entry is applied during `work`, and the history has all entries after it.
    pub(super) fn with_history<T>(&self, work: impl FnOnce(&Arc<History>) -> T) -> T {
        History::with(&self.replica.inner.shared, self.replica.inner.watch_bytes_max, work)
    }
}
