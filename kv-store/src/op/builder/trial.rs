//! Strict transactions, and those on parts of documents, for a `DurableStore`. They are made of ops
//! below level 8, so that earlier releases can open its directory.
//!
//! The transaction is tried on a fork of a state that has every acknowledged write. A refusal or a
//! failure there is final, because it is only a read. Otherwise the transaction is executed on the
//! condition that the keys which decided the trial still have their versions. If one has changed,
//! the caller begins again.
//!
//! An op that removes a field or a member is preceded by a requirement instead. Other writes to
//! its key are then no conflict.

use std::collections::BTreeSet;

use kv_wal::Index;

use super::{Transaction, TransactionOutcome};
use crate::base::limits::{OpError, TRANSACTION_COPIED_BYTES_MAX};
use crate::base::version::Version;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::op::condition::{Compare, Failure, Relation, Target};
use crate::op::effects::Effect;
use crate::op::strict;
use crate::outcome::Outcome;

/// The result of [`Transaction::try_on`].
#[derive(Debug)]
pub(crate) enum Trial<'a> {
    /// The transaction is refused or fails. Nothing has to be written.
    Ended(Result<TransactionOutcome, Outcome>),
    /// Execute this op, and pass its outcome to [`Transaction::outcome_after_trial`].
    Passed(Op<'a>),
}

impl<'a> Transaction<'a> {
    /// Whether it needs [`Transaction::try_on`] below the level of [`Transaction::to_op`].
    pub(crate) fn needs_trial(&self) -> bool {
        !self.parts.is_empty() || self.ops.iter().any(|op| self.can_miss(op))
    }

    fn can_miss(&self, op: &Op<'_>) -> bool {
        strict::can_miss(self.mode(), op)
    }

    /// Tries the transaction on a fork of a store, as its next entry.
    ///
    /// # Errors
    ///
    /// The transaction exceeds a limit.
    pub(crate) fn try_on(&self, mut fork: Store, index: Index) -> Result<Trial<'a>, OpError> {
        let guarded = self.guarded_op(self.guards(&fork));
        // Only the real entry evicts keys and meets the memory limit.
        fork.set_trial_limit(fork.memory_bytes() + TRANSACTION_COPIED_BYTES_MAX as u64);

        let conditions = self.to_op_with(Vec::new(), Failure::Undo).encode()?;
        match self.outcome_with(&[], fork.apply(index, 0, &conditions)) {
            Ok(TransactionOutcome::Done { .. }) => {}
            ended => return Ok(Trial::Ended(ended)),
        }
        for &(condition, part) in &self.parts {
            let ended = match part.requirement().holds(fork.get(&part.key)) {
                Ok(true) => continue,
                Ok(false) => Ok(TransactionOutcome::Refused { condition, version: Version::default() }),
                Err(_) => Err(Outcome::WrongType),
            };
            return Ok(Trial::Ended(ended));
        }

        fork.stop_hashing();
        let tried_count = self.ops.iter().rposition(|op| self.can_miss(op)).map_or(0, |last| last + 1);
        for (position, op) in (0..).zip(&self.ops[..tried_count]) {
            let outcome = if crosses_spaces(op) { Outcome::Invalid } else { fork.apply(index, 0, &op.encode()?) };
            let outcome = strict::miss(self.mode(), op, &outcome, &fork).unwrap_or(outcome);
            if outcome.is_failure() {
                return Ok(Trial::Ended(Err(Outcome::Failed { op: position, outcome: Box::new(outcome) })));
            }
        }
        Ok(Trial::Passed(guarded))
    }

    /// Reads the outcome of the op of a trial. `None` if the state has changed since the trial:
    /// nothing was written then.
    pub(crate) fn outcome_after_trial(&self, outcome: Outcome) -> Option<Result<TransactionOutcome, Outcome>> {
        let mut are_own = self.guarded_ops().into_iter().map(|(_, is_own)| is_own);
        let own_outcome = match outcome {
            Outcome::Transaction { held: false, .. } => return None,
            Outcome::Transaction { held, mut outcomes } => {
                outcomes.retain(|_| are_own.next() == Some(true));
                Outcome::Transaction { held, outcomes }
            }
            Outcome::Failed { op, outcome } => {
                Outcome::Failed { op: are_own.take(op as usize).map(u32::from).sum(), outcome }
            }
            other => other,
        };
        Some(self.outcome_with(&[], own_outcome))
    }

    fn guarded_op(&self, mut conditions: Vec<Compare<'a>>) -> Op<'a> {
        conditions.extend(&self.conditions);
        let then = self.guarded_ops().into_iter().map(|(op, _)| op).collect();
        Op::Transaction { conditions, then, otherwise: Vec::new(), failure: Failure::Undo }
    }

    /// The ops to execute, and for each whether the program has added it.
    fn guarded_ops(&self) -> Vec<(Op<'a>, bool)> {
        let mut all: Vec<_> = self.requirements.iter().map(|(_, op)| (op.clone(), true)).collect();
        for op in &self.ops {
            if self.is_strict
                && let Some(requirement) = requirement_of(op)
            {
                all.push((requirement, false));
            }
            all.push((op.clone(), true));
        }
        all
    }

    /// The conditions under which another state gives the same trial as this one.
    fn guards(&self, view: &ReadView) -> Vec<Compare<'a>> {
        let mut keys = BTreeSet::new();
        // Backwards, because an op also depends on the earlier ones that write its keys.
        for op in self.ops.iter().rev() {
            let written = written_keys(op);
            let is_decisive = self.can_miss(op) && requirement_of(op).is_none();
            if !is_decisive && !written.iter().any(|key| keys.contains(key)) {
                continue;
            }
            if reads_other_keys(op) {
                let target = Target::Range { to: None, sum: view.range_digest(b"", None).sum };
                return vec![Compare { key: b"", target, relation: Relation::Equal }];
            }
            keys.extend(written);
        }
        keys.extend(self.parts.iter().map(|&(_, part)| &part.key[..]));

        let is_unchanged = |key| {
            let version = view.get(key).map_or_else(Version::default, |stored| stored.version);
            Compare { key, target: Target::Version(version), relation: Relation::Equal }
        };
        keys.into_iter().map(is_unchanged).collect()
    }
}

/// An op that fails exactly if this one would find nothing, if there is one.
fn requirement_of<'a>(op: &Op<'a>) -> Option<Op<'a>> {
    let Op::Collection { key, op } = op else { return None };
    Some(op.requirement()?.on(key))
}

fn written_keys<'a>(op: &Op<'a>) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    op.for_each_effect(&mut |effect| {
        if let Effect::Key(_, key, _) = effect {
            keys.push(key);
        }
    });
    keys
}

/// Whether it may compute its key from keys that it does not write. No handle makes such an op.
fn reads_other_keys(op: &Op<'_>) -> bool {
    match op {
        Op::Collection { op, .. } => op.reach().replaces,
        op => matches!(op, Op::Copy { .. } | Op::CopyToSpace { .. } | Op::CombineBits { .. } | Op::Rebuild { .. }),
    }
}

/// Whether it may bring keys from another space, which no guard covers.
fn crosses_spaces(op: &Op<'_>) -> bool {
    match op {
        Op::InSpace { op, .. } => matches!(**op, Op::CopyToSpace { .. } | Op::SwapSpaces { .. }),
        op => matches!(op, Op::SwapSpaces { .. }),
    }
}
