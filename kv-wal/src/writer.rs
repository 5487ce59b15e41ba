//! The write path of an open log: stages batches, writes and syncs them, and starts new segments.
//!
//! Why it is correct:
//!
//! - Space comes first. A batch is staged only when its place on disk exists, in the tail or in a
//!   segment from the pool. So a full disk is noticed before anything is accepted. The last pages
//!   of a segment are reserved for batches without entries, and the very last page for a
//!   truncation, which frees space.
//! - The header of a new segment is written only after the old segment is synced, and is synced
//!   before any batch follows. So a header proves that everything before it was durable, and only
//!   the newest segment can be torn.
//! - Readers see a batch only when it is durable. They never see bytes that a failed sync could
//!   take back.
//! - Nothing is retried after a failed write or sync: the log is poisoned.

use std::sync::{Arc, PoisonError, RwLock};

use crate::catalog::{Catalog, Placed};
use crate::damage::CorruptRanges;
use crate::entry::{Entry, EntryId, Index};
use crate::error::{Error, LogId};
use crate::format::{BATCHES_AT, CORRUPT_RANGES_MAX, LogSummary, SECTOR_BYTES, SegmentHeader, batch_bytes};
use crate::fs::Fs;
use crate::planted::{self, Mistake};
use crate::pool::Pool;
use crate::reader::Reader;
use crate::segment::Segment;
use crate::staged::{Seal, SpaceClass, Staged};
use crate::stats::Stats;

/// Proof that a sync has returned. What it covers survives a crash. Only
/// [`Log::sync`](crate::Log::sync) and [`Log::repair`](crate::Log::repair) create one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Durable {
    last: Index,
    batch: u64,
}

impl Durable {
    /// The last entry of the log at that sync.
    pub fn last(&self) -> Index {
        self.last
    }

    /// The sequence number of the last batch covered. It grows with each sync that had something to
    /// write.
    pub fn batch(&self) -> u64 {
        self.batch
    }
}

#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) id: LogId,
    pub(crate) batch_bytes_max: usize,
    pub(crate) catalog: Arc<RwLock<Catalog>>,
    pub(crate) pool: Pool,
    pub(crate) tail: Tail,
    /// The log after the last written batch.
    pub(crate) written: LogSummary,
    /// The lost entries after that batch.
    pub(crate) damage: CorruptRanges,
    /// Sequence number of the last written batch.
    pub(crate) seq: u64,
    /// Checksum of its header.
    pub(crate) chain: u32,
    /// Sequence number of the last durable batch.
    pub(crate) durable_batch: u64,
    /// Whether there are written entries that no later header marks as durable.
    pub(crate) unmarked: bool,
    /// Batches not yet written.
    pub(crate) staged: Vec<Staged>,
    /// Batches written and not yet synced.
    pub(crate) unsynced: Vec<Written>,
    /// Finished batches, kept to reuse their memory.
    pub(crate) retired: Vec<Staged>,
    pub(crate) stats: Stats,
}

/// The segment being written.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) segment: Arc<Segment>,
    pub(crate) salt: u64,
    /// Where the next batch goes.
    pub(crate) offset: u64,
    /// Its header page.
    pub(crate) header: Vec<u8>,
}

/// The point in the history of batches at which a segment starts.
#[derive(Debug)]
pub(crate) struct Position<'a> {
    pub(crate) log_id: LogId,
    /// The last written batch, which is durable, and the checksum of its header.
    pub(crate) seq: u64,
    pub(crate) chain: u32,
    pub(crate) summary: &'a LogSummary,
    pub(crate) damage: &'a CorruptRanges,
}

/// How many finished batches are kept for their memory.
const RETIRED_MAX: usize = 4;

/// A written batch and its position.
#[derive(Debug)]
pub(crate) struct Written {
    batch: Staged,
    segment: Arc<Segment>,
    offset: u32,
    /// Its length in the segment. A long batch has given up its buffer.
    bytes: usize,
}

impl Tail {
    /// Starts a segment that is all zeros. Its header is durable when this returns.
    pub(crate) fn start(fs: &dyn Fs, segment: Arc<Segment>, position: &Position<'_>) -> Result<Tail, Error> {
        let mut salt = [0; 8];
        if !planted::is(Mistake::RecycledAsItIs) {
            fs.random(&mut salt).map_err(Error::io("create a random salt for", &segment.path))?;
        }
        let header = SegmentHeader {
            log_id: position.log_id,
            seq: segment.seq,
            bytes: segment.bytes,
            salt: u64::from_le_bytes(salt),
            next_batch: position.seq + 1,
            chain: position.chain,
            summary: position.summary.clone(),
            damage: position.damage.clone(),
        };
        let page = header.encode();
        if !header.damage.is_empty() {
            // The first sector makes the page a header. The corrupt ranges in the later sectors
            // must be durable before it.
            let mut ranges = page.clone();
            ranges[..SECTOR_BYTES].fill(0);
            segment.write_header(&ranges)?;
            segment.sync()?;
        }
        segment.write_header(&page)?;
        segment.sync()?;
        Ok(Tail { segment, salt: header.salt, offset: BATCHES_AT as u64, header: page })
    }

    fn room(&self) -> u64 {
        self.segment.bytes - self.offset
    }
}

impl Writer {
    /// The log including all staged changes.
    pub(crate) fn summary(&self) -> &LogSummary {
        self.staged.last().map_or(&self.written, |batch| &batch.summary)
    }

    /// Proof for what is durable now.
    pub(crate) fn durable(&self) -> Durable {
        Durable { last: self.written.last.index, batch: self.durable_batch }
    }

    /// The lost entries, including all staged changes.
    pub(crate) fn damage(&self) -> CorruptRanges {
        let mut damage = self.damage.clone();
        if !damage.is_empty() {
            self.staged.iter().for_each(|batch| batch.update_corruption(&mut damage));
        }
        damage
    }

    /// Whether this many bytes of entries can be staged without waiting for a segment.
    pub(crate) fn is_ready(&mut self, bytes: usize) -> bool {
        let space = SpaceClass::Entries(bytes);
        let joins = |batch: &Staged| batch.accepts(false, space, self.batch_bytes_max);
        self.staged.last().is_some_and(joins)
            || !self.needs_segment(space)
            || self.pool.is_ready(self.segment_bytes_for(space))
    }

    /// Bytes left in the segment after everything staged.
    fn room(&self) -> u64 {
        self.staged.last().map_or_else(|| self.tail.room(), Staged::room_after)
    }

    /// The segment of the last staged batch.
    fn segment(&self) -> &Arc<Segment> {
        self.staged.iter().rev().find_map(|batch| batch.opens.as_ref()).unwrap_or(&self.tail.segment)
    }

    /// Whether a new batch needs another segment.
    fn needs_segment(&self, space: SpaceClass) -> bool {
        batch_bytes(space.bytes()) as u64 + space.keeps_free(self.pool.reserve_bytes(self.segment().bytes))
            > self.room()
    }

    /// The batch that takes a change: the last staged one if the change fits, otherwise a new one.
    pub(crate) fn batch(&mut self, cuts: bool, space: SpaceClass) -> Result<&mut Staged, Error> {
        if !self.staged.last().is_some_and(|batch| batch.accepts(cuts, space, self.batch_bytes_max)) {
            self.fresh_batch(space)?;
        }
        let batch = self.staged.last_mut().expect("a batch is staged");
        batch.cuts |= cuts;
        Ok(batch)
    }

    /// Size of a segment with room for a change of this class, and for the reserve.
    fn segment_bytes_for(&self, space: SpaceClass) -> u64 {
        let need = (BATCHES_AT + batch_bytes(space.bytes())) as u64;
        need + self.pool.reserve_bytes(2 * need)
    }

    fn fresh_batch(&mut self, space: SpaceClass) -> Result<(), Error> {
        let opens = if self.needs_segment(space) { Some(self.pool.take(self.segment_bytes_for(space))?) } else { None };
        let room = opens.as_ref().map_or_else(|| self.room(), |segment| segment.bytes - BATCHES_AT as u64);
        let segment_bytes = opens.as_ref().unwrap_or_else(|| self.segment()).bytes;
        let reserve = self.pool.reserve_bytes(segment_bytes);
        if room.saturating_sub(space.bytes() as u64) < segment_bytes / 2 {
            self.pool.hurry();
        }
        let summary = self.summary().clone();
        self.staged.push(Staged::new(self.retired.pop(), summary, (room, reserve), opens));
        Ok(())
    }

    /// Stages entries that follow the log or replace its end.
    pub(crate) fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), Error> {
        let cuts = entries.first().is_some_and(|first| first.index() <= self.summary().last.index);
        self.batch(cuts, SpaceClass::entries(entries))?.append(entries, state);
        self.stats.entries_appended += entries.len() as u64;
        Ok(())
    }

    /// The id of an entry in the log, durable or not.
    pub(crate) fn id_of(&self, index: Index, reader: &Reader) -> Result<EntryId, Error> {
        let LogSummary { base, last, .. } = self.summary();
        if index == base.index {
            return Ok(*base);
        }
        // Search the newest batches first: they may have replaced entries of older ones.
        let written = self.unsynced.iter().map(|written| &written.batch);
        let staged = written.chain(&self.staged).rev().find_map(|batch| batch.term(index));
        let gone = Error::OutOfRange { index, base: base.index, last: last.index };
        staged.or_else(|| reader.term(index)).map(|term| EntryId::new(term, index)).ok_or(gone)
    }

    /// Stages a new end of the log.
    pub(crate) fn cut(&mut self, base: EntryId, last: EntryId) -> Result<(), Error> {
        let summary = &mut self.batch(true, SpaceClass::Truncation)?.summary;
        (summary.base, summary.last) = (base, last);
        Ok(())
    }

    /// Stages a new base.
    pub(crate) fn rebase(&mut self, base: EntryId) -> Result<(), Error> {
        self.batch(false, SpaceClass::Truncation)?.summary.base = base;
        Ok(())
    }

    /// Replaces lost entries durably. An empty batch after them marks them as durable; without it,
    /// the next opening would count them as lost again.
    pub(crate) fn fill(&mut self, entries: &[Entry]) -> Result<(), Error> {
        self.sync()?;
        self.fresh_batch(SpaceClass::entries(entries))?;
        self.staged.last_mut().expect("a batch is staged").fill(entries);
        self.sync()?;
        self.mark(SpaceClass::State)
    }

    /// Writes the staged batches. After an error, the writer must not be used.
    pub(crate) fn write(&mut self) -> Result<(), Error> {
        let mut staged = std::mem::take(&mut self.staged);
        for batch in staged.drain(..) {
            let written = self.write_batch(batch)?;
            self.unsynced.push(written);
        }
        self.staged = staged;
        Ok(())
    }

    /// Writes the staged batches and returns when they are durable. After an error, the writer must
    /// not be used.
    pub(crate) fn sync(&mut self) -> Result<(), Error> {
        self.write()?;
        if !self.unsynced.is_empty() {
            self.sync_tail()?;
            self.publish();
            self.purge();
        }
        Ok(())
    }

    /// Marks all synced entries as durable, with an empty batch if necessary, so that the next
    /// opening need not rewrite them. `space` says how much of the reserve the mark may take.
    pub(crate) fn mark(&mut self, space: SpaceClass) -> Result<(), Error> {
        if self.unmarked {
            self.batch(false, space)?;
        }
        self.sync()
    }

    fn write_batch(&mut self, mut batch: Staged) -> Result<Written, Error> {
        if let Some(segment) = batch.opens.take() {
            self.rotate(segment)?;
        }
        batch.update_corruption(&mut self.damage);
        let salt = self.tail.salt;
        let durable_batch = self.durable_batch;
        let chain = self.chain;
        self.unmarked = !batch.offsets.is_empty() || (self.unmarked && durable_batch < self.seq);
        self.chain = batch.seal(&mut self.written, &Seal { salt, seq: self.seq + 1, durable_batch, chain });
        self.seq += 1;
        let Tail { segment, offset, .. } = &mut self.tail;
        segment.write(&batch.buffer, *offset)?;
        let bytes = batch.buffer.len();
        if batch.buffer.capacity() > 2 * self.batch_bytes_max {
            batch.buffer = Vec::new();
        }
        let written = Written { segment: segment.clone(), offset: *offset as u32, bytes, batch };
        *offset += bytes as u64;
        self.stats.batches_written += 1;
        self.stats.bytes_written += bytes as u64;
        Ok(written)
    }

    fn rotate(&mut self, segment: Arc<Segment>) -> Result<(), Error> {
        if !planted::is(Mistake::SealedSegmentNotSynced) {
            self.sync_tail()?;
        }
        if self.damage.ranges().len() > CORRUPT_RANGES_MAX {
            // The header has no room for more. The next opening knows only what the header says.
            self.damage = self.damage.coarse(CORRUPT_RANGES_MAX);
            self.catalog.write().unwrap_or_else(PoisonError::into_inner).remove_lost(&self.damage);
        }
        let summary = &self.written;
        let damage = &self.damage;
        let position = Position { log_id: self.id, seq: self.seq, chain: self.chain, summary, damage };
        let tail = Tail::start(&*self.fs, segment, &position)?;
        self.catalog.write().unwrap_or_else(PoisonError::into_inner).add_segment(tail.segment.clone());
        self.tail = tail;
        self.stats.rotations += 1;
        Ok(())
    }

    fn sync_tail(&mut self) -> Result<(), Error> {
        let Tail { segment, header, .. } = &self.tail;
        if segment.take_damage_report() {
            segment.write_header(header)?;
        }
        if !planted::is(Mistake::NoSync) {
            segment.sync()?;
        }
        self.durable_batch = self.seq;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Makes newly durable entries visible to readers.
    fn publish(&mut self) {
        let mut catalog = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        for Written { batch, segment, offset, bytes } in self.unsynced.drain(..) {
            segment.publish(offset as usize + bytes);
            if batch.cuts {
                catalog.cut(batch.first());
            }
            let first = batch.first();
            let offsets = &batch.offsets[..];
            let runs = &batch.runs[..];
            catalog.place(Placed { first, segment: &segment, offset, offsets, runs });
            catalog.set_bounds(batch.summary.base, batch.summary.last);
            if batch.buffer.capacity() > 0 && self.retired.len() < RETIRED_MAX {
                self.retired.push(batch);
            }
        }
        catalog.set_cuts(self.written.cuts);
        if catalog.is_damaged() || !self.damage.is_empty() {
            catalog.set_corruption(self.damage.clone());
        }
    }

    /// Removes the oldest segments that hold no durable entry. Removing them in order leaves no gap
    /// after a crash.
    pub(crate) fn purge(&mut self) {
        if !self.damage.is_empty() {
            // While entries are lost, a segment without known entries may still hold some of them.
            return;
        }
        let purged = self.catalog.write().unwrap_or_else(PoisonError::into_inner).take_empty_segments();
        purged.into_iter().for_each(|segment| self.pool.discard(segment));
    }
}
