//! kv-wal and the storage engines that could replace it, behind one trait, so that one loop
//! measures all of them.
//!
//! Rules for a fair comparison:
//!
//! - An append counts when it is durable: each engine has been asked to sync, and has returned.
//! - Logs have segments of [`SEGMENT_BYTES`], prepared as well as the engine can prepare them, and
//!   truncate old entries after as many bytes. Compression is off, and payloads cannot be
//!   compressed.
//! - An engine is used as its documentation recommends, including its means for concurrent
//!   appenders. An engine without group commit gets it from this crate.

pub mod clusters;
pub mod cores;
pub mod fjall;
pub mod floor;
mod group_commit;
pub mod kv_wal;
pub mod maps;
pub mod nodes;
pub mod okaywal;
pub mod raft_engine;
pub mod redb;
pub mod stores;
pub mod timing;

use std::any::Any;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tempfile::TempDir;

/// The allocator of kv-node. The one of glibc would slow down the libraries that allocate most.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Bytes of a segment of each log.
pub const SEGMENT_BYTES: u64 = 64 << 20;
/// Old entries are truncated after this many bytes, counted by [`Odometer`].
pub const TRUNCATE_BYTES: u64 = 4 * SEGMENT_BYTES;
/// Most threads that append at once.
pub const APPENDERS_MAX: usize = 64;
/// Bytes of a page of the page cache.
pub const PAGE_BYTES: usize = 4096;
/// Payloads of a log to be recovered are written in batches of about this size.
const BATCH_BYTES: u64 = 1 << 20;

/// A running engine that stores payloads durably.
pub trait Rival: Send + Sync {
    /// Returns when `payload` is durable. `appender` is the number of the calling thread: 0, 1 and
    /// so on, below [`APPENDERS_MAX`].
    fn append_synced(&self, appender: usize, payload: &Bytes);
}

/// An engine to measure.
#[derive(Clone, Copy)]
pub struct Engine {
    /// As it is called in a figure.
    pub name: &'static str,
    /// Starts the engine in an empty directory.
    pub start: fn(&Path, Shape) -> Box<dyn Rival>,
}

/// The appends to measure.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Bytes of each payload.
    pub payload_bytes: usize,
    /// Threads that append at once.
    pub appenders: usize,
}

/// A log to measure the recovery of.
#[derive(Clone, Copy)]
pub struct Recovered {
    /// As it is called in a figure.
    pub name: &'static str,
    /// Writes a log into an empty directory, and closes it.
    pub fill: fn(&Path, Content),
    /// Opens the log that was filled with this content.
    pub open: fn(&Path, Content, Depth) -> Opened,
}

/// The content of a log to be recovered.
#[derive(Clone, Copy, Debug)]
pub struct Content {
    /// Bytes of each payload.
    pub payload_bytes: usize,
    /// Number of payloads.
    pub payloads: u64,
}

/// How far a log is read at recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Until the log accepts appends.
    Open,
    /// Until the caller has received every payload, as a state machine needs.
    ReadAll,
}

/// A log that has been opened. Closed when dropped.
pub struct Opened {
    /// Bytes of the payloads found. At [`Depth::Open`] they are counted by index, if the log does
    /// not return the payloads.
    pub payload_bytes: u64,
    _log: Box<dyn Any>,
}

/// Says when to truncate old entries.
#[derive(Debug, Default)]
pub struct Odometer {
    bytes: AtomicU64,
}

/// Engines for one appending thread. kv-wal runs without its writer thread.
pub const ALONE: [Engine; 6] = [
    Engine { name: "kv-wal", start: kv_wal::start_log::<true> },
    RAFT_ENGINE,
    OKAYWAL,
    REDB,
    FJALL,
    Engine { name: "floor_pwrite_fdatasync", start: floor::start },
];
/// Engines for many appending threads. kv-wal runs with its writer thread, which groups appends.
pub const TOGETHER: [Engine; 5] =
    [Engine { name: "kv-wal", start: kv_wal::start_wal::<true> }, RAFT_ENGINE, OKAYWAL, REDB, FJALL];
/// Logs to measure the recovery of.
pub const LOGS: [Recovered; 3] = [
    Recovered { name: "kv-wal", fill: kv_wal::fill, open: kv_wal::open },
    Recovered { name: "raft-engine", fill: raft_engine::fill, open: raft_engine::open },
    Recovered { name: "okaywal", fill: okaywal::fill, open: okaywal::open },
];

const RAFT_ENGINE: Engine = Engine { name: "raft-engine", start: raft_engine::start };
const OKAYWAL: Engine = Engine { name: "okaywal", start: okaywal::start };
const REDB: Engine = Engine { name: "redb", start: redb::start };
const FJALL: Engine = Engine { name: "fjall", start: fjall::start };

impl Engine {
    /// Starts the engine in an empty directory, after all earlier writes have reached the disk.
    pub fn start_settled(&self, dir: &Path, shape: Shape) -> Box<dyn Rival> {
        let rival = (self.start)(dir, shape);
        settle(dir);
        rival
    }
}

impl Content {
    /// Payloads of this size that have `bytes` bytes together.
    pub fn of(payload_bytes: usize, bytes: u64) -> Content {
        Content { payload_bytes, payloads: bytes.div_ceil(payload_bytes as u64) }
    }

    /// Bytes of all payloads.
    pub fn bytes(&self) -> u64 {
        self.payload_bytes as u64 * self.payloads
    }

    /// The numbers of the payloads, from 1, cut into batches.
    fn batches(&self) -> impl Iterator<Item = std::ops::Range<u64>> {
        let (end, step) = (self.payloads + 1, self.batch_payloads());
        (1..end).step_by(step as usize).map(move |first| first..end.min(first + step))
    }

    fn batch_payloads(&self) -> u64 {
        (BATCH_BYTES / self.payload_bytes as u64).max(1)
    }
}

impl Odometer {
    /// Counts one append. Returns true once for every [`TRUNCATE_BYTES`]. An append counts as whole
    /// pages, because no engine writes less at a sync.
    fn is_full(&self, payload_bytes: usize) -> bool {
        let bytes = payload_bytes.next_multiple_of(PAGE_BYTES) as u64;
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        before / TRUNCATE_BYTES != (before + bytes) / TRUNCATE_BYTES
    }
}

/// Bytes that cannot be compressed, the same each time.
pub fn payload(bytes: usize) -> Bytes {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let words = std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    });
    words.flat_map(u64::to_le_bytes).take(bytes).collect()
}

/// A new directory, which is removed when dropped. It is created in the directory of the
/// environment variable `PEERS_DIR`, or else in `default`.
pub fn scratch(default: &str) -> TempDir {
    let parent = std::env::var_os("PEERS_DIR").map_or_else(|| PathBuf::from(default), PathBuf::from);
    tempfile::tempdir_in(parent).expect("a directory to work in")
}

/// Waits until the file system of `dir` has written everything, so that it does not slow down the
/// next measurement.
pub fn settle(dir: &Path) {
    let dir = File::open(dir).expect("the directory opens");
    rustix::fs::syncfs(dir).expect("file system synced");
}

/// Writes `byte` to the first [`SEGMENT_BYTES`] of a file, with this many bytes per call.
///
/// # Errors
///
/// The error of the operating system.
pub fn fill(file: &File, byte: u8, call_bytes: usize) -> io::Result<()> {
    let bytes = vec![byte; call_bytes];
    (0..SEGMENT_BYTES).step_by(call_bytes).try_for_each(|offset| file.write_all_at(&bytes, offset))
}
