//! Verifies checkpoints before they are needed: reads them from the disk itself, at a limited rate.
//!
//! The system may still have a file in memory that the disk has lost, so it is told to forget what
//! it has of the file. It also forgets what was read here: otherwise, a large checkpoint would take
//! the place of data that programs use.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_wal::unstable::forget_cached;
use rustix::io::Errno;

use super::directory::CheckpointDir;
use super::file;
use crate::types::EntryId;

/// Bytes read by one call.
const READ_BYTES: usize = 1 << 20;

/// Waits after so many bytes were read. Returns false if the node is about to stop.
pub(crate) type Pace<'a> = &'a mut dyn FnMut(u64) -> bool;

/// The result of verifying a checkpoint.
pub(crate) enum Verified {
    Sound,
    Damaged(io::Error),
    /// It cannot be read at present, it was removed or replaced, or the node is about to stop.
    Unknown,
}

impl CheckpointDir {
    /// Verifies a checkpoint on the disk.
    pub(crate) fn verify_on_disk(&self, last: EntryId, pace: Pace<'_>) -> Verified {
        // It may have been removed, or there may be too many open files.
        let path = self.path(last);
        let Ok(file) = File::open(&path) else { return Verified::Unknown };
        let input = FromDisk { file: &file, offset: 0, pace };
        match file::verify(&mut BufReader::with_capacity(READ_BYTES, input)) {
            Ok(()) => Verified::Sound,
            Err(error) if is_corruption(&error) && is_still_at(&file, &path) => Verified::Damaged(error),
            Err(_) => Verified::Unknown,
        }
    }
}

/// Whether the bytes are wrong, or the disk cannot read them.
fn is_corruption(error: &io::Error) -> bool {
    let is_wrong = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
    is_wrong || matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

/// Whether `path` still names this file, and not another one that has replaced it.
fn is_still_at(file: &File, path: &Path) -> bool {
    let inode = |found: &fs::Metadata| (found.dev(), found.ino());
    matches!((&file.metadata(), &fs::metadata(path)), (Ok(read), Ok(named)) if inode(read) == inode(named))
}

struct FromDisk<'a> {
    file: &'a File,
    offset: u64,
    pace: Pace<'a>,
}

impl Read for FromDisk<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        forget(self.file, self.offset, buffer.len());
        let count = self.file.read(buffer)?;
        forget(self.file, self.offset, count);
        self.offset += count as u64;
        if !(self.pace)(count as u64) {
            return Err(io::Error::other("the node is stopping"));
        }
        // As long as a removed file is open, it takes room on the disk.
        if self.file.metadata()?.nlink() == 0 {
            return Err(io::Error::other("the checkpoint was removed"));
        }
        Ok(count)
    }
}

/// Removes a part of a file from the page cache. If the system cannot do that, it reads what it has
/// in memory.
fn forget(file: &File, offset: u64, bytes: usize) {
    if let Some(bytes) = NonZeroU64::new(bytes as u64) {
        forget_cached(file, offset, Some(bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kv_wal::fs::RealFs;

    use super::*;
    use crate::driver::test_util::{Counter, state_at};
    use crate::driver::traits::StateMachine;

    /// Writes a checkpoint of so many entries.
    fn write(checkpoints: &CheckpointDir, applied: u64) -> EntryId {
        let state = state_at(applied);
        checkpoints.write::<Counter>(state.machine.view(), &state.replication_state(), None).expect("written");
        state.applied
    }

    #[test]
    fn the_last_checkpoint_is_never_given_up() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let [older, newer] = [5, 9].map(|applied| write(&checkpoints, applied));
        assert!(checkpoints.give_up(newer).expect("renamed"));
        assert!(!checkpoints.give_up(older).expect("kept"));
        assert_eq!(checkpoints.list().expect("listed"), [older]);
        assert!(checkpoints.remove_kept_files().expect("removed"), "room is needed more than the damaged file");
        assert!(!checkpoints.remove_kept_files().expect("nothing is left"));
        assert_eq!(checkpoints.list().expect("listed"), [older]);
    }

    #[test]
    fn every_flipped_bit_of_a_checkpoint_is_found() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let last = write(&checkpoints, 7);
        let path = checkpoints.path(last);
        let sound = std::fs::read(&path).expect("readable");
        let mut read_bytes = 0;
        let verified = checkpoints.verify_on_disk(last, &mut |bytes| {
            read_bytes += bytes;
            true
        });
        assert!(matches!(verified, Verified::Sound));
        assert_eq!(read_bytes, sound.len() as u64, "all of it is paced");
        assert!(matches!(checkpoints.verify_on_disk(last, &mut |_| false), Verified::Unknown));
        for at in 0..sound.len() {
            let mut damaged = sound.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&path, damaged).expect("writable");
            let verified = checkpoints.verify_on_disk(last, &mut |_| true);
            assert!(matches!(verified, Verified::Damaged(_)), "byte {at}");
        }
        let replaced = checkpoints.verify_on_disk(last, &mut |_| {
            std::fs::write(path.with_extension("tmp"), &sound).expect("writable");
            std::fs::rename(path.with_extension("tmp"), &path).is_ok()
        });
        assert!(matches!(replaced, Verified::Unknown), "the file with that name is another one");
        std::fs::write(&path, &sound[..sound.len() - 1]).expect("writable");
        assert!(matches!(checkpoints.verify_on_disk(last, &mut |_| true), Verified::Damaged(_)), "cut");
        std::fs::remove_file(&path).expect("removed");
        assert!(matches!(checkpoints.verify_on_disk(last, &mut |_| true), Verified::Unknown));
    }
}
