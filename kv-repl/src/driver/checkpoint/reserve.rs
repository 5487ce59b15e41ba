//! A file that keeps room on the disk of the data directory for one more segment of the log.
//!
//! When the log cannot grow, the file is emptied. Then commands that remove data, and changes of
//! the membership, still get into the log, and can end the lack of room. The empty file says so
//! after a restart. Nodes that share a log share the reserve, too.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::system;

const NAME: &str = "reserve";

pub(crate) struct Reserve {
    path: PathBuf,
    /// When the reserve was released, until there is room again.
    pub(crate) released: Mutex<Option<Instant>>,
    /// Notified when that begins.
    pub(crate) on_release: Notify,
    /// Held while the disk is measured, so that many nodes do not do that at once.
    pub(crate) turn: tokio::sync::Mutex<()>,
}

impl Reserve {
    /// The reserve in this directory.
    pub(crate) fn new(dir: &Path) -> Arc<Reserve> {
        let path = dir.join(NAME);
        let is_released = fs::metadata(&path).is_ok_and(|file| file.len() == 0);
        let released = Mutex::new(is_released.then(Instant::now));
        Arc::new(Reserve { path, released, on_release: Notify::new(), turn: tokio::sync::Mutex::default() })
    }

    pub(crate) fn exists(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|file| file.len() > 0)
    }

    /// Takes this much room, without writing it.
    pub(crate) fn make(&self, bytes: u64) -> io::Result<()> {
        let file = fs::File::create(&self.path)?;
        // A part of it would not be enough for a segment.
        system::allocate(&file, bytes).or_else(|error| fs::remove_file(&self.path).and(Err(error)))
    }

    /// Gives the room back. The empty file is made if there was no reserve.
    pub(crate) fn release(&self) -> io::Result<()> {
        fs::File::create(&self.path).map(drop)
    }

    /// The disk has room again.
    pub(crate) fn forget_release(&self) -> io::Result<()> {
        let removed = fs::remove_file(&self.path);
        removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_process_knows_that_the_reserve_was_released() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let look = || {
            let reserve = Reserve::new(dir.path());
            let is_released = reserve.released.lock().is_some();
            (reserve.exists(), is_released)
        };
        let reserve = Reserve::new(dir.path());
        assert_eq!(look(), (false, false));
        reserve.make(4096).expect("there is room");
        assert_eq!(look(), (true, false));
        reserve.release().expect("emptied");
        assert_eq!(look(), (false, true));
        for _ in 0..2 {
            reserve.forget_release().expect("an operator may have removed the file");
        }
        assert_eq!(look(), (false, false));
    }
}
