//! A log in memory, for tests and benchmarks that are not about the disk.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kv_wal::unstable::take_within;
use parking_lot::RwLock;

use crate::driver::traits::{Log, LogError, LogReader};
use crate::types::{Entry, EntryId, Index};

/// A [`Log`] in memory, for nodes whose data need not outlive the process. Its source can be a
/// template for a log of your own.
///
/// A clone shares the entries: it serves as the reader, and a node that is started again with a
/// clone finds its data.
///
/// ```
/// use kv_repl::testing::{Counter, MemoryLog};
/// use kv_repl::transport::memory::MemoryNetwork;
/// use kv_repl::{Replica, ReplicaConfig};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # tokio::runtime::Runtime::new()?.block_on(async {
/// let config = ReplicaConfig::recommended(1, dir.path(), [(1, "here")]); // checkpoints are still files
/// let transport = MemoryNetwork::new().transport("here");
/// let node = Replica::<Counter>::start(config, MemoryLog::default(), transport).await?;
/// assert_eq!(node.write("first command".into()).await?, 1);
/// # node.shutdown().await;
/// # Ok::<(), Box<dyn std::error::Error>>(()) })
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryLog(Arc<RwLock<Content>>);

#[derive(Debug, Default)]
struct Content {
    base: EntryId,
    /// All entries after `base`.
    entries: Vec<Entry>,
    state: Option<Bytes>,
}

impl Content {
    /// Position in `entries` of the entry at `index`, which is after `base`.
    fn position(&self, index: Index) -> usize {
        index.since(self.base.index.next()) as usize
    }
}

impl Log for MemoryLog {
    type Reader = MemoryLog;

    fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError> {
        let mut content = self.0.write();
        if let Some(first) = entries.first() {
            let kept = content.position(first.index());
            content.entries.truncate(kept);
            content.entries.extend_from_slice(entries);
        }
        if let Some(state) = state {
            content.state = Some(Bytes::copy_from_slice(state));
        }
        Ok(())
    }

    fn reset(&mut self, base: EntryId) -> Result<(), LogError> {
        let mut content = self.0.write();
        (content.base, content.entries) = (base, Vec::new());
        Ok(())
    }

    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
        let mut content = self.0.write();
        let count = content.position(upto.index.next());
        content.entries.drain(..count);
        content.base = upto;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    fn waits(&self) -> bool {
        false
    }

    fn state(&self) -> Option<Bytes> {
        self.0.read().state.clone()
    }

    fn reader(&self) -> MemoryLog {
        self.clone()
    }
}

impl LogReader for MemoryLog {
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        let content = self.0.read();
        let end = content.position(range.end).min(content.entries.len());
        let found = content.entries.get(content.position(range.start)..end);
        let found = found.filter(|_| range.start > content.base.index);
        let found = found.ok_or_else(|| LogError::new("the log does not have these entries"))?;
        Ok(take_within(found, bytes_max, |entry| entry.frame().len()).cloned().collect())
    }

    fn base(&self) -> EntryId {
        self.0.read().base
    }

    fn last(&self) -> EntryId {
        let content = self.0.read();
        content.entries.last().map_or(content.base, Entry::id)
    }

    fn term_runs(&self) -> Vec<EntryId> {
        let mut runs: Vec<EntryId> = self.0.read().entries.iter().map(Entry::id).collect();
        runs.dedup_by_key(|run| run.term);
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::conformance;

    #[test]
    fn it_is_a_log() {
        let log = MemoryLog::default();
        conformance::log(|| log.clone());
    }
}
