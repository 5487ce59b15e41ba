//! The state that callers and the background thread share, and the steps of a checkpoint.
//!
//! Lock order: `checkpoints`, `journal`, then the queue of `commit`. Every other lock is taken
//! alone or last, except that of the waiters, which comes before their signals.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use kv_wal::Index;

use super::DurableError;
use super::background::Schedule;
use super::checkpoints::Checkpoints;
use super::commit::{Commit, CommitState};
use super::journal::{AppliedState, Journal, WriteRequest};
use super::recovery::Opened;
use crate::defrag::Compactable;
use crate::keyspace::formula::MemoryFormula;

/// Returns the time in milliseconds since the Unix epoch.
pub(super) type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

pub(super) struct Shared {
    pub(super) commit: Commit,
    /// `None` after the store has been closed.
    pub(super) journal: Mutex<Option<Journal>>,
    pub(super) applied: RwLock<AppliedState>,
    checkpoints: Mutex<Checkpoints>,
    pub(super) clock: Clock,
    checkpoint_log_bytes: u64,
    /// Whether the background thread runs. It writes the checkpoints then.
    in_background: bool,
    pub(super) schedule: Schedule,
    progress: Mutex<Progress>,
}

/// Progress of the checkpoints.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub(super) newest: Option<Index>,
    /// Why the last attempt failed, if it did.
    pub(super) failure: Option<DurableError>,
    /// After a failure: the value of [`Journal::grown_bytes`] at which the next attempt is due.
    next_at_bytes: u64,
    /// The bytes of the pairs when the last checkpoint began.
    store_bytes: u64,
}

/// After a failed checkpoint, the next attempt is due when the log has grown by this fraction of
/// what makes one due.
const RETRY_DIVISOR: u64 = 4;

/// Locks a mutex, also after a panic of another thread. This is safe because no code can panic
/// halfway through a change of the data, with one exception: an op that panics while it is applied.
/// That poisons the store, and readers see the part that was applied. Lock the log with
/// [`Shared::journal`] instead.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(super) fn new(opened: Opened, checkpoint_log_bytes: u64, in_background: bool, clock: Clock) -> Arc<Shared> {
        let Opened { journal, applied, checkpoints, recovered } = opened;
        let store_bytes = applied.store.view().memory_bytes();
        let progress = Progress { newest: recovered.checkpoint, store_bytes, ..Progress::default() };
        Arc::new(Shared {
            commit: Commit::default(),
            journal: Mutex::new(Some(journal)),
            applied: RwLock::new(applied),
            checkpoints: Mutex::new(checkpoints),
            clock,
            checkpoint_log_bytes,
            in_background,
            schedule: Schedule::default(),
            progress: Mutex::new(progress),
        })
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    pub(super) fn is_checkpoint_due(&self, journal: &Journal) -> bool {
        let progress = lock(&self.progress);
        journal.uncovered_bytes() >= self.log_bytes(&progress) && journal.grown_bytes() >= progress.next_at_bytes
    }

    /// How much log makes a checkpoint due. A checkpoint has all pairs, so a large store waits for
    /// more log: otherwise it would mostly write checkpoints.
    fn log_bytes(&self, progress: &Progress) -> u64 {
        self.checkpoint_log_bytes.max(progress.store_bytes / 2)
    }

    /// Starts a checkpoint: on the background thread, or on this one if there is none.
    pub(super) fn start_checkpoint(&self) {
        if self.in_background {
            self.schedule.request_checkpoint();
        } else {
            // `status` reports a failure. It is no failure of the write that made the checkpoint
            // due.
            let _ = self.checkpoint_if_due();
        }
    }

    /// Tells the background thread when the next pair expires.
    pub(super) fn update_expiry(&self) {
        if self.in_background {
            let next = {
                let store = &read(&self.applied).store;
                // A pair that has expired by the log's clock is due at once, even if the machine's
                // clock has been set back.
                store.next_expiry_ms().map(|at| if at <= store.clock_ms() { 0 } else { at })
            };
            self.schedule.set_expiry(next);
        }
    }

    /// The current time for expiry times: the later of the log's clock and the machine's clock.
    pub(super) fn now_ms(&self) -> u64 {
        read(&self.applied).store.clock_ms().max((self.clock)())
    }

    /// Removes all pairs that have expired by now. Pairs that expire during the call may stay, so
    /// that the call always ends.
    pub(super) fn remove_expired(&self) -> Result<(), DurableError> {
        let until_ms = self.now_ms();
        while self.remove_some_expired(until_ms)? {}
        Ok(())
    }

    /// Removes at most as many pairs as one entry may remove. Returns whether any pair had expired
    /// at `until_ms`.
    pub(super) fn remove_some_expired(&self, until_ms: u64) -> Result<bool, DurableError> {
        let next = read(&self.applied).store.next_expiry_ms();
        let has_expired = next.is_some_and(|deadline_ms| deadline_ms <= until_ms);
        if has_expired {
            self.submit(WriteRequest::Clock { until_ms }, None)?;
        }
        Ok(has_expired)
    }

    /// Writes a checkpoint of the applied state, and removes log entries and checkpoints that are
    /// no longer needed.
    pub(super) fn checkpoint(&self) -> Result<Index, DurableError> {
        self.checkpoint_under(&mut lock(&self.checkpoints))
    }

    /// Writes a checkpoint if the log has grown enough or the last attempt failed. Another thread
    /// may have written the due checkpoint while this one waited for the lock.
    pub(super) fn checkpoint_if_due(&self) -> Result<(), DurableError> {
        let mut checkpoints = lock(&self.checkpoints);
        let uncovered_bytes = self.journal()?.as_ref().map_or(0, Journal::uncovered_bytes);
        let progress = self.progress();
        if progress.failure.is_some() || uncovered_bytes >= self.log_bytes(&progress) {
            self.checkpoint_under(&mut checkpoints)?;
        }
        Ok(())
    }

    fn checkpoint_under(&self, checkpoints: &mut Checkpoints) -> Result<Index, DurableError> {
        self.commit.state().check()?;
        let grown_bytes = self.grown_bytes()?;
        let result = self.checkpoint_steps(checkpoints, grown_bytes);
        let mut progress = lock(&self.progress);
        progress.newest = checkpoints.newest();
        progress.failure = result.as_ref().err().cloned();
        if let Err(error) = &result {
            tracing::warn!(%error, "could not write a checkpoint; will retry later. No data is lost");
            progress.next_at_bytes = grown_bytes + self.log_bytes(&progress) / RETRY_DIVISOR;
        }
        result
    }

    /// Records the panic for `status`.
    pub(super) fn checkpoint_panicked(&self) -> DurableError {
        lock(&self.progress).failure = Some(DurableError::Panicked);
        DurableError::Panicked
    }

    /// The order of the steps makes them safe. Log entries are removed only after the new
    /// checkpoint is durable, and only up to the previous checkpoint.
    fn checkpoint_steps(&self, checkpoints: &mut Checkpoints, grown_bytes: u64) -> Result<Index, DurableError> {
        let (view, last) = {
            // If an op panicked, it may be half applied. That state must not become durable.
            let applied = self.applied.read().map_err(|_| DurableError::Poisoned)?;
            (applied.store.view(), applied.last)
        };
        lock(&self.progress).store_bytes = view.memory_bytes();
        if checkpoints.newest().unwrap_or(Index::ZERO) < last {
            // Taken after the view, so it covers the ops in the view.
            let identity = self.journal()?.as_ref().ok_or(DurableError::Closed)?.identity();
            checkpoints.write(view, last, &identity)?;
        } else {
            // While the view exists, writes copy the nodes that it shares.
            drop(view);
        }
        self.truncate_log(checkpoints.covered(), grown_bytes)?;
        checkpoints.remove_old()?;
        Ok(last)
    }

    /// Locks the log. If a thread panicked while it changed the log, poisons the store, because the
    /// state of the log is unknown.
    pub(super) fn journal(&self) -> Result<MutexGuard<'_, Option<Journal>>, DurableError> {
        self.journal.lock().map_err(|_| {
            self.commit.poison();
            DurableError::Poisoned
        })
    }

    /// How many bytes the log has grown by. Entries that are applied later lie after this position.
    fn grown_bytes(&self) -> Result<u64, DurableError> {
        self.journal()?.as_ref().map(Journal::grown_bytes).ok_or(DurableError::Closed)
    }

    fn truncate_log(&self, covered: Option<Index>, grown_bytes: u64) -> Result<(), DurableError> {
        let mut journal = self.journal()?;
        let open = journal.as_mut().ok_or(DurableError::Closed)?;
        open.set_covered(grown_bytes);
        let Some(upto) = covered else { return Ok(()) };
        let result = open.truncate_prefix(upto);
        if let Err(DurableError::Failed(_) | DurableError::Poisoned) = result {
            drop(journal);
            self.commit.poison();
        }
        result
    }

    /// Waits for running writes and a running checkpoint, then closes the log.
    pub(super) fn close(&self) -> Result<(), DurableError> {
        let state = self.commit.close();
        // A running checkpoint holds this lock. It must end before the directory is unlocked.
        let checkpoints = lock(&self.checkpoints);
        let is_sound = !self.journal.is_poisoned();
        let journal = lock(&self.journal).take();
        drop(checkpoints);
        match (state, journal) {
            _ if !is_sound => Err(DurableError::Poisoned),
            (CommitState::Poisoned, _) => Err(DurableError::Poisoned),
            (_, Some(journal)) => journal.close(),
            // Another clone has closed the store.
            (_, None) => Ok(()),
        }
    }
}

impl Compactable for Shared {
    fn data_bytes(&self) -> u64 {
        read(&self.applied).store.memory_bytes_by(MemoryFormula::V2)
    }

    fn compact(&self, position: u64, bytes: u32) -> Option<u64> {
        self.applied.write().ok()?.store.compact(position, bytes)
    }
}
