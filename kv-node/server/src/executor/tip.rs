//! The state after the jobs of a round so far, and the command that each job becomes.
//!
//! A command has the job's ops. If they do not fit into an entry, or into the limits of a
//! transaction, it has the final values of the keys instead. If that fails too, the one or
//! the other span several entries, as [parts](Op::Part). The next job gets the state that results
//! from the encoded command, so it sees what the replicas will have.
//!
//! Most jobs run *in place*, one after the other on one copy: a snapshot before each would make it
//! copy every node that it changes. If a job is discarded, or needs the state before it, that state
//! is made by applying the earlier commands to the last snapshot. No command is applied again
//! twice.

use std::borrow::Cow;
use std::collections::HashSet;

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{Failure, Index, Op, OpError, Outcome, ReadView, Space, Store};

use super::draft::{Draft, OPS_BYTES_MAX};
use crate::node::Node;
use crate::node::jobs::Work;
use crate::node::replication::errors::reply_to_write;
use crate::node::replication::levels::Feature;

/// What [`Op::encode_under`] adds to a command at most.
const RULES_BYTES_MAX: usize = 11;

/// The size of a part. Followers get heartbeats between two of them.
const PART_BYTES: usize = 512 << 10;

/// A tip that goes on after its round takes a snapshot when it has so many commands to apply again.
const UNAPPLIED_COUNT_MAX: usize = 256;
const UNAPPLIED_BYTES_MAX: usize = 1 << 20;

/// How much later than this state the time of an entry is taken to be at most, with and without a
/// lock on the end of the log.
const LOCKED_DELAY_MAX_MS: u64 = 1_000;
const UNLOCKED_DELAY_MAX_MS: u64 = 60_000;

const NO_CONDITION: &str = "ERR only the leader can write after reading all keys of a database other than 0, and this \
     request cannot be sent to it; nothing was written";

pub(super) struct Tip {
    /// The last snapshot.
    state: Store,
    /// The commands that it lacks, each with its index and time.
    unapplied: Vec<(Index, u64, Bytes)>,
    /// The time of the round.
    now_ms: u64,
    /// The state with them, unless a job has taken it.
    ahead: Option<Store>,
    /// From this time on it may differ from the replicas, where TTLs and idle times can end later.
    exact_until_ms: Option<u64>,
    /// The state before its clock was advanced, if keys have expired by that.
    before_expiry: Option<ReadView>,
    /// The keys that its jobs have written; `None` if not all of them are known.
    written: Option<Vec<(Space, Bytes)>>,
    /// The last entry of the log.
    applied: Index,
    /// The index of the last op. It means nothing outside of this copy.
    index: Index,
    /// Whether replicas may have another state after the last command.
    pub(super) is_spoiled: bool,
    /// Whether its jobs hash nothing. Then none of them can have [`Guard::Conditions`].
    pub(super) skips_sums: bool,
}

/// The commands of a job.
#[derive(Debug, PartialEq)]
pub(super) struct Commands {
    /// The parts before the last one, if it spans entries.
    pub(super) earlier: Vec<Bytes>,
    /// The one that executes it.
    pub(super) last: Bytes,
}

/// What makes sure that a command meets the state that its job has read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    /// The job ran on the tip, and the command is the next entry.
    Lock,
    /// The job ran earlier, but is valid on the tip. The command is the next entry, and no other
    /// job follows it on this tip.
    LaterLock,
    /// The job ran on the tip, and the command has conditions. No other job follows it.
    Conditions,
}

impl Tip {
    /// Begins with this copy of the state, at this time.
    pub(super) fn new(mut state: Store, applied: Index, now_ms: u64) -> Tip {
        // Permissions are checked for each request, against the users of this state.
        state.ignore_rules();
        let mut tip = Tip {
            state,
            unapplied: Vec::new(),
            now_ms,
            ahead: None,
            exact_until_ms: None,
            before_expiry: None,
            written: Some(Vec::new()),
            applied,
            index: applied,
            is_spoiled: false,
            skips_sums: false,
        };
        tip.advance_clock(now_ms);
        tip
    }

    fn advance_clock(&mut self, now_ms: u64) {
        let state = self.ahead.as_mut().unwrap_or(&mut self.state);
        let has_expired = state.next_expiry_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms);
        self.before_expiry = has_expired.then(|| state.view());
        state.advance_clock(now_ms);
        self.now_ms = now_ms;
    }

    /// Its round has ended. A new snapshot would make the next one copy each node again, so it is
    /// rare.
    pub(super) fn end_round(&mut self) {
        let bytes: usize = self.unapplied.iter().map(|(.., command)| command.len()).sum();
        if self.ahead.is_none() || self.unapplied.len() >= UNAPPLIED_COUNT_MAX || bytes >= UNAPPLIED_BYTES_MAX {
            self.catch_up();
        }
        (self.before_expiry, self.written) = (None, None);
    }

    /// The same state for a later round, unless that of the replicas may differ by then.
    pub(super) fn at(mut self, now_ms: u64) -> Option<Tip> {
        self.exact_until_ms.is_none_or(|first_ms| first_ms > now_ms).then(|| {
            self.advance_clock(now_ms);
            self
        })
    }

    /// The state after all jobs that were added.
    pub(super) fn state(&mut self) -> &Store {
        if self.ahead.is_none() {
            self.catch_up();
        }
        self.ahead.as_ref().unwrap_or(&self.state)
    }

    /// Makes that state the snapshot.
    fn catch_up(&mut self) {
        if let Some(ahead) = self.ahead.take() {
            self.state = ahead;
            return self.unapplied.clear();
        }
        for (index, stamp_ms, command) in self.unapplied.drain(..) {
            self.state.apply(index, stamp_ms, &command);
        }
        if self.state.clock_ms() < self.now_ms {
            self.state.advance_clock(self.now_ms);
        }
    }

    fn has(&self, feature: Feature) -> bool {
        feature.exists_at(self.state.level())
    }

    /// A draft on a copy, for [`Tip::add`].
    pub(super) fn draft(&mut self, bytes_max: usize) -> Draft {
        self.catch_up();
        let mut draft = self.draft_in_place(bytes_max);
        self.complete(&mut draft);
        draft
    }

    /// A draft for [`Tip::add_in_place`].
    pub(super) fn draft_in_place(&mut self, bytes_max: usize) -> Draft {
        let state = self.ahead.take().unwrap_or_else(|| self.state().fork());
        let mut draft = Draft::new(state, self.applied, self.index, bytes_max);
        draft.skips_sums = self.skips_sums;
        draft
    }

    /// Makes the last draft fit for [`Tip::add`].
    pub(super) fn complete(&mut self, draft: &mut Draft) {
        draft.before.get_or_insert_with(|| self.state().view());
    }

    /// Goes on with the state of the last draft, and returns its command if it has written. Returns
    /// the draft if no command is certain to have that result.
    pub(super) fn add_in_place(&mut self, draft: Draft) -> Result<Option<Commands>, Box<Draft>> {
        let command = match draft.has_written() {
            false => None,
            true => match self.same_as(&draft) {
                Some(command) => Some(command),
                None => return Err(Box::new(draft)),
            },
        };
        self.note_writes(&draft);
        self.index = draft.index();
        self.unapplied.extend(command.clone().map(|command| (self.index, self.now_ms, command)));
        self.ahead = Some(draft.into_state());
        Ok(command.map(|last| Commands { earlier: Vec::new(), last }))
    }

    fn note_writes(&mut self, draft: &Draft) {
        match (&mut self.written, draft.writes().keys()) {
            (Some(written), Some(keys)) => written.extend(keys.cloned()),
            _ => self.written = None,
        }
        let first_ms = if draft.has_delivered { Some(0) } else { draft.writes().first_expiry_ms };
        self.exact_until_ms = self.exact_until_ms.into_iter().chain(first_ms).min();
    }

    /// Whether a job depends on time that no entry has confirmed. Then it counts only after one.
    pub(super) fn needs_time(&self, draft: &Draft) -> bool {
        self.before_expiry.as_ref().is_some_and(|stored| draft.has_seen_expiry(stored))
    }

    /// Whether a watched key that was absent may have come and gone since the client's node has
    /// looked: in the log, or in a job of this tip.
    pub(super) fn breaks_watch(&self, node: &Node, work: &Work) -> bool {
        let Some(until) = work.absent_until else { return false };
        let absent = work.watched.iter().filter(|one| one.was_absent());
        let keys: HashSet<(Space, &[u8])> = absent.map(|one| (one.space, &one.key[..])).collect();
        self.written
            .as_ref()
            .is_none_or(|written| written.iter().any(|(space, key)| keys.contains(&(*space, &key[..]))))
            || node.replication.store().is_some_and(|store| store.may_have_written(&keys, until))
    }

    /// Whether replicas will have this state, so that another job may build on it. Below level 4
    /// the memory limit could still refuse a command.
    pub(super) fn is_exact(&self) -> bool {
        let state = self.ahead.as_ref().unwrap_or(&self.state);
        !self.is_spoiled && (state.memory_limit_bytes().is_none() || self.has(Feature::WholeTransactions))
    }

    /// Adds the writes of a job. Returns its commands, or the reply if the log cannot take them.
    pub(super) fn add(&mut self, draft: &Draft, guard: Guard) -> Result<Commands, Frame> {
        self.catch_up();
        self.note_writes(draft);
        let margin_ms = if guard == Guard::Conditions { UNLOCKED_DELAY_MAX_MS } else { LOCKED_DELAY_MAX_MS };
        let latest_ms = (guard != Guard::Lock).then(|| self.state.clock_ms().saturating_add(margin_ms));
        let before_bytes = self.state.memory_bytes();
        let ceiling_bytes = self.state.memory_ceiling_bytes();
        let evicts = self.state.writes_evict();
        let evicted_count = self.state.evicted_count();
        let data_bytes = self.state.data_bytes();
        let (commands, after_bytes, has_grown) = match self.add_as_one_entry(draft, guard, latest_ms) {
            Ok(last) => (
                Commands { earlier: Vec::new(), last },
                self.state.memory_bytes(),
                self.state.data_bytes() > data_bytes,
            ),
            Err(refusal) if guard == Guard::Conditions || !self.has(Feature::Parts) => return Err(refusal),
            // Parts are not applied here, which would take as long as the job.
            Err(_) => {
                let parts = parts(draft, latest_ms)?;
                self.is_spoiled = true;
                let makes_room = evicts && !self.state.eviction_policy().is_volatile();
                let growth_bytes = if makes_room { 0 } else { draft.growth_bytes() };
                (parts, before_bytes + growth_bytes, growth_bytes > 0)
            }
        };
        // The job was checked when it ran. But other writes may have taken the room since, and a
        // cache may have had too little to evict.
        let is_checked = if evicts { ceiling_bytes < Some(before_bytes) } else { guard == Guard::LaterLock };
        let is_full = is_checked
            && !draft.is_exempt()
            && has_grown
            && ceiling_bytes.is_some_and(|ceiling| after_bytes > ceiling.max(before_bytes));
        // The keys that an entry evicts depend on its index.
        self.is_spoiled |= is_full || evicts && self.state.evicted_count() > evicted_count;
        if is_full { Err(reply_to_write(Outcome::OutOfMemory)) } else { Ok(commands) }
    }

    /// After an error the state is as before.
    fn add_as_one_entry(&mut self, draft: &Draft, guard: Guard, latest_ms: Option<u64>) -> Result<Bytes, Frame> {
        let ops = draft.ops_of_one_entry(latest_ms);
        if let Some(command) = (guard == Guard::Lock).then(|| self.same_as(draft)).flatten() {
            (self.state, self.index) = (draft.state().fork(), draft.index());
            self.state.clear_trial_limit();
            return Ok(command);
        }
        // Final values are exact at any time.
        let prefers_ops = latest_ms.is_none() || !draft.depends_on_time();
        if let Some(Ok(command)) = ops.filter(|_| prefers_ops).map(|ops| self.apply(draft, ops, guard)) {
            return Ok(command);
        }
        let applied =
            draft.final_values(false).map_err(refusal_of).and_then(|values| self.apply(draft, &values, guard));
        applied
            .or_else(|refusal| ops.filter(|_| !prefers_ops).map_or(Err(refusal), |ops| self.apply(draft, ops, guard)))
    }

    /// A command that is certain to have the draft's result, so that it need not be applied.
    fn same_as(&self, draft: &Draft) -> Option<Bytes> {
        let ops = draft.ops_of_one_entry(None).filter(|_| !draft.will_evict())?;
        if let ([op], false) = (ops, draft.is_limited()) {
            return fits(op.len()).then(|| op.clone());
        }
        if !draft.is_light() || !self.has(Feature::WholeTransactions) {
            return None;
        }
        // A sole part needs no undo log, for which apply would copy a path of each large
        // collection.
        if self.has(Feature::Parts)
            && let Ok([part]) = <[_; 1]>::try_from(Op::encode_parts(ops, PART_BYTES))
        {
            return fits(part.len()).then(|| part.into());
        }
        let command = self.encode(draft, ops, Guard::Lock).ok()?;
        debug_assert!(
            !self.unapplied.is_empty() || refusal(self.state.fork().apply(self.index.next(), 0, &command)).is_none()
        );
        Some(command)
    }

    /// Encodes a transaction with these ops, and applies it. After an error the state is as before.
    fn apply(&mut self, draft: &Draft, ops: &[Bytes], guard: Guard) -> Result<Bytes, Frame> {
        let command = self.encode(draft, ops, guard)?;
        // Its conditions need a higher level. It waits for that when it is submitted.
        if guard == Guard::Conditions && Op::level_of(&command) > self.state.level() {
            return Ok(command);
        }
        self.index = self.index.next();
        refusal(self.state.apply(self.index, 0, &command)).map_or(Ok(command), Err)
    }

    fn encode(&self, draft: &Draft, ops: &[Bytes], guard: Guard) -> Result<Bytes, Frame> {
        let conditions = if guard == Guard::Conditions { draft.conditions() } else { Some(Default::default()) };
        let (conditions, witness) = conditions.ok_or(Frame::error(NO_CONDITION))?;
        let otherwise = witness.iter().map(|key| Op::Get { key }).collect();
        let failure = match (self.state.memory_limit_bytes(), guard) {
            _ if !self.has(Feature::WholeTransactions) => Failure::Undo,
            (Some(_), Guard::Conditions) if !draft.is_exempt() => Failure::GoOnWithinLimits,
            // The job was checked against the limit when it ran.
            _ => Failure::UndoWithoutMemoryLimit,
        };
        match ops
            .iter()
            .map(|op| Op::decode(op))
            .collect::<Result<_, _>>()
            .and_then(|then| Op::Transaction { conditions, then, otherwise, failure }.encode())
        {
            Ok(command) if fits(command.len()) => Ok(command.into()),
            Ok(command) => Err(too_long(command.len())),
            Err(error) => Err(refusal_of(error)),
        }
    }
}

fn parts(draft: &Draft, latest_ms: Option<u64>) -> Result<Commands, Frame> {
    let too_large = |_| {
        Frame::error(format!(
            "ERR its writes exceed the size limit: {} MiB, and half of --max-request-memory; nothing was written",
            OPS_BYTES_MAX >> 20
        ))
    };
    let ops = match draft.ops(latest_ms) {
        Some(ops) => Cow::Borrowed(ops),
        None => Cow::Owned(draft.final_values(true).map_err(too_large)?),
    };
    let mut earlier: Vec<Bytes> = Op::encode_parts(&ops, PART_BYTES).into_iter().map(Bytes::from).collect();
    if let Some(long) = earlier.iter().find(|part| !fits(part.len())) {
        return Err(too_long(long.len()));
    }
    let last = earlier.pop().expect("the job has written");
    Ok(Commands { earlier, last })
}

fn refusal_of(error: OpError) -> Frame {
    if let OpError::TooLong { bytes } = error { too_long(bytes) } else { Frame::error(format!("ERR {error}")) }
}

fn fits(command_bytes: usize) -> bool {
    command_bytes + RULES_BYTES_MAX <= COMMAND_BYTES_MAX
}

fn too_long(bytes: usize) -> Frame {
    Frame::error(format!(
        "ERR the changes have {bytes} bytes or more, and at most {COMMAND_BYTES_MAX} can be replicated at once"
    ))
}

/// The reply to a job whose command had this outcome, if it was refused.
pub(super) fn refusal(outcome: Outcome) -> Option<Frame> {
    match outcome {
        Outcome::Failed { outcome, .. } => Some(reply_to_write(*outcome)),
        outcome => outcome.is_failure().then(|| reply_to_write(outcome)),
    }
}
