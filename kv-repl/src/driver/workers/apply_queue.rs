//! Decides on which thread entries are applied: on the event loop's while there are few, or on a
//! separate one.
//!
//! Waking a thread costs more time than applying a few commands, and clients would wait for it. But
//! the event loop must not miss its heartbeats. So the time for each entry is measured, and batches
//! that take longer than waking the thread go to the thread. So do commands that the state
//! machine [marks as slow](StateMachine::is_slow). The order of the log is kept: the event loop
//! applies nothing while the thread has unfinished tasks.
//!
//! The applier is no task of the runtime, because a slow state machine would then delay heartbeats.
//! Since it can run on the event loop, `StateMachine::apply` must not block on anything that waits
//! for its own node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::applier::{Applier, ApplyTask};
use crate::driver::events::CoreSender;
use crate::driver::state::replicated::command_in;
use crate::driver::threads::{Ending, Worker};
use crate::driver::traits::{LogReader, StateMachine};
use crate::types::{Entries, Entry, Index, kind};

/// The measured time to wake a sleeping thread and to get its answer.
const THREAD_WAKE_COST: Duration = Duration::from_micros(50);
/// Under load that takes longer, so a few entries may take this long on the event loop. Not more
/// entries: their time is only an estimate, and each of them may be a slow one.
const FEW_ENTRIES_TIME_MAX: Duration = Duration::from_micros(400);
const FEW_ENTRIES: u32 = 64;
/// Most bytes of committed entries that wait for the thread in memory. Further entries are read
/// from the log again.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// How long the thread waits for another task.
const LINGER: Duration = Duration::from_secs(10);

/// The event loop's side of the queue.
pub(crate) struct ApplyQueue<S: StateMachine, R: LogReader> {
    /// Tasks for the thread. `None` if there is no thread: then this applies all entries itself.
    tasks: Option<Worker<Queued<S>>>,
    common: Arc<Common<S, R>>,
    /// The queued overflow that is not known to be durable, oldest first.
    unsynced: VecDeque<Arc<Overflow>>,
}

enum Queued<S> {
    Task(ApplyTask<S>),
    Overflow(Arc<Overflow>),
}

/// Committed entries beyond [`WAITING_BYTES_MAX`]. They stay in memory only until they can be read
/// from the log: a follower that catches up receives entries that are committed already.
struct Overflow {
    first: Index,
    last: Index,
    pieces: Mutex<Option<Vec<Entries>>>,
}

/// The data that the event loop and the thread share.
struct Common<S: StateMachine, R: LogReader> {
    applier: Mutex<Timed<S, R>>,
    /// Tasks of the thread that are not finished.
    unfinished: AtomicUsize,
    /// The bytes of the entries in these tasks.
    waiting_bytes: AtomicUsize,
}

/// The applier, and the time that it needs.
struct Timed<S: StateMachine, R: LogReader> {
    applier: Applier<S, R>,
    /// The time for each entry of the last batch. Unknown at first.
    each: Option<Duration>,
}

impl<S: StateMachine, R: LogReader> ApplyQueue<S, R> {
    /// A queue whose thread starts when it is needed.
    pub(crate) fn start(applier: Applier<S, R>, core: CoreSender) -> (Self, Ending) {
        let common = Arc::new(Common::new(applier));
        // When the node has stopped, for whatever reason, its files must be free.
        let finishing = Finishing(common.clone());
        let (tasks, ending) = Worker::new("apply", core, LINGER, move |queued: Option<Queued<S>>| {
            queued.map_or(Ok(()), |queued| finishing.0.work(queued))
        });
        (ApplyQueue { tasks: Some(tasks), common, unsynced: VecDeque::new() }, ending)
    }

    /// A queue without a thread, for the simulator.
    #[cfg(feature = "testing")]
    pub(crate) fn without_thread(mut applier: Applier<S, R>) -> Self {
        applier.checkpointer.without_thread();
        ApplyQueue { tasks: None, common: Arc::new(Common::new(applier)), unsynced: VecDeque::new() }
    }

    /// Applies committed entries, here or on the thread. Entries up to `durable` can also be read
    /// from the log.
    pub(crate) fn apply(&mut self, pieces: Vec<Entries>, durable: Index) -> Result<(), String> {
        let first = pieces.first().and_then(|piece| piece.first()).map(Entry::index);
        let last = pieces.last().and_then(|piece| piece.last()).map(Entry::index);
        let Some((first, last)) = first.zip(last) else { return Ok(()) };
        if self.tasks.is_none() {
            return self.push(ApplyTask::Entries(pieces));
        }
        self.release_up_to(durable);
        if self.common.unfinished.load(Ordering::Acquire) == 0 {
            let mut timed = self.common.applier.lock();
            let has_slow_marks = timed.applier.has_slow_marks();
            let needs_thread = |entry: &Entry| {
                is_slow::<S>(entry) || (has_slow_marks && matches!(entry.kind(), kind::MARK | kind::AGREED))
            };
            let is_brief = timed.is_brief(count(&pieces)) && !timed.applier.checkpointer.is_behind();
            if is_brief && !pieces.iter().flatten().any(needs_thread) {
                return timed.work(ApplyTask::Entries(pieces), false);
            }
        }
        if self.common.waiting_bytes.load(Ordering::Relaxed) <= WAITING_BYTES_MAX {
            self.common.waiting_bytes.fetch_add(bytes(&pieces), Ordering::Relaxed);
            return self.push(ApplyTask::Entries(pieces));
        }
        let overflow = Arc::new(Overflow { first, last, pieces: Mutex::new(Some(pieces)) });
        self.unsynced.push_back(overflow.clone());
        self.release_up_to(durable);
        self.enqueue(Queued::Overflow(overflow))
    }

    /// Gives a task to the thread. Without a thread, carries it out here.
    pub(crate) fn push(&self, task: ApplyTask<S>) -> Result<(), String> {
        self.enqueue(Queued::Task(task))
    }

    fn enqueue(&self, queued: Queued<S>) -> Result<(), String> {
        let Some(tasks) = &self.tasks else { return self.common.applier.lock().work(queued.into_task(), false) };
        self.common.unfinished.fetch_add(1, Ordering::Relaxed);
        // If the thread has failed, its `NodeEvent::Failed` stops the node.
        tasks.push(queued);
        Ok(())
    }

    /// Frees the overflow that the log has.
    fn release_up_to(&mut self, durable: Index) {
        while let Some(overflow) = self.unsynced.pop_front_if(|overflow| overflow.last <= durable) {
            overflow.pieces.lock().take();
        }
    }
}

impl<S> Queued<S> {
    fn into_task(self) -> ApplyTask<S> {
        match self {
            Queued::Task(task) => task,
            Queued::Overflow(overflow) => {
                let stored = ApplyTask::Stored { first: overflow.first, last: overflow.last };
                overflow.pieces.lock().take().map_or(stored, ApplyTask::Entries)
            }
        }
    }
}

impl<S: StateMachine, R: LogReader> Common<S, R> {
    fn new(applier: Applier<S, R>) -> Self {
        Common {
            applier: Mutex::new(Timed { applier, each: None }),
            unfinished: AtomicUsize::new(0),
            waiting_bytes: AtomicUsize::new(0),
        }
    }

    /// Carries out a task on the thread.
    fn work(&self, queued: Queued<S>) -> Result<(), String> {
        let bytes = if let Queued::Task(ApplyTask::Entries(pieces)) = &queued { bytes(pieces) } else { 0 };
        self.applier.lock().work(queued.into_task(), true)?;
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.unfinished.fetch_sub(1, Ordering::Release);
        Ok(())
    }
}

/// Ends a running checkpoint and hash when it is dropped.
struct Finishing<S: StateMachine, R: LogReader>(Arc<Common<S, R>>);

impl<S: StateMachine, R: LogReader> Drop for Finishing<S, R> {
    fn drop(&mut self) {
        let applier = &mut self.0.applier.lock().applier;
        applier.checkpointer.cancel();
        applier.comparer.cancel();
    }
}

impl<S: StateMachine, R: LogReader> Timed<S, R> {
    /// Whether this many entries probably take less time than waking a thread.
    fn is_brief(&self, count: usize) -> bool {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let time_max = if count <= FEW_ENTRIES { FEW_ENTRIES_TIME_MAX } else { THREAD_WAKE_COST };
        self.each.is_some_and(|each| each.saturating_mul(count) <= time_max)
    }

    fn work(&mut self, task: ApplyTask<S>, may_block: bool) -> Result<(), String> {
        self.applier.may_block = may_block;
        let count = if let ApplyTask::Entries(pieces) = &task { count(pieces) } else { 0 };
        let started = Instant::now();
        self.applier.work(task)?;
        if let Some(count) = u32::try_from(count).ok().filter(|count| *count > 0) {
            self.each = Some(started.elapsed() / count);
        }
        Ok(())
    }
}

/// A requested mark can free the whole state of an earlier one.
fn is_slow<S: StateMachine>(entry: &Entry) -> bool {
    command_in(entry).map_or_else(|| entry.kind() == kind::MARK && !entry.payload().is_empty(), S::is_slow)
}

fn count(pieces: &[Entries]) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

fn bytes(pieces: &[Entries]) -> usize {
    pieces.iter().map(Entries::bytes).sum()
}

#[cfg(test)]
mod tests {
    use std::ops::{Range, RangeInclusive};

    use kv_wal::fs::RealFs;
    use tempfile::TempDir;
    use tokio::sync::mpsc::UnboundedReceiver;

    use super::*;
    use crate::driver::checkpoint::directory::CheckpointDir;
    use crate::driver::events::NodeEvent;
    use crate::driver::shared::Shared;
    use crate::driver::test_util::{Counter, entry, state_at};
    use crate::driver::traits::LogError;
    use crate::types::{EntryId, NodeId};

    type Queue = ApplyQueue<Counter, EndlessLog>;

    /// A log of no-ops that notes which of them are read.
    #[derive(Clone, Default)]
    struct EndlessLog(Arc<Mutex<Vec<u64>>>);

    impl LogReader for EndlessLog {
        fn read(&self, range: Range<Index>, _bytes_max: usize) -> Result<Vec<Entry>, LogError> {
            let indexes = range.start.get()..range.end.get();
            self.0.lock().extend(indexes.clone());
            Ok(indexes.map(|at| entry(at, kind::NOOP, b"")).collect())
        }

        fn base(&self) -> EntryId {
            EntryId::ZERO
        }

        fn last(&self) -> EntryId {
            entry(u32::MAX.into(), kind::NOOP, b"").id()
        }

        fn term_runs(&self) -> Vec<EntryId> {
            Vec::new()
        }
    }

    struct Running {
        queue: Queue,
        ending: Ending,
        log: EndlessLog,
        shared: Arc<Shared<Counter>>,
        events: UnboundedReceiver<NodeEvent>,
        _dir: TempDir,
    }

    fn start() -> Running {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(0)));
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let (core, events) = CoreSender::channel();
        let (me, log) = ((NodeId::new(1), 1), EndlessLog::default());
        let applier = Applier::new(shared.clone(), log.clone(), checkpoints, core.clone(), me, u64::MAX);
        let (queue, ending) = ApplyQueue::start(applier, core);
        Running { queue, ending, log, shared, events, _dir: dir }
    }

    fn entries(range: RangeInclusive<u64>) -> Vec<Entries> {
        let at_most = |first: u64| first..=(first + 2).min(*range.end());
        let pieces = range.clone().step_by(3).map(at_most);
        pieces.map(|piece| piece.map(|at| entry(at, kind::NOOP, b"")).collect()).collect()
    }

    fn set_each(queue: &Queue, each: Duration) {
        queue.common.applier.lock().each = Some(each);
    }

    #[test]
    fn a_short_batch_is_applied_before_the_call_returns() {
        let mut running = start();
        set_each(&running.queue, Duration::from_nanos(1));
        running.queue.apply(entries(1..=8), Index::ZERO).expect("applied");
        assert_eq!(running.shared.applied(), Index::new(8));
    }

    #[test]
    #[cfg(feature = "store")]
    fn commands_that_the_state_machine_marks_are_slow() {
        use kv_store::{Op, Store};
        let (quick, clear) = (Op::Get { key: b"k" }.encode().unwrap(), Op::Clear.encode().unwrap());
        let long = Op::Append { key: b"k", value: &[0; 1 << 20] }.encode().unwrap();
        let under_rules = Op::encode_under(Index::new(300), &clear);
        for (op, expected) in [(quick, false), (clear, true), (under_rules, true), (long, true)] {
            assert_eq!(is_slow::<Store>(&entry(1, kind::COMMAND, &[&[0; 16], &op[..]].concat())), expected);
        }
    }

    #[test]
    fn a_long_batch_or_one_of_unknown_length_goes_to_the_thread() {
        let mut running = start();
        // The thread cannot work while this lock is held.
        let mut held = running.queue.common.applier.lock();
        assert!(!held.is_brief(1));
        held.each = Some(THREAD_WAKE_COST / 100);
        assert!(held.is_brief(100));
        assert!(!held.is_brief(101));
        held.each = Some(FEW_ENTRIES_TIME_MAX / 4);
        assert!(held.is_brief(4));
        assert!(!held.is_brief(5));
        drop(held);
        running.queue.apply(entries(1..=5), Index::ZERO).expect("queued");
        drop(running.queue);
        (running.ending)();
        assert_eq!(running.shared.applied(), Index::new(5));
    }

    #[test]
    fn entries_are_applied_in_the_order_of_the_log_on_both_threads() {
        let mut running = start();
        let (mut next, mut by_thread) = (1, 0);
        while next < 20_000 {
            let last = next + next % 7;
            // As if the last batch had taken so long.
            let brief = next % 3 != 0;
            if let Some(mut timed) = running.queue.common.applier.try_lock() {
                timed.each = Some(if brief { Duration::ZERO } else { FEW_ENTRIES_TIME_MAX });
            }
            running.queue.apply(entries(next..=last), Index::ZERO).expect("applied or queued");
            by_thread += u64::from(running.shared.applied() < Index::new(last));
            next = last + 1;
        }
        drop(running.queue);
        (running.ending)();
        // An entry out of order would fail an assertion of the state.
        assert_eq!(running.shared.applied(), Index::new(next - 1));
        assert!(by_thread > 0, "both threads have applied entries");
        assert!(running.events.try_recv().is_err(), "nothing has failed");
    }

    #[test]
    fn entries_beyond_the_limit_are_read_from_the_log_once_they_are_durable() {
        for (durable, read_last) in [(2, 0), (3, 3), (6, 6)] {
            let mut running = start();
            let common = running.queue.common.clone();
            common.waiting_bytes.store(WAITING_BYTES_MAX + 1, Ordering::Relaxed);
            // As if the thread were busy with a long task.
            let busy = common.applier.lock();
            common.unfinished.fetch_add(1, Ordering::Relaxed);
            running.queue.apply(entries(1..=3), Index::ZERO).expect("queued");
            running.queue.apply(entries(4..=6), Index::new(durable)).expect("queued");
            drop(busy);
            drop(running.queue);
            (running.ending)();
            assert_eq!(running.shared.applied(), Index::new(6));
            assert_eq!(*running.log.0.lock(), Vec::from_iter(1..=read_last));
        }
    }
}
