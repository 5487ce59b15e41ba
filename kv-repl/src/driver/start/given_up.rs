//! Removes logs that were set aside, when this node certainly needs them no more.
//!
//! Such a log may have entries that were confirmed. All of them are in this node's state when:
//!
//! 1. It is a member again. The leader that accepted it had them all (Leader Completeness, figure 3
//!    of the Raft paper), so they come before the entry that made it a member.
//! 2. At a mark after that entry, its state was the majority's.
//! 3. A checkpoint that contains the mark is durable.

use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::types::Member;

/// The file in such a log that names its cluster.
const CLUSTER: &str = "cluster";
/// The file in such a log which says that the state differed from the majority's.
const DIFFERS: &str = "state-differs";
/// The pause between two looks at the state.
const PAUSE: Duration = Duration::from_secs(1);

/// Notes in a log which cluster it belongs to. Without this note, it is never removed.
pub(super) fn note_cluster(log: &Path, cluster: &[u8; 32]) {
    if let Err(error) = fs::write(log.join(CLUSTER), cluster) {
        warn!(%error, "cannot record the cluster id in the log that was set aside; remove that log manually");
    }
}

/// Notes in a log that the state differed from the majority's, before the log is set aside: a crash
/// may follow before the next log says so.
pub(super) fn note_difference(log: &Path) -> io::Result<()> {
    fs::File::create(log.join(DIFFERS))?.sync_all()?;
    kv_wal::unstable::directory::sync(log)
}

/// Whether a log that was set aside has this note.
pub(super) fn has_difference(log: &Path) -> bool {
    log.join(DIFFERS).exists()
}

/// Those of these logs that belong to this cluster. Logs before one that stays are left out, so
/// that their numbers have no gap.
pub(super) fn of_cluster(logs: Vec<PathBuf>, cluster: &[u8; 32]) -> Vec<PathBuf> {
    let is_own = |log: &PathBuf| fs::read(log.join(CLUSTER)).is_ok_and(|noted| noted == cluster);
    logs.into_iter().rev().take_while(is_own).collect()
}

/// Waits until this node needs these logs no more, and removes them.
pub(super) async fn remove<S: StateMachine>(logs: Vec<PathBuf>, me: Member, shared: Arc<Shared<S>>) {
    if logs.is_empty() {
        return;
    }
    let mut joined = None;
    let mut proven = None;
    loop {
        sleep(PAUSE).await;
        if joined.is_none() {
            let core = shared.core.borrow();
            joined = core.configuration.is_member(me).then_some(core.last);
            continue;
        }
        proven = proven.or_else(|| Some(shared.agreed()).filter(|mark| Some(*mark) > joined));
        let is_durable = proven.is_some_and(|mark| shared.checkpoint.lock().index >= mark);
        if is_durable && !shared.is_diverged.load(Ordering::Acquire) {
            break;
        }
    }
    let remove = move || {
        for log in logs {
            match fs::remove_dir_all(&log) {
                Ok(()) => info!(log = %log.display(), "removed a log that was set aside: the current state covers it"),
                Err(error) => warn!(log = %log.display(), %error, "cannot remove a log that was set aside"),
            }
        }
    };
    // The process may be about to end. The next one tries again.
    let _ = spawn_blocking(remove).await;
}
