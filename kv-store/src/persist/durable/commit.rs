//! Group commit: one of the waiting callers writes for all of them.
//!
//! A caller that finds no leader becomes the leader for one round. It takes all waiting requests,
//! stages their entries, syncs once, applies the entries and answers the callers. Then it makes the
//! first request that arrived meanwhile the next leader. There is no timer: a round takes what is
//! waiting and never waits for more.
//!
//! The callers write themselves, without a dedicated thread: this is faster for a single caller,
//! and a test can drive the store step by step from one thread. The leader hands over last: callers
//! that are answered before the next round starts can join its sync. So this does not use
//! [`kv_wal::Wal`], which has a thread.
//!
//! Why this is correct:
//!
//! - Only the leader touches the log, and it hands over after it has applied its entries. So
//!   entries are applied in log order.
//! - An entry is applied after its sync has returned. So readers see nothing that a crash can undo.
//! - A trial sees the entries that are staged before it, and the timestamp of its own. So an op
//!   that has passed is applied to the very state that it was tried on. One that has not is
//!   answered after the sync of those entries.
//! - The leader's own request is the first in the queue when its round begins. So no caller leads a
//!   round without being served by it.
//! - Dropping a request answers it. If a leader fails or panics before it has answered, the store
//!   is poisoned and all requests are answered. So no caller waits for ever.
//!
//! The queue needs no limit: each caller waits with one request, whose bytes it holds in memory
//! anyway.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, Thread};

use kv_wal::Entry;
use kv_wal::unstable::take_within;

use super::DurableError;
use super::journal::{AppliedState, Journal, WriteRequest};
use super::shared::{Shared, lock, read, write};
use super::waiters::Waiters;
use crate::outcome::Outcome;

/// Most bytes of entries in one sync. A single larger request gets a sync of its own.
const ROUND_BYTES_MAX: usize = 16 << 20;

pub(super) type Answer = Result<Committed, DurableError>;

#[derive(Debug)]
pub(super) enum Committed {
    Applied(Vec<Outcome>),
    /// The outcome of a trial that was not done. The change is not in the log.
    Declined(Outcome),
}

/// The requests that wait for the next round.
#[derive(Debug, Default)]
pub(super) struct Queue {
    requests: VecDeque<Request>,
    /// A caller is the leader, or has been told to become it.
    has_leader: bool,
    state: CommitState,
}

/// Whether writes are accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CommitState {
    #[default]
    Open,
    /// A write failed, or a leader panicked.
    Poisoned,
    Closed,
}

impl CommitState {
    pub(super) fn check(self) -> Result<(), DurableError> {
        match self {
            CommitState::Open => Ok(()),
            CommitState::Poisoned => Err(DurableError::Poisoned),
            CommitState::Closed => Err(DurableError::Closed),
        }
    }
}

/// The queue of requests, and the election of its leader.
#[derive(Debug, Default)]
pub(super) struct Commit {
    queue: Mutex<Queue>,
    /// Notified when `has_leader` becomes `false`.
    leader_left: Condvar,
    /// The calls that wait for a write, or for the end of all writes.
    pub(super) waiters: Waiters,
}

/// A change and the caller that waits for it.
#[derive(Debug)]
struct Request {
    change: WriteRequest,
    /// An encoded transaction. The change is made only if that would be done in its place.
    trial: Option<Vec<u8>>,
    /// `None` once the request has been answered.
    slot: Option<Arc<Slot>>,
    /// A leader has taken it, so it may be in the log.
    is_taken: bool,
}

impl Request {
    fn answer(mut self, answer: Answer) {
        self.give(answer);
    }

    fn give(&mut self, answer: Answer) {
        if let Some(slot) = self.slot.take() {
            slot.notify(|message| message.answer = Some(answer));
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let dropped = match self.is_taken {
            true => DurableError::Failed(kv_wal::Error::Poisoned),
            false => DurableError::Poisoned,
        };
        self.give(Err(dropped));
    }
}

/// Where a caller waits for messages from the leader.
#[derive(Debug)]
struct Slot {
    message: Mutex<Message>,
    caller: Thread,
}

#[derive(Debug, Default)]
struct Message {
    lead: bool,
    answer: Option<Answer>,
}

/// Why a waiting caller wakes up.
enum Wakeup {
    Lead,
    Answer(Answer),
}

impl Slot {
    fn notify(&self, change: impl FnOnce(&mut Message)) {
        change(&mut lock(&self.message));
        self.caller.unpark();
    }

    /// Waits for an answer or for the order to lead. If there are both, the caller leads first,
    /// because other callers wait for the new leader.
    fn wait(&self) -> Wakeup {
        loop {
            let mut message = lock(&self.message);
            if std::mem::take(&mut message.lead) {
                return Wakeup::Lead;
            }
            if let Some(answer) = message.answer.take() {
                return Wakeup::Answer(answer);
            }
            drop(message);
            thread::park();
        }
    }
}

impl Queue {
    /// Takes the requests of the next round.
    fn take(&mut self) -> Vec<Request> {
        let count = take_within(&self.requests, ROUND_BYTES_MAX, |request| request.change.bytes()).count();
        self.requests
            .drain(..count)
            .map(|mut request| {
                request.is_taken = true;
                request
            })
            .collect()
    }
}

impl Commit {
    #[cfg(test)]
    pub(super) fn waiting_count(&self) -> usize {
        lock(&self.queue).requests.len()
    }

    pub(super) fn state(&self) -> CommitState {
        lock(&self.queue).state
    }

    /// Refuses all further requests. Dropping the waiting ones answers them.
    pub(super) fn poison(&self) {
        let mut queue = lock(&self.queue);
        if queue.state == CommitState::Open {
            tracing::error!("a write failed: the store refuses writes until it is reopened");
        }
        queue.state = CommitState::Poisoned;
        let requests = std::mem::take(&mut queue.requests);
        drop(queue);
        drop(requests);
        self.waiters.wake_all();
    }

    /// Makes the caller of the first waiting request the next leader.
    fn hand_over(&self) {
        let mut queue = lock(&self.queue);
        match queue.requests.front().and_then(|next| next.slot.as_ref()) {
            Some(slot) => slot.notify(|message| message.lead = true),
            None => {
                queue.has_leader = false;
                self.leader_left.notify_all();
            }
        }
    }

    /// Refuses further requests, and returns when all earlier ones are answered.
    pub(super) fn close(&self) -> CommitState {
        let mut queue = lock(&self.queue);
        if queue.state == CommitState::Open {
            queue.state = CommitState::Closed;
        }
        while queue.has_leader {
            queue = self.leader_left.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        let state = queue.state;
        drop(queue);
        self.waiters.wake_all();
        state
    }
}

impl Shared {
    /// Commits a change, and returns when it is durable and applied.
    pub(super) fn submit(&self, change: WriteRequest, trial: Option<Vec<u8>>) -> Answer {
        let slot = Arc::new(Slot { message: Mutex::default(), caller: thread::current() });
        let mut queue = lock(&self.commit.queue);
        queue.state.check()?;
        queue.requests.push_back(Request { change, trial, slot: Some(slot.clone()), is_taken: false });
        let leads = !std::mem::replace(&mut queue.has_leader, true);
        drop(queue);
        if leads {
            self.lead();
        }
        loop {
            match slot.wait() {
                Wakeup::Lead => self.lead(),
                Wakeup::Answer(answer) => return answer,
            }
        }
    }

    fn lead(&self) {
        let mut leader = Leader { commit: &self.commit, is_done: false };
        let is_due = self.round();
        leader.is_done = true;
        drop(leader);
        if is_due {
            self.start_checkpoint();
        }
    }

    /// Runs one round. Returns whether the log has grown enough for a checkpoint.
    fn round(&self) -> bool {
        let Ok(mut journal) = self.journal() else { return false };
        let Some(open) = journal.as_mut() else { unreachable!("the log is closed only when there is no leader") };
        // Take the requests only now that the log is locked. A checkpoint may have held the lock,
        // and the requests that arrived meanwhile join this round.
        let requests = lock(&self.commit.queue).take();
        let staged = self.stage_all(open, requests);
        if let Err(error) = open.sync() {
            self.commit.poison();
            staged.into_iter().for_each(|one| one.request.answer(Err(error.clone())));
            return false;
        }
        let is_due = self.is_checkpoint_due(open);
        drop(journal);
        let answers: Vec<_> = staged.into_iter().map(|one| (self.apply_durable(&one.entries), one)).collect();
        self.update_expiry();
        for (outcomes, Staged { request, objection, .. }) in answers {
            if objection.is_none() {
                self.commit.waiters.wake_for(&request.change);
            }
            request.answer(Ok(objection.map_or(Committed::Applied(outcomes), Committed::Declined)));
        }
        is_due
    }

    /// Applies the durable entries of one request. Readers see all of them or none.
    fn apply_durable(&self, entries: &[Entry]) -> Vec<Outcome> {
        let mut applied = write(&self.applied);
        entries.iter().filter_map(|entry| applied.apply(entry)).collect()
    }

    /// Stages the requests in order. A request that cannot be staged is answered with the error.
    fn stage_all(&self, journal: &mut Journal, requests: Vec<Request>) -> Vec<Staged> {
        let now_ms = (self.clock)();
        let last_trial = requests.iter().rposition(|request| request.trial.is_some());
        let mut ahead = last_trial.map(|_| read(&self.applied).fork());
        let mut staged = Vec::with_capacity(requests.len());
        let mut full = None;
        for (position, request) in requests.into_iter().enumerate() {
            let stamp_ms = journal.stamp_at(now_ms);
            let tried = request.trial.as_ref().zip(ahead.as_ref());
            let objection = tried.and_then(|(trial, ahead)| ahead.objection_to(trial, stamp_ms));
            let clock = WriteRequest::Clock { until_ms: stamp_ms };
            let has_expired = |ahead: &AppliedState| ahead.store.next_expiry_ms().is_some_and(|at| at <= stamp_ms);
            let change = match objection {
                None => Some(&request.change),
                // Otherwise a later read could find a key that the trial has missed.
                Some(_) => ahead.as_ref().is_some_and(has_expired).then_some(&clock),
            };

            // After one request has found the disk full, the others fail without trying.
            let stage = |change| full.clone().map_or_else(|| journal.stage(change, now_ms), Err);
            match change.map_or(Ok(Vec::new()), stage) {
                Ok(entries) => {
                    if let Some(ahead) = ahead.as_mut().filter(|_| Some(position) < last_trial) {
                        entries.iter().for_each(|entry| drop(ahead.apply(entry)));
                    }
                    staged.push(Staged { request, entries, objection });
                }
                Err(error) => {
                    full = Some(error.clone()).filter(|error| matches!(error, DurableError::DiskFull { .. }));
                    request.answer(Err(error));
                }
            }
        }
        staged
    }
}

/// A request that waits for the sync of its round.
struct Staged {
    request: Request,
    entries: Vec<Entry>,
    /// The outcome of its trial, if that was not done.
    objection: Option<Outcome>,
}

/// The leader of a round. If it is dropped before the round is done, it poisons the store, which
/// answers all callers.
struct Leader<'a> {
    commit: &'a Commit,
    is_done: bool,
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            self.commit.poison();
        }
        self.commit.hand_over();
    }
}
