//! Decides which batches count after a crash. Pure: findings in, the log out.
//!
//! A batch that is not intact is either torn or corrupt. Confusing the two loses data or
//! availability:
//!
//! - *Torn*: the machine stopped while the batch was written. No caller was told that it is
//!   durable, so it is cut.
//! - *Corrupt*: the batch was durable once. It counts as acknowledged, so its entries are reported
//!   as lost.
//!
//! [`judge`] implements this table. A1 to A8 are the assumptions about disks in `FORMAT.md`.
//!
//! | evidence  | marked durable by a later header | verdict |
//! |-----------|----------------------------------|---------|
//! | intact    | any                              | accept  |
//! | unwritten | no                               | torn    |
//! | unwritten | yes                              | corrupt |
//! | corrupt   | any                              | corrupt |
//!
//! - Unwritten, not marked: a sync that covered the batch would have written the sector (A2), and
//!   no disk turns a written sector into zeros (A5).
//! - Unwritten, marked: the batch was durable, whatever has happened to it since.
//! - Corrupt: a sector is written as a whole or not at all (A1). An interrupted write leaves
//!   unwritten sectors, and no corrupt ones.
//!
//! The batches are then replayed in the order of their sequence numbers. A torn batch ends the log:
//! everything after it belongs to the same sync, which did not return. Only the newest segment can
//! contain one, because a segment is started only when everything before it is durable.
//!
//! After corrupt batches, the next sound header describes the log at that point: its base, its last
//! entry, and how often its end had been cut. This bounds what the lost batches can have contained.
//! If the header of a corrupt batch is sound and a later header marks the batch as durable, its
//! entries with matching checksums are kept.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::catalog::{Catalog, Placed};
use crate::damage::CorruptRanges;
use crate::entry::{EntryId, Index};
use crate::error::Damage;
use crate::format::{CORRUPT_RANGES_MAX, LogSummary, SegmentHeader};
use crate::planted::{self, Mistake};
use crate::segment::Segment;
use crate::walk::{Batch, Evidence, FoundBatch};

/// What [`Log::open`](crate::Log::open) found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// The condition of the log.
    pub report: Report,
    /// The entry before the first one.
    pub base: EntryId,
    /// The last entry; the base if the log is empty.
    pub last: EntryId,
    /// Number of readable entries.
    pub entries_recovered: u64,
    /// Number of entries that were written again because no later header marks them as durable.
    pub entries_rewritten: u64,
    /// Number of segments read.
    pub segments: u64,
}

/// The condition in which a log was found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Report {
    /// Nothing is missing.
    Clean,
    /// A write was interrupted and has been cut. No caller was told that it is durable.
    Torn {
        /// Bytes cut: whole pages, up to the last one that was written.
        bytes: u64,
    },
    /// Entries that may have been acknowledged are lost. The log accepts no entries until they are
    /// repaired ([`Log::repair`](crate::Log::repair)) or given up
    /// ([`Log::truncate_suffix`](crate::Log::truncate_suffix)).
    Damaged {
        /// The lost entries in order. Empty if only the state is in doubt.
        ranges: Vec<Damage>,
        /// Whether a state blob newer than [`Log::state`](crate::Log::state) may have been lost.
        state_in_doubt: bool,
    },
}

/// The verdict on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The batch counts.
    Accept,
    /// The batch was never completely written. It is cut, with everything after it.
    Torn,
    /// The batch was durable, and some or all of it can no longer be read.
    Damaged,
}

/// The table at the top of this file.
fn judge(evidence: Evidence, marked_durable: bool) -> Verdict {
    let torn = planted::is(Mistake::DamagedTakenForTorn);
    let end = planted::is(Mistake::DamagedTakenForTheEnd);
    if evidence == Evidence::Corrupt && (torn && !marked_durable || end) {
        return Verdict::Torn;
    }
    match (evidence, marked_durable) {
        (Evidence::Intact, _) => Verdict::Accept,
        (Evidence::Unwritten, false) => Verdict::Torn,
        (Evidence::Unwritten, true) | (Evidence::Corrupt, _) => Verdict::Damaged,
    }
}

/// The log as replayed so far.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    pub(crate) catalog: Catalog,
    pub(crate) summary: LogSummary,
    pub(crate) damage: CorruptRanges,
    /// Sequence number of the last accepted batch.
    pub(crate) seq: u64,
    /// Checksum of its header.
    pub(crate) chain: u32,
    /// Whether batches are lost and no sound header has followed yet.
    lost: bool,
    pub(crate) tail: TailFound,
}

/// The segment that was replayed last.
#[derive(Debug, Default)]
pub(crate) struct TailFound {
    /// End of the last accepted batch, as an offset in the segment.
    pub(crate) end: usize,
    /// Accepted batches that no later header marks as durable, as ranges in the segment.
    pub(crate) unmarked: Vec<Range<usize>>,
    pub(crate) unmarked_entries: u64,
    /// Start of a torn batch.
    pub(crate) torn_at: Option<usize>,
    /// Whether the segment has corruption, or could not be read at all.
    pub(crate) damaged: bool,
}

impl Replay {
    /// The log before its first batch. `first` is the oldest sound segment header. Its entries
    /// should have been purged with earlier segments, so they count as lost until a later base
    /// passes them.
    pub(crate) fn starting_at(first: &SegmentHeader) -> Self {
        let summary = &first.summary;
        let mut damage = CorruptRanges::default();
        damage.add(summary.base.index.next(), summary.last.index.next());
        Replay {
            catalog: Catalog::starting_at(summary.base, summary.last),
            summary: summary.clone(),
            damage,
            seq: first.next_batch - 1,
            chain: first.chain,
            ..Replay::default()
        }
    }

    /// Skips a segment without a readable header.
    pub(crate) fn lose_segment(&mut self) {
        self.lost = true;
        self.tail.damaged = true;
    }

    /// Replays a segment: its header, and the batches found in it. `later` says whether another
    /// segment was started after it, which proves all its batches durable. Calls `observe` with the
    /// verdict on each batch.
    pub(crate) fn segment(
        &mut self,
        segment: &Arc<Segment>,
        header: &SegmentHeader,
        found: Vec<FoundBatch>,
        later: bool,
        mut observe: impl FnMut(&FoundBatch, Verdict),
    ) {
        self.header(header);
        self.tail = TailFound { end: crate::format::BATCHES_AT, ..TailFound::default() };
        let inside = found.iter().filter_map(|found| Some(found.batch.as_ref()?.header.durable_batch)).max();
        let marked = if later { u64::MAX } else { inside.unwrap_or(0) };
        for found in found {
            let verdict = judge(found.evidence, found.seq <= marked);
            observe(&found, verdict);
            match verdict {
                Verdict::Accept => self.accept(segment, found, marked),
                Verdict::Damaged => {
                    self.tail.damaged = true;
                    self.accept(segment, found, marked);
                }
                Verdict::Torn => {
                    self.tail.torn_at = Some(found.offset);
                    break;
                }
            }
        }
        // The headers of a shortened file may claim more than it contains.
        segment.publish(self.tail.end.min(segment.bytes as usize));
    }

    /// Applies a sound segment header. It describes the log before the segment's first batch.
    fn header(&mut self, header: &SegmentHeader) {
        if self.lost || self.seq + 1 < header.next_batch {
            let next = &header.summary;
            self.bridge(next, next.last.index.next());
            self.summary.clone_from(next);
            self.update_catalog();
            (self.seq, self.chain) = (header.next_batch - 1, header.chain);
        }
        // Only this header knows what was lost at the end of the previous segment.
        self.summary.state_in_doubt = header.summary.state_in_doubt;
        self.damage.add_all(&header.damage);
    }

    /// Applies what is left of a batch. Without a sound header, it only shows that something is
    /// lost.
    fn accept(&mut self, segment: &Arc<Segment>, found: FoundBatch, marked: u64) {
        let FoundBatch { seq, evidence, batch, offset } = found;
        let Some(Batch { header, mut pieces }) = batch else {
            self.lost = true;
            return;
        };
        if evidence != Evidence::Intact && seq > marked {
            // These entries may be only in the page cache, and the batch cannot be rewritten as it
            // was.
            pieces.clear();
        }
        let end = offset + header.total_bytes();
        let last = header.summary.last.index.next();
        let first = if header.fills { last } else { header.first() };
        self.bridge(&header.summary, first);
        if header.cuts_end {
            self.catalog.cut(first);
            self.damage.cut(first);
        }
        self.damage.add(first, last);
        for piece in &pieces {
            let offset = offset as u32;
            let offsets = &piece.offsets[..];
            let runs = &piece.runs[..];
            self.catalog.place(Placed { first: piece.first, segment, offset, offsets, runs });
            self.damage.remove(piece.first, piece.end());
        }
        self.summary.advance(&header.summary, first, header.cuts_end);
        self.update_catalog();
        (self.seq, self.chain, self.tail.end) = (seq, header.crc, end);
        if evidence == Evidence::Intact && seq > marked {
            self.tail.unmarked.push(offset..end);
            self.tail.unmarked_entries += u64::from(header.count);
        }
    }

    /// Moves from the replayed log to `next`, the log that a sound header saw before its batch. The
    /// batch starts with entry `first`. Everything that must have come between is lost; between
    /// intact neighbours, that is nothing.
    fn bridge(&mut self, next: &LogSummary, first: Index) {
        let end = self.summary.last.index.next();
        let cut = match next.cuts.wrapping_sub(self.summary.cuts) {
            0 => None,
            // The lost batches cut the end once, and the header says where.
            1 => Some(next.cut),
            _ => Some(self.summary.base.index.min(next.base.index).next()),
        };
        if let Some(cut) = cut {
            self.catalog.cut(cut);
            self.damage.cut(cut);
        }
        self.damage.add(cut.map_or(end, |cut| cut.min(end)), first);
        (self.summary.cuts, self.summary.cut) = (next.cuts, next.cut);
        self.lost = false;
    }

    /// Updates the catalog to match the summary.
    fn update_catalog(&mut self) {
        self.catalog.cut(self.summary.last.index.next());
        self.catalog.set_bounds(self.summary.base, self.summary.last);
        self.damage.clip(self.summary.base.index);
    }

    /// Ends the replay. Batches without a sound header after them are lost for good.
    pub(crate) fn finish(&mut self) {
        if self.lost {
            self.damage.add_open(self.summary.last.index.next());
            self.summary.state_in_doubt = true;
        }
        self.damage.clip(self.summary.base.index);
        // An entry that cannot be read is lost, whatever the reason.
        self.catalog.gaps().for_each(|gap| self.damage.add(gap.start, gap.end));
        self.catalog.remove_lost(&self.damage);
        self.catalog.set_cuts(self.summary.cuts);
    }

    /// Merges corrupt ranges until the header of a new segment has room for them.
    pub(crate) fn make_coarse(&mut self) {
        self.damage = self.damage.coarse(CORRUPT_RANGES_MAX);
        self.catalog.remove_lost(&self.damage);
    }

    /// The condition of the log. `torn_bytes` counts what was written of a torn batch and after it.
    pub(crate) fn report(&self, torn_bytes: u64) -> Report {
        let state_in_doubt = self.summary.state_in_doubt;
        if state_in_doubt || !self.damage.is_empty() {
            return Report::Damaged { ranges: self.damage.ranges().to_vec(), state_in_doubt };
        }
        if self.tail.torn_at.is_some() { Report::Torn { bytes: torn_bytes } } else { Report::Clean }
    }
}

impl Recovery {
    /// Whether entries that may have been acknowledged, or the newest state, are lost.
    pub fn is_damaged(&self) -> bool {
        matches!(self.report, Report::Damaged { .. })
    }

    /// Bytes of an interrupted write that was cut; 0 if there was none.
    pub fn torn_bytes(&self) -> u64 {
        if let Report::Torn { bytes } = self.report { bytes } else { 0 }
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.last.index == self.base.index {
            write!(f, "no entries")?;
        } else {
            write!(f, "entries {} to {}", self.base.index.next(), self.last.index)?;
        }
        match &self.report {
            Report::Clean => Ok(()),
            Report::Torn { bytes } => write!(f, "; a torn write of {bytes} bytes was discarded"),
            Report::Damaged { ranges, state_in_doubt } => {
                ranges.iter().try_for_each(|range| write!(f, "; {range}"))?;
                write!(f, "{}", if *state_in_doubt { "; the newest state may be lost" } else { "" })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Term;

    #[test]
    fn the_text_names_every_loss() {
        let check = |last, report, expected: &str| {
            let last = EntryId::new(Term::new(1), Index::new(last));
            let recovery =
                Recovery { report, base: EntryId::ZERO, last, entries_recovered: 0, entries_rewritten: 0, segments: 1 };
            assert_eq!(recovery.to_string(), expected);
        };
        let range = |first, last: Option<u64>| Damage { first: Index::new(first), last: last.map(Index::new) };
        let ranges = vec![range(2, Some(2)), range(4, Some(6)), range(9, None)];
        check(0, Report::Clean, "no entries");
        check(7, Report::Torn { bytes: 512 }, "entries 1 to 7; a torn write of 512 bytes was discarded");
        check(
            8,
            Report::Damaged { ranges, state_in_doubt: false },
            "entries 1 to 8; entry 2 is lost; entries 4 to 6 are lost; \
             entries from 9 onward are lost; the last lost index is unknown",
        );
        let state = Report::Damaged { ranges: Vec::new(), state_in_doubt: true };
        check(8, state, "entries 1 to 8; the newest state may be lost");
    }

    /// Covers every row of the table.
    #[test]
    fn the_table_over_all_combinations() {
        let rows = [
            (Evidence::Intact, false, Verdict::Accept),
            (Evidence::Intact, true, Verdict::Accept),
            (Evidence::Unwritten, false, Verdict::Torn),
            (Evidence::Unwritten, true, Verdict::Damaged),
            (Evidence::Corrupt, false, Verdict::Damaged),
            (Evidence::Corrupt, true, Verdict::Damaged),
        ];
        for (evidence, marked, verdict) in rows {
            assert_eq!(judge(evidence, marked), verdict, "{evidence:?}, marked durable: {marked}");
        }
    }
}
