//! Reads a segment with system calls, piece by piece. A piece is small enough to stay in the
//! processor's cache while it is examined.

use std::ops::Range;

use crate::format::PAGE_BYTES;
use crate::segment::Segment;

/// Bytes read at once, unless the caller needs more.
const READ_BYTES: usize = 256 << 10;

/// A view that moves through a segment from front to back.
#[derive(Debug)]
pub(crate) struct Window<'a> {
    segment: &'a Segment,
    bytes: usize,
    buffer: Vec<u8>,
    /// Offset of the buffer in the segment.
    start: usize,
}

impl<'a> Window<'a> {
    /// A window on a segment whose header claims this many `bytes`.
    pub(crate) fn new(segment: &'a Segment, bytes: u64) -> Self {
        // One page is enough to show that the rest of the file is missing.
        let bytes = bytes.min(segment.bytes.next_multiple_of(PAGE_BYTES as u64) + PAGE_BYTES as u64) as usize;
        Window { segment, bytes, buffer: Vec::new(), start: 0 }
    }

    /// Size of the visible part of the segment.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The bytes of a range. Unreadable bytes look like corruption.
    pub(crate) fn get(&mut self, range: Range<usize>) -> &[u8] {
        assert!(range.end <= self.bytes, "the range is within the segment");
        if range.start < self.start || range.start > self.start + self.buffer.len() {
            self.buffer.clear();
            self.start = range.start;
        }
        if range.end > self.start + self.buffer.len() {
            // Earlier bytes are not needed again.
            self.buffer.drain(..range.start - self.start);
            self.start = range.start;
            let present = self.buffer.len();
            // Read up to the end of a page, so that an unreadable page does not affect its
            // neighbours.
            let end = (self.start + range.len().max(READ_BYTES)).next_multiple_of(PAGE_BYTES).min(self.bytes);
            self.buffer.resize(end - self.start, 0);
            self.segment.read_lossy(&mut self.buffer[present..], (self.start + present) as u64);
        }
        &self.buffer[range.start - self.start..range.end - self.start]
    }

    /// Calls `see` with each page from `start` to the end, and with its offset.
    pub(crate) fn pages_from(&mut self, start: usize, mut see: impl FnMut(usize, &[u8])) {
        for at in (start..self.bytes).step_by(PAGE_BYTES) {
            see(at, self.get(at..(at + PAGE_BYTES).min(self.bytes)));
        }
    }
}
