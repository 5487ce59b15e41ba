//! Checks an op against the [limits](crate::base::limits) before it is encoded.

use super::Op;
use super::collection::CollectionOp;
use super::condition::{Compare, Target};
use crate::base::limits::*;
use crate::types::string::put::Condition;

impl Op<'_> {
    /// Checks all limits except that on the encoded length.
    pub(super) fn check_limits(&self) -> Result<(), OpError> {
        match self {
            Op::Put { key, value, condition, .. } => {
                check_key(key.len())?;
                check_value(value.len())?;
                if let Condition::IfValue(value) = condition { check_value(value.len()) } else { Ok(()) }
            }
            Op::Append { key, value }
            | Op::SetRange { key, value, .. }
            | Op::Publish { channel: key, text: value, .. } => {
                check_key(key.len())?;
                check_value(value.len())
            }
            Op::Delete { keys } => check_keys(keys.iter().copied()),
            Op::Evict { keys } => check_keys(keys.iter().map(|(key, _)| *key)),
            Op::ChangeBits { key, steps } => {
                check_key(key.len()).and(check_key_count(steps.len()))?;
                steps.iter().try_for_each(|step| step.field.check())
            }
            Op::Collection { key, op } => check_key(key.len()).and(op.check()).map(drop),
            Op::CombineBits { key, sources, .. } => {
                check_key_count(sources.len())?;
                sources.iter().chain([key]).try_for_each(|key| check_key(key.len()))
            }
            Op::InSpace { op, .. } => match **op {
                Op::InSpace { .. } => Err(OpError::NotInTransaction { tag: op.tag() }),
                _ => op.check_limits_in_transaction(),
            },
            Op::PutMany { pairs, .. } | Op::PutManyUntil { pairs, .. } => {
                check_key_count(pairs.len())?;
                pairs.iter().try_for_each(|(key, value)| check_key(key.len()).and(check_value(value.len())))
            }
            Op::Take { key }
            | Op::Increment { key, .. }
            | Op::IncrementDecimal { key, .. }
            | Op::SetDeadline { key, .. }
            | Op::ExpireIn { key, .. }
            | Op::Get { key }
            | Op::GetElements { key }
            | Op::GetLength { key, .. }
            | Op::GetRange { key, .. } => check_key(key.len()),
            Op::DeleteRange { from, to } | Op::Scan { from, to, .. } => {
                check_key(from.len())?;
                check_key(to.map_or(0, <[u8]>::len))
            }
            Op::Copy { from, to, .. } | Op::CopyToSpace { from, to, .. } => {
                check_key(from.len()).and(check_key(to.len()))
            }
            Op::Clock | Op::Clear | Op::ClearAll | Op::SwapSpaces { .. } | Op::SetMemoryLimit { .. } => Ok(()),
            Op::SetSetting { name, value, .. } => {
                check_setting_name(name.len())?;
                check_setting(value.map_or(0, <[u8]>::len))
            }
            Op::UnderRules { op, .. } => match **op {
                Op::UnderRules { .. } => Err(OpError::NotInTransaction { tag: op.tag() }),
                _ => op.check_limits(),
            },
            Op::Rebuild { key, ops, .. } => {
                check_key(key.len()).and(check_op_count(ops.len()))?;
                ops.iter().try_for_each(|op| op.check_builds(key).and_then(|()| op.check_limits()))?;
                check_key_count(self.listed_keys())
            }
            Op::Part { ops, .. } => {
                check_op_count(ops.len())?;
                check_key_count(ops.iter().map(Op::listed_keys).sum())?;
                ops.iter().try_for_each(Op::check_limits_in_transaction)
            }
            Op::Transaction { conditions, then, otherwise, .. } => {
                check_condition_count(conditions.len())?;
                check_ranges(conditions)?;
                check_op_count(then.len() + otherwise.len())?;
                check_key_count(then.iter().chain(otherwise).map(Op::listed_keys).sum())?;
                conditions.iter().try_for_each(check_compare)?;
                then.iter().chain(otherwise).try_for_each(Op::check_limits_in_transaction)
            }
        }
    }

    /// The number of keys that the op lists.
    pub(super) fn listed_keys(&self) -> usize {
        match self {
            Op::Delete { keys } | Op::CombineBits { sources: keys, .. } => keys.len(),
            Op::PutMany { pairs, .. } | Op::PutManyUntil { pairs, .. } => pairs.len(),
            Op::Evict { keys } => keys.len(),
            Op::ChangeBits { steps, .. } => steps.len(),
            Op::Collection { op, .. } => op.check().unwrap_or(0),
            Op::InSpace { op, .. } => op.listed_keys(),
            Op::Rebuild { ops, .. } => ops.iter().map(Op::listed_keys).sum(),
            _ => 0,
        }
    }

    /// Checks that the op may be part of an [`Op::Rebuild`] of this key.
    pub(super) fn check_builds(&self, built: &[u8]) -> Result<(), OpError> {
        let is_allowed = match self {
            Op::Put { key, .. } | Op::SetDeadline { key, .. } | Op::ExpireIn { key, .. } => *key == built,
            Op::Collection { op: CollectionOp::Park(_), .. } => false,
            // It can forget only what the same op has added, so it is not slow here.
            Op::Collection { key, .. } if self.sets_deduplication() => *key == built,
            Op::Collection { key, op } => *key == built && op.reach().others.is_empty() && !op.reach().is_slow,
            _ => false,
        };
        if is_allowed { Ok(()) } else { Err(OpError::NotInTransaction { tag: self.tag() }) }
    }

    pub(super) fn sets_deduplication(&self) -> bool {
        matches!(
            self,
            Op::Collection {
                op: CollectionOp::Stream { op: crate::types::stream::StreamOp::Deduplicate { .. }, .. },
                ..
            }
        )
    }

    /// Recursion stops soon, because ops in a transaction nest at most three deep.
    fn check_limits_in_transaction(&self) -> Result<(), OpError> {
        match self {
            Op::Transaction { .. }
            | Op::SetMemoryLimit { .. }
            | Op::SetSetting { .. }
            | Op::UnderRules { .. }
            | Op::Part { .. } => Err(OpError::NotInTransaction { tag: self.tag() }),
            _ => self.check_limits(),
        }
    }
}

fn check_compare(compare: &Compare<'_>) -> Result<(), OpError> {
    check_key(compare.key.len())?;
    match compare.target {
        Target::Value(value) => check_value(value.len()),
        Target::Range { to, .. } => check_key(to.map_or(0, <[u8]>::len)),
        Target::Version(_) | Target::VersionIn(..) | Target::Created(_) | Target::Present => Ok(()),
    }
}

pub(super) fn check_ranges(conditions: &[Compare<'_>]) -> Result<(), OpError> {
    let count = conditions.iter().filter(|compare| matches!(compare.target, Target::Range { .. })).count();
    if count > TRANSACTION_RANGES_MAX { Err(OpError::TooManyRanges { count }) } else { Ok(()) }
}

fn check_keys<'a>(mut keys: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<(), OpError> {
    check_key_count(keys.len())?;
    keys.try_for_each(|key| check_key(key.len()))
}
