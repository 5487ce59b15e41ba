//! The state after the jobs of a round so far, and the command that each job becomes.
//!
//! The job's [plan](super::plan) says which form its command has. The next job gets the state that
//! results from the encoded command, so it sees what the replicas will have.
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
use kv_store::memory::EvictionPolicy;
use kv_store::transactions::{Compare, Failure};
use kv_store::unstable::memory::{Allowance, Margin, SpaceLimits};
use kv_store::unstable::{ReadViewExt, StoreExt};
use kv_store::{Index, Op, OpError, Outcome, ReadView, Space, Store};

use super::draft::{Draft, OPS_BYTES_MAX};
use super::plan::{Case, Form, Guard, Memory};
use crate::jobs::Work;
use crate::node::Node;
use crate::replication::errors::reply_to_write;

/// What [`Op::encode_under`] adds to a command at most.
const RULES_BYTES_MAX: usize = 11;

/// The size of a part. Followers get heartbeats between two of them.
const PART_BYTES: usize = 512 << 10;

/// A tip that goes on after its round takes a snapshot when it has so many commands to apply again.
const UNAPPLIED_COUNT_MAX: usize = 256;
const UNAPPLIED_BYTES_MAX: usize = 1 << 20;
/// It also takes one after a round with this many commands.
const LARGE_ROUND_COUNT_MIN: usize = 8;

const NO_CONDITION: &str = "ERR only the leader can write after reading all keys of a database other than 0, and this \
     request cannot be sent to it; nothing was written";

pub(super) struct Tip {
    /// The last snapshot.
    state: Store,
    /// The commands that the snapshot lacks, each with its index and time.
    unapplied: Vec<(Index, u64, Bytes)>,
    /// The time of the round.
    now_ms: u64,
    /// The state after those commands, unless a job has taken it.
    ahead: Option<Store>,
    /// From this time on the tip may differ from the replicas, where TTLs and idle times can end
    /// later.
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
    /// The parts before the last one, if the job spans entries.
    pub(super) earlier: Vec<Bytes>,
    /// The command that executes the job.
    pub(super) last: Bytes,
}

impl Commands {
    fn one(command: Bytes) -> Commands {
        Commands { earlier: Vec::new(), last: command }
    }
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

    /// Ends a round that has so many commands.
    ///
    /// A new snapshot makes the next round copy the nodes again that all jobs change. But the old
    /// one shares with the applied state every node that this round has changed, so apply would
    /// have to copy these too. In a large round, they are more.
    pub(super) fn end_round(&mut self, commands_count: usize) {
        let bytes: usize = self.unapplied.iter().map(|(.., command)| command.len()).sum();
        let is_far_behind = self.unapplied.len() >= UNAPPLIED_COUNT_MAX || bytes >= UNAPPLIED_BYTES_MAX;
        if self.ahead.is_none() || is_far_behind || commands_count >= LARGE_ROUND_COUNT_MIN {
            self.catch_up();
        }
        self.before_expiry = None;
        self.written = None;
    }

    /// Returns this tip for a later round, unless the state of the replicas may differ by then.
    pub(super) fn at(mut self, now_ms: u64) -> Option<Tip> {
        if self.exact_until_ms.is_some_and(|first_ms| first_ms <= now_ms) {
            return None;
        }
        self.advance_clock(now_ms);
        Some(self)
    }

    /// The state after all jobs that were added.
    pub(super) fn state(&mut self) -> &Store {
        if self.ahead.is_none() {
            self.catch_up();
        }
        self.ahead.as_ref().unwrap_or(&self.state)
    }

    /// Makes the state after all jobs the snapshot.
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
        let mut commands = None;
        if draft.has_written() {
            let Some(command) = self.command_as_run(&draft) else { return Err(Box::new(draft)) };
            self.unapplied.push((draft.index(), self.now_ms, command.clone()));
            commands = Some(Commands::one(command));
        }
        self.note_writes(&draft);
        self.index = draft.index();
        self.ahead = Some(draft.into_state());
        Ok(commands)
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

    /// Adds the writes of a job. Returns its commands, or the reply if the log cannot take them.
    pub(super) fn add(&mut self, draft: &Draft, guard: Guard) -> Result<Commands, Frame> {
        self.catch_up();
        self.note_writes(draft);
        let memory = Memory::of(&self.state, draft.is_exempt());
        let case = Case { guard, depends_on_time: draft.depends_on_time(), memory };
        // As in apply, an entry that begins below the ceiling of a cache is not refused.
        let used_bytes = self.state.memory_bytes();
        let ceiling_bytes =
            self.state.memory_ceiling_bytes().filter(|bytes| used_bytes > *bytes || !self.state.writes_evict());
        let allowance = Allowance::new(&self.state, ceiling_bytes.map(|bytes| bytes.max(used_bytes)));
        let margin = Margin::of(&self.state);
        let evicted_count = self.state.evicted_count();

        let (form, commands) = self.add_in_first_form(draft, case)?;
        let growth_bytes = |space| if form == Form::Parts { self.growth_by_parts(draft, space) } else { 0 };
        let full_cache = || self.full_cache(margin?, draft, form).map(Outcome::SpaceFull);
        let check = || allowance.refusal_after(&self.state, growth_bytes).or_else(full_cache);
        let refusal = case.checks_memory().then(check).flatten();
        // The keys that an entry evicts depend on its index.
        let has_evicted = self.state.evicted_count() > evicted_count;
        self.is_spoiled |= form == Form::Parts || refusal.is_some() || has_evicted;
        refusal.map_or(Ok(commands), |refusal| Err(reply_to_write(refusal)))
    }

    /// Tries the forms of the plan. After an error the state is as before.
    fn add_in_first_form(&mut self, draft: &Draft, case: Case) -> Result<(Form, Commands), Frame> {
        let latest_ms = case.latest_ms(self.state.clock_ms());
        let mut last_refusal = None;
        for &form in case.forms() {
            let added = match form {
                Form::AsRun => {
                    let Some(command) = self.command_as_run(draft) else { continue };
                    self.state = draft.state().fork();
                    self.state.clear_trial_limit();
                    self.index = draft.index();
                    Ok(Commands::one(command))
                }
                Form::Ops => {
                    let Some(ops) = draft.ops_of_one_entry(latest_ms) else { continue };
                    self.apply(draft, ops, case)
                }
                Form::FinalValues => match draft.final_values(false) {
                    Ok(values) => self.apply(draft, &values, case),
                    Err(error) => Err(refusal_of(error)),
                },
                Form::Parts => parts(draft, latest_ms),
            };
            match added {
                Ok(commands) => return Ok((form, commands)),
                Err(refusal) => last_refusal = Some(refusal),
            }
        }
        Err(last_refusal.expect("every plan tries the final values"))
    }

    /// A database that has overdrawn the margin with a job's writes, and cannot evict enough.
    fn full_cache(&self, margin: Margin, draft: &Draft, form: Form) -> Option<Space> {
        if form != Form::Parts {
            return margin.debtors(&self.state).first().copied();
        }
        // Parts are not tried, and their keys may have no TTLs.
        let may_lack_victims = |space: &Space| {
            self.state.eviction_policy_of(*space).is_volatile()
                && self.state.excess_bytes_in(*space) > 0
                && draft.growth_bytes_in(*space) > 0
        };
        let mut spaces = SpaceLimits::of(&self.state).all().iter().map(|limit| limit.space);
        spaces.find(may_lack_victims).filter(|_| margin.was_exceeded())
    }

    /// An estimate of what the parts of a job add to a database of the replicas, or to their state.
    fn growth_by_parts(&self, draft: &Draft, space: Option<Space>) -> u64 {
        if let Some(space) = space {
            return draft.growth_bytes_in(space);
        }
        let after = draft.state();
        let growth_bytes = draft.growth_bytes() + after.reserved_bytes().saturating_sub(self.state.reserved_bytes());

        let evicts_all = |space: &Space| {
            let policy = after.eviction_policy_of(*space);
            *space != Space::SYSTEM && policy != EvictionPolicy::NoEviction && !policy.is_volatile()
        };
        let caches = after.spaces().map(|(space, _)| space).filter(evicts_all);
        let evictable_bytes = caches.map(|space| after.memory_bytes_in(space)).sum();
        growth_bytes.saturating_sub(evictable_bytes)
    }

    /// The command of [`Form::AsRun`], if there is one that is certain to have the draft's result.
    fn command_as_run(&self, draft: &Draft) -> Option<Bytes> {
        let ops = draft.ops_of_one_entry(None)?;
        if draft.will_evict() {
            return None;
        }
        if let [op] = ops
            && !draft.is_limited()
        {
            return fits(op.len()).then(|| op.clone());
        }
        if !draft.is_light() {
            return None;
        }
        // A sole part needs no undo log, for which apply would copy a path of each large
        // collection.
        if let Ok([part]) = <[_; 1]>::try_from(Op::encode_parts(ops, PART_BYTES)) {
            return fits(part.len()).then(|| part.into());
        }
        let command = transaction(ops, Vec::new(), None, Failure::UndoWithoutMemoryLimit).ok()?;
        debug_assert!(
            !self.unapplied.is_empty() || refusal(self.state.fork().apply(self.index.next(), 0, &command)).is_none()
        );
        Some(command)
    }

    /// Encodes a transaction with these ops, and applies it. After an error the state is as before.
    fn apply(&mut self, draft: &Draft, ops: &[Bytes], case: Case) -> Result<Commands, Frame> {
        let (conditions, witness) = match case.guard {
            Guard::Lock | Guard::LaterLock => (Vec::new(), None),
            Guard::Conditions => draft.conditions().ok_or(Frame::error(NO_CONDITION))?,
        };
        let command = transaction(ops, conditions, witness.as_deref(), case.failure())?;
        self.index = self.index.next();
        match refusal(self.state.apply(self.index, 0, &command)) {
            None => Ok(Commands::one(command)),
            Some(refusal) => Err(refusal),
        }
    }
}

/// Encodes a transaction of these ops. `witness` is the key of the witness of its conditions.
fn transaction(
    ops: &[Bytes],
    conditions: Vec<Compare<'_>>,
    witness: Option<&[u8]>,
    failure: Failure,
) -> Result<Bytes, Frame> {
    let then = ops.iter().map(|op| Op::decode(op)).collect::<Result<_, _>>().map_err(refusal_of)?;
    let otherwise = witness.into_iter().map(|key| Op::Get { key }).collect();
    let command = Op::Transaction { conditions, then, otherwise, failure }.encode().map_err(refusal_of)?;
    if fits(command.len()) { Ok(command.into()) } else { Err(too_long(command.len())) }
}

/// The commands of [`Form::Parts`].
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
