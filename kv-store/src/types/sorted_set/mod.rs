//! Sorted sets: reading them, and what reads and ops share.

mod combination;
mod description;
mod op;

use std::ops::{Bound, Range, RangeBounds};

use crate::base::kind::{Kind, WrongType};
use crate::base::levels::ANY_SCORES_SINCE;
use crate::base::ranks::ranks_between;
use crate::base::score::Score;
use crate::storage::elements::Elements;
use crate::storage::value::StoredValueRef;

pub use combination::{Aggregate, Combination};
pub use op::{ScoreCondition, SortedSetOp};

/// The members of a sorted set, borrowed from a store or a view. They are in the order of their
/// scores, and in byte order where those are equal.
///
/// ```
/// use std::ops::Bound::{Included, Unbounded};
///
/// use kv_store::values::sorted_set::{Score, SortedRange, SortedSetOp, SortedSetRef};
/// use kv_store::{Index, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let members = vec![(&b"later"[..], Score::ONE), (b"now", Score::ZERO)];
/// let add = SortedSetOp::Add { members, condition: Default::default() };
/// store.apply(Index::new(1), 0, &add.on(b"jobs").encode()?);
///
/// let jobs = SortedSetRef::of(store.get(b"jobs"))?;
/// let due = jobs.ranks(SortedRange::Scores(Unbounded, Included(Score::ZERO)));
/// assert_eq!(jobs.range(due).collect::<Vec<_>>(), [(&b"now"[..], Score::ZERO)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct SortedSetRef<'a>(Elements<'a>);

/// Consecutive members of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortedRange<'a> {
    /// From the first index to the second one, as [`ranks_between`] gives them.
    Indexes(i64, i64),
    /// From the least score to the greatest one.
    Scores(Bound<Score>, Bound<Score>),
    /// From the least member to the greatest one. The scores must not fall as the members rise.
    /// Otherwise it has only some of the members in the range, but never one outside of it.
    ///
    /// Below [level 5](crate::Op#levels), ops need a set whose scores are all equal. In any other,
    /// they can take members outside of the range.
    Members(Bound<&'a [u8]>, Bound<&'a [u8]>),
}

/// A part of a range (Redis: the arguments of ZRANGE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection<'a> {
    /// The range.
    pub range: SortedRange<'a>,
    /// Whether indexes, `offset` and `count` begin at the greatest member.
    pub is_reversed: bool,
    /// How many members of the range are skipped.
    pub offset: u64,
    /// Most members after those.
    pub count: u64,
}

impl<'a> SortedSetRef<'a> {
    /// The sorted set of a pair. An absent key is an empty one.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(stored: Option<StoredValueRef<'a>>) -> Result<SortedSetRef<'a>, WrongType> {
        Elements::of(stored, Kind::SortedSet).map(SortedSetRef)
    }

    /// The number of members.
    pub fn len(self) -> u64 {
        self.0.len()
    }

    /// Whether the key is absent.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The score of a member.
    pub fn score(self, member: &[u8]) -> Option<Score> {
        self.0.find(member).map(|score| split(score).1)
    }

    /// The number of members before this one, and its score, in O(log n).
    pub fn rank(self, member: &[u8]) -> Option<(u64, Score)> {
        self.score(member).map(|score| (self.0.rank(&score.key(member)), score))
    }

    /// The member with `rank` members before it, and its score, in O(log n).
    pub fn nth(self, rank: u64) -> Option<(&'a [u8], Score)> {
        self.0.nth(rank).map(|(key, _)| split(key))
    }

    /// The members of these ranks with their scores.
    pub fn range(self, ranks: Range<u64>) -> impl DoubleEndedIterator<Item = (&'a [u8], Score)> + ExactSizeIterator {
        self.0.range(ranks).map(|(key, _)| split(key))
    }

    /// The ranks of a range, in O(log n). A range of members in a set with several scores also
    /// takes a step for each of them.
    pub fn ranks(self, range: SortedRange<'_>) -> Range<u64> {
        self.ranks_at(ANY_SCORES_SINCE, range)
    }

    /// The ranks of a selection, at the cost of [`ranks`](Self::ranks). They ascend also if it is
    /// reversed.
    pub fn select(self, selection: &Selection<'_>) -> Range<u64> {
        self.select_at(ANY_SCORES_SINCE, selection)
    }

    /// The ranks of a range, as an op at this [feature level](crate::Op#levels) finds them.
    pub fn ranks_at(self, level: u16, range: SortedRange<'_>) -> Range<u64> {
        let (from, to) = match range {
            SortedRange::Indexes(first, last) => return ranks_between(first, last, self.len()),
            SortedRange::Scores(least, greatest) => {
                let around = |score: Score| [score.to_bytes().to_vec(), score.end_of_keys().to_vec()];
                (least.map(around), greatest.map(around))
            }
            SortedRange::Members(least, greatest) => {
                if self.must_search(level) {
                    return self.search_members(least, greatest, u64::MAX);
                }
                let score = self.nth(0).map_or(Score::ZERO, |(_, score)| score);
                let around = |member| [score.key(member), [&score.key(member)[..], &[0]].concat()];
                (least.map(around), greatest.map(around))
            }
        };
        let start = match from {
            Bound::Unbounded => 0,
            Bound::Included([key, _]) | Bound::Excluded([_, key]) => self.0.rank(&key),
        };
        let end = match to {
            Bound::Unbounded => self.len(),
            Bound::Included([_, key]) | Bound::Excluded([key, _]) => self.0.rank(&key),
        };
        start..end.max(start)
    }

    /// Whether all members have one score. Otherwise a range of members costs as much as it has.
    pub fn has_equal_scores(self) -> bool {
        let score_at = |rank| self.nth(rank).map(|(_, score)| score);
        score_at(0) == score_at(self.len().saturating_sub(1))
    }

    fn must_search(self, level: u16) -> bool {
        level >= ANY_SCORES_SINCE && !self.has_equal_scores()
    }

    /// Bisects by rank, so the result does not depend on the shape of a tree. The members may be
    /// in any order, so each one of the result is checked.
    fn search_members(self, least: Bound<&[u8]>, greatest: Bound<&[u8]>, count_max: u64) -> Range<u64> {
        let mut start = 0;
        let mut end = self.len();
        while start < end {
            let middle = start.midpoint(end);
            let (member, _) = self.nth(middle).expect("a rank below the length");
            if is_within(member, (least, Bound::Unbounded)) { end = middle } else { start = middle + 1 }
        }
        let members = self.range(start..self.len().min(start.saturating_add(count_max)));
        let inside = members.take_while(|(member, _)| is_within(member, (least, greatest)));
        start..start + inside.count() as u64
    }

    fn select_at(self, level: u16, selection: &Selection<'_>) -> Range<u64> {
        let Selection { range, is_reversed, offset, count } = *selection;
        let mirror =
            |ranks: Range<u64>| if is_reversed { self.len() - ranks.end..self.len() - ranks.start } else { ranks };
        let ranks = match range {
            SortedRange::Members(least, greatest) if !is_reversed && self.must_search(level) => {
                self.search_members(least, greatest, offset.saturating_add(count))
            }
            _ => self.ranks_at(level, range),
        };
        let ranks = if let SortedRange::Indexes(..) = range { ranks } else { mirror(ranks) };
        let start = ranks.start.saturating_add(offset).min(ranks.end);
        mirror(start..start.saturating_add(count).min(ranks.end))
    }

    /// Like [`HashRef::scan`](crate::values::hash::HashRef::scan).
    pub fn scan(self, cursor: u32, count: usize) -> (Vec<(&'a [u8], Score)>, u32) {
        let (found, next) = self.0.scan(cursor, count);
        (found.into_iter().map(|(member, score)| (member, split(score).1)).collect(), next)
    }
}

fn is_within(member: &[u8], bounds: (Bound<&[u8]>, Bound<&[u8]>)) -> bool {
    RangeBounds::<[u8]>::contains(&bounds, member)
}

fn split(key: &[u8]) -> (&[u8], Score) {
    Score::split_key(key).expect("the key of a member begins with its score")
}
