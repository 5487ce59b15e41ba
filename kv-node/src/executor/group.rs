//! The transaction that replicates what tasks have written.
//!
//! It sets each key that they have changed to its new value. So a hundred scripts that increment
//! one key cost the replicas one op. But a short op that changes a part of a long value stays as it
//! is.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::{
    Compare, Condition, Deadline, Failure, Index, Op, OpError, PutManyCondition, ReadView, Relation, Sum,
    TRANSACTION_CONDITIONS_MAX, Target, Version,
};

use crate::command::{unchanged, version_of};
use crate::submit::LEVEL_OF_WHOLE_UNITS;
use crate::witness::Witness;

/// Up to so many ops of a group may be replicated as they are. The values that they write must be
/// within the limit of a transaction.
pub(super) const OPS_AS_THEY_ARE_MAX: usize = 2;
/// Most bytes that an op needs for a pair, beside key and value.
const PAIR_BYTES_MAX: usize = 32;

/// The state before and after all tasks.
pub(super) struct Span {
    pub(super) before: ReadView,
    /// The last entry in `before`.
    pub(super) applied: Index,
    pub(super) after: ReadView,
    /// The feature level of the store.
    pub(super) level: u16,
}

impl Span {
    /// The key of the witness for these conditions, if one of them is on a range.
    fn witness(&self, conditions: &[Compare<'_>]) -> Option<Vec<u8>> {
        let count = |compare: &Compare<'_>| match compare.target {
            Target::Range { to, .. } => Some(self.before.range_digest(compare.key, to).count),
            _ => None,
        };
        let counts: Vec<u64> = conditions.iter().filter_map(count).collect();
        (!counts.is_empty())
            .then(|| Witness { applied: self.applied, clock_ms: self.before.clock_ms(), counts }.to_key())
    }
}

/// A key that may have changed.
pub(super) struct Changed {
    pub(super) key: Bytes,
    /// Whether its deadline counts from the time of the entry. The clock of the node that has run
    /// the tasks may differ from that of the leader, and must decide no deadline.
    pub(super) expires_in: bool,
}

/// Tasks that are confirmed or fail together.
#[derive(Default)]
pub(super) struct Group {
    pub(super) tasks: Vec<usize>,
    /// The versions that these keys must still have.
    pub(super) conditions: BTreeMap<Bytes, Version>,
    /// The sum that all pairs must still have.
    pub(super) everything: Option<Sum>,
    pub(super) changed: Vec<Changed>,
    /// Whether all pairs were removed at some time.
    pub(super) clears: bool,
    /// Whether a task may leave the state above the memory limit.
    pub(super) is_exempt: bool,
    /// How many ops have changed something.
    pub(super) changes_count: usize,
    /// All of them, if they are few.
    pub(super) ops: Vec<Bytes>,
}

impl Group {
    /// Whether it changes nothing.
    pub(super) fn only_reads(&self) -> bool {
        self.changes_count == 0
    }

    /// Whether the conditions hold in this state.
    pub(super) fn holds_in(&self, view: &ReadView) -> bool {
        self.conditions.iter().all(|(key, version)| version_of(view, key) == *version)
            && self.everything.is_none_or(|sum| view.range_digest(b"", None).sum == sum)
    }

    /// The transaction that makes the changes if the conditions hold.
    pub(super) fn op(&self, span: &Span) -> Result<Bytes, OpError> {
        let conditions = self.compares(&span.before);
        let witness = span.witness(&conditions);
        let op = Op::Transaction {
            conditions,
            then: self.changes(span)?,
            otherwise: witness.iter().map(|key| Op::Get { key }).collect(),
            failure: self.failure(span),
        };
        let op = op.encode()?;
        if op.len() > COMMAND_BYTES_MAX { Err(OpError::TooLong { bytes: op.len() }) } else { Ok(op.into()) }
    }

    /// The ops have succeeded on the copy, so under the conditions only the memory limit can refuse
    /// them.
    fn failure(&self, span: &Span) -> Failure {
        if span.before.memory_limit_bytes().is_none() || span.level < LEVEL_OF_WHOLE_UNITS {
            Failure::Undo
        } else if self.is_exempt {
            Failure::UndoWithoutMemoryLimit
        } else {
            Failure::GoOnWithinLimits
        }
    }

    fn compares(&self, before: &ReadView) -> Vec<Compare<'_>> {
        let range = |key, to, sum| Compare { key, target: Target::Range { to, sum }, relation: Relation::Equal };
        let ends = self.conditions.first_key_value().zip(self.conditions.last_key_value());
        let mut compares: Vec<Compare<'_>> = match ends {
            // So many keys have one condition together: no pair from the first to the last has
            // changed.
            Some(((first, _), (last, version))) if self.conditions.len() >= TRANSACTION_CONDITIONS_MAX => {
                let sum = before.range_digest(first, Some(last)).sum;
                vec![range(&first[..], Some(&last[..]), sum), unchanged(last, *version)]
            }
            _ => self.conditions.iter().map(|(key, version)| unchanged(key, *version)).collect(),
        };
        compares.extend(self.everything.map(|sum| range(b"", None, sum)));
        compares
    }

    fn changes<'a>(&'a self, span: &'a Span) -> Result<Vec<Op<'a>>, OpError> {
        let (mut removed, mut pairs, mut expiring) = (Vec::new(), Vec::new(), Vec::new());
        let mut bytes = 0;
        for Changed { key, expires_in } in &self.changed {
            let (before, after) = (span.before.get(key), span.after.get(key));
            // Without the condition that the key has this version, others may have changed it.
            let is_same =
                self.conditions.contains_key(key) && version_of(&span.after, key) == version_of(&span.before, key);
            if is_same && !self.clears {
                continue;
            }
            bytes += key.len() + PAIR_BYTES_MAX + after.map_or(0, |pair| pair.value.len());
            // A key that was absent in between counts as created anew.
            if after.is_none_or(|pair| before.is_some_and(|before| before.created != pair.created)) {
                removed.push(&key[..]);
            }
            let Some(pair) = after else { continue };
            match pair.deadline_ms {
                None => pairs.push((&key[..], pair.value)),
                Some(deadline_ms) => expiring.push(Op::Put {
                    key,
                    value: pair.value,
                    condition: Condition::Always,
                    deadline: if *expires_in {
                        Deadline::In(deadline_ms.saturating_sub(span.after.clock_ms()))
                    } else {
                        Deadline::At(deadline_ms)
                    },
                    want_previous: false,
                }),
            }
        }
        let is_complete = self.ops.len() == self.changes_count && self.changes_count <= OPS_AS_THEY_ARE_MAX;
        // If the deadline that the first op sets has passed when the entry is applied, this op
        // removes the key. The second one would then create it anew, not continue with its value.
        let may_remove = self.ops.len() > 1 && sets_fixed_deadline(&self.ops[0]);
        if is_complete && !may_remove && self.ops.iter().map(Bytes::len).sum::<usize>() <= bytes {
            return self.ops.iter().map(|op| Op::decode(op)).collect();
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

/// Whether an op sets a deadline that does not count from the time of its entry.
fn sets_fixed_deadline(op: &[u8]) -> bool {
    matches!(Op::decode(op), Ok(Op::Put { deadline: Deadline::At(_), .. } | Op::SetDeadline { deadline: Some(_), .. }))
}

#[cfg(test)]
mod tests {
    use kv_store::{DeadlineCondition, Store};

    use super::*;
    use crate::command::KeyUse;
    use crate::executor::attempt::Attempt;

    fn put(key: &[u8], deadline: Deadline) -> Op<'_> {
        Op::Put { key, value: b"1", condition: Condition::Always, deadline, want_previous: false }
    }

    #[test]
    fn changes_that_no_entry_can_hold_are_refused() {
        let value = vec![0; COMMAND_BYTES_MAX / 2];
        for (keys, is_refused) in [(&["a"][..], false), (&["a", "b"], true), (&["a", "b", "c"], true)] {
            let mut attempt = Attempt::new(Store::new([7; 32]), Index::ZERO, 1000);
            attempt.begin_task();
            for key in keys {
                let name = Bytes::from_static(key.as_bytes());
                attempt.write(std::slice::from_ref(&name));
                let pairs = vec![(&name[..], &value[..])];
                let op = Op::PutMany { pairs, condition: PutManyCondition::Always };
                attempt.apply(op.encode().unwrap().into(), &KeyUse::Write(vec![name.clone()]));
            }
            let (groups, span) = attempt.into_groups();
            let refused = groups.iter().any(|group| matches!(group.op(&span), Err(OpError::TooLong { .. })));
            assert_eq!(refused, is_refused, "{keys:?}");
        }
    }

    /// Time stands still while a script runs, so its second op sees the key. The entry comes later.
    #[test]
    fn a_deadline_that_passes_before_the_entry_removes_what_later_ops_have_written() {
        let until = |deadline| Op::SetDeadline {
            key: b"k",
            deadline: Some(deadline),
            condition: DeadlineCondition::Always,
            want_value: false,
        };
        for (first, is_left) in [
            (put(b"k", Deadline::At(1200)), false),
            (put(b"k", Deadline::At(1400)), true),
            (until(1200), false),
            (until(1400), true),
        ] {
            let mut store = Store::new([7; 32]);
            store.apply(Index::new(1), 1000, &put(b"k", Deadline::None).encode().unwrap());
            let mut attempt = Attempt::new(store.fork(), Index::new(1), 1000);
            attempt.begin_task();
            let key = [Bytes::from_static(b"k")];
            for op in [&first, &Op::Increment { key: b"k", by: 1 }] {
                attempt.write(&key);
                attempt.apply(op.encode().unwrap().into(), &KeyUse::Write(key.to_vec()));
            }
            let (groups, span) = attempt.into_groups();
            store.apply(Index::new(2), 1300, &groups[0].op(&span).unwrap());
            let left = store.get(b"k").map(|pair| pair.value.to_vec());
            assert_eq!(left, is_left.then(|| b"2".to_vec()), "{first:?}");
        }
    }

    /// The entry comes 300 ms after the tasks.
    #[test]
    fn deadlines_count_from_the_time_of_the_entry() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        store.apply(Index::new(1), 1000, &put(b"old", Deadline::At(9000)).encode().unwrap());
        let mut attempt = Attempt::new(store.fork(), Index::new(1), 1000);
        attempt.begin_task();
        for (op, keys) in [
            (put(b"in", Deadline::In(500)), &["in"][..]),
            (put(b"at", Deadline::At(5000)), &["at"][..]),
            (Op::Increment { key: b"old", by: 1 }, &["old"][..]),
            (Op::Copy { from: b"in", to: b"copy", if_absent: false, remove_source: false }, &["in", "copy"][..]),
        ] {
            let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
            attempt.write(&keys);
            attempt.apply(op.encode().unwrap().into(), &KeyUse::Write(keys));
        }
        let (groups, span) = attempt.into_groups();
        assert_eq!(groups.len(), 1);
        store.apply(Index::new(2), 1300, &groups[0].op(&span).unwrap());
        let deadlines = ["in", "at", "old", "copy"].map(|key| store.get(key.as_bytes()).unwrap().deadline_ms);
        assert_eq!(deadlines, [Some(1800), Some(5000), Some(9000), Some(1800)]);
    }
}
