//! The groups on a node's disk: listing and removing them.
//!
//! A group has a directory, and records in the shared log. Each step of a removal is durable before
//! the next one begins:
//!
//! ```text
//!   create              | rename NUMBER to | empty it | write the record of the  | remove
//!   NUMBER.destroyed-ID | NUMBER.removed   |          | removal; compact the log | NUMBER.removed
//! ```
//!
//! After a crash or an error, either of the two names makes the next use of the group finish the
//! removal. Only `Groups::destroy` has the first step. Its empty file, the tombstone, stays. It
//! names a cluster that this node does not join again.
//!
//! Files go first, because the steps in the log need room. On a full disk, they also get that of a
//! reserve, which nothing else uses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kv_wal::fs::{Fs, RealFs};
use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::log::{GroupLog, SharedLog};
use crate::driver::checkpoint::reserve::Reserve;
use crate::driver::config::StartError;
use crate::driver::machines;
use crate::driver::start::group::{has_data, stored_cluster};
use crate::driver::traits::LogError;

/// The directory with the log, and that with a directory for each group.
const LOG: &str = "log";
pub(super) const GROUPS: &str = "groups";
/// What follows the number in the name of a directory that is being removed.
const REMOVED: &str = "removed";
/// What follows the number in the name of a tombstone, before the id of the cluster.
const DESTROYED: &str = "destroyed-";
/// What a file system may need for a segment beside its bytes.
const AROUND_SEGMENT_BYTES: u64 = 1 << 20;
/// How long a removal waits for the room to make the reserve again. Otherwise the next start or
/// removal of a group makes it.
const FREED_WITHIN: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// The files of all groups of a node.
pub(super) struct Home {
    pub(super) log: SharedLog,
    /// The directory [`GROUPS`].
    pub(super) dir: PathBuf,
    /// Room for one segment of the log.
    reserve: Arc<Reserve>,
    reserve_bytes: u64,
    /// The ids of the destroyed clusters in hexadecimal, by group.
    destroyed: Mutex<BTreeMap<u64, BTreeSet<String>>>,
}

/// What the names in the directory say.
#[derive(Default)]
struct Names {
    present: BTreeSet<u64>,
    removed: BTreeSet<u64>,
    destroyed: BTreeMap<u64, BTreeSet<String>>,
}

impl Home {
    /// Opens the log, and finishes removals that were interrupted.
    pub(super) fn open(home: &Path, segment_bytes: u64) -> Result<Home, StartError> {
        let dir = home.join(GROUPS);
        let names = kv_wal::unstable::directory::create(&dir).and_then(|()| Names::read(&dir));
        let Names { present, mut removed, destroyed } = names.map_err(|error| StartError::Other(error.into()))?;
        let options = kv_wal::Options::default().with_segment_bytes(segment_bytes);
        let log = SharedLog::open(Arc::new(RealFs), &home.join(LOG), options, &present)?;
        // The log alone has a group if the record of its removal is lost.
        removed.extend(present.into_iter().chain(log.groups()).filter(|group| destroyed.contains_key(group)));
        let reserve = Reserve::new(&dir);
        let reserve_bytes = segment_bytes + AROUND_SEGMENT_BYTES;
        let home = Home { log, dir, reserve, reserve_bytes, destroyed: Mutex::new(destroyed) };
        for group in removed {
            if let Err(error) = home.claim(group) {
                warn!(group, %error, "cannot finish the removal of a group; call `Groups::remove` again");
            }
        }
        home.keep_reserve();
        Ok(home)
    }

    pub(super) fn directory(&self, group: u64) -> PathBuf {
        self.dir.join(group.to_string())
    }

    /// The groups with a directory or records, in ascending order.
    pub(super) fn list(&self) -> io::Result<Vec<u64>> {
        let Names { mut present, removed, .. } = Names::read(&self.dir)?;
        present.extend(self.log.groups().into_iter().filter(|group| !removed.contains(group)));
        Ok(present.into_iter().collect())
    }

    /// The clusters that this group was, and that were destroyed on this node.
    pub(super) fn destroyed(&self, group: u64) -> BTreeSet<String> {
        self.destroyed.lock().get(&group).cloned().unwrap_or_default()
    }

    /// The log of a group, after an interrupted removal is finished. Nothing else can use the group
    /// until that is dropped.
    pub(super) fn claim(&self, group: u64) -> Result<GroupLog, LogError> {
        let mut part = self.log.group(group)?;
        let destroyed = self.destroyed(group);
        self.resume_removal(group, &mut part)?;
        if !destroyed.is_empty() && self.is_destroyed_copy(group, &part, &destroyed)? {
            info!(group, "removing this node's copy of a destroyed group");
            self.remove_claimed(group, &mut part)?;
        }
        self.keep_reserve();
        Ok(part)
    }

    /// Finishes a removal that was interrupted, if there is one.
    fn resume_removal(&self, group: u64, part: &mut GroupLog) -> Result<(), LogError> {
        if self.removed_name(group).try_exists().map_err(log_error)? {
            self.finish_removal(group, part)?;
        }
        Ok(())
    }

    fn is_destroyed_copy(&self, group: u64, part: &GroupLog, destroyed: &BTreeSet<String>) -> Result<bool, LogError> {
        let dir = self.directory(group);
        Ok(match stored_cluster(&dir, part) {
            Some(cluster) => destroyed.contains(&cluster),
            // The record of the removal is lost, and the identity has gone with the checkpoints.
            None => !dir.try_exists().map_err(log_error)? && self.log.groups().contains(&group),
        })
    }

    /// Removes the data of a group that does not run.
    pub(super) fn remove(&self, group: u64) -> Result<(), LogError> {
        let mut part = self.log.unverified_group(group)?;
        self.resume_removal(group, &mut part)?;
        self.keep_reserve();
        self.remove_claimed(group, &mut part)
    }

    /// Writes the tombstone of a cluster, whose id is in hexadecimal. The group may run.
    pub(super) fn ban(&self, group: u64, cluster: &str) -> Result<(), LogError> {
        let tombstone = self.dir.join(format!("{group}.{DESTROYED}{cluster}"));
        let write = || {
            let file = File::create(&tombstone)?;
            // The next start may find the file even if a sync fails.
            self.destroyed.lock().entry(group).or_default().insert(cluster.to_owned());
            file.sync_all().and_then(|()| kv_wal::unstable::directory::sync(&self.dir))
        };
        self.with_room(write).map_err(log_error)
    }

    /// Removes a group that does not run, if its cluster has a tombstone, or if it is empty.
    pub(super) fn remove_banned(&self, group: u64) -> Result<(), LogError> {
        let mut part = self.claim(group)?;
        let dir = self.directory(group);
        if stored_cluster(&dir, &part).is_some() {
            return Ok(());
        }
        if has_data(&dir, &part).map_err(log_error)? {
            return Err(LogError::new(format!(
                "the cluster is banned, but group {group} has data here whose cluster cannot be read; to delete them, \
                 use `Groups::remove`"
            )));
        }
        self.remove_claimed(group, &mut part)
    }

    /// If a step finds the disk full, it is tried once more with the room of the reserve.
    fn with_room(&self, step: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match step() {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.release_reserve();
                step()
            }
            done => done,
        }
    }

    fn release_reserve(&self) {
        if let Err(error) = self.reserve.release() {
            debug!(%error, "could not release the disk space for removals");
        }
    }

    fn remove_claimed(&self, group: u64, part: &mut GroupLog) -> Result<(), LogError> {
        match self.with_room(|| fs::rename(self.directory(group), self.removed_name(group))) {
            // The record alone removes the group in one step.
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.remove_records(part),
            Err(error) => Err(log_error(error)),
            Ok(()) => self.finish_removal(group, part),
        }
    }

    /// A directory with the plain number belongs to a later restore, and stays.
    fn finish_removal(&self, group: u64, part: &mut GroupLog) -> Result<(), LogError> {
        let removed = self.removed_name(group);
        kv_wal::unstable::directory::sync(&self.dir).and_then(|()| empty(&removed)).map_err(log_error)?;
        self.remove_records(part)?;
        // Durably: if the name came back, the next group with this number would lose its records.
        machines::remove(&removed).map_err(log_error)
    }

    fn remove_records(&self, part: &mut GroupLog) -> Result<(), LogError> {
        let mut is_released = false;
        let removed = part.remove_and_compact(|| {
            is_released = true;
            self.release_reserve();
        });
        self.keep_reserve();
        // Another thread deletes the segments, a moment later.
        let started = Instant::now();
        while is_released && removed.is_ok() && !self.reserve.exists() && started.elapsed() < FREED_WITHIN {
            thread::sleep(LOOK_AGAIN);
            self.keep_reserve();
        }
        removed
    }

    /// Makes the reserve, unless that would take the last room from the log.
    fn keep_reserve(&self) {
        if !self.reserve.exists()
            && RealFs.free_bytes(&self.dir).is_some_and(|free_bytes| free_bytes >= 2 * self.reserve_bytes)
            && let Err(error) = self.reserve.make(self.reserve_bytes)
        {
            debug!(%error, "could not reserve disk space for removals");
        }
    }

    fn removed_name(&self, group: u64) -> PathBuf {
        self.dir.join(format!("{group}.{REMOVED}"))
    }
}

impl Names {
    fn read(dir: &Path) -> io::Result<Names> {
        let mut names = Names::default();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            let (number, ending) = name.split_once('.').unwrap_or((&name, ""));
            let Ok(group) = number.parse::<u64>() else { continue };
            if ending.is_empty() {
                names.present.insert(group);
            } else if ending == REMOVED {
                names.removed.insert(group);
            } else if let Some(cluster) = ending.strip_prefix(DESTROYED) {
                names.destroyed.entry(group).or_default().insert(cluster.to_owned());
            }
        }
        Ok(names)
    }
}

/// Removes all that is in a directory.
fn empty(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    // Some file systems reuse the blocks only then.
    kv_wal::unstable::directory::sync(dir)
}

fn log_error(error: io::Error) -> LogError {
    if error.kind() == io::ErrorKind::StorageFull { LogError::disk_full(error) } else { LogError::new(error) }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::driver::traits::Log;

    #[test]
    fn records_without_a_directory_go_if_the_number_has_a_tombstone() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let home = Home::open(dir.path(), 1 << 20).expect("it opens");
        for group in [7, 8] {
            let mut part = home.claim(group).expect("a log");
            part.append(&[], Some(&Bytes::from_static(b"state"))).expect("written");
            part.sync().expect("synced");
        }
        home.ban(7, "00").expect("written");
        drop(home);
        assert_eq!(Home::open(dir.path(), 1 << 20).expect("it opens").list().expect("readable"), [8]);
    }

    #[test]
    fn a_step_on_a_full_disk_is_tried_once_more_without_the_reserve() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let (home, tries) = (Home::open(dir.path(), 1 << 20).expect("it opens"), Cell::new(0));
        fs::write(home.dir.join("reserve"), b"room").expect("writable");
        let step = || {
            tries.set(tries.get() + 1);
            if home.reserve.exists() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        assert!(home.with_room(step).is_ok());
        assert_eq!(tries.get(), 2);
    }
}
