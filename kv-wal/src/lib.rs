#![cfg_attr(feature = "file", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "file"), doc = "The encoding of a log entry, and its types.")]
#![deny(unsafe_code)]
// Other crates show items of this one. Their links lead here if its pages are not built yet.
#![doc(html_root_url = "https://docs.rs/kv-wal/latest")]

// The encoding of an entry, and what else works without files.
#[doc(hidden)]
pub mod directory;
mod limit;
pub mod record;
#[doc(hidden)]
pub mod text;

// The public face: `log` is the place to start reading.
#[cfg(feature = "file")]
mod error;
#[cfg(feature = "file")]
mod log;
#[cfg(feature = "file")]
mod options;
#[cfg(feature = "file")]
mod reader;
#[cfg(feature = "file")]
mod stats;

// Writing: changes are staged as batches, and written to segments that were prepared ahead.
#[cfg(feature = "file")]
mod pool;
#[cfg(feature = "file")]
mod staged;
#[cfg(feature = "file")]
mod writer;

// Opening: segments are loaded and walked, and their batches judged and replayed.
#[cfg(feature = "file")]
mod load;
#[cfg(feature = "file")]
mod open;
#[cfg(feature = "file")]
mod recovery;
#[cfg(feature = "file")]
mod walk;
#[cfg(feature = "file")]
mod window;

// What both share: the bytes on disk, the files, and where each entry is.
#[cfg(feature = "file")]
mod catalog;
#[cfg(feature = "file")]
mod damage;
#[cfg(feature = "file")]
mod format;
#[cfg(feature = "file")]
pub mod fs;
#[cfg(feature = "file")]
mod map;
#[cfg(feature = "file")]
mod segment;

// Files beside the log, such as checkpoints.
#[cfg(feature = "file")]
mod new_file;

// For embedders: a thread with group commit, verification in the background, a look at a directory.
#[cfg(feature = "file")]
mod scan;
#[cfg(feature = "file")]
mod scrub;
#[cfg(feature = "file")]
mod ticket;
#[cfg(feature = "file")]
mod wal;

// Tests.
#[cfg(all(feature = "file", any(test, feature = "testing")))]
mod exercise;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
#[cfg(all(feature = "file", not(feature = "planted")))]
mod planted;
#[cfg(all(feature = "file", any(test, feature = "testing")))]
mod simulated_disk;
#[cfg(all(test, feature = "file"))]
mod tests;

/// A simulated disk, and helpers for tests of this crate and of programs that use it.
#[cfg(all(feature = "file", any(test, feature = "testing")))]
pub mod testing {
    pub use crate::exercise::{exercise, reseal};
    pub use crate::simulated_disk::{SimFs, random};
}

pub use crate::limit::take_within;
pub use crate::record::{Entry, EntryId, Index, Kind, Term};

#[cfg(feature = "file")]
pub use crate::{
    error::{Damage, Error, LogId},
    format::{BATCH_BYTES_MAX, STATE_BYTES_MAX},
    log::Log,
    new_file::NewFile,
    options::Options,
    reader::Reader,
    recovery::{Recovery, Report, Verdict},
    scan::{Scan, ScannedBatch, ScannedBatchHeader, ScannedHeader, ScannedSegment, scan, scan_with},
    scrub::{CorruptRegion, Scrubbed, Scrubber},
    stats::Stats,
    ticket::{Receipt, Ticket},
    wal::{Handle, QUEUE_BYTES_MAX, Wal},
    writer::Durable,
};

// Other names of the same types.
#[cfg(feature = "file")]
#[doc(hidden)]
pub use {CorruptRegion as Flaw, Damage as CorruptEntries};
