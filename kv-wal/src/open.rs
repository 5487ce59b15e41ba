//! Opens a log and recovers it after a crash.
//!
//! 1. Lock the directory.
//! 2. Sync every file and the directory, then read. After a failed sync, the page cache may show
//!    bytes that the disk does not have. From here on, a kill of this process cannot lose what was
//!    read.
//! 3. Read all segment headers, then each segment. Reads use system calls and not the map, so that
//!    a bad sector is an error and not a signal.
//! 4. Replay the batches (see `recovery`).
//! 5. Make the newest segment durable as it was found. Rewrite its header and every accepted batch
//!    that no later header marks as durable: a failed sync may have left them only in the page
//!    cache. Erase a torn batch and everything after it. Sync. Now everything accepted is durable,
//!    and a later opening finds nothing else.
//! 6. Continue writing at the end of the newest segment. If something in it is corrupt, start a new
//!    segment, whose header records the lost entries.
//!
//! Step 5 works in place, so it relies on assumption A7 of `FORMAT.md`: rewriting a sector with the
//! same bytes is harmless. If such a write fails, the log does not open.
//!
//! | instead | why not |
//! |---|---|
//! | copy the tail into a new segment | after an interrupted recovery, truncated batches could reappear and override acknowledged entries. A log on a full disk could not open |
//! | erase a torn batch with zeros | if their sync fails, the page cache shows zeros while the disk has the old batches, and the next recovery sees nothing to erase |

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, RwLock};

use crate::error::{Error, LogId};
use crate::format::{BATCHES_AT, BatchHeader, Fault, SECTOR_BYTES, VERSION, erased_sector};
use crate::fs::{Fs, Lock};
use crate::load::{Leftover, LoadedLog, SegmentFile, load, take_prepared};
use crate::options::Options;
use crate::planted::{self, Mistake};
use crate::pool::Pool;
use crate::recovery::Recovery;
use crate::segment::{PREPARE_NAME, SPARE_NAME, Segment, segments_among};
use crate::stats::Stats;
use crate::writer::{Position, Tail, Writer};

/// Bytes erased by one write.
const ERASED_AT_ONCE: usize = 1 << 20;

/// The parts of an open log.
#[derive(Debug)]
pub(crate) struct Opened {
    pub(crate) writer: Writer,
    pub(crate) lock: Box<dyn Lock>,
    pub(crate) recovery: Recovery,
}

/// Opens the log in `dir`: the steps are at the top of this file.
pub(crate) fn open(fs: Arc<dyn Fs>, dir: &Path, options: Options) -> Result<Opened, Error> {
    fs.create_dir_all(dir).map_err(Error::io("create", dir))?;
    let lock = lock(&*fs, dir)?;
    let mut files = open_segments(&*fs, dir)?;
    let prepared = take_prepared(&mut files);
    check_ids(&files, options.expect)?;
    let mut log = load(&files, |_, _, _| {});
    rewrite_unproven(&log)?;
    let recovery = log.recovery();
    let can_continue = log.can_continue();
    // Left by an opening that started a new segment and was then interrupted.
    erase(log.superseded.as_ref())?;
    if can_continue {
        erase(log.leftover.as_ref())?;
    }
    let writer = start_writer(fs, dir, options, &mut log, prepared)?;
    if !can_continue {
        // The torn part may hold the only proof that a corrupt batch was durable. Erase it after
        // the header of the new segment has recorded the corruption.
        erase(log.leftover.as_ref())?;
    }
    Ok(Opened { writer, lock, recovery })
}

fn lock(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn Lock>, Error> {
    let path = dir.join("LOCK");
    fs.lock(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Locked { path },
        _ => Error::io("lock", &path)(error),
    })
}

/// Opens and syncs the segments of the directory, oldest first.
fn open_segments(fs: &dyn Fs, dir: &Path) -> Result<Vec<SegmentFile>, Error> {
    let names = fs.list(dir).map_err(Error::io("list", dir))?;
    for name in names.iter().filter(|name| [PREPARE_NAME, SPARE_NAME].contains(&name.as_str())) {
        let path = dir.join(name);
        fs.remove(&path).map_err(Error::io("remove", &path))?;
    }
    let mut files = Vec::new();
    for (seq, path) in segments_among(&names, dir) {
        let file = fs.open(&path).map_err(Error::io("open", &path))?;
        let segment = Segment::new(seq, path, file, false)?;
        segment.sync()?;
        files.push(SegmentFile::new(segment));
    }
    fs.sync_dir(dir).map_err(Error::io("sync", dir))?;
    Ok(files)
}

/// Checks that all segments belong to one log and have a supported version.
fn check_ids(files: &[SegmentFile], expect: Option<LogId>) -> Result<(), Error> {
    let mut expected = expect;
    for SegmentFile { segment, header, .. } in files {
        let path = segment.path.clone();
        match header {
            Ok(header) => {
                let found = header.log_id;
                let expected = *expected.get_or_insert(header.log_id);
                if found != expected {
                    return Err(Error::ForeignSegment { path, found, expected });
                }
            }
            Err(Fault::Version(found)) => return Err(Error::Version { path, found: *found, supported: VERSION }),
            Err(Fault::Blank | Fault::Unreadable) => {}
        }
    }
    Ok(())
}

/// Rewrites everything in the newest segment that no header marks as durable. If a crash or a
/// failed sync interrupts this, the next opening repeats it.
fn rewrite_unproven(log: &LoadedLog) -> Result<(), Error> {
    let Some((segment, header)) = &log.newest else { return Ok(()) };
    // Never extend a shortened file.
    let has_header = segment.bytes >= BATCHES_AT as u64;
    if has_header && !planted::is(Mistake::OpenedWithoutWritingTheHeaderAgain) {
        segment.write_header(&header.encode())?;
    }
    let unmarked = &log.replay.tail.unmarked[..];
    for range in if planted::is(Mistake::OpenedWithoutWritingAgain) { &[] } else { unmarked } {
        segment.write(&reread(segment, range, header.salt)?, range.start as u64)?;
    }
    segment.sync()
}

/// Erases a torn batch and everything after it. No caller was told that any of it is durable. If a
/// crash interrupts this, the next opening finds the same batches or fewer, and repeats it.
fn erase(leftover: Option<&Leftover>) -> Result<(), Error> {
    // Erased sectors are erased again: the disk may still hold what was there before.
    let Some(Leftover { segment, salt, start, written_bytes, .. }) =
        leftover.filter(|leftover| leftover.written_bytes > 0)
    else {
        return Ok(());
    };
    if planted::is(Mistake::CutButNotErased) {
        return Ok(());
    }
    let erased = if planted::is(Mistake::ErasedByZeros) { [0; SECTOR_BYTES] } else { erased_sector(*salt) };
    let erased = erased.repeat(ERASED_AT_ONCE / SECTOR_BYTES);
    for at in (0..*written_bytes).step_by(ERASED_AT_ONCE) {
        let part = &erased[..ERASED_AT_ONCE.min(written_bytes - at)];
        segment.write(part, (start + at) as u64)?;
    }
    segment.sync()
}

/// Reads a batch again that was found intact.
fn reread(segment: &Segment, range: &Range<usize>, salt: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; range.len()];
    segment.read_lossy(&mut bytes, range.start as u64);
    if !BatchHeader::is_batch(&bytes, salt) {
        return Err(Error::io("read", &segment.path)(io::Error::other(
            "the disk returned different data on a second read",
        )));
    }
    // A batch without entries is valid even if the file ends within it. Never extend the file.
    bytes.truncate(segment.bytes as usize - range.start);
    Ok(bytes)
}

/// Creates the writer, which continues at the end of the log.
fn start_writer(
    fs: Arc<dyn Fs>,
    dir: &Path,
    options: Options,
    log: &mut LoadedLog,
    prepared: Vec<SegmentFile>,
) -> Result<Writer, Error> {
    let can_continue = log.can_continue();
    let id = log.id;
    let segments = std::mem::take(&mut log.segments);
    let mut replay = std::mem::take(&mut log.replay);
    let id = match id.or(options.expect) {
        Some(id) => id,
        None if segments.is_empty() => random_id(&*fs, dir)?,
        None => return Err(Error::Nameless { dir: dir.to_owned() }),
    };
    let newest_seq = segments.back().map_or(0, |segment| segment.seq);
    let ready = take_next_prepared(&*fs, options, newest_seq + 1, prepared)?;
    let unmarked = replay.tail.unmarked_entries > 0;
    let mut pool = Pool::new(fs.clone(), dir, options, newest_seq + 1, ready)?;
    let tail = match &log.newest {
        Some((_, header)) if can_continue => {
            let segment = segments.back().expect("the newest segment is among them").clone();
            Tail { segment, salt: header.salt, offset: replay.tail.end as u64, header: header.encode() }
        }
        _ => {
            let summary = &replay.summary;
            let damage = &replay.damage;
            let position = Position { log_id: id, seq: replay.seq, chain: replay.chain, summary, damage };
            Tail::start(&*fs, pool.take(BATCHES_AT as u64)?, &position)?
        }
    };
    pool.prepare_ahead();
    // No writes wait for the disk yet.
    pool.hurry();
    segments.into_iter().for_each(|segment| replay.catalog.add_segment(segment));
    if !can_continue {
        replay.catalog.add_segment(tail.segment.clone());
    }
    let mut writer = Writer {
        fs,
        id,
        batch_bytes_max: options.batch_bytes_max,
        catalog: Arc::new(RwLock::new(replay.catalog)),
        pool,
        tail,
        written: replay.summary,
        damage: replay.damage,
        seq: replay.seq,
        chain: replay.chain,
        durable_batch: replay.seq,
        unmarked,
        staged: Vec::new(),
        unsynced: Vec::new(),
        retired: Vec::new(),
        stats: Stats::default(),
    };
    writer.purge();
    Ok(writer)
}

/// The prepared segment that can be used next, if there is one. Removes the other prepared
/// segments.
fn take_next_prepared(
    fs: &dyn Fs,
    options: Options,
    next_seq: u64,
    prepared: Vec<SegmentFile>,
) -> Result<Option<Arc<Segment>>, Error> {
    let mut ready = None;
    for SegmentFile { segment, is_zeros, .. } in prepared {
        if is_zeros && segment.seq == next_seq && segment.bytes == options.bytes_of_segment(next_seq) {
            ready = Some(segment);
        } else {
            fs.remove(&segment.path).map_err(Error::io("remove", &segment.path))?;
        }
    }
    Ok(ready)
}

fn random_id(fs: &dyn Fs, dir: &Path) -> Result<LogId, Error> {
    let mut id = [0; 16];
    fs.random(&mut id).map_err(Error::io("create a random id for", dir))?;
    Ok(LogId(id))
}
