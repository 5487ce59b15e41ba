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

use crate::base::deadline::Deadline;
use crate::base::planted::{self, Mistake};
use crate::base::version::Version;
use crate::keyspace::applying::report::Report;
use crate::keyspace::applying::{Applying, Draft, is_collection, memory};
use crate::outcome::Outcome;
use crate::storage::pair::PairRef;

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
pub(crate) const PREFETCHED_PAIRS: usize = 64;

impl Applying<'_> {
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        condition: Condition<'_>,
        deadline: Deadline,
        want_previous: bool,
    ) -> Outcome {
        // Most puts depend on nothing, and save the lookup.
        let needs_present = condition != Condition::Always || want_previous || deadline == Deadline::Keep;
        let present = if needs_present { self.live(key) } else { None };
        if (want_previous || matches!(condition, Condition::IfValue(_))) && is_collection(present) {
            return Outcome::WrongType;
        }
        let done = holds(condition, present);
        let previous = present.filter(|_| want_previous).map(|pair| pair.value_bytes());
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

    /// The deadline that a put gives a key.
    fn deadline_ms<'p>(&self, deadline: Deadline, present: impl FnOnce() -> Option<PairRef<'p>>) -> Option<u64> {
        match deadline {
            Deadline::None => None,
            Deadline::Keep => present().and_then(|pair| pair.deadline_ms),
            Deadline::At(deadline_ms) => Some(deadline_ms),
            Deadline::In(after_ms) => {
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
        deadline: Deadline,
    ) -> Outcome {
        let mut present = pairs.iter().map(|(key, _)| self.live(key).is_some());
        let holds = match condition {
            PutManyCondition::Always => true,
            PutManyCondition::IfNonePresent => !present.any(|is_present| is_present),
            PutManyCondition::IfAllPresent => present.all(|is_present| is_present),
        };
        if !holds {
            return Outcome::NotDone;
        }
        // If even new keys would fit, no pair can be refused, and no savepoint is needed.
        let new_bytes = pairs.iter().map(|(key, value)| memory::pair_bytes(key, value.len())).sum();
        if self.may_grow_by(new_bytes) {
            self.write_all(pairs, deadline);
            return Outcome::Done;
        }
        self.put_many_or_undo(pairs, deadline)
    }

    /// Writes all pairs, and undoes them if the state is above the limit at the end. The total is
    /// known only then, because later pairs may be smaller than the pairs that they replace.
    fn put_many_or_undo(&mut self, pairs: &[(&[u8], &[u8])], deadline: Deadline) -> Outcome {
        let (savepoint, changes, value_bytes) = (self.store.savepoint(), self.changes, self.value_bytes);
        let before = self.store.memory_bytes();
        self.write_all(pairs, deadline);
        if self.store.memory_bytes() <= before || self.may_grow_by(0) {
            return Outcome::Done;
        }
        self.store.restore(savepoint);
        (self.changes, self.value_bytes) = (changes, value_bytes);
        Outcome::OutOfMemory
    }

    fn write_all(&mut self, pairs: &[(&[u8], &[u8])], deadline: Deadline) {
        for chunk in pairs.chunks(PREFETCHED_PAIRS) {
            self.store.prefetch(chunk.iter().map(|(key, _)| *key));
            for (key, value) in chunk {
                self.write(key, Draft::new(*value, self.deadline_ms(deadline, || self.live(key))), report_of(deadline));
            }
        }
    }
}

fn report_of(deadline: Deadline) -> Report {
    let has_expiry = matches!(deadline, Deadline::At(_) | Deadline::In(_));
    Report::whole(if has_expiry { &["set", "expire"] } else { &["set"] }, deadline.into())
}

/// The table above.
fn holds(condition: Condition<'_>, present: Option<PairRef<'_>>) -> bool {
    match condition {
        Condition::Always => true,
        Condition::IfAbsent => present.is_none(),
        Condition::IfPresent => present.is_some(),
        Condition::IfValue(value) => present.is_some_and(|pair| pair.value == value),
        Condition::IfVersion(version) => present.map_or(Version::default(), |pair| pair.version) == version,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kv_wal::Index;

    #[test]
    fn every_condition_on_every_pair() {
        let version = |index| Version { index: Index::new(index), op: 0 };
        let pair = |value: &'static [u8], index| PairRef::new(value, version(index), Index::new(1), None);
        let found = [None, Some(pair(b"v", 7)), Some(pair(b"v", 8)), Some(pair(b"w", 7)), Some(pair(b"w", 8))];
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
            let held = found.map(|pair| holds(condition, pair));
            assert_eq!(held, expected, "{condition:?}");
        }
    }
}
