#![cfg_attr(feature = "file", doc = include_str!("../README.md"))]
#![cfg_attr(not(feature = "file"), doc = "The encoding of a log entry, and its types.")]
#![deny(unsafe_code)]
#![cfg_attr(
    not(feature = "unstable"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the module `unstable` exports some items")
)]
// Other crates show items of this one. Their links lead here if its pages are not built yet.
#![doc(html_root_url = "https://docs.rs/kv-wal/latest")]

// All modules that use files are for Unix only, so that no other error follows this one.
#[cfg(all(not(unix), feature = "file"))]
compile_error!("kv needs Linux or macOS; on Windows, use WSL");

// The encoding of an entry, and what else works without files.
mod backoff;
#[cfg(unix)]
mod directory;
mod entry;
mod limit;
mod system;

// The public face: `log` is the place to start reading.
#[cfg(all(unix, feature = "file"))]
mod error;
#[cfg(all(unix, feature = "file"))]
mod log;
#[cfg(all(unix, feature = "file"))]
mod options;
#[cfg(all(unix, feature = "file"))]
mod reader;
#[cfg(all(unix, feature = "file"))]
mod stats;

// Writing: changes are staged as batches, and written to segments that were prepared ahead.
#[cfg(all(unix, feature = "file"))]
mod payloads;
#[cfg(all(unix, feature = "file"))]
mod pool;
#[cfg(all(unix, feature = "file"))]
mod staged;
#[cfg(all(unix, feature = "file"))]
mod writer;

// Opening: segments are loaded and walked, and their batches judged and replayed.
#[cfg(all(unix, feature = "file"))]
mod load;
#[cfg(all(unix, feature = "file"))]
mod open;
#[cfg(all(unix, feature = "file"))]
mod recovery;
#[cfg(all(unix, feature = "file"))]
mod walk;
#[cfg(all(unix, feature = "file"))]
mod window;

// What both share: the bytes on disk, the files, and where each entry is.
#[cfg(all(unix, feature = "file"))]
mod catalog;
#[cfg(all(unix, feature = "file"))]
mod damage;
#[cfg(all(unix, feature = "file"))]
mod format;
#[cfg(all(unix, feature = "file"))]
pub mod fs;
#[cfg(all(unix, feature = "file"))]
mod map;
#[cfg(all(unix, feature = "file"))]
mod segment;

// Files beside the log, such as checkpoints.
#[cfg(all(unix, feature = "file"))]
mod new_file;

// For embedders: a thread with group commit, verification in the background, a look at a directory.
#[cfg(all(unix, feature = "file"))]
mod scan;
#[cfg(all(unix, feature = "file"))]
mod scrub;
#[cfg(all(unix, feature = "file"))]
mod ticket;
#[cfg(all(unix, feature = "file"))]
mod wal;

// Tests.
#[cfg(all(unix, feature = "file", any(test, feature = "testing")))]
mod exercise;
#[cfg(all(unix, feature = "file"))]
mod planted;
mod planted_switch;
#[cfg(all(unix, feature = "file", any(test, feature = "testing")))]
mod simulated_disk;
#[cfg(all(unix, test, feature = "file"))]
mod tests;

// What is not at the root.
mod topics;
#[cfg(feature = "unstable")]
pub mod unstable;

pub use crate::entry::{Entry, EntryId, Index, Kind, Term};
#[cfg(all(unix, feature = "file", any(test, feature = "testing")))]
pub use crate::topics::testing;
pub use crate::topics::{limits, record};

#[cfg(all(unix, feature = "file"))]
pub use crate::{
    error::{Damage, Error, LogId},
    log::Log,
    new_file::NewFile,
    options::Options,
    reader::Reader,
    recovery::{Recovery, Report},
    scan::{Scan, scan},
    scrub::{CorruptRegion, Scrubbed, Scrubber},
    stats::Stats,
    ticket::{Receipt, Ticket},
    wal::{Handle, Wal},
    writer::Durable,
};
