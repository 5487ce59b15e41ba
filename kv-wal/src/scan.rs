//! Examines a log without opening it: predicts what opening would find.
//!
//! It takes no lock, maps nothing, and opens every file read-only. So it never changes a corrupt
//! directory.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::entry::{Entry, Index};
use crate::error::{Error, LogId};
use crate::format::Fault;
use crate::fs::{Fs, RealFs};
use crate::load::{SegmentFile, load, take_prepared};
use crate::recovery::{Recovery, Verdict};
use crate::segment::{Segment, segments_among};
use crate::walk::FoundBatch;

/// The contents of a directory, and what [`Log::open`](crate::Log::open) would make of them.
/// Created by [`scan`].
///
/// ```
/// use kv_wal::{Log, Options};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let (mut log, _) = Log::open(dir.path(), Options::default().with_segment_bytes(1 << 20))?;
/// log.append(&[], Some(b"state"))?;
/// log.close()?;
///
/// let scan = kv_wal::scan(dir.path())?;
/// println!("log {:?}: {}", scan.id, scan.recovery);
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
    pub(crate) segments: Vec<ScannedSegment>,
    catalog: Catalog,
    state: Option<Bytes>,
}

/// A segment file.
#[derive(Debug)]
pub(crate) struct ScannedSegment {
    path: PathBuf,
    pub(crate) header: ScannedHeader,
}

/// The state of a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScannedHeader {
    Sound,
    /// The segment was prepared and never started.
    Blank,
    /// Both pages are unreadable, or the header belongs to another segment.
    Unreadable,
    /// The segment belongs to another log.
    Foreign,
    /// A newer release wrote the segment.
    Version {
        found: u32,
    },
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
    scan_with(&RealFs, dir, |_, _, _| {})
}

/// The first segment for which [`Log::open`](crate::Log::open) would refuse the directory: it
/// belongs to another log, or a newer release wrote it.
pub fn refused_segment(scan: &Scan) -> Option<&Path> {
    let is_refused = |header| matches!(header, ScannedHeader::Foreign | ScannedHeader::Version { .. });
    scan.segments.iter().find(|segment| is_refused(segment.header)).map(|segment| segment.path.as_path())
}

/// Like [`scan`], on any file system. `observe` gets each batch with its verdict.
pub(crate) fn scan_with(
    fs: &dyn Fs,
    dir: &Path,
    observe: impl FnMut(&Segment, &FoundBatch, Verdict),
) -> Result<Scan, Error> {
    let names = fs.list(dir).map_err(Error::io("list", dir))?;
    let mut files = Vec::new();
    for (seq, path) in segments_among(&names, dir) {
        let file = fs.open_read(&path).map_err(Error::io("open", &path))?;
        files.push(SegmentFile::new(Segment::unmapped(seq, path, file)?));
    }
    let id = files.iter().find_map(|file| Some(file.header.as_ref().ok()?.log_id));
    let segments = files.iter().map(|file| ScannedSegment::new(file, id)).collect();
    take_prepared(&mut files);
    for file in &mut files {
        if file.header.as_ref().is_ok_and(|header| Some(header.log_id) != id) {
            file.header = Err(Fault::Unreadable);
        }
    }
    let log = load(&files, observe);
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
            Ok(header) if Some(header.log_id) != log => ScannedHeader::Foreign,
            Ok(_) => ScannedHeader::Sound,
            Err(Fault::Blank) => ScannedHeader::Blank,
            Err(Fault::Unreadable) => ScannedHeader::Unreadable,
            Err(Fault::Version(found)) => ScannedHeader::Version { found: *found },
        };
        ScannedSegment { path: segment.path.clone(), header }
    }
}
