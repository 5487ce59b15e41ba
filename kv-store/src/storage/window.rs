//! The part of the store that one step of a [compaction](crate::Store::compact) covers.

use std::ops::Range;

use super::digest::RangeDigest;
use super::large::element::ELEMENT_OVERHEAD_BYTES;

/// A larger allocation has whole pages to itself, and is not moved.
pub(crate) const MOVED_BYTES_MAX: usize = 64 << 10;

/// A range of positions in bytes, from the start of what is visited next. Each tree knows the bytes
/// below it, so the start is found in O(log n), also inside of a huge collection.
#[derive(Clone, Debug)]
pub(crate) struct Window(pub(crate) Range<i64>);

impl Window {
    /// Moves past something with this digest. Returns the window within it, if they overlap.
    pub(crate) fn pass(&mut self, digest: RangeDigest) -> Option<Window> {
        self.pass_bytes(digest.bytes + digest.count * ELEMENT_OVERHEAD_BYTES)
    }

    pub(crate) fn pass_bytes(&mut self, bytes: u64) -> Option<Window> {
        let Range { start, end } = self.0.clone();
        let bytes = bytes as i64;
        self.0 = start - bytes..end - bytes;
        (start < bytes && end > 0).then_some(Window(start..end))
    }

    /// Whether what is visited next begins in the window.
    pub(crate) fn has_start(&self) -> bool {
        self.0.contains(&0)
    }
}
