//! One log for many groups, so that one sync makes the writes of all of them durable.
//!
//! Each group gets a [`GroupLog`], which it uses like a log of its own. Their records follow each
//! other in one kv-wal log, in the order in which they were written ([`record`] has the bytes). In
//! memory, each group knows which record has which of its entries ([`places`]).
//!
//! *Sync.* All groups write to the same files. So a sync by one group covers what all of them have
//! written before, and those that ask later find nothing to do.
//!
//! *Room.* The log is cut before the oldest record that a group needs. An idle group would hold
//! back the records of all others. So if most of the log is not needed, the groups with the oldest
//! records are written again at the end, each as a whole.
//!
//! *Crash.* After a crash, a prefix of the written changes is there, in each group.
//!
//! *Corruption.* Each group reports and repairs its own losses, as a log of its own would. A
//! [`summary`] follows the records of each sync, and tells [`replay`] what lost ones were.
//! [`repair`] stores copies of lost entries, and [`scrub`] finds corruption while the groups run.
//!
//! Moving an idle group reads through the memory map, so an unreadable sector that scrubbing has
//! not found yet ends the process. An idle group with a lost entry blocks truncation until that is
//! repaired or truncated.
//!
//! | instead | why not |
//! |---|---|
//! | a log for each group | a disk does a limited number of syncs per second, so the groups would wait for each other. Each log also keeps its own segments |
//! | a group that has lost any record rejoins as a new member | one flipped bit on each of two nodes would leave it without a quorum |
//! | repair a record in its place | kv-wal accepts no writes while entries are lost, so all groups would wait for one |

mod group;
mod places;
mod reader;
mod record;
mod recovery;
mod removal;
mod repair;
mod replay;
mod scrub;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_wal::fs::Fs;
use kv_wal::limits::PAYLOAD_BYTES_MAX;
use parking_lot::{Mutex, RwLock};
use tracing::warn;

use self::group::Group;
use self::record::{Content, GroupState, Record};
use self::summary::Summaries;
use crate::driver::start::in_use::InUse;
use crate::driver::traits::{Log, LogCorruption, LogError, LogReader, LogScrubber};
use crate::planted::{self, Mistake};
use crate::types::{Entry, EntryId, Index};

pub(crate) use self::reader::GroupReader;
#[cfg(feature = "testing")]
pub(crate) use self::scrub::SharedScrubber;

/// Bytes around an entry in a record, at most.
const AROUND_ENTRY_BYTES: usize = 64;
/// A sync writes whole pages.
const SYNC_BYTES: u64 = 4096;
/// The log is cleaned whenever this part of a segment was written. Then about as much is written
/// again, so that the groups need not wait long.
const CLEANINGS_PER_SEGMENT: u64 = 8;
/// Segments that the log may have beside twice what is needed.
const SPARE_SEGMENTS: u64 = 2;
/// A group is written again in batches of at most so many segments and bytes of its entries. A
/// batch is held in memory, and kv-wal limits its size.
const MOVED_SEGMENTS_MAX: u64 = 4;
const MOVED_BYTES_MAX: u64 = 256 << 20;

/// The log of all groups of a node. Clones are the same log.
#[derive(Clone)]
pub(crate) struct SharedLog(Arc<Mutex<Writer>>);

/// The part of a [`SharedLog`] that belongs to one group.
pub(crate) struct GroupLog {
    group: u64,
    log: SharedLog,
    reader: GroupReader,
}

struct Writer {
    log: kv_wal::Log,
    segment_bytes: u64,
    groups: BTreeMap<u64, Group>,
    /// The groups with changes that are not durable.
    unsynced: BTreeSet<u64>,
    /// Bytes written since the log was last cleaned.
    since_cleaned: u64,
    summaries: Summaries,
    /// The records that the last step of scrubbing could not read, in order.
    unreadable: Arc<RwLock<Vec<Range<Index>>>>,
    /// A write has found the disk full since the log was last compacted for a removal.
    was_full: bool,
    /// The last field, so that it is dropped after the log's lock.
    in_use: Option<InUse>,
}

impl SharedLog {
    /// Opens the log in `dir`. `known` are the groups of which this node has other files.
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: kv_wal::Options,
        known: &BTreeSet<u64>,
    ) -> Result<SharedLog, LogError> {
        Ok(SharedLog(Arc::new(Mutex::new(recovery::open(fs, dir, options, known)?))))
    }

    /// Keeps the directory in use until the log is closed.
    pub(super) fn hold(&self, in_use: InUse) {
        self.0.lock().in_use = Some(in_use);
    }

    /// The log of this group, which is empty if the group is new.
    pub(crate) fn group(&self, group: u64) -> Result<GroupLog, LogError> {
        self.unverified_group(group).inspect(GroupLog::verify)
    }

    /// Like [`SharedLog::group`], for a removal. The entries must not be read.
    pub(crate) fn unverified_group(&self, group: u64) -> Result<GroupLog, LogError> {
        let mut writer = self.0.lock();
        // An earlier user of this log may have written without a sync.
        writer.sync()?;
        let found = writer.groups.entry(group).or_default();
        if std::mem::replace(&mut found.is_used, true) {
            return Err(LogError::new(format!("group {group} is already running")));
        }
        Ok(GroupLog { group, log: self.clone(), reader: writer.reader_of(group) })
    }

    /// Removes everything of a group, which must not be in use. Returns when that is durable.
    pub(crate) fn remove(&self, group: u64) -> Result<(), LogError> {
        self.unverified_group(group)?.remove()
    }

    /// The groups that have something in this log.
    pub(crate) fn groups(&self) -> Vec<u64> {
        self.0.lock().groups.iter().filter(|(_, group)| group.last_record > Index::ZERO).map(|(id, _)| *id).collect()
    }
}

impl Writer {
    /// Writes consecutive records of a group, of which all or none survive a crash.
    fn write(&mut self, group: u64, contents: Vec<Content>) -> Result<(), LogError> {
        self.summarize_if_due()?;
        let found = self.groups.get_mut(&group).expect("the group has a log");
        let recent = self.summaries.recent_with(group, found, &contents);
        let first = self.log.last().index.next();
        let mut previous = found.last_record;
        let mut buffer = BytesMut::new();
        let mut records = Vec::new();
        let mut encoded = Vec::new();
        for (content, at) in contents.into_iter().zip(0..) {
            let record = Record::Group { group, previous, content };
            previous = first.plus(at);
            encoded.push(record.encode(previous, &mut buffer));
            records.push(record);
        }
        let appended = Log::append(&mut self.log, &encoded, Some(&recent.encode()));
        appended.inspect_err(|error| self.was_full |= error.is_disk_full())?;
        for (record, encoded) in records.into_iter().zip(&encoded) {
            if let Record::Group { content, .. } = record {
                found.note(encoded.index(), content, encoded.frame().len() as u64);
            }
        }
        self.summaries.note_write(group, recent);
        self.unsynced.insert(group);
        self.count(encoded.iter().map(|record| record.frame().len() as u64).sum());
        Ok(())
    }

    fn count(&mut self, bytes: u64) {
        self.since_cleaned += bytes;
        self.summaries.since_listed += bytes;
    }

    /// Makes the writes of all groups durable, and cleans the log if that is due.
    fn sync(&mut self) -> Result<(), LogError> {
        if self.unsynced.is_empty() {
            return Ok(());
        }
        self.flush()?;
        if self.since_cleaned >= self.segment_bytes / CLEANINGS_PER_SEGMENT {
            self.since_cleaned = 0;
            match self.clean() {
                // What this could not write is not needed: it only saves room.
                Err(error) if !error.is_disk_full() => warn!(%error, "cannot compact the shared log"),
                _ => {}
            }
            // What was written again does not count.
            self.since_cleaned = 0;
        }
        Ok(())
    }

    /// Makes all changes durable, and shows them to readers.
    fn flush(&mut self) -> Result<(), LogError> {
        Log::sync(&mut self.log)?;
        self.count(SYNC_BYTES);
        self.summaries.note_sync();
        for group in std::mem::take(&mut self.unsynced) {
            // A group that was removed is gone.
            if let Some(group) = self.groups.get_mut(&group) {
                group.publish();
            }
        }
        Ok(())
    }

    fn reader_of(&self, group: u64) -> GroupReader {
        GroupReader::new(group, self.log.reader(), self.groups[&group].places.clone())
    }

    /// The groups, each after the oldest record that it needs.
    fn by_oldest_record(&self) -> BTreeSet<(Index, u64)> {
        self.groups.iter().filter_map(|(id, group)| Some((group.oldest_record()?, *id))).collect()
    }

    fn needed_bytes(&self) -> u64 {
        self.groups.values().map(|group| group.places.read().bytes()).sum()
    }

    /// Cuts what no group needs. All changes of the groups must be durable.
    fn cut(&mut self) -> Result<(), LogError> {
        let needed = self.groups.values().filter_map(Group::oldest_record);
        let oldest = if planted::is(Mistake::SharedLogCutPastIdleGroup) { needed.max() } else { needed.min() };
        let unneeded = oldest.map_or(self.log.last().index, Index::prev);
        if unneeded > self.log.base().index {
            Log::truncate_prefix(&mut self.log, record::id(unneeded))?;
        }
        Ok(())
    }

    /// Cuts the log, and moves some groups that hold it back. What this writes is durable after the
    /// next sync.
    fn clean(&mut self) -> Result<(), LogError> {
        self.cut()?;
        let stored_max = 2 * self.needed_bytes() + SPARE_SEGMENTS * self.segment_bytes;
        let reader = self.log.reader();
        let is_stuck = |group: &Group| group.stuck_at > Index::ZERO && group.stuck_at == group.last_record;
        for (record, group) in self.by_oldest_record() {
            if is_stuck(&self.groups[&group]) {
                continue;
            }
            let is_done = self.since_cleaned >= self.segment_bytes / CLEANINGS_PER_SEGMENT;
            if is_done || reader.bytes_after(record.prev()) <= stored_max {
                break;
            }
            match self.write_again(group) {
                Err(error) if !error.is_disk_full() => self.set_stuck(group, &error),
                written => written?,
            }
        }
        Ok(())
    }

    /// Leaves a group where it is until it writes something, or scrubbing finds a change.
    fn set_stuck(&mut self, group: u64, error: &LogError) {
        let found = self.groups.get_mut(&group).expect("the group has a log");
        found.stuck_at = found.last_record;
        warn!(
            group, %error,
            "cannot move an idle group to the end of the shared log, so the log keeps growing. If other nodes have the \
             group, remove it from this node (`Groups::remove`) and start it again"
        );
    }

    /// Writes a whole group again, at the end of the log. Its changes must be durable.
    fn write_again(&mut self, group: u64) -> Result<(), LogError> {
        let reader = self.reader_of(group);
        let found = &self.groups[&group];
        // Reading a bad sector through the memory map would end the process.
        if let Some(lost) = found.places.read().entries_in(&self.unreadable.read()).first() {
            return Err(LogError::new(format!("entry {} of group {group} cannot be read", lost.start)));
        }
        let batch_bytes = (MOVED_SEGMENTS_MAX * self.segment_bytes).min(MOVED_BYTES_MAX) as usize;
        let mut contents = vec![found.restated()];
        let mut bytes = 0;
        let held = found.places.read().held();
        for Range { start: mut next, end } in held {
            while next < end {
                if bytes >= batch_bytes {
                    // Copies remove nothing, so a crash may keep any number of these batches.
                    self.write(group, std::mem::take(&mut contents))?;
                    bytes = 0;
                }
                let entries = reader.read(next..end, batch_bytes - bytes)?;
                next = next.plus(entries.len() as u64);
                bytes += entries.iter().map(|entry| entry.frame().len()).sum::<usize>();
                contents.extend(entries.into_iter().map(Content::Copy));
            }
        }
        self.write(group, contents)
    }
}

impl GroupLog {
    /// Calls `work` with the log and this group.
    fn with<T>(&self, work: impl FnOnce(&mut Writer, &GroupState, EntryId) -> T) -> T {
        let mut writer = self.log.0.lock();
        let Group { state, last, .. } = &writer.groups[&self.group];
        let state = state.clone();
        let last = *last;
        work(&mut writer, &state, last)
    }
}

impl Drop for GroupLog {
    fn drop(&mut self) {
        let mut writer = self.log.0.lock();
        if let Some(group) = writer.groups.get_mut(&self.group) {
            group.is_used = false;
            if group.last_record == Index::ZERO {
                writer.groups.remove(&self.group);
            }
        }
    }
}

impl Log for GroupLog {
    type Reader = GroupReader;

    fn append(&mut self, entries: &[Entry], blob: Option<&[u8]>) -> Result<(), LogError> {
        self.with(|writer, state, last| {
            check(entries, state, last)?;
            let blob = blob.map(|blob| GroupState { blob: Some(Bytes::copy_from_slice(blob)), ..state.clone() });
            let state = blob.map(|state| Content::State { state, is_reset: false, last: Some(last) });
            let contents: Vec<_> = state.into_iter().chain(entries.iter().cloned().map(Content::Entry)).collect();
            if contents.is_empty() { Ok(()) } else { writer.write(self.group, contents) }
        })
    }

    fn reset(&mut self, base: EntryId) -> Result<(), LogError> {
        self.with(|writer, state, _| {
            let state = GroupState { base, ..state.clone() };
            writer.write(self.group, vec![Content::State { state, is_reset: true, last: None }])
        })
    }

    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
        self.with(|writer, state, last| {
            if upto.index > last.index {
                return Err(LogError::new(format!("the log ends with entry {last}, before {upto}")));
            }
            if upto.index <= state.base.index {
                return Ok(());
            }
            let state = GroupState { base: upto, ..state.clone() };
            writer.write(self.group, vec![Content::State { state, is_reset: false, last: Some(last) }])
        })
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.log.0.lock().sync()
    }

    fn state(&self) -> Option<Bytes> {
        self.with(|_, state, _| state.blob.clone())
    }

    fn damage(&self) -> LogCorruption {
        self.with(|writer, state, _| {
            let lost = writer.groups[&self.group].places.read().lost();
            let ranges = lost.into_iter().map(|range| (range.start, Some(range.end.prev()))).collect();
            LogCorruption { ranges, is_state_in_doubt: state.is_in_doubt }
        })
    }

    fn repair(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        self.log.0.lock().repair(self.group, entries)
    }

    fn scrubber(&self) -> Option<Box<dyn LogScrubber>> {
        Some(self.log.0.lock().scrubber_of(self.group))
    }

    fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, LogError> {
        self.log.0.lock().repair_suspects(self.group, copies)
    }

    fn reader(&self) -> GroupReader {
        self.reader.clone()
    }
}

/// Whether these entries can follow the log of a group.
fn check(entries: &[Entry], state: &GroupState, last: EntryId) -> Result<(), LogError> {
    let Some(first) = entries.first() else { return Ok(()) };
    if state.is_in_doubt {
        return Err(LogError::new("records of this group are lost"));
    }
    let is_next = first.index() > state.base.index && first.index() <= last.index.next();
    if !is_next || entries.windows(2).any(|pair| pair[1].index() != pair[0].index().next()) {
        return Err(LogError::new(format!("entry {} does not follow entry {last}", first.id())));
    }
    if entries.iter().any(|entry| entry.frame().len() + AROUND_ENTRY_BYTES > PAYLOAD_BYTES_MAX) {
        return Err(LogError::new("the entry is too large for the shared log"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
