//! The log: every step is a call. Its only thread prepares segments, and can be switched off.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::entry::{Entry, EntryId, Index};
use crate::error::{Damage, Error, LogId};
use crate::format::{BATCH_BYTES_MAX, INDEX_MAX, LogSummary, STATE_BYTES_MAX};
use crate::fs::{Fs, Lock, RealFs};
use crate::open::{Opened, open};
use crate::options::Options;
use crate::payloads;
use crate::planted::{self, Mistake};
use crate::reader::Reader;
use crate::recovery::Recovery;
use crate::scrub::Scrubber;
use crate::staged::SpaceClass;
use crate::stats::Stats;
use crate::writer::{Durable, Writer};

/// A segmented write-ahead log in a directory.
///
/// It starts no thread to write: the caller decides when to append and when to sync, so a consensus
/// core or a simulator can drive it step by step. For many threads or tasks that append to one log,
/// use [`Wal`](crate::Wal), which writes on a thread of its own with group commit.
///
/// Changes are *staged* by [`append`](Log::append), [`truncate_suffix`](Log::truncate_suffix),
/// [`truncate_prefix`](Log::truncate_prefix) and [`reset`](Log::reset). Staging writes nothing to
/// disk, unless a new segment is needed. [`sync`](Log::sync) makes everything staged durable
/// together. After a crash, a prefix of the staged changes is left: each append survives as a whole
/// or not at all, and never without the earlier ones.
///
/// ```
/// use bytes::BytesMut;
/// use kv_wal::{Entry, EntryId, Index, Kind, Log, Options, Term};
///
/// # fn main() -> Result<(), kv_wal::Error> {
/// # let dir = tempfile::tempdir().unwrap();
/// let options = Options::default().with_segment_bytes(1 << 20);
/// let (mut log, _) = Log::open(dir.path(), options)?;
/// let id = EntryId::new(Term::new(1), log.last().index.next());
/// let entry = Entry::encode(&mut BytesMut::new(), id, 0, Kind(1), b"hello");
/// log.append(&[entry], Some(b"a small state blob"))?;
/// assert_eq!(log.sync()?.last(), Index::new(1));
/// log.close()?;
///
/// let (log, recovery) = Log::open(dir.path(), options)?;
/// assert_eq!((log.last(), recovery.is_damaged()), (id, false));
/// assert_eq!(log.reader().get(id.index)?.payload(), &b"hello"[..]);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Log {
    id: LogId,
    reader: Reader,
    writer: Box<Writer>,
    /// A write or a sync has failed. The writer still answers questions, but writes no more.
    poisoned: bool,
    /// Dropped last: until then, the writer may still work in the directory.
    _lock: Box<dyn Lock>,
}

impl Log {
    /// Opens the log in `dir` and recovers it after a crash. Creates the directory if it is
    /// missing.
    ///
    /// Everything that was durable is there again. Of the changes that were written but not synced,
    /// a prefix may be there; from now on it is durable too. Corruption removes nothing: sound
    /// entries can be read and state can be appended. New entries are accepted after the lost ones
    /// have been repaired or given up (see [`Recovery::is_damaged`]).
    ///
    /// # Errors
    ///
    /// The directory is locked, its files belong to another log or a newer version, an option is
    /// out of range, the disk is full, or an operation fails. Corruption is not an error: the
    /// [`Recovery`] reports it.
    pub fn open(dir: &Path, options: Options) -> Result<(Log, Recovery), Error> {
        Log::open_with(Arc::new(RealFs), dir, options)
    }

    /// Like [`Log::open`], on another file system.
    ///
    /// # Errors
    ///
    /// As for [`Log::open`].
    pub fn open_with(fs: Arc<dyn Fs>, dir: &Path, options: Options) -> Result<(Log, Recovery), Error> {
        options.check()?;
        let Opened { writer, lock, recovery } = open(fs, dir, options)?;
        let reader = Reader::new(writer.catalog.clone());
        let log = Log { id: writer.id, reader, writer: Box::new(writer), poisoned: false, _lock: lock };
        Ok((log, recovery))
    }

    /// Stages consecutive entries as part of one batch: after a crash, all of them are there or
    /// none. If the first index is not above [`last`](Log::last), the new entries atomically
    /// replace the old ones from that index on. `state` replaces the state blob in the same batch.
    ///
    /// # Errors
    ///
    /// The entries are not consecutive or do not follow the log, a limit ([`STATE_BYTES_MAX`] or
    /// [`BATCH_BYTES_MAX`]) is exceeded, the disk is full, entries are lost, or the log is
    /// poisoned. Nothing is staged in these cases.
    pub fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), Error> {
        let writer = self.writer()?;
        check_limits(entries, state)?;
        if let Some(first) = entries.first() {
            if let Some(damage) = writer.damage().first() {
                return Err(Error::Damaged { damage });
            }
            let LogSummary { base, last, .. } = writer.summary();
            if first.index() <= base.index {
                return Err(Error::Truncated { index: first.index(), base: base.index });
            }
            if first.index() > last.index.next() {
                return Err(Error::NotConsecutive { expected: last.index.next(), found: first.index() });
            }
        }
        if entries.is_empty() && state.is_none() {
            return Ok(());
        }
        writer.append(entries, state)
    }

    /// Stages one record of plain bytes as the next entry, and returns its id. This is for programs
    /// without Raft: the entry has the term of the last one or term 1, time 0 and kind 0.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`], or the payload is too large.
    pub fn append_bytes(&mut self, payload: &[u8]) -> Result<EntryId, Error> {
        self.append(&payloads::encode(self.last(), None, &[payload])?, None)?;
        Ok(self.last())
    }

    /// Stages the removal of all entries after `last`. Lost entries there are given up. Does
    /// nothing if there are no entries after `last`.
    ///
    /// # Errors
    ///
    /// `last` is below the base, or is lost itself; otherwise as for [`Log::append`].
    pub fn truncate_suffix(&mut self, last: Index) -> Result<(), Error> {
        let reader = self.reader.clone();
        let writer = self.writer()?;
        let summary = writer.summary();
        let base = summary.base;
        let end = summary.last;
        if last < base.index {
            return Err(Error::OutOfRange { index: last, base: base.index, last: end.index });
        }
        let damage = writer.damage();
        if last >= end.index && !damage.reaches(last.next()) {
            return Ok(());
        }
        if let Some(damage) = damage.at(last) {
            return Err(Error::Damaged { damage });
        }
        let last = if last >= end.index { end } else { writer.id_of(last, &reader)? };
        writer.cut(base, last)
    }

    /// Stages the removal of all entries, including lost ones. The next entry follows `base`.
    ///
    /// # Errors
    ///
    /// As for [`Log::append`].
    pub fn reset(&mut self, base: EntryId) -> Result<(), Error> {
        let writer = self.writer()?;
        if base.index > INDEX_MAX {
            return Err(Error::OutOfRange { index: base.index, base: Index::ZERO, last: INDEX_MAX });
        }
        writer.cut(base, base)
    }

    /// Replaces lost entries by intact copies, which the caller has fetched from elsewhere, and
    /// returns when they are durable. Staged changes are written first.
    ///
    /// The entries must be consecutive. Each of them must be lost, suspect ([`Reader::suspects`]),
    /// or no longer readable. If an unknown number of entries is lost at the end of the log, repair
    /// them from the first lost index on, and give up the rest with [`Log::truncate_suffix`].
    ///
    /// # Errors
    ///
    /// An entry is not lost; otherwise as for [`Log::append`] and [`Log::sync`].
    pub fn repair(&mut self, entries: &[Entry]) -> Result<Durable, Error> {
        check_limits(entries, None)?;
        self.sync()?;
        let reader = self.reader.clone();
        let writer = self.writer()?;
        let Some(first) = entries.first().map(Entry::index) else { return Ok(writer.durable()) };
        let end = writer.summary().last.index.next();
        let damage = writer.damage();
        if first > end {
            return Err(Error::NotConsecutive { expected: end, found: first });
        }
        for entry in entries {
            let index = entry.index();
            if damage.at(index).is_none() && !reader.is_lost(index) {
                return Err(Error::NotLost { index });
            }
        }
        self.or_poison(|writer| writer.fill(entries))?;
        Ok(self.writer.durable())
    }

    /// Like [`Log::repair`], for copies that were read or fetched while the log went on. Leaves out
    /// those of entries that are intact, and of entries that were replaced or removed meanwhile.
    /// Returns how many entries it has repaired.
    ///
    /// Entries that were lost when the log was opened are left out, too: their terms are unknown.
    ///
    /// # Errors
    ///
    /// As for [`Log::repair`]. Copies before the failure may have been written.
    pub fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, Error> {
        // Readers do not see staged changes.
        self.sync()?;
        let is_same = |copy: &Entry| {
            self.reader.term(copy.index()) == Some(copy.term()) || planted::is(Mistake::RepairedByReplacedEntry)
        };
        let is_due = |copy: &&Entry| is_same(copy) && self.reader.is_lost(copy.index());
        let due: Vec<Entry> = copies.iter().filter(is_due).cloned().collect();
        for run in due.chunk_by(|one, next| one.index().next() == next.index()) {
            // Not `repair`, which refuses entries that can be read: a read error may come and go.
            check_limits(run, None)?;
            self.or_poison(|writer| writer.fill(run))?;
        }
        Ok(due.len() as u64)
    }

    /// Stages the removal of the entries up to and including `upto`, which becomes the base.
    /// Segments without other entries are removed when that is durable. Does nothing if the base is
    /// at or after `upto`.
    ///
    /// # Errors
    ///
    /// `upto` is after the end of the log (use [`Log::reset`]), or the entry there has another
    /// term; otherwise as for [`Log::append`].
    pub fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), Error> {
        let reader = self.reader.clone();
        let writer = self.writer()?;
        let summary = writer.summary();
        let base = summary.base.index;
        let last = summary.last.index;
        if upto.index > last {
            return Err(Error::OutOfRange { index: upto.index, base, last });
        }
        if upto.index <= base {
            return Ok(());
        }
        // The term of a lost entry is unknown here: trust the caller.
        if let Ok(EntryId { index, term: found }) = writer.id_of(upto.index, &reader)
            && found != upto.term
        {
            return Err(Error::WrongTerm { index, found, given: upto.term });
        }
        writer.rebase(upto)
    }

    /// Writes the staged changes without waiting for the disk. This shortens the next
    /// [`sync`](Log::sync), and frees the memory of long batches. Nothing becomes durable, or
    /// visible to readers.
    ///
    /// # Errors
    ///
    /// As for [`Log::sync`].
    pub fn write(&mut self) -> Result<(), Error> {
        self.or_poison(Writer::write)
    }

    /// Writes the staged changes and waits until they are durable. Then readers see them.
    ///
    /// # Errors
    ///
    /// A write or a sync failed. The staged changes may or may not be on disk, and every later
    /// change is refused with [`Error::Poisoned`]. Close the log and open it again.
    pub fn sync(&mut self) -> Result<Durable, Error> {
        self.or_poison(Writer::sync)?;
        Ok(self.writer.durable())
    }

    /// A scrubber for this log: it verifies durable data on the disk itself, on any thread.
    pub fn scrubber(&self) -> Scrubber {
        Scrubber::new(self.fs(), self.reader())
    }

    /// A reader of the durable log, for any thread.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// The id of this log.
    pub fn id(&self) -> LogId {
        self.id
    }

    /// The entry before the first one, including staged changes.
    pub fn base(&self) -> EntryId {
        self.summary().base
    }

    /// The last entry, including staged changes; the base if the log is empty.
    pub fn last(&self) -> EntryId {
        self.summary().last
    }

    /// The newest state blob, including staged changes.
    pub fn state(&self) -> Option<Bytes> {
        self.summary().state.clone()
    }

    /// The lost entries in order, including staged changes. The log accepts no entries until they
    /// are repaired ([`Log::repair`]) or given up ([`Log::truncate_suffix`],
    /// [`Log::truncate_prefix`], [`Log::reset`]).
    pub fn damage(&self) -> Vec<Damage> {
        self.writer.damage().ranges().to_vec()
    }

    /// Whether a state blob newer than [`Log::state`] may have been lost. Appending a new one
    /// clears this.
    pub fn is_state_in_doubt(&self) -> bool {
        self.summary().state_in_doubt
    }

    /// Counters since the log was opened, and its current size.
    pub fn stats(&self) -> Stats {
        self.reader.complete(self.counts())
    }

    /// Syncs the staged changes and closes the log. The next opening then has nothing to recover.
    /// Dropping a log instead loses its staged changes.
    ///
    /// # Errors
    ///
    /// As for [`Log::sync`].
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()?;
        match self.or_poison(|writer| writer.mark(SpaceClass::Entries(0))) {
            // On a full disk there is no room for the mark: the next opening rewrites the last
            // batch.
            Err(error) if !error.is_out_of_room() => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether an append of this many bytes can be staged without waiting for a segment.
    pub(crate) fn is_ready(&mut self, bytes: usize) -> bool {
        self.writer().is_ok_and(|writer| writer.is_ready(bytes))
    }

    /// The counters alone, without the current size.
    pub(crate) fn counts(&self) -> Stats {
        self.writer.stats
    }

    pub(crate) fn fs(&self) -> Arc<dyn Fs> {
        self.writer.fs.clone()
    }

    fn summary(&self) -> &LogSummary {
        self.writer.summary()
    }

    fn writer(&mut self) -> Result<&mut Writer, Error> {
        if self.poisoned { Err(Error::Poisoned) } else { Ok(&mut self.writer) }
    }

    /// Runs a write. If it fails, the state of its data on disk is unknown, and retrying could hide
    /// a loss.
    fn or_poison(&mut self, write: impl FnOnce(&mut Writer) -> Result<(), Error>) -> Result<(), Error> {
        match write(self.writer()?) {
            Ok(()) => Ok(()),
            // Nothing was written.
            Err(error) if error.is_out_of_room() => Err(error),
            Err(error) => {
                tracing::error!(%error, "a log write or fsync failed: the log accepts no changes until it is reopened");
                self.poisoned = true;
                Err(error)
            }
        }
    }
}

fn check_limits(entries: &[Entry], state: Option<&[u8]>) -> Result<(), Error> {
    let too_large = |what, bytes, bytes_max| Err(Error::TooLarge { what, bytes, bytes_max });
    let state_bytes = state.map_or(0, <[u8]>::len);
    if state_bytes > STATE_BYTES_MAX {
        return too_large("a state blob", state_bytes, STATE_BYTES_MAX);
    }
    if let Some(last) = entries.last().filter(|last| last.index() > INDEX_MAX) {
        return Err(Error::OutOfRange { index: last.index(), base: Index::ZERO, last: INDEX_MAX });
    }
    let bytes = entries.iter().map(|entry| entry.frame().len()).sum();
    if bytes > BATCH_BYTES_MAX {
        return too_large("an append", bytes, BATCH_BYTES_MAX);
    }
    for pair in entries.windows(2) {
        let expected = pair[0].index().next();
        let found = pair[1].index();
        if found != expected {
            return Err(Error::NotConsecutive { expected, found });
        }
    }
    Ok(())
}
