//! Applies committed entries to the state machine in order, and answers the clients that wait for
//! them. `apply_queue` decides on which thread this happens.
//!
//! The state is write-locked for one chunk of entries at a time, so that readers wait only briefly.
//! Every node applies every entry, but only the node whose process opened a command's session
//! returns the outcome to a client.

use std::cell::Cell;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{error, info, warn};

use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::pieces::Received;
use crate::driver::checkpoint::writer::Checkpointer;
use crate::driver::events::{CheckpointReply, CoreSender, NodeEvent};
use crate::driver::receipts::ReceiptReader;
use crate::driver::shared::{Answer, Mark, Shared, mark_of};
use crate::driver::state::founding::short;
use crate::driver::state::replicated::{Effect, Replicated};
use crate::driver::traits::{LogReader, StateMachine};
use crate::planted::{self, Mistake};
use crate::raft::Agreed;
use crate::types::{Entries, Entry, Index, NodeId, kind};

/// Most entries that are applied under one write lock, and about how many bytes.
const CHUNK_ENTRIES: usize = 256;
const CHUNK_BYTES: u64 = 1 << 20;
/// How many entries the state machine is shown ahead. What they need must fit into a cache.
const PREFETCHED_ENTRIES: usize = 64;
/// The bytes of stored entries that are read at once.
const READ_BYTES: usize = 4 << 20;

/// A task for the applier. Tasks come in the order of the log.
pub(crate) enum ApplyTask<S> {
    /// Apply committed entries from the core's memory.
    Entries(Vec<Entries>),
    /// Apply committed entries from the log, from the first to the last one.
    Stored { first: Index, last: Index },
    /// Replace the state by a received one.
    Restore(Received<S>),
    /// Replace a state that differs from the majority's by a received one, which may be older.
    Replace(Received<S>),
    /// Compare the state hash with that of a majority.
    Compare(Agreed),
    /// Write a checkpoint that contains this entry, even if none is due.
    Checkpoint { needed: Index },
    /// The last checkpoint is finished: write the next one if it is due already.
    CheckpointFinished,
    /// Write a checkpoint that was requested, and reply.
    AskedCheckpoint(CheckpointReply),
}

/// Applies entries. See the documentation of this module.
pub(crate) struct Applier<S: StateMachine, R: LogReader> {
    shared: Arc<Shared<S>>,
    reader: R,
    core: CoreSender,
    node: NodeId,
    session: Option<u64>,
    /// The nonce with which this process requests its session.
    nonce: u64,
    /// The log was reset to a position after the next entry to be applied. Nothing is applied until
    /// the received state arrives for which this was done.
    is_overtaken: bool,
    /// The state was replaced, and no comparison has followed yet.
    is_replaced: Cell<bool>,
    receipts: ReceiptReader,
    pub(crate) checkpointer: Checkpointer<S>,
}

impl<S: StateMachine, R: LogReader> Applier<S, R> {
    /// An applier for `node`, whose process first requests its session with `nonce`. A checkpoint
    /// is due after `checkpoint_log_bytes` of log, or more if the state is large.
    pub(crate) fn new(
        shared: Arc<Shared<S>>,
        reader: R,
        checkpoints: CheckpointDir,
        core: CoreSender,
        (node, nonce): (NodeId, u64),
        checkpoint_log_bytes: u64,
    ) -> Self {
        let checkpointer = Checkpointer::new(shared.clone(), checkpoints, core.clone(), checkpoint_log_bytes);
        Applier {
            receipts: ReceiptReader::new(shared.receipts.clone(), node, nonce),
            shared,
            reader,
            core,
            node,
            session: None,
            nonce,
            is_overtaken: false,
            is_replaced: Cell::new(false),
            checkpointer,
        }
    }

    /// Carries out a task.
    ///
    /// # Errors
    ///
    /// Committed entries are unreadable, checkpoints with a wrong state cannot be removed, or the
    /// state machine cannot store its data. So this node has to stop.
    pub(crate) fn work(&mut self, task: ApplyTask<S>) -> Result<(), String> {
        match task {
            ApplyTask::Entries(entries) => {
                if !self.is_overtaken {
                    let entries = self.not_applied(entries);
                    self.shared.changes.push(&entries);
                    self.apply(&entries)?;
                }
            }
            ApplyTask::Stored { first, last } => {
                let applied = self.apply_stored(first.max(self.shared.applied().next()), last);
                // Later entries must not be applied without these.
                self.is_overtaken |= applied.is_err();
                applied?;
            }
            ApplyTask::Restore(Received { state, .. }) => {
                assert!(self.shared.applied() < state.applied.index, "a received state is newer than the present one");
                let old = self.restore(*state)?;
                if let Err(error) = old.remove() {
                    warn!(%error, "cannot remove the previous state's data; will retry at the next start");
                }
            }
            ApplyTask::Replace(received) => self.replace(received)?,
            ApplyTask::Compare(agreed) => self.compare(agreed),
            ApplyTask::Checkpoint { needed } => self.checkpointer.want(needed),
            ApplyTask::CheckpointFinished => {}
            ApplyTask::AskedCheckpoint(reply) => self.checkpointer.ask(reply),
        }
        self.checkpointer.write_if_due(&self.reader);
        Ok(())
    }

    /// Leaves out the entries that the state has already. They come again if it was to be replaced
    /// by an older one, and turned out to be right.
    fn not_applied(&self, pieces: Vec<Entries>) -> Vec<Entries> {
        let applied = self.shared.applied();
        let is_applied = |entry: &Entry| entry.index() <= applied;
        if !pieces.first().and_then(|piece| piece.first()).is_some_and(is_applied) {
            return pieces;
        }
        pieces.iter().map(|piece| piece.part(piece.partition_point(is_applied)..piece.len())).collect()
    }

    fn apply_stored(&mut self, mut first: Index, last: Index) -> Result<(), String> {
        while first <= last && !self.is_overtaken {
            let entries = match self.reader.read(first..last.next(), READ_BYTES) {
                Ok(entries) => entries,
                Err(_) if self.reader.base().index >= first => {
                    self.is_overtaken = true;
                    return Ok(());
                }
                Err(error) => return Err(format!("log: {error}")),
            };
            let read = entries.last().ok_or("log: committed entries are missing")?.index();
            self.shared.changes.push_stored(&entries);
            self.apply(&[entries.into()])?;
            first = read.next();
        }
        Ok(())
    }

    fn apply(&mut self, pieces: &[Entries]) -> Result<(), String> {
        let count = pieces.iter().map(|piece| piece.len()).sum();
        let mut entries = pieces.iter().flatten().peekable();
        let mut effects = Vec::with_capacity(CHUNK_ENTRIES.min(count));
        // Freeing a state can take long, so it happens after the lock is released.
        let mut released = Vec::new();
        while entries.peek().is_some() {
            let (mut log_bytes, mut commands) = (0, 0);
            let mut state = self.shared.state.write();
            let observer = self.shared.observation.observer();
            observer.inspect(|observer| observer.begin_batch(&mut state));
            while effects.len() < CHUNK_ENTRIES
                && log_bytes < CHUNK_BYTES
                && let Some(entry) = entries.next()
            {
                if effects.len().is_multiple_of(PREFETCHED_ENTRIES) {
                    state.prefetch_for(iter::once(entry).chain(entries.clone()).take(PREFETCHED_ENTRIES));
                }
                let effect = match observer {
                    None => state.apply(entry),
                    Some(observer) => observer.apply(&mut state, entry),
                };
                match &effect {
                    Effect::Mark { waiting, releases } => {
                        state.commit()?;
                        released.extend(self.note_mark(&state, waiting.is_some() && releases.is_none()));
                        released.extend(releases.and_then(|index| self.shared.take_mark(index)));
                    }
                    Effect::Agreed(agreed) => self.compare(*agreed),
                    Effect::Membership => self.tell_membership(&state),
                    Effect::Outcome { .. } => commands += 1,
                    _ if entry.kind() == kind::COMMAND => self.shared.changes.pass_over(entry.index()),
                    _ => {}
                }
                self.receipts.see(entry, matches!(effect, Effect::Outcome { .. }));
                effects.push((entry.index(), effect));
                log_bytes += entry.frame().len() as u64;
            }
            state.commit()?;
            let applied = state.applied.index;
            let (deadline_ms, stamp_ms) = (state.machine.next_deadline_ms(), state.stamp_ms());
            if observer.is_some_and(|observer| !observer.finish_batch(&mut state)) {
                self.shared.observation.end();
            }
            drop(state);
            let counters = &self.shared.counters;
            counters.commands_executed.add(commands);
            counters.entries_applied.add(effects.len() as u64);
            counters.entry_bytes_applied.add(log_bytes);
            self.checkpointer.applied(effects.len() as u64, log_bytes);
            // A wrong state may have passed over a command that the others have executed.
            if !self.shared.may_serve() {
                self.receipts.skip();
            }
            self.receipts.deliver();
            self.shared.advance_applied(applied);
            self.shared.changes.applied(applied.next());
            self.see_deadline(deadline_ms, stamp_ms);
            self.deliver(&mut effects);
        }
        Ok(())
    }

    /// Tells the event loop about a new deadline, or that expired data is left after this entry.
    fn see_deadline(&self, deadline_ms: Option<u64>, stamp_ms: u64) {
        let has_changed = self.shared.set_next_deadline_ms(deadline_ms);
        if has_changed || deadline_ms.is_some_and(|deadline_ms| deadline_ms <= stamp_ms) {
            self.core.tell(NodeEvent::Deadline);
        }
    }

    /// Notes the state hash, and tells the core. The state itself is kept only if a client has
    /// requested the mark. Returns the mark that had to make room for it.
    fn note_mark(&self, state: &Replicated<S>, is_wanted: bool) -> Option<Mark<S>> {
        let (hash, oldest) = if is_wanted {
            let mark = mark_of(state);
            (mark.hash, self.shared.note_mark(mark))
        } else {
            (state.state_hash(), None)
        };
        self.shared.note_hash(state.applied.index, hash);
        // A state that differs may be replaced by a copy of the leader's, and a copy is no second
        // opinion. So its hash is reported only when the majority's is known.
        if !self.shared.is_diverged.load(Ordering::Acquire) {
            self.core.tell(NodeEvent::Marked(state.applied.index, hash));
        }
        oldest
    }

    /// Compares this replica's state hash with the majority's. If they differ, this state is wrong,
    /// and the node must refuse all requests until the hashes are equal again. The leader sends it
    /// another state.
    fn compare(&self, agreed: Agreed) {
        let Some(own) = self.shared.hash_at(agreed.index) else { return };
        let is_diverged = own != agreed.hash;
        let was_diverged = self.shared.is_diverged.swap(is_diverged, Ordering::AcqRel);
        if !is_diverged {
            self.shared.has_agreed(agreed.index);
        }
        if !is_diverged && !was_diverged {
            return;
        }
        let is_news = self.is_replaced.take() || is_diverged != was_diverged;
        if is_news {
            self.core.tell(NodeEvent::Diverged(is_diverged));
            if let Some(observer) = self.shared.observation.observer() {
                observer.state_compared(is_diverged);
            }
        }
        // The leader may not know it yet.
        self.core.tell(NodeEvent::Marked(agreed.index, own));
        if !is_news {
            return;
        }
        if !is_diverged {
            return info!(index = %agreed.index, "this node's state matches the majority again; serving requests");
        }
        self.shared.counters.state_differences.add(1);
        let (index, own, majority) = (agreed.index, short(&own), short(&agreed.hash));
        if self.shared.counters.states_replaced.get() == 0 {
            error!(
                %index, %own, %majority,
                "this node's state has diverged from the majority: it refuses all requests and does not lead until it \
                 has received the leader's state"
            );
        } else {
            error!(
                %index, %own, %majority,
                "this node's state has diverged again after being replaced. First compare the versions of the nodes: \
                 this one may execute commands differently. If they match, this machine's memory or disk is probably \
                 faulty: test them, or move the node to another machine"
            );
        }
    }

    /// Answers the clients of this process that wait for these effects.
    fn deliver(&mut self, effects: &mut Vec<(Index, Effect<S::Outcome>)>) {
        let shared = self.shared.clone();
        // A wrong state may give a wrong outcome.
        let is_wrong = !shared.may_serve();
        shared.answer(effects.drain(..).filter_map(|(index, effect)| match effect {
            Effect::Outcome { session, sequence, outcome } if Some(session) == self.session => {
                Some((sequence, if is_wrong { Answer::Lost } else { Answer::Outcome(outcome) }))
            }
            Effect::Mark { waiting: Some((session, sequence)), .. } if Some(session) == self.session => {
                Some((sequence, Answer::Marked(index)))
            }
            Effect::Skipped { session, sequence } if Some(session) == self.session => Some((sequence, Answer::Skipped)),
            Effect::Session { session, node, nonce } if node == self.node => {
                self.see_session(session, nonce);
                None
            }
            Effect::Gap { session } if Some(session) == self.session => {
                self.core.tell(NodeEvent::Resend);
                None
            }
            _ => None,
        }));
        if self.shared.take_awaited() {
            self.core.tell(NodeEvent::Answered);
        }
    }

    /// The node's present session belongs to the process `nonce`: this one, an earlier one, or a
    /// later one. A later one means that the disk was set back to an older copy: this process then
    /// opens a new session with a still greater nonce.
    fn see_session(&mut self, session: u64, nonce: u64) {
        match nonce.cmp(&self.nonce) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => {
                self.session = Some(session);
                self.core.tell(NodeEvent::SessionOpen(session));
            }
            std::cmp::Ordering::Greater => {
                self.session = None;
                self.nonce = later_nonce(self.nonce, nonce);
                self.core.tell(NodeEvent::SessionReplaced { nonce: self.nonce });
            }
        }
    }

    /// Replaces a state that differs from the majority's. The checkpoints of that state go first: a
    /// crash then leaves a node that is still marked as differing, whatever it loads.
    ///
    /// If a comparison has shown meanwhile that the state is right, this node serves requests. So
    /// the state must not go back, and stays.
    fn replace(&mut self, Received { state: mut new, file }: Received<S>) -> Result<(), String> {
        if planted::is(Mistake::ReplacedStateMixesIndexes) {
            new.applied = new.applied.max(self.shared.look().applied);
        }
        let is_wrong = self.shared.is_diverged.load(Ordering::Acquire);
        if is_wrong || new.applied.index > self.shared.applied() {
            self.checkpointer
                .replace(new.applied, file)
                .map_err(|error| format!("checkpoints: cannot replace those of the diverged state: {error}"))?;
            self.shared.forget_marks();
            let old = self.restore(*new)?;
            // A wrong state must not be found again when a comparison has shown that this node is
            // sound.
            old.remove().map_err(|error| format!("cannot remove the previous state's data: {error}"))?;
            self.is_replaced.set(is_wrong);
            self.shared.counters.states_replaced.add(1);
        }
        self.core.tell(NodeEvent::StateReplaced);
        Ok(())
    }

    /// Replaces the state, and returns the old one. Dropping that can take a while.
    fn restore(&mut self, mut new: Replicated<S>) -> Result<Replicated<S>, String> {
        new.commit()?;
        new.keep();
        self.receipts.skip();
        let last = new.applied;
        let mine = new.session(self.node);
        self.tell_membership(&new);
        let mut state = self.shared.state.write();
        let old = std::mem::replace(&mut *state, new);
        let (deadline_ms, stamp_ms) = (state.machine.next_deadline_ms(), state.stamp_ms());
        if let Some(observer) = self.shared.observation.observer() {
            observer.state_replaced(last.index);
        }
        drop(state);
        self.see_deadline(deadline_ms, stamp_ms);
        info!(%last, "restored the state from a received checkpoint");
        if let Some((session, nonce, last_sequence)) = mine {
            if nonce == self.nonce {
                self.shared.answers_lost_up_to(last_sequence);
            }
            self.see_session(session, nonce);
        }
        self.is_overtaken = false;
        self.checkpointer.restored(last.index);
        self.shared.changes.restart(last.index.next());
        self.shared.advance_applied(last.index);
        Ok(old)
    }

    fn tell_membership(&self, state: &Replicated<S>) {
        let (desired, epochs) = (state.desired_members().clone(), state.epochs().clone());
        self.core.tell(NodeEvent::Membership { desired, configuration: state.configuration().clone(), epochs });
    }
}

/// A nonce greater than `seen`, for the process that has drawn `own`. It keeps the random part of
/// `own`: an earlier process on this disk may have seen the same nonce and opened a session, which
/// this process must not take for its own.
fn later_nonce(own: u64, seen: u64) -> u64 {
    if planted::is(Mistake::SessionOfAnotherProcess) {
        return seen + 1;
    }
    ((seen >> 32) + 1) << 32 | own & u64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use kv_wal::fs::RealFs;

    use super::*;
    use crate::driver::state::replicated::{SessionCommand, session_payload};
    use crate::driver::test_util::{Counter, Reset, entry, state_at};
    use crate::planted::assert_found;
    use crate::types::kind;

    /// An older copy of the disk is started twice. The second process finds the session of the
    /// first one in the log, and must not continue it.
    #[test]
    fn a_process_never_continues_the_session_of_an_earlier_one() {
        let (node, seen) = (NodeId::new(1), 9 << 32 | 7);
        let asked_with = |nonce: u64, entries: Vec<Entry>| {
            let dir = tempfile::tempdir().expect("temporary directory");
            let shared = Arc::new(Shared::new(state_at(3)));
            let (core, mut events) = CoreSender::channel();
            let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
            let mut applier = Applier::<Counter, _>::new(shared, Reset, checkpoints, core, (node, nonce), u64::MAX);
            assert_eq!(applier.work(ApplyTask::Entries(vec![entries.into()])), Ok(()));
            let events: Vec<NodeEvent> = std::iter::from_fn(|| events.try_recv().ok()).collect();
            assert!(
                !events.iter().any(|event| matches!(event, NodeEvent::SessionOpen(_))),
                "no session belongs to this process"
            );
            match events[..] {
                [NodeEvent::SessionReplaced { nonce }] => nonce,
                _ => panic!("it requests one new session"),
            }
        };
        let session = |at, nonce| entry(at, kind::SESSION, &session_payload(node, nonce));
        let first = asked_with(1 << 32 | 5, vec![session(4, seen)]);
        assert!(first > seen);
        let second = asked_with(2 << 32 | 6, vec![session(4, seen), session(5, first)]);
        assert!(second > seen && second != first);
    }

    /// Until the majority's hash is known, its own would count, although it may be that of a copy.
    #[test]
    fn a_replica_that_differs_reports_a_mark_only_after_the_majority() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(3)));
        let (core, mut events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
        let mut reported = |entry: Entry| {
            assert_eq!(applier.work(ApplyTask::Entries(vec![vec![entry].into()])), Ok(()));
            let marked = |event| if let NodeEvent::Marked(index, _) = event { Some(index.get()) } else { None };
            std::iter::from_fn(|| events.try_recv().ok()).filter_map(marked).collect::<Vec<_>>()
        };
        let agreed = |index: u64, hash| Agreed { index: Index::new(index), hash }.encode();
        assert_eq!(reported(entry(4, kind::MARK, b"")), [4]);
        assert_eq!(reported(entry(5, kind::AGREED, &agreed(4, [9; 32]))), [4], "the leader may not know it yet");
        assert!(reported(entry(6, kind::MARK, b"")).is_empty());
        let hash = shared.hash_at(Index::new(6)).expect("noted");
        assert_eq!(reported(entry(7, kind::AGREED, &agreed(6, hash))), [6]);
        assert_eq!(reported(entry(8, kind::MARK, b"")), [8], "its state is as good as any again");
    }

    /// The checkpoints of the wrong state must never be loaded again.
    #[test]
    fn a_wrong_state_is_replaced_together_with_its_checkpoints() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(10)));
        let (core, mut events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        // One of them ends with the same entry as the received one. Another one was received for
        // later entries, and the log may begin after it.
        for written in [7, 8, 10, 15].map(state_at) {
            checkpoints.write::<Counter>(written.machine.view(), &written.replication_state(), None).expect("written");
        }
        let wrong = std::fs::read(checkpoints.path(state_at(10).applied)).expect("readable");
        let own = checkpoints.clone();
        let mut applier = Applier::new(shared.clone(), Reset, own, core, (NodeId::new(1), 1), u64::MAX);
        shared.note_hash(Index::new(9), [1; 32]);
        shared.is_diverged.store(true, Ordering::Release);
        assert_eq!(applier.work(ApplyTask::Replace(received(&checkpoints, 7))), Ok(()));
        assert_eq!(checkpoints.list().expect("listed"), [15, 7].map(|at| state_at(at).applied));
        assert_eq!(std::fs::read(checkpoints.path(state_at(7).applied)).expect("readable"), b"received");
        let kept = checkpoints.path(state_at(10).applied).with_extension("replaced");
        assert_eq!(std::fs::read(kept).expect("the last one is kept"), wrong);
        assert_eq!((shared.applied(), shared.hash_at(Index::new(9))), (Index::new(7), None));
        let mut told = std::iter::from_fn(|| events.try_recv().ok());
        assert!(told.any(|event| matches!(event, NodeEvent::StateReplaced)));
        let later: Entries = (8..=12).map(|at| entry(at, kind::NOOP, b"")).collect();
        assert_eq!(applier.work(ApplyTask::Entries(vec![later])), Ok(()));
        assert_eq!(shared.applied(), Index::new(12));
    }

    #[test]
    fn commands_after_an_older_replacement_are_executed_again() {
        assert_found(Mistake::ReplacedStateMixesIndexes, "commands are missing", || {
            let dir = tempfile::tempdir().expect("temporary directory");
            let shared = Arc::new(Shared::new(state_at(7)));
            let (core, _events) = CoreSender::channel();
            let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
            let received = received(&checkpoints, 7);
            let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
            let command = SessionCommand::new(kind::COMMAND, 8, 1, "count".into()).payload().concat();
            let log =
                vec![entry(8, kind::SESSION, &session_payload(NodeId::new(2), 1)), entry(9, kind::COMMAND, &command)];
            assert_eq!(applier.work(ApplyTask::Entries(vec![log.clone().into()])), Ok(()));
            shared.is_diverged.store(true, Ordering::Release);
            assert_eq!(applier.work(ApplyTask::Replace(received)), Ok(()));
            assert_eq!(applier.work(ApplyTask::Entries(vec![log.into()])), Ok(()));
            assert_eq!(shared.look().machine.count(), 1, "commands are missing from the new state");
        });
    }

    fn received(checkpoints: &CheckpointDir, applied: u64) -> Received<Counter> {
        let mut file = checkpoints.create().expect("created");
        std::io::Write::write_all(&mut file, b"received").expect("written");
        Received { state: Box::new(state_at(applied)), file: Some(file) }
    }

    /// This node serves requests again, so its state must not go back.
    #[test]
    fn a_state_that_turns_out_to_be_right_is_not_replaced() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(10)));
        let (core, mut events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let received = received(&checkpoints, 7);
        let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
        assert_eq!(applier.work(ApplyTask::Replace(received)), Ok(()));
        assert_eq!(shared.applied(), Index::new(10));
        assert!(matches!(events.try_recv(), Ok(NodeEvent::StateReplaced)));
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0, "the received file is gone");
        // The core knows only that the state went back.
        let pieces = [8..=9, 10..=12, 13..=13].map(|piece| piece.map(|at| entry(at, kind::NOOP, b"")).collect());
        assert_eq!(applier.work(ApplyTask::Entries(pieces.to_vec())), Ok(()));
        assert_eq!(shared.applied(), Index::new(13));
        assert_eq!(applier.work(ApplyTask::Stored { first: Index::new(8), last: Index::new(13) }), Ok(()));
    }

    #[test]
    fn entries_before_a_received_checkpoint_are_not_applied() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(3)));
        let (core, _events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let mut applier =
            Applier::<Counter, _>::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
        let entries = |range: std::ops::RangeInclusive<u64>| {
            ApplyTask::Entries(vec![range.map(|at| entry(at, kind::NOOP, b"")).collect()])
        };
        for task in [
            ApplyTask::Stored { first: Index::new(4), last: Index::new(9) },
            entries(10..=12),
            ApplyTask::Restore(Received { state: Box::new(state_at(20)), file: None }),
            entries(21..=22),
        ] {
            assert_eq!(applier.work(task), Ok(()));
        }
        assert_eq!(shared.applied(), Index::new(22));
    }
}
