//! Applies committed entries to the state machine in order, and answers the clients that wait for
//! them. `apply_queue` decides on which thread this happens.
//!
//! The state is write-locked for one chunk of entries at a time, so that readers wait only briefly.
//! Every node applies every entry, but only the node whose process opened a command's session
//! returns the outcome to a client.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tracing::{info, warn};

use super::comparer::{Comparer, MarkUse, Reference};
use crate::driver::checkpoint::directory::CheckpointDir;
use crate::driver::checkpoint::pieces::Received;
use crate::driver::checkpoint::writer::Checkpointer;
use crate::driver::events::{CheckpointReply, CoreSender, NodeEvent};
use crate::driver::halt::Watch;
use crate::driver::receipts::{Execution, ReceiptReader};
use crate::driver::shared::{Answer, DigestCost, LARGE_OUTCOME_BYTES, Shared, Stage};
use crate::driver::state::replicated::{Effect, Replicated, command_in, ownership_in};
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
    /// Check whether the state machine saves equal states as equal bytes.
    CheckSave,
    /// Take the result of hashing in the background.
    HasherFinished,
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
    pub(super) comparer: Comparer<S>,
    receipts: ReceiptReader<S::Outcome>,
    pub(crate) checkpointer: Checkpointer<S>,
    /// Whether the present task runs on the thread, which may wait for the disk.
    pub(crate) may_block: bool,
    /// See [`ReplicaConfig::outcome_bytes_max`](crate::ReplicaConfig::outcome_bytes_max).
    pub(crate) outcome_bytes_max: u64,
    /// The greatest size that the state had at a large outcome.
    state_bytes_peak: u64,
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
        let checkpointer = Checkpointer::new(shared.clone(), checkpoints, core.clone(), node, checkpoint_log_bytes);
        Applier {
            receipts: ReceiptReader::new(shared.receipts.clone(), shared.notes.clone(), node, nonce),
            comparer: Comparer::new(shared.clone(), core.clone()),
            shared,
            reader,
            core,
            node,
            session: None,
            nonce,
            is_overtaken: false,
            checkpointer,
            may_block: false,
            outcome_bytes_max: u64::MAX,
            state_bytes_peak: 0,
        }
    }

    /// Carries out a task.
    ///
    /// # Errors
    ///
    /// Committed entries are unreadable, checkpoints with a wrong state cannot be removed, or the
    /// state machine cannot store its data. So this node has to stop.
    pub(crate) fn work(&mut self, task: ApplyTask<S>) -> Result<(), String> {
        // The failure that has poisoned the state is stopping the node already.
        if self.shared.lifecycle.is(Stage::Poisoned) {
            return Ok(());
        }

        match task {
            ApplyTask::Entries(entries) => {
                if self.applies() {
                    let entries = self.not_applied(entries);
                    self.shared.changes.push(&entries);
                    let is_slow = |entry| command_in(entry).is_some_and(S::is_slow);
                    let is_risky =
                        self.may_block && self.shared.halting.get().is_some() && entries.iter().flatten().any(is_slow);
                    self.apply(&entries, is_risky)?;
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
            ApplyTask::Compare(agreed) => self.comparer.compare(agreed, Reference::Majority),
            ApplyTask::CheckSave => self.comparer.check_save(),
            ApplyTask::Checkpoint { needed } => self.checkpointer.want(needed),
            ApplyTask::CheckpointFinished | ApplyTask::HasherFinished => {}
            ApplyTask::AskedCheckpoint(reply) => self.checkpointer.ask(reply),
        }
        // It takes and frees views, which can be slow.
        if self.may_block {
            self.comparer.advance();
        }
        self.checkpointer.write_if_due(&self.reader);
        Ok(())
    }

    /// Whether a mark and its comparison may take any time.
    pub(crate) fn has_slow_marks(&self) -> bool {
        self.shared.digest_cost != DigestCost::Low
    }

    fn applies(&self) -> bool {
        !self.is_overtaken && !self.shared.is_halted()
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
        while first <= last && self.applies() {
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
            self.apply(&[entries.into()], true)?;
            first = read.next();
        }
        Ok(())
    }

    /// If the entries are risky, the next start will know that the process has died among them.
    fn apply(&mut self, pieces: &[Entries], is_risky: bool) -> Result<(), String> {
        let count = pieces.iter().map(|piece| piece.len()).sum();
        // Reading the clock would add a hundredth to a batch of plain writes.
        let is_timed = self.session.is_some() && (is_risky || count == 1);
        let mut entries = pieces.iter().flatten().peekable();
        let mut effects = Vec::with_capacity(CHUNK_ENTRIES.min(count));
        // Freeing a state can take long, so it happens after the lock is released.
        let mut released = Vec::new();
        let shared = self.shared.clone();
        while let Some(first) = entries.peek().map(|entry| entry.index()).filter(|_| self.applies()) {
            if self.may_block {
                self.checkpointer.catch_up();
            }
            let mut log_bytes = 0;
            let mut outcome_bytes = 0;
            let mut commands = 0;
            let chunk = first..Index::new(first.get() + CHUNK_ENTRIES as u64);
            let mut watch = Watch::begin(shared.halting.get().map(|halting| &**halting), chunk, is_risky);
            let mut state = shared.state.write();
            let change = shared.lifecycle.begin_change();
            let started = Instant::now();
            let observer = shared.observation.observer();
            if let Some(observer) = observer {
                observer.begin_batch(&mut state);
            }
            while effects.len() < CHUNK_ENTRIES
                && log_bytes + outcome_bytes < CHUNK_BYTES
                && let Some(entry) = entries.next_if(|entry| watch.allows(entry))
            {
                if effects.len().is_multiple_of(PREFETCHED_ENTRIES) {
                    state.prefetch_for(iter::once(entry).chain(entries.clone()).take(PREFETCHED_ENTRIES));
                }
                let timed_from = is_timed.then(Instant::now);
                let mut effect = match observer {
                    None => state.apply(entry),
                    Some(observer) => observer.apply(&mut state, entry),
                };
                if let Some(timed_from) = timed_from {
                    shared.apply_times.note(entry.index(), timed_from.elapsed());
                }
                match &effect {
                    Effect::Mark { waiting, releases } => {
                        state.commit()?;
                        released.extend(self.comparer.note_mark(&mut state, MarkUse::of(waiting.is_some(), *releases)));
                        released.extend(releases.and_then(|index| self.shared.take_mark(index)));
                    }
                    Effect::Agreed(agreed) => self.comparer.compare(*agreed, Reference::of(&state, self.node)),
                    Effect::Membership => self.tell_membership(&state),
                    Effect::Outcome { .. } => commands += 1,
                    _ if kind::is_command(entry.kind()) => self.shared.changes.pass_over(entry.index()),
                    _ => {}
                }
                self.see_for_receipts(entry, &effect);
                outcome_bytes += self.keep_if_awaited(&mut effect, &state.machine);
                effects.push((entry.index(), effect));
                log_bytes += entry.frame().len() as u64;
            }
            state.commit()?;
            let applied = state.applied.index;
            let deadline_ms = state.machine.next_deadline_ms();
            let stamp_ms = state.stamp_ms();
            if let Some(observer) = observer
                && !observer.finish_batch(&mut state)
            {
                self.shared.observation.end();
            }
            change.finish();
            drop(state);
            watch.end(applied);
            shared.counters.commands_executed.add(commands);
            shared.counters.entries_applied.add(effects.len() as u64);
            shared.counters.entry_bytes_applied.add(log_bytes);
            self.checkpointer.applied(effects.len() as u64, log_bytes, started.elapsed());
            self.publish(applied);
            self.see_deadline(deadline_ms, stamp_ms);
            self.deliver(&mut effects);
        }
        if self.shared.is_halted() {
            // The next start may find no leader, and then needs the users of this state.
            self.checkpointer.want(self.shared.applied());
        }
        Ok(())
    }

    fn see_for_receipts(&mut self, entry: &Entry, effect: &Effect<S::Outcome>) {
        self.receipts.see(entry, execution_of::<S>(effect));
        if let Effect::Outcome { outcome, .. } = effect
            && let Some(ownership) = ownership_in(entry)
        {
            self.receipts.keep_outcome(entry.index(), ownership, S::copy_outcome(outcome));
        }
    }

    /// Tells receipts, reads and streams that the entries up to `applied` are in the state.
    fn publish(&mut self, applied: Index) {
        // A wrong state may have passed over a command that the others have executed.
        if !self.shared.may_serve() {
            self.receipts.skip();
        }
        self.receipts.deliver();
        self.shared.advance_applied(applied);
        self.shared.changes.applied(applied.next());
    }

    /// An outcome can keep a value that the state has replaced. So one for another node is dropped
    /// at once. Returns the size of what is kept, if that is large.
    fn keep_if_awaited(&mut self, effect: &mut Effect<S::Outcome>, machine: &S) -> u64 {
        let Effect::Outcome { session, outcome, .. } = effect else { return 0 };
        if Some(*session) != self.session {
            *effect = Effect::Nothing;
            return 0;
        }
        let bytes = S::outcome_bytes(outcome);
        if bytes < LARGE_OUTCOME_BYTES {
            return 0;
        }
        self.state_bytes_peak = self.state_bytes_peak.max(S::saved_bytes(&machine.view()).unwrap_or(0));
        bytes
    }

    /// Tells the event loop about a new deadline, or that expired data is left after this entry.
    fn see_deadline(&self, deadline_ms: Option<u64>, stamp_ms: u64) {
        self.shared.time.set_applied_ms(stamp_ms);
        let has_changed = self.shared.set_next_deadline_ms(deadline_ms);
        if has_changed || deadline_ms.is_some_and(|deadline_ms| deadline_ms <= stamp_ms) {
            self.core.tell(NodeEvent::Expiry);
        }
    }

    /// Answers the clients of this process that wait for these effects.
    fn deliver(&mut self, effects: &mut Vec<(Index, Effect<S::Outcome>)>) {
        let shared = self.shared.clone();
        // A wrong state may give a wrong outcome.
        let is_wrong = !shared.may_serve();
        let bytes_max = self.outcome_bytes_max.saturating_add(self.state_bytes_peak);
        let answers = effects.drain(..).filter_map(|(index, effect)| match effect {
            Effect::Outcome { session, sequence, outcome } if Some(session) == self.session => {
                Some((sequence, if is_wrong { Answer::Lost } else { Answer::Outcome(outcome, index) }))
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
        });
        shared.answer(answers, bytes_max);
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
            self.comparer.is_replaced = is_wrong;
            self.shared.counters.states_replaced.add(1);
        }
        self.core.tell(NodeEvent::StateReplaced);
        Ok(())
    }

    /// Replaces the state, and returns the old one. Dropping that can take a while.
    fn restore(&mut self, mut new: Replicated<S>) -> Result<Replicated<S>, String> {
        self.comparer.cancel();
        new.commit()?;
        new.keep();
        self.shared.counters.checkpoints_installed.add(1);
        self.receipts.skip();
        let last = new.applied;
        let mine = new.session(self.node);
        self.tell_membership(&new);
        let mut state = self.shared.state.write();
        let old = std::mem::replace(&mut *state, new);
        let deadline_ms = state.machine.next_deadline_ms();
        let stamp_ms = state.stamp_ms();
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
        let desired = state.desired_members().clone();
        let epochs = state.epochs().clone();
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

fn execution_of<S: StateMachine>(effect: &Effect<S::Outcome>) -> Execution {
    match effect {
        Effect::Outcome { outcome, .. } if S::is_failure(outcome) => Execution::Failed,
        Effect::Outcome { .. } => Execution::Succeeded,
        _ => Execution::None,
    }
}

#[cfg(test)]
mod tests;
