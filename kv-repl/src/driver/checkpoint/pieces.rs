//! Checkpoint files on their way from one node to another, piece by piece.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::NewFile;
use kv_wal::fs::File as _;
use parking_lot::Mutex;

use super::directory::CheckpointDir;
use super::file::{BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, FIRST_BLOCK_AT};
use super::load::StateLoader;
use super::reuse::TheirBlocks;
use crate::driver::state::replicated::Replicated;
use crate::driver::traits::StateMachine;
use crate::types::{EntryId, Index};

/// After each of these many bytes of a sent file, the page cache drops them.
const FORGOTTEN_BYTES: u64 = 8 << 20;

/// A checkpoint file that is being sent.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) last: EntryId,
    pub(crate) file: File,
    pub(crate) file_bytes: u64,
    /// The bytes sent so far. Some of them may have been lost on the way.
    pub(crate) sent_bytes: u64,
    /// The bytes that the follower has acknowledged.
    pub(crate) held_bytes: Option<u64>,
    /// The leader's connection to it.
    pub(super) connection: u64,
    /// The blocks that the follower does not need to receive. If there are some, each piece has
    /// whole blocks.
    pub(super) theirs: Option<TheirBlocks>,
}

impl Outgoing {
    /// The next piece of the file, with about `bytes_max` bytes, and whether blocks that the
    /// follower has are replaced by their numbers.
    pub(super) fn next_piece(&mut self, bytes_max: u64) -> io::Result<(Bytes, bool)> {
        let offset = self.sent_bytes;
        if bytes_max == 0 || self.theirs.is_none() {
            return Ok((self.read(bytes_max)?, false));
        }
        if offset == 0 {
            return Ok((self.read(FIRST_BLOCK_AT as u64)?, false));
        }
        let data = self.read(bytes_max.max((BLOCK_HEADER_BYTES + BLOCK_BYTES_MAX) as u64))?;
        let theirs = self.theirs.as_ref().expect("there are some");
        let (bytes, short) = theirs.shorten(&data, bytes_max as usize);
        if bytes == 0 {
            // No block begins here. The follower has received an earlier piece from another node.
            self.theirs = None;
            return Ok((data, false));
        }
        self.sent_bytes = offset + bytes as u64;
        let is_short = short.is_some();
        Ok((short.unwrap_or_else(|| data.slice(..bytes)), is_short))
    }

    /// The next piece of the file, with at most `bytes_max` bytes.
    fn read(&mut self, bytes_max: u64) -> io::Result<Bytes> {
        let bytes = bytes_max.min(self.file_bytes.saturating_sub(self.sent_bytes));
        let mut data = Vec::with_capacity(bytes as usize);
        self.file.seek(SeekFrom::Start(self.sent_bytes))?;
        // Unlike a read into a slice, this does not clear the memory first.
        let read = Read::by_ref(&mut self.file).take(bytes).read_to_end(&mut data)?;
        if (read as u64) < bytes {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file was truncated"));
        }
        self.sent_bytes += bytes;
        if self.sent_bytes % FORGOTTEN_BYTES < bytes {
            self.file.forget_cached();
        }
        Ok(Bytes::from(data))
    }
}

impl CheckpointDir {
    /// Opens the newest checkpoint for sending that has the entry `needed`. One that ends before
    /// `agreed`, where a majority had the same state, is preferred: the receiver of a wrong state
    /// would agree with it at the next comparison.
    pub(crate) fn open_newest(&self, needed: Index, agreed: Index) -> io::Result<Option<Outgoing>> {
        let mut all = self.list()?;
        all.retain(|last| last.index >= needed);
        let confirmed = all.iter().find(|last| last.index <= agreed);
        confirmed.or(all.first()).map_or(Ok(None), |last| self.open_if_there(*last))
    }

    /// Opens a checkpoint for sending; `None` if it has been removed.
    pub(crate) fn open_if_there(&self, last: EntryId) -> io::Result<Option<Outgoing>> {
        match File::open(self.path(last)) {
            Ok(file) => {
                let file_bytes = file.metadata()?.len();
                Ok(Some(Outgoing {
                    last,
                    file,
                    file_bytes,
                    sent_bytes: 0,
                    held_bytes: None,
                    connection: 0,
                    theirs: None,
                }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A checkpoint that is being received, with the part of its state that is loaded already.
pub(crate) struct Incoming<S> {
    pub(super) last: EntryId,
    pub(super) file_bytes: u64,
    pub(super) held_bytes: u64,
    pub(super) temp_file: NewFile,
    pub(super) loading: StateLoader<S>,
}

impl<S: StateMachine> Incoming<S> {
    /// Whether a piece belongs to this file.
    pub(crate) fn is_for(&self, last: EntryId, file_bytes: u64) -> bool {
        self.last == last && self.file_bytes == file_bytes
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// The last entry of the checkpoint.
    pub(super) fn last(&self) -> EntryId {
        self.last
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.held_bytes == self.file_bytes
    }

    /// Adds a piece if it is the next one.
    pub(crate) fn take(&mut self, offset: u64, data: Bytes) -> io::Result<()> {
        let room = self.file_bytes - self.held_bytes;
        if offset == self.held_bytes && data.len() as u64 <= room {
            self.held_bytes += data.len() as u64;
            self.loading.take(data.clone())?;
            self.temp_file.write_all(&data)?;
        }
        Ok(())
    }
}

/// The state that was received last, until it is restored or dropped. Meanwhile no other one is
/// received.
pub(crate) type ReceivedSlot<S> = Arc<Mutex<Option<Received<S>>>>;

/// A checkpoint that has been received, with its state.
pub(crate) struct Received<S> {
    pub(crate) state: Box<Replicated<S>>,
    /// The file, if it is to replace a state that differs from the majority's. It gets its name
    /// only then: until that time, this node writes checkpoints of the wrong state, perhaps one
    /// that ends with the same entry, and removes older ones.
    pub(crate) file: Option<NewFile>,
}
