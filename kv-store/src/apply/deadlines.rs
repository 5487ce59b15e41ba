//! Deadlines of present pairs.
//!
//! The table says when a deadline is set, if the pair is present. No deadline counts as later than
//! every deadline:
//!
//! | condition | has none | has an earlier one | has the same | has a later one |
//! |---|---|---|---|---|
//! | `Always` | yes | yes | yes | yes |
//! | `IfNone` | yes | no | no | no |
//! | `IfAny` | no | yes | yes | yes |
//! | `IfLater` | no | yes | no | no |
//! | `IfEarlier` | unless the new one is none | no | no | yes |
//! | `IfAnyAndEarlier` | no | no | no | yes |

use std::cmp::Ordering;

use super::{Applying, is_collection};
use crate::op::DeadlineCondition;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(super) fn set_deadline(
        &mut self,
        key: &[u8],
        deadline: Option<u64>,
        condition: DeadlineCondition,
        want_value: bool,
    ) -> Outcome {
        self.count_lent(key);
        let present = self.live(key);
        if want_value && is_collection(present) {
            return Outcome::WrongType;
        }
        let done = present.is_some_and(|pair| holds(condition, pair.deadline_ms, deadline));
        let outcome = match (want_value, done) {
            (true, done) => Outcome::Previous { value: present.map(|pair| pair.value_bytes()), done },
            (false, true) => Outcome::Done,
            (false, false) => Outcome::NotDone,
        };
        match present.filter(|_| done) {
            // A short op must not copy a large value only to drop it.
            Some(_) if self.has_passed(deadline) => {
                self.remove(key);
                outcome
            }
            Some(pair) => self.write_if_allowed(key, self.same_value(&pair, deadline), outcome),
            None => outcome,
        }
    }
}

/// The table above.
pub(crate) fn holds(condition: DeadlineCondition, before: Option<u64>, new: Option<u64>) -> bool {
    match condition {
        DeadlineCondition::Always => true,
        DeadlineCondition::IfNone => before.is_none(),
        DeadlineCondition::IfAny => before.is_some(),
        DeadlineCondition::IfLater => order(new, before).is_gt(),
        DeadlineCondition::IfEarlier => order(new, before).is_lt(),
        DeadlineCondition::IfAnyAndEarlier => before.is_some() && order(new, before).is_lt(),
    }
}

/// Compares two deadlines. No deadline comes last.
fn order(a: Option<u64>, b: Option<u64>) -> Ordering {
    (a.is_none(), a).cmp(&(b.is_none(), b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_condition_on_every_pair_of_deadlines() {
        use DeadlineCondition::{Always, IfAny, IfAnyAndEarlier, IfEarlier, IfLater, IfNone};
        // The columns: the deadline before, and the new one.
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
            assert_eq!(deadlines.map(|(before, new)| holds(condition, before, new)), expected, "{condition:?}");
        }
        assert!(holds(IfEarlier, None, Some(u64::MAX)), "every deadline is earlier than no deadline");
    }
}
