//! A store on disk, for programs that embed this crate: a [`Store`](crate::Store), its log
//! (`kv-wal`) and its checkpoints in one directory.
//!
//! | file | contents |
//! |---|---|
//! | `calls.rs` | the everyday calls |
//! | `journal.rs` | the log: encodes ops as entries |
//! | `commit.rs` | group commit, done by the calling threads |
//! | `checkpoints.rs` | the checkpoint files |
//! | `backups.rs` | backups, and new directories from them |
//! | `identity.rs` | the secret of the state hash and the level of the ops, and their bytes |
//! | `earlier.rs` | the lowest level at which ops can be logged |
//! | `recovery.rs` | opening a directory, as decision tables |
//! | `shared.rs`, `background.rs` | the steps of a checkpoint, and the thread that runs them |

mod background;
mod backups;
mod calls;
mod checkpoints;
mod collections;
mod commit;
mod earlier;
pub(crate) mod error;
mod identity;
mod journal;
mod recovery;
mod shared;
mod waiters;

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{SystemTime, UNIX_EPOCH};

use kv_wal::Index;
use kv_wal::fs::{Fs, RealFs};

use crate::defrag;
use crate::keyspace::read_view::ReadView;
use crate::op::Op;
use crate::outcome::Outcome;
use commit::Committed;
use journal::WriteRequest;
use shared::{Clock, Shared, lock, read};

pub use checkpoints::CorruptCheckpoint;
pub use error::DurableError;
pub use recovery::Recovered;

/// Most bytes of encoded ops in one call of [`DurableStore::apply_many`].
pub const APPLY_MANY_BYTES_MAX: usize = 64 << 20;

const _: () = assert!(crate::base::limits::OP_BYTES_MAX + kv_wal::record::HEADER_BYTES <= APPLY_MANY_BYTES_MAX);

/// How to open a [`DurableStore`]. Every option may differ from one opening to the next.
///
/// ```
/// use kv_store::DurableOptions;
///
/// let mut options = DurableOptions::recommended();
/// options.checkpoint_log_bytes = 256 << 20; // fewer checkpoints, longer openings
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DurableOptions {
    /// A checkpoint is written when the log has grown by this many bytes since the last one, or by
    /// half the size of the data if that is more. A larger value means that the log takes more disk
    /// space and that opening takes longer. The log always reaches back to the checkpoint before
    /// the last one.
    pub checkpoint_log_bytes: u64,
    /// Size of a log segment in bytes: a multiple of 4096, from 64 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// Use background threads to write checkpoints, prepare segments and remove expired pairs. If
    /// `false`, no thread is started: the call that finds a checkpoint due or a segment full does
    /// that work itself, and expired pairs are removed by the next write or by
    /// [`DurableStore::remove_expired`].
    pub in_background: bool,
    /// Open a store whose log has lost acknowledged writes, without them and without all writes
    /// that came after them. If `false`, opening such a store fails with an error that names the
    /// lost entries.
    pub give_up_lost: bool,
    /// Give a new store the [faster state hash](crate::integrity::HashFunction), which makes writes
    /// cheaper. An existing store keeps its function until an op chooses another one. On by
    /// default.
    pub uses_fast_hash: bool,
    /// Move the data to new allocations while the process has much more memory than its stores
    /// need, so that the allocator can return pages to the system. This takes at most a tenth of a
    /// core, and has no effect without `in_background`. On by default.
    pub defragments: bool,
}

impl DurableOptions {
    /// The recommended options, which are the defaults.
    pub fn recommended() -> DurableOptions {
        DurableOptions::default()
    }
}

impl Default for DurableOptions {
    fn default() -> Self {
        DurableOptions {
            checkpoint_log_bytes: 64 << 20,
            segment_bytes: 16 << 20,
            in_background: true,
            give_up_lost: false,
            uses_fast_hash: true,
            defragments: true,
        }
    }
}

/// The state of a [`DurableStore`], as [`DurableStore::status`] returns it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The last entry applied. It is durable.
    pub last: Index,
    /// The last entry of the newest checkpoint.
    pub checkpoint: Option<Index>,
    /// Why the last attempt to write a checkpoint failed, if it did. The checkpoint is retried
    /// later; until it succeeds, the log keeps growing.
    pub checkpoint_failure: Option<DurableError>,
    /// How far the log's clock is ahead of the machine's clock, in milliseconds. The log's clock
    /// never goes back. If the machine's clock was once set ahead by mistake, time stands still for
    /// the store until the machine's clock catches up, and no expiry time passes until then.
    pub clock_ahead_ms: u64,
    /// Why writes are refused, if they are: [`DurableError::Poisoned`] or [`DurableError::Closed`].
    pub refuses_writes: Option<DurableError>,
}

/// For programs that embed a store of their own: a [`Store`](crate::Store) in a directory on disk,
/// in which every write is durable when its call returns.
///
/// Use it if one process owns the data and the data must survive a crash. Use
/// [`Store`](crate::Store) if the entries come from a replicated log, or if the data may be lost
/// with the process.
///
/// Clones refer to the same store, and any thread may use one. Ops are applied in log order, after
/// the sync that covers them, so reads return only durable data. A read sees every write that
/// returned before the read began.
///
/// Expiry times are times of the log's clock, which follows the machine's clock but never goes
/// back. To set an expiry time relative to now, use [`DurableStore::put_with_ttl`],
/// [`Expiry::In`](crate::Expiry::In) or [`Op::ExpireIn`]. From the first such op on, releases that
/// do not know it refuse the directory (see [`Op::level`]).
///
/// ```
/// # fn main() -> Result<(), kv_store::DurableError> {
/// # let dir = tempfile::tempdir().unwrap();
/// use kv_store::{DurableOptions, DurableStore};
///
/// let (store, _) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
/// store.put(b"k", b"v")?; // durable now
/// store.close()?;
///
/// let (store, recovered) = DurableStore::open(dir.path(), DurableOptions::recommended())?;
/// assert!(recovered.entries_replayed > 0);
/// assert_eq!(store.get(b"k").unwrap(), "v");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DurableStore {
    inner: Arc<Inner>,
}

/// Shared by all clones. Dropping the last clone closes the store.
struct Inner {
    shared: Arc<Shared>,
    background: Mutex<Option<JoinHandle<()>>>,
}

impl DurableStore {
    /// Opens the store in `dir` and recovers from a crash if there was one. Creates the directory
    /// if it does not exist.
    ///
    /// # Errors
    ///
    /// Another process has the directory open, the directory holds a newer format or something
    /// other than a store, acknowledged writes are lost, an option is out of range, or the disk
    /// fails.
    pub fn open(dir: &Path, options: DurableOptions) -> Result<(DurableStore, Recovered), DurableError> {
        DurableStore::open_with(Arc::new(RealFs), dir, options)
    }

    /// Like [`DurableStore::open`], but on the given file system.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::open`].
    pub fn open_with(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: DurableOptions,
    ) -> Result<(DurableStore, Recovered), DurableError> {
        DurableStore::open_at(fs, dir, options, Box::new(wall_clock_ms))
    }

    fn open_at(
        fs: Arc<dyn Fs>,
        dir: &Path,
        options: DurableOptions,
        clock: Clock,
    ) -> Result<(DurableStore, Recovered), DurableError> {
        let opened = recovery::open(fs, dir, &options)?;
        let recovered = opened.recovered.clone();
        let shared = Shared::new(opened, options.checkpoint_log_bytes, options.in_background, clock);
        let background = if options.in_background { Some(background::start(&shared)?) } else { None };
        let inner = Inner { shared, background: Mutex::new(background) };
        let store = DurableStore { inner: Arc::new(inner) };

        if options.uses_fast_hash && recovered.last == Index::ZERO {
            store.switch_to_fast_hash()?;
        }
        if options.defragments && options.in_background {
            let shared = Arc::downgrade(&store.inner.shared);
            defrag::register(shared).map_err(|error| DurableError::Thread(Arc::new(error)))?;
        }
        Ok((store, recovered))
    }

    fn switch_to_fast_hash(&self) -> Result<(), DurableError> {
        let Some(op) = self.view().fast_hash_op() else { return Ok(()) };
        match self.apply(&op) {
            // A full disk must not keep a store from opening.
            Ok(_) | Err(DurableError::DiskFull { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Applies an op, and returns when it is durable and visible to reads. Concurrent calls share
    /// syncs.
    ///
    /// # Errors
    ///
    /// See the variants of [`DurableError`].
    pub fn apply(&self, op: &Op<'_>) -> Result<Outcome, DurableError> {
        let mut outcomes = self.apply_many(std::slice::from_ref(op))?;
        Ok(outcomes.pop().expect("an outcome for each op"))
    }

    /// Applies ops in order with a single sync, and returns when all are durable. After a crash
    /// either all of them are there or none, and readers also see all or none. An op that cannot be
    /// done does not undo the others; use [`Op::Transaction`] for that. With no ops, returns at
    /// once.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::apply`]; also if the ops are larger than [`APPLY_MANY_BYTES_MAX`]
    /// together. No op is applied then.
    pub fn apply_many(&self, ops: &[Op<'_>]) -> Result<Vec<Outcome>, DurableError> {
        if ops.is_empty() {
            return Ok(Vec::new());
        }
        match self.inner.shared.submit(self.request_for(ops)?, None)? {
            Committed::Applied(outcomes) => Ok(outcomes),
            Committed::Declined(_) => unreachable!("it has no trial"),
        }
    }

    /// The current state, in O(1). Later writes do not change the view.
    pub fn view(&self) -> ReadView {
        read(&self.inner.shared.applied).store.view()
    }

    /// Removes the pairs whose expiry time has passed. Writes and the background thread do this
    /// too: call it if there are no writes and [`DurableOptions::in_background`] is off.
    ///
    /// # Errors
    ///
    /// As for [`DurableStore::apply`].
    pub fn remove_expired(&self) -> Result<(), DurableError> {
        self.inner.shared.remove_expired()
    }

    /// Writes a checkpoint on this thread, and returns the index of its last entry. Writes go on
    /// meanwhile. The checkpoint includes every write that returned before this call.
    ///
    /// # Errors
    ///
    /// The checkpoint could not be written, in which case the earlier ones stay; or the store
    /// refuses writes.
    pub fn checkpoint(&self) -> Result<Index, DurableError> {
        self.inner.shared.checkpoint()
    }

    /// Progress of the log and the checkpoints, and why writes are refused if they are.
    pub fn status(&self) -> StoreStatus {
        let shared = &self.inner.shared;
        let progress = shared.progress();
        // This lock must be released before `now_ms` takes it again: if a writer waited in between,
        // the second read lock would wait for the writer, and the writer for this thread.
        let last = read(&shared.applied).last;
        StoreStatus {
            last,
            checkpoint: progress.newest,
            checkpoint_failure: progress.failure,
            clock_ahead_ms: shared.now_ms().saturating_sub((shared.clock)()),
            refuses_writes: shared.commit.state().check().err(),
        }
    }

    /// Waits for running writes and a running checkpoint, then closes the store. The next opening
    /// then has no end of the log to write again. Remaining clones can still read, but refuse
    /// writes. Dropping the last clone does the same, but ignores errors.
    ///
    /// # Errors
    ///
    /// A write failed, during this call or before. No write that returned successfully is lost.
    pub fn close(self) -> Result<(), DurableError> {
        self.inner.close()
    }

    fn request_for(&self, ops: &[Op<'_>]) -> Result<WriteRequest, DurableError> {
        let encoded = ops.iter().map(Op::encode).collect::<Result<_, _>>()?;
        let level = earlier::lowest_level_for(&read(&self.inner.shared.applied).store, ops);
        let change = WriteRequest::Ops { encoded, level };
        let bytes = change.bytes();
        let bytes_max = APPLY_MANY_BYTES_MAX;
        if bytes > bytes_max {
            return Err(DurableError::TooLarge { bytes, bytes_max });
        }
        Ok(change)
    }
}

impl Inner {
    fn close(&self) -> Result<(), DurableError> {
        self.shared.schedule.stop();
        if let Some(thread) = lock(&self.background).take() {
            // The panic has already been reported, and nothing depends on the thread's result.
            let _ = thread.join();
        }
        self.shared.close()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Callers who want the error use `DurableStore::close`.
        let _ = self.close();
    }
}

impl fmt::Debug for DurableStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DurableStore").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// A clock before 1970 counts as 1970.
fn wall_clock_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

const _: fn() = || {
    fn shared_between_threads<T: Send + Sync + 'static>() {}
    shared_between_threads::<DurableStore>();
};

#[cfg(test)]
mod tests;
