//! Puts of one key and of many keys.
//!
//! The table says when a put happens:
//!
//! | condition | key absent | key present |
//! |---|---|---|
//! | `Always` | yes | yes |
//! | `IfAbsent` | yes | no |
//! | `IfPresent` | no | yes |
//! | `IfValue` | no | if the value is this one |
//! | `IfVersion` | if it is 0.0 | if the version is this one |

use crate::base::expiry::Expiry;
use crate::base::planted::{self, Mistake};
use crate::base::version::Version;
use crate::keyspace::applying::report::Report;
use crate::keyspace::applying::{Applying, Draft, is_collection, memory};
use crate::outcome::Outcome;
use crate::storage::value::StoredValueRef;

/// When a put happens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition<'a> {
    /// Whether or not the key is present.
    #[default]
    Always,
    /// Only if the key is absent.
    IfAbsent,
    /// Only if the key is present.
    IfPresent,
    /// Only if the key is present and has this value.
    IfValue(&'a [u8]),
    /// Only if the key has this version. An absent key has version 0.0.
    IfVersion(Version),
}

/// When a put of many keys happens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutManyCondition {
    /// Whether or not keys are present.
    #[default]
    Always,
    /// Only if none of the keys is present.
    IfNonePresent,
    /// Only if all of the keys are present. Since [level 4](crate::Op#levels).
    IfAllPresent,
}

/// How many pairs of one op are prefetched at a time.
pub(crate) const PREFETCHED_KEYS: usize = 64;

impl PutManyCondition {
    /// In the order of their bytes.
    pub(crate) const ALL: [Self; 3] = [Self::Always, Self::IfNonePresent, Self::IfAllPresent];

    pub(crate) fn holds(self, mut present: impl Iterator<Item = bool>) -> bool {
        match self {
            PutManyCondition::Always => true,
            PutManyCondition::IfNonePresent => !present.any(|is_present| is_present),
            PutManyCondition::IfAllPresent => present.all(|is_present| is_present),
        }
    }
}

impl Applying<'_> {
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
        deadline: Expiry,
        want_previous: bool,
    ) -> Outcome {
        // Most puts depend on nothing, and save the lookup.
        let needs_present = condition != Condition::Always || want_previous || deadline == Expiry::Keep;
        let present = if needs_present { self.live(key) } else { None };
        if (want_previous || matches!(condition, Condition::IfValue(_))) && is_collection(present) {
            return Outcome::WrongType;
        }
        let done = holds(condition, present);
        let previous = present.filter(|_| want_previous).map(|stored| stored.value_bytes());
        let outcome = match (want_previous, done) {
            (true, done) => Outcome::Previous { value: previous, done },
            (false, true) => Outcome::Done,
            (false, false) => Outcome::NotDone,
        };
        if !done {
            return outcome;
        }
        self.write_if_allowed(
            key,
            Draft::new(value, self.deadline_ms(deadline, || present)),
            report_of(deadline),
            outcome,
        )
    }

    /// The expiry time that a put gives a key.
    fn deadline_ms<'p>(&self, deadline: Expiry, present: impl FnOnce() -> Option<StoredValueRef<'p>>) -> Option<u64> {
        match deadline {
            Expiry::None => None,
            Expiry::Keep => present().and_then(|stored| stored.deadline_ms),
            Expiry::At(deadline_ms) => Some(deadline_ms),
            Expiry::In(after_ms) => {
                let is_wrong = planted::is(Mistake::DeadlineInWholeSeconds);
                let after_ms = if is_wrong { after_ms / 1000 * 1000 } else { after_ms };
                Some(self.store.now_ms().saturating_add(after_ms))
            }
        }
    }

    pub(crate) fn put_many(
        &mut self,
        pairs: &[(&[u8], &[u8])],
        condition: PutManyCondition,
        deadline: Expiry,
    ) -> Outcome {
        if !condition.holds(pairs.iter().map(|(key, _)| self.live(key).is_some())) {
            return Outcome::NotDone;
        }
        // If even new keys would fit, no key can be refused, and no savepoint is needed.
        let new_bytes = pairs.iter().map(|(key, value)| memory::counted_bytes(key, value.len())).sum();
        if self.may_grow_by(new_bytes) {
            self.write_all(pairs, deadline);
            return Outcome::Done;
        }
        self.put_many_or_undo(pairs, deadline)
    }

    /// Writes all keys, and undoes them if the state is above the limit at the end. The total is
    /// known only then, because later values may be smaller than the values that they replace.
    fn put_many_or_undo(&mut self, pairs: &[(&[u8], &[u8])], deadline: Expiry) -> Outcome {
        let savepoint = self.store.savepoint();
        let changes = self.changes;
        let value_bytes = self.value_bytes;
        let before = self.store.data_bytes();
        self.write_all(pairs, deadline);
        if self.store.data_bytes() <= before || self.may_grow_by(0) {
            return Outcome::Done;
        }
        self.store.restore(savepoint);
        (self.changes, self.value_bytes) = (changes, value_bytes);
        Outcome::OutOfMemory
    }

    fn write_all(&mut self, pairs: &[(&[u8], &[u8])], deadline: Expiry) {
        for chunk in pairs.chunks(PREFETCHED_KEYS) {
            self.store.prefetch(chunk.iter().map(|(key, _)| *key));
            for (key, value) in chunk {
                self.write(key, Draft::new(*value, self.deadline_ms(deadline, || self.live(key))), report_of(deadline));
            }
        }
    }
}

fn report_of(deadline: Expiry) -> Report {
    let has_expiry = matches!(deadline, Expiry::At(_) | Expiry::In(_));
    Report::replacement(if has_expiry { &["set", "expire"] } else { &["set"] }, deadline.into())
}

/// The table above.
fn holds(condition: Condition<'_>, present: Option<StoredValueRef<'_>>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::IfAbsent => present.is_none(),
        Condition::IfPresent => present.is_some(),
        Condition::IfValue(value) => present.is_some_and(|stored| stored.value == value),
        Condition::IfVersion(version) => present.map_or(Version::default(), |stored| stored.version) == version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv_wal::Index;

    #[test]
    fn every_condition_on_every_pair() {
        let version = |index| Version { index: Index::new(index), op: 0 };
        let stored = |value: &'static [u8], index| StoredValueRef::new(value, version(index), Index::new(1), None);
        let found = [None, Some(stored(b"v", 7)), Some(stored(b"v", 8)), Some(stored(b"w", 7)), Some(stored(b"w", 8))];
        // One column for each of `found`.
        let table = [
            (Condition::Always, [true, true, true, true, true]),
            (Condition::IfAbsent, [true, false, false, false, false]),
            (Condition::IfPresent, [false, true, true, true, true]),
            (Condition::IfValue(b"v"), [false, true, true, false, false]),
            (Condition::IfValue(b""), [false; 5]),
            (Condition::IfVersion(version(7)), [false, true, false, true, false]),
            (Condition::IfVersion(version(0)), [true, false, false, false, false]),
        ];
        for (condition, expected) in table {
            let held = found.map(|stored| holds(condition, stored));
            assert_eq!(held, expected, "{condition:?}");
        }
    }
}
