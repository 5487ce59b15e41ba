//! Walks the batches of one segment and collects evidence about each. Pure: bytes in, findings out.
//!
//! Where a header cannot be read, the walk searches the later pages for a header of this segment
//! (same salt) with a higher sequence number, and continues there. A payload cannot imitate such a
//! header, because the salt is secret. `recovery` judges the findings, since it knows what later
//! segments say.

use crate::entry::{Entry, EntryId, HEADER_BYTES, Index, Term};
use crate::format::{BATCHES_AT, BatchHeader, Fault, PAGE_BYTES, SECTOR_BYTES, SegmentHeader, is_blank};
use crate::window::Window;

/// What the bytes of a batch prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The whole batch is as it was written.
    Intact,
    /// At least one sector was never written.
    Unwritten,
    /// The batch is not intact, and no sector proves to be unwritten.
    Corrupt,
}

/// The contents of a segment.
#[derive(Debug)]
pub(crate) struct Walked {
    pub(crate) found: Vec<FoundBatch>,
    /// Where the next segment took over; `None` if that is unknown.
    pub(crate) end: Option<usize>,
}

/// A batch, or a run of batches with unreadable headers.
#[derive(Debug)]
pub(crate) struct FoundBatch {
    /// Sequence number of the batch, or of the first one in the run.
    pub(crate) seq: u64,
    pub(crate) evidence: Evidence,
    /// `None` if the header is unreadable.
    pub(crate) batch: Option<Batch>,
    /// Offset in the segment.
    pub(crate) offset: usize,
}

/// A batch with a sound header.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) header: BatchHeader,
    /// Its entries: one piece if the batch is intact, otherwise those with matching checksums.
    pub(crate) pieces: Vec<Piece>,
}

/// Consecutive entries of a batch.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) first: Index,
    /// Offsets of the entries in the batch.
    pub(crate) offsets: Vec<u32>,
    /// The first entry of each run of equal terms.
    pub(crate) runs: Vec<EntryId>,
}

/// Walks a segment up to batch `limit` (exclusive), where the next segment takes over. Without a
/// limit, walks to the end of what was written.
pub(crate) fn walk(window: &mut Window<'_>, segment: &SegmentHeader, limit: Option<u64>) -> Walked {
    let mut found = Vec::new();
    let mut is_whole = true;
    let mut offset = BATCHES_AT;
    let mut seq = segment.next_batch;
    let mut chain = Some(segment.chain);
    while limit.is_none_or(|limit| seq < limit) {
        match header_at(window, offset, segment.salt) {
            Ok(header) if header.seq == seq => {
                let body = window.get(offset + SECTOR_BYTES..offset + header.total_bytes());
                let item = examine(header, chain, body, offset);
                let header = &item.batch.as_ref().expect("its header is sound").header;
                (offset, seq, chain) = (offset + header.total_bytes(), seq + 1, Some(header.crc));
                found.push(item);
            }
            other => {
                let blank = matches!(other, Err(Fault::Blank));
                let evidence = if blank { Evidence::Unwritten } else { Evidence::Corrupt };
                let AfterGap { later, all_blank } = after_gap(window, offset, segment.salt, seq, limit);
                let nothing = blank && all_blank && limit.is_none();
                let full = limit.is_none() && (offset + PAGE_BYTES) as u64 > segment.bytes;
                if !nothing && !full {
                    found.push(FoundBatch { seq, evidence, batch: None, offset });
                }
                let Some((at, header)) = later else {
                    is_whole = false;
                    break;
                };
                (offset, seq, chain) = (at, header.seq, None);
            }
        }
    }
    Walked { found, end: is_whole.then_some(offset) }
}

/// Offset of the first batch after `from` that the next segment has taken over. Its number is at
/// least `limit`.
pub(crate) fn taken_over(window: &mut Window<'_>, from: usize, salt: u64, limit: u64) -> Option<usize> {
    let mut pages = (from..window.bytes()).step_by(PAGE_BYTES);
    pages.find(|&at| header_at(window, at, salt).is_ok_and(|header| header.seq >= limit))
}

/// The batch header at `offset`, if it belongs to this use of the file and the batch ends within
/// the file.
fn header_at(window: &mut Window<'_>, offset: usize, salt: u64) -> Result<BatchHeader, Fault> {
    let room = window.bytes().saturating_sub(offset);
    if room < SECTOR_BYTES {
        return Err(Fault::Unreadable);
    }
    let header = BatchHeader::decode(window.get(offset..offset + SECTOR_BYTES), salt)?;
    if header.total_bytes() <= room { Ok(header) } else { Err(Fault::Unreadable) }
}

/// What follows a position without a readable header.
struct AfterGap {
    /// The next batch with a sound header.
    later: Option<(usize, BatchHeader)>,
    /// Whether nothing was written from that position on.
    all_blank: bool,
}

fn after_gap(window: &mut Window<'_>, offset: usize, salt: u64, seq: u64, limit: Option<u64>) -> AfterGap {
    let mut all_blank = true;
    for at in (offset..window.bytes()).step_by(PAGE_BYTES) {
        if is_blank(window.get(at..(at + PAGE_BYTES).min(window.bytes())), salt) {
            continue;
        }
        all_blank = false;
        if at > offset
            && let Ok(header) = header_at(window, at, salt)
            && header.seq > seq
            && limit.is_none_or(|limit| header.seq < limit)
        {
            return AfterGap { later: Some((at, header)), all_blank };
        }
    }
    AfterGap { later: None, all_blank }
}

fn examine(header: BatchHeader, chain: Option<u32>, body: &[u8], offset: usize) -> FoundBatch {
    let sound = header.is_body(body);
    let chained = chain.is_none_or(|chain| chain == header.chain);
    let pieces = pieces(&header, body, sound);
    let whole = pieces.iter().map(|piece| piece.offsets.len()).sum::<usize>() == header.count as usize;
    let evidence = match (sound, chained) {
        (true, true) if whole => Evidence::Intact,
        (false, _) if header.shows_unwritten(body) => Evidence::Unwritten,
        _ => Evidence::Corrupt,
    };
    let pieces = if chained { pieces } else { Vec::new() };
    FoundBatch { seq: header.seq, evidence, batch: Some(Batch { header, pieces }), offset }
}

/// The entries of a batch: their positions, and where the terms change. In a `sound` body these are
/// all entries: the checksum of each is verified when it is read. Otherwise they are the entries
/// whose own checksums match, as far as the lengths can be followed.
pub(crate) fn pieces(header: &BatchHeader, body: &[u8], sound: bool) -> Vec<Piece> {
    let body = &body[..header.body_bytes as usize];
    let summary = &header.summary;
    let mut pieces: Vec<Piece> = Vec::new();
    let mut at = 0;
    let mut count = 0;
    while let Ok(frame_bytes) = Entry::frame_bytes_of(&body[at..])
        && count < u64::from(header.count)
    {
        let id = id_of(&body[at..at + HEADER_BYTES]);
        let inside = summary.base.index < id.index && id.index <= summary.last.index;
        let placed = if header.fills { inside } else { id.index == header.first().plus(count) };
        if placed && (sound || Entry::verify_first(&body[at..]).is_ok()) {
            let last = pieces.last_mut().filter(|piece| piece.end() == id.index);
            let offset = (SECTOR_BYTES + at) as u32;
            match last {
                Some(piece) => piece.push(id, offset),
                None => pieces.push(Piece { first: id.index, offsets: vec![offset], runs: vec![id] }),
            }
        }
        at += frame_bytes;
        count += 1;
    }
    pieces
}

impl Piece {
    /// Index after the last entry.
    pub(crate) fn end(&self) -> Index {
        self.first.plus(self.offsets.len() as u64)
    }

    fn push(&mut self, id: EntryId, offset: u32) {
        if self.runs.last().is_none_or(|run| run.term != id.term) {
            self.runs.push(id);
        }
        self.offsets.push(offset);
    }
}

/// The id of an encoded entry (see `record`). Does not verify the checksum.
fn id_of(frame: &[u8]) -> EntryId {
    let read = |at: usize| u64::from_le_bytes(frame[at..at + 8].try_into().expect("eight bytes"));
    EntryId::new(Term::new(read(16)), Index::new(read(8)))
}
