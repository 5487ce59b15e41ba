//! The state in files.

pub mod backup;
pub mod checkpoint;
#[cfg(feature = "durable")]
pub(crate) mod durable;
