//! Finds corruption in a shared log while its groups run, and repairs what needs no other node.
//!
//! | the corrupt record | repair |
//! |---|---|
//! | can still be read, for example from the page cache | kv-wal stores it again |
//! | holds an entry of a running group | the group's scrubber reports it, and its node fetches a copy |
//! | holds an entry of another group | the entry counts as lost, and is fetched when the group starts |
//! | any other, such as a vote | a summary lists all groups from memory. Then the record is marked as lost |

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::BytesMut;
use parking_lot::{Mutex, RwLock};
use tracing::{info, warn};

use super::places::Places;
use super::record::Record;
use super::{SharedLog, Writer};
use crate::driver::traits::{Log, LogError, LogScrubber, ScrubbedPart, SuspectEntries};
use crate::types::{Entry, Index};

/// Bytes of records that are stored again at once.
const REPAIR_BYTES: usize = 1 << 20;

/// Verifies the files of the log. It does not keep the log open.
pub(crate) struct SharedScrubber {
    log: Weak<Mutex<Writer>>,
    files: Box<dyn LogScrubber>,
    /// The newest batch header is corrupt, and no other one has been written for that reason.
    is_end_corrupt: bool,
}

/// Reports what [`SharedScrubber`] has found of one group.
struct GroupScrubber {
    group: u64,
    places: Arc<RwLock<Places>>,
    unreadable: Arc<RwLock<Vec<Range<Index>>>>,
}

impl SharedLog {
    pub(crate) fn scrubber(&self) -> SharedScrubber {
        let files = Log::scrubber(&self.0.lock().log).expect("a log on files has a scrubber");
        SharedScrubber { log: Arc::downgrade(&self.0), files, is_end_corrupt: false }
    }
}

impl SharedScrubber {
    /// As [`LogScrubber::step`], and repairs what was found so far.
    pub(crate) fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError> {
        let part = self.files.step(bytes_max)?;
        self.is_end_corrupt |= part.is_state_suspect;
        match self.repair() {
            // The next step tries again.
            Err(error) if !error.is_disk_full() => warn!(%error, "cannot repair the shared log"),
            _ => {}
        }
        Ok(part)
    }

    fn repair(&mut self) -> Result<(), LogError> {
        let mut before = SuspectEntries::default();
        loop {
            // This reads the disk, so the groups must be able to write meanwhile.
            let suspects = self.files.suspects(REPAIR_BYTES);
            let Some(log) = self.log.upgrade() else { return Ok(()) };
            let mut writer = log.lock();
            writer.set_unreadable(&suspects.unreadable);
            if !self.is_end_corrupt && (suspects.is_none() || suspects == before) {
                return Ok(());
            }
            writer.replace(&suspects, self.is_end_corrupt)?;
            (before, self.is_end_corrupt) = (suspects, false);
        }
    }
}

impl Writer {
    /// After a change, groups that could not be moved get another attempt.
    fn set_unreadable(&mut self, records: &[Range<Index>]) {
        if *self.unreadable.read() != records {
            *self.unreadable.write() = records.to_vec();
            self.groups.values_mut().for_each(|group| group.stuck_at = Index::ZERO);
        }
    }

    /// Stores suspect records again, except those that running groups have to fetch.
    fn replace(&mut self, suspects: &SuspectEntries, is_end_corrupt: bool) -> Result<(), LogError> {
        self.flush()?;
        let unused: Vec<u64> = self.groups.iter().filter(|(_, group)| !group.is_used).map(|(id, _)| *id).collect();
        unused.into_iter().for_each(|group| self.give_up_unreadable(group));
        let mut unneeded: BTreeSet<Index> = suspects.unreadable.iter().flat_map(indexes).collect();
        for group in self.groups.values() {
            let places = group.places.read();
            for index in places.entries_in(&suspects.unreadable).iter().flat_map(indexes) {
                unneeded.remove(&places.get(index).expect("a record holds it").1);
            }
        }
        if is_end_corrupt || !unneeded.is_empty() {
            self.list()?;
            self.flush()?;
        }
        let mut buffer = BytesMut::new();
        let marks: Vec<Entry> = unneeded.into_iter().map(|record| Record::Lost.encode(record, &mut buffer)).collect();
        let mut count = 0;
        for records in [&suspects.readable, &marks] {
            count += Log::repair_suspects(&mut self.log, records)?;
        }
        if count > 0 {
            info!(count, "replaced corrupt records of the shared log");
        }
        Ok(())
    }

    pub(super) fn scrubber_of(&self, group: u64) -> Box<dyn LogScrubber> {
        let places = self.groups[&group].places.clone();
        Box::new(GroupScrubber { group, places, unreadable: self.unreadable.clone() })
    }
}

pub(super) fn indexes(range: &Range<Index>) -> impl Iterator<Item = Index> + use<> {
    (range.start.get()..range.end.get()).map(Index::new)
}

impl LogScrubber for GroupScrubber {
    fn step(&mut self, bytes_max: usize) -> Result<ScrubbedPart, LogError> {
        let place = |lost: Range<Index>| format!("entry {} of group {} in the shared log", lost.start, self.group);
        let flaws = self.suspects(bytes_max).unreadable.into_iter().map(place).collect();
        Ok(ScrubbedPart { flaws, is_finished: true, ..ScrubbedPart::default() })
    }

    fn suspects(&self, _bytes_max: usize) -> SuspectEntries {
        let records = self.unreadable.read().clone();
        let unreadable = if records.is_empty() { records } else { self.places.read().entries_in(&records) };
        SuspectEntries { readable: Vec::new(), unreadable }
    }
}
