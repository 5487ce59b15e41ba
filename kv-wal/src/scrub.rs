//! Verifies durable data before it is needed: reads every segment again from the disk itself, in
//! small steps. For programs that embed this crate.
//!
//! A batch is bad if its header or its body does not match its checksum. *Suspect* entries are
//! those that the next opening would lose because of that:
//!
//! - If the header of the batch is sound, the entries that recovery could not keep.
//! - Without a header, all entries of the batch, although they can still be read one by one.
//! - If two successive batches that cut the end of the log have lost their headers, everything
//!   before them.
//!
//! [`Log::repair`](crate::Log::repair) accepts suspect entries like lost ones.
//!
//! Reads bypass the page cache, which may still have data that the disk has lost. Only the
//! published part of a segment is read: it is durable and does not change. A segment is not
//! recycled while it is read.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::entry::Index;
use crate::error::{Damage, Error};
use crate::format::{BATCHES_AT, BatchHeader, HEADER_PAGES, LogSummary, PAGE_BYTES, SECTOR_BYTES, SegmentHeader};
use crate::fs::{File, Fs};
use crate::reader::Reader;
use crate::segment::{Segment, UNREADABLE_BYTE};
use crate::walk::pieces;

/// Bytes read by one call.
const READ_BYTES: usize = 256 << 10;
/// Bytes that a thread verifies between two pauses.
const STEP_BYTES: usize = 1 << 20;
/// Shortest time between two passes of a thread.
const PAUSE: Duration = Duration::from_secs(60);

/// For programs that embed this crate: finds corruption in a log before the data is needed.
///
/// Verifies the log pass by pass, in steps, on the thread that calls [`step`](Scrubber::step).
/// Created by [`Log::scrubber`](crate::Log::scrubber) or [`Wal::scrubber`](crate::Wal::scrubber).
/// To scrub on a thread of its own, use
/// [`Wal::scrub_in_background`](crate::Wal::scrub_in_background).
///
/// ```
/// use kv_wal::{Log, Options};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let (log, _) = Log::open(dir.path(), Options::default().with_segment_bytes(1 << 20))?;
/// let mut scrubber = log.scrubber();
/// loop {
///     let scrubbed = scrubber.step(1 << 20)?;
///     for lost in &scrubbed.suspects {
///         println!("{lost}: fetch intact copies and pass them to Log::repair");
///     }
///     if scrubbed.finished {
///         break;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Scrubber {
    fs: Arc<dyn Fs>,
    reader: Reader,
    buffer: AlignedBuffer,
    /// The segment being verified.
    cursor: Option<Cursor>,
    /// Number of the last segment verified in this pass.
    done: u64,
    /// How often the end of the log had been cut after the last sound header.
    cuts: Option<u32>,
}

/// The findings of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// Bytes read.
    pub bytes: u64,
    /// Corrupt batches and header pages, even if their contents no longer count.
    pub flaws: Vec<CorruptRegion>,
    /// Entries that the next opening would lose because of these flaws: repair them. See
    /// [`Reader::suspects`].
    pub suspects: Vec<Damage>,
    /// Whether the next opening could miss the newest state blob: append it again.
    pub is_state_suspect: bool,
    /// Whether the pass has ended. The next step starts a new one.
    pub finished: bool,
}

/// A corrupt batch or header page.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CorruptRegion {
    /// The segment file.
    pub path: PathBuf,
    /// Offset of the corrupt batch or page in the file.
    pub offset: u64,
}

/// The current position in a segment.
#[derive(Debug)]
struct Cursor {
    segment: Arc<Segment>,
    file: Arc<dyn File>,
    salt: u64,
    offset: usize,
    /// Whether the segment was the newest when it was opened.
    newest: bool,
}

impl Scrubber {
    pub(crate) fn new(fs: Arc<dyn Fs>, reader: Reader) -> Scrubber {
        Scrubber { fs, reader, buffer: AlignedBuffer::default(), cursor: None, done: 0, cuts: None }
    }

    /// Verifies the next batches: about `bytes_max` bytes, but at least one batch.
    ///
    /// # Errors
    ///
    /// A segment cannot be opened; the next call tries again. Unreadable data is not an error: it
    /// is reported as a flaw.
    pub fn step(&mut self, bytes_max: usize) -> Result<Scrubbed, Error> {
        let mut scrubbed = Scrubbed::default();
        while scrubbed.bytes < bytes_max.max(1) as u64 {
            if self.cursor.is_none() {
                self.cursor = self.next_segment(&mut scrubbed)?;
            }
            let Some(mut cursor) = self.cursor.take() else {
                (self.done, self.cuts, scrubbed.finished) = (0, None, true);
                break;
            };
            let end = cursor.segment.published();
            if cursor.offset < end {
                self.batch(&mut cursor, end, &mut scrubbed);
                self.cursor = Some(cursor);
            }
        }
        Ok(scrubbed)
    }

    /// Opens the next segment and verifies its header.
    fn next_segment(&mut self, scrubbed: &mut Scrubbed) -> Result<Option<Cursor>, Error> {
        while let Some((segment, newest)) = self.reader.segment_after(self.done) {
            let file = match self.fs.open_direct(&segment.path) {
                // The segment has been purged.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    self.done = segment.seq;
                    continue;
                }
                file => file.map_err(Error::io("open", &segment.path))?,
            };
            if segment.seq != self.done + 1 {
                // Segments in between have been purged.
                self.cuts = None;
            }
            self.done = segment.seq;
            self.buffer.forget();
            scrubbed.bytes += BATCHES_AT as u64;
            let pages: Vec<_> = (0..HEADER_PAGES).map(|page| self.header(&segment, &*file, page, scrubbed)).collect();
            if let Some(header) = pages.into_iter().flatten().next() {
                let summary = &header.summary;
                let first = header.summary.last.index.next();
                self.check_cuts(summary, first, false, (segment.seq, 0), scrubbed);
                return Ok(Some(Cursor { segment, file, salt: header.salt, offset: BATCHES_AT, newest }));
            }
            let whole = 0..segment.published();
            scrubbed.suspects.extend(self.reader.suspect(&segment, &whole, |_, _| true));
            scrubbed.is_state_suspect |= newest;
        }
        Ok(None)
    }

    fn header(
        &mut self,
        segment: &Segment,
        file: &dyn File,
        page: usize,
        scrubbed: &mut Scrubbed,
    ) -> Option<SegmentHeader> {
        let bytes = self.buffer.read(segment, file, page * PAGE_BYTES, PAGE_BYTES);
        let header = bytes.ok().and_then(|page| SegmentHeader::decode_page(page).ok());
        let header = header.filter(|header| header.seq == segment.seq);
        if header.is_none() {
            segment.report_corrupt_header();
            scrubbed.flaws.push(CorruptRegion { path: segment.path.clone(), offset: (page * PAGE_BYTES) as u64 });
        }
        header
    }

    /// Compares the cuts in a sound header with those after the last sound header. If the end was
    /// cut more than once in between, recovery cannot tell where. It then gives up everything
    /// before entry `first`, where it continues. Entries stored at `position` or later, such as
    /// repairs, are not affected.
    fn check_cuts(
        &mut self,
        next: &LogSummary,
        first: Index,
        cuts_end: bool,
        position: (u64, usize),
        scrubbed: &mut Scrubbed,
    ) {
        if self.cuts.is_some_and(|cuts| next.cuts.wrapping_sub(cuts) > 1) {
            scrubbed.suspects.extend(self.reader.suspect_before(first, position));
        }
        self.cuts = Some(next.cuts.wrapping_add(u32::from(cuts_end)));
    }

    /// Verifies the next batch, or skips the part without a readable header.
    fn batch(&mut self, cursor: &mut Cursor, end: usize, scrubbed: &mut Scrubbed) {
        let start = cursor.offset;
        let segment = cursor.segment.clone();
        let flaw = || CorruptRegion { path: segment.path.clone(), offset: start as u64 };
        let Some(header) = self.batch_header(cursor, end) else {
            // As in recovery, the next header of this segment ends the lost part.
            cursor.offset += PAGE_BYTES;
            while cursor.offset < end && self.batch_header(cursor, end).is_none() {
                cursor.offset += PAGE_BYTES;
            }
            scrubbed.bytes += (cursor.offset - start) as u64;
            scrubbed.flaws.push(flaw());
            scrubbed.suspects.extend(self.reader.suspect(&segment, &(start..cursor.offset), |_, _| true));
            if cursor.newest && cursor.offset >= segment.published() {
                scrubbed.is_state_suspect = true;
                let now = LogSummary { cuts: self.reader.cuts(), ..LogSummary::default() };
                self.check_cuts(&now, Index::new(u64::MAX), false, (segment.seq, end), scrubbed);
            }
            return;
        };
        let first = if header.fills { header.summary.last.index.next() } else { header.first() };
        self.check_cuts(&header.summary, first, header.cuts_end, (segment.seq, start), scrubbed);
        cursor.offset += header.total_bytes();
        scrubbed.bytes += header.total_bytes() as u64;
        if header.count > 0 && self.body_crc(cursor, start + SECTOR_BYTES..cursor.offset) != Some(header.body_crc) {
            scrubbed.flaws.push(flaw());
            let next = self.batch_header(cursor, end);
            let is_marked = !cursor.newest || next.is_some_and(|next| next.durable_batch >= header.seq);
            // Recovery keeps nothing of a corrupt batch unless a later header marks it as durable.
            let kept = if is_marked { self.kept(cursor, start, &header) } else { Vec::new() };
            let is_lost = |_, offset: usize| kept.binary_search(&offset).is_err();
            scrubbed.suspects.extend(self.reader.suspect(&segment, &(start..cursor.offset), is_lost));
        }
    }

    /// Offsets of the entries of a corrupt batch that recovery would keep, in order.
    fn kept(&mut self, cursor: &Cursor, start: usize, header: &BatchHeader) -> Vec<usize> {
        let mut body = Vec::with_capacity(header.total_bytes() - SECTOR_BYTES);
        let end = start + header.total_bytes();
        for page in (start..end).step_by(PAGE_BYTES) {
            let part = page.max(start + SECTOR_BYTES)..page + PAGE_BYTES;
            let bytes = part.len();
            match self.buffer.read(&cursor.segment, &*cursor.file, part.start, bytes) {
                Ok(part) => body.extend_from_slice(part),
                Err(_) => body.resize(body.len() + bytes, UNREADABLE_BYTE),
            }
        }
        let pieces = pieces(header, &body, false);
        pieces.iter().flat_map(|piece| &piece.offsets).map(|&offset| start + offset as usize).collect()
    }

    fn batch_header(&mut self, cursor: &Cursor, end: usize) -> Option<BatchHeader> {
        let page = self.buffer.read(&cursor.segment, &*cursor.file, cursor.offset, PAGE_BYTES).ok()?;
        let header = BatchHeader::decode(&page[..SECTOR_BYTES], cursor.salt).ok()?;
        (header.total_bytes() <= end - cursor.offset).then_some(header)
    }

    /// Checksum of the body; `None` if a part of it is unreadable.
    fn body_crc(&mut self, cursor: &Cursor, body: Range<usize>) -> Option<u32> {
        let mut crc = 0;
        let mut at = body.start;
        while at < body.end {
            let bytes = (body.end - at).min(READ_BYTES - at % PAGE_BYTES);
            crc = crc32c::crc32c_append(crc, self.buffer.read(&cursor.segment, &*cursor.file, at, bytes).ok()?);
            at += bytes;
        }
        Some(crc)
    }
}

/// A page-aligned buffer, as direct reads need it. It reads ahead and keeps what it has read, since
/// a batch is often only a page long.
#[derive(Debug, Default)]
struct AlignedBuffer {
    memory: Vec<u8>,
    /// The part of the present segment that is in memory.
    held: Range<usize>,
    /// A read of the bytes before this offset has failed. Until there, nothing is read ahead:
    /// otherwise, each read would meet the bad sector again, and a disk can take seconds for that.
    failed_before: usize,
}

impl AlignedBuffer {
    /// The next reads are from another segment, or are to find out what the disk has by then.
    fn forget(&mut self) {
        (self.held, self.failed_before) = (0..0, 0);
    }

    fn read(&mut self, segment: &Segment, file: &dyn File, offset: usize, bytes: usize) -> io::Result<&[u8]> {
        let wanted = offset / PAGE_BYTES * PAGE_BYTES..(offset + bytes).next_multiple_of(PAGE_BYTES);
        if wanted.start < self.held.start || self.held.end < wanted.end {
            // Later bytes may still change.
            let end = segment.published() / PAGE_BYTES * PAGE_BYTES;
            let ahead = if wanted.start < self.failed_before { 0 } else { end.min(wanted.start + READ_BYTES) };
            let ahead = wanted.start..ahead.max(wanted.end);
            if let Err(error) = self.fill(segment, file, ahead.clone()) {
                self.failed_before = self.failed_before.max(ahead.end);
                if ahead == wanted {
                    return Err(error);
                }
                // An unreadable page further on says nothing about the wanted ones.
                self.fill(segment, file, wanted)?;
            }
        }
        let at = self.first_aligned() + offset - self.held.start;
        Ok(&self.memory[at..at + bytes])
    }

    /// Reads whole pages.
    fn fill(&mut self, segment: &Segment, file: &dyn File, part: Range<usize>) -> io::Result<()> {
        self.held = 0..0;
        if self.memory.len() < part.len() + PAGE_BYTES {
            self.memory.resize(part.len().max(READ_BYTES) + PAGE_BYTES, 0);
        }
        let first = self.first_aligned();
        let buffer = &mut self.memory[first..first + part.len()];
        match file.read_at(buffer, part.start as u64) {
            // This disk does not support direct reads.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                segment.file.read_at(buffer, part.start as u64)?;
            }
            result => result?,
        }
        self.held = part;
        Ok(())
    }

    fn first_aligned(&self) -> usize {
        self.memory.as_ptr().align_offset(PAGE_BYTES)
    }
}

/// A thread that scrubs until this value is dropped.
#[derive(Debug)]
pub(crate) struct BackgroundScrub {
    stop: Arc<Stop>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Stop {
    requested: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    /// Waits for this time. Returns false as soon as the thread should stop.
    fn pause(&self, time: Duration) -> bool {
        let requested = self.requested.lock().unwrap_or_else(PoisonError::into_inner);
        let result = self.changed.wait_timeout_while(requested, time, |requested| !*requested);
        !*result.unwrap_or_else(PoisonError::into_inner).0
    }
}

impl BackgroundScrub {
    /// Reads at most `bytes_per_second`. Calls `report` for each step that finds corruption or ends
    /// a pass.
    pub(crate) fn start(
        mut scrubber: Scrubber,
        bytes_per_second: u64,
        mut report: impl FnMut(&Scrubbed) + Send + 'static,
    ) -> io::Result<BackgroundScrub> {
        let stop = Arc::<Stop>::default();
        let stopping = stop.clone();
        let work = move || {
            let mut pause = Duration::ZERO;
            while stopping.pause(pause) {
                pause = PAUSE;
                match scrubber.step(STEP_BYTES) {
                    Ok(scrubbed) => {
                        if !scrubbed.flaws.is_empty() || scrubbed.finished {
                            report(&scrubbed);
                        }
                        let paced = Duration::from_secs_f64(scrubbed.bytes as f64 / bytes_per_second.max(1) as f64);
                        pause = if scrubbed.finished { PAUSE.max(paced) } else { paced };
                    }
                    Err(error) => tracing::warn!(%error, "cannot scrub the log; will retry later"),
                }
            }
        };
        let guarded = move || {
            if catch_unwind(AssertUnwindSafe(work)).is_err() {
                tracing::error!("the scrub thread panicked: the log is no longer scrubbed");
            }
        };
        let thread = thread::Builder::new().name("kv-wal-scrub".to_owned()).spawn(guarded)?;
        Ok(BackgroundScrub { stop, thread: Some(thread) })
    }
}

impl Drop for BackgroundScrub {
    fn drop(&mut self) {
        *self.stop.requested.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.stop.changed.notify_all();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
