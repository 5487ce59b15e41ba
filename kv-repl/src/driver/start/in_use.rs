//! The directories that nodes of this process use. A node that is started in the directory of an
//! earlier one waits until that has ended, if it has been told to stop: the program need not know
//! when the last handle is dropped. It also waits for the work on the disk that a cancelled call
//! has left running.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::driver::traits::LogError;

/// Tells whether a node has been told to stop, or is ending by itself.
pub(super) trait MayEnd: Send + Sync {
    fn is_ending(&self) -> bool;
}

/// How long to wait for the program to drop its last handle.
const STATE_DROPPED_WITHIN: Duration = Duration::from_secs(5);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

struct Used {
    dir: PathBuf,
    node: Weak<dyn MayEnd>,
    /// Closed when the node has ended.
    ended: watch::Receiver<()>,
}

static USED: Mutex<Vec<Used>> = Mutex::new(Vec::new());

/// A node or a call uses this directory until the last clone of this is dropped.
#[derive(Clone, Debug)]
pub(crate) struct InUse {
    ended: watch::Sender<()>,
}

/// Held by the future of a call. When it is dropped, the call's use of the directory is ending.
pub(crate) struct Wanted;

impl MayEnd for Wanted {
    fn is_ending(&self) -> bool {
        false
    }
}

impl Used {
    fn has_ended(&self) -> bool {
        self.ended.has_changed().is_err()
    }

    fn is_ending(&self) -> bool {
        self.node.upgrade().is_none_or(|node| node.is_ending())
    }
}

impl InUse {
    pub(super) fn begin(dir: &Path, node: Weak<dyn MayEnd>) -> InUse {
        let dir = canonical(dir);
        let (sender, ended) = watch::channel(());
        let mut used = USED.lock();
        used.retain(|used| !used.has_ended() || used.node.strong_count() > 0);
        used.push(Used { dir, node, ended });
        InUse { ended: sender }
    }

    /// Begins the use of a directory by a call that can be cancelled.
    pub(crate) fn by_call(dir: &Path) -> (Arc<Wanted>, InUse) {
        let wanted = Arc::new(Wanted);
        let in_use = InUse::begin(dir, Arc::downgrade(&wanted) as Weak<dyn MayEnd>);
        (wanted, in_use)
    }

    /// Runs work that blocks. If the future is dropped, the directory stays in use until the work
    /// is done, and its result is dropped.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let in_use = self.clone();
        let (result, _in_use) = spawn_blocking(move || (work(), in_use)).await?;
        Ok(result)
    }

    /// Whether another node or call of this process uses `dir` or a directory in it, and goes on.
    pub(crate) fn has_rival_in(&self, dir: &Path) -> bool {
        let dir = canonical(dir);
        let own = self.ended.subscribe();
        let is_rival = |used: &Used| !used.ended.same_channel(&own) && !used.has_ended() && !used.is_ending();
        USED.lock().iter().any(|used| used.dir.starts_with(&dir) && is_rival(used))
    }
}

/// The error for a directory whose log this process itself has locked.
pub(crate) fn locked_here(dir: &Path) -> LogError {
    LogError::new(format!(
        "{} is locked: a node of this process still uses it; call `shutdown` on that node, or drop all of its handles",
        dir.display()
    ))
}

/// Waits for earlier nodes in this directory that are about to end. Does not wait for one that
/// runs: then the lock of the log refuses the directory.
///
/// `with_state`: waits for a while until their states are dropped too. A state machine with a disk
/// of its own keeps its files open until then.
pub(super) async fn wait_for_earlier(dir: &Path, with_state: bool) {
    let dir = canonical(dir);
    let is_earlier = |used: &&Used| used.dir == dir && used.is_ending();
    let deadline = Instant::now() + STATE_DROPPED_WITHIN;

    // One at a time: a cancelled call may still start a node, which then ends too.
    let next = || USED.lock().iter().filter(is_earlier).find(|used| !used.has_ended()).map(|used| used.ended.clone());
    while let Some(mut ended) = next() {
        // Nothing is ever sent: this returns when the senders are dropped.
        while ended.changed().await.is_ok() {}
    }

    let nodes: Vec<_> = USED.lock().iter().filter(is_earlier).map(|used| used.node.clone()).collect();
    for node in nodes {
        while with_state && node.strong_count() > 0 {
            if Instant::now() >= deadline {
                warn!(
                    "the application still holds a handle to the previous node in this directory, which keeps its data \
                     open"
                );
                break;
            }
            sleep(LOOK_AGAIN).await;
        }
    }
}

/// One path for each spelling of a directory, also before it is created.
fn canonical(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let through = |above: &Path| Some(fs::canonicalize(above).ok()?.join(dir.strip_prefix(above).ok()?));
    dir.ancestors().find_map(through).unwrap_or_else(|| dir.clone())
}
