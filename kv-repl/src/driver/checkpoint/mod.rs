//! Checkpoints: their files and directory, and the threads that write, load, send and receive them.

mod backpressure;
pub(crate) mod backup;
pub(crate) mod directory;
pub(crate) mod file;
mod load;
mod paced_file;
pub(crate) mod pieces;
pub(crate) mod reserve;
mod reuse;
pub(crate) mod scrub;
mod stagger;
#[cfg(feature = "store")]
pub(crate) mod store_backup;
pub(crate) mod transfer;
pub(crate) mod writer;
