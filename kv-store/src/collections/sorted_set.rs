//! The handle of a sorted set.

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use bytes::Bytes;

use super::{AsElement, Attempt, Check, Codec, Collection, Reader, Runner, Step, StepError, Wait};
use super::{any, kind, number, ranks};
use crate::base::kind::Kind;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::outcome::Outcome;
use crate::types::requirement::Requirement;
use crate::types::sorted_set::{ScoreCondition, SortedRange, SortedSetOp, SortedSetRef};

/// Distinct members in the order of their scores. Members with equal scores are in the order of
/// their bytes. A score that is NaN is refused with [`Outcome::NotANumber`]. The [module](super)
/// has an example.
pub type SortedSet<S, T = Bytes> = Collection<S, T, kind::SortedSet>;

impl<S: Runner, T: Send + 'static> SortedSet<S, T> {
    /// Sets the score of a member. Returns whether the member is new.
    pub fn insert(&self, member: &(impl AsElement<T> + ?Sized), score: f64) -> S::Output<bool> {
        self.add([(member, score)], ScoreCondition::default(), |added| added > 0)
    }

    /// Adds a member unless it is present. Returns whether it did.
    pub fn insert_new(&self, member: &(impl AsElement<T> + ?Sized), score: f64) -> S::Output<bool> {
        let condition = ScoreCondition { adds_none: false, lowers_none: true, raises_none: true };
        self.add([(member, score)], condition, |added| added > 0)
    }

    /// Sets the scores of members, all or none. Returns how many are new.
    pub fn extend<'a, E: AsElement<T> + ?Sized + 'a>(
        &self,
        all: impl IntoIterator<Item = (&'a E, f64)>,
    ) -> S::Output<u64> {
        self.add(all, ScoreCondition::default(), |added| added)
    }

    fn add<'a, E: AsElement<T> + ?Sized + 'a, R: Send + 'static>(
        &self,
        all: impl IntoIterator<Item = (&'a E, f64)>,
        condition: ScoreCondition,
        result: fn(u64) -> R,
    ) -> S::Output<R> {
        self.write(|| {
            let encode = |(member, number): (&E, f64)| Ok((self.codec.encode(member)?, score(number)?));
            let all = all.into_iter().map(encode).collect::<Result<Vec<_>, StepError>>()?;
            let members = all.iter().map(|(member, score)| (&member[..], *score)).collect();
            Step::new(&SortedSetOp::Add { members, condition }.on(&self.key), move |outcome| match outcome {
                Outcome::Integers(counts) => Ok(result(counts.first().copied().flatten().map_or(0, i64::unsigned_abs))),
                refused => Err(refused.into()),
            })
        })
    }

    /// Adds to the score of a member, which is 0 if it is absent. Returns the new score.
    pub fn increment(&self, member: &(impl AsElement<T> + ?Sized), by: f64) -> S::Output<f64> {
        let read = |outcome| if let Outcome::Score(sum) = outcome { Ok(sum.get()) } else { Err(outcome.into()) };
        self.write(|| {
            let member = &self.codec.encode(member)?;
            let condition = ScoreCondition::default();
            Step::new(&SortedSetOp::Increment { member, by: score(by)?, condition }.on(&self.key), read)
        })
    }

    /// Removes a member. Returns whether it was present.
    pub fn remove(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<bool> {
        self.write(|| Step::new(&SortedSetOp::Remove { members: vec![&self.codec.encode(member)?] }.on(&self.key), any))
    }

    /// Removes the members with these scores, and returns their number.
    pub fn remove_by_score(&self, scores: impl RangeBounds<f64>) -> S::Output<u64> {
        self.write(|| Step::new(&SortedSetOp::RemoveRange(range_of(&scores)?).on(&self.key), number))
    }

    /// Removes the member with the least score, and returns both.
    pub fn pop_first(&self) -> S::Output<Option<(T, f64)>> {
        self.write(|| pop(&self.key, End::Front, self.codec))
    }

    /// Removes the member with the greatest score, and returns both.
    pub fn pop_last(&self) -> S::Output<Option<(T, f64)>> {
        self.write(|| pop(&self.key, End::Back, self.codec))
    }
}

impl<S: Reader, T: Send + 'static> SortedSet<S, T> {
    /// The number of members.
    pub fn len(&self) -> S::Output<u64> {
        self.read(|stored, _| Ok(SortedSetRef::of(stored)?.len()))
    }

    /// Whether it has no members.
    pub fn is_empty(&self) -> S::Output<bool> {
        self.read(|stored, _| Ok(SortedSetRef::of(stored)?.is_empty()))
    }

    /// The score of a member.
    pub fn score(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<Option<f64>> {
        let member = self.codec.encode(member);
        self.read(|stored, _| Ok(SortedSetRef::of(stored)?.score(&member?).map(Score::get)))
    }

    /// The number of members before this one.
    pub fn rank(&self, member: &(impl AsElement<T> + ?Sized)) -> S::Output<Option<u64>> {
        let member = self.codec.encode(member);
        self.read(|stored, _| Ok(SortedSetRef::of(stored)?.rank(&member?).map(|(rank, _)| rank)))
    }

    /// The members of these ranks with their scores; `range(..)` returns all.
    pub fn range(&self, range: impl RangeBounds<u64>) -> S::Output<Vec<(T, f64)>> {
        let ranks = ranks(range);
        self.read(|stored, codec| decode(SortedSetRef::of(stored)?.range(ranks), codec))
    }

    /// Up to `limit` members with these scores, from the least one on.
    pub fn range_by_score(&self, scores: impl RangeBounds<f64>, limit: usize) -> S::Output<Vec<(T, f64)>> {
        let range = range_of(&scores);
        self.read(move |stored, codec| {
            let set = SortedSetRef::of(stored)?;
            decode(set.range(set.ranks(range?)).take(limit), codec)
        })
    }

    /// Like `pop_first`, but waits up to `timeout` for a member, as a [`List`](super::List) does.
    pub fn wait_pop_first(&self, timeout: Duration) -> S::Output<Option<(T, f64)>> {
        let key = self.key.clone();
        let codec = self.codec;
        self.store.run_wait(Wait {
            key: self.key.clone(),
            timeout,
            line: Some(0),
            attempt: Box::new(move |view, _| match SortedSetRef::of(view.get(&key))?.is_empty() {
                true => Ok(Attempt::Sleep(Duration::MAX)),
                false => pop(&key, End::Front, codec).map(Attempt::Run),
            }),
        })
    }
}

#[expect(clippy::missing_errors_doc, reason = "an argument exceeds a limit, is NaN, or does not fit the codec")]
impl<S, T> SortedSet<S, T> {
    /// The condition that a member is present, with one of these scores.
    pub fn if_score(
        &self,
        member: &(impl AsElement<T> + ?Sized),
        scores: impl RangeBounds<f64>,
    ) -> Result<Check, StepError> {
        let inner = |bound: Bound<&f64>, outermost, inwards: fn(f64) -> f64| match bound {
            Bound::Included(number) => *number,
            Bound::Excluded(number) => inwards(*number),
            Bound::Unbounded => outermost,
        };
        let mut least = inner(scores.start_bound(), f64::NEG_INFINITY, f64::next_up);
        let mut greatest = inner(scores.end_bound(), f64::INFINITY, f64::next_down);
        // Nothing lies beyond an infinity, so the range is empty.
        if scores.start_bound() == Bound::Excluded(&f64::INFINITY)
            || scores.end_bound() == Bound::Excluded(&f64::NEG_INFINITY)
        {
            (least, greatest) = (1.0, 0.0);
        }
        let member = &self.codec.encode(member)?;
        Check::element(&self.key, Requirement::Score { member, least: score(least)?, greatest: score(greatest)? })
    }

    /// The condition that a member is absent.
    pub fn if_absent(&self, member: &(impl AsElement<T> + ?Sized)) -> Result<Check, StepError> {
        self.if_member(Kind::SortedSet, member, false)
    }
}

fn score(number: f64) -> Result<Score, StepError> {
    Score::new(number).ok_or(StepError::Refused(Outcome::NotANumber))
}

fn range_of(scores: &impl RangeBounds<f64>) -> Result<SortedRange<'static>, StepError> {
    let bound = |bound: Bound<&f64>| match bound {
        Bound::Included(number) => score(*number).map(Bound::Included),
        Bound::Excluded(number) => score(*number).map(Bound::Excluded),
        Bound::Unbounded => Ok(Bound::Unbounded),
    };
    Ok(SortedRange::Scores(bound(scores.start_bound())?, bound(scores.end_bound())?))
}

fn decode<'a, T>(all: impl Iterator<Item = (&'a [u8], Score)>, codec: Codec<T>) -> Result<Vec<(T, f64)>, StepError> {
    all.map(|(member, score)| Ok((codec.decode(member)?, score.get()))).collect()
}

fn pop<T: 'static>(key: &[u8], end: End, codec: Codec<T>) -> Result<Step<Option<(T, f64)>>, StepError> {
    Step::new(&SortedSetOp::Pop { end, count: 1, others: Vec::new() }.on(key), move |outcome| match outcome {
        Outcome::Popped { elements, scores, .. } => {
            Ok(decode(elements.iter().map(|member| &member[..]).zip(scores), codec)?.pop())
        }
        Outcome::NotDone => Ok(None),
        refused => Err(refused.into()),
    })
}
