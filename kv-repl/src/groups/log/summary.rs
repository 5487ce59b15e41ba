//! Writes the summaries that tell what lost records were.
//!
//! A corrupt record says nothing about itself: not its group, and not whether it was a vote. So the
//! records of each sync are described again in the next batch, which the next sync writes anyway:
//!
//! ```text
//!   batch 1                     batch 2                          batch 3, when the log is idle
//!  +--------+-----+-----+      +--------+---------------+-----+  +--------+------------+
//!  | header | a:7 | b:2 |      | header | summary: a, b | a:8 |  | header | summary: a |
//!  |  a, b  |     |     |      |   a    |               |     |  |        |            |
//!  +--------+-----+-----+      +--------+---------------+-----+  +--------+------------+
//! ```
//!
//! A summary has the last entry of each group that has written since the summary before, and a copy
//! of its state if that has changed. Until it is written, the batch header names these groups.
//!
//! Now and then, a summary lists all groups with their states. It makes up for lost summaries.
//!
//! If no write follows within 100 ms, the summary gets a sync of its own. After a crash before
//! that, corruption of the last batch concerns all groups in it. Corruption of its header concerns
//! all groups, because any of them may have voted. So does the loss of records together with their
//! summary, for the groups that have not written since, until the next list.
//!
//! | instead | why not |
//! |---|---|
//! | every vote in each batch header, as for a single node | a header has room for one vote |
//! | the summary in the batch that it describes | a corrupt header or length loses both |
//! | the summary in a second batch of the same sync | each small sync would write two pages instead of one |

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use tracing::debug;

use super::group::Group;
use super::record::{Content, Recent, Record, Status};
use super::{SharedLog, Writer};
use crate::driver::traits::{Log, LogError};
use crate::types::Index;

/// Bytes of the log between two lists, for each group. Lists then take about 3 % of the log.
const LIST_AFTER_BYTES: u64 = 6 << 10;

/// What the next summary has to say.
pub(super) struct Summaries {
    /// What the batch headers say meanwhile.
    recent: Recent,
    /// The groups that have written since the last summary.
    written: BTreeSet<u64>,
    /// Some of their records are durable, so the summary would be in another batch.
    is_due: bool,
    /// Bytes written since the last list.
    pub(super) since_listed: u64,
    /// Whether `written` is complete: a summary was written since the log was opened.
    has_begun: bool,
    /// The last summary is not durable.
    is_unsynced: bool,
}

impl Summaries {
    pub(super) fn new(recent: Recent) -> Summaries {
        Summaries {
            recent,
            written: BTreeSet::new(),
            is_due: false,
            since_listed: 0,
            has_begun: false,
            is_unsynced: false,
        }
    }

    /// What the batch header has to say if a group writes these records.
    pub(super) fn recent_with(&self, id: u64, group: &Group, contents: &[Content]) -> Recent {
        let mut recent = self.recent;
        for content in contents {
            match content {
                // The entry stays in its old record, or is lost as before.
                Content::Copy(_) => {}
                Content::Entry(_) if group.cut_by(content).is_none() => recent.appended.insert(id),
                Content::Entry(_) | Content::State { .. } | Content::Removed => recent.changed.insert(id),
            }
        }
        recent
    }

    pub(super) fn note_write(&mut self, group: u64, recent: Recent) {
        self.written.insert(group);
        self.recent = recent;
    }

    pub(super) fn note_sync(&mut self) {
        self.is_due = !self.written.is_empty();
        self.is_unsynced = false;
    }
}

impl SharedLog {
    /// Makes a summary of the last records durable. Call this when no group has written for a
    /// while, and at the end. Returns false if the disk is too full: then call it again later. Any
    /// other failure is reported by the next write of each group.
    pub(crate) fn seal(&self) -> bool {
        self.0.lock().seal().unwrap_or_else(|error| {
            debug!(%error, "could not write a summary to the shared log");
            !error.is_disk_full()
        })
    }

    /// A call of [`SharedLog::seal`] that does not keep the log open.
    pub(crate) fn sealer(&self) -> impl Fn() -> bool + Send + use<> {
        let log = Arc::downgrade(&self.0);
        move || log.upgrade().is_none_or(|log| SharedLog(log).seal())
    }
}

impl Writer {
    /// Returns whether durable summaries describe all records.
    fn seal(&mut self) -> Result<bool, LogError> {
        self.sync()?;
        // Cleaning may have written more.
        if !self.unsynced.is_empty() {
            self.flush()?;
        }
        self.summarize_if_due()?;
        // It may be from before a write that the disk has refused.
        if self.summaries.is_unsynced {
            self.flush()?;
        }
        Ok(self.summaries.written.is_empty())
    }

    /// Writes the summary of the last sync. On a full disk, a later one makes up for it.
    pub(super) fn summarize_if_due(&mut self) -> Result<(), LogError> {
        let Summaries { recent, written, is_due: true, since_listed, has_begun, .. } = &self.summaries else {
            return Ok(());
        };
        let summarized = if !has_begun || *since_listed >= LIST_AFTER_BYTES * self.groups.len() as u64 {
            self.list()
        } else {
            let removed = |group| Status { group, ..Status::default() };
            let status = |id: &u64| self.groups.get(id).map_or(removed(*id), |group| group.status(*id, recent.from));
            self.write_summary(recent.from, written.iter().map(status).collect())
        };
        summarized.or_else(|error| if error.is_disk_full() { Ok(()) } else { Err(error) })
    }

    /// Writes a summary that lists all groups.
    pub(super) fn list(&mut self) -> Result<(), LogError> {
        let stored = self.groups.iter().filter(|(_, group)| group.last_record > Index::ZERO);
        self.write_summary(Index::ZERO, stored.map(|(id, group)| group.status(*id, Index::ZERO)).collect())?;
        self.summaries.since_listed = 0;
        Ok(())
    }

    fn write_summary(&mut self, from: Index, groups: Vec<Status>) -> Result<(), LogError> {
        let at = self.log.last().index.next();
        let record = Record::Summary { from, groups }.encode(at, &mut BytesMut::new());
        let recent = Recent::since(at);
        let bytes = record.frame().len() as u64;
        Log::append(&mut self.log, &[record], Some(&recent.encode()))?;
        self.summaries = Summaries {
            has_begun: true,
            is_unsynced: true,
            since_listed: self.summaries.since_listed,
            ..Summaries::new(recent)
        };
        self.count(bytes);
        Ok(())
    }
}
