//! The bytes of a segment. Offsets are in this file only; `FORMAT.md` draws the format and gives
//! the reasons for it.
//!
//! A segment consists of pages of 4 KiB. The first two contain the same segment header. Each batch
//! starts on a new page with a header of one sector. Both kinds of header contain a [`LogSummary`]:
//! if a batch is lost, the next header tells what the log looked like after it. Integers are
//! little-endian, and every byte is covered by a checksum.

use bytes::Bytes;

use crate::damage::CorruptRanges;
use crate::entry::{EntryId, Index, Term};
use crate::error::{Damage, LogId};
use crate::planted::{self, Mistake};

/// The version that this release writes, and the newest that it reads.
pub(crate) const VERSION: u32 = 1;
/// A disk writes a sector as a whole or not at all (assumption A1).
pub(crate) const SECTOR_BYTES: usize = 512;
/// Batches start at multiples of this.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Largest state blob in bytes.
pub const STATE_BYTES_MAX: usize = SECTOR_BYTES - STATE;
/// Most bytes of entries in one batch, and so in one append.
pub const BATCH_BYTES_MAX: usize = 1 << 30;

/// A segment has two equal header pages, so that one bad page does not cost the segment. Batches
/// follow.
pub(crate) const HEADER_PAGES: usize = 2;
pub(crate) const BATCHES_AT: usize = HEADER_PAGES * PAGE_BYTES;

const SEGMENT_MAGIC: [u8; 8] = *b"kv-wal\0S";
const BATCH_MAGIC: [u8; 4] = *b"kvwB";
const MAP_MAGIC: [u8; 4] = *b"kvwM";
const ERASED_MAGIC: [u8; 4] = *b"kvwE";
const BITMAP_BYTES: usize = 256;
pub(crate) type Bitmap = [u8; BITMAP_BYTES];
/// The bitmap of a batch that has not been sealed.
pub(crate) const NO_BITMAP: Bitmap = [0; BITMAP_BYTES];
/// How many sectors of entries the bitmap of a batch header covers.
const BITMAP_SECTORS: usize = BITMAP_BYTES * 8;
/// A larger batch has map sectors at its end: magic, checksum, bits.
const MAP_BITS_AT: usize = 8;
const MAP_SECTORS: usize = (SECTOR_BYTES - MAP_BITS_AT) * 8;
/// Segments cannot be larger, because offsets have four bytes.
const SEGMENT_BYTES_MAX: u64 = 1 << 32;
/// Greatest number of a segment or batch. No log reaches it, and counting on from it cannot
/// overflow.
pub(crate) const SEQ_MAX: u64 = u64::MAX / 2;
/// How many ranges of lost entries fit in a segment header.
pub(crate) const CORRUPT_RANGES_MAX: usize = (PAGE_BYTES - segment::DAMAGE) / 16;
/// The greatest index of an entry.
pub(crate) const INDEX_MAX: Index = Index::new(u64::MAX - 2);
/// Takes the place of the length if there is no state blob.
const NO_STATE: u8 = u8::MAX;

/// Offsets in a page with a segment header.
mod segment {
    pub(super) const MAGIC: usize = 0;
    pub(super) const VERSION: usize = 8;
    pub(super) const CRC: usize = 12;
    pub(super) const LOG_ID: usize = 16;
    pub(super) const SEQ: usize = 32;
    pub(super) const SALT: usize = 40;
    pub(super) const NEXT_BATCH: usize = 48;
    pub(super) const BYTES: usize = 56;
    pub(super) const CHAIN: usize = 64;
    pub(super) const DAMAGE_COUNT: usize = 68;
    pub(super) const SUMMARY: usize = 72;
    pub(super) const RESERVED: usize = SUMMARY + super::SUMMARY_BYTES;
    pub(super) const DAMAGE: usize = super::SECTOR_BYTES;
}

/// Offsets in the sector of a batch header.
mod batch {
    pub(super) const MAGIC: usize = 0;
    pub(super) const CRC: usize = 4;
    pub(super) const SALT: usize = 8;
    pub(super) const SEQ: usize = 16;
    pub(super) const DURABLE_BATCH: usize = 24;
    pub(super) const CHAIN: usize = 32;
    pub(super) const BODY_CRC: usize = 36;
    pub(super) const BODY_BYTES: usize = 40;
    pub(super) const COUNT: usize = 44;
    pub(super) const SUMMARY: usize = 48;
    pub(super) const BITMAP: usize = SUMMARY + super::SUMMARY_BYTES;
}

/// Offsets in a log summary. The state blob itself is at the end of the header's sector.
mod summary {
    pub(super) const CUTS: usize = 0;
    pub(super) const STATE_BYTES: usize = 4;
    pub(super) const FLAGS: usize = 5;
    pub(super) const CUT: usize = 8;
    pub(super) const LAST: usize = 16;
    pub(super) const BASE: usize = 32;
}
/// In batches only: the batch removes entries from the end of the log before it appends its own.
const FLAG_CUTS_END: u8 = 1;
/// In batches only: the entries replace lost ones.
const FLAG_FILLS: u8 = 2;
/// A newer state blob may be lost.
const FLAG_STATE_IN_DOUBT: u8 = 4;
const SUMMARY_BYTES: usize = 48;
const STATE: usize = batch::BITMAP + BITMAP_BYTES;

const _: () = assert!(summary::BASE + 16 == SUMMARY_BYTES);
const _: () = assert!(batch::BITMAP == 96 && STATE == 352 && STATE_BYTES_MAX == 160);
const _: () = assert!(segment::RESERVED <= STATE);
const _: () = assert!(STATE_BYTES_MAX < NO_STATE as usize);
const _: () = assert!(CORRUPT_RANGES_MAX == 224);
const _: () = assert!(BATCH_BYTES_MAX < (u32::MAX as usize) / 2);

/// The log as a whole at one point of its history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSummary {
    /// The entry before the first one.
    pub(crate) base: EntryId,
    /// The last entry; `base` if the log is empty.
    pub(crate) last: EntryId,
    /// How many batches have removed entries from the end of the log. **In a batch header, this
    /// excludes the batch itself.**
    pub(crate) cuts: u32,
    /// The lowest index that the latest of these batches removed. In a batch header, this excludes
    /// the batch itself.
    pub(crate) cut: Index,
    /// The newest state blob of the caller.
    pub(crate) state: Option<Bytes>,
    /// Whether a newer state blob may be lost.
    pub(crate) state_in_doubt: bool,
}

/// The header of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) log_id: LogId,
    pub(crate) seq: u64,
    /// Random for each use of a file, so that batches of an earlier use are not mistaken for
    /// current ones.
    pub(crate) salt: u64,
    /// Size of the file.
    pub(crate) bytes: u64,
    /// Sequence number of the first batch in this segment. All earlier batches were durable when
    /// this was written. Batches with this number or a higher one in older segments do not count.
    pub(crate) next_batch: u64,
    /// Checksum of the header of batch `next_batch - 1`.
    pub(crate) chain: u32,
    /// The log after batch `next_batch - 1`.
    pub(crate) summary: LogSummary,
    /// The entries that were known to be lost after that batch.
    pub(crate) damage: CorruptRanges,
}

/// The header of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    pub(crate) salt: u64,
    pub(crate) seq: u64,
    /// The last batch that was known to be durable when this was written.
    pub(crate) durable_batch: u64,
    /// Checksum of the header of batch `seq - 1`.
    pub(crate) chain: u32,
    /// Covers everything after this sector, to the end of the batch's last page.
    pub(crate) body_crc: u32,
    /// Size of the entries. Zeros follow up to the end of the page.
    pub(crate) body_bytes: u32,
    /// Number of entries. The last one is `summary.last`.
    pub(crate) count: u32,
    /// The log after this batch, except for the cuts.
    pub(crate) summary: LogSummary,
    /// Whether the batch removes entries from the end of the log before it appends its own.
    pub(crate) cuts_end: bool,
    /// Whether the entries replace lost ones instead.
    pub(crate) fills: bool,
    /// One bit for each sector of entries: set if the sector contains a non-zero byte. Empty in
    /// large batches.
    pub(crate) bitmap: Bitmap,
    /// Checksum of this header.
    pub(crate) crc: u32,
}

/// Why a sector is not a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// It was never written: it is all zeros or erased.
    Blank,
    /// It contains something else.
    Unreadable,
    /// It is a sound header of a newer version.
    Version(u32),
}

/// Size in whole pages of a batch with this many bytes of entries.
pub(crate) const fn batch_bytes(body_bytes: usize) -> usize {
    let sectors = 1 + body_bytes.div_ceil(SECTOR_BYTES) + map_sectors(body_bytes);
    (sectors * SECTOR_BYTES).next_multiple_of(PAGE_BYTES)
}

/// Number of map sectors in such a batch. They follow its entries.
const fn map_sectors(body_bytes: usize) -> usize {
    let sectors = body_bytes.div_ceil(SECTOR_BYTES);
    if sectors <= BITMAP_SECTORS { 0 } else { sectors.div_ceil(MAP_SECTORS) }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    let mut words = bytes.chunks_exact(16);
    words.by_ref().all(|word| word == [0; 16]) && words.remainder().iter().all(|&byte| byte == 0)
}

/// The bytes that replace a sector that was cut. They are not zeros: if the sync of the erased
/// sectors fails, the next opening recognizes them and erases them again. The salt is secret, so no
/// payload can look like this.
pub(crate) fn erased_sector(salt: u64) -> [u8; SECTOR_BYTES] {
    let mut sector = [0; SECTOR_BYTES];
    sector[..4].copy_from_slice(&ERASED_MAGIC);
    put_u64(&mut sector, 8, salt);
    sector
}

fn is_erased(sector: &[u8], salt: u64) -> bool {
    sector.starts_with(&ERASED_MAGIC) && sector == erased_sector(salt)
}

/// Whether whole sectors contain nothing that counts: they are zeros or erased.
pub(crate) fn is_blank(sectors: &[u8], salt: u64) -> bool {
    is_zero(sectors) || sectors.chunks(SECTOR_BYTES).all(|sector| is_zero(sector) || is_erased(sector, salt))
}

impl LogSummary {
    /// Index of the first entry of the batch of `count` entries that led to this summary. With a
    /// count of 0, the index after the last entry.
    pub(crate) fn first(&self, count: usize) -> Index {
        Index::new(self.last.index.get() + 1 - count as u64)
    }

    /// Updates this summary to `next`, the log after a batch that starts at entry `first`.
    /// `cuts_end` says whether the batch removed entries from the end.
    pub(crate) fn advance(&mut self, next: &LogSummary, first: Index, cuts_end: bool) {
        if cuts_end {
            self.cuts = self.cuts.wrapping_add(1);
            self.cut = first;
        }
        self.base = next.base;
        self.last = next.last;
        self.state.clone_from(&next.state);
        self.state_in_doubt = next.state_in_doubt;
    }

    fn encode(&self, sector: &mut [u8], at: usize) {
        put_u32(sector, at + summary::CUTS, self.cuts);
        put_u64(sector, at + summary::CUT, self.cut.get());
        put_id(sector, at + summary::LAST, self.last);
        put_id(sector, at + summary::BASE, self.base);
        sector[at + summary::FLAGS] = if self.state_in_doubt { FLAG_STATE_IN_DOUBT } else { 0 };
        sector[at + summary::STATE_BYTES] = NO_STATE;
        if let Some(state) = &self.state {
            sector[at + summary::STATE_BYTES] = state.len() as u8;
            sector[STATE..STATE + state.len()].copy_from_slice(state);
        }
    }

    /// `None` if no writer can have written this.
    fn decode(sector: &[u8], at: usize) -> Option<LogSummary> {
        let state = match sector[at + summary::STATE_BYTES] {
            NO_STATE => None,
            bytes => Some(Bytes::copy_from_slice(sector.get(STATE..STATE + bytes as usize)?)),
        };
        let base = get_id(sector, at + summary::BASE);
        let last = get_id(sector, at + summary::LAST);
        let cut = Index::new(get_u64(sector, at + summary::CUT));
        let state_in_doubt = sector[at + summary::FLAGS] & FLAG_STATE_IN_DOUBT != 0;
        let is_valid = base.index <= last.index && last.index <= INDEX_MAX;
        let cuts = get_u32(sector, at + summary::CUTS);
        is_valid.then_some(LogSummary { base, last, cuts, cut, state, state_in_doubt })
    }
}

impl SegmentHeader {
    /// One header page. Its first sector makes it a header. The corrupt ranges are in later
    /// sectors, and must be durable before the first one is written.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        page[segment::MAGIC..][..8].copy_from_slice(&SEGMENT_MAGIC);
        put_u32(&mut page, segment::VERSION, VERSION);
        page[segment::LOG_ID..][..16].copy_from_slice(&self.log_id.0);
        put_u64(&mut page, segment::SEQ, self.seq);
        put_u64(&mut page, segment::SALT, self.salt);
        put_u64(&mut page, segment::NEXT_BATCH, self.next_batch);
        put_u64(&mut page, segment::BYTES, self.bytes);
        put_u32(&mut page, segment::CHAIN, self.chain);
        self.summary.encode(&mut page, segment::SUMMARY);
        let ranges = self.damage.ranges();
        assert!(ranges.len() <= CORRUPT_RANGES_MAX, "the caller has merged the ranges");
        put_u32(&mut page, segment::DAMAGE_COUNT, ranges.len() as u32);
        for (at, range) in ranges.iter().enumerate() {
            put_u64(&mut page, segment::DAMAGE + 16 * at, range.first.get());
            put_u64(&mut page, segment::DAMAGE + 16 * at + 8, range.last.map_or(u64::MAX, Index::get));
        }
        let crc = crc_around(&page, segment::CRC);
        put_u32(&mut page, segment::CRC, crc);
        page
    }

    /// Decodes the header pages. One sound page is enough, and so is one that was never written.
    pub(crate) fn decode(pages: [&[u8]; HEADER_PAGES]) -> Result<SegmentHeader, Fault> {
        match pages.map(Self::decode_page) {
            [Ok(header), _] | [_, Ok(header)] => Ok(header),
            [Err(Fault::Version(version)), _] | [_, Err(Fault::Version(version))] => Err(Fault::Version(version)),
            // Both pages are synced together. If one was never written, the segment was never
            // started.
            [Err(Fault::Blank), _] | [_, Err(Fault::Blank)] => Err(Fault::Blank),
            _ => Err(Fault::Unreadable),
        }
    }

    /// Decodes one header page.
    pub(crate) fn decode_page(page: &[u8]) -> Result<SegmentHeader, Fault> {
        check(page, &SEGMENT_MAGIC, segment::CRC)?;
        let version = get_u32(page, segment::VERSION);
        if version > VERSION {
            return Err(Fault::Version(version));
        }
        let damage_count = get_u32(page, segment::DAMAGE_COUNT) as usize;
        let next_batch = get_u64(page, segment::NEXT_BATCH);
        let bytes = get_u64(page, segment::BYTES);
        let is_valid = damage_count <= CORRUPT_RANGES_MAX
            && (1..=SEQ_MAX).contains(&next_batch)
            && get_u64(page, segment::SEQ) <= SEQ_MAX
            && (BATCHES_AT as u64..=SEGMENT_BYTES_MAX).contains(&bytes)
            && bytes.is_multiple_of(PAGE_BYTES as u64);
        if !is_valid {
            return Err(Fault::Unreadable);
        }
        let range = |at: usize| {
            let last = get_u64(page, segment::DAMAGE + 16 * at + 8);
            let last = (last != u64::MAX).then_some(Index::new(last));
            Damage { first: Index::new(get_u64(page, segment::DAMAGE + 16 * at)), last }
        };
        Ok(SegmentHeader {
            log_id: LogId(page[segment::LOG_ID..][..16].try_into().expect("sixteen bytes")),
            seq: get_u64(page, segment::SEQ),
            salt: get_u64(page, segment::SALT),
            bytes,
            next_batch,
            chain: get_u32(page, segment::CHAIN),
            summary: LogSummary::decode(page, segment::SUMMARY).ok_or(Fault::Unreadable)?,
            damage: (0..damage_count).map(range).collect(),
        })
    }
}

impl BatchHeader {
    /// Writes the header to the first sector of `pages`, which contain the entries after it,
    /// followed by zeros. Fills in the maps and checksums. Returns the checksum of the header.
    pub(crate) fn seal(mut self, pages: &mut [u8]) -> u32 {
        let body_bytes = self.body_bytes as usize;
        assert!(pages.len() == batch_bytes(body_bytes), "a batch consists of whole pages");
        let (sector, body) = pages.split_at_mut(SECTOR_BYTES);
        let (entries, maps) = body.split_at_mut(body_bytes.next_multiple_of(SECTOR_BYTES));
        if map_sectors(body_bytes) == 0 {
            set_bits(&mut self.bitmap, entries);
        }
        for (map, entries) in maps.chunks_mut(SECTOR_BYTES).zip(map_groups(entries, body_bytes)) {
            set_bits(&mut map[MAP_BITS_AT..], entries);
            map[..4].copy_from_slice(&MAP_MAGIC);
            let crc = crc_around(map, 4);
            put_u32(map, 4, crc);
        }
        self.body_crc = crc32c::crc32c(body);
        self.encode(sector)
    }

    /// Whether a sector of the body (everything after the header) was never written: it is erased,
    /// or it is zeros although the batch had other bytes there.
    pub(crate) fn shows_unwritten(&self, body: &[u8]) -> bool {
        let body_bytes = self.body_bytes as usize;
        if body.chunks(SECTOR_BYTES).any(|sector| is_erased(sector, self.salt)) {
            return true;
        }
        let (entries, maps) = body.split_at(body_bytes.next_multiple_of(SECTOR_BYTES));
        if map_sectors(body_bytes) == 0 {
            return has_unwritten_sector(&self.bitmap, entries);
        }
        maps.chunks(SECTOR_BYTES).zip(map_groups(entries, body_bytes)).any(|(map, entries)| {
            // A map sector is never zeros. A corrupt one proves nothing.
            is_zero(map) || (check(map, &MAP_MAGIC, 4).is_ok() && has_unwritten_sector(&map[MAP_BITS_AT..], entries))
        })
    }

    fn encode(&self, sector: &mut [u8]) -> u32 {
        sector.fill(0);
        sector[batch::MAGIC..][..4].copy_from_slice(&BATCH_MAGIC);
        put_u64(sector, batch::SALT, self.salt);
        put_u64(sector, batch::SEQ, self.seq);
        put_u64(sector, batch::DURABLE_BATCH, self.durable_batch);
        put_u32(sector, batch::CHAIN, self.chain);
        put_u32(sector, batch::BODY_CRC, self.body_crc);
        put_u32(sector, batch::BODY_BYTES, self.body_bytes);
        put_u32(sector, batch::COUNT, self.count);
        self.summary.encode(sector, batch::SUMMARY);
        let flags = &mut sector[batch::SUMMARY + summary::FLAGS];
        *flags |= if self.cuts_end { FLAG_CUTS_END } else { 0 } | if self.fills { FLAG_FILLS } else { 0 };
        sector[batch::BITMAP..][..BITMAP_BYTES].copy_from_slice(&self.bitmap);
        let crc = crc_around(sector, batch::CRC);
        put_u32(sector, batch::CRC, crc);
        crc
    }

    /// Decodes the first sector of a batch in a segment with this salt.
    pub(crate) fn decode(sector: &[u8], salt: u64) -> Result<BatchHeader, Fault> {
        if is_erased(sector, salt) {
            return Err(Fault::Blank);
        }
        check(sector, &BATCH_MAGIC, batch::CRC)?;
        let summary = LogSummary::decode(sector, batch::SUMMARY).ok_or(Fault::Unreadable)?;
        let count = get_u32(sector, batch::COUNT);
        let body_bytes = get_u32(sector, batch::BODY_BYTES);
        let is_valid = get_u64(sector, batch::SALT) == salt
            && (1..=SEQ_MAX).contains(&get_u64(sector, batch::SEQ))
            && u64::from(count) <= summary.last.index.get()
            && body_bytes as usize <= BATCH_BYTES_MAX;
        if !is_valid {
            return Err(Fault::Unreadable);
        }
        let flags = sector[batch::SUMMARY + summary::FLAGS];
        Ok(BatchHeader {
            salt,
            seq: get_u64(sector, batch::SEQ),
            durable_batch: get_u64(sector, batch::DURABLE_BATCH),
            chain: get_u32(sector, batch::CHAIN),
            body_crc: get_u32(sector, batch::BODY_CRC),
            body_bytes,
            count,
            summary,
            cuts_end: flags & FLAG_CUTS_END != 0,
            fills: flags & FLAG_FILLS != 0,
            bitmap: sector[batch::BITMAP..][..BITMAP_BYTES].try_into().expect("the bytes of the bitmap"),
            crc: get_u32(sector, batch::CRC),
        })
    }

    /// Whether a sector is a batch header, of any segment.
    pub(crate) fn is_header(sector: &[u8]) -> bool {
        check(sector, &BATCH_MAGIC, batch::CRC).is_ok()
    }

    /// Whether `pages` are a whole batch as it was written.
    pub(crate) fn is_batch(pages: &[u8], salt: u64) -> bool {
        let (sector, body) = pages.split_at(SECTOR_BYTES);
        BatchHeader::decode(sector, salt).is_ok_and(|header| header.is_body(body))
    }

    /// Whether the body (everything after the header) is as it was written. A batch without entries
    /// does not need its body.
    pub(crate) fn is_body(&self, body: &[u8]) -> bool {
        self.count == 0 || crc32c::crc32c(body) == self.body_crc
    }

    /// Size of the whole batch in bytes: a multiple of the page size.
    pub(crate) fn total_bytes(&self) -> usize {
        batch_bytes(self.body_bytes as usize)
    }

    /// Index of the first entry. Without entries, the index after the end of the log. Not valid for
    /// a repair, whose entries have their own indexes.
    pub(crate) fn first(&self) -> Index {
        self.summary.first(self.count as usize)
    }
}

/// The sectors of entries that each map sector covers. Empty if the bitmap in the header covers
/// them all.
fn map_groups(entries: &[u8], body_bytes: usize) -> std::slice::Chunks<'_, u8> {
    let entries = if map_sectors(body_bytes) == 0 { &[] } else { entries };
    entries.chunks(MAP_SECTORS * SECTOR_BYTES)
}

/// Sets the bit of each sector that contains a non-zero byte.
fn set_bits(bits: &mut [u8], entries: &[u8]) {
    for (sector, _) in entries.chunks(SECTOR_BYTES).enumerate().filter(|(_, bytes)| !is_zero(bytes)) {
        bits[sector / 8] |= 1 << (sector % 8);
    }
}

/// Whether a sector is all zeros although its bit is set.
fn has_unwritten_sector(bits: &[u8], entries: &[u8]) -> bool {
    let mut sectors = entries.chunks(SECTOR_BYTES).enumerate();
    sectors.any(|(sector, bytes)| bits[sector / 8] & (1 << (sector % 8)) != 0 && is_zero(bytes))
}

/// The checks common to all headers and maps.
fn check(bytes: &[u8], magic: &[u8], crc_at: usize) -> Result<(), Fault> {
    // If a header has several sectors, the first one is written last.
    if is_zero(&bytes[..SECTOR_BYTES]) {
        return Err(Fault::Blank);
    }
    if !bytes.starts_with(magic) || get_u32(bytes, crc_at) != crc_around(bytes, crc_at) {
        return Err(Fault::Unreadable);
    }
    Ok(())
}

/// Checksum of a sector or page without the four bytes of the checksum itself.
fn crc_around(bytes: &[u8], crc_at: usize) -> u32 {
    if planted::is(Mistake::ChecksumOmitsLength) && crc_at == batch::CRC {
        return crc32c::crc32c_append(crc32c::crc32c(&bytes[8..batch::BODY_BYTES]), &bytes[batch::BODY_BYTES + 4..]);
    }
    crc32c::crc32c_append(crc32c::crc32c(&bytes[..crc_at]), &bytes[crc_at + 4..])
}

fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

fn put_id(bytes: &mut [u8], at: usize, id: EntryId) {
    put_u64(bytes, at, id.index.get());
    put_u64(bytes, at + 8, id.term.get());
}

fn get_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn get_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn get_id(bytes: &[u8], at: usize) -> EntryId {
    EntryId::new(Term::new(get_u64(bytes, at + 8)), Index::new(get_u64(bytes, at)))
}

/// Corrects the checksums of everything with the magic of a header, and the chain of the batches.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn reseal(segment: &mut [u8]) {
    let mut chain = 0;
    for start in (0..segment.len().saturating_sub(PAGE_BYTES - 1)).step_by(PAGE_BYTES) {
        let page = &mut segment[start..];
        if page.starts_with(&SEGMENT_MAGIC) {
            chain = get_u32(page, segment::CHAIN);
            let crc = crc_around(&page[..PAGE_BYTES], segment::CRC);
            put_u32(page, segment::CRC, crc);
        } else if page.starts_with(&BATCH_MAGIC) {
            put_u32(page, batch::CHAIN, chain);
            let bytes = batch_bytes((get_u32(page, batch::BODY_BYTES) as usize).min(BATCH_BYTES_MAX));
            if bytes <= page.len() {
                let crc = crc32c::crc32c(&page[SECTOR_BYTES..bytes]);
                put_u32(page, batch::BODY_CRC, crc);
            }
            chain = crc_around(&page[..SECTOR_BYTES], batch::CRC);
            put_u32(page, batch::CRC, chain);
        }
    }
}

/// Makes a segment look like one of another version.
#[cfg(test)]
pub(crate) fn set_version(segment: &mut [u8], version: u32) {
    for page in segment.chunks_mut(PAGE_BYTES).take(HEADER_PAGES) {
        put_u32(page, segment::VERSION, version);
        let crc = crc_around(page, segment::CRC);
        put_u32(page, segment::CRC, crc);
    }
}

#[cfg(test)]
mod tests;
