//! The checkpoint files of a durable store. They lie beside the log, in the same directory and
//! under its lock.
//!
//! A file gets its final name when it is complete and durable ([`NewFile`]). So it is whole unless
//! the disk corrupted it. Reading finds such corruption, and the previous checkpoint is used
//! instead.
//!
//! Two checkpoints are kept, and the log back to the older one, so one corrupt checkpoint loses
//! nothing. Only checkpoints that this process has written or read to the end count as one of the
//! two, because the others may be corrupt.
//!
//! kv-repl writes its checkpoints in the same way. It keeps others than these: it also has those
//! that other nodes have sent, and renames corrupt ones.

use std::io::{self, BufWriter, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::fs::{File, Fs};
use kv_wal::{Index, NewFile};
use tracing::warn;

use super::DurableError;
use super::identity::{Identity, IdentityError, VERSION_MAX};
use super::journal::id_of;
use crate::checkpoint::{self, CheckpointError, CheckpointMeta};
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store::Store;

const KEPT: usize = 2;
const SUFFIX: &str = ".checkpoint";
/// Replaces the suffix of a checkpoint that was given up. The operator may delete such files.
const GIVEN_UP_EXTENSION: &str = "given-up";
/// The temporary name of the checkpoint that is being written. There is at most one.
const UNFINISHED_NAME: &str = "checkpoint.tmp";
/// Size of one write.
const WRITE_BYTES: usize = 256 << 10;

/// The checkpoints in a directory.
#[derive(Debug)]
pub(super) struct Checkpoints {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// Last entries of the checkpoints that are known to be intact, newest first.
    sound: Vec<Index>,
}

/// A checkpoint that was skipped because it is corrupt.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CorruptCheckpoint {
    /// Its last entry, taken from the file name.
    pub last: Index,
    /// Its file. It is deleted when there are two newer checkpoints. If its last entry is given up
    /// ([`DurableOptions::give_up_lost`](super::DurableOptions::give_up_lost)), it is renamed to
    /// end in `.given-up`.
    pub path: PathBuf,
    /// The corruption.
    pub error: Arc<CheckpointError>,
}

/// The contents of an intact checkpoint.
pub(super) struct Loaded {
    pub(super) last: Index,
    pub(super) path: PathBuf,
    pub(super) store: Store,
    pub(super) identity: Identity,
}

impl Checkpoints {
    /// Opens the checkpoints in `dir`, whose lock the caller holds. Deletes the temporary file of
    /// an interrupted write.
    pub(super) fn open(fs: Arc<dyn Fs>, dir: &Path) -> Result<Self, DurableError> {
        let checkpoints = Checkpoints { fs, dir: dir.to_owned(), sound: Vec::new() };
        if checkpoints.names()?.iter().any(|name| name == UNFINISHED_NAME) {
            let path = checkpoints.unfinished();
            checkpoints.fs.remove(&path).map_err(DurableError::checkpoint("remove", &path))?;
        }
        Ok(checkpoints)
    }

    /// Reads the newest intact checkpoint, and returns the corrupt ones that it skipped.
    pub(super) fn load_newest(&mut self) -> Result<(Option<Loaded>, Vec<CorruptCheckpoint>), DurableError> {
        let mut damaged = Vec::new();
        for last in self.list()? {
            let path = self.path(last);
            match self.load(last, &path)? {
                Ok(loaded) => {
                    self.sound = vec![last];
                    return Ok((Some(loaded), damaged));
                }
                Err(error) => {
                    warn!(path = %path.display(), %error, "skipped a corrupt checkpoint; falling back to an older one");
                    damaged.push(CorruptCheckpoint { last, path, error: Arc::new(error) });
                }
            }
        }
        Ok((None, damaged))
    }

    /// Reads a checkpoint. Corruption is the inner error; the outer error means that the directory
    /// must not be opened.
    fn load(&self, last: Index, path: &Path) -> Result<Result<Loaded, CheckpointError>, DurableError> {
        let file = self.fs.open_read(path).map_err(DurableError::checkpoint("open", path))?;
        let bytes = file.bytes().map_err(DurableError::checkpoint("read", path))?;
        let (store, meta) = match checkpoint::read(&mut FileReader { file, offset: 0, bytes }) {
            Ok(read) => read,
            Err(error @ CheckpointError::UnknownVersion { .. }) => {
                return Err(DurableError::CheckpointFormat { path: path.to_owned(), source: Arc::new(error) });
            }
            Err(error) => return Ok(Err(error)),
        };
        let identity = Identity::decode(&meta.blob).map_err(|error| error.at(path))?;
        if meta.last != id_of(last) {
            return Err(DurableError::Foreign { path: path.to_owned() });
        }
        Ok(Ok(Loaded { last, path: path.to_owned(), store, identity }))
    }

    /// Renames all checkpoints that end after `last`, durably. A corrupt one among them might be
    /// readable again at the next opening. Under its old name it would then replace entries that
    /// were written since under the same indexes.
    pub(super) fn give_up_after(&self, last: Index) -> Result<(), DurableError> {
        for given_up in self.list()?.into_iter().filter(|end| *end > last) {
            let path = self.path(given_up);
            let aside = path.with_extension(GIVEN_UP_EXTENSION);
            self.fs.rename(&path, &aside).map_err(DurableError::checkpoint("rename", &path))?;
        }
        self.fs.sync_dir(&self.dir).map_err(DurableError::checkpoint("sync", &self.dir))
    }

    /// The last entry of the newest intact checkpoint.
    pub(super) fn newest(&self) -> Option<Index> {
        self.sound.first().copied()
    }

    /// The entry up to which the log is not needed, even if the newest checkpoint turns out to be
    /// corrupt.
    pub(super) fn covered(&self) -> Option<Index> {
        self.sound.get(KEPT - 1).copied()
    }

    /// Writes the state after the entry `last`. Returns when the file is durable under its final
    /// name.
    pub(super) fn write(&mut self, view: ReadView, last: Index, identity: &Identity) -> Result<(), DurableError> {
        let unfinished = self.unfinished();
        let path = self.path(last);
        let file = NewFile::create(self.fs.clone(), unfinished.clone());
        let file = file.map_err(DurableError::checkpoint("create", &unfinished))?;
        let mut out = BufWriter::with_capacity(WRITE_BYTES, file);
        let meta = CheckpointMeta { last: id_of(last), blob: Bytes::copy_from_slice(&identity.encode()) };
        let written = checkpoint::write_owned(view, &meta, &mut out);
        let file = written.and_then(|()| out.into_inner().map_err(io::IntoInnerError::into_error));
        let file = file.map_err(DurableError::checkpoint("write", &unfinished))?;
        file.publish(&path).map_err(DurableError::checkpoint("sync and rename", &path))?;
        self.sound.insert(0, last);
        self.sound.truncate(KEPT);
        Ok(())
    }

    /// Deletes all but the two newest intact checkpoints. A file that cannot be deleted is tried
    /// again next time.
    pub(super) fn remove_old(&self) -> Result<(), DurableError> {
        if self.sound.len() < KEPT {
            return Ok(());
        }
        for old in self.list()?.into_iter().filter(|last| !self.sound.contains(last)) {
            let path = self.path(old);
            if let Err(error) = self.fs.remove(&path) {
                warn!(path = %path.display(), %error, "cannot delete an old checkpoint; will retry after the next one");
            }
        }
        Ok(())
    }

    /// The last entries of all checkpoint files, newest first.
    fn list(&self) -> Result<Vec<Index>, DurableError> {
        let mut found: Vec<_> = self.names()?.iter().filter_map(|name| parse_name(name)).collect();
        found.sort_unstable_by(|a, b| b.cmp(a));
        Ok(found)
    }

    fn names(&self) -> Result<Vec<String>, DurableError> {
        self.fs.list(&self.dir).map_err(DurableError::checkpoint("list", &self.dir))
    }

    fn path(&self, last: Index) -> PathBuf {
        self.dir.join(format!("{:016x}{SUFFIX}", last.get()))
    }

    fn unfinished(&self) -> PathBuf {
        self.dir.join(UNFINISHED_NAME)
    }
}

impl IdentityError {
    /// This error as one of the file at `path`.
    pub(super) fn at(self, path: &Path) -> DurableError {
        let path = path.to_owned();
        match self {
            IdentityError::Foreign => DurableError::Foreign { path },
            IdentityError::Version(found) => DurableError::Version { path, found, supported: VERSION_MAX },
        }
    }
}

/// Accepts only names in the exact form of [`Checkpoints::path`]. Otherwise two names could stand
/// for one checkpoint.
fn parse_name(name: &str) -> Option<Index> {
    let digits = name.strip_suffix(SUFFIX)?;
    let is_ours = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(digits, 16).ok().filter(|_| is_ours).map(Index::new)
}

/// Reads a file from front to back.
struct FileReader {
    file: Arc<dyn File>,
    offset: u64,
    bytes: u64,
}

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = usize::try_from(self.bytes - self.offset).unwrap_or(usize::MAX);
        let count = buffer.len().min(rest);
        self.file.read_at(&mut buffer[..count], self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_in_canonical_form_are_checkpoints() {
        assert_eq!(parse_name("00000000000000ff.checkpoint"), Some(Index::new(255)));
        for other in ["ff.checkpoint", "00000000000000FF.checkpoint", "+0000000000000ff.checkpoint", "checkpoint.tmp"] {
            assert_eq!(parse_name(other), None, "{other}");
        }
    }
}
