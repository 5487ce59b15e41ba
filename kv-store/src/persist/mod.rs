//! The state in files.

pub mod backup;
pub mod checkpoint;
#[cfg(feature = "durable")]
pub(crate) mod durable;
pub(crate) mod item;
pub(crate) mod loading;
