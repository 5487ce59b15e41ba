//! A log whose disk fails on demand, and how long a log may become.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::storage::{Log, LogError, LogReader};
use kv_repl::transport::memory::MemoryNetwork;
use kv_repl::types::{Entry, EntryId, Index};
use kv_repl::unstable::ReplicaExt;
use kv_repl::{ReplicaConfig, ReplicatedStore};

use crate::eventually;

/// What the disk does with the next write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Disk {
    Sound,
    Panics,
    Full,
    Hangs,
}

/// Sets what the disk of a [`FaultyLog`] does.
#[derive(Clone, Default)]
pub(crate) struct DiskSwitch(Arc<AtomicU8>);

impl DiskSwitch {
    pub(crate) fn set(&self, disk: Disk) {
        self.0.store(disk as u8, Ordering::SeqCst);
    }

    fn is(&self, disk: Disk) -> bool {
        self.0.load(Ordering::SeqCst) == disk as u8
    }
}

/// A log on files that obeys a [`DiskSwitch`].
pub(crate) struct FaultyLog {
    pub(crate) inner: kv_wal::Log,
    pub(crate) disk: DiskSwitch,
}

#[derive(Clone)]
pub(crate) struct Reader(kv_wal::Reader);

impl Log for FaultyLog {
    type Reader = Reader;

    fn append(&mut self, entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError> {
        assert!(!self.disk.is(Disk::Panics), "told to");
        while self.disk.is(Disk::Hangs) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.disk.is(Disk::Full) {
            return Err(LogError::disk_full("told to"));
        }
        self.inner.append(entries, state).map_err(LogError::new)
    }

    fn reset(&mut self, base: EntryId) -> Result<(), LogError> {
        self.inner.reset(base).map_err(LogError::new)
    }

    fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
        self.inner.truncate_prefix(upto).map_err(LogError::new)
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.inner.sync().map(|_| ()).map_err(LogError::new)
    }

    fn state(&self) -> Option<Bytes> {
        self.inner.state()
    }

    fn reader(&self) -> Reader {
        Reader(self.inner.reader())
    }
}

impl LogReader for Reader {
    fn read(&self, range: Range<Index>, bytes_max: usize) -> Result<Vec<Entry>, LogError> {
        self.0.read(range, bytes_max).map_err(LogError::new)
    }

    fn base(&self) -> EntryId {
        self.0.base()
    }

    fn last(&self) -> EntryId {
        self.0.last()
    }

    fn term_runs(&self) -> Vec<EntryId> {
        self.0.term_runs()
    }
}

/// A single node that writes a checkpoint after this many bytes of log.
async fn alone(dir: &std::path::Path, checkpoint_log_bytes: u64) -> ReplicatedStore {
    let mut config = ReplicaConfig::new(1, dir, [(1, "alone")]);
    config.log_segment_bytes = 64 << 10;
    // The switch would append an entry at a moment that no test controls.
    config.uses_fast_hash = false;
    config.checkpoint_log_bytes = checkpoint_log_bytes;
    ReplicatedStore::open(config, MemoryNetwork::new().transport("alone")).await.expect("it starts")
}

async fn count_to(node: &ReplicatedStore, count: i64) {
    while node.increment(b"count", 1).await.expect("confirmed") < count {}
}

/// Each of these writes has its own sync, and so a page on the disk that is a hundred times as long
/// as the entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_small_writes_cause_a_checkpoint_in_time() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = alone(dir.path(), 256 << 10).await;
    count_to(&node, 200).await;
    eventually("a checkpoint", || (node.stats().checkpoints_written > 0).then_some(())).await;
    node.shutdown().await;
}

/// A node that is restarted often finds the log that it has left. Those bytes count too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_from_before_a_start_counts_for_the_next_checkpoint() {
    let dir = tempfile::tempdir().expect("temporary directory");
    for start in 1..=3 {
        let node = alone(dir.path(), 1 << 20).await;
        // Each round writes more than a third of the limit.
        count_to(&node, start * 80).await;
        if start < 3 {
            assert_eq!(node.stats().checkpoints_written, 0, "the log is still short enough");
        } else {
            eventually("a checkpoint", || (node.stats().checkpoints_written > 0).then_some(())).await;
        }
        node.shutdown().await;
    }
}

/// There is as much log between two checkpoints of a large state as the state has. So only a little
/// of it is kept for an archive or a follower that is behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_state_keeps_little_log_for_others() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = alone(dir.path(), 64 << 10).await;
    node.keep_entries_after(Some(Index::ZERO));
    let value = vec![7; 100 << 10];
    // The state has 2 MiB, and the log gets 20.
    for key in 0..200 {
        node.put(format!("key {}", key % 20).as_bytes(), &value).await.expect("confirmed");
        if key % 10 == 9 {
            node.checkpoint().await.expect("written");
        }
    }
    let log_bytes = || {
        let files = std::fs::read_dir(dir.path().join("log")).expect("readable").flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    eventually("a short log", || (log_bytes() < 6 << 20).then_some(())).await;
    node.shutdown().await;
}
