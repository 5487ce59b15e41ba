//! Removes a group from the shared log, and gives its room back.
//!
//! The log is cut only at its beginning. So the records of a removed group go when the older ones
//! of all other groups have been written again at the end, which takes room first.

use tracing::warn;

use super::record::Content;
use super::{Group, GroupLog, SPARE_SEGMENTS, Writer};
use crate::driver::traits::LogError;
use crate::types::Index;

impl GroupLog {
    /// Removes everything of this group. Returns when that is durable. The log is empty afterwards,
    /// but earlier readers must not be used.
    pub(crate) fn remove(&mut self) -> Result<(), LogError> {
        let mut writer = self.log.0.lock();
        writer.remove(self.group)?;
        self.reader = writer.reader_of(self.group);
        Ok(())
    }

    /// Like [`GroupLog::remove`], and shrinks the log at once. `make_room` is called if the disk is
    /// too full for that. No other group writes meanwhile, so none of them takes that room.
    pub(crate) fn remove_and_compact(&mut self, make_room: impl FnOnce()) -> Result<(), LogError> {
        let mut writer = self.log.0.lock();
        if writer.groups[&self.group].last_record == Index::ZERO {
            return Ok(());
        }
        let mut attempt = || writer.remove(self.group).map(|()| writer.compact());
        let mut removed = attempt();
        if matches!(&removed, Err(error) | Ok(Err(error)) if error.is_disk_full()) {
            make_room();
            removed = attempt();
        }
        self.reader = writer.reader_of(self.group);
        if let Err(error) = removed? {
            warn!(group = self.group, %error, "the group was removed, but its room in the shared log is not free yet");
        }
        Ok(())
    }
}

impl Writer {
    fn remove(&mut self, group: u64) -> Result<(), LogError> {
        if self.groups[&group].last_record > Index::ZERO {
            self.write(group, vec![Content::Removed])?;
            self.groups.insert(group, Group { is_used: true, ..Group::default() });
        }
        self.flush()
    }

    /// Writes the groups with the oldest records again, until the log has no more unneeded records
    /// than cleaning leaves. If the disk was full, it leaves fewer.
    fn compact(&mut self) -> Result<(), LogError> {
        let needed = self.needed_bytes();
        let reader = self.log.reader();
        let spare = if self.was_full { self.segment_bytes } else { needed + SPARE_SEGMENTS * self.segment_bytes };
        // What is written here must not count as a reason to go on.
        let is_too_old = |(record, _): &(Index, u64)| reader.bytes_after(record.prev()) > needed + spare;
        let moved: Vec<(Index, u64)> = self.by_oldest_record().into_iter().take_while(is_too_old).collect();
        for (_, group) in moved {
            if let Err(error) = self.write_again(group) {
                // The groups that were moved so far may have freed segments.
                self.cut_durably()?;
                if !error.is_disk_full() {
                    return Err(error);
                }
                self.write_again(group)?;
            }
        }
        self.cut_durably()?;
        self.was_full = false;
        Ok(())
    }

    fn cut_durably(&mut self) -> Result<(), LogError> {
        self.flush()?;
        self.cut()?;
        self.summarize_if_due()?;
        self.flush()
    }
}
