//! Runs work on a copy of the state, and notes what it depends on.
//!
//! Each task is a client's consecutive requests. Its writes become one transaction, under the
//! condition that the keys it has read still have the versions that it saw. Tasks run one after
//! another, and each sees the writes of those before it. A task that uses a key that another one
//! has written cannot be confirmed without it, so both become one transaction:
//!
//! ```text
//! task 0: GET a, SET a        condition: version of a    \  one transaction
//! task 1: GET a, SET a        none: task 0 decides a     /
//! task 2: GET b, SET b        condition: version of b       another one
//! ```
//!
//! So a hundred clients that increment one key by scripts need one entry of the log, and tasks that
//! have nothing to do with each other cannot make each other fail.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use kv_store::{Deadline, Index, OP_BYTES_MAX, Op, Outcome, ReadView, Store, Sum, Version};

use super::group::{Changed, Group, OPS_AS_THEY_ARE_MAX, Span};
use crate::command::{KeyUse, version_of};
use crate::submit::LEVEL_OF_WHOLE_UNITS;

/// A task may make the state so much larger. What it has written cannot be replicated then, and it
/// must not take all memory before it ends.
const GROWTH_BYTES_MAX: u64 = 4 * OP_BYTES_MAX as u64;
/// A task may hold so much in replies, and in notes of the keys that it has used.
const HELD_BYTES_MAX: usize = 512 << 20;
/// About what the notes of a key take, beside its name.
const KEY_NOTE_BYTES: usize = 200;

/// The state while tasks run on it.
pub(super) struct Attempt {
    /// The state before the first task, to which all conditions refer.
    base: ReadView,
    /// Its last entry.
    applied: Index,
    state: Store,
    /// The index of the next op. It means nothing outside of this copy.
    index: Index,
    keys: HashMap<Bytes, Users>,
    tasks: Vec<Trace>,
    /// The ops of all tasks.
    ops_count: usize,
    /// Memory of the state when the present task began.
    memory_bytes: u64,
    /// What the present task holds beside the state.
    held_bytes: usize,
}

/// A moment of an [`Attempt`] to go back to.
pub(super) struct Savepoint {
    state: Store,
    held_bytes: usize,
}

/// What a task has too much of.
#[derive(Clone, Copy)]
pub(super) enum Excess {
    /// More than can be replicated.
    Written,
    /// Replies and keys.
    Held,
}

/// The tasks that have used a key.
#[derive(Default)]
struct Users {
    writer: Option<usize>,
    /// Tasks that have read it before anything was written.
    readers: Vec<usize>,
    /// Whether an op that uses it has changed something.
    is_changed: bool,
    /// Whether its deadline was given as a time from now on, as `EXPIRE` does.
    expires_in: bool,
}

/// What a task has done.
struct Trace {
    /// A task with which it belongs together; itself if there is none.
    link: usize,
    conditions: BTreeMap<Bytes, Version>,
    /// The sum of all pairs, if it has looked at keys that it did not name.
    everything: Option<Sum>,
    /// Whether it has used keys that it did not name.
    uses_everything: bool,
    /// Whether it has removed all pairs.
    clears: bool,
    /// How many of its ops have changed something.
    changes_count: usize,
    /// The first of them.
    ops: Vec<Bytes>,
    /// Whether it may leave the state above the memory limit.
    is_exempt: bool,
}

impl Attempt {
    /// Begins with this copy of the state, at this time.
    pub(super) fn new(mut state: Store, applied: Index, now_ms: u64) -> Attempt {
        state.advance_clock(now_ms);
        // Rights are checked for each request, and again when its changes are applied.
        state.ignore_rules();
        Attempt {
            base: state.view(),
            applied,
            state,
            index: applied,
            keys: HashMap::new(),
            tasks: Vec::new(),
            ops_count: 0,
            memory_bytes: 0,
            held_bytes: 0,
        }
    }

    /// Everything that follows belongs to a new task.
    pub(super) fn begin_task(&mut self) {
        (self.memory_bytes, self.held_bytes) = (self.state.memory_bytes(), 0);
        self.tasks.push(Trace {
            link: self.tasks.len(),
            conditions: BTreeMap::new(),
            everything: None,
            uses_everything: false,
            clears: false,
            changes_count: 0,
            ops: Vec::new(),
            is_exempt: false,
        });
    }

    fn task(&mut self) -> &mut Trace {
        self.tasks.last_mut().expect("a task has begun")
    }

    /// The number of ops of all tasks.
    pub(super) fn ops_count(&self) -> usize {
        self.ops_count
    }

    /// How many ops of the task have changed something.
    pub(super) fn changes_count(&self) -> usize {
        self.tasks.last().map_or(0, |task| task.changes_count)
    }

    /// The task keeps a reply of this size until its round ends.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
    }

    /// The limit of memory that the task has exceeded, if any.
    pub(super) fn excess(&self) -> Option<Excess> {
        if self.state.memory_bytes() > self.memory_bytes + GROWTH_BYTES_MAX {
            Some(Excess::Written)
        } else {
            (self.held_bytes > HELD_BYTES_MAX).then_some(Excess::Held)
        }
    }

    /// The memory limit of the cluster.
    pub(super) fn memory_limit_bytes(&self) -> Option<u64> {
        self.base.memory_limit_bytes()
    }

    /// Sets whether the memory limit refuses single ops from now on.
    pub(super) fn limit_each_op(&mut self, is_limited: bool) {
        let bytes = self.memory_limit_bytes().filter(|_| is_limited);
        if bytes != self.state.memory_limit_bytes() {
            self.index = self.index.next();
            self.state.apply(self.index, 0, &Op::SetMemoryLimit { bytes }.encode().expect("it has no limits"));
        }
    }

    /// Lets the task exceed the memory limit. Returns whether its entry can say so.
    pub(super) fn exempt(&mut self) -> bool {
        let is_possible = self.state.level() >= LEVEL_OF_WHOLE_UNITS;
        self.task().is_exempt |= is_possible;
        is_possible
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint { state: self.state.fork(), held_bytes: self.held_bytes }
    }

    /// Takes back the writes since a savepoint, but not what was noted of them: the attempt can
    /// go on running tasks, and must not become groups.
    pub(super) fn go_back_to(&mut self, savepoint: Savepoint) {
        (self.state, self.held_bytes) = (savepoint.state, savepoint.held_bytes);
    }

    /// The present state.
    pub(super) fn view(&self) -> &ReadView {
        &self.state
    }

    /// The task reads these keys.
    pub(super) fn read<'a>(&mut self, keys: impl IntoIterator<Item = &'a Bytes>) {
        let task = self.tasks.len() - 1;
        for key in keys {
            let writer = self.users(key).writer;
            match writer {
                Some(writer) => self.join(task, writer),
                None if self.tasks[task].conditions.contains_key(key) => {}
                None => {
                    self.users(key).readers.push(task);
                    let version = version_of(&self.base, key);
                    self.tasks[task].conditions.insert(key.clone(), version);
                }
            }
        }
    }

    /// The task writes these keys.
    pub(super) fn write<'a>(&mut self, keys: impl IntoIterator<Item = &'a Bytes>) {
        let task = self.tasks.len() - 1;
        for key in keys {
            let users = self.users(key);
            let others: Vec<usize> = users.readers.drain(..).chain(users.writer.replace(task)).collect();
            others.into_iter().for_each(|other| self.join(task, other));
        }
    }

    fn users(&mut self, key: &Bytes) -> &mut Users {
        self.keys.entry(key.clone()).or_insert_with(|| {
            self.held_bytes += key.len() + KEY_NOTE_BYTES;
            Users::default()
        })
    }

    /// The task uses keys that it does not name.
    pub(super) fn use_everything(&mut self, reads: bool) {
        let sum = reads.then(|| self.base.range_digest(b"", None).sum);
        let task = self.task();
        task.uses_everything = true;
        task.everything = task.everything.or(sum);
    }

    /// Applies an op of the task, which uses these keys.
    pub(super) fn apply(&mut self, op: Bytes, used: &KeyUse) -> Outcome {
        // The group must know which keys have changed.
        if matches!(used, KeyUse::Unnamed) && !matches!(Op::decode(&op), Ok(Op::Clear)) {
            return Outcome::Invalid;
        }
        self.index = self.index.next();
        self.ops_count += 1;
        let outcome = self.state.apply(self.index, 0, &op);
        if !has_changed(&outcome) {
            return outcome;
        }
        match used {
            KeyUse::Read(keys) | KeyUse::Write(keys) => {
                keys.iter().for_each(|key| self.users(key).is_changed = true);
            }
            KeyUse::Unnamed => self.task().clears = true,
        }
        self.note_deadline(&op);
        let task = self.task();
        task.changes_count += 1;
        if task.ops.len() < OPS_AS_THEY_ARE_MAX {
            task.ops.push(op);
        }
        outcome
    }

    /// Notes how the deadline of a key was given, if this op has set it.
    fn note_deadline(&mut self, op: &[u8]) {
        let (key, expires_in) = match Op::decode(op) {
            Ok(Op::Put { deadline: Deadline::Keep, .. }) => return,
            Ok(Op::Put { key, deadline, .. }) => (key, matches!(deadline, Deadline::In(_))),
            Ok(Op::ExpireIn { key, .. }) => (key, true),
            Ok(Op::SetDeadline { key, .. }) => (key, false),
            Ok(Op::Copy { from, to, .. }) => (to, self.keys.get(from).is_some_and(|users| users.expires_in)),
            _ => return,
        };
        if let Some(users) = self.keys.get_mut(key) {
            users.expires_in = expires_in;
        }
    }

    fn first_of(&self, mut task: usize) -> usize {
        while self.tasks[task].link != task {
            task = self.tasks[task].link;
        }
        task
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.first_of(one), self.first_of(other));
        self.tasks[one.max(other)].link = one.min(other);
    }

    /// The tasks, in groups that are independent of each other, and the states around them.
    pub(super) fn into_groups(mut self) -> (Vec<Group>, Span) {
        if let Some(all) = self.tasks.iter().position(|task| task.uses_everything) {
            let joins = |task: &Trace| task.uses_everything || task.changes_count > 0;
            let others: Vec<usize> = (0..self.tasks.len()).filter(|task| joins(&self.tasks[*task])).collect();
            others.into_iter().for_each(|task| self.join(all, task));
        }
        let firsts: Vec<usize> = (0..self.tasks.len()).map(|task| self.first_of(task)).collect();
        let mut groups: BTreeMap<usize, Group> = BTreeMap::new();
        for (number, (task, first)) in self.tasks.into_iter().zip(&firsts).enumerate() {
            let group = groups.entry(*first).or_default();
            group.tasks.push(number);
            group.conditions.extend(task.conditions);
            group.everything = group.everything.or(task.everything);
            group.clears |= task.clears;
            group.is_exempt |= task.is_exempt;
            group.changes_count += task.changes_count;
            group.ops.extend(task.ops);
        }
        for (key, users) in self.keys {
            // A key without a writer has only been read.
            if let Some(writer) = users.writer.filter(|_| users.is_changed) {
                let changed = Changed { key, expires_in: users.expires_in };
                groups.entry(firsts[writer]).or_default().changed.push(changed);
            }
        }
        let span =
            Span { before: self.base, applied: self.applied, after: self.state.view(), level: self.state.level() };
        (groups.into_values().collect(), span)
    }
}

/// Whether an op with this outcome may have changed the state.
fn has_changed(outcome: &Outcome) -> bool {
    let has_not = matches!(
        outcome,
        Outcome::NotDone
            | Outcome::Previous { done: false, .. }
            | Outcome::Count(0)
            | Outcome::Value(_)
            | Outcome::Pairs(_)
    );
    !has_not && !outcome.is_failure()
}
