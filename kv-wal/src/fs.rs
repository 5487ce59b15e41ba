//! The operating system as the log sees it: files, directories and randomness, behind traits.
//!
//! [`RealFs`] is the real file system. A simulated disk implements the same traits, so tests can
//! run the unchanged log on a disk that fails, fills up or loses power.

use std::fmt::Debug;
use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use crate::directory;
use crate::map::Mapping;
use crate::system::files;

/// Files, directories and randomness.
pub trait Fs: Debug + Send + Sync {
    /// Creates `dir` and its missing parents, durably.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Takes the exclusive lock of `path`, until the returned guard is dropped.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if the lock is held already; otherwise the error of the
    /// system.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;

    /// The names of the files in `dir`, in any order.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates an empty file, or empties an existing one.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reading and writing.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reading only.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens a file for reading what the disk holds, bypassing caches if the system can. Reads are
    /// always of whole pages: offset, length, and the address of the buffer are multiples of 4096.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Renames a file atomically and replaces an existing one. Durable after [`Fs::sync_dir`].
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes the name. Files that are open or mapped stay usable.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in `dir` durable.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// How many bytes this process can still write to the file system of `dir`; `None` if there is
    /// no limit, or it is unknown.
    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let _ = dir;
        None
    }

    /// Fills `buffer` with unpredictable random bytes.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn random(&self, buffer: &mut [u8]) -> io::Result<()>;
}

/// An open file.
pub trait File: Debug + Send + Sync {
    /// The length in bytes.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn bytes(&self) -> io::Result<u64>;

    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    ///
    /// The error of the system, or the file ends before the range does.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `data` at `offset`.
    ///
    /// # Errors
    ///
    /// The error of the system. Any part of `data` may then have been written.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Returns when all written data and the length of the file are durable.
    ///
    /// # Errors
    ///
    /// The error of the system. Data written since the last sync may or may not be durable then.
    fn sync(&self) -> io::Result<()>;

    /// Takes room on the disk for a file of this many bytes, if the system can. The length stays.
    ///
    /// # Errors
    ///
    /// The error of the system; [`io::ErrorKind::StorageFull`] if there is no room.
    fn take_room(&self, bytes: u64) -> io::Result<()> {
        let _ = bytes;
        Ok(())
    }

    /// Gives back the room that was taken beyond the end of the file.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn give_back_room(&self) -> io::Result<()> {
        Ok(())
    }

    /// Advises the system to drop the file from its cache.
    fn forget_cached(&self) {}

    /// The whole file as memory, which shows later writes.
    ///
    /// # Errors
    ///
    /// The error of the system.
    fn map(&self) -> io::Result<Arc<dyn Region>>;
}

/// A file as memory.
pub trait Region: Debug + Send + Sync {
    /// The whole region. The caller reads only bytes that it will never write again.
    fn whole(&self) -> &[u8];
}

/// Holds a lock until it is dropped.
pub trait Lock: Debug + Send + Sync {}

/// The real file system.
///
/// Only their owner has access to the files and directories that it creates. If the directory given
/// to [`Fs::create_dir_all`] exists, it is made private where possible.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

/// Opens a file for writing. If it is missing, it is created for its owner only.
fn private_file() -> fs::OpenOptions {
    let mut options = fs::File::options();
    options.create(true).write(true).mode(0o600);
    options
}

impl Fs for RealFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        directory::create(dir)?;
        // A volume may belong to another user or have no permissions. It must be usable all the
        // same.
        let _ = directory::make_private(dir);
        // A directory is only found after a crash if its name in each parent directory is durable.
        // One with files was not created here. But it may be a copy, whose own name is not durable.
        let count = if fs::read_dir(dir)?.next().is_some() { 1 } else { usize::MAX };
        let absolute = fs::canonicalize(dir)?;
        absolute.ancestors().skip(1).take(count).try_for_each(|above| match self.sync_dir(above) {
            // A directory that we cannot read or change was not created by us.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied || files::is_sealed(above) => Ok(()),
            result => result,
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        let file = private_file().truncate(false).open(path)?;
        file.try_lock()?;
        Ok(Box::new(LockedFile(file)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // A name that is not UTF-8 does not belong to the log.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(private_file().truncate(true).read(true).open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(fs::File::options().read(true).write(true).open(path)?))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(fs::File::open(path)?))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        match files::open_direct(path) {
            Some(file) => Ok(Arc::new(file)),
            None => self.open_read(path),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        directory::sync(dir)
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        // File systems without a size have no blocks.
        let space = rustix::fs::statvfs(dir).ok().filter(|space| space.f_blocks > 0)?;
        Some(space.f_bavail.saturating_mul(space.f_frsize))
    }

    fn random(&self, buffer: &mut [u8]) -> io::Result<()> {
        getrandom::fill(buffer).map_err(|error| io::Error::other(error.to_string()))
    }
}

impl Lock for fs::File {}

/// Unlocks its file when it is dropped. Closing is not enough: a process that another thread is
/// spawning has a copy of every descriptor until its program starts, and a copy holds the lock too.
#[derive(Debug)]
struct LockedFile(fs::File);

impl Lock for LockedFile {}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, the lock ends with the last descriptor.
        let _ = self.0.unlock();
    }
}

impl File for fs::File {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(data, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn take_room(&self, bytes: u64) -> io::Result<()> {
        files::take_room(self, bytes)
    }

    fn give_back_room(&self) -> io::Result<()> {
        self.set_len(self.bytes()?)
    }

    fn forget_cached(&self) {
        files::forget_cached(self, 0, None);
    }

    fn map(&self) -> io::Result<Arc<dyn Region>> {
        Ok(Arc::new(Mapping::new(self)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_although_a_copy_of_its_descriptor_is_open() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("LOCK");
        let locked = LockedFile(fs::File::create(&path).expect("created"));
        locked.0.try_lock().expect("it is free");
        let _inherited = locked.0.try_clone().expect("copied");
        let other = fs::File::open(&path).expect("opened");
        assert!(other.try_lock().is_err());
        drop(locked);
        other.try_lock().expect("it is free again");
    }
}
