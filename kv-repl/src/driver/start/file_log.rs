//! kv-wal's log on files as the log of a replica.

use std::ops::Range;

use bytes::Bytes;

use crate::driver::traits::{Log, LogCorruption, LogError, LogReader, LogScrubber, ScrubbedPart, SuspectEntries};
use crate::types::{Entry, EntryId, Index};

/// The number of suspect entries that are read at once.
const SUSPECTS_MAX: usize = 4096;
/// A longer append is written at once. Otherwise the log would hold copies of all entries that wait
/// for one sync.
const STAGED_BYTES_MAX: usize = 2 << 20;

fn log_error(error: kv_wal::Error) -> LogError {
    if error.is_out_of_room() { LogError::disk_full(error) } else { LogError::new(error) }
}

impl Log for kv_wal::Log {
    type Reader = kv_wal::Reader;

    fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError> {
        kv_wal::Log::append(self, entries, state).map_err(log_error)?;
        if entries.iter().map(|entry| entry.frame().len()).sum::<usize>() > STAGED_BYTES_MAX {
            kv_wal::Log::write(self).map_err(LogError::new)?;
        }
        Ok(())
    }

    fn reset(&mut self, base: EntryId) -> Result<(), LogError> {
        kv_wal::Log::reset(self, base).map_err(log_error)
    }

    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
        kv_wal::Log::truncate_prefix(self, upto).map_err(log_error)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        // Logs of embedders have no such proof, so the trait does not ask for it.
        kv_wal::Log::sync(self).map(|_proof| ()).map_err(LogError::new)
    }

    fn state(&self) -> Option<Bytes> {
        kv_wal::Log::state(self)
    }

    fn damage(&self) -> LogCorruption {
        let ranges = kv_wal::Log::damage(self).iter().map(|range| (range.first, range.last)).collect();
        LogCorruption { ranges, is_state_in_doubt: kv_wal::Log::is_state_in_doubt(self) }
    }

    fn repair(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        kv_wal::Log::repair(self, entries).map(|_| ()).map_err(log_error)
    }

    fn scrubber(&self) -> Option<Box<dyn LogScrubber>> {
        Some(Box::new(FileScrubber { scrubber: kv_wal::Log::scrubber(self), reader: kv_wal::Log::reader(self) }))
    }

    fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, LogError> {
        kv_wal::Log::repair_suspects(self, copies).map_err(log_error)
    }

    fn reader(&self) -> kv_wal::Reader {
        kv_wal::Log::reader(self)
    }
}

struct FileScrubber {
    scrubber: kv_wal::Scrubber,
    reader: kv_wal::Reader,
}

impl LogScrubber for FileScrubber {
    fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError> {
        let found = self.scrubber.step(bytes_max).map_err(LogError::new)?;
        let flaw = |flaw: &kv_wal::CorruptRegion| format!("{} at byte {}", flaw.path.display(), flaw.offset);
        Ok(ScrubbedPart {
            bytes: found.bytes,
            flaws: found.flaws.iter().map(flaw).collect(),
            is_state_suspect: found.is_state_suspect,
            is_finished: found.finished,
        })
    }

    fn suspects(&self, bytes_max: usize) -> SuspectEntries {
        let mut found = SuspectEntries::default();
        let ranges = self.reader.suspects();
        let last = |range: &kv_wal::Damage| range.last.unwrap_or(range.first).get();
        let suspects = ranges.iter().flat_map(|range| range.first.get()..=last(range)).map(Index::new);
        let mut bytes = 0;
        let mut bad_page = None;
        for index in suspects.take(SUSPECTS_MAX) {
            // A disk can take seconds to say that it cannot read a page: each is tried only once.
            let page = self.reader.page_of(index);
            let read = if page.is_some() && page == bad_page { None } else { Some(self.reader.get_from_file(index)) };
            if let Some(Err(kv_wal::Error::Io { .. })) = read {
                bad_page = page;
            }
            if let Some(Ok(entry)) = read {
                bytes += entry.frame().len();
                found.readable.push(entry);
            } else {
                match found.unreadable.last_mut() {
                    Some(range) if range.end == index => range.end = index.next(),
                    _ => found.unreadable.push(index..index.next()),
                }
            }
            if bytes >= bytes_max {
                break;
            }
        }
        found
    }
}

impl LogReader for kv_wal::Reader {
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        kv_wal::Reader::read(self, range, bytes_max).map_err(LogError::new)
    }

    fn base(&self) -> EntryId {
        kv_wal::Reader::base(self)
    }

    fn last(&self) -> EntryId {
        kv_wal::Reader::last(self)
    }

    fn term_runs(&self) -> Vec<EntryId> {
        kv_wal::Reader::term_runs(self)
    }

    fn bytes_after(&self, index: Index) -> Option<u64> {
        Some(kv_wal::Reader::bytes_after(self, index))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::driver::test_util::entry;
    use crate::types::kind;

    fn open(dir: &Path) -> kv_wal::Log {
        kv_wal::Log::open(dir, kv_wal::Options::default().with_segment_bytes(64 << 10)).expect("it opens").0
    }

    fn command(at: u64) -> Entry {
        entry(at, kind::COMMAND, format!("command {at}").as_bytes())
    }

    /// Flips a bit of an entry on the disk.
    fn damage(dir: &Path, at: u64) {
        let payload = command(at).payload();
        for file in fs::read_dir(dir).expect("the directory of the log") {
            let path = file.expect("a file of the log").path();
            let mut bytes = fs::read(&path).expect("readable");
            if let Some(found) = bytes.windows(payload.len()).position(|part| part == payload) {
                bytes[found] ^= 1;
                fs::write(&path, bytes).expect("writable");
            }
        }
    }

    #[test]
    fn a_lost_entry_is_reported_and_repaired() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut log = open(dir.path());
        for at in 1..=3 {
            Log::append(&mut log, &[command(at)], None).expect("appended");
            Log::sync(&mut log).expect("synced");
        }
        let reader = Log::reader(&log);
        assert!(LogReader::bytes_after(&reader, Index::ZERO) > Some(4096), "each sync writes a page");
        assert_eq!(LogReader::bytes_after(&reader, Index::new(3)), Some(0));
        drop((log, reader));

        damage(dir.path(), 2);
        let mut log = open(dir.path());
        assert_eq!(Log::damage(&log).ranges, [(Index::new(2), Some(Index::new(2)))]);
        Log::repair(&mut log, &[command(2)]).expect("repaired");
        assert!(Log::damage(&log).is_none());
    }
}
