//! Writes checkpoints: after a number of bytes of log, for a follower that needs one, or on
//! request.
//!
//! The size of the log on disk counts. It can be far larger than its entries: kv-wal writes at
//! least a page at a time, so single small commands fill the disk a hundred times faster than their
//! bytes suggest. The log reports its size, and is asked only when it may have grown enough, not
//! after each command.
//!
//! A checkpoint has the whole state. So a large state waits for more log: otherwise a node would
//! mostly write checkpoints. The log that waits costs room on the disk, and time at the next start.
//! That time depends on the number of entries more than on their bytes:
//!
//! | entries since the last checkpoint | room on the disk | the next is due after a log of |
//! |---|---|---|
//! | many | | half the size of the last one |
//! | few | little, unknown, or shared with other groups | the same |
//! | few: they are large, or each has its own page | plenty | the whole size |
//!
//! A busy node with a state of medium size would still write several bytes of checkpoints for each
//! byte of log. If its disk has plenty of room, it waits for at least three times the configured
//! log.
//!
//! The voters [take turns](super::stagger).
//!
//! A short command can take long, so the time of applying entries counts too: each second as
//! 25 MiB of log. That bounds the time of the next start.
//!
//! A thread writes a read view of the state while more entries are applied. Only one checkpoint is
//! written at a time. A request that comes meanwhile waits for the next checkpoint, which contains
//! all entries applied before the request.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use kv_wal::NewFile;
use parking_lot::Mutex;
use tracing::{error, info};

use super::backpressure::Backpressure;
use super::directory::CheckpointDir;
use super::paced_file::{Requests, Schedule};
use super::stagger::Stagger;
use crate::driver::audit::StateCorruption;
use crate::driver::auditor::stop_corrupt;
use crate::driver::error::ReplicaCheckpointError;
use crate::driver::events::{CheckpointReply, CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::state::replicated::ReplicationState;
use crate::driver::threads;
use crate::driver::traits::{LogReader, StateMachine};
use crate::types::{EntryId, Index, NodeId};

/// The pause before a failed checkpoint is tried again.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// An upper bound for the disk space of an entry beyond its own bytes. It only decides how soon the
/// log is asked for its size.
const AROUND_ENTRY_BYTES_MAX: u64 = 8 << 10;

/// Entries are few if the last checkpoint has more than this many bytes for each. Applying them
/// then takes about twice as long as loading that checkpoint, unless each makes many changes.
const FILE_BYTES_PER_ENTRY: u64 = 512;

/// With room on the disk, the log may grow to this multiple of the configured size.
const SPARE_LOG_FACTOR: u64 = 3;
/// That takes free room for this many such logs, which is twice what a leader keeps at most.
const SPARE_LOGS_COUNT: u64 = 8;
/// A smaller checkpoint costs little beside the log, so it is not worth a longer one.
const COSTLY_FILE_BYTES_MIN: u64 = 16 << 20;

/// A second of applying entries counts as this much log. Usual commands are faster.
const LOG_BYTES_PER_SECOND: u64 = 25 << 20;
/// However short the log may be, less time makes no checkpoint due.
const REPLAY_TIME_MIN: Duration = Duration::from_secs(1);

/// Decides when a checkpoint is due, and starts the thread that writes it.
pub(crate) struct Checkpointer<S: StateMachine> {
    shared: Arc<Shared<S>>,
    checkpoints: CheckpointDir,
    core: CoreSender,
    log_bytes_min: u64,
    /// Other groups count on the same free room.
    pub(crate) shares_disk: bool,
    growth: Growth,
    stagger: Stagger,
    /// A follower needs a checkpoint that contains this entry.
    wanted: Index,
    asking: Vec<CheckpointReply>,
    latest: Arc<Mutex<Latest>>,
    /// For the checkpoint that is being written.
    requests: Arc<Requests>,
    /// See [`ReplicaConfig::is_memory_short`](crate::ReplicaConfig::is_memory_short).
    pub(crate) is_memory_short: Option<fn(Option<u64>) -> bool>,
    /// For the newest checkpoint, if the program reports on its memory.
    backpressure: Option<Backpressure>,
    thread: Option<JoinHandle<()>>,
    /// Writes without a thread, for the simulator.
    is_alone: bool,
}

/// The growth of the log since the last checkpoint began.
#[derive(Default)]
struct Growth {
    /// The last entry of that checkpoint.
    since: Index,
    /// The bytes of the entries alone.
    entry_bytes: u64,
    /// The disk space of the entries when the log was last asked.
    measured_bytes: u64,
    /// An upper bound for the disk space of later entries.
    unmeasured_bytes_max: u64,
}

impl Growth {
    fn since(since: Index) -> Growth {
        Growth { since, ..Growth::default() }
    }

    fn add(&mut self, entries: u64, entry_bytes: u64) {
        self.entry_bytes += entry_bytes;
        let bytes_max = entry_bytes + entries * AROUND_ENTRY_BYTES_MAX;
        self.unmeasured_bytes_max = self.unmeasured_bytes_max.saturating_add(bytes_max);
    }

    /// Whether the entries up to `applied` take `bytes` or more. Later entries do not count,
    /// because a checkpoint would not cover them.
    fn has_reached<R: LogReader>(&mut self, bytes: u64, applied: Index, reader: &R) -> bool {
        if applied <= self.since || self.measured_bytes.saturating_add(self.unmeasured_bytes_max) < bytes {
            return false;
        }
        let taken = reader.bytes_after(self.since).zip(reader.bytes_after(applied));
        self.measured_bytes = taken.map_or(self.entry_bytes, |(all, rest)| all.saturating_sub(rest));
        self.unmeasured_bytes_max = 0;
        self.measured_bytes >= bytes
    }
}

/// The state of the newest checkpoint.
enum Latest {
    /// It was written, and ends with this entry; zero if there is none yet.
    Written {
        last: Index,
        file_bytes: u64,
    },
    Running,
    Failed(Instant),
}

impl<S: StateMachine> Checkpointer<S> {
    pub(crate) fn new(
        shared: Arc<Shared<S>>,
        checkpoints: CheckpointDir,
        core: CoreSender,
        me: NodeId,
        log_bytes_min: u64,
    ) -> Self {
        // The log after that checkpoint is applied again, or was applied already by a state machine
        // with a disk of its own. Then its size is unknown, and the first check measures it.
        let mut growth = Growth::since(shared.checkpoint.lock().index);
        if shared.applied() > growth.since {
            growth.unmeasured_bytes_max = u64::MAX;
        }
        let file_bytes = checkpoints.newest_bytes();
        // A node keeps two checkpoints, so with fewer it is new, restored or has just joined.
        let is_new = checkpoints.list().is_ok_and(|all| all.len() < 2);
        Checkpointer {
            stagger: Stagger::new(me, is_new),
            shared,
            checkpoints,
            core,
            log_bytes_min,
            shares_disk: false,
            growth,
            wanted: Index::ZERO,
            asking: Vec::new(),
            latest: Arc::new(Mutex::new(Latest::Written { last: Index::ZERO, file_bytes })),
            requests: Arc::default(),
            is_memory_short: None,
            backpressure: None,
            thread: None,
            is_alone: false,
        }
    }

    /// From now on, writes checkpoints within [`Checkpointer::write_if_due`].
    #[cfg(feature = "testing")]
    pub(crate) fn without_thread(&mut self) {
        self.is_alone = true;
    }

    /// Notes applied entries, their bytes, and the time that they took.
    pub(crate) fn applied(&mut self, entries: u64, entry_bytes: u64, took: Duration) {
        // A simulation must not depend on real time.
        if !self.is_alone {
            self.shared.replay_us.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
        }
        self.growth.add(entries, entry_bytes);
        if let Some(backpressure) = &mut self.backpressure {
            backpressure.applied(entries, entry_bytes);
        }
    }

    /// Whether further entries have to wait for the checkpoint, because memory is short.
    pub(crate) fn is_behind(&self) -> bool {
        self.backpressure.as_ref().is_some_and(Backpressure::is_ahead)
    }

    /// Blocks while the checkpoint [is behind](Checkpointer::is_behind), but not for long.
    pub(crate) fn catch_up(&self) {
        if let Some(backpressure) = &self.backpressure {
            backpressure.wait();
        }
    }

    /// Notes that the state was restored from a checkpoint, which ends with this entry.
    pub(crate) fn restored(&mut self, last: Index) {
        self.growth = Growth::since(last);
        self.stagger.note_checkpoint(true);
        self.shared.replay_us.store(0, Ordering::Relaxed);
        if let Latest::Written { file_bytes, .. } = &mut *self.latest.lock() {
            *file_bytes = self.checkpoints.newest_bytes();
        }
    }

    /// The state is about to be replaced by that after `last`, because it differs from the
    /// majority's. Its checkpoints have the fault, so the received one takes their place.
    pub(crate) fn replace(&mut self, last: EntryId, file: Option<NewFile>) -> io::Result<()> {
        self.cancel();
        let kept = self.checkpoints.replace(last, file, self.shared.applied())?;
        if let Some(kept) = kept {
            info!(file = %kept.display(), "kept the last checkpoint of the replaced state; it can be deleted");
        }
        *self.shared.checkpoint.lock() = self.checkpoints.list()?.first().copied().unwrap_or(last);
        let file_bytes = self.checkpoints.newest_bytes();
        *self.latest.lock() = Latest::Written { last: last.index, file_bytes };
        Ok(())
    }

    /// A follower needs a checkpoint that contains this entry.
    pub(crate) fn want(&mut self, needed: Index) {
        self.wanted = needed.max(self.wanted);
        self.requests.is_awaited.store(true, Ordering::Relaxed);
    }

    /// Requests a checkpoint, whether one is due or not.
    pub(crate) fn ask(&mut self, reply: CheckpointReply) {
        self.requests.is_awaited.store(true, Ordering::Relaxed);
        self.asking.push(reply);
    }

    /// Ends the checkpoint that is being written, and waits until its file is gone.
    pub(crate) fn cancel(&mut self) {
        self.requests.is_cancelled.store(true, Ordering::Relaxed);
        if let Some(running) = self.thread.take() {
            // The thread has logged its own failure.
            let _ = running.join();
        }
    }

    fn is_due<R: LogReader>(&mut self, reader: &R) -> bool {
        let (written, file_bytes) = match *self.latest.lock() {
            Latest::Running => return false,
            Latest::Failed(at) => return !self.asking.is_empty() || at.elapsed() >= FAILED_PAUSE,
            Latest::Written { last, file_bytes } => (last, file_bytes),
        };
        let applied = self.shared.applied();
        // A checkpoint that ends before that entry would not help the follower.
        let is_wanted = self.wanted > written && self.wanted <= applied;
        let usual_bytes = self.log_bytes_for(file_bytes, self.may_wait_longer(file_bytes));
        // All turns move by the same amount, so they stay apart if only some voters have the room.
        let delay_bytes = self.spare_log_bytes(file_bytes).saturating_sub(usual_bytes);
        let log_bytes = self.stagger.due_after(usual_bytes, &self.shared.core.borrow().configuration) + delay_bytes;
        let replay_time_max = Duration::from_millis(log_bytes / (LOG_BYTES_PER_SECOND / 1000)).max(REPLAY_TIME_MIN);
        let is_slow = self.shared.replay_time() >= replay_time_max;
        !self.asking.is_empty() || is_wanted || is_slow || self.growth.has_reached(log_bytes, applied, reader)
    }

    /// How much log makes the next checkpoint due after one of this size.
    fn log_bytes_for(&self, file_bytes: u64, waits_longer: bool) -> u64 {
        self.log_bytes_min.max(if waits_longer { file_bytes } else { file_bytes / 2 })
    }

    /// How much log the disk can spare after a checkpoint of this size.
    fn spare_log_bytes(&self, file_bytes: u64) -> u64 {
        let bytes = self.log_bytes_min.saturating_mul(SPARE_LOG_FACTOR);
        let disk = *self.shared.disk.lock();
        let has_room =
            disk.is_some_and(|disk| disk.is_plenty(file_bytes) && disk.free_bytes / SPARE_LOGS_COUNT >= bytes);
        if has_room && !self.shares_disk && file_bytes >= COSTLY_FILE_BYTES_MIN { bytes } else { 0 }
    }

    /// Whether the last row of the table holds after a checkpoint of this size.
    fn may_wait_longer(&self, file_bytes: u64) -> bool {
        let are_few = self.shared.applied().since(self.growth.since) < file_bytes / FILE_BYTES_PER_ENTRY;
        are_few && !self.shares_disk && self.shared.disk.lock().is_some_and(|disk| disk.is_plenty(file_bytes))
    }

    /// Starts to write a checkpoint if one is due.
    pub(crate) fn write_if_due<R: LogReader>(&mut self, reader: &R) {
        if !self.is_due(reader) {
            return;
        }
        let asking = mem::take(&mut self.asking);
        let is_awaited = !asking.is_empty() || self.wanted > self.shared.checkpoint.lock().index;
        self.requests.is_awaited.store(is_awaited, Ordering::Relaxed);
        self.requests.is_cancelled.store(false, Ordering::Relaxed);
        let state = self.shared.state.read();
        let view = state.machine.view();
        let meta = state.replication_state();
        drop(state);
        let expected_bytes = self.checkpoints.needed_bytes::<S>(&view);
        // The next entries will probably be like the last ones.
        let waits_longer =
            matches!(*self.latest.lock(), Latest::Written { file_bytes, .. } if self.may_wait_longer(file_bytes));
        let usual_bytes = self.log_bytes_for(expected_bytes, waits_longer);
        let log_bytes = self.stagger.written_within(usual_bytes, &self.shared.core.borrow().configuration);
        self.stagger.note_checkpoint(!asking.is_empty());
        self.growth = Growth::since(meta.last.index);
        *self.latest.lock() = Latest::Running;
        let backpressure = |is_short| Backpressure::new(is_short, S::memory_limit(&view), self.requests.clone());
        self.backpressure = self.is_memory_short.map(backpressure);
        let checkpoints = self.checkpoints.clone();
        let core = self.core.clone();
        let shared = self.shared.clone();
        let latest = self.latest.clone();
        let requests = self.requests.clone();
        let reader = reader.clone();
        let is_alone = self.is_alone;
        let saved_us = shared.replay_us.load(Ordering::Relaxed);
        let write = move |asking| {
            let counters = &shared.counters;
            let begun_at_bytes = counters.entry_bytes_applied.get();
            let entry_bytes = || counters.entry_bytes_applied.get() - begun_at_bytes;
            let grown_bytes = || reader.bytes_after(meta.last.index).unwrap_or_else(entry_bytes);
            let schedule =
                Schedule { counters, requests: &requests, expected_bytes, log_bytes, grown_bytes: &grown_bytes };
            let schedule = (!is_alone).then_some(schedule);
            let written = write_checkpoint(&checkpoints, view, &meta, schedule, &shared, &core);
            requests.end();
            if written.is_ok() {
                // A received state may have set it back meanwhile.
                let _ = shared
                    .replay_us
                    .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |us| Some(us.saturating_sub(saved_us)));
            }
            *latest.lock() = match &written {
                Ok(()) => Latest::Written { last: meta.last.index, file_bytes: checkpoints.newest_bytes() },
                Err(_) => Latest::Failed(Instant::now()),
            };
            if written.is_ok() || !requests.is_cancelled.load(Ordering::Relaxed) {
                shared.has_checkpoint_failed.store(written.is_err(), Ordering::Relaxed);
                log_result(&written, meta.last);
            }
            answer(asking, &written.map(|()| meta.last.index));
            core.tell(NodeEvent::CheckpointFinished);
        };
        if self.is_alone {
            return write(asking);
        }

        // Shared, because the callers need an answer if the thread cannot start.
        let asking = Arc::new(Mutex::new(asking));
        let unanswered = asking.clone();
        let work = move || {
            let asking = mem::take(&mut *asking.lock());
            write(asking);
            Ok(())
        };
        match threads::spawn_background("checkpoint", self.core.clone(), work) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => {
                error!(%error, "could not start a thread to write a checkpoint; the log is kept");
                self.shared.has_checkpoint_failed.store(true, Ordering::Relaxed);
                self.backpressure = None;
                *self.latest.lock() = Latest::Failed(Instant::now());
                let error = io::Error::other(format!("cannot start a thread: {error}"));
                answer(mem::take(&mut *unanswered.lock()), &Err(error));
            }
        }
    }
}

fn log_result(written: &io::Result<()>, last: EntryId) {
    match written {
        Ok(()) => info!(%last, "checkpoint written"),
        Err(error) => error!(%error, %last, "could not write a checkpoint; the log is kept"),
    }
}

fn answer(asking: Vec<CheckpointReply>, written: &io::Result<Index>) {
    for reply in asking {
        let answer = match written {
            Ok(last) => Ok(*last),
            Err(error) => Err(ReplicaCheckpointError::Failed(error.to_string())),
        };
        // The caller may have given up.
        let _ = reply.send(answer);
    }
}

/// Writes a checkpoint, removes old ones, and tells the event loop which part of the log is
/// covered.
pub(crate) fn write_checkpoint<S: StateMachine>(
    checkpoints: &CheckpointDir,
    view: S::View,
    meta: &ReplicationState,
    schedule: Option<Schedule<'_>>,
    shared: &Shared<S>,
    core: &CoreSender,
) -> io::Result<()> {
    if shared.is_short_of_disk.load(Ordering::Acquire) {
        let requests = schedule.as_ref().map(|schedule| schedule.requests);
        let mut pace = |_| !requests.is_some_and(|requests| requests.is_cancelled.load(Ordering::Relaxed));
        checkpoints.make_room(checkpoints.needed_bytes::<S>(&view), shared.applied(), &mut pace)?;
    }
    checkpoints.write::<S>(view, meta, schedule).inspect_err(|error| {
        if let Some(corruption) = StateCorruption::within(error) {
            stop_corrupt(shared, core, corruption);
        }
    })?;
    shared.counters.checkpoints_written.add(1);
    shared.has_checkpoint(meta.last);
    if let Some(upto) = checkpoints.prune(shared.applied())? {
        core.tell(NodeEvent::Checkpointed(upto));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kv_wal::fs::RealFs;

    use super::*;
    use crate::driver::status::DiskSpace;
    use crate::driver::test_util::{Counter, state_at};
    use crate::driver::traits::LogError;
    use crate::types::{Entry, Term};

    /// A log with 9 entries that take this many bytes each.
    #[derive(Clone)]
    struct Sized(u64);

    impl LogReader for Sized {
        fn read(&self, _range: std::ops::Range<Index>, _bytes_max: usize) -> Result<Vec<Entry>, LogError> {
            Err(LogError::new("only its size is needed"))
        }

        fn base(&self) -> EntryId {
            EntryId::ZERO
        }

        fn last(&self) -> EntryId {
            EntryId::new(Term::new(1), Index::new(9))
        }

        fn term_runs(&self) -> Vec<EntryId> {
            Vec::new()
        }

        fn bytes_after(&self, index: Index) -> Option<u64> {
            Some((9 - index.get()) * self.0)
        }
    }

    /// A state machine with a disk of its own does not apply them again. Otherwise, the log of a
    /// node that is often restarted would grow without limit.
    #[test]
    fn entries_that_were_applied_before_the_start_count() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let is_due = |log_bytes_min| {
            let (core, _events) = CoreSender::channel();
            let shared = Arc::new(Shared::new(state_at(9)));
            *shared.checkpoint.lock() = EntryId::ZERO;
            Checkpointer::<Counter>::new(shared, checkpoints.clone(), core, NodeId::new(1), log_bytes_min)
                .is_due(&Sized(100))
        };
        assert_eq!([900, 901].map(is_due), [true, false]);
        // A checkpoint of a large state waits for more log.
        let newest = std::fs::File::create(checkpoints.path(EntryId::ZERO)).expect("created");
        let is_due_after = |file_bytes| {
            newest.set_len(file_bytes).expect("resized");
            is_due(1)
        };
        assert_eq!([1801, 1802].map(is_due_after), [true, false]);
    }

    #[test]
    fn a_short_log_that_took_long_to_apply_makes_a_checkpoint_due() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        for (log_bytes_min, took_ms, expected) in
            [(100 << 20, 3900, false), (100 << 20, 4100, true), (1000, 900, false), (1000, 1000, true)]
        {
            let (core, _events) = CoreSender::channel();
            let shared = Arc::new(Shared::new(state_at(9)));
            let mut checkpointer =
                Checkpointer::<Counter>::new(shared, checkpoints.clone(), core, NodeId::new(1), log_bytes_min);
            checkpointer.applied(1, 10, Duration::from_millis(took_ms));
            assert_eq!(checkpointer.is_due(&Sized(100)), expected, "{log_bytes_min} bytes, {took_ms} ms");
        }
    }

    #[test]
    fn a_costly_checkpoint_waits_for_a_longer_log_if_the_disk_has_room() {
        const ENTRY_BYTES: u64 = 8 << 20;
        const LOG_BYTES_MIN: u64 = 9 * ENTRY_BYTES;
        const FREE_BYTES: u64 = SPARE_LOGS_COUNT * SPARE_LOG_FACTOR * LOG_BYTES_MIN;
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let newest = std::fs::File::create(checkpoints.path(EntryId::ZERO)).expect("created");
        let is_due = |file_bytes, free_bytes, entry_bytes, took_secs| {
            newest.set_len(file_bytes).expect("resized");
            let shared = Arc::new(Shared::new(state_at(9)));
            *shared.checkpoint.lock() = EntryId::ZERO;
            *shared.disk.lock() = Some(DiskSpace { free_bytes, needed_bytes: 0 });
            let core = CoreSender::channel().0;
            let mut checkpointer =
                Checkpointer::<Counter>::new(shared, checkpoints.clone(), core, NodeId::new(1), LOG_BYTES_MIN);
            checkpointer.applied(0, 0, Duration::from_secs(took_secs));
            checkpointer.is_due(&Sized(entry_bytes))
        };

        let costly = COSTLY_FILE_BYTES_MIN;
        assert!(!is_due(costly, FREE_BYTES, SPARE_LOG_FACTOR * ENTRY_BYTES - 1, 8));
        assert!(is_due(costly, FREE_BYTES, SPARE_LOG_FACTOR * ENTRY_BYTES, 0));
        assert!(is_due(costly, FREE_BYTES, 1, 9), "a restart would take too long");
        assert!(is_due(costly, FREE_BYTES - 1, ENTRY_BYTES, 0), "the disk has too little room");
        assert!(is_due(costly - 1, FREE_BYTES, ENTRY_BYTES, 0), "the checkpoint is cheap");
    }

    /// The table at the top.
    #[test]
    fn few_entries_wait_longer_for_a_checkpoint_if_the_disk_has_room() {
        const FILE_BYTES: u64 = 1000 * FILE_BYTES_PER_ENTRY;
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let log_bytes = |entries, disk: Option<(u64, u64)>, shares_disk| {
            let (core, _events) = CoreSender::channel();
            let shared = Arc::new(Shared::new(state_at(entries)));
            *shared.checkpoint.lock() = EntryId::ZERO;
            *shared.disk.lock() = disk.map(|(free_bytes, needed_bytes)| DiskSpace { free_bytes, needed_bytes });
            let mut checkpointer = Checkpointer::<Counter>::new(shared, checkpoints.clone(), core, NodeId::new(1), 1);
            checkpointer.shares_disk = shares_disk;
            checkpointer.log_bytes_for(FILE_BYTES, checkpointer.may_wait_longer(FILE_BYTES))
        };
        let (half, free, needed) = (FILE_BYTES / 2, 4 * FILE_BYTES, 2 * FILE_BYTES);
        assert_eq!(log_bytes(999, Some((free, needed)), false), FILE_BYTES);
        assert_eq!(log_bytes(1000, Some((free, needed)), false), half, "the entries are many");
        assert_eq!(log_bytes(999, Some((free, needed + 1)), false), half, "the state has grown");
        assert_eq!(log_bytes(999, Some((free - 1, 0)), false), half, "the state has shrunk");
        assert_eq!(log_bytes(999, Some((free, needed)), true), half, "there are other groups");
        assert_eq!(log_bytes(999, None, false), half, "the room is unknown");
    }
}
