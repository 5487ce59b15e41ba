//! A batch that gathers changes in memory, laid out as on disk.

use std::sync::Arc;

use bytes::Bytes;

use crate::damage::CorruptRanges;
use crate::entry::{Entry, EntryId, Index, Term};
use crate::format::{BatchHeader, LogSummary, NO_BITMAP, PAGE_BYTES, SECTOR_BYTES, batch_bytes};
use crate::segment::Segment;

/// Changes that are written as one batch: after a crash, all of them survive or none.
#[derive(Debug)]
pub(crate) struct Staged {
    /// The log after this batch. Its cuts are filled in by `seal`.
    pub(crate) summary: LogSummary,
    /// The header sector and the entries; after `seal` also the padding.
    pub(crate) buffer: Vec<u8>,
    /// Offset of each entry in the batch.
    pub(crate) offsets: Vec<u32>,
    /// The first entry of each run of equal terms.
    pub(crate) runs: Vec<EntryId>,
    /// Whether the batch removes entries from the end of the log before it appends its own.
    pub(crate) cuts: bool,
    /// Index of the first entry if the entries replace lost ones; `None` for a batch that follows
    /// the log.
    pub(crate) fills: Option<Index>,
    /// Bytes from the start of the batch to the end of its segment.
    room: u64,
    /// Bytes at the end of the segment that are reserved (see `SpaceClass`).
    reserve: u64,
    /// The new segment that this batch starts; `None` if it follows the previous batch.
    pub(crate) opens: Option<Arc<Segment>>,
}

/// What the header says about earlier batches. Known only when the batch is written.
#[derive(Debug)]
pub(crate) struct Seal {
    pub(crate) salt: u64,
    pub(crate) seq: u64,
    pub(crate) durable_batch: u64,
    pub(crate) chain: u32,
}

/// How much of a segment's reserve a change may use. On a full disk, state still fits where entries
/// do not, and a truncation, which frees space, fits where state does not.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpaceClass {
    /// This many bytes of entries: they use none of the reserve.
    Entries(usize),
    State,
    Truncation,
}

impl SpaceClass {
    pub(crate) fn entries(entries: &[Entry]) -> SpaceClass {
        if entries.is_empty() {
            SpaceClass::State
        } else {
            SpaceClass::Entries(entries.iter().map(|e| e.frame().len()).sum())
        }
    }

    /// Bytes of entries.
    pub(crate) fn bytes(self) -> usize {
        if let SpaceClass::Entries(bytes) = self { bytes } else { 0 }
    }

    /// Bytes that this change must leave free in a segment with this `reserve`.
    pub(crate) fn keeps_free(self, reserve: u64) -> u64 {
        match self {
            SpaceClass::Entries(_) => reserve,
            SpaceClass::State => PAGE_BYTES as u64,
            SpaceClass::Truncation => 0,
        }
    }
}

impl Staged {
    /// A batch without changes. Reuses the memory of a `retired` batch.
    pub(crate) fn new(
        retired: Option<Staged>,
        summary: LogSummary,
        (room, reserve): (u64, u64),
        opens: Option<Arc<Segment>>,
    ) -> Self {
        let (mut buffer, mut offsets, mut runs) =
            retired.map_or_else(Default::default, |batch| (batch.buffer, batch.offsets, batch.runs));
        buffer.clear();
        buffer.resize(SECTOR_BYTES, 0);
        offsets.clear();
        runs.clear();
        Staged { summary, buffer, offsets, runs, cuts: false, fills: None, room, reserve, opens }
    }

    /// Whether a change fits into this batch. A cut needs a batch without entries. Entries must fit
    /// within `bytes_max` and the segment.
    pub(crate) fn accepts(&self, cuts: bool, space: SpaceClass, bytes_max: usize) -> bool {
        let body_bytes = self.buffer.len() - SECTOR_BYTES + space.bytes();
        let fits = self.offsets.is_empty() || body_bytes <= bytes_max;
        let keeps_free = space.keeps_free(self.reserve);
        fits && (!cuts || self.offsets.is_empty()) && batch_bytes(body_bytes) as u64 + keeps_free <= self.room
    }

    /// Bytes of the segment that are left after this batch.
    pub(crate) fn room_after(&self) -> u64 {
        self.room - batch_bytes(self.buffer.len() - SECTOR_BYTES) as u64
    }

    /// Adds consecutive entries at the end of the log.
    pub(crate) fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) {
        self.take(entries);
        if let Some(last) = entries.last() {
            self.summary.last = last.id();
        }
        if let Some(state) = state {
            self.summary.state = Some(Bytes::copy_from_slice(state));
            self.summary.state_in_doubt = false;
        }
    }

    /// Adds consecutive entries that replace lost ones. Only for a new batch.
    pub(crate) fn fill(&mut self, entries: &[Entry]) {
        self.fills = entries.first().map(Entry::index);
        self.take(entries);
        let last = entries.last().expect("a repair has entries").id();
        if last.index > self.summary.last.index {
            self.summary.last = last;
        }
    }

    fn take(&mut self, entries: &[Entry]) {
        let bytes: usize = entries.iter().map(|entry| entry.frame().len()).sum();
        self.buffer.reserve(batch_bytes(self.buffer.len() - SECTOR_BYTES + bytes) - self.buffer.len());
        self.offsets.reserve(entries.len());
        let mut term = self.runs.last().map(|_| self.summary.last.term);
        for entry in entries {
            let id = entry.id();
            if term != Some(id.term) {
                self.runs.push(id);
                term = Some(id.term);
            }
            self.offsets.push(self.buffer.len() as u32);
            self.buffer.extend_from_slice(entry.frame());
        }
    }

    /// Index of the first entry. Without entries, the index after the end of the log.
    pub(crate) fn first(&self) -> Index {
        self.fills.unwrap_or_else(|| self.summary.first(self.offsets.len()))
    }

    /// Removes from `damage` what this batch repairs or truncates.
    pub(crate) fn update_corruption(&self, damage: &mut CorruptRanges) {
        let first = self.first();
        if self.fills.is_some() {
            damage.remove(first, first.plus(self.offsets.len() as u64));
        } else if self.cuts {
            damage.cut(first);
        }
        damage.clip(self.summary.base.index);
    }

    /// The term of an entry in this batch.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        let first = self.first();
        let run = self.runs.partition_point(|run| run.index <= index).checked_sub(1)?;
        (first <= index && index <= self.summary.last.index).then(|| self.runs[run].term)
    }

    /// Completes the header and the padding, and returns the header's checksum. `before` is the log
    /// before this batch, and is updated to the log after it.
    pub(crate) fn seal(&mut self, before: &mut LogSummary, seal: &Seal) -> u32 {
        let body_bytes = self.buffer.len() - SECTOR_BYTES;
        self.buffer.resize(batch_bytes(body_bytes), 0);
        let cuts = before.cuts;
        let cut = before.cut;
        // A repair never moves the end of the log back.
        let first = if self.fills.is_some() { self.summary.last.index.next() } else { self.first() };
        assert!(self.cuts || first > before.last.index, "a batch that replaces entries must be a cut");
        let cuts_end = self.cuts;
        let header = BatchHeader {
            salt: seal.salt,
            seq: seal.seq,
            durable_batch: seal.durable_batch,
            chain: seal.chain,
            body_crc: 0,
            body_bytes: u32::try_from(body_bytes).expect("limited by BATCH_BYTES_MAX"),
            count: u32::try_from(self.offsets.len()).expect("limited by BATCH_BYTES_MAX"),
            summary: LogSummary { cuts, cut, ..self.summary.clone() },
            cuts_end,
            fills: self.fills.is_some(),
            bitmap: NO_BITMAP,
            crc: 0,
        };
        before.advance(&self.summary, first, cuts_end);
        header.seal(&mut self.buffer)
    }
}
