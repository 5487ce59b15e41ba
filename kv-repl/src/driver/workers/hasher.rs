//! The threads that compute the default digest of a view, or check that it can be trusted.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tracing::warn;

use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::machines::{Machines, Made};
use crate::driver::state::replicated::{Replicated, ReplicationState, blob_hash, state_hash};
use crate::driver::threads;
use crate::driver::traits::digest::Hashing;
use crate::driver::traits::{BoxError, StateMachine};
use crate::types::{Index, Levels};

/// A check makes so many copies. About every second copy of a hash map with two keys has the same
/// order. But a wrong state is replaced only after the check, so a slow one ends early if all its
/// copies are equal.
const COPIES_COUNT_MAX: u32 = 64;
const COPIES_COUNT_MIN: u32 = 8;
const CHECK_TIME: Duration = Duration::from_secs(2);
/// `save` is blamed when so many copies have differed from the one before. A flipped bit causes two
/// such changes in a copy, and one in the view, so this takes four faults. With two keys in a hash
/// map, fewer than one check in a billion sees fewer changes in all its copies.
const CHANGES_COUNT_MIN: u32 = 7;

/// The replicated state after one entry.
pub(super) struct Frozen<S: StateMachine> {
    pub(super) index: Index,
    view: S::View,
    blob_hash: [u8; 32],
    level: u16,
    machines: Arc<Machines<S>>,
}

pub(super) struct Hashed {
    pub(super) mark: Index,
    pub(super) hash: io::Result<[u8; 32]>,
    pub(super) took: Duration,
}

/// A thread that works on the state after one entry. Dropping this cancels it, and waits for it.
pub(super) struct Job<T> {
    pub(super) index: Index,
    result: mpsc::Receiver<T>,
    is_cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Send + 'static> Job<T> {
    pub(super) fn start<S: StateMachine>(
        state: Arc<Frozen<S>>,
        work: impl FnOnce(&Frozen<S>, &AtomicBool) -> T + Send + 'static,
        core: &CoreSender,
    ) -> io::Result<Job<T>> {
        let (sender, result) = mpsc::channel();
        let mut job = Job { index: state.index, result, is_cancelled: Arc::default(), thread: None };

        let is_cancelled = job.is_cancelled.clone();
        let events = core.clone();
        let run = move || {
            let result = work(&state, &is_cancelled);
            // Once the applier has the result, it may remove the data of this view.
            drop(state);
            sender.send(result).expect("the job waits for its result");
            events.tell(NodeEvent::HasherFinished);
            Ok(())
        };
        job.thread = Some(threads::spawn_background("hash", core.clone(), run)?);
        Ok(job)
    }

    pub(super) fn result(&mut self) -> Option<T> {
        let result = self.result.try_recv().ok()?;
        // The thread uses nothing any more, and at its low priority its exit can take long.
        self.thread = None;
        Some(result)
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // It has reported its own panic.
            let _ = thread.join();
        }
    }
}

impl<S: StateMachine> Frozen<S> {
    pub(super) fn of(state: &Replicated<S>) -> Arc<Self> {
        Arc::new(Frozen {
            index: state.applied.index,
            view: state.machine.view(),
            blob_hash: blob_hash(&state.blob()),
            level: state.configuration().levels().machine,
            machines: state.machines().clone(),
        })
    }

    pub(super) fn hash(&self, is_cancelled: &AtomicBool) -> Hashed {
        let started = Instant::now();
        let hash = digest::<S>(&self.view, is_cancelled).map(|digest| state_hash(self.index, &digest, &self.blob_hash));
        Hashed { mark: self.index, hash, took: started.elapsed() }
    }

    /// Whether loaded copies of the state are saved as the same bytes, apart from a few that faulty
    /// memory explains. Saving one view twice would not do: a hash map keeps its order until it is
    /// built again.
    ///
    /// Calls `report_overdue` for each copy after [`CHECK_TIME`] that equals the one before it.
    pub(super) fn is_saved_deterministically(
        &self,
        is_cancelled: &AtomicBool,
        report_overdue: impl Fn(),
    ) -> Result<bool, BoxError> {
        let digest_of_copy = || -> Result<_, BoxError> {
            let copy = self.copy(is_cancelled)?;
            Ok(digest::<S>(&copy.machine.view(), is_cancelled)?)
        };

        let started = Instant::now();
        let mut last = digest_of_copy()?;
        let mut changes_count = 0;
        for count in 2..=COPIES_COUNT_MAX {
            let next = digest_of_copy()?;
            if next != last {
                changes_count += 1;
            } else if started.elapsed() >= CHECK_TIME {
                report_overdue();
            }
            last = next;

            if changes_count == CHANGES_COUNT_MIN {
                return Ok(false);
            }
            if changes_count == 0 && count >= COPIES_COUNT_MIN && started.elapsed() >= CHECK_TIME {
                break;
            }
        }

        // This is no excuse for a difference: `load` may have tidied up a corrupt state.
        if digest::<S>(&self.view, is_cancelled)? != last {
            warn!(
                "the state is saved as other bytes after `load`. Either its memory is corrupt, or \
                 `StateMachine::save` depends on the history of a hash map: then save in a fixed order"
            );
        }
        Ok(true)
    }

    /// Saves and loads the state through a pipe, because it may not fit into memory.
    fn copy(&self, is_cancelled: &AtomicBool) -> Result<Made<S>, BoxError> {
        let (reader, writer) = io::pipe()?;
        let is_saved = AtomicBool::new(false);
        let save = || {
            let mut out = Cancellable { out: BufWriter::new(writer), is_cancelled };
            let saved = S::save(&self.view, &mut out).and_then(|()| out.flush());
            // Before the pipe closes.
            is_saved.store(saved.is_ok(), Ordering::Release);
            saved
        };
        let mut copy = thread::scope(|scope| {
            let mut input = BufReader::new(SavedBytes { pipe: reader, is_saved: &is_saved });
            let saving = thread::Builder::new().name("kv-hash".to_owned()).spawn_scoped(scope, save)?;
            let loaded = self.machines.load(&mut input);
            // `load` need not read to the end, and a write to a closed pipe raises a signal.
            io::copy(&mut input.get_mut().pipe, &mut io::sink())?;
            saving.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            loaded
        })?;

        if self.level > Levels::FIRST.machine {
            copy.machine.set_level(self.level);
        }
        // A view may show only committed data.
        self.machines.commit(&mut copy.machine, &ReplicationState::NOWHERE.encode())?;
        Ok(copy)
    }
}

fn digest<S: StateMachine>(view: &S::View, is_cancelled: &AtomicBool) -> io::Result<[u8; 32]> {
    let mut hashing = Cancellable { out: Hashing::default(), is_cancelled };
    S::save(view, &mut hashing)?;
    Ok(hashing.out.finish())
}

/// The output of `save`. Its end is an error unless `save` has succeeded: `load` may rely on
/// getting a whole state.
struct SavedBytes<'a> {
    pipe: io::PipeReader,
    is_saved: &'a AtomicBool,
}

impl Read for SavedBytes<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.pipe.read(buffer)?;
        if count == 0 && !buffer.is_empty() && !self.is_saved.load(Ordering::Acquire) {
            return Err(io::Error::other("the state was not saved to its end"));
        }
        Ok(count)
    }
}

/// A writer that fails once its job is cancelled.
struct Cancellable<'a, W> {
    out: W,
    is_cancelled: &'a AtomicBool,
}

impl<W: Write> Write for Cancellable<'_, W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the hash is no longer needed"));
        }
        self.out.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ledger::Ledger;

    /// Earlier releases compute it from the state itself.
    #[test]
    fn a_view_has_the_hash_of_its_state() {
        let mut state = Replicated::<Ledger>::empty();
        state.machine.0.insert("alice".to_owned(), 5);
        let hash = Frozen::of(&state).hash(&AtomicBool::new(false)).hash;
        assert_eq!(hash.expect("it is saved"), state.state_hash());
    }

    #[test]
    fn the_position_of_a_copy_names_no_cluster() {
        let position = ReplicationState::decode(ReplicationState::NOWHERE.encode()).expect("it is readable");
        assert!(position.bootstrap().is_none());
    }
}
