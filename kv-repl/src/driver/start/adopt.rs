//! Takes the files of a restore into a group, whose log is part of a shared one.
//!
//! A restore and a recovery write the directory of a single node: `checkpoints/` and `log/`. A
//! group has its checkpoints in its directory itself.
//!
//! ```text
//!   move the files of checkpoints/ | copy the node state and the base | remove checkpoints/,
//!   up into the directory          | to the group's log               | then log/
//! ```
//!
//! Each step is durable before the next one begins. After a crash, the next start goes on.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use kv_wal::fs::RealFs;
use tracing::{info, warn};

use super::{recover, restore, restored};
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::config::StartError;
use crate::driver::machines::remove;
use crate::driver::traits::{Log, LogError, LogReader};
use crate::types::EntryId;

const CHECKPOINTS: &str = "checkpoints";
const LOG: &str = "log";
/// The name of the single node's log while it is removed.
const ADOPTED: &str = "log.adopted";

/// Makes the group in `home` begin with the files of a restore, if there are any. `log` opens the
/// group's log, emptied if its argument is true.
pub(super) fn adopt<L: Log>(home: &Path, log: impl Fn(bool) -> Result<L, LogError>) -> Result<(), StartError> {
    let failed = |source| StartError::Checkpoints { path: home.to_owned(), source };
    let refused = |reason| StartError::Restored { path: home.to_owned(), reason };
    if restore::is_unfinished(home) || recover::is_unfinished(home) {
        return Err(StartError::Unfinished { path: home.to_owned() });
    }
    if !home.join(LOG).exists() {
        return Ok(());
    }
    let part = log(false)?;
    let single = kv_wal::scan(&home.join(LOG)).map_err(LogError::new);
    let is_copied =
        single.as_ref().is_ok_and(|single| single.state().is_some() && single.state() == part.state().as_ref());
    if !is_copied {
        // An interrupted call may have moved the restored checkpoint.
        let checkpoints = CheckpointDir::for_reading(home, Arc::new(RealFs)).list().map_err(failed)?;
        let is_restored = |last: &EntryId| single.as_ref().is_ok_and(|single| single.recovery.base == *last);
        if !is_empty(&part) || !checkpoints.iter().all(is_restored) {
            if home.join(CHECKPOINTS).join(restored::FILE).exists() {
                return Err(refused(
                    "this node already has other data for the group. To use the restored state, remove the group from \
                     this node and restore it again. To keep the existing data, remove `log` and `checkpoints` from \
                     that directory",
                ));
            }
            // Earlier releases began an empty group beside these files. Its data must stay usable.
            warn!(
                path = %home.display(),
                "the group already has data; ignoring `log` and `checkpoints` in this directory"
            );
            return Ok(());
        }
        let single = single?;
        let has_no_entries = single.recovery.base == single.recovery.last && !single.recovery.is_damaged();
        let Some(node) = single.state().filter(|_| has_no_entries) else {
            return Err(refused("its log is not empty or is corrupt. Back up that node, and restore the backup"));
        };
        drop(part);
        let mut part = log(true)?;
        move_up(home).map_err(failed)?;
        part.reset(single.recovery.base)?;
        part.append(&[], Some(node))?;
        part.sync()?;
    }
    info!("the group starts from a restored state");
    clear(home).map_err(failed)
}

/// Refuses the files of a restore in the directory of a node with a log of the embedder's own. The
/// node would begin empty beside them.
pub(super) fn refuse_with_own_log<L: Log>(dir: &Path, log: &L) -> Result<(), StartError> {
    let has_files = || fs::read_dir(dir.join(CHECKPOINTS)).is_ok_and(|mut files| files.next().is_some());
    let is_restored = dir.join(CHECKPOINTS).join(restored::FILE).exists() || restore::is_unfinished(dir);
    if is_restored || is_empty(log) && dir.join(LOG).exists() && has_files() {
        let reason = "they have a log of their own. Start this node with `Replica::open`";
        return Err(StartError::Restored { path: dir.to_owned(), reason });
    }
    Ok(())
}

/// Whether a log has never been that of a cluster's member.
fn is_empty<L: Log>(log: &L) -> bool {
    let base = log.reader().base();
    let last = log.reader().last();
    log.damage().is_none() && (last == EntryId::ZERO || last == base && log.state().is_none())
}

fn move_up(home: &Path) -> io::Result<()> {
    for entry in fs::read_dir(home.join(CHECKPOINTS))? {
        let entry = entry?;
        fs::rename(entry.path(), home.join(entry.file_name()))?;
    }
    kv_wal::unstable::directory::sync(home)
}

fn clear(home: &Path) -> io::Result<()> {
    remove(&home.join(CHECKPOINTS))?;
    remove(&home.join(ADOPTED))?;
    fs::rename(home.join(LOG), home.join(ADOPTED))?;
    remove(&home.join(ADOPTED))
}
