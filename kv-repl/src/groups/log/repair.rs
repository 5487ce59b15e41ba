//! Stores copies of a group's lost entries.
//!
//! A copy is a new record at the end of the log. The lost record is not needed afterwards.

use std::ops::Range;

use tracing::warn;

use super::record::Content;
use super::scrub::indexes;
use super::{GroupLog, Writer};
use crate::driver::traits::LogError;
use crate::types::{Entry, Index};

impl Writer {
    /// Stores entries that the group reports as lost, and returns when they are durable.
    pub(super) fn repair(&mut self, group: u64, entries: &[Entry]) -> Result<(), LogError> {
        self.flush()?;
        let lost = self.groups[&group].places.read().lost();
        if let Some(entry) = entries.iter().find(|entry| !contains(&lost, entry.index())) {
            return Err(LogError::new(format!("entry {} of group {group} is not lost", entry.id())));
        }
        self.store_copies(group, entries.to_vec())
    }

    /// Stores those of the copies whose records cannot be read any more, and returns how many that
    /// were when they are durable.
    pub(super) fn repair_suspects(&mut self, group: u64, copies: &[Entry]) -> Result<u64, LogError> {
        // The group may have replaced some of these entries.
        self.flush()?;
        let due: Vec<Entry> = {
            let places = self.groups[&group].places.read();
            let unreadable = self.unreadable.read();
            let is_lost = |record| contains(&unreadable, record) || self.log.reader().get_from_file(record).is_err();
            let is_due = |copy: &&Entry| {
                places.get(copy.index()).is_some_and(|(term, record)| term == copy.term() && is_lost(record))
            };
            copies.iter().filter(is_due).cloned().collect()
        };
        let count = due.len() as u64;
        self.store_copies(group, due).map(|()| count)
    }

    fn store_copies(&mut self, group: u64, copies: Vec<Entry>) -> Result<(), LogError> {
        if !copies.is_empty() {
            self.write(group, copies.into_iter().map(Content::Copy).collect())?;
        }
        self.flush()
    }

    /// The entries of a group that scrubbing could not read count as lost from now on. The group
    /// must not run: it learns of such losses only when it starts.
    pub(super) fn give_up_unreadable(&mut self, group: u64) {
        let found = self.groups.get_mut(&group).expect("the group has a log");
        let mut places = found.places.write();
        for lost in places.entries_in(&self.unreadable.read()) {
            warn!(
                group, first = %lost.start, last = %lost.end.prev(),
                "log entries of a group that does not run are lost; it fetches them from peers when it is started"
            );
            places.forget(&lost);
            found.stuck_at = Index::ZERO;
        }
    }
}

impl GroupLog {
    /// Finds the entries that were lost since the shared log was opened, as opening a log of its
    /// own would. The other groups go on meanwhile.
    pub(super) fn verify(&self) {
        let (places, log) = self.with(|writer, _, _| {
            writer.give_up_unreadable(self.group);
            (writer.groups[&self.group].places.clone(), writer.log.reader())
        });
        let held = places.read().held();
        for index in held.iter().flat_map(indexes) {
            let mut place = places.read().get(index);
            // Not through the memory map, where a bad sector would end the process.
            while place.is_some_and(|(_, record)| log.get_from_file(record).is_err()) {
                let mut places = places.write();
                // Otherwise the entry was copied meanwhile, and its old record may have been cut.
                if places.get(index) == place {
                    places.forget(&(index..index.next()));
                }
                place = places.get(index);
            }
        }
    }
}

/// Whether one of these ascending ranges contains `index`.
fn contains(ranges: &[Range<Index>], index: Index) -> bool {
    ranges.get(ranges.partition_point(|range| range.end <= index)).is_some_and(|range| range.start <= index)
}
