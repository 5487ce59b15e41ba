//! Transactions: conditions on the state before them, and ops that run without other ops in
//! between.
//!
//! A transaction that may fail keeps an [undo log](crate::keyspace::undo). After a rollback, all
//! keys, expiry times and digests are as before. The clock and the removal of expired keys are not
//! undone, because they belong to the entry and happen before the transaction.
//!
//! Redis clients expect the ops after a failed one to run, and etcd clients expect all or nothing.
//! So a field of the transaction chooses. Either way, a failed op has changed nothing, and a false
//! condition is no failure. Clients choose the ops, so the limits apply to the whole entry, and
//! transactions cannot be nested.

use std::cmp::Ordering;

use crate::base::kind::Kind;
use crate::base::limits::{
    OP_BYTES_MAX, OUTCOME_BYTES_MAX, TRANSACTION_COPIED_BYTES_MAX, TRANSACTION_OPS_MAX, TRANSACTION_VALUE_BYTES_MAX,
};
use crate::base::planted::{self, Mistake};
use crate::keyspace::allowance::Allowance;
use crate::keyspace::applying::memory::Limits;
use crate::keyspace::applying::{Applying, OUTCOME_HEADER_BYTES_MAX};
use crate::op::condition::{Compare, Failure, Relation, Target};
use crate::op::{Op, strict};
use crate::outcome::Outcome;
use crate::storage::digest::Sum;
use crate::storage::value::StoredValueRef;
use crate::types::string::put::PREFETCHED_KEYS;

impl Applying<'_> {
    /// Whether all conditions hold.
    pub(super) fn all_hold(&self, conditions: &[Compare<'_>]) -> bool {
        let checked = if planted::is(Mistake::FirstConditionOnly) { 1 } else { conditions.len() };
        conditions.iter().take(checked).all(|compare| match compare.target {
            Target::Range { to, sum } => match compare.relation {
                Relation::Equal => self.is_unchanged(compare.key, to, sum),
                Relation::NotEqual => !self.is_unchanged(compare.key, to, sum),
                Relation::Less | Relation::Greater => false,
            },
            Target::VersionIn(space, _) => holds(compare, self.store.get_in(space, compare.key)),
            _ => holds(compare, self.live(compare.key)),
        })
    }

    /// Whether the live pairs of a range are still those of a view in which they had this sum.
    ///
    /// The sum is that of the stored keys. Some of them may have expired since, which it does not
    /// show. So no expired key may be stored at all: finding those of the range could take long.
    fn is_unchanged(&self, from: &[u8], to: Option<&[u8]>, sum: Sum) -> bool {
        let has_expired = self.store.next_expiry_ms().is_some_and(|first| self.has_passed(Some(first)));
        !has_expired && self.store.has_sums() && self.store.range_digest(from, to).sum == sum
    }

    pub(super) fn transaction(&mut self, held: bool, ops: &[Op<'_>], failure: Failure) -> Outcome {
        if failure != Failure::Strict && self.limits.are_absent() && ops.iter().all(cannot_fail) {
            return Outcome::Transaction { held, outcomes: self.run_all(ops) };
        }
        self.store.begin_undo_log();
        let result = self.run_within_limits(ops, failure);
        if result.is_err() && !planted::is(Mistake::FailedTransactionKept) {
            self.store.roll_back();
            // The transaction is the whole entry, so no change of the entry remains.
            self.changes = 0;
        }
        self.store.end_undo_log();
        result.map_or_else(|failed| failed, |outcomes| Outcome::Transaction { held, outcomes })
    }

    /// Returns the outcome of each op, or that of a transaction that must be undone.
    fn run_within_limits(&mut self, ops: &[Op<'_>], failure: Failure) -> Result<Vec<Outcome>, Outcome> {
        let mut allowance = Allowance::default();
        match failure {
            Failure::Undo | Failure::GoOn | Failure::Strict | Failure::StrictOnParts => {}
            Failure::GoOnWithinLimits => {
                allowance = Allowance::new(self.store, self.limits.op_bytes);
                self.limits.op_bytes = self.limits.budget_bytes;
                self.limits.checks_spaces = false;
            }
            Failure::UndoWithoutMemoryLimit => self.limits = Limits::default(),
        }
        self.counts_copies = matches!(failure, Failure::GoOnWithinLimits | Failure::UndoWithoutMemoryLimit);
        let mut outcomes = Vec::with_capacity(ops.len());
        let mut bytes = OUTCOME_HEADER_BYTES_MAX;
        for (number, op) in (0..).zip(ops) {
            let outcome = self.run(op);
            let outcome = strict::miss(failure, op, &outcome, self.store).unwrap_or(outcome);
            bytes += outcome.encoded_bytes();
            let has_written_too_much =
                self.value_bytes > TRANSACTION_VALUE_BYTES_MAX || self.copied_bytes > TRANSACTION_COPIED_BYTES_MAX;
            if bytes - self.shared_bytes > OUTCOME_BYTES_MAX || has_written_too_much {
                return Err(Outcome::TooLarge);
            }
            // Only the budget refuses an op of such a transaction, and a limit a swap.
            if failure == Failure::GoOnWithinLimits && matches!(outcome, Outcome::OutOfMemory | Outcome::SpaceFull(_)) {
                return Err(outcome);
            }
            if self.exceeds_budget() {
                return Err(Outcome::OutOfMemory);
            }
            if undoes(failure, &outcome) {
                return Err(Outcome::Failed { op: number, outcome: Box::new(outcome) });
            }
            outcomes.push(outcome);
        }
        allowance.refusal(self.store).map_or(Ok(outcomes), Err)
    }

    /// Needs no undo log.
    fn run_all(&mut self, ops: &[Op<'_>]) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(ops.len());
        for ops in ops.chunks(PREFETCHED_KEYS) {
            self.store
                .prefetch(ops.iter().filter_map(|op| if let Op::Put { key, .. } = op { Some(*key) } else { None }));
            outcomes.extend(ops.iter().map(|op| self.run(op)));
        }
        outcomes
    }

    /// The [weight](crate::Store::apply_decoded) of the op that has run as the whole entry.
    pub(super) fn weight(&self, outcome: &Outcome) -> u64 {
        // Outside of a transaction, a write to a large value counts its whole length. That covers
        // the copy that it may need inside of one.
        let bytes = self.value_bytes + self.copied_bytes + self.scanned_bytes + outcome.encoded_bytes();
        bytes as u64 + self.ranged_keys + self.scanned_keys
    }
}

/// Whether only the memory limit can refuse an op, and any number of such ops keep the limits of a
/// transaction: they write only their own bytes, and their outcomes are short.
fn cannot_fail(op: &Op<'_>) -> bool {
    const { assert!(OP_BYTES_MAX <= TRANSACTION_VALUE_BYTES_MAX && 16 * TRANSACTION_OPS_MAX < OUTCOME_BYTES_MAX) };
    match op {
        Op::Put { .. } => op.is_blind(),
        Op::Delete { .. } => true,
        Op::InSpace { op, .. } => cannot_fail(op),
        _ => false,
    }
}

/// Whether an op with this outcome undoes its transaction.
fn undoes(failure: Failure, outcome: &Outcome) -> bool {
    match failure {
        Failure::Undo | Failure::UndoWithoutMemoryLimit | Failure::Strict | Failure::StrictOnParts => {
            outcome.is_failure()
        }
        Failure::GoOnWithinLimits => *outcome == Outcome::TooLarge,
        Failure::GoOn => false,
    }
}

/// Whether the key, or its absence, has the relation to the operand. An absent key has version 0.0
/// and creation index 0. No comparison with its value holds. Ranges are compared elsewhere.
pub(crate) fn holds(compare: &Compare<'_>, present: Option<StoredValueRef<'_>>) -> bool {
    let order = match compare.target {
        Target::Value(value) => {
            present.filter(|stored| stored.kind() == Kind::String).map(|stored| stored.value[..].cmp(value))
        }
        Target::Version(version) | Target::VersionIn(_, version) => {
            Some(present.map_or_else(Default::default, |stored| stored.version).cmp(&version))
        }
        Target::Created(index) => Some(present.map_or_else(Default::default, |stored| stored.created).cmp(&index)),
        Target::Present => Some(present.is_some().cmp(&true)),
        Target::Range { .. } => None,
    };
    order.is_some_and(|order| match compare.relation {
        Relation::Equal => order == Ordering::Equal,
        Relation::NotEqual => order != Ordering::Equal,
        Relation::Less => order == Ordering::Less,
        Relation::Greater => order == Ordering::Greater,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;
    use kv_wal::Index;

    /// Compares every target with operands that are less, equal and greater, and for an absent key,
    /// in every relation.
    #[test]
    fn every_comparison() {
        let version = |index, op| Version { index: Index::new(index), op };
        let stored = StoredValueRef::new(b"mm", version(5, 5), Index::new(3), None);
        let (equal, less, greater) =
            ([true, false, false, false], [false, true, true, false], [false, true, false, true]);
        let never = [false; 4];
        // The results for a present and for an absent key: Equal, NotEqual, Less, Greater.
        let table = [
            (Target::Value(b"m"), greater, never),
            (Target::Value(b"mm"), equal, never),
            (Target::Value(b"n"), less, never),
            (Target::Value(b""), greater, never),
            (Target::Version(version(5, 4)), greater, less),
            (Target::Version(version(5, 5)), equal, less),
            (Target::Version(version(6, 0)), less, less),
            (Target::Version(version(0, 0)), greater, equal),
            (Target::Created(Index::new(2)), greater, less),
            (Target::Created(Index::new(3)), equal, less),
            (Target::Created(Index::new(4)), less, less),
            (Target::Created(Index::ZERO), greater, equal),
            (Target::Present, equal, less),
        ];
        for (target, present, absent) in table {
            let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
            let compare = |relation| Compare { key: b"k", target, relation };
            assert_eq!(relations.map(|relation| holds(&compare(relation), Some(stored))), present, "{target:?}");
            assert_eq!(relations.map(|relation| holds(&compare(relation), None)), absent, "{target:?}, absent");
        }
    }
}
