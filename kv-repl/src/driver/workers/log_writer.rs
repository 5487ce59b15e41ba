//! The thread that writes the log: takes all queued tasks, writes them, syncs once and reports to
//! the core.
//!
//! This is a group commit: while a sync runs, new writes gather in the queue, and the next sync
//! covers them all. It needs no timer. The core limits the size of the queue: by uncommitted bytes
//! on the leader, by messages in flight on a follower.
//!
//! A full disk is not a failure: the write stays at the head of the queue and is tried again, after
//! truncations that make room.
//!
//! `kv_wal::Wal` and `kv_store::DurableStore` each have a group commit too, so check a change of a
//! safety rule against all three. None is built on another, because the thread that writes is part
//! of each one's contract:
//!
//! - A `Wal` has a thread of its own.
//! - In a `DurableStore`, one of the callers writes, and applies the entries before it replies.
//! - This thread may serve many groups, or a program's own log. The core orders truncations,
//!   repairs and epochs among its writes.
//!
//! A `DurableStore` also has its own format and retention of checkpoints. Those of a node have a
//! term, hold any state machine, and may come from a peer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};
use std::{io, mem, thread};

use tracing::{info, warn};

use super::log_thread::LogThread;
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::state::epochs::OwnEpochs;
use crate::driver::state::node_state::NodeState;
use crate::driver::threads::{self, Ending};
use crate::driver::traits::{Log, LogError, term_at};
use crate::raft::Write;
use crate::types::{Entries, EntryId, HardState, Index};

/// The pause before a write to a full disk is tried again.
pub(super) const FULL_PAUSE: Duration = Duration::from_millis(100);

/// A task for the log.
pub(crate) enum LogTask {
    /// Make a write durable and report it.
    Write(Write),
    /// Truncate the log up to this entry: checkpoints cover it.
    Truncate(EntryId),
    /// Replace lost entries, and report it.
    Repair(Entries),
    /// Store copies of corrupt entries again, and report how many were, or that the disk is full.
    /// The token says that this is under way.
    RepairSuspects { copies: Entries, is_fetched: bool, stored: Option<u64>, _token: Option<Arc<()>> },
    /// Store the node state again, because its bytes are corrupt.
    StoreState { hard_state: HardState },
    /// Store that this disk is given up, and stop.
    GiveUp { why: GiveUpReason, hard_state: HardState },
    /// Store these epochs from now on, and report it: the cluster remembers epochs, and can then be
    /// told the newest one.
    KeepEpochs { epochs: OwnEpochs, hard_state: HardState },
    /// Store that this disk is an older copy.
    IsOlder { hard_state: HardState },
    /// Store whether the state differs from the majority's.
    Diverged { is_diverged: bool, hard_state: HardState },
}

/// Why a disk is given up.
#[derive(Clone, Copy, Debug)]
pub(crate) enum GiveUpReason {
    /// Its log has lost the entries from this one on, and no other node has them.
    Lost { first: Index },
    /// It is an older copy: the cluster knows a later epoch of it.
    OlderCopy,
}

/// Queues a task for the log. Returns the resulting event if it is known immediately.
pub(crate) type LogQueue = Box<dyn FnMut(LogTask) -> Option<NodeEvent> + Send>;

/// Creates the queue for the log, and starts the thread that works on it. The thread ends when the
/// queue is dropped or the log has failed. If there is a thread for several logs, that one works on
/// this log, too. A log that never blocks needs no thread: the queue carries out each task at once.
pub(crate) fn start<L: Log>(
    mut log: L,
    mut node: NodeState,
    core: CoreSender,
    shared: Option<&LogThread>,
) -> io::Result<(LogQueue, Option<Ending>)> {
    if !log.waits() {
        return Ok((Box::new(move |task| work_here(&mut log, &mut node, task)), None));
    }
    let mut writer = Writer::new(log, node, core.clone());
    if let Some(shared) = shared {
        let (queue, ending) = shared.add(Box::new(writer));
        return Ok((queue, Some(ending)));
    }
    let (sender, receiver) = channel();
    let thread = threads::spawn("log", core, move || writer.run(&receiver).map_err(|failure| failure.to_string()))?;
    // If the queue is closed, the thread has failed, and its `NodeEvent::Failed` stops the node.
    let queue = move |task| {
        let _ = sender.send(task);
        None
    };
    // The thread reports its own failure.
    Ok((Box::new(queue), Some(Box::new(move || drop(thread.join())))))
}

fn work_here<L: Log>(log: &mut L, node: &mut NodeState, mut task: LogTask) -> Option<NodeEvent> {
    match work(log, node, &mut task).and_then(|()| log.sync()) {
        Ok(()) => done(task),
        Err(failure) => Some(NodeEvent::Failed(format!("log: {failure}"))),
    }
}

fn work<L: Log>(log: &mut L, node: &mut NodeState, task: &mut LogTask) -> Result<(), LogError> {
    match task {
        LogTask::Write(write) => append(log, *node, write),
        LogTask::Truncate(upto) => log.truncate_prefix(*upto),
        LogTask::Repair(entries) => log.repair(entries),
        LogTask::RepairSuspects { copies, stored, .. } => match log.repair_suspects(copies) {
            // They are still lost, and come again.
            Err(error) if error.is_disk_full() => Ok(()),
            result => result.map(|count| *stored = Some(count)),
        },
        LogTask::StoreState { hard_state } => remember(log, node, NodeState { hard_state: *hard_state, ..*node }),
        LogTask::GiveUp { why, hard_state } => give_up(log, *node, *hard_state, *why),
        LogTask::Diverged { is_diverged, hard_state } => {
            remember(log, node, NodeState { hard_state: *hard_state, is_diverged: *is_diverged, ..*node })
        }
        LogTask::KeepEpochs { epochs, hard_state } => remember(
            log,
            node,
            NodeState { hard_state: *hard_state, epochs: *epochs, has_epochs: true, is_older: false, ..*node },
        ),
        LogTask::IsOlder { hard_state } => {
            remember(log, node, NodeState { hard_state: *hard_state, has_epochs: true, is_older: true, ..*node })
        }
    }
}

/// Writes a new node state. If that succeeds, later writes keep it.
fn remember<L: Log>(log: &mut L, node: &mut NodeState, new: NodeState) -> Result<(), LogError> {
    log.append(&[], Some(&new.encode()))?;
    *node = new;
    Ok(())
}

/// The event for a task that is done and synced.
fn done(task: LogTask) -> Option<NodeEvent> {
    match task {
        LogTask::Write(write) => Some(NodeEvent::Durable(write.into_durable(), Duration::ZERO)),
        LogTask::Repair(entries) => Some(NodeEvent::Repaired(entries)),
        LogTask::RepairSuspects { copies, is_fetched, stored, .. } => {
            Some(NodeEvent::StoredAgain { copies, count: stored, is_fetched })
        }
        LogTask::KeepEpochs { .. } => Some(NodeEvent::EpochsKept),
        LogTask::Truncate(_)
        | LogTask::StoreState { .. }
        | LogTask::GiveUp { .. }
        | LogTask::Diverged { .. }
        | LogTask::IsOlder { .. } => None,
    }
}

/// The last write, and the error if the disk was full.
pub(super) type Written = (Option<Write>, Option<LogError>);

/// Writes the log.
pub(crate) struct Writer<L> {
    log: L,
    node: NodeState,
    pub(super) core: CoreSender,
    queue: VecDeque<LogTask>,
    /// The disk was full for the first task of the queue.
    pub(super) is_full: bool,
    /// Epochs were written after the last sync.
    has_kept_epochs: bool,
}

impl<L: Log> Writer<L> {
    pub(crate) fn new(log: L, node: NodeState, core: CoreSender) -> Self {
        Writer { log, node, core, queue: VecDeque::new(), is_full: false, has_kept_epochs: false }
    }

    /// Queues a task.
    pub(crate) fn push(&mut self, task: LogTask) {
        self.queue.push_back(task);
    }

    /// Whether the queue is empty.
    #[cfg(feature = "testing")]
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    fn run(&mut self, tasks: &Receiver<LogTask>) -> Result<(), LogError> {
        while gather(tasks, &mut self.queue, self.is_full) {
            self.work()?;
        }
        Ok(())
    }

    /// Carries out all queued tasks, and syncs once.
    pub(crate) fn work(&mut self) -> Result<(), LogError> {
        let written = self.write()?;
        self.sync(written, Instant::now())
    }

    /// Syncs what was written, and reports it. `started` is when the sync began.
    pub(super) fn sync(&mut self, (written, stuck): Written, started: Instant) -> Result<(), LogError> {
        self.log.sync()?;
        let took = started.elapsed();
        if mem::take(&mut self.has_kept_epochs) {
            self.core.tell(NodeEvent::EpochsKept);
        }
        if let Some(durable) = written.map(Write::into_durable) {
            self.core.tell(NodeEvent::Durable(durable, took));
        }
        if self.is_full != stuck.is_some() {
            self.is_full = stuck.is_some();
            match stuck {
                Some(error) => warn!(%error, "the log cannot grow; retrying until space is available"),
                None => info!("the log can grow again"),
            }
            self.core.tell(NodeEvent::DiskFull(self.is_full));
        }
        Ok(())
    }

    /// Writes the queued tasks to the log. Returns the last write, whose token covers all earlier
    /// ones, and the error if the disk was full before the queue was empty.
    pub(super) fn write(&mut self) -> Result<Written, LogError> {
        let mut written = None;
        while let Some(task) = self.queue.front_mut() {
            match work(&mut self.log, &mut self.node, task) {
                Ok(()) => match self.queue.pop_front() {
                    Some(LogTask::Write(write)) => written = Some(write),
                    // A repair returns when it is durable.
                    Some(task @ (LogTask::Repair(_) | LogTask::RepairSuspects { .. })) => {
                        if let Some(event) = done(task) {
                            self.core.tell(event);
                        }
                    }
                    Some(LogTask::KeepEpochs { .. }) => self.has_kept_epochs = true,
                    _ => {}
                },
                Err(error) if error.is_disk_full() => {
                    self.make_room()?;
                    return Ok((written, Some(error)));
                }
                Err(error) => return Err(error),
            }
        }
        Ok((written, None))
    }

    /// Truncates the log before the write that has no room, as far as queued truncations allow it.
    fn make_room(&mut self) -> Result<(), LogError> {
        let reader = self.log.reader();
        // A truncation must not overtake a reset, or a write or repair of entries that it would
        // remove.
        let is_there = |upto: &EntryId| term_at(&reader, *upto) == Some(upto.term);
        let mut unchanged_below = Index::new(u64::MAX);
        let mut due = None;
        for task in &self.queue {
            match task {
                LogTask::Truncate(upto) if upto.index < unchanged_below && is_there(upto) => due = Some(*upto),
                LogTask::Write(write) if write.reset.is_some() => break,
                LogTask::Write(Write { entries, .. }) | LogTask::Repair(entries) => {
                    unchanged_below =
                        entries.first().map_or(unchanged_below, |first| unchanged_below.min(first.index()));
                }
                _ => {}
            }
        }
        let Some(upto) = due else { return Ok(()) };
        match self.log.truncate_prefix(upto) {
            Err(error) if error.is_disk_full() => Ok(()),
            truncated => truncated,
        }
    }
}

/// Takes all queued tasks. If there are none, waits for one; on a full disk, waits only for the
/// pause. Returns false when no more tasks will come.
fn gather(tasks: &Receiver<LogTask>, queue: &mut VecDeque<LogTask>, is_full: bool) -> bool {
    if is_full {
        thread::sleep(FULL_PAUSE);
    } else {
        match tasks.recv() {
            Ok(task) => queue.push_back(task),
            Err(_) => return false,
        }
    }
    loop {
        match tasks.try_recv() {
            Ok(task) => queue.push_back(task),
            Err(TryRecvError::Empty) => return true,
            // The writes that the full disk refused were never acknowledged.
            Err(TryRecvError::Disconnected) => return !is_full,
        }
    }
}

fn give_up<L: Log>(log: &mut L, node: NodeState, hard_state: HardState, why: GiveUpReason) -> Result<(), LogError> {
    log.append(&[], Some(&NodeState { hard_state, is_given_up: true, ..node }.encode()))?;
    log.sync()?;
    let reason = match why {
        GiveUpReason::Lost { first } => format!("entries from {first} onward are lost, and no other node has them"),
        GiveUpReason::OlderCopy => {
            "this is a stale copy of the node's data, and may be missing acknowledged writes".to_owned()
        }
    };
    Err(LogError::new(format!("{reason}; on restart, this node rejoins the cluster with an empty log")))
}

fn append<L: Log>(log: &mut L, node: NodeState, write: &Write) -> Result<(), LogError> {
    if let Some(base) = write.reset {
        log.reset(base)?;
    }
    let state = write.hard_state.map(|hard_state| NodeState { hard_state, ..node }.encode());
    if write.entries.is_empty() && state.is_none() {
        return Ok(());
    }
    log.append(&write.entries, state.as_deref())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::driver::test_util::{Reset, entry};
    use crate::raft::{Boot, Options, Output, Raft};
    use crate::types::{Configuration, Entry, Incarnation, Member, NodeId, Term, kind};

    /// A log that ends with entry 20, and has room only after it was truncated.
    #[derive(Default)]
    struct Full {
        truncated: Option<EntryId>,
        writes: usize,
        state: Option<Bytes>,
    }

    impl Log for Full {
        type Reader = Reset;

        fn append(&mut self, _entries: &[Entry], state: Option<&[u8]>) -> Result<(), LogError> {
            if self.truncated.is_none() {
                return Err(LogError::disk_full("no room"));
            }
            self.writes += 1;
            self.state = state.map(Bytes::copy_from_slice).or(self.state.take());
            Ok(())
        }

        fn reset(&mut self, _base: EntryId) -> Result<(), LogError> {
            Ok(())
        }

        fn truncate_prefix(&mut self, upto: EntryId) -> Result<(), LogError> {
            self.truncated = Some(upto);
            Ok(())
        }

        fn sync(&mut self) -> Result<(), LogError> {
            Ok(())
        }

        fn state(&self) -> Option<Bytes> {
            self.state.clone()
        }

        fn repair_suspects(&mut self, copies: &[Entry]) -> Result<u64, LogError> {
            self.append(copies, None).map(|()| copies.len() as u64)
        }

        fn reader(&self) -> Reset {
            Reset
        }
    }

    fn write() -> Write {
        let me = Member::new(NodeId::new(1), Incarnation::new(7));
        let mut raft = Raft::new(me, Options::default(), Boot::first(Configuration::new(vec![me])), Duration::ZERO);
        raft.handle_timeout(Duration::from_secs(60));
        let write = std::iter::from_fn(|| raft.poll_output()).find_map(|output| match output {
            Output::Write(write) => Some(write),
            _ => None,
        });
        write.expect("its vote")
    }

    fn writer() -> Writer<Full> {
        let me = Member::new(NodeId::new(1), Incarnation::new(7));
        let node = NodeState::new(me);
        let (core, _) = CoreSender::channel();
        Writer::new(Full::default(), node, core)
    }

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    /// A write without room must not delay a truncation, which makes room.
    #[test]
    fn a_truncation_overtakes_a_write_to_a_full_disk() {
        let mut writer = writer();
        writer.queue.extend([LogTask::Write(write()), LogTask::Truncate(id(1, 20)), LogTask::Write(write())]);
        writer.work().expect("a full disk is not a failure");
        assert!(writer.is_full);
        assert_eq!(writer.log.truncated, Some(id(1, 20)));
        writer.work().expect("now there is room");
        assert!(!writer.is_full && writer.queue.is_empty());
        assert_eq!(writer.log.writes, 2);
    }

    #[test]
    fn a_truncation_does_not_remove_entries_that_are_still_queued() {
        let entries = |first: u64| Entries::from(vec![entry(first, kind::NOOP, b"")]);
        for (first, truncated) in [(20, None), (7, None), (21, Some(id(1, 20)))] {
            let mut replacing = write();
            replacing.entries = entries(first);
            for task in [LogTask::Repair(entries(first)), LogTask::Write(replacing)] {
                let mut writer = writer();
                writer.queue.extend([LogTask::Write(write()), task, LogTask::Truncate(id(1, 20))]);
                writer.work().expect("a full disk is not a failure");
                assert_eq!((writer.is_full, writer.log.truncated), (true, truncated), "{first}");
            }
        }
    }

    /// The other nodes must not learn an epoch that this disk may forget.
    #[test]
    fn epochs_are_reported_only_when_they_are_stored() {
        let (core, mut events) = CoreSender::channel();
        let mut writer = Writer { core, ..writer() };
        let (epochs, hard_state) = (OwnEpochs::default(), HardState::default());
        writer.queue.push_back(LogTask::KeepEpochs { epochs, hard_state });
        let mut is_kept = |writer: &mut Writer<Full>| {
            writer.work().expect("a full disk is not a failure");
            std::iter::from_fn(|| events.try_recv().ok()).any(|own| matches!(own, NodeEvent::EpochsKept))
        };
        assert!(!is_kept(&mut writer) && !writer.node.has_epochs);
        writer.log.truncated = Some(id(1, 20));
        assert!(is_kept(&mut writer) && writer.node.has_epochs);
    }

    /// The core fetches no other entries until it has an answer.
    #[test]
    fn copies_without_room_are_answered() {
        let (core, mut events) = CoreSender::channel();
        let mut writer = Writer { core, ..writer() };
        let mut stored = |writer: &mut Writer<Full>| {
            let copies = Entries::from(vec![entry(7, kind::NOOP, b"")]);
            writer.queue.push_back(LogTask::RepairSuspects { copies, is_fetched: true, stored: None, _token: None });
            writer.work().expect("a full disk is not a failure");
            match events.try_recv() {
                Ok(NodeEvent::StoredAgain { count, .. }) => count,
                _ => panic!("no answer"),
            }
        };
        assert_eq!(stored(&mut writer), None);
        writer.log.truncated = Some(id(1, 20));
        assert_eq!(stored(&mut writer), Some(1));
    }

    #[test]
    fn later_writes_keep_the_note_that_the_state_is_wrong() {
        let (mut writer, hard_state) = (writer(), HardState { term: Term::new(3), voted_for: None });
        writer.log.truncated = Some(id(1, 20));
        let stored = |writer: &Writer<Full>| NodeState::decode(&writer.log.state().expect("some")).expect("readable");
        writer.queue.extend([LogTask::Diverged { is_diverged: true, hard_state }]);
        writer.work().expect("written");
        assert_eq!(stored(&writer), NodeState { hard_state, is_diverged: true, ..writer.node });
        let vote = write();
        let hard_state = vote.hard_state.expect("its vote");
        writer.queue.extend([LogTask::Write(vote)]);
        writer.work().expect("written");
        assert_eq!(stored(&writer), NodeState { hard_state, is_diverged: true, ..writer.node });
    }

    #[test]
    fn a_truncation_does_not_overtake_the_entries_that_it_covers() {
        let mut reset = write();
        reset.reset = Some(id(1, 20));
        for (task, upto) in [(write(), id(2, 20)), (write(), id(1, 21)), (reset, id(1, 20))] {
            let mut writer = writer();
            writer.queue.extend([LogTask::Write(task), LogTask::Truncate(upto)]);
            // The reset succeeds, but the entries after it have no room.
            writer.work().expect("a full disk is not a failure");
            assert_eq!((writer.is_full, writer.log.truncated), (true, None), "{upto}");
        }
    }
}
