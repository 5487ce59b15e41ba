//! A copy of the state on which one job runs, with notes of what the job reads and writes.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use bytes::Bytes;
use kv_node_archive::witness::Witness;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::journal::Mutation;
use kv_store::limits::{TRANSACTION_CONDITIONS_MAX, TRANSACTION_OPS_MAX};
use kv_store::transactions::{Compare, Relation, Target};
use kv_store::unstable::memory::Margin;
use kv_store::unstable::{Effect, OpExt, ReadViewExt, StoreExt, TRANSACTION_WEIGHT_MAX};
use kv_store::{Index, Op, OpError, Outcome, ReadView, Space, Store};

use super::final_values::final_values;
use super::writes::Writes;
use crate::clients::watched::{unchanged, version_of};
use crate::jobs::trace::ReadKeys;

/// Most bytes of the ops of a job. The leader appends them in one step, between two heartbeats.
pub(super) const OPS_BYTES_MAX: usize = 128 << 20;
/// About what a kept op takes, beside its bytes.
const OP_NOTE_BYTES: usize = 64;
/// About what the notes of a key take, beside its name.
const KEY_NOTE_BYTES: usize = 200;
/// Further keys that a job reads are copied, because each may keep a whole block of words in
/// memory.
const SHARED_KEYS_MAX: usize = 64;

/// The state while a job runs on it.
pub(super) struct Draft {
    /// The state before the job. One that [runs in place](super::tip) gets it only if it needs it.
    pub(super) before: Option<ReadView>,
    before_bytes: u64,
    /// The size above which the job's entry would evict.
    evicts_above_bytes: Option<u64>,
    /// The size that the state may have at the end of the job, and meanwhile.
    limits: Option<(u64, u64)>,
    /// Present if databases have limits of their own.
    margin: Option<Margin>,
    /// What the job may add to the state, and what it may hold beside it.
    bytes_max: usize,
    /// The last entry of the log in `before`. Later versions are of jobs that may not count.
    applied: Index,
    state: Store,
    /// The index of the last op. It means nothing outside of this copy.
    index: Index,
    /// The keys on whose earlier values the job depends.
    read_keys: HashSet<(Space, Bytes)>,
    /// The memory of `read_keys`.
    read_bytes: usize,
    /// The spaces in which it has looked at keys that it did not name.
    read_spaces: BTreeSet<Space>,
    writes: Writes,
    /// The ops that have changed something; `None` once the log cannot take all of them.
    ops: Option<Vec<Bytes>>,
    ops_bytes: usize,
    /// The total [weight](Store::apply_decoded) of the ops.
    weight: u64,
    has_written: bool,
    /// Whether it has started an idle time in a consumer group, which begins later on the replicas.
    pub(super) has_delivered: bool,
    /// Whether the keys of reads are added to `traced_reads`.
    pub(super) traces_reads: bool,
    pub(super) traced_reads: ReadKeys,
    /// Whether its writes hash nothing. Only conditions and a slow job that has read unnamed keys
    /// need sums, and those are the ones before the job.
    pub(super) skips_sums: bool,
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
    pub(super) fn new(mut state: Store, applied: Index, index: Index, bytes_max: usize) -> Draft {
        state.record_mutations(true);
        // The entry of the job will evict what it adds to a cache.
        let limits = |(ceiling, budget)| (if state.writes_evict() { budget } else { ceiling }, budget);
        Draft {
            before: None,
            before_bytes: state.data_bytes(),
            evicts_above_bytes: state.memory_ceiling_bytes().filter(|_| state.writes_evict()),
            limits: state.memory_ceiling_bytes().zip(state.entry_budget_bytes()).map(limits),
            margin: Margin::of(&state),
            bytes_max,
            applied,
            state,
            index,
            read_keys: HashSet::new(),
            read_bytes: 0,
            read_spaces: BTreeSet::new(),
            writes: Writes::default(),
            ops: Some(Vec::new()),
            ops_bytes: 0,
            weight: 0,
            has_written: false,
            has_delivered: false,
            traces_reads: false,
            traced_reads: ReadKeys::default(),
            skips_sums: false,
            is_exempt: false,
            held_bytes: 0,
            waited: Duration::ZERO,
        }
    }

    /// The present state.
    pub(super) fn state(&self) -> &Store {
        &self.state
    }

    fn before(&self) -> &ReadView {
        self.before.as_ref().expect("the tip has completed the draft")
    }

    /// The state, as the next job may have it.
    pub(super) fn into_state(self) -> Store {
        let mut state = self.state;
        state.record_mutations(false);
        state.clear_trial_limit();
        state
    }

    /// Whether the state or one of its databases had a memory limit.
    pub(super) fn is_limited(&self) -> bool {
        self.limits.is_some() || self.margin.is_some()
    }

    /// Whether its entry makes room, so that its state is not that of the replicas.
    pub(super) fn will_evict(&self) -> bool {
        self.evicts_above_bytes.is_some_and(|ceiling| self.state.memory_bytes() > ceiling)
            || self.margin.is_some_and(|margin| margin.overdraft_bytes(&self.state) > 0)
    }

    pub(super) fn index(&self) -> Index {
        self.index
    }

    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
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
            let noted_bytes = self.writes.keys_count() * KEY_NOTE_BYTES + self.writes.names_bytes();
            (self.held_bytes + noted_bytes > self.bytes_max).then_some(Excess::Held)
        }
    }

    /// How much larger it has made the state.
    pub(super) fn growth_bytes(&self) -> u64 {
        self.state.data_bytes().saturating_sub(self.before_bytes)
    }

    /// How much larger it has made one database. The tip must have completed the draft.
    pub(super) fn growth_bytes_in(&self, space: Space) -> u64 {
        self.state.memory_bytes_in(space).saturating_sub(self.before().memory_bytes_in(space))
    }

    /// The size above which the job may not leave a state that it has made larger.
    pub(super) fn ceiling_bytes(&self) -> Option<u64> {
        self.limits.map(|(ceiling_bytes, _)| ceiling_bytes)
    }

    /// Sets whether single ops are refused at the limits from now on, or only at the budget.
    pub(super) fn limit_each_op(&mut self, is_limited: bool) {
        if self.is_limited() {
            let bytes = self.limits.map(|(ceiling, budget)| if is_limited { ceiling } else { budget });
            self.state.set_trial_limit(bytes, is_limited);
        }
    }

    /// Lets the job exceed the memory limit.
    pub(super) fn exempt(&mut self) {
        self.is_exempt = true;
    }

    /// The job reads this key. If it reads too many to note them, it counts as reading all.
    pub(super) fn read(&mut self, space: Space, key: Bytes) {
        let bytes = key.len() + KEY_NOTE_BYTES;
        let key = if self.read_keys.len() < SHARED_KEYS_MAX { key } else { Bytes::copy_from_slice(&key) };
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
    pub(super) fn apply<K>(&mut self, encoded: Bytes, space: Space, keys: impl FnOnce() -> K) -> Outcome
    where
        K: IntoIterator<Item = Bytes>,
    {
        let Ok(mut op) = Op::decode(&encoded) else { return Outcome::Invalid };
        if !op.is_blind() {
            for key in keys() {
                self.read(space, key);
            }
            op.for_each_effect(&mut |effect| match effect {
                Effect::Key(other, key, _) if other != space => self.read(other, encoded.slice_ref(key)),
                Effect::Swap(a, b) => self.read_spaces.extend([a, b]),
                Effect::Key(..) | Effect::Range(..) | Effect::AllSpaces | Effect::Message => {}
            });
        }

        let changes_count = self.state.changes_count();
        if self.skips_sums {
            self.state.stop_hashing();
        }
        self.index = self.index.next();
        let (outcome, weight) = self.state.apply_decoded(self.index, &op, &encoded);

        let mutations = self.state.take_mutations();
        if self.state.changes_count() == changes_count {
            return outcome;
        }
        self.has_written = true;
        self.weight = self.weight.saturating_add(if outcome.is_failure() { u64::MAX } else { weight });

        // The op must do the same on the replicas, although its entry may have a later time or
        // longer TTLs.
        let is_pinned = op.pin(&outcome, self.state.now_ms());
        if is_pinned {
            self.keep(op.encode().expect("it was encoded before").into());
        }
        self.has_delivered |= op.postpone_deliveries(0, &mut || 0);
        drop(op);
        if !is_pinned {
            self.keep(encoded);
        }

        for mutation in mutations {
            self.held_bytes += if let Mutation::Published { .. } = mutation { mutation.bytes() } else { 0 };
            self.writes.add(mutation);
        }
        outcome
    }

    fn keep(&mut self, op: Bytes) {
        self.ops_bytes += op.len();
        if let Some(ops) = &mut self.ops {
            ops.push(op);
        }
        if !self.fits_one_entry() && !self.fits_parts() {
            self.ops = None;
        }
    }

    fn ops_count(&self) -> usize {
        self.ops.as_ref().map_or(0, Vec::len)
    }

    fn fits_one_entry(&self) -> bool {
        self.ops_bytes <= COMMAND_BYTES_MAX && self.ops_count() <= TRANSACTION_OPS_MAX
    }

    fn fits_parts(&self) -> bool {
        let held_bytes = self.ops_bytes + self.ops_count() * OP_NOTE_BYTES;
        self.ops_bytes <= OPS_BYTES_MAX && held_bytes <= self.bytes_max / 2
    }

    /// Whether the job has seen a key or field as expired that is live in `stored`, the same state
    /// at an earlier time.
    pub(super) fn has_seen_expiry(&self, stored: &ReadView) -> bool {
        let has_expired = |(space, key): &(Space, Bytes)| {
            let next_ms = stored.get_in(*space, key).and_then(|pair| pair.next_expiry_ms());
            next_ms.is_some_and(|next_ms| next_ms <= self.state.clock_ms())
        };
        !self.read_spaces.is_empty() || self.read_keys.iter().any(has_expired)
    }

    /// Whether the job would read the same in this later state.
    pub(super) fn is_valid_in(&self, now: &Store) -> bool {
        let is_same = |(space, key): &(Space, Bytes)| {
            let version = version_of(self.before(), *space, key);
            version.index <= self.applied && version == version_of(now, *space, key)
        };
        let is_all_same = |space: &Space| {
            let has_expired = now.next_expiry_ms().is_some_and(|deadline_ms| deadline_ms <= now.clock_ms());
            let sum = |state: &ReadView| state.space(*space).range_digest(b"", None).sum;
            !has_expired && self.before().has_sums() && now.has_sums() && sum(self.before()) == sum(now)
        };
        (self.before().rules(), self.state.level()) == (now.rules(), now.level())
            && self.read_keys.iter().all(is_same)
            && self.read_spaces.iter().all(is_all_same)
    }

    /// The conditions under which the job would read the same, and the key of their witness if one
    /// is on a range. `None` if they need a range in another space than 0, which has no condition.
    pub(super) fn conditions(&self) -> Option<(Vec<Compare<'_>>, Option<Vec<u8>>)> {
        if self.read_spaces.iter().any(|space| *space != Space::ZERO) {
            return None;
        }
        let mut counts = Vec::new();
        let mut range = |key, to| {
            let digest = self.before().range_digest(key, to);
            counts.push(digest.count);
            Compare { key, target: Target::Range { to, sum: digest.sum }, relation: Relation::Equal }
        };
        let mut keys: Vec<(Space, &[u8])> = self.read_keys.iter().map(|(space, key)| (*space, &key[..])).collect();
        keys.sort_unstable();
        let is_same = |(space, key)| unchanged(space, key, version_of(self.before(), space, key));
        let mut conditions = match keys[..] {
            // So many keys have one condition together: no key from the first to the last has
            // changed.
            [(_, first), .., (Space::ZERO, last)] if keys.len() >= TRANSACTION_CONDITIONS_MAX => {
                vec![range(first, Some(last)), is_same((Space::ZERO, last))]
            }
            _ => keys.into_iter().map(is_same).collect(),
        };
        if !self.read_spaces.is_empty() {
            conditions.push(range(b"", None));
        }
        let witness = Witness { applied: self.applied, clock_ms: self.before().clock_ms(), counts };
        Some((conditions, (!witness.counts.is_empty()).then(|| witness.to_key())))
    }

    /// The encoded ops that have changed something; `None` if the log cannot take them.
    ///
    /// `latest_ms` is the latest time of the entry, if that is later than the job's. A fixed
    /// expiry time may have passed by then, and a second op would create the key anew. Such ops are
    /// not returned either.
    pub(super) fn ops(&self, latest_ms: Option<u64>) -> Option<&[Bytes]> {
        let may_differ = self.ops_count() > 1
            && self.writes.first_fixed_ms().zip(latest_ms).is_some_and(|(first, latest)| first <= latest);
        self.ops.as_deref().filter(|_| !may_differ)
    }

    /// The encoded [ops](Draft::ops), if they fit into one entry.
    pub(super) fn ops_of_one_entry(&self, latest_ms: Option<u64>) -> Option<&[Bytes]> {
        self.ops(latest_ms).filter(|_| self.fits_one_entry())
    }

    /// Whether its ops would have another effect in a much later entry.
    pub(super) fn depends_on_time(&self) -> bool {
        self.ops_count() > 1 && self.writes.first_fixed_ms().is_some()
    }

    /// Encoded ops that give each changed key its final value, at any time. They fail if they are
    /// too long for one entry, or for parts.
    pub(super) fn final_values(&self, may_span_entries: bool) -> Result<Vec<Bytes>, OpError> {
        let bytes_max = if may_span_entries { OPS_BYTES_MAX.min(self.bytes_max / 2) } else { COMMAND_BYTES_MAX };
        final_values(&self.writes, self.before(), &self.state, |key| self.read_keys.contains(key), bytes_max)
    }
}
