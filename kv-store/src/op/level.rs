//! Feature levels: which releases know an op.
//!
//! | level | first in | what it brings |
//! |---|---|---|
//! | 1 | 0.1.0 | |
//! | 2 | 0.1.1 | `ExpireIn`, `Clock`, `Deadline::In`, `Target::Range` |
//! | 3 | 0.1.1 | `SetSetting`, `UnderRules` |
//! | 4 | 0.1.2 | `Failure::GoOnWithinLimits`, `Failure::UndoWithoutMemoryLimit` |

use super::Op;
use super::condition::{Deadline, Failure, Target};

impl Op<'_> {
    /// The lowest [feature level](crate::Store::set_level) at which a store knows the op. Below it,
    /// the outcome is [`Invalid`](crate::Outcome::Invalid).
    ///
    /// ```
    /// use kv_store::Op;
    ///
    /// assert_eq!((Op::Clear.level(), Op::Clock.level()), (1, 2));
    /// assert_eq!(Op::level_of(&Op::Clock.encode()?), 2);
    /// # Ok::<(), kv_store::OpError>(())
    /// ```
    pub fn level(&self) -> u16 {
        match self {
            Op::Transaction { failure: Failure::GoOnWithinLimits | Failure::UndoWithoutMemoryLimit, .. } => 4,
            Op::UnderRules { op, .. } => op.level().max(3),
            Op::SetSetting { .. } => 3,
            Op::ExpireIn { .. } | Op::Clock | Op::Put { deadline: Deadline::In(_), .. } => 2,
            Op::Transaction { conditions, then, otherwise, .. } => {
                let has_range = conditions.iter().any(|compare| matches!(compare.target, Target::Range { .. }));
                let of_ops = then.iter().chain(otherwise).map(Op::level).max().unwrap_or(1);
                if has_range { of_ops.max(2) } else { of_ops }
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
