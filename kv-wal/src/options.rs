//! Options for opening a log.

use crate::error::{Error, LogId};
use crate::format::{BATCH_BYTES_MAX, PAGE_BYTES};

/// How to open a log.
///
/// ```
/// let mut options = kv_wal::Options::default().with_segment_bytes(1 << 20);
/// options.prepare_ahead = false;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// Full size of a segment file in bytes: a multiple of 4096, from 64 KiB to 1 GiB. It may
    /// change between openings.
    pub segment_bytes: u64,
    /// Size of the first segment of a log, within the same bounds. Each further one is twice as
    /// large, up to `segment_bytes`, so a log with little use takes little space. A full disk ends
    /// that. 1 MiB by default; with `None`, all have the full size.
    pub first_segment_bytes: Option<u64>,
    /// Appends are merged into one batch up to this many bytes. A single append is always one
    /// batch, whatever its size.
    pub batch_bytes_max: usize,
    /// Refuse the directory if it holds a log with another id.
    pub expect: Option<LogId>,
    /// Prepare the next segment on a thread. Otherwise each rotation waits until a segment of zeros
    /// is written.
    pub prepare_ahead: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_bytes: 64 << 20,
            first_segment_bytes: Some(1 << 20),
            batch_bytes_max: 1 << 20,
            expect: None,
            prepare_ahead: true,
        }
    }
}

impl Options {
    /// These options with another segment size. The other options are set through their fields.
    pub fn with_segment_bytes(self, segment_bytes: u64) -> Options {
        Options { segment_bytes, ..self }
    }

    /// The size of the segment with this number, from 1.
    pub(crate) fn bytes_of_segment(&self, seq: u64) -> u64 {
        let doubled = |first: u64| first << seq.saturating_sub(1).min(16);
        self.first_segment_bytes.map_or(u64::MAX, doubled).min(self.segment_bytes)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let wrong = |option, value, allowed| Err(Error::Options { option, value, allowed });
        let first = self.first_segment_bytes.map(|bytes| ("first_segment_bytes", bytes));
        for (option, bytes) in [("segment_bytes", self.segment_bytes)].into_iter().chain(first) {
            if !bytes.is_multiple_of(PAGE_BYTES as u64) || !(64 << 10..=1 << 30).contains(&bytes) {
                return wrong(option, bytes, "a multiple of 4096 from 65536 to 1073741824");
            }
        }
        if self.batch_bytes_max > BATCH_BYTES_MAX {
            return wrong("batch_bytes_max", self.batch_bytes_max as u64, "at most 1073741824");
        }
        Ok(())
    }
}
