//! The model ("twin") of a store, as simple as possible: an ordered map that is searched for every
//! question and copied for every attempt. It was written from the documentation of the ops and of
//! Redis.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_store::integrity::Sum;
use kv_store::limits::{EXPIRED_REMOVED_MAX, VALUE_BYTES_MAX};
use kv_store::memory::KEY_OVERHEAD_BYTES;
use kv_store::transactions::{Compare, Failure, Relation, Target};
use kv_store::values::string::{Decimal, DecimalError};
use kv_store::{
    Condition, Expiry, ExpiryCondition, Index, Op, Outcome, PutManyCondition, ReadView, Store, StoredValue,
    StoredValueRef, Version,
};

/// The names of all settings that random commands set.
pub(crate) const SETTINGS: [&[u8]; 3] = [b"", b"a", b"b"];

#[derive(Clone, Debug, Default)]
pub(crate) struct Twin {
    pairs: BTreeMap<Vec<u8>, StoredValue>,
    clock_ms: u64,
    limit: Option<u64>,
    /// Name, value, and whether it is a rule.
    settings: BTreeMap<Vec<u8>, (Vec<u8>, bool)>,
    rules: u64,
    index: u64,
    changes: u32,
}

/// Panics unless the view has the same contents as the twin, and digests that match its bytes.
pub(crate) fn check(view: &ReadView, twin: &Twin) {
    let all = || twin.pairs.iter().map(|(key, pair)| (key.clone(), pair.clone()));
    let owned = |(key, pair): (&[u8], StoredValueRef<'_>)| (key.to_vec(), pair.to_stored());
    assert!(view.stored().map(owned).eq(all()), "stored pairs");
    assert!(view.iter().map(owned).eq(all().filter(|(_, pair)| !twin.is_expired(pair))), "live pairs");
    assert_eq!(view.clock_ms(), twin.clock_ms);
    assert_eq!(view.memory_limit_bytes(), twin.limit);
    assert_eq!(view.rules().get(), twin.rules);
    for name in SETTINGS {
        let value = twin.settings.get(name).map(|(value, _)| &value[..]);
        assert_eq!(view.setting(name).map(|value| &value[..]), value);
    }
    assert_eq!(view.memory_bytes(), twin.memory_bytes());
    assert_eq!(view.len(), twin.pairs.len() as u64);
    let audit = view.audit();
    assert_eq!(audit, view.range_digest(b"", None));
    assert_eq!(view.digest(), view.digest_with(&audit));
}

/// The same for a store, which also knows the next deadline.
pub(crate) fn check_store(store: &Store, twin: &Twin) {
    check(store, twin);
    assert_eq!(store.next_expiry_ms(), twin.pairs.values().filter_map(|stored| stored.deadline_ms).min());
}

impl Twin {
    pub(crate) fn apply(&mut self, index: u64, stamp_ms: u64, command: &[u8]) -> Outcome {
        self.advance_clock(stamp_ms);
        (self.index, self.changes) = (index, 0);
        let outcome = self.run(command);
        self.remove_expired(self.changes as usize);
        outcome
    }

    fn run(&mut self, command: &[u8]) -> Outcome {
        let (rules, op) = match Op::decode(command) {
            Ok(Op::UnderRules { rules, op }) => (rules.get(), Ok(*op)),
            op => (0, op),
        };
        match op {
            Err(_) => Outcome::Invalid,
            Ok(_) if rules != self.rules => Outcome::OtherRules,
            Ok(Op::SetSetting { name, value, is_rule }) => {
                let new = value.map(|value| (value.to_vec(), is_rule));
                let old = self.settings.remove(name);
                if [&new, &old].into_iter().flatten().any(|(_, is_rule)| *is_rule) {
                    self.rules = self.index;
                }
                self.settings.extend(new.map(|new| (name.to_vec(), new)));
                Outcome::Done
            }
            Ok(Op::Transaction { conditions, then, otherwise, failure }) => {
                let held = conditions.iter().all(|compare| self.holds(compare));
                self.transaction(held, if held { then } else { otherwise }, failure)
            }
            Ok(op) => self.one(&op),
        }
    }

    pub(crate) fn advance_clock(&mut self, stamp_ms: u64) {
        self.clock_ms = self.clock_ms.max(stamp_ms);
        self.remove_expired(EXPIRED_REMOVED_MAX);
    }

    fn remove_expired(&mut self, most: usize) {
        let due = self.pairs.iter().filter(|(_, stored)| self.is_expired(stored));
        let mut due: Vec<_> = due.map(|(key, stored)| (stored.deadline_ms, key.clone())).collect();
        due.sort();
        for (_, key) in due.into_iter().take(most) {
            self.pairs.remove(&key);
        }
    }

    fn transaction(&mut self, held: bool, ops: Vec<Op<'_>>, failure: Failure) -> Outcome {
        let before = self.clone();
        if [Failure::GoOnWithinLimits, Failure::UndoWithoutMemoryLimit].contains(&failure) {
            self.limit = None;
        }
        let mut outcomes = Vec::new();
        for (number, op) in (0..).zip(ops) {
            let outcome = match (failure, &op, self.one(&op)) {
                (Failure::Strict, Op::Delete { .. } | Op::ExpireIn { .. }, Outcome::Count(0) | Outcome::NotDone) => {
                    Outcome::NoSource
                }
                (.., outcome) => outcome,
            };
            let undoes = ![Failure::GoOn, Failure::GoOnWithinLimits].contains(&failure) && outcome.is_failure()
                || failure == Failure::GoOnWithinLimits && outcome == Outcome::TooLarge;
            if undoes {
                *self = before;
                return Outcome::Failed { op: number, outcome: Box::new(outcome) };
            }
            outcomes.push(outcome);
        }
        self.limit = before.limit;
        let outcome = Outcome::Transaction { held, outcomes };
        if failure != Failure::GoOnWithinLimits {
            return outcome;
        }
        let after = std::mem::replace(self, before);
        self.within_memory(outcome, |twin| *twin = after)
    }

    fn is_expired(&self, stored: &StoredValue) -> bool {
        stored.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= self.clock_ms)
    }

    fn memory_bytes(&self) -> u64 {
        self.pairs.iter().map(|(key, stored)| (key.len() + stored.value.len()) as u64 + KEY_OVERHEAD_BYTES).sum()
    }

    fn get(&self, key: &[u8]) -> Option<StoredValue> {
        self.pairs.get(key).filter(|stored| !self.is_expired(stored)).cloned()
    }

    fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.get(key).map(|stored| stored.value)
    }

    fn deadline(&self, key: &[u8]) -> Option<u64> {
        self.get(key)?.deadline_ms
    }

    /// Makes a change, and undoes it if the memory grows above the limit.
    fn within_memory(&mut self, outcome: Outcome, change: impl FnOnce(&mut Twin)) -> Outcome {
        let before = self.clone();
        change(self);
        let grown = self.memory_bytes();
        if grown > before.memory_bytes() && self.limit.is_some_and(|limit| grown > limit) {
            *self = before;
            return Outcome::OutOfMemory;
        }
        outcome
    }

    fn write(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let created = self.get(key).map_or(Index::new(self.index), |stored| stored.created);
        let version = Version { index: Index::new(self.index), op: self.changes };
        self.changes += 1;
        let mut stored = StoredValue::new(Bytes::copy_from_slice(value), version, created);
        stored.deadline_ms = deadline_ms;
        if self.is_expired(&stored) {
            self.pairs.remove(key);
        } else {
            self.pairs.insert(key.to_vec(), stored);
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<StoredValue> {
        let present = self.get(key);
        self.pairs.remove(key);
        self.changes += u32::from(present.is_some());
        present
    }

    fn one(&mut self, op: &Op<'_>) -> Outcome {
        match *op {
            Op::Put { key, value, condition, deadline, want_previous } => {
                let previous = self.value(key);
                let done = self.allows(key, condition);
                let deadline_ms = match deadline {
                    Expiry::None => None,
                    Expiry::Keep => self.deadline(key),
                    Expiry::At(deadline_ms) => Some(deadline_ms),
                    Expiry::In(after_ms) => Some(self.after(after_ms.into())),
                    unknown => panic!("the twin does not know {unknown:?}"),
                };
                let outcome = answer(want_previous, previous, done);
                if done { self.within_memory(outcome, |twin| twin.write(key, value, deadline_ms)) } else { outcome }
            }
            Op::Delete { ref keys } => {
                Outcome::Count(keys.iter().filter(|key| self.remove(key).is_some()).count() as u64)
            }
            Op::Take { key } => {
                let value = self.remove(key).map(|stored| stored.value);
                Outcome::Previous { done: value.is_some(), value }
            }
            Op::DeleteRange { from, to } => {
                let keys: Vec<_> = self.pairs.keys().filter(|key| is_inside(key, from, to)).cloned().collect();
                Outcome::Count(keys.iter().filter(|key| self.remove(key).is_some()).count() as u64)
            }
            Op::Increment { key, by } => {
                let text = self.value(key).map_or("0".into(), |value| String::from_utf8_lossy(&value).into_owned());
                let number = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
                let Some(number) = number else { return Outcome::NotAnInteger };
                let Some(number) = number.checked_add(by) else { return Outcome::Overflow };
                self.rewrite(key, number.to_string().as_bytes(), Outcome::Integer(number))
            }
            Op::IncrementDecimal { key, by } => {
                let number = match Decimal::parse_rounded(&self.value(key).unwrap_or(Bytes::from_static(b"0"))) {
                    Ok(number) => number,
                    Err(DecimalError::NotANumber) => return Outcome::NotANumber,
                    Err(DecimalError::OutOfRange) => return Outcome::Overflow,
                    Err(unknown) => panic!("the twin does not know {unknown:?}"),
                };
                let Some(number) = number.rounded_add(by) else { return Outcome::Overflow };
                self.rewrite(key, number.to_string().as_bytes(), Outcome::Decimal(number))
            }
            Op::Append { key, value } => {
                let whole = [&self.value(key).unwrap_or_default(), value].concat();
                self.rewrite(key, &whole, Outcome::Length(whole.len() as u64))
            }
            Op::SetRange { key, offset, value } => {
                let mut whole = self.value(key).unwrap_or_default().to_vec();
                if value.is_empty() {
                    return Outcome::Length(whole.len() as u64);
                }
                if offset > VALUE_BYTES_MAX as u64 {
                    return Outcome::TooLarge;
                }
                for (at, byte) in (offset as usize..).zip(value) {
                    whole.resize(whole.len().max(at + 1), 0);
                    whole[at] = *byte;
                }
                self.rewrite(key, &whole, Outcome::Length(whole.len() as u64))
            }
            Op::PutMany { ref pairs, condition } => {
                if condition == PutManyCondition::IfNonePresent && pairs.iter().any(|(key, _)| self.get(key).is_some())
                {
                    return Outcome::NotDone;
                }
                self.within_memory(Outcome::Done, |twin| {
                    pairs.iter().for_each(|(key, value)| twin.write(key, value, None));
                })
            }
            Op::SetDeadline { key, deadline, condition, want_value } => {
                self.set_expiry(key, deadline, condition, want_value)
            }
            Op::ExpireIn { key, after_ms, condition, want_value } => {
                self.set_expiry(key, Some(self.after(after_ms.into())), condition, want_value)
            }
            Op::Clock => Outcome::Integer(self.clock_ms as i64),
            Op::Copy { from, to, if_absent, remove_source } => {
                let Some(source) = self.get(from) else { return Outcome::NoSource };
                if if_absent && self.get(to).is_some() {
                    return Outcome::NotDone;
                }
                if from == to {
                    return Outcome::Done;
                }
                self.within_memory(Outcome::Done, |twin| {
                    if remove_source {
                        twin.remove(from);
                    }
                    twin.write(to, &source.value, source.deadline_ms);
                })
            }
            Op::Get { key } => Outcome::Value(self.get(key)),
            Op::GetRange { key, first, last } => Outcome::Value(self.get(key).map(|mut stored| {
                let length = stored.value.len() as i64;
                let place = |at: i64| if at < 0 { 0.max(at + length) } else { at };
                let is_backward = first < 0 && last < first;
                let is_inside = |at: i64| !is_backward && place(first) <= at && at <= place(last);
                stored.value = (0..length).filter(|at| is_inside(*at)).map(|at| stored.value[at as usize]).collect();
                stored
            })),
            Op::Scan { from, to, limit } => {
                let inside =
                    self.pairs.iter().filter(|(key, stored)| is_inside(key, from, to) && !self.is_expired(stored));
                let owned = inside.map(|(key, stored)| (Bytes::copy_from_slice(key), stored.clone()));
                Outcome::Pairs(owned.take(limit as usize).collect())
            }
            Op::Clear | Op::ClearAll => {
                self.pairs.clear();
                self.changes += 1;
                Outcome::Done
            }
            Op::SetMemoryLimit { bytes } => {
                self.limit = bytes;
                Outcome::Done
            }
            Op::Transaction { .. } => unreachable!("not in a transaction"),
            ref unknown => panic!("the twin does not know {unknown:?}"),
        }
    }

    /// The time so many milliseconds after that of the entry.
    fn after(&self, ms: i128) -> u64 {
        (i128::from(self.clock_ms) + ms).clamp(0, u64::MAX.into()) as u64
    }

    fn set_expiry(
        &mut self,
        key: &[u8],
        deadline: Option<u64>,
        condition: ExpiryCondition,
        want_value: bool,
    ) -> Outcome {
        let previous = self.value(key);
        let done = previous.is_some() && allows_deadline(condition, self.deadline(key), deadline);
        let outcome = answer(want_value, previous.clone(), done);
        if let Some(value) = previous.filter(|_| done) {
            self.write(key, &value, deadline);
        }
        outcome
    }

    /// Writes a new value, and keeps the deadline.
    fn rewrite(&mut self, key: &[u8], value: &[u8], outcome: Outcome) -> Outcome {
        let deadline_ms = self.deadline(key);
        self.within_memory(outcome, |twin| twin.write(key, value, deadline_ms))
    }

    fn allows(&self, key: &[u8], condition: Condition<'_>) -> bool {
        let present = self.get(key);
        match condition {
            Condition::Always => true,
            Condition::IfAbsent => present.is_none(),
            Condition::IfPresent => present.is_some(),
            Condition::IfValue(value) => present.is_some_and(|stored| stored.value == value),
            Condition::IfVersion(version) => present.map(|stored| stored.version).unwrap_or_default() == version,
            unknown => panic!("the twin does not know {unknown:?}"),
        }
    }

    fn holds(&self, compare: &Compare<'_>) -> bool {
        let present = self.get(compare.key);
        let (is, operand) = match compare.target {
            // The value of the pair and the operand, as bytes with the same order.
            Target::Value(value) => match present {
                Some(stored) => (stored.value.to_vec(), value.to_vec()),
                None => return false,
            },
            Target::Version(version) => {
                let bytes =
                    |version: Version| [&version.index.get().to_be_bytes()[..], &version.op.to_be_bytes()].concat();
                (bytes(present.map(|stored| stored.version).unwrap_or_default()), bytes(version))
            }
            Target::Created(index) => {
                let bytes = |index: Index| index.get().to_be_bytes().to_vec();
                (bytes(present.map(|stored| stored.created).unwrap_or_default()), bytes(index))
            }
            Target::Present => (vec![u8::from(present.is_some())], vec![1]),
            Target::Range { to, sum } => {
                assert_eq!(sum, Sum::ZERO, "the twin has no hashes, but an empty range needs none");
                let is_empty = !self.pairs.keys().any(|key| is_inside(key, compare.key, to));
                let has_expired = self.pairs.values().any(|stored| self.is_expired(stored));
                let is_equal = is_empty && !has_expired;
                return match compare.relation {
                    Relation::Equal => is_equal,
                    Relation::NotEqual => !is_equal,
                    _ => false,
                };
            }
            unknown => panic!("the twin does not know {unknown:?}"),
        };
        match compare.relation {
            Relation::Equal => is == operand,
            Relation::NotEqual => is != operand,
            Relation::Less => is < operand,
            Relation::Greater => is > operand,
            unknown => panic!("the twin does not know {unknown:?}"),
        }
    }
}

fn answer(wanted: bool, value: Option<Bytes>, done: bool) -> Outcome {
    match (wanted, done) {
        (true, done) => Outcome::Previous { value, done },
        (false, true) => Outcome::Done,
        (false, false) => Outcome::NotDone,
    }
}

fn allows_deadline(condition: ExpiryCondition, before: Option<u64>, new: Option<u64>) -> bool {
    let never = u128::from(u64::MAX) + 1;
    let [before_ms, new_ms] = [before, new].map(|deadline| deadline.map_or(never, u128::from));
    match condition {
        ExpiryCondition::Always => true,
        ExpiryCondition::IfNone => before.is_none(),
        ExpiryCondition::IfAny => before.is_some(),
        ExpiryCondition::IfLater => new_ms > before_ms,
        ExpiryCondition::IfEarlier => new_ms < before_ms,
        unknown => panic!("the twin does not know {unknown:?}"),
    }
}

fn is_inside(key: &[u8], from: &[u8], to: Option<&[u8]>) -> bool {
    key >= from && to.is_none_or(|to| key < to)
}
