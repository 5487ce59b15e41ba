//! A segment file: filled with zeros ahead of its use, mapped once, and read through slices of the
//! map.
//!
//! A segment gets its name only after its zeros are durable. So an existing segment has its space
//! on disk, and writing a batch cannot fail on a full disk. `fallocate` is not enough: it leaves
//! unwritten extents, and the first write to each of them adds a metadata write to the next sync.
//!
//! Recovery needs the zeros too: it tells a torn write from corruption by sectors that were never
//! written. So each page is written twice, also in a recycled segment.
//!
//! The log writes whole pages with `pwrite` and `fdatasync`, and has no other write path.
//! `benches/peers/README.md` has the measurements.
//!
//! | instead | why not |
//! |---|---|
//! | stores into the map | a store dirties a whole folio, and `msync` writes all of it: up to a megabyte for a record. A full disk or a bad sector is a signal, not an error |
//! | partial pages | the kernel reads the page first |
//! | zeros in small writes | they gain a little for batches of 4 KiB, and halve the throughput for batches of 1 MiB |
//! | direct I/O, also through `io_uring` | it is slightly faster, but `open(2)` advises against it for a mapped file, and every read of new entries would go to the disk |

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use bytes::Bytes;

use crate::entry::{DecodeError, Entry, HEADER_BYTES, Index};
use crate::error::Error;
use crate::format::{HEADER_PAGES, PAGE_BYTES, SEQ_MAX, is_zero};
use crate::fs::{File, Fs, Region};
use crate::planted::{self, Mistake};

/// Name of a segment that is being made. There is at most one.
pub(crate) const PREPARE_NAME: &str = "prepare.tmp";
/// Name of a former segment that may be used again. There is at most one.
pub(crate) const SPARE_NAME: &str = "spare.tmp";
/// Zeros written by one call.
const ZEROS_BYTES: usize = 256 << 10;
/// Zeros covered by one sync, if the segment is needed soon.
const SYNC_BYTES: u64 = 4 << 20;
/// Otherwise each call is synced, and followed by a pause this many times as long as the sync. A
/// sync of the log waits for everything that the disk was given before.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Bytes read by one call during recovery.
const READ_BYTES: usize = 1 << 20;
/// Fills a page that the disk cannot read. Zeros would look as if the page had never been written.
pub(crate) const UNREADABLE_BYTE: u8 = 0xdb;

/// An open and mapped segment file. Readers keep it alive after the file is removed.
pub(crate) struct Segment {
    pub(crate) seq: u64,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) file: Arc<dyn File>,
    /// Whether the file was created since the log was opened. Only then are all readers of its
    /// bytes known.
    fresh: bool,
    region: Arc<dyn Region>,
    /// The whole region. Only its published part may be read.
    map: Bytes,
    /// Bytes before this offset are durable and never change again.
    published: AtomicUsize,
    /// A header page is corrupt on disk: the next write to the segment repairs it.
    header_corrupt: AtomicBool,
}

/// Keeps the region alive for slices of the map.
struct MapOwner(Arc<dyn Region>);

impl AsRef<[u8]> for MapOwner {
    fn as_ref(&self) -> &[u8] {
        self.0.whole()
    }
}

/// The file is named `{seq:016x}.wal`, so names sort in the order of the segments.
fn path_of(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("{seq:016x}.wal"))
}

/// The segment number in a file name; `None` if the file is not a segment.
fn seq_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    let canonical = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    canonical.then(|| u64::from_str_radix(digits, 16).ok()).flatten().filter(|&seq| seq <= SEQ_MAX)
}

/// Stands for the map of a segment that is read only with system calls.
#[derive(Debug)]
struct Unmapped;

impl Region for Unmapped {
    fn whole(&self) -> &[u8] {
        &[]
    }
}

/// Number and path of each segment among the `names` in `dir`, oldest first.
pub(crate) fn segments_among(names: &[String], dir: &Path) -> Vec<(u64, PathBuf)> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| seq_of(name)).collect();
    numbers.sort_unstable();
    numbers.into_iter().map(|seq| (seq, path_of(dir, seq))).collect()
}

/// Makes segments from new files or from a spare one.
#[derive(Debug)]
pub(crate) struct SegmentMaker {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// A buffer of zeros to write from.
    zeros: Vec<u8>,
    /// A former segment, stored under [`SPARE_NAME`].
    spare: Option<Arc<Segment>>,
    /// Whether the segment that is being made is not needed soon. Another thread may clear it.
    pub(crate) has_time: Arc<AtomicBool>,
}

impl SegmentMaker {
    pub(crate) fn new(fs: Arc<dyn Fs>, dir: &Path) -> Self {
        SegmentMaker { fs, dir: dir.to_owned(), zeros: vec![0; ZEROS_BYTES], spare: None, has_time: Arc::default() }
    }

    /// Makes segment `seq` of zeros, durable under its name. Replaces an existing file of that
    /// name. It has the largest of the sizes, unless only a smaller spare is available: a log whose
    /// segments still grow must be able to continue on a full disk too.
    pub(crate) fn make(&mut self, seq: u64, sizes: RangeInclusive<u64>) -> Result<Arc<Segment>, Error> {
        let bytes = *sizes.end();
        match self.spare.take_if(Segment::release_map) {
            None => self.fill(seq, bytes, None),
            Some(spare) if spare.bytes == bytes => self.fill(seq, bytes, Some(spare)),
            Some(spare) if sizes.contains(&spare.bytes) => match self.fill(seq, bytes, None) {
                Err(error) if error.is_before_naming() => self.fill(seq, spare.bytes, Some(spare)),
                made => {
                    self.remove_spare(spare);
                    made
                }
            },
            Some(spare) => {
                self.remove_spare(spare);
                self.fill(seq, bytes, None)
            }
        }
    }

    /// Makes the segment of a spare of this size, or of a new file.
    fn fill(&self, seq: u64, bytes: u64, spare: Option<Arc<Segment>>) -> Result<Arc<Segment>, Error> {
        assert!(bytes.is_multiple_of(PAGE_BYTES as u64), "a segment consists of whole pages");
        let path = path_of(&self.dir, seq);
        let recycles = spare.is_some();
        let temporary = self.dir.join(if recycles { SPARE_NAME } else { PREPARE_NAME });
        let file = spare.map_or_else(|| self.fs.create(&temporary), |spare| Ok(spare.file.clone()));
        let filled = file.and_then(|file| self.zero(&*file, bytes, recycles).map(|()| file));
        let segment = filled.map_err(Error::preparing(&path)).and_then(|file| {
            // Map the file first: after the rename, no step may fail that would leave the segment
            // unused.
            let segment = Segment::new(seq, path, file, true)?;
            self.fs.rename(&temporary, &segment.path).map_err(Error::preparing(&segment.path))?;
            self.fs.sync_dir(&self.dir).map_err(Error::io("sync", &self.dir))?;
            Ok(segment)
        });
        if segment.is_err() {
            // A partly written file may be what fills the disk. If the removal fails, the next
            // attempt reuses the file.
            let _ = self.fs.remove(&temporary);
        }
        segment
    }

    fn remove_spare(&self, spare: Arc<Segment>) {
        // An open file would keep its disk space.
        drop(spare);
        if let Err(error) = self.fs.remove(&self.dir.join(SPARE_NAME)) {
            tracing::warn!(
                dir = %self.dir.display(), %error,
                "cannot remove a spare log segment; will retry at the next start"
            );
        }
    }

    fn zero(&self, file: &dyn File, bytes: u64, recycles: bool) -> io::Result<()> {
        if recycles && !planted::is(Mistake::RecycledUnderItsOldName) {
            // The old name must be durably gone before the contents are.
            self.fs.sync_dir(&self.dir)?;
        }
        if !recycles && self.has_time.load(Ordering::Relaxed) {
            // A checkpoint must not take the space meanwhile.
            file.take_room(bytes)?;
        }
        if recycles && planted::is(Mistake::RecycledAsItIs) { Ok(()) } else { self.write_zeros(file, bytes) }
    }

    /// Fills the file with zeros and syncs it.
    fn write_zeros(&self, file: &dyn File, bytes: u64) -> io::Result<()> {
        let mut offset = 0;
        while offset < bytes {
            let count = (bytes - offset).min(self.zeros.len() as u64);
            file.write_at(&self.zeros[..count as usize], offset)?;
            offset += count;
            if self.has_time.load(Ordering::Relaxed) {
                let began = Instant::now();
                file.sync()?;
                thread::sleep((PAUSE_FACTOR * began.elapsed()).min(PAUSE_MAX));
            } else if offset.is_multiple_of(SYNC_BYTES) {
                file.sync()?;
            }
        }
        file.sync()
    }

    /// Takes a segment without entries out of the directory. Keeps it as the spare if there is
    /// none. A segment from before the log was opened is not used again: an earlier opening may
    /// have given out its bytes. An error only wastes space, until the next opening removes the
    /// file.
    pub(crate) fn discard(&mut self, segment: Arc<Segment>) {
        let has_spare = self.spare.as_mut().is_some_and(Segment::release_map);
        let result = if has_spare || !segment.fresh {
            self.fs.remove(&segment.path)
        } else {
            self.fs.rename(&segment.path, &self.dir.join(SPARE_NAME)).map(|()| self.spare = Some(segment.clone()))
        };
        if let Err(error) = result {
            tracing::warn!(
                segment = %segment.path.display(), %error,
                "cannot remove a purged log segment; will retry at the next start"
            );
        }
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Segment({}, {} of {} bytes published)", self.path.display(), self.published(), self.bytes)
    }
}

impl Segment {
    /// Maps the open file of segment `seq`. `fresh` says that the file was created since the log
    /// was opened.
    pub(crate) fn new(seq: u64, path: PathBuf, file: Arc<dyn File>, fresh: bool) -> Result<Arc<Segment>, Error> {
        let bytes = file.bytes().map_err(Error::io("measure", &path))?;
        let region = file.map().map_err(Error::io("map", &path))?;
        let map = Bytes::from_owner(MapOwner(region.clone()));
        Ok(Arc::new(Segment {
            seq,
            path,
            bytes,
            file,
            fresh,
            region,
            map,
            published: AtomicUsize::new(0),
            header_corrupt: AtomicBool::new(false),
        }))
    }

    /// The open file of segment `seq`, without a map: it is read with system calls only.
    pub(crate) fn unmapped(seq: u64, path: PathBuf, file: Arc<dyn File>) -> Result<Arc<Segment>, Error> {
        let bytes = file.bytes().map_err(Error::io("measure", &path))?;
        let region = Arc::new(Unmapped);
        let map = Bytes::new();
        Ok(Arc::new(Segment {
            seq,
            path,
            bytes,
            file,
            fresh: false,
            region,
            map,
            published: AtomicUsize::new(0),
            header_corrupt: AtomicBool::new(false),
        }))
    }

    /// Drops the map. Returns whether no reader holds the segment or bytes of it.
    fn release_map(self: &mut Arc<Self>) -> bool {
        let Some(segment) = Arc::get_mut(self) else { return false };
        segment.map = Bytes::new();
        Arc::get_mut(&mut segment.region).is_some()
    }

    /// Marks the bytes before `end` as durable and final.
    pub(crate) fn publish(&self, end: usize) {
        assert!(end <= self.bytes as usize, "published beyond the end of the segment");
        self.published.fetch_max(end, Ordering::Release);
    }

    /// Records that a header page is corrupt on disk.
    pub(crate) fn report_corrupt_header(&self) {
        self.header_corrupt.store(true, Ordering::Release);
    }

    /// Whether corruption was recorded since the last call.
    pub(crate) fn take_damage_report(&self) -> bool {
        self.header_corrupt.load(Ordering::Acquire) && self.header_corrupt.swap(false, Ordering::AcqRel)
    }

    /// End of the published part.
    pub(crate) fn published(&self) -> usize {
        self.published.load(Ordering::Acquire)
    }

    /// The published part from `start` on, without a copy.
    pub(crate) fn published_from(&self, start: usize) -> Bytes {
        self.map.slice(start..self.published())
    }

    /// Writes `data` at `offset`.
    pub(crate) fn write(&self, data: &[u8], offset: u64) -> Result<(), Error> {
        self.file.write_at(data, offset).map_err(Error::io("write", &self.path))
    }

    /// Writes this header page to each of the header pages.
    pub(crate) fn write_header(&self, page: &[u8]) -> Result<(), Error> {
        self.write(&page.repeat(HEADER_PAGES), 0)
    }

    /// Returns when everything written is durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.file.sync().map_err(Error::io("sync", &self.path))
    }

    /// Reads the bytes from `offset` on with system calls. Bytes that the disk cannot read, or that
    /// are beyond the end of the file, become [`UNREADABLE_BYTE`]. Their checksum then shows the
    /// corruption.
    pub(crate) fn read_lossy(&self, buffer: &mut [u8], offset: u64) {
        let present = self.bytes.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let (present, absent) = buffer.split_at_mut(present);
        absent.fill(UNREADABLE_BYTE);
        if self.file.read_at(present, offset).is_ok() {
            return;
        }
        let to_page = (offset.next_multiple_of(PAGE_BYTES as u64) - offset).min(present.len() as u64) as usize;
        let (head, pages) = present.split_at_mut(to_page);
        let mut at = offset;
        for part in std::iter::once(head).chain(pages.chunks_mut(PAGE_BYTES)) {
            if let Err(error) = self.file.read_at(part, at) {
                tracing::warn!(segment = %self.path.display(), offset = at, %error, "cannot read a log page from disk");
                part.fill(UNREADABLE_BYTE);
            }
            at += part.len() as u64;
        }
    }

    /// Reads the entry at `offset` with system calls and verifies its checksum.
    pub(crate) fn read_entry(&self, offset: u32, index: Index) -> Result<Entry, Error> {
        let offset = u64::from(offset);
        let mut frame = vec![0; HEADER_BYTES];
        let read = |buffer: &mut [u8], offset| self.file.read_at(buffer, offset).map_err(Error::io("read", &self.path));
        read(&mut frame, offset)?;
        if let Err(DecodeError::Short { needed, .. }) = Entry::frame_bytes_of(&frame) {
            frame.resize(needed, 0);
            read(&mut frame[HEADER_BYTES..], offset + HEADER_BYTES as u64)?;
        }
        Entry::expect_first(frame.into(), index).map_err(|source| Error::Unreadable { index, source })
    }

    /// Whether the whole file is readable and contains only zeros.
    pub(crate) fn is_zero(&self) -> bool {
        let mut buffer = vec![0; READ_BYTES];
        (0..self.bytes).step_by(READ_BYTES).all(|at| {
            let chunk = &mut buffer[..(self.bytes - at).min(READ_BYTES as u64) as usize];
            self.file.read_at(chunk, at).is_ok() && is_zero(chunk)
        })
    }

    /// One page, read as by [`Segment::read_lossy`].
    pub(crate) fn read_page(&self, page: u64) -> Vec<u8> {
        let mut buffer = vec![0; PAGE_BYTES];
        self.read_lossy(&mut buffer, page * PAGE_BYTES as u64);
        buffer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated_disk::SimFs;

    #[test]
    fn a_segment_that_is_not_needed_soon_is_synced_in_small_parts() {
        let operations = |has_time: bool| {
            let (dir, fs) = (tempfile::tempdir().unwrap(), Arc::new(SimFs::new(1)));
            let mut maker = SegmentMaker::new(fs.clone(), dir.path());
            maker.has_time.store(has_time, Ordering::Relaxed);
            maker.make(1, 0..=4 * ZEROS_BYTES as u64).unwrap();
            fs.operations()
        };
        assert_eq!(operations(true), operations(false) + 4);
    }

    #[test]
    fn segment_names_round_trip_and_other_files_are_ignored() {
        for seq in [1, 0xabc, SEQ_MAX] {
            let path = path_of(Path::new("dir"), seq);
            assert_eq!(seq_of(path.file_name().unwrap().to_str().unwrap()), Some(seq));
        }
        for name in [
            "LOCK",
            PREPARE_NAME,
            "1.wal",
            "000000000000000G.wal",
            "+00000000000000a.wal",
            "000000000000000A.wal",
            "8000000000000000.wal",
        ] {
            assert_eq!(seq_of(name), None, "{name}");
        }
    }
}
