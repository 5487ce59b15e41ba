//! Which state of a history a user wants, and the copies from which it can be computed.

use kv_store::Index;
use thiserror::Error;

use super::names::CopyName;
use super::periods::Period;
use super::{History, Point, Span};

/// The state to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    #[default]
    Newest,
    /// After this entry.
    Index(Index),
    /// After the last entry that is not later than this, in milliseconds since 1970.
    Time(u64),
    /// After the last entry of this period that is not later than this.
    TimeIn(Period, u64),
}

/// Why a state cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TargetError {
    #[error("the archive has no full copy yet")]
    Nothing,
    #[error("the recovery target is before the start of the archive, which begins at {0}")]
    TooEarly(Point),
    #[error(
        "the recovery target is after the end of the archive, which ends at {0}; omit --to-index and --to-time to \
         restore that state"
    )]
    TooLate(Point),
    #[error("there is a gap in the archive: {0} and {1} can be restored, but no state between them")]
    Gap(Point, Point),
    #[error(
        "there is a gap in the archive: it has entries up to {last}, but some are missing after {to}. To restore the \
         state before the gap, add --to-index {}", .to.index
    )]
    Cut { to: Point, last: Index },
    #[error(
        "that time is ambiguous, because the clocks of the cluster were set back: it can mean index {first} or index \
         {last}. Choose one with --to-index"
    )]
    Repeated { first: Index, last: Index },
    #[error(
        "the cluster time stepped over that time at index {step}, when its clocks were set. Earlier entries may have \
         been written after it: find the one that you mean with kv-node backup log, and choose it with --to-index"
    )]
    Skipped { step: Index },
}

impl Target {
    /// The target as it applies to the points of this history. A time that has occurred more than
    /// once means its last occurrence, if [`Reader::check_unique`](crate::Reader::check_unique)
    /// allows.
    pub fn within(self, history: &History) -> Target {
        match self {
            Target::Time(clock_ms) => {
                Target::TimeIn(history.periods_at(clock_ms).pop().expect("there is one"), clock_ms)
            }
            other => other,
        }
    }

    /// Whether the state after a point is not beyond the target. Call [`Target::within`] first.
    pub fn allows(self, point: Point) -> bool {
        match self {
            Target::Newest => true,
            Target::Index(index) => point.index <= index,
            Target::Time(clock_ms) => point.clock_ms <= clock_ms,
            Target::TimeIn(period, clock_ms) => {
                point.index < period.first || point.index < period.end && point.clock_ms <= clock_ms
            }
        }
    }

    /// Whether an entry belongs to the state.
    pub(super) fn includes(self, index: Index, stamp_ms: u64) -> bool {
        self.allows(Point { index, clock_ms: stamp_ms })
    }

    pub(super) fn is_beyond(self, end: Point) -> bool {
        match self {
            Target::Newest => false,
            Target::Index(index) => index > end.index,
            Target::Time(clock_ms) => clock_ms > end.clock_ms,
            Target::TimeIn(period, clock_ms) => {
                end.index < period.first || end.index < period.end && clock_ms > end.clock_ms
            }
        }
    }

    /// Whether the state can be restored from this history.
    pub fn is_in(self, history: &History) -> bool {
        self.copies(history).is_ok()
    }

    /// The copies from which the state can be computed, the best one first. There is at least one.
    pub(super) fn copies(self, history: &History) -> Result<Vec<CopyName>, TargetError> {
        let target = self.within(history);
        let spans = history.spans();
        let first = spans.first().ok_or(TargetError::Nothing)?;
        let at = spans.iter().rposition(|span| target.allows(span.from)).ok_or(TargetError::TooEarly(first.from))?;
        let Span { from, to } = spans[at];
        if target.is_beyond(to) || target == Target::Newest {
            match (spans.get(at + 1), history.cut()) {
                (Some(next), _) => return Err(TargetError::Gap(to, next.from)),
                (None, Some(last)) => return Err(TargetError::Cut { to, last }),
                (None, None) if target != Target::Newest => return Err(TargetError::TooLate(to)),
                (None, None) => {}
            }
        }
        let within = |copy: &&CopyName| copy.last.index >= from.index && target.allows(copy.point());
        Ok(history.copies.iter().rev().filter(within).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalog::tests::history;
    use super::*;
    use crate::names::StepName;

    /// The time runs from 50 to 120, steps to 20 with entry 13, and from 60 to 500 with entry 16.
    #[test]
    fn a_time_is_found_in_the_periods_in_which_it_has_occurred() {
        let mut all = history(&[5, 10, 14, 20], &[(6, 12), (13, 15), (16, 25)]);
        let step = |index, from_ms, to_ms| StepName { index: Index::new(index), from_ms, to_ms };
        all.steps = vec![step(13, 120, 20), step(16, 60, 500)];
        (all.copies[2].clock_ms, all.pieces[1].clock_ms) = (30, 40);
        (all.copies[3].clock_ms, all.pieces[2].clock_ms) = (540, 590);
        assert_eq!(all.times_ms(), [50..=120, 20..=60, 500..=590]);

        let best = |clock_ms| Target::Time(clock_ms).copies(&all).map(|copies| copies[0].last.index.get());
        assert_eq!([25, 35, 110, 300, 550].map(best), [10, 14, 10, 14, 20].map(Ok));
        assert!(matches!((best(10), best(600)), (Err(TargetError::TooEarly(_)), Err(TargetError::TooLate(_)))));
        assert_eq!([35, 55, 110, 300].map(|clock_ms| all.periods_at(clock_ms).len()), [1, 2, 1, 1]);
    }

    #[test]
    fn every_target_has_its_copies_or_a_reason() {
        let all = history(&[5, 10, 20], &[(6, 12), (21, 25)]);
        let point = |index| Point { index: Index::new(index), clock_ms: index * 10 };
        let gap = Err(TargetError::Gap(point(12), point(20)));
        for (index, expected) in [
            (4, Err(TargetError::TooEarly(point(5)))),
            (5, Ok(&[5][..])),
            (9, Ok(&[5])),
            (12, Ok(&[10, 5])),
            (13, gap),
            (19, gap),
            (20, Ok(&[20])),
            (25, Ok(&[20])),
            (26, Err(TargetError::TooLate(point(25)))),
        ] {
            for target in [Target::Index(Index::new(index)), Target::Time(index * 10)] {
                let copies =
                    target.copies(&all).map(|copies| copies.iter().map(|copy| copy.last.index.get()).collect());
                assert_eq!(copies, expected.map(<[u64]>::to_vec), "{target:?}");
            }
        }
        assert_eq!(Target::Newest.copies(&all).expect("a copy").len(), 1);
        assert_eq!(Target::Newest.copies(&history(&[], &[(1, 9)])), Err(TargetError::Nothing));
        assert_eq!(Target::Time(129).copies(&all).map(|_| &[][..]), gap);
        let cut = history(&[5], &[(6, 12), (14, 25)]);
        for target in [Target::Newest, Target::Index(Index::new(13)), Target::Time(250)] {
            assert_eq!(
                target.copies(&cut),
                Err(TargetError::Cut { to: point(12), last: Index::new(25) }),
                "{target:?}"
            );
        }
    }
}
