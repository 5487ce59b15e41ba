//! Examines a log without opening it: lists the contents of each file, and predicts what opening
//! would find.
//!
//! It takes no lock, maps nothing, and opens every file read-only. So it never changes a corrupt
//! directory.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::error::{Error, LogId};
use crate::format::{BatchHeader, Fault};
use crate::fs::{Fs, RealFs};
use crate::load::{SegmentFile, load, take_prepared};
use crate::record::{Entry, EntryId, Index};
use crate::recovery::{Recovery, Verdict};
use crate::segment::{Segment, segments_among};
use crate::walk::FoundBatch;

/// The contents of a directory, and what [`Log::open`](crate::Log::open) would make of them.
/// Created by [`scan`].
///
/// ```
/// use kv_wal::{Log, Options, Verdict};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let (mut log, _) = Log::open(dir.path(), Options::default().with_segment_bytes(1 << 20))?;
/// log.append(&[], Some(b"state"))?;
/// log.close()?;
///
/// let scan = kv_wal::scan(dir.path())?;
/// println!("log {:?}: {}", scan.id, scan.recovery);
/// for segment in &scan.segments {
///     let is_damaged = |batch: &&kv_wal::ScannedBatch| batch.verdict == Verdict::Damaged;
///     let damaged = segment.batches.iter().filter(is_damaged).count();
///     println!("{}: {damaged} damaged batches", segment.path.display());
/// }
/// assert_eq!(scan.segments[0].batches.len(), 1);
/// assert_eq!(scan.state().unwrap(), "state");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Scan {
    /// The id of the log; `None` if no segment has a readable header.
    pub id: Option<LogId>,
    /// What opening would report.
    pub recovery: Recovery,
    /// The segment files, oldest first.
    pub segments: Vec<ScannedSegment>,
    catalog: Catalog,
    state: Option<Bytes>,
}

/// A segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedSegment {
    /// The number in its name.
    pub seq: u64,
    /// The path of the file.
    pub path: PathBuf,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// The contents of its header.
    pub header: ScannedHeader,
    /// Its batches in the order of writing. Empty if the header is unreadable.
    pub batches: Vec<ScannedBatch>,
}

/// The contents of a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScannedHeader {
    /// The log at the start of the segment.
    Sound {
        /// Sequence number of the first batch. All earlier batches were durable.
        next_batch: u64,
        /// The entry before the first one of the log.
        base: EntryId,
        /// The last entry of the log.
        last: EntryId,
    },
    /// The segment was prepared and never started.
    Blank,
    /// Both pages are unreadable, or the header belongs to another segment.
    Unreadable,
    /// The segment belongs to another log. Opening would refuse the directory.
    Foreign {
        /// The id of that log.
        id: LogId,
    },
    /// A newer release wrote the segment. Opening would refuse the directory.
    Version {
        /// The format version of the segment.
        found: u32,
    },
}

/// A batch, or a run of batches with unreadable headers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedBatch {
    /// Sequence number of the batch, or of the first one in a run. A run may also be something else
    /// than batches.
    pub seq: u64,
    /// Offset in the file.
    pub offset: u64,
    /// The verdict of recovery.
    pub verdict: Verdict,
    /// The contents of the header; `None` if it is unreadable.
    pub header: Option<ScannedBatchHeader>,
}

/// The contents of a batch header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedBatchHeader {
    /// Size of the batch in bytes: whole pages.
    pub bytes: u64,
    /// Number of entries.
    pub entries: u64,
    /// Index of the first entry. Without entries, the index after the end of the log. 0 for a
    /// repair, whose entries have their own indexes.
    pub first: Index,
    /// The last entry of the log after this batch.
    pub last: EntryId,
    /// The entry before the first one of the log after this batch.
    pub base: EntryId,
    /// Whether the batch removes the entries from `first` on before it appends its own.
    pub cuts: bool,
    /// Whether the entries replace lost ones.
    pub fills: bool,
    /// All batches up to this one were durable when the header was written.
    pub durable_batch: u64,
    /// The state blob after this batch.
    pub state: Option<Bytes>,
}

/// Examines the log in `dir`, which may be corrupt, without changing it. See [`Scan`] for an
/// example.
///
/// If another process has the log open, the result may include a half-written batch or a segment
/// that is being removed.
///
/// # Errors
///
/// The directory or one of its files cannot be opened. Unreadable data is not an error: it is
/// reported as corruption.
pub fn scan(dir: &Path) -> Result<Scan, Error> {
    scan_with(&RealFs, dir)
}

/// Like [`scan`], on another file system.
///
/// # Errors
///
/// As for [`scan`].
pub fn scan_with(fs: &dyn Fs, dir: &Path) -> Result<Scan, Error> {
    let names = fs.list(dir).map_err(Error::io("list", dir))?;
    let mut files = Vec::new();
    for (seq, path) in segments_among(&names, dir) {
        let file = fs.open_read(&path).map_err(Error::io("open", &path))?;
        files.push(SegmentFile::new(Segment::unmapped(seq, path, file)?));
    }
    let id = files.iter().find_map(|file| Some(file.header.as_ref().ok()?.log_id));
    let mut segments: Vec<_> = files.iter().map(|file| ScannedSegment::new(file, id)).collect();
    take_prepared(&mut files);
    for file in &mut files {
        if file.header.as_ref().is_ok_and(|header| Some(header.log_id) != id) {
            file.header = Err(Fault::Unreadable);
        }
    }
    let log = load(&files, |segment, found, verdict| {
        let scanned = segments.iter_mut().find(|scanned| scanned.seq == segment.seq);
        scanned.expect("every segment is listed").batches.push(ScannedBatch::new(found, verdict));
    });
    let recovery = log.recovery();
    Ok(Scan { id, recovery, segments, catalog: log.replay.catalog, state: log.replay.summary.state })
}

impl Scan {
    /// Reads an entry that opening would find, and verifies its checksum.
    ///
    /// # Errors
    ///
    /// The entry was truncated, is lost, is outside the log, or cannot be read.
    pub fn entry(&self, index: Index) -> Result<Entry, Error> {
        let (segment, offset) = self.catalog.place_of(index)?;
        segment.read_entry(offset, index)
    }

    /// The state blob that opening would find: see [`Log::state`](crate::Log::state).
    pub fn state(&self) -> Option<&Bytes> {
        self.state.as_ref()
    }
}

impl ScannedSegment {
    fn new(SegmentFile { segment, header, .. }: &SegmentFile, log: Option<LogId>) -> ScannedSegment {
        let header = match header {
            Ok(header) if Some(header.log_id) != log => ScannedHeader::Foreign { id: header.log_id },
            Ok(header) => {
                let base = header.summary.base;
                let last = header.summary.last;
                ScannedHeader::Sound { next_batch: header.next_batch, base, last }
            }
            Err(Fault::Blank) => ScannedHeader::Blank,
            Err(Fault::Unreadable) => ScannedHeader::Unreadable,
            Err(Fault::Version(found)) => ScannedHeader::Version { found: *found },
        };
        let Segment { seq, path, bytes, .. } = &**segment;
        ScannedSegment { seq: *seq, path: path.clone(), bytes: *bytes, header, batches: Vec::new() }
    }
}

impl ScannedBatch {
    fn new(found: &FoundBatch, verdict: Verdict) -> ScannedBatch {
        let header = found.batch.as_ref().map(|batch| ScannedBatchHeader::new(&batch.header));
        ScannedBatch { seq: found.seq, offset: found.offset as u64, verdict, header }
    }
}

impl ScannedBatchHeader {
    fn new(header: &BatchHeader) -> ScannedBatchHeader {
        ScannedBatchHeader {
            bytes: header.total_bytes() as u64,
            entries: u64::from(header.count),
            first: if header.fills { Index::ZERO } else { header.first() },
            last: header.summary.last,
            base: header.summary.base,
            cuts: header.cuts_end,
            fills: header.fills,
            durable_batch: header.durable_batch,
            state: header.summary.state.clone(),
        }
    }
}
