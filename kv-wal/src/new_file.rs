//! A file that gets its name only when it is complete and durable.
//!
//! It is synced repeatedly while it is written: otherwise, a sync of the log on the same disk would
//! have to wait until all of its data is there.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tracing::warn;

use crate::fs::{File, Fs};
use crate::planted::{self, Mistake};

/// A sync begins each time this many bytes have been written.
const SYNC_BYTES: usize = 8 << 20;

/// A file that is written under a temporary name, and renamed when it is complete and synced. So a
/// file with its final name is whole, unless the disk has corrupted it. It is deleted when this is
/// dropped before that, because it may be what fills the disk.
///
/// ```
/// # fn main() -> std::io::Result<()> {
/// use kv_wal::NewFile;
/// use kv_wal::fs::RealFs;
/// use std::io::Write;
/// use std::sync::Arc;
///
/// let dir = tempfile::tempdir()?;
/// let mut file = NewFile::create(Arc::new(RealFs), dir.path().join("report.tmp"))?;
/// file.write_all(b"complete")?;
/// file.publish(&dir.path().join("report"))?;
/// assert_eq!(std::fs::read(dir.path().join("report"))?, b"complete");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct NewFile {
    fs: Arc<dyn Fs>,
    file: Arc<dyn File>,
    path: PathBuf,
    written_bytes: u64,
    /// Bytes written since the last sync began.
    unsynced_bytes: usize,
    syncs_aside: bool,
    syncing: Option<JoinHandle<io::Result<()>>>,
    /// A write or a sync has failed. A later sync may succeed although data is missing.
    has_failed: bool,
    is_published: bool,
}

impl NewFile {
    /// Creates a file with the temporary name `path`, or empties an existing one.
    ///
    /// # Errors
    ///
    /// The error of the system.
    pub fn create(fs: Arc<dyn Fs>, path: PathBuf) -> io::Result<NewFile> {
        let file = fs.create(&path)?;
        Ok(NewFile {
            fs,
            file,
            path,
            written_bytes: 0,
            unsynced_bytes: 0,
            syncs_aside: false,
            syncing: None,
            has_failed: false,
            is_published: false,
        })
    }

    /// The same file. Another thread syncs it while it is written.
    pub fn synced_aside(mut self) -> NewFile {
        self.syncs_aside = true;
        self
    }

    /// Takes room on the disk for this many bytes, if the file system can do that. What is not
    /// written is given back when the file is published.
    ///
    /// # Errors
    ///
    /// The error of the system; [`io::ErrorKind::StorageFull`] if there is no room.
    pub fn take_room(&self, bytes: u64) -> io::Result<()> {
        self.file.take_room(bytes)
    }

    /// Makes the written data durable.
    ///
    /// # Errors
    ///
    /// The error of this or an earlier write or sync. The file cannot be published then.
    pub fn sync(&mut self) -> io::Result<()> {
        self.end_sync()?;
        if self.has_failed {
            return Err(io::Error::other("an earlier write or fsync of this file failed"));
        }
        if self.unsynced_bytes > 0 && !planted::is(Mistake::NewFileNotSynced) {
            sync_and_forget(&*self.file).inspect_err(|_| self.has_failed = true)?;
        }
        self.unsynced_bytes = 0;
        Ok(())
    }

    /// Renames the file to its final name in the same directory, and replaces an existing file.
    /// When this returns, data and name are durable.
    ///
    /// # Errors
    ///
    /// The error of the system, or of an earlier write or sync. The file may already have its name
    /// if only the sync of the directory failed.
    pub fn publish(mut self, path: &Path) -> io::Result<()> {
        self.file.give_back_room()?;
        self.sync()?;
        self.fs.rename(&self.path, path)?;
        self.is_published = true;
        if planted::is(Mistake::NewFileNotSynced) {
            return Ok(());
        }
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        self.fs.sync_dir(dir.unwrap_or(Path::new(".")))
    }

    fn begin_sync(&mut self) -> io::Result<()> {
        self.end_sync()?;
        self.unsynced_bytes = 0;
        if self.syncs_aside {
            let file = self.file.clone();
            let sync = move || sync_and_forget(&*file);
            self.syncing = thread::Builder::new().name("kv-sync".to_owned()).spawn(sync).ok();
        }
        if self.syncing.is_none() {
            // The system may have refused another thread.
            sync_and_forget(&*self.file).inspect_err(|_| self.has_failed = true)?;
        }
        Ok(())
    }

    /// Waits until the running sync has ended.
    fn end_sync(&mut self) -> io::Result<()> {
        let Some(syncing) = self.syncing.take() else { return Ok(()) };
        let outcome = syncing.join().unwrap_or_else(|_| Err(io::Error::other("the sync panicked")));
        outcome.inspect_err(|_| self.has_failed = true)
    }
}

/// The page cache should keep data that is read soon, above all the log, and not a whole state.
/// Reused memory is also faster than fresh memory, which many virtual machines get only when they
/// first touch it.
fn sync_and_forget(file: &dyn File) -> io::Result<()> {
    file.sync()?;
    file.forget_cached();
    Ok(())
}

impl Write for NewFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.file.write_at(data, self.written_bytes).inspect_err(|_| self.has_failed = true)?;
        self.written_bytes += data.len() as u64;
        self.unsynced_bytes += data.len();
        if self.unsynced_bytes >= SYNC_BYTES && !planted::is(Mistake::NewFileNotSynced) {
            self.begin_sync()?;
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if self.is_published {
            return;
        }
        if let Err(error) = self.fs.remove(&self.path) {
            warn!(path = %self.path.display(), %error, "cannot delete an unfinished file; it still uses disk space");
        }
        // The disk space is free only when the sync has ended.
        let _ = self.end_sync();
    }
}
