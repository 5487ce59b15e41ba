//! The directories that nodes of this process use. A node that is started in the directory of an
//! earlier one waits until that has ended, if it has been told to stop: the program need not know
//! when the last handle is dropped.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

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

/// A node uses this directory until this is dropped.
#[derive(Debug)]
pub(super) struct InUse {
    _ended: watch::Sender<()>,
}

impl InUse {
    pub(super) fn begin(dir: &Path, node: Weak<dyn MayEnd>) -> InUse {
        let (sender, ended) = watch::channel(());
        let mut used = USED.lock();
        used.retain(|used| used.ended.has_changed().is_ok() || used.node.strong_count() > 0);
        used.push(Used { dir: canonical(dir), node, ended });
        InUse { _ended: sender }
    }
}

/// Waits for earlier nodes in this directory that are about to end. Does not wait for one that
/// runs: then the lock of the log refuses the directory.
///
/// `with_state`: waits for a while until their states are dropped too. A state machine with a disk
/// of its own keeps its files open until then.
pub(super) async fn wait_for_earlier(dir: &Path, with_state: bool) {
    let dir = canonical(dir);
    let is_ending = |used: &&Used| used.dir == dir && used.node.upgrade().is_none_or(|node| node.is_ending());
    let both = |used: &Used| (used.ended.clone(), used.node.clone());
    let earlier: Vec<_> = USED.lock().iter().filter(is_ending).map(both).collect();
    let deadline = Instant::now() + STATE_DROPPED_WITHIN;
    for (mut ended, node) in earlier {
        // Nothing is ever sent: this returns when the sender is dropped.
        while ended.changed().await.is_ok() {}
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

/// The same path for each spelling of a directory, if it exists.
fn canonical(dir: &Path) -> PathBuf {
    fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned())
}
