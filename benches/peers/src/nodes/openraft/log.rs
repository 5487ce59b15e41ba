//! A log in memory.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::RwLock;

use super::Types;

#[derive(Default)]
struct Content {
    /// The last truncated entry. The other entries follow it without a gap.
    purged: Option<LogIdOf<Types>>,
    entries: VecDeque<EntryOf<Types>>,
    vote: Option<VoteOf<Types>>,
}

impl Content {
    /// The index of the first entry.
    fn first(&self) -> u64 {
        self.purged.map_or(0, |purged| purged.index + 1)
    }
}

/// The log. A clone is a reader of the same log.
#[derive(Clone, Default)]
pub(super) struct MemoryLog(Arc<RwLock<Content>>);

impl RaftLogReader<Types> for MemoryLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let content = self.0.read();
        let first = content.first();
        let offset = |index: u64| (index.saturating_sub(first) as usize).min(content.entries.len());
        let start = match range.start_bound() {
            Bound::Included(index) => offset(*index),
            Bound::Excluded(index) => offset(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => offset(index + 1),
            Bound::Excluded(index) => offset(*index),
            Bound::Unbounded => content.entries.len(),
        };
        Ok(content.entries.range(start..end).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.read().vote)
    }
}

impl RaftLogStorage<Types> for MemoryLog {
    type LogReader = MemoryLog;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let content = self.0.read();
        let last_log_id = content.entries.back().map(|entry| entry.log_id).or(content.purged);
        Ok(LogState { last_purged_log_id: content.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> MemoryLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.write().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.write().entries.extend(entries);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut content = self.0.write();
        let kept = last.map_or(0, |last| last.index + 1) - content.first();
        content.entries.truncate(kept as usize);
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        let mut content = self.0.write();
        let count = (upto.index + 1 - content.first()) as usize;
        let count = count.min(content.entries.len());
        content.entries.drain(..count);
        content.purged = Some(upto);
        Ok(())
    }
}
