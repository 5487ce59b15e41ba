//! The expiry that an op gives a key or a field, and when it does.
//!
//! The table says when an expiry time is set, if the key is present. No expiry time counts as later
//! than every expiry time:
//!
//! | condition | has none | has an earlier one | has the same | has a later one |
//! |---|---|---|---|---|
//! | `Always` | yes | yes | yes | yes |
//! | `IfNone` | yes | no | no | no |
//! | `IfAny` | no | yes | yes | yes |
//! | `IfLater` | no | yes | no | no |
//! | `IfEarlier` | unless the new one is none | no | no | yes |
//! | `IfAnyAndEarlier` | no | no | no | yes |

use super::fields::{Fields, Source};
use super::limits::OpError;
use super::wire::Sink;

use std::cmp::Ordering;

/// What a put does to the expiry time of its key. Expiry times are in milliseconds of the
/// replicated clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// The key does not expire.
    #[default]
    None,
    /// Keeps the expiry time of the present key. A key that was absent gets none.
    Keep,
    /// The key expires at this time. If the time has passed already, the key is absent after the
    /// put.
    At(u64),
    /// The key expires so many milliseconds after the time of the entry, which is the replicated
    /// clock when the op is applied. With 0, the key is absent after the put. Since
    /// [level 2](crate::Op#levels).
    In(u64),
}

/// When an expiry time is set. The key must be present in any case. A key without an expiry time
/// counts as having the latest one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpiryCondition {
    /// Whether or not the key has an expiry time.
    #[default]
    Always,
    /// Only if it has none.
    IfNone,
    /// Only if it has one.
    IfAny,
    /// Only if the new one is later.
    IfLater,
    /// Only if the new one is earlier.
    IfEarlier,
    /// Only if it has one, and the new one is earlier. Since [level 4](crate::Op#levels).
    IfAnyAndEarlier,
}

impl ExpiryCondition {
    /// In the order of their bytes.
    pub(crate) const ALL: [Self; 6] =
        [Self::Always, Self::IfNone, Self::IfAny, Self::IfLater, Self::IfEarlier, Self::IfAnyAndEarlier];
}

/// The table above.
pub(crate) fn expiry_condition_holds(condition: ExpiryCondition, before: Option<u64>, new: Option<u64>) -> bool {
    match condition {
        ExpiryCondition::Always => true,
        ExpiryCondition::IfNone => before.is_none(),
        ExpiryCondition::IfAny => before.is_some(),
        ExpiryCondition::IfLater => order(new, before).is_gt(),
        ExpiryCondition::IfEarlier => order(new, before).is_lt(),
        ExpiryCondition::IfAnyAndEarlier => before.is_some() && order(new, before).is_lt(),
    }
}

/// Compares two expiry times. No expiry time comes last.
fn order(a: Option<u64>, b: Option<u64>) -> Ordering {
    (a.is_none(), a).cmp(&(b.is_none(), b))
}

impl<S: Sink> Fields<'_, S> {
    pub(crate) fn expiry(&mut self, deadline: Expiry) -> &mut Self {
        match deadline {
            Expiry::None => self.u8(0),
            Expiry::Keep => self.u8(1),
            Expiry::At(at_ms) => self.u8(2).number(at_ms),
            Expiry::In(after_ms) => self.u8(3).number(after_ms),
        }
    }
}

impl Source<'_, '_> {
    pub(crate) fn expiry(&mut self) -> Result<Expiry, OpError> {
        match self.u8()? {
            0 => Ok(Expiry::None),
            1 => Ok(Expiry::Keep),
            2 => self.number().map(Expiry::At),
            3 => self.number().map(Expiry::In),
            found => Err(OpError::UnknownFlags { found }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_condition_on_every_pair_of_deadlines() {
        use ExpiryCondition::{Always, IfAny, IfAnyAndEarlier, IfEarlier, IfLater, IfNone};
        // The columns: the expiry time before, and the new one.
        let deadlines = [
            (None, None),
            (None, Some(5)),
            (Some(5), None),
            (Some(4), Some(5)),
            (Some(5), Some(5)),
            (Some(6), Some(5)),
        ];
        let table = [
            (Always, [true, true, true, true, true, true]),
            (IfNone, [true, true, false, false, false, false]),
            (IfAny, [false, false, true, true, true, true]),
            (IfLater, [false, false, true, true, false, false]),
            (IfEarlier, [false, true, false, false, false, true]),
            (IfAnyAndEarlier, [false, false, false, false, false, true]),
        ];
        for (condition, expected) in table {
            assert_eq!(
                deadlines.map(|(before, new)| expiry_condition_holds(condition, before, new)),
                expected,
                "{condition:?}"
            );
        }
        assert!(expiry_condition_holds(IfEarlier, None, Some(u64::MAX)), "every deadline is earlier than no deadline");
    }
}
