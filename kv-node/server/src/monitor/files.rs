//! The sizes and times of a node's files, for `INFO` and `LASTSAVE`.
//!
//! Client libraries send `INFO` on every connect. So the directories are read by one request at a
//! time, and the others get the last result. A disk that hangs then holds up only that request.

use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use kv_node_util::blocking::block;
use parking_lot::Mutex;

/// How long a result is used, unless a checkpoint is written.
const AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Files {
    dir: PathBuf,
    /// Locked while the directories are read: when they last were, and the number of checkpoints
    /// that had been written by then.
    reading: Mutex<Option<(Instant, u64)>>,
    last: Mutex<Listing>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Listing {
    pub(crate) log_bytes: u64,
    /// The size of the checkpoint with the highest index.
    pub(crate) checkpoint_bytes: Option<u64>,
    /// When the last checkpoint was written.
    pub(crate) saved_at: Option<SystemTime>,
}

impl Files {
    pub(crate) fn of(dir: &Path) -> Files {
        Files { dir: dir.to_owned(), reading: Mutex::new(None), last: Mutex::new(Listing::of(dir)) }
    }

    /// A recent listing, given how many checkpoints the node has written.
    pub(crate) fn recent(&self, checkpoints_count: u64) -> Listing {
        if let Some(mut reading) = self.reading.try_lock()
            && reading.is_none_or(|(at, count)| count != checkpoints_count || at.elapsed() >= AGE_MAX)
        {
            block(|| self.read());
            *reading = Some((Instant::now(), checkpoints_count));
        }
        *self.last.lock()
    }

    /// Waits for a new listing, so that all later requests see a checkpoint that was just written.
    pub(crate) fn refresh(&self) {
        block(|| {
            let _reading = self.reading.lock();
            self.read();
        });
    }

    fn read(&self) {
        let listing = Listing::of(&self.dir);
        *self.last.lock() = listing;
    }
}

impl Listing {
    fn of(dir: &Path) -> Listing {
        let checkpoints = files(&dir.join("checkpoints"), "checkpoint");
        Listing {
            log_bytes: files(&dir.join("log"), "wal").iter().map(|(_, file)| file.len()).sum(),
            checkpoint_bytes: checkpoints.iter().max_by_key(|(path, _)| path).map(|(_, file)| file.len()),
            saved_at: checkpoints.iter().filter_map(|(_, file)| file.modified().ok()).max(),
        }
    }
}

fn files(dir: &Path, suffix: &str) -> Vec<(PathBuf, Metadata)> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = files.filter(|file| file.path().extension().is_some_and(|other| other == suffix));
    // A file may have been removed meanwhile.
    files.filter_map(|file| Some((file.path(), file.metadata().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_does_not_wait_for_the_disk_behind_another() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("checkpoints")).unwrap();
        fs::write(dir.path().join("checkpoints/1.checkpoint"), "1").unwrap();
        let files = Files::of(dir.path());
        assert_eq!(files.recent(1).checkpoint_bytes, Some(1));

        fs::write(dir.path().join("checkpoints/2.checkpoint"), "22").unwrap();
        let hanging = files.reading.lock();
        assert_eq!(files.recent(2).checkpoint_bytes, Some(1));
        drop(hanging);
        assert_eq!(files.recent(2).checkpoint_bytes, Some(2));
    }
}
