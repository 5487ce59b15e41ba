//! The background thread: writes checkpoints, and removes pairs that expire while there are no
//! writes.
//!
//! The thread runs one short task at a time and then chooses again. Pairs may expire faster than
//! they are removed, and that must delay neither a checkpoint nor the closing of the store.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kv_wal::unstable::Backoff;

use super::DurableError;
use super::shared::{Shared, lock};

/// Pauses before a failed task is retried. A full disk may have room again, though no write shows
/// it. They grow, because a checkpoint that does not fit fills the disk at each attempt.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));

/// The machine's clock may be set while the thread waits for an expiry time, so it is read again
/// after this time.
const CLOCK_LOOK: Duration = Duration::from_secs(1);

/// The work of the background thread, and when it is due.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    tasks: Mutex<Tasks>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Tasks {
    checkpoint: bool,
    /// When the next pair expires.
    deadline_ms: Option<u64>,
    end: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    Checkpoint,
    RemoveExpired,
    End,
}

/// The pause of a task after it has failed.
#[derive(Debug, Default)]
struct Retry {
    failures: u32,
    until: Option<Instant>,
}

impl Retry {
    fn record(&mut self, result: Result<(), DurableError>) {
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        self.until = result.err().map(|_| Instant::now() + Retry::pause_after(self.failures));
    }

    /// The pause after this many failures in a row.
    fn pause_after(failures: u32) -> Duration {
        RETRY.after(failures - 1).pause()
    }

    fn remaining(&self) -> Duration {
        self.until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// One for each task that can fail.
#[derive(Debug, Default)]
struct Retries {
    checkpoint: Retry,
    expiry: Retry,
}

impl Schedule {
    pub(super) fn request_checkpoint(&self) {
        self.change(|tasks| !std::mem::replace(&mut tasks.checkpoint, true));
    }

    pub(super) fn set_expiry(&self, deadline_ms: Option<u64>) {
        self.change(|tasks| std::mem::replace(&mut tasks.deadline_ms, deadline_ms) != deadline_ms);
    }

    pub(super) fn stop(&self) {
        self.change(|tasks| !std::mem::replace(&mut tasks.end, true));
    }

    /// Changes the tasks, and wakes the thread if `change` returns `true`.
    fn change(&self, change: impl FnOnce(&mut Tasks) -> bool) {
        if change(&mut lock(&self.tasks)) {
            self.changed.notify_all();
        }
    }

    /// Waits until a task is due, and returns it.
    fn wait(&self, retries: &Retries, now_ms: impl Fn() -> u64) -> Task {
        let mut tasks = lock(&self.tasks);
        loop {
            if tasks.end {
                return Task::End;
            }
            let checkpoint = tasks.checkpoint.then(|| retries.checkpoint.remaining());
            if checkpoint == Some(Duration::ZERO) {
                tasks.checkpoint = false;
                return Task::Checkpoint;
            }
            let until = |at: u64| Duration::from_millis(at.saturating_sub(now_ms())).min(CLOCK_LOOK);
            let expiry = tasks.deadline_ms.map(|at| until(at).max(retries.expiry.remaining()));
            if expiry == Some(Duration::ZERO) {
                return Task::RemoveExpired;
            }
            tasks = match [checkpoint, expiry].into_iter().flatten().min() {
                None => self.changed.wait(tasks).unwrap_or_else(PoisonError::into_inner),
                Some(timeout) => self.changed.wait_timeout(tasks, timeout).unwrap_or_else(PoisonError::into_inner).0,
            };
        }
    }
}

pub(super) fn start(shared: &Arc<Shared>) -> Result<JoinHandle<()>, DurableError> {
    let shared = shared.clone();
    shared.update_expiry();
    let thread = thread::Builder::new().name("kv-store-background".to_owned()).spawn(move || work(&shared));
    thread.map_err(|error| DurableError::Thread(Arc::new(error)))
}

fn work(shared: &Shared) {
    let mut retries = Retries::default();
    loop {
        match shared.schedule.wait(&retries, &shared.clock) {
            Task::End => return,
            Task::RemoveExpired => retries.expiry.record(remove_some_expired(shared)),
            Task::Checkpoint => {
                let result = checkpoint(shared);
                if result.is_err() {
                    shared.schedule.request_checkpoint();
                }
                retries.checkpoint.record(result);
            }
        }
    }
}

/// Removes as many pairs as one entry may remove. The rest is the next task.
pub(super) fn remove_some_expired(shared: &Shared) -> Result<(), DurableError> {
    shared.remove_some_expired(shared.now_ms()).map(drop)
}

pub(super) fn checkpoint(shared: &Shared) -> Result<(), DurableError> {
    let result = catch_unwind(AssertUnwindSafe(|| shared.checkpoint_if_due()));
    result.unwrap_or_else(|_| Err(shared.checkpoint_panicked()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All tasks are due at once, again and again.
    #[test]
    fn removing_expired_pairs_has_the_lowest_priority() {
        let (schedule, retries) = (Schedule::default(), Retries::default());
        let next = || schedule.wait(&retries, || 100);
        schedule.set_expiry(Some(100));
        schedule.request_checkpoint();
        assert_eq!([next(), next(), next()], [Task::Checkpoint, Task::RemoveExpired, Task::RemoveExpired]);
        schedule.request_checkpoint();
        assert_eq!(next(), Task::Checkpoint);
        schedule.request_checkpoint();
        schedule.stop();
        assert_eq!([next(), next()], [Task::End, Task::End]);
    }

    #[test]
    fn the_pause_doubles_with_each_failure() {
        let seconds = [1, 2, 3, 7, 8, 9, u32::MAX].map(|failures| Retry::pause_after(failures).as_secs());
        assert_eq!(seconds, [5, 10, 20, 320, 600, 600, 600]);
        let mut retry = Retry::default();
        retry.record(Err(DurableError::Panicked));
        retry.record(Err(DurableError::Panicked));
        assert_eq!(retry.failures, 2);
        assert!(retry.remaining() > Duration::ZERO);
        retry.record(Ok(()));
        assert_eq!((retry.failures, retry.remaining()), (0, Duration::ZERO));
    }

    #[test]
    fn a_failed_checkpoint_does_not_delay_the_removal_of_expired_pairs() {
        let (schedule, mut retries) = (Schedule::default(), Retries::default());
        retries.checkpoint.record(Err(DurableError::Panicked));
        schedule.request_checkpoint();
        schedule.set_expiry(Some(100));
        assert_eq!(schedule.wait(&retries, || 100), Task::RemoveExpired);
    }
}
