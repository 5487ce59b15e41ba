//! What an audit of memory finds.

use thiserror::Error;

/// The memory of a store does not hold what was written to it. Do not use the store any more: load
/// it again from a checkpoint and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Corruption {
    /// Keys, values or their metadata do not match their hash.
    #[error("keys or values in memory do not match their hash")]
    Pairs,
    /// A stored key cannot be found.
    #[error("the in-memory key index does not match the keys")]
    Index,
    /// A key would expire at another time than its expiry time.
    #[error("the in-memory expiry index does not match the keys")]
    Deadlines,
    /// The settings do not match their hash.
    #[error("the settings in memory do not match their hash")]
    Settings,
}

/// The result of [`Store::audit_slice`](crate::Store::audit_slice) for an intact slice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditedSlice {
    /// The size of the verified pairs, as [`ReadView::data_bytes`](crate::ReadView::data_bytes)
    /// counts it.
    pub bytes: u64,
    /// Where the next slice begins; `None` after the last one.
    pub next: Option<Vec<u8>>,
}
