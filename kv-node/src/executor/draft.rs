//! A copy of the state on which one job runs, with notes of what the job reads and writes.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{
    Compare, Effect, Index, Kind, NewDeadline, Op, OpError, Outcome, ReadView, Relation, Space, Store,
    TRANSACTION_CONDITIONS_MAX, TRANSACTION_OPS_MAX, TRANSACTION_WEIGHT_MAX, Target,
};

use super::writes::Writes;
use crate::archive::witness::Witness;
use crate::node::submit::{LEVEL_OF_DATABASES, LEVEL_OF_PARTS, can_lower};
use crate::node::watched::{unchanged, version_of};

/// Most bytes of the ops of a job. The leader appends them in one step, between two heartbeats.
pub(super) const OPS_BYTES_MAX: usize = 128 << 20;
/// About what a kept op takes, beside its bytes.
const OP_NOTE_BYTES: usize = 64;
/// About what the notes of a key take, beside its name.
const KEY_NOTE_BYTES: usize = 200;

/// The state while a job runs on it.
pub(super) struct Draft {
    before: ReadView,
    /// The size that the state may have at the end of the job, and meanwhile.
    limits: Option<(u64, u64)>,
    /// What the job may add to the state, and what it may hold beside it.
    bytes_max: usize,
    /// The last entry of the log in `before`. Later versions are of jobs that may not count.
    applied: Index,
    state: Store,
    /// The index of the last op. It means nothing outside of this copy.
    index: Index,
    /// The keys on whose earlier pairs the job depends.
    read_keys: HashSet<(Space, Bytes)>,
    /// What these take.
    read_bytes: usize,
    /// The spaces in which it has looked at keys that it did not name.
    read_spaces: BTreeSet<Space>,
    writes: Writes,
    /// The ops that have changed something, as long as the log can take all of them.
    ops: Vec<Bytes>,
    ops_bytes: usize,
    /// Their total [weight](Store::apply_and_weigh).
    weight: u64,
    changes_count: usize,
    /// The earliest fixed deadline that it has set.
    first_fixed_ms: u64,
    /// Whether it may leave the state above the memory limit.
    is_exempt: bool,
    /// What the job holds beside the state.
    held_bytes: usize,
    /// How long it has waited for other nodes.
    pub(super) waited: Duration,
}

/// What a job has too much of.
#[derive(Clone, Copy)]
pub(super) enum Excess {
    /// More than can be replicated.
    Written,
    /// Replies and keys.
    Held,
}

impl Draft {
    /// Begins with a copy of a state whose last op has `index`.
    pub(super) fn new(state: Store, applied: Index, index: Index, bytes_max: usize) -> Draft {
        // The entry of the job will evict what it adds to a cache.
        let limits = |(ceiling, budget)| (if state.writes_evict() { budget } else { ceiling }, budget);
        Draft {
            before: state.view(),
            limits: state.memory_ceiling_bytes().zip(state.entry_budget_bytes()).map(limits),
            bytes_max,
            applied,
            state,
            index,
            read_keys: HashSet::new(),
            read_bytes: 0,
            read_spaces: BTreeSet::new(),
            writes: Writes::default(),
            ops: Vec::new(),
            ops_bytes: 0,
            weight: 0,
            changes_count: 0,
            first_fixed_ms: u64::MAX,
            is_exempt: false,
            held_bytes: 0,
            waited: Duration::ZERO,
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

    pub(super) fn writes(&self) -> &Writes {
        &self.writes
    }

    pub(super) fn is_exempt(&self) -> bool {
        self.is_exempt
    }

    /// Whether its ops are certain to succeed as one transaction without a memory limit.
    pub(super) fn is_light(&self) -> bool {
        self.weight <= TRANSACTION_WEIGHT_MAX
    }

    /// The job keeps a reply of this size.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.held_bytes += bytes;
    }

    /// The limit of memory that the job has exceeded, if any.
    pub(super) fn excess(&self) -> Option<Excess> {
        if self.growth_bytes() > self.bytes_max.max(OPS_BYTES_MAX) as u64 {
            Some(Excess::Written)
        } else {
            (self.held_bytes + self.writes.keys_count() * KEY_NOTE_BYTES > self.bytes_max).then_some(Excess::Held)
        }
    }

    /// How much larger it has made the state.
    pub(super) fn growth_bytes(&self) -> u64 {
        self.state.memory_bytes().saturating_sub(self.before.memory_bytes())
    }

    /// The size above which the job may not leave a state that it has made larger.
    pub(super) fn ceiling_bytes(&self) -> Option<u64> {
        self.limits.map(|(ceiling_bytes, _)| ceiling_bytes)
    }

    /// Sets whether single ops are refused at the ceiling from now on, or only at the budget.
    pub(super) fn limit_each_op(&mut self, is_limited: bool) {
        if let Some((ceiling_bytes, budget_bytes)) = self.limits {
            self.state.set_trial_limit(if is_limited { ceiling_bytes } else { budget_bytes });
        }
    }

    /// Lets the job exceed the memory limit. Returns whether its entry can say so.
    pub(super) fn exempt(&mut self) -> bool {
        self.is_exempt = self.state.level() >= LEVEL_OF_DATABASES;
        self.is_exempt
    }

    /// The job reads this key. If it reads too many to note them, it counts as reading all.
    pub(super) fn read(&mut self, space: Space, key: Bytes) {
        let bytes = key.len() + KEY_NOTE_BYTES;
        if !self.read_keys.insert((space, key)) {
            return;
        }
        self.held_bytes += bytes;
        self.read_bytes += bytes;
        if self.read_bytes > self.bytes_max / 2 {
            self.read_spaces.extend(std::mem::take(&mut self.read_keys).into_iter().map(|(space, _)| space));
            self.held_bytes -= std::mem::take(&mut self.read_bytes);
        }
    }

    /// The job reads keys that it does not name.
    pub(super) fn read_all(&mut self, space: Space) {
        self.read_spaces.insert(space);
    }

    /// Applies an op of the job. Its request names these keys of `space`.
    pub(super) fn apply(&mut self, encoded: Bytes, space: Space, keys: impl FnOnce() -> Option<Vec<Bytes>>) -> Outcome {
        let Ok(mut op) = Op::decode(&encoded) else { return Outcome::Invalid };
        if !op.is_blind() {
            keys().into_iter().flatten().for_each(|key| self.read(space, key));
            op.for_each_effect(&mut |effect| match effect {
                Effect::Key(other, key, _) if other != space => self.read(other, encoded.slice_ref(key)),
                Effect::Swap(a, b) => self.read_spaces.extend([a, b]),
                Effect::Key(..) | Effect::Range(..) | Effect::AllSpaces | Effect::Message => {}
            });
        }
        let (level, changes_count) = (self.state.level(), self.state.changes_count());
        // The entry will have the values that result.
        let is_lowered = level < LEVEL_OF_DATABASES && op.level() == LEVEL_OF_DATABASES && can_lower(&op);
        self.index = self.index.next();
        self.state.set_level(if is_lowered { LEVEL_OF_DATABASES } else { level });
        let (outcome, weight) = self.state.apply_and_weigh(self.index, 0, &encoded);
        self.state.set_level(level);
        if self.state.changes_count() == changes_count {
            return outcome;
        }
        if matches!(op, Op::Publish { .. }) {
            self.hold(encoded.len() + KEY_NOTE_BYTES);
        }
        let states = [&*self.state, &self.before];
        self.writes.add(&op, &encoded, |space, key| states.iter().all(|state| state.get_in(space, key).is_none()));
        op.for_each_effect(&mut |effect| {
            if let Effect::Key(space, key, NewDeadline::Fixed) = effect
                && let Some(deadline_ms) = self.state.get_in(space, key).and_then(|pair| pair.next_expiry_ms())
            {
                self.first_fixed_ms = self.first_fixed_ms.min(deadline_ms);
            }
        });
        self.changes_count += 1;
        self.ops_bytes += encoded.len();
        self.weight = self.weight.saturating_add(if outcome.is_failure() { u64::MAX } else { weight });
        if is_lowered || self.ops.len() + 1 < self.changes_count || !(self.fits_one_entry() || self.fits_parts()) {
            self.ops = Vec::new();
        } else {
            // It must do the same on the replicas, although its entry may have a later time or
            // longer TTLs.
            let changed = op.pin(&outcome, self.state.now_ms()).then(|| op.encode().expect("it was encoded before"));
            self.ops.push(changed.map_or_else(|| encoded.clone(), Bytes::from));
        }
        outcome
    }

    fn fits_one_entry(&self) -> bool {
        self.ops_bytes <= COMMAND_BYTES_MAX && self.changes_count <= TRANSACTION_OPS_MAX
    }

    fn fits_parts(&self) -> bool {
        let held_bytes = self.ops_bytes + self.changes_count * OP_NOTE_BYTES;
        self.state.level() >= LEVEL_OF_PARTS && self.ops_bytes <= OPS_BYTES_MAX && held_bytes <= self.bytes_max / 2
    }

    /// Whether the job has seen a key or field as expired that is live in `stored`, the same state
    /// at an earlier time.
    pub(super) fn has_seen_expiry(&self, stored: &ReadView) -> bool {
        let has_expired = |(space, key): &(Space, Bytes)| {
            let next_ms = stored.get_in(*space, key).and_then(|pair| pair.next_expiry_ms());
            next_ms.is_some_and(|next_ms| next_ms <= self.before.clock_ms())
        };
        !self.read_spaces.is_empty() || self.read_keys.iter().any(has_expired)
    }

    /// Whether the job would read the same in this later state.
    pub(super) fn is_valid_in(&self, now: &Store) -> bool {
        let is_same = |(space, key): &(Space, Bytes)| {
            let version = version_of(&self.before, *space, key);
            version.index <= self.applied && version == version_of(now, *space, key)
        };
        let is_all_same = |space: &Space| {
            let has_expired = now.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now.clock_ms());
            let sum = |state: &ReadView| state.space(*space).range_digest(b"", None).sum;
            !has_expired && sum(&self.before) == sum(now)
        };
        (self.before.rules(), self.state.level()) == (now.rules(), now.level())
            && self.read_keys.iter().all(is_same)
            && self.read_spaces.iter().all(is_all_same)
    }

    /// The same as conditions of a transaction, and the key of their witness if one is on a range.
    /// `None` if that needs a range in another space than 0, for which there is no condition.
    pub(super) fn conditions(&self) -> Option<(Vec<Compare<'_>>, Option<Vec<u8>>)> {
        if self.read_spaces.iter().any(|space| *space != Space::ZERO) {
            return None;
        }
        let mut counts = Vec::new();
        let mut range = |key, to| {
            let digest = self.before.range_digest(key, to);
            counts.push(digest.count);
            Compare { key, target: Target::Range { to, sum: digest.sum }, relation: Relation::Equal }
        };
        let mut keys: Vec<(Space, &[u8])> = self.read_keys.iter().map(|(space, key)| (*space, &key[..])).collect();
        keys.sort_unstable();
        let is_same = |(space, key)| unchanged(space, key, version_of(&self.before, space, key));
        let mut conditions = match keys[..] {
            // So many keys have one condition together: no pair from the first to the last has
            // changed.
            [(_, first), .., (Space::ZERO, last)] if keys.len() >= TRANSACTION_CONDITIONS_MAX => {
                vec![range(first, Some(last)), is_same((Space::ZERO, last))]
            }
            _ => keys.into_iter().map(is_same).collect(),
        };
        if !self.read_spaces.is_empty() {
            conditions.push(range(b"", None));
        }
        let witness = Witness { applied: self.applied, clock_ms: self.before.clock_ms(), counts };
        Some((conditions, (!witness.counts.is_empty()).then(|| witness.to_key())))
    }

    /// The encoded ops that have changed something; `None` if the log cannot take them.
    ///
    /// `latest_ms` is the latest time of the entry, if that is later than the job's. A fixed
    /// deadline may have passed by then, and a second op would create the key anew. Such ops are
    /// not returned either.
    pub(super) fn ops(&self, latest_ms: Option<u64>) -> Option<&[Bytes]> {
        let may_differ = self.changes_count > 1 && latest_ms.is_some_and(|latest_ms| self.first_fixed_ms <= latest_ms);
        (self.ops.len() == self.changes_count && !may_differ).then_some(&self.ops)
    }

    /// The same, if they are the best form for a single entry.
    pub(super) fn ops_of_one_entry(&self, latest_ms: Option<u64>) -> Option<&[Bytes]> {
        // For strings, final values are exact at any time.
        let has_times = self.writes.has_fixed_deadline() && self.changes_count > 1 && latest_ms.is_some();
        self.ops(latest_ms).filter(|_| self.fits_one_entry() && (!has_times || self.has_written_collection()))
    }

    /// Whether a written key holds a collection. Only its ops can replicate that.
    pub(super) fn has_written_collection(&self) -> bool {
        self.writes.any(|space, key| self.state.get_in(space, key).is_some_and(|pair| pair.kind() != Kind::String))
    }

    /// Ops that give each changed key its final value, if all of them are strings.
    pub(super) fn final_values(&self) -> Result<Vec<Op<'_>>, OpError> {
        self.writes.final_values(&self.before, &self.state, |place| self.read_keys.contains(place))
    }
}
