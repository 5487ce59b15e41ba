//! The state machine of a replay: a store that decides range conditions without the secret of the
//! cluster.
//!
//! The first row that applies to a condition decides it:
//!
//! | | the range counts as |
//! |---|---|
//! | the replay has the cluster's secret | the sum says |
//! | the range is empty now, or was then | the sum says: it is zero under every secret |
//! | the cluster has changed its hash function since | changed, as it did there |
//! | the transaction has a [witness](crate::witness) | the witness says |
//! | the operator has chosen to skip the entry | changed |
//! | otherwise | unchanged; if the transaction then writes, the entry is [undecided](Undecided) |
//!
//! An undecided entry is settled by a later one that names a version which it has written: clients
//! only see versions that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use bytes::Bytes;
use kv_repl::{BoxError, StateMachine};
use kv_store::integrity::{HashFunction, Sum};
use kv_store::limits::OP_BYTES_MAX;
use kv_store::transactions::{Compare, Target};
use kv_store::unstable::{Effect, OpExt, Parts, StoreExt, last_clock_step};
use kv_store::{Index, Op, Outcome, ReadView, Store};

use super::Point;
use super::writes::{Expected, Write};
use crate::witness::Witness;

/// How many of the keys of an undecided entry are shown.
const KEYS_SHOWN_MAX: usize = 3;
const KEY_BYTES_SHOWN_MAX: usize = 64;

/// What the operator knows beyond the archive.
#[derive(Clone, Debug, Default)]
pub struct Hints {
    /// The secret of the archived cluster. It decides every entry.
    pub secret: Option<[u8; 32]>,
    /// Undecided entries that the cluster has not applied.
    pub skipped: BTreeSet<Index>,
    /// Whether the replay notes what each entry changes.
    pub lists_writes: bool,
}

/// An entry of which the archive does not tell whether the cluster has applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecided {
    pub at: Point,
    /// The first keys that it changes; none if they are too many to compare.
    pub keys: Vec<String>,
    pub(crate) is_skipped: bool,
}

pub(super) struct Machine {
    pub(super) store: Store,
    hints: Hints,
    /// No key was written after this entry.
    last_write: Index,
    /// The last entry that may have changed space 0 without giving its keys a newer index: by a
    /// swap, or by a step of the clock.
    last_swap: Index,
    pub(super) undecided: BTreeMap<Index, Undecided>,
    /// What the last entry with a command has changed, if that is wanted.
    pub(super) writes: Option<Vec<Write>>,
}

impl Machine {
    /// Begins with the state after the entry `last`.
    pub(super) fn new(store: Store, last: Index, hints: Hints) -> Machine {
        let writes = hints.lists_writes.then(Vec::new);
        Machine { store, hints, last_write: last, last_swap: Index::ZERO, undecided: BTreeMap::new(), writes }
    }

    fn execute(&mut self, index: Index, stamp_ms: u64, command: &Bytes, parts: Option<&Parts>) -> Outcome {
        if self.hints.secret.is_some() {
            return self.store.apply(index, stamp_ms, command);
        }
        let before = self.sum();
        let outcome = match self.translate(stamp_ms, command) {
            None => self.store.apply(index, stamp_ms, command),
            Some((translated, true)) => self.store.apply(index, stamp_ms, &translated),
            Some((translated, false)) => self.apply_uncertain(index, stamp_ms, command, &translated),
        };
        if last_clock_step(&self.store) == index {
            self.last_swap = index;
        }
        if self.sum() != before {
            self.last_write = index;
            ops_of(command, parts).for_each(|op| {
                op.for_each_effect(&mut |effect| {
                    if let Effect::Swap(..) = effect {
                        self.last_swap = index;
                    }
                });
            });
        }
        outcome
    }

    /// The command with sums under this store's secret for all ranges that count as unchanged, and
    /// whether that is certain. `None` if the command needs no change.
    fn translate(&mut self, stamp_ms: u64, command: &[u8]) -> Option<(Vec<u8>, bool)> {
        let mut op = Op::decode(command).ok()?;
        let inner = if let Op::UnderRules { op, .. } = &mut op { &mut **op } else { &mut op };
        let Op::Transaction { conditions, otherwise, .. } = inner else { return None };
        conditions.iter().for_each(|compare| self.settle_by(compare));
        let mut ranges = conditions
            .iter_mut()
            .filter_map(|Compare { key, target, .. }| match target {
                Target::Range { to, sum } => Some((*key, *to, sum)),
                _ => None,
            })
            .peekable();
        ranges.peek()?;
        // Conditions see the state after the entry has removed expired keys.
        let mut state = self.store.fork();
        state.advance_clock(stamp_ms);
        let witness = Witness::among(otherwise);
        let mut is_certain = true;
        for (number, (from, to, sum)) in ranges.enumerate() {
            let now = state.range_digest(from, to);
            if now.count == 0 || *sum == Sum::ZERO {
                continue;
            }
            if HashFunction::of_sum(*sum) != state.hash_function() {
                continue;
            }
            let is_unchanged = witness.as_ref().and_then(|witness| match *witness.counts.get(number)? == now.count {
                true => self.has_only_keys_of(witness, &state, from, to),
                false => Some(false),
            });
            is_certain &= is_unchanged.is_some();
            if is_unchanged != Some(false) {
                *sum = now.sum;
            }
        }
        Some((op.encode().ok()?, is_certain))
    }

    /// Whether the state of the witness had every key that this range has now. That is unknown for
    /// a key that had expired by the clock of the witness, but not by that of the log.
    fn has_only_keys_of(&self, witness: &Witness, state: &Store, from: &[u8], to: Option<&[u8]>) -> Option<bool> {
        let pairs = || state.stored_range(from, to).map(|(_, stored)| stored);
        if self.last_write > witness.applied && pairs().any(|stored| stored.version.index > witness.applied) {
            return Some(false);
        }
        if self.last_swap > witness.applied {
            return None;
        }
        let may_have_expired = state.next_expiry_ms().is_some_and(|first_ms| first_ms <= witness.clock_ms);
        (!may_have_expired || !pairs().any(|stored| stored.is_expired(witness.clock_ms))).then_some(true)
    }

    fn settle_by(&mut self, compare: &Compare<'_>) {
        match compare.target {
            Target::Version(version) => settle(&mut self.undecided, version.index),
            Target::Created(index) => settle(&mut self.undecided, index),
            _ => {}
        }
    }

    /// Applies a command whose ranges may or may not have been unchanged.
    fn apply_uncertain(&mut self, index: Index, stamp_ms: u64, command: &[u8], if_unchanged: &[u8]) -> Outcome {
        let mut without = self.store.fork();
        let mut with = self.store.fork();
        // A fork records no evictions until it is asked for them.
        if self.writes.is_some() {
            without.take_evictions();
            with.take_evictions();
        }
        let refused = without.apply(index, stamp_ms, command);
        let applied = with.apply(index, stamp_ms, if_unchanged);
        let is_skipped = self.hints.skipped.contains(&index);
        if with.digest() != without.digest() {
            let changes = with.changes_since(&without, if_unchanged, 4 * OP_BYTES_MAX).unwrap_or_default();
            let shown = |key: &[u8]| key[..key.len().min(KEY_BYTES_SHOWN_MAX)].escape_ascii().to_string();
            let keys = changes.iter().take(KEYS_SHOWN_MAX).map(|change| shown(&change.key)).collect();
            let at = Point { index, clock_ms: with.now_ms() };
            self.undecided.insert(index, Undecided { at, keys, is_skipped });
        }
        let outcome;
        (self.store, outcome) = if is_skipped { (without, refused) } else { (with, applied) };
        outcome
    }

    fn sum(&self) -> Sum {
        self.store.range_digest(b"", None).sum
    }
}

/// The ops that a command runs: those of the sequence that it ends, or its own.
fn ops_of<'a>(command: &'a [u8], parts: Option<&'a Parts>) -> impl Iterator<Item = Op<'a>> {
    let own = parts.is_none().then(|| Op::decode(command).ok()).flatten();
    parts.into_iter().flat_map(Parts::ops).chain(own)
}

/// Notes that the cluster had a key which this entry has written.
pub(super) fn settle(undecided: &mut BTreeMap<Index, Undecided>, written_by: Index) {
    if undecided.get(&written_by).is_some_and(|entry| !entry.is_skipped) {
        undecided.remove(&written_by);
    }
}

impl StateMachine for Machine {
    type Command = Bytes;
    type Outcome = Outcome;
    type View = ReadView;

    const LEVEL_MAX: u16 = Store::LEVEL_MAX;

    fn set_level(&mut self, level: u16) {
        self.store.set_level(level);
    }

    fn create(secret: [u8; 32]) -> Machine {
        Machine::new(Store::new(secret), Index::ZERO, Hints::default())
    }

    fn apply(&mut self, index: Index, stamp_ms: u64, command: &Bytes) -> Outcome {
        let parts = self.store.parts_of(command);
        let expected = self.writes.is_some().then(|| Expected::of(&mut self.store, ops_of(command, parts.as_ref())));
        let outcome = self.execute(index, stamp_ms, command, parts.as_ref());
        if let Some((writes, expected)) = self.writes.as_mut().zip(expected) {
            writes.retain(|write| write.at.index == index);
            writes.extend(expected.writes(&mut self.store, index));
        }
        outcome
    }

    fn advance_clock(&mut self, stamp_ms: u64) {
        self.store.advance_clock(stamp_ms);
    }

    fn view(&self) -> ReadView {
        self.store.view()
    }

    fn save(view: &ReadView, out: &mut dyn io::Write) -> io::Result<()> {
        Store::save(view, out)
    }

    fn load(_: &mut dyn io::Read) -> Result<Machine, BoxError> {
        Err("a replay must start from a full copy in the archive, not from a checkpoint".into())
    }
}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.keys.is_empty() {
            return write!(f, "{}, which changes many keys", self.at);
        }
        let more = if self.keys.len() == KEYS_SHOWN_MAX { ", ..." } else { "" };
        write!(f, "{}, which changes \"{}\"{more}", self.at, self.keys.join("\", \""))
    }
}

#[cfg(test)]
mod tests {
    use kv_store::transactions::{Failure, Relation};
    use kv_store::{Condition, Expiry, Version};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A cluster, and a replay of its log under another secret.
    struct Both {
        cluster: Store,
        replay: Machine,
        index: Index,
        clock_ms: u64,
    }

    /// The state that a transaction was computed from.
    struct Base(Store, Index);

    fn put(key: &[u8], deadline: Expiry) -> Op<'_> {
        Op::Put { key, value: b"v", condition: Condition::Always, deadline, want_previous: false }
    }

    impl Both {
        fn new(hints: Hints) -> Both {
            let mut cluster = Store::new([7; 32]);
            let mut replay = Machine::new(Store::new(hints.secret.unwrap_or([8; 32])), Index::ZERO, hints);
            cluster.set_level(Store::LEVEL_MAX);
            replay.set_level(Store::LEVEL_MAX);
            Both { cluster, replay, index: Index::ZERO, clock_ms: 1000 }
        }

        fn run(&mut self, op: &Op<'_>) {
            let command = Bytes::from(op.encode().unwrap());
            self.index = self.index.next();
            self.cluster.apply(self.index, self.clock_ms, &command);
            self.replay.apply(self.index, self.clock_ms, &command);
        }

        fn base(&self) -> Base {
            let mut state = self.cluster.fork();
            state.advance_clock(self.clock_ms);
            Base(state, self.index)
        }

        /// Sets a key if the keys from `from` on are as in `base`.
        fn put_if_unchanged(&mut self, key: &[u8], Base(state, applied): &Base, from: &[u8], has_witness: bool) {
            let range = state.range_digest(from, None);
            let witness = Witness { applied: *applied, clock_ms: state.clock_ms(), counts: vec![range.count] }.to_key();
            let target = Target::Range { to: None, sum: range.sum };
            self.run(&Op::Transaction {
                conditions: vec![Compare { key: from, target, relation: Relation::Equal }],
                then: vec![put(key, Expiry::None)],
                otherwise: has_witness.then_some(Op::Get { key: &witness }).into_iter().collect(),
                failure: Failure::Undo,
            });
        }

        fn are_equal(&self) -> bool {
            self.cluster.portable_digest() == self.replay.store.portable_digest()
        }

        fn undecided(&self) -> Vec<u64> {
            self.replay.undecided.keys().map(|index| index.get()).collect()
        }
    }

    /// Entry 2 holds, and entry 4 does not.
    fn one_holds_and_one_does_not(hints: Hints) -> Both {
        let mut both = Both::new(hints);
        both.run(&put(b"a", Expiry::None));
        both.put_if_unchanged(b"held", &both.base(), b"", false);
        let stale = both.base();
        both.run(&put(b"a", Expiry::None));
        both.put_if_unchanged(b"not held", &stale, b"", false);
        both
    }

    #[test]
    fn without_a_witness_entries_are_undecided_until_a_version_proves_them() {
        let mut both = one_holds_and_one_does_not(Hints::default());
        assert_eq!((both.undecided(), both.are_equal()), (vec![2, 4], false));
        assert!(both.replay.undecided[&Index::new(2)].to_string().ends_with("which changes \"held\""));
        let watched = Compare {
            key: b"held",
            target: Target::Version(Version { index: Index::new(2), op: 0 }),
            relation: Relation::Equal,
        };
        both.run(&Op::Transaction {
            conditions: vec![watched],
            then: vec![],
            otherwise: vec![],
            failure: Failure::GoOn,
        });
        assert_eq!(both.undecided(), [4]);
    }

    #[test]
    fn the_operator_can_decide_them() {
        let both = one_holds_and_one_does_not(Hints { secret: Some([7; 32]), ..Hints::default() });
        assert_eq!((both.undecided(), both.are_equal()), (vec![], true));
        let both = one_holds_and_one_does_not(Hints { skipped: [Index::new(4)].into(), ..Hints::default() });
        assert_eq!((both.undecided(), both.are_equal()), (vec![2, 4], true));
    }

    #[test]
    fn a_condition_from_before_a_change_of_the_hash_function_does_not_hold() {
        for (secret, has_witness) in [(None, true), (None, false), (Some([7; 32]), true)] {
            let mut both = Both::new(Hints { secret, ..Hints::default() });
            if secret.is_none() {
                both.replay.store.keep_hash_function();
            }
            both.run(&put(b"a", Expiry::None));
            let before = both.base();
            let value = Some(HashFunction::Highway.name().as_bytes());
            both.run(&Op::SetSetting { name: kv_store::integrity::HASH_FUNCTION_SETTING, value, is_rule: false });
            both.put_if_unchanged(b"not held", &before, b"", has_witness);
            both.put_if_unchanged(b"held", &both.base(), b"", true);
            assert_eq!([&b"not held"[..], b"held"].map(|key| both.cluster.get(key).is_some()), [false, true]);
            assert_eq!((both.undecided(), both.are_equal()), (vec![], true));
        }
    }

    proptest! {
        /// Keys are written, removed and expire between a transaction's base and its entry. Without
        /// witnesses, a replay may go wrong only if it says so.
        #[test]
        fn a_replay_is_exact_or_undecided(steps in vec((0..7u8, 0..4u8, 0..4u8), 0..60), has_witness: bool) {
            let mut both = Both::new(Hints::default());
            let mut base = both.base();
            for (step, key, number) in steps {
                match step {
                    0 => both.run(&put(&[key], Expiry::None)),
                    1 => both.run(&put(&[key], Expiry::In(u64::from(number) + 1))),
                    2 => both.run(&Op::Delete { keys: vec![&[key]] }),
                    3 => both.clock_ms += u64::from(number),
                    4 => base = both.base(),
                    _ => both.put_if_unchanged(&[key], &base, &[number], has_witness),
                }
                prop_assert!(both.undecided().is_empty() || !has_witness);
                prop_assert!(both.are_equal() || !both.undecided().is_empty());
            }
        }
    }
}
