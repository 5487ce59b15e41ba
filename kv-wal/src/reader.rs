//! Reads durable entries from any thread, without copying them.

use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use crate::catalog::Catalog;
use crate::entry::{DecodeError, Entry, EntryId, Index, Term};
use crate::error::{Damage, Error};
use crate::format::PAGE_BYTES;
use crate::segment::Segment;
use crate::stats::Stats;

/// Reads the log while it is written. Cheap to clone. Entries that were read stay valid after the
/// log is truncated or closed.
///
/// A reader sees exactly what a [`Log::sync`](crate::Log::sync) has made durable, and never an
/// entry that a crash could remove.
///
/// ```
/// use kv_wal::{Entry, EntryId, Index, Kind, Log, Options, Term};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let (mut log, _) = Log::open(dir.path(), Options::default().with_segment_bytes(1 << 20))?;
/// let mut buffer = bytes::BytesMut::new();
/// for index in 1..=3 {
///     let id = EntryId::new(Term::new(1), Index::new(index));
///     log.append(&[Entry::encode(&mut buffer, id, 0, Kind(1), b"x")], None)?;
/// }
/// let reader = log.reader();
/// assert_eq!(reader.last(), EntryId::ZERO); // nothing is durable yet
/// log.sync()?;
/// for entry in reader.iter(Index::new(2)..Index::new(9)) {
///     println!("{:?}", entry?); // entries 2 and 3: the log ends there
/// }
/// # log.close()
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Reader {
    catalog: Arc<RwLock<Catalog>>,
}

impl Reader {
    pub(crate) fn new(catalog: Arc<RwLock<Catalog>>) -> Self {
        Reader { catalog }
    }

    fn catalog(&self) -> RwLockReadGuard<'_, Catalog> {
        // The writer only panics on a broken invariant, and then it is gone: the catalog is still
        // consistent.
        self.catalog.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The entries of `range`, as many as fit in `bytes_max` bytes, but at least one. Empty if the
    /// range is empty. Stops at the end of the log. Each entry is a slice of a mapped segment with
    /// a verified checksum.
    ///
    /// # Errors
    ///
    /// The first entry was truncated, is outside the log, or is corrupt. A corrupt entry later in
    /// the range ends the result before it.
    pub fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let mut next = range.start;
        let pieces = self.catalog().locate(range, bytes_max)?;
        let mut entries = Vec::with_capacity(pieces.iter().map(|piece| piece.offsets.len()).sum());
        let mut bytes = 0;
        for piece in pieces {
            let start = piece.offsets[0] as usize;
            let published = piece.segment.published_from(start);
            for offset in piece.offsets {
                let entry = match entry_at(&published, offset as usize - start, next) {
                    Ok(entry) => entry,
                    Err(_) if !entries.is_empty() => return Ok(entries),
                    Err(source) => return Err(Error::Unreadable { index: next, source }),
                };
                bytes += entry.frame().len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
                next = next.next();
            }
        }
        Ok(entries)
    }

    /// One entry: a slice of a mapped segment with a verified checksum.
    ///
    /// # Errors
    ///
    /// The entry was truncated, is outside the log, or is corrupt.
    pub fn get(&self, index: Index) -> Result<Entry, Error> {
        let bytes = self.catalog().find(index)?;
        Entry::expect_first(bytes, index).map_err(|source| Error::Unreadable { index, source })
    }

    /// One entry, read from its file with system calls. If the disk cannot read it, that is an
    /// error here. Through a map, as with [`Reader::get`], it would end the process.
    ///
    /// # Errors
    ///
    /// As for [`Reader::get`], or the disk cannot read the entry.
    pub fn get_from_file(&self, index: Index) -> Result<Entry, Error> {
        let place = self.catalog().place_of(index).map(|(segment, offset)| (segment.clone(), offset));
        place.and_then(|(segment, offset)| segment.read_entry(offset, index))
    }

    /// The page in which an entry begins: the number of its segment, and the offset there. If the
    /// disk cannot read a page, all entries in it are lost.
    pub fn page_of(&self, index: Index) -> Option<(u64, usize)> {
        let catalog = self.catalog();
        let (segment, offset) = catalog.place_of(index).ok()?;
        Some((segment.seq, offset as usize / PAGE_BYTES * PAGE_BYTES))
    }

    /// Entries that the next opening would report as lost. A [`Scrubber`](crate::Scrubber) has
    /// found them, and they have not been repaired or removed since. Those that can still be read
    /// ([`Reader::get_from_file`]) can be repaired with what was read.
    pub fn suspects(&self) -> Vec<Damage> {
        self.catalog().suspects().ranges().to_vec()
    }

    /// Adds the current size of the log to these counters.
    pub(crate) fn complete(&self, counted: Stats) -> Stats {
        self.catalog().complete(counted)
    }

    /// The first segment after number `seq`, and whether it is the newest.
    pub(crate) fn segment_after(&self, seq: u64) -> Option<(Arc<Segment>, bool)> {
        self.catalog().segment_after(seq)
    }

    /// How many batches have removed entries from the end of the log.
    pub(crate) fn cuts(&self) -> u32 {
        self.catalog().cuts()
    }

    /// Marks the entries in a part of a segment as suspect if `is_bad` says so. Returns their
    /// ranges.
    pub(crate) fn suspect(
        &self,
        segment: &Arc<Segment>,
        part: &Range<usize>,
        mut is_bad: impl FnMut(Index, usize) -> bool,
    ) -> Vec<Damage> {
        // Checks the disk before taking the write lock.
        let mut inside = self.catalog().entries_in(segment, part);
        inside.retain(|&(index, offset)| is_bad(index, offset as usize));
        let mut catalog = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        catalog.suspect(segment, &inside).ranges().to_vec()
    }

    /// Marks all entries before `end` as suspect that were written before `place`. Returns their
    /// ranges.
    pub(crate) fn suspect_before(&self, end: Index, place: (u64, usize)) -> Vec<Damage> {
        let mut catalog = self.catalog.write().unwrap_or_else(PoisonError::into_inner);
        catalog.suspect_before(end, place).ranges().to_vec()
    }

    /// Whether an entry of the log is suspect or unreadable.
    pub(crate) fn is_lost(&self, index: Index) -> bool {
        if self.catalog().suspects().at(index).is_some() {
            return true;
        }
        match self.get_from_file(index) {
            Ok(_) => false,
            Err(error) => matches!(error, Error::Damaged { .. } | Error::Unreadable { .. } | Error::Io { .. }),
        }
    }

    /// The entries of `range` one by one, up to the end of the log, in bounded memory. An
    /// unreadable entry is returned as an error, which ends the iteration.
    pub fn iter(&self, range: Range<Index>) -> impl Iterator<Item = Result<Entry, Error>> + use<> {
        Entries { reader: self.clone(), range, chunk: Vec::new().into_iter() }
    }

    /// The term of an entry, or of the base; `None` if the entry is corrupt or not in the log.
    pub fn term(&self, index: Index) -> Option<Term> {
        self.catalog().term(index)
    }

    /// The entry before the first one.
    pub fn base(&self) -> EntryId {
        self.catalog().base()
    }

    /// The last durable entry; the base if the log is empty.
    pub fn last(&self) -> EntryId {
        self.catalog().last()
    }

    /// Bytes on disk of the entries after `index`, including the headers and padding of their
    /// batches. This is about what would remain after truncating the log there, give or take a
    /// segment. The cost grows with the number of segments, not of entries.
    pub fn bytes_after(&self, index: Index) -> u64 {
        self.catalog().bytes_after(index)
    }

    /// The first entry of each run of equal terms, in order.
    pub fn term_runs(&self) -> Vec<EntryId> {
        self.catalog().runs()
    }
}

/// Reads one chunk at a time.
struct Entries {
    reader: Reader,
    /// The part that has not been read yet.
    range: Range<Index>,
    chunk: std::vec::IntoIter<Entry>,
}

/// Bytes of entries per chunk.
const CHUNK_BYTES: usize = 256 << 10;

impl Iterator for Entries {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(entry) = self.chunk.next() {
            return Some(Ok(entry));
        }
        if self.range.is_empty() {
            return None;
        }
        match self.reader.read(self.range.clone(), CHUNK_BYTES) {
            Ok(entries) => {
                self.range.start = self.range.start.plus(entries.len() as u64);
                self.chunk = entries.into_iter();
                self.chunk.next().map(Ok)
            }
            Err(error) => {
                self.range.end = self.range.start;
                let is_end = matches!(error, Error::OutOfRange { .. });
                (!is_end).then_some(Err(error))
            }
        }
    }
}

/// The entry at `offset`, if it is sound and has this index.
fn entry_at(bytes: &bytes::Bytes, offset: usize, index: Index) -> Result<Entry, DecodeError> {
    let short = DecodeError::Short { needed: offset, present: bytes.len() };
    let rest = if offset <= bytes.len() { bytes.slice(offset..) } else { return Err(short) };
    Entry::expect_first(rest, index)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use crate::entry::Kind;
    use crate::{Log, Options};

    use super::*;

    #[test]
    fn bytes_after_is_accurate_to_a_segment() {
        const ENTRIES: u64 = 60;
        const SEGMENT_BYTES: u64 = 64 << 10;
        let dir = tempfile::tempdir().expect("temporary directory");
        let options = Options { segment_bytes: SEGMENT_BYTES, ..Options::default() };
        let (mut log, _) = Log::open(dir.path(), options).expect("it opens");
        let id = |index| EntryId::new(Term::new(1), Index::new(index));
        for index in 1..=ENTRIES {
            let entry = Entry::encode(&mut BytesMut::new(), id(index), 0, Kind(1), b"x");
            log.append(&[entry], None).expect("staged");
            log.sync().expect("synced");
        }
        let check = |reader: &Reader| {
            let after: Vec<u64> = (0..=ENTRIES).map(|index| reader.bytes_after(Index::new(index))).collect();
            assert!(after.is_sorted_by(|more, less| more >= less), "{after:?}");
            for (index, bytes) in after.iter().enumerate() {
                let pages = 4096 * (ENTRIES - index as u64);
                // Besides the batches there are headers and reserves. An entry starts after the
                // header of its batch.
                let most = pages + (pages / SEGMENT_BYTES + 2) * 5 * 4096;
                assert!((pages.saturating_sub(512)..=most).contains(bytes), "{bytes} after entry {index}");
            }
            after
        };
        let after = check(&log.reader());
        log.truncate_prefix(id(40)).expect("staged");
        log.sync().expect("truncated");
        let reader = log.reader();
        assert_eq!(
            reader.bytes_after(Index::ZERO),
            reader.bytes_after(Index::new(40)),
            "truncated entries take no space"
        );
        // The truncation itself takes a page.
        assert_eq!(reader.bytes_after(Index::new(40)), after[40] + 4096);
        assert_eq!(reader.bytes_after(Index::new(ENTRIES)), 0);
    }
}
