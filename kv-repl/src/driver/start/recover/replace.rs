//! Replaces the files of a data directory by those of the new cluster, so that a crash at any
//! moment loses neither.
//!
//! ```text
//!   recovery.tmp/          the new files are written here, and an empty directory `old`
//!     | renamed
//!   recovery.unfinished/   from now on the node does not start
//!     old/                 <-- the old files, one by one; the new ones take their places
//!     | `old` is renamed
//!   before-recovery-1/     a whole data directory; `recovery.unfinished` is empty and is removed
//! ```
//!
//! Each move is derived from the names that exist. So after a crash the next attempt goes on where
//! the last one ended.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::survivor::Survivor;
use super::{RecoverError, Recovered};
use crate::driver::start::saved::InitialState;
use crate::driver::start::{addresses, draw_secret, restore};
use crate::driver::state::bootstrap::{BootstrapRecord, marked};
use crate::driver::state::node_state::NodeState;
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::EntryId;

/// The new files while they are written.
const NEW: &str = "recovery.tmp";
/// The whole new files, until each has its place.
const UNFINISHED: &str = "recovery.unfinished";
const OLD: &str = "old";
/// What is replaced. A node needs nothing else.
const PARTS: [&str; 3] = [addresses::FILE, "checkpoints", "log"];

/// Whether the directory is from a recovery that was interrupted while it moved files.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    dir.join(UNFINISHED).exists()
}

/// The locks of a data directory, until they are dropped.
pub(super) struct Locks {
    _files: Vec<File>,
}

/// Keeps other recoveries and nodes away from a directory.
pub(super) fn lock(dir: &Path) -> Result<Locks, RecoverError> {
    // Some network file systems lock only files that are open for writing, and no directories.
    let log = dir.join("log/LOCK");
    let lock = File::options().read(true).write(true).open(&log).or_else(|_| File::open(&log));
    let files = [(dir.to_owned(), File::open(dir)), (log, lock)];
    let mut locked = Vec::new();
    for (path, file) in files {
        match file.map(|file| (file.try_lock(), file)) {
            Ok((Err(TryLockError::WouldBlock), _)) => return Err(RecoverError::InUse { path }),
            Ok((Err(TryLockError::Error(source)), _)) if path != dir => {
                return Err(RecoverError::Unreadable { path, source: source.into() });
            }
            Ok((_, file)) => locked.push(file),
            // A log without this file was copied without it, and no node uses it.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path != dir => {}
            Err(source) => return Err(RecoverError::Unreadable { path, source: source.into() }),
        }
    }
    Ok(Locks { _files: locked })
}

/// Writes the new files. If this is interrupted, the old ones are still in their places.
pub(super) fn write_new<S: StateMachine>(dir: &Path, survivor: Survivor<S>) -> Result<(), RecoverError> {
    let new = dir.join(NEW);
    let write = || -> Result<(), BoxError> {
        // An interrupted attempt may have left the directory.
        if new.try_exists()? {
            fs::remove_dir_all(&new)?;
        }
        kv_wal::unstable::directory::create(&new)?;
        let Survivor { plan, state, term } = survivor;
        // The node may have known a later term than that of its last entry.
        let last = EntryId::new(term.max(state.applied.term), state.applied.index);
        let levels = state.configuration().levels();
        let clock_ms = state.stamp_ms();
        // The new cluster counts as bootstrapped like the old one.
        let secret = marked(draw_secret()?, state.bootstrap.as_ref().map(BootstrapRecord::mark));
        let state = InitialState { machine: state.machine, last, clock_ms };
        restore::write(&new, plan.id, secret, state, levels, None)?;
        addresses::store(&new, &[])?;
        fs::create_dir(new.join(OLD))?;
        kv_wal::unstable::directory::sync(&new)?;
        fs::rename(&new, dir.join(UNFINISHED))?;
        Ok(kv_wal::unstable::directory::sync(dir)?)
    };
    write().map_err(|source| {
        // They may have filled the disk. If they cannot be removed now, the next attempt does it.
        let _ = fs::remove_dir_all(&new);
        RecoverError::Directory { path: dir.to_owned(), source }
    })
}

/// Moves the old files away and the new ones to their places, as far as that has not been done.
pub(super) fn finish(dir: &Path) -> Result<Recovered, RecoverError> {
    let finish = || -> Result<Recovered, BoxError> {
        while move_next(dir)? {}
        // Before a node can start and change the log.
        let log = kv_wal::scan(&dir.join("log"))?;
        let node = log.state().and_then(|blob| NodeState::decode(blob)).ok_or("the new log has no node state")?;
        fs::remove_dir(dir.join(UNFINISHED))?;
        kv_wal::unstable::directory::sync(dir)?;
        let old_files = old_files(dir).take_while(|path| path.exists()).last().ok_or("the old files are missing")?;
        Ok(Recovered { id: node.me.id, last: log.recovery.last, old_files })
    };
    finish().map_err(|source| RecoverError::Directory { path: dir.to_owned(), source })
}

/// Makes the next move, durably. Returns false if there is none.
pub(super) fn move_next(dir: &Path) -> io::Result<bool> {
    let Some((from, to)) = next_move(dir)? else { return Ok(false) };
    fs::rename(&from, &to)?;
    [&to, &from].into_iter().filter_map(|path| path.parent()).try_for_each(kv_wal::unstable::directory::sync)?;
    Ok(true)
}

/// The next file or directory to rename, with its new name.
fn next_move(dir: &Path) -> io::Result<Option<(PathBuf, PathBuf)>> {
    let unfinished = dir.join(UNFINISHED);
    let old = unfinished.join(OLD);
    for part in PARTS {
        let new = unfinished.join(part);
        let place = dir.join(part);
        if new.try_exists()? {
            return Ok(Some(if place.try_exists()? { (place, old.join(part)) } else { (new, place) }));
        }
    }
    if !old.try_exists()? {
        return Ok(None);
    }
    let free = old_files(dir).find(|path| !path.exists()).expect("some number is free");
    Ok(Some((old, free)))
}

/// The names for old files, one for each recovery.
fn old_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (1..).map(move |number| dir.join(format!("before-recovery-{number}")))
}
