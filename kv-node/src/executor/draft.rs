//! A copy of the state on which one job runs, with notes of what the job reads and writes.

use std::collections::HashMap;

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{
    Compare, Condition, Deadline, DeadlineCondition, Index, OP_BYTES_MAX, Op, OpError, Outcome, PutManyCondition,
    ReadView, Relation, Store, TRANSACTION_CONDITIONS_MAX, TRANSACTION_OPS_MAX, Target,
};

use crate::archive::witness::Witness;
use crate::command::{KeyUse, unchanged, version_of};
use crate::node::submit::LEVEL_OF_WHOLE_UNITS;

/// A job may make the state so much larger. What it has written cannot be replicated then, and it
/// must not take all memory before it ends.
const GROWTH_BYTES_MAX: u64 = 4 * OP_BYTES_MAX as u64;
/// A job may hold so much in replies, and in notes of the keys that it has used.
const HELD_BYTES_MAX: usize = 512 << 20;
/// About what the notes of a key take, beside its name.
const KEY_NOTE_BYTES: usize = 200;
/// Most bytes that an op needs for a pair, beside key and value.
const PAIR_BYTES_MAX: usize = 32;

/// The state while a job runs on it.
pub(super) struct Draft {
    before: ReadView,
    /// The last entry of the log in `before`. Later versions are of jobs that may not count.
    applied: Index,
    state: Store,
    /// The index of the last op. It means nothing outside of this copy.
    index: Index,
    keys: HashMap<Bytes, KeyNote>,
    /// Whether the job has looked at keys that it did not name.
    reads_everything: bool,
    /// Whether it has removed all pairs.
    clears: bool,
    /// The ops that have changed something, as long as an entry can hold them.
    ops: Vec<Bytes>,
    ops_bytes: usize,
    changes_count: usize,
    /// Whether an op has set a deadline that does not count from the time of its entry.
    has_fixed_deadline: bool,
    /// Whether it may leave the state above the memory limit.
    is_exempt: bool,
    /// What the job holds beside the state.
    held_bytes: usize,
}

/// What a job has too much of.
#[derive(Clone, Copy)]
pub(super) enum Excess {
    /// More than can be replicated.
    Written,
    /// Replies and keys.
    Held,
}

#[derive(Default)]
struct KeyNote {
    /// Whether the job depends on what the key was before.
    is_read: bool,
    is_changed: bool,
    /// Whether its deadline was given as a time from now on, as `EXPIRE` does.
    expires_in: bool,
}

impl Draft {
    /// Begins with a copy of a state whose last op has `index`.
    pub(super) fn new(state: Store, applied: Index, index: Index) -> Draft {
        Draft {
            before: state.view(),
            applied,
            state,
            index,
            keys: HashMap::new(),
            reads_everything: false,
            clears: false,
            ops: Vec::new(),
            ops_bytes: 0,
            changes_count: 0,
            has_fixed_deadline: false,
            is_exempt: false,
            held_bytes: 0,
        }
    }

    /// The present state.
    pub(super) fn state(&self) -> &Store {
        &self.state
    }

    pub(super) fn index(&self) -> Index {
        self.index
    }

    pub(super) fn has_written(&self) -> bool {
        self.changes_count > 0
    }

    pub(super) fn is_exempt(&self) -> bool {
        self.is_exempt
    }

    /// The job keeps a reply of this size.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
    }

    /// The limit of memory that the job has exceeded, if any.
    pub(super) fn excess(&self) -> Option<Excess> {
        if self.state.memory_bytes() > self.before.memory_bytes() + GROWTH_BYTES_MAX {
            Some(Excess::Written)
        } else {
            (self.held_bytes > HELD_BYTES_MAX).then_some(Excess::Held)
        }
    }

    /// The memory limit of the cluster.
    pub(super) fn memory_limit_bytes(&self) -> Option<u64> {
        self.before.memory_limit_bytes()
    }

    /// Sets whether the memory limit refuses single ops from now on.
    pub(super) fn limit_each_op(&mut self, is_limited: bool) {
        let bytes = self.memory_limit_bytes().filter(|_| is_limited);
        if bytes != self.state.memory_limit_bytes() {
            self.index = self.index.next();
            self.state.apply(self.index, 0, &Op::SetMemoryLimit { bytes }.encode().expect("it has no limits"));
        }
    }

    /// Lets the job exceed the memory limit. Returns whether its entry can say so.
    pub(super) fn exempt(&mut self) -> bool {
        self.is_exempt = self.state.level() >= LEVEL_OF_WHOLE_UNITS;
        self.is_exempt
    }

    /// The job reads these keys.
    pub(super) fn read<'a>(&mut self, keys: impl IntoIterator<Item = &'a Bytes>) {
        keys.into_iter().for_each(|key| self.note(key).is_read = true);
    }

    /// The job reads keys that it does not name.
    pub(super) fn read_everything(&mut self) {
        self.reads_everything = true;
    }

    fn note(&mut self, key: &Bytes) -> &mut KeyNote {
        self.keys.entry(key.clone()).or_insert_with(|| {
            self.held_bytes += key.len() + KEY_NOTE_BYTES;
            KeyNote::default()
        })
    }

    /// Applies an op of the job, which uses these keys.
    pub(super) fn apply(&mut self, op: Bytes, used: &KeyUse) -> Outcome {
        // Without its keys, the final values of the job would be incomplete.
        if matches!(used, KeyUse::Unnamed) && !matches!(Op::decode(&op), Ok(Op::Clear)) {
            return Outcome::Invalid;
        }
        self.index = self.index.next();
        let outcome = self.state.apply(self.index, 0, &op);
        if !has_changed(&outcome) {
            return outcome;
        }
        match used {
            KeyUse::Read(keys) | KeyUse::Write(keys) => keys.iter().for_each(|key| self.note(key).is_changed = true),
            KeyUse::Unnamed => self.clears = true,
        }
        self.note_deadline(&op);
        self.changes_count += 1;
        self.ops_bytes += op.len();
        if self.ops_bytes <= COMMAND_BYTES_MAX && self.changes_count <= TRANSACTION_OPS_MAX {
            self.ops.push(without_deadline_condition(op));
        }
        outcome
    }

    /// Notes how the deadline of a key was given, if this op has set it.
    fn note_deadline(&mut self, op: &[u8]) {
        let (key, expires_in, is_fixed) = match Op::decode(op) {
            Ok(Op::Put { deadline: Deadline::Keep, .. }) => return,
            Ok(Op::Put { key, deadline, .. }) => {
                (key, matches!(deadline, Deadline::In(_)), matches!(deadline, Deadline::At(_)))
            }
            Ok(Op::ExpireIn { key, .. }) => (key, true, false),
            Ok(Op::SetDeadline { key, deadline, .. }) => (key, false, deadline.is_some()),
            Ok(Op::Copy { from, to, .. }) => (to, self.keys.get(from).is_some_and(|note| note.expires_in), false),
            _ => return,
        };
        self.has_fixed_deadline |= is_fixed;
        if let Some(note) = self.keys.get_mut(key) {
            note.expires_in = expires_in;
        }
    }

    fn read_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().filter(|(_, note)| note.is_read).map(|(key, _)| key)
    }

    /// Whether the job has seen a key as expired that is live in `stored`, the same state at an
    /// earlier time.
    pub(super) fn has_seen_expiry(&self, stored: &ReadView) -> bool {
        let has_expired = |key: &Bytes| stored.get(key).is_some_and(|pair| pair.is_expired(self.before.clock_ms()));
        self.reads_everything || self.read_keys().any(has_expired)
    }

    /// Whether the job would read the same in this later state.
    pub(super) fn is_valid_in(&self, now: &Store) -> bool {
        let is_same = |key: &Bytes| {
            let version = version_of(&self.before, key);
            version.index <= self.applied && version == version_of(now, key)
        };
        let is_all_same = || {
            let has_expired = now.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now.clock_ms());
            !has_expired && self.before.range_digest(b"", None).sum == now.range_digest(b"", None).sum
        };
        (self.before.rules(), self.state.level()) == (now.rules(), now.level())
            && self.read_keys().all(is_same)
            && (!self.reads_everything || is_all_same())
    }

    /// The same as conditions of a transaction, and the key of their witness if one is on a range.
    pub(super) fn conditions(&self) -> (Vec<Compare<'_>>, Option<Vec<u8>>) {
        let mut counts = Vec::new();
        let mut range = |key, to| {
            let digest = self.before.range_digest(key, to);
            counts.push(digest.count);
            Compare { key, target: Target::Range { to, sum: digest.sum }, relation: Relation::Equal }
        };
        let mut keys: Vec<&[u8]> = self.read_keys().map(|key| &key[..]).collect();
        keys.sort_unstable();
        let is_same = |key| unchanged(key, version_of(&self.before, key));
        let mut conditions = match keys[..] {
            // So many keys have one condition together: no pair from the first to the last has
            // changed.
            [first, .., last] if keys.len() >= TRANSACTION_CONDITIONS_MAX => {
                vec![range(first, Some(last)), is_same(last)]
            }
            _ => keys.into_iter().map(is_same).collect(),
        };
        if self.reads_everything {
            conditions.push(range(b"", None));
        }
        let witness = Witness { applied: self.applied, clock_ms: self.before.clock_ms(), counts };
        (conditions, (!witness.counts.is_empty()).then(|| witness.to_key()))
    }

    /// The encoded ops that have changed something; `None` if no entry can hold them.
    ///
    /// `is_late` says that the entry has a later time than the job. A fixed deadline may have
    /// passed by then, and a second op would create the key anew. Such ops are not returned either.
    pub(super) fn ops(&self, is_late: bool) -> Option<&[Bytes]> {
        let may_differ = is_late && self.has_fixed_deadline && self.changes_count > 1;
        (self.ops.len() == self.changes_count && !may_differ).then_some(&self.ops)
    }

    /// Ops that give each changed key its final value.
    pub(super) fn final_values(&self) -> Result<Vec<Op<'_>>, OpError> {
        let mut changed: Vec<(&Bytes, &KeyNote)> = self.keys.iter().filter(|(_, note)| note.is_changed).collect();
        changed.sort_unstable_by_key(|(key, _)| *key);
        let (mut removed, mut pairs, mut expiring, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
        for (key, note) in changed {
            let (before, after) = (self.before.get(key), self.state.get(key));
            if note.is_read && !self.clears && version_of(&self.state, key) == version_of(&self.before, key) {
                continue;
            }
            bytes += key.len() + PAIR_BYTES_MAX + after.map_or(0, |pair| pair.value.len());
            // A key that was absent in between counts as created anew.
            if after.is_none_or(|pair| before.is_some_and(|before| before.created != pair.created)) {
                removed.push(&key[..]);
            }
            let Some(pair) = after else { continue };
            let deadline = match pair.deadline_ms {
                None => {
                    pairs.push((&key[..], pair.value));
                    continue;
                }
                Some(deadline_ms) if note.expires_in => Deadline::In(deadline_ms.saturating_sub(self.state.clock_ms())),
                Some(deadline_ms) => Deadline::At(deadline_ms),
            };
            let (condition, want_previous) = (Condition::Always, false);
            expiring.push(Op::Put { key, value: pair.value, condition, deadline, want_previous });
        }
        if bytes > COMMAND_BYTES_MAX {
            return Err(OpError::TooLong { bytes });
        }
        let clear = self.clears.then_some(Op::Clear);
        let delete = (!removed.is_empty()).then_some(Op::Delete { keys: removed });
        let put = (!pairs.is_empty()).then_some(Op::PutMany { pairs, condition: PutManyCondition::Always });
        Ok(clear.into_iter().chain(delete).chain(put).chain(expiring).collect())
    }
}

/// An op that has set a deadline must do so on the replicas too, although its entry may have a
/// later time or longer TTLs.
fn without_deadline_condition(encoded: Bytes) -> Bytes {
    let Ok(mut op) = Op::decode(&encoded) else { return encoded };
    match &mut op {
        Op::ExpireIn { condition, .. } | Op::SetDeadline { condition, .. } => *condition = DeadlineCondition::Always,
        _ => return encoded,
    }
    op.encode().expect("it was encoded before").into()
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
