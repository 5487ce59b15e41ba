//! Plain ops that do what a conditional one has done.

use super::Op;
use super::collection::CollectionOp;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::outcome::Outcome;
use crate::types::string::conditional::ConditionalOp;
use crate::types::string::put::Condition;

impl<'a> Op<'a> {
    /// Ops of earlier levels that do what a [`ConditionalOp`] has done, if it has written its key
    /// with this outcome. `None` for other ops.
    #[doc(hidden)]
    pub fn without_condition(&self, outcome: &Outcome) -> Option<Vec<Op<'a>>> {
        let (key, op) = match self {
            Op::InSpace { space, op } => {
                return Some(op.without_condition(outcome)?.into_iter().map(|op| op.in_space(*space)).collect());
            }
            Op::Collection { key, op: CollectionOp::Conditional(op) } => (*key, op),
            _ => return None,
        };
        Some(match *op {
            ConditionalOp::Put { value, deadline, .. } => {
                vec![Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }]
            }
            ConditionalOp::Delete(_) => vec![Op::Delete { keys: vec![key] }],
            ConditionalOp::Increment(ref increment) => {
                let Outcome::Decimals(numbers) = outcome else { return None };
                let by = *numbers.last()?;
                let add = if increment.is_integer {
                    Op::Increment { key, by: by.to_integer()? }
                } else {
                    Op::IncrementDecimal { key, by }
                };
                let expiry =
                    increment.expiry_change().map(|(deadline, condition)| Op::expiring_if(key, deadline, condition));
                [add].into_iter().chain(expiry).collect()
            }
        })
    }

    /// The op that gives a key this expiry time, or none.
    pub(crate) fn expiring(key: &'a [u8], deadline: Expiry) -> Op<'a> {
        Op::expiring_if(key, deadline, ExpiryCondition::Always)
    }

    fn expiring_if(key: &'a [u8], deadline: Expiry, condition: ExpiryCondition) -> Op<'a> {
        match deadline {
            Expiry::In(after_ms) => Op::ExpireIn {
                key,
                after_ms: i64::try_from(after_ms).unwrap_or(i64::MAX),
                condition,
                want_value: false,
            },
            Expiry::At(at_ms) => Op::SetDeadline { key, deadline: Some(at_ms), condition, want_value: false },
            Expiry::None | Expiry::Keep => Op::SetDeadline { key, deadline: None, condition, want_value: false },
        }
    }
}
