//! Feature levels: which releases know an op.
//!
//! | level | first in | what it brings |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | `ExpireIn`, `Clock`, `Expiry::In`, `Target::Range` |
//! | 3 | 0.1.1 | `SetSetting`, `UnderRules` |
//! | 4 | 0.1.2 | spaces; collections; `Publish`; eviction; chunked values; ops on bits; `PutManyUntil`; two `Failure`s; two conditions; transactions of more than 65,536 ops |
//! | 5 | 0.1.3 | `Part`; `GetElements`; `Rebuild`; `Requirement`; HyperLogLogs; the ops and options of Redis 8 on hashes, streams, bits and sorted sets; decimal sums that are rounded; the budget of an entry; writes that evict; ranges of members in sorted sets with several scores |
//! | 6 | 0.1.4 | JSON documents; `HashFunction::Highway`; `ConditionalOp`; `StreamOp::AddAnew` and `RestoreDeduplication`; `StreamOp::Deduplicate` in a `Rebuild`; Redis' hash for automatic idempotency keys; eviction that leaves the keys of leases and locks; reserved memory |
//! | 7 | 0.1.5 | no op, and no other effect: it tells a server that all nodes understand its newer keys in the system space |
//! | 8 | 0.1.6 | `Failure::Strict`; `Requirement::Part`; a hash of up to 128 short fields stays packed, and so in order, beyond 2 KiB |
//! | 9 | 0.1.7 | `Failure::StrictOnParts`; `GetLength`; a `Rebuild` joins its first additions; the command with which the clock steps; a hash of up to 512 short fields stays packed |

use super::Op;
use super::condition::{Failure, Target};
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
use crate::storage::digest::HashFunction;
use crate::types::string::put::PutManyCondition;

/// The highest level that has added an op, or has changed the effect of one.
pub(crate) const OP_LEVEL_MAX: u16 = 9;

/// Most ops of a transaction below level 4.
const TRANSACTION_OPS_MAX_BEFORE: usize = 1 << 16;

impl Op<'_> {
    /// The lowest [feature level](crate::Store::set_level) at which a store knows the op. Below it,
    /// the outcome is [`Invalid`](crate::Outcome::Invalid).
    ///
    /// ```
    /// use kv_store::Op;
    ///
    /// assert_eq!((Op::Clear.level(), Op::Clock.level()), (1, 2));
    /// ```
    pub fn level(&self) -> u16 {
        match self {
            Op::Rebuild { ops, .. } if ops.iter().any(Op::sets_deduplication) => 6,
            Op::Rebuild { ops, .. } | Op::Part { ops, .. } => ops.iter().map(Op::level).fold(5, u16::max),
            Op::GetElements { .. } => 5,
            Op::GetLength { .. } => 9,
            Op::Collection { op, .. } => op.level(),
            Op::InSpace { op, .. } => op.level().max(4),
            Op::ClearAll | Op::SwapSpaces { .. } | Op::CopyToSpace { .. } => 4,
            Op::Publish { .. } | Op::Evict { .. } => 4,
            Op::ChangeBits { .. } | Op::PutManyUntil { .. } => 4,
            Op::CombineBits { operator, .. } => operator.level(),
            Op::PutMany { condition: PutManyCondition::IfAllPresent, .. }
            | Op::ExpireIn { condition: ExpiryCondition::IfAnyAndEarlier, .. }
            | Op::SetDeadline { condition: ExpiryCondition::IfAnyAndEarlier, .. } => 4,
            Op::UnderRules { op, .. } => op.level().max(3),
            Op::SetSetting { name: HASH_FUNCTION_SETTING, value: Some(value), .. }
                if HashFunction::of_name(value) == Some(HashFunction::Highway) =>
            {
                6
            }
            Op::SetSetting { .. } => 3,
            Op::ExpireIn { .. } | Op::Clock | Op::Put { deadline: Expiry::In(_), .. } => 2,
            Op::Transaction { conditions, then, otherwise, failure } => {
                let is_long = then.len() + otherwise.len() > TRANSACTION_OPS_MAX_BEFORE;
                let own = match failure {
                    Failure::Undo | Failure::GoOn if !is_long => 1,
                    Failure::Undo | Failure::GoOn | Failure::GoOnWithinLimits | Failure::UndoWithoutMemoryLimit => 4,
                    Failure::Strict => 8,
                    Failure::StrictOnParts => 9,
                };
                let of_conditions = conditions.iter().map(|compare| match compare.target {
                    Target::Value(_) | Target::Version(_) | Target::Created(_) | Target::Present => 1,
                    Target::Range { .. } => 2,
                    Target::VersionIn(..) => 4,
                });
                then.iter().chain(otherwise).map(Op::level).chain(of_conditions).fold(own, u16::max)
            }
            Op::Put { .. }
            | Op::Delete { .. }
            | Op::Take { .. }
            | Op::DeleteRange { .. }
            | Op::Increment { .. }
            | Op::IncrementDecimal { .. }
            | Op::Append { .. }
            | Op::SetRange { .. }
            | Op::PutMany { .. }
            | Op::SetDeadline { .. }
            | Op::Copy { .. }
            | Op::Get { .. }
            | Op::GetRange { .. }
            | Op::Scan { .. }
            | Op::Clear
            | Op::SetMemoryLimit { .. } => 1,
        }
    }
}
