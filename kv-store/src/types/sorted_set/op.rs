//! The ops of sorted sets.
//!
//! ```text
//! Add         := 0  condition  many(bytes(member)  score)
//! Increment   := 1  condition  bytes(member)  score
//! Remove      := 2  many(bytes(member))
//! RemoveRange := 3  range
//! Pop         := 4  end:u8 (Front, Back)  count:varint  many(bytes(other key))
//! Combine     := 5  operator:u8  aggregate:u8 (Sum, Min, Max)  many(bytes(source)  score)
//! Select      := 6  bytes(source)  range  is reversed:u8  offset:varint  count:varint
//! Tally       := 7  as for Combine
//!
//! condition   := u8: bit 0 adds none, bit 1 lowers none, bit 2 raises none
//! range       := 0  first:signed  last:signed | 1  bound(score) x 2 | 2  bound(bytes(member)) x 2
//! bound(x)    := 0 | 1  x (included) | 2  x (excluded)
//! score       := 8 bytes that sort like the number
//! ```

use std::ops::{Bound, Range};

use super::{Aggregate, Combination, Selection, SortedRange, SortedSetRef};
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::limits::OpError;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::editor::{Editor, Named};
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::outcome::Outcome;
use crate::storage::elements::Elements;
use crate::storage::large::element::ELEMENT_OVERHEAD_BYTES;
use crate::storage::large::trees::Collection;
use crate::storage::large::{LargeBuf, LargeRef};
use crate::storage::packed;
use crate::types::set::SetOperator;
use crate::types::shared::{QUICK_COUNT_MAX, Reach};

/// Which scores an op leaves as they are. The default sets all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScoreCondition {
    /// An absent member stays absent (Redis: XX).
    pub adds_none: bool,
    /// No score falls (Redis: GT). With `raises_none`, present members stay as they are (Redis:
    /// NX).
    pub lowers_none: bool,
    /// No score rises (Redis: LT).
    pub raises_none: bool,
}

impl ScoreCondition {
    fn allows(self, before: Option<Score>, score: Score) -> bool {
        match before {
            None => !self.adds_none,
            Some(before) => !(self.lowers_none && score <= before || self.raises_none && score >= before),
        }
    }

    fn to_byte(self) -> u8 {
        u8::from(self.adds_none) | u8::from(self.lowers_none) << 1 | u8::from(self.raises_none) << 2
    }

    fn read(from: &mut Source<'_, '_>) -> Result<ScoreCondition, OpError> {
        let bits = from.one_of(&[0, 1, 2, 3, 4, 5, 6, 7])?;
        Ok(ScoreCondition { adds_none: bits & 1 != 0, lowers_none: bits & 2 != 0, raises_none: bits & 4 != 0 })
    }
}

/// A change of a sorted set. See [`SortedSetRef`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SortedSetOp<'a> {
    /// Sets the scores of members (Redis: ZADD). Outcome `Integers`: how many were added, and how
    /// many others got another score.
    Add {
        /// The members with their scores.
        members: Vec<(&'a [u8], Score)>,
        /// Which of them are set.
        condition: ScoreCondition,
    },
    /// Adds to the score of a member, which is 0 if it is absent (Redis: ZINCRBY). Outcome `Score`,
    /// `NotDone` if the condition does not hold, or `NotANumber`.
    Increment {
        /// The member.
        member: &'a [u8],
        /// The number to add.
        by: Score,
        /// When the sum is set.
        condition: ScoreCondition,
    },
    /// Removes members (Redis: ZREM). Outcome `Count`: the number that were present.
    Remove {
        /// The members.
        members: Vec<&'a [u8]>,
    },
    /// Removes a range (Redis: ZREMRANGEBYSCORE and its like). Outcome `Count`.
    RemoveRange(SortedRange<'a>),
    /// Like [`ListOp::Pop`](crate::values::list::ListOp::Pop) (Redis: ZPOPMIN, ZMPOP).
    Pop {
        /// The end.
        end: End,
        /// Most members to take.
        count: u64,
        /// If the key is absent, it takes them from the first of these that is present.
        others: Vec<&'a [u8]>,
    },
    /// Replaces the key, whatever its type, by a combination (Redis: ZUNIONSTORE and its like).
    /// Outcome `Length`.
    Combine(Combination<'a>),
    /// The same, as if every score of a source were 1 (Redis: AGGREGATE COUNT). Since [level
    /// 5](crate::Op#levels).
    Tally(Combination<'a>),
    /// Replaces the key, whatever its type, by a part of a sorted set (Redis: ZRANGESTORE). Outcome
    /// `Length`.
    Select {
        /// The key of that set.
        source: &'a [u8],
        /// The part.
        selection: Box<Selection<'a>>,
    },
}

impl<'a> SortedSetOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            SortedSetOp::Add { members, condition } => {
                out.u8(0).u8(condition.to_byte()).many(members, |out, (member, score)| out.value(member).score(*score))
            }
            SortedSetOp::Increment { member, by, condition } => {
                out.u8(1).u8(condition.to_byte()).value(member).score(*by)
            }
            SortedSetOp::Remove { members } => out.u8(2).many(members, |out, member| out.value(member)),
            SortedSetOp::RemoveRange(range) => write_range(out.u8(3), *range),
            SortedSetOp::Pop { end, count, others } => {
                out.u8(4).u8(*end as u8).number(*count).many(others, |out, key| out.key(key))
            }
            SortedSetOp::Combine(Combination { operator, sources, aggregate })
            | SortedSetOp::Tally(Combination { operator, sources, aggregate }) => out
                .u8(if let SortedSetOp::Combine(_) = self { 5 } else { 7 })
                .u8(*operator as u8)
                .u8(*aggregate as u8)
                .many(sources, |out, (key, weight)| out.key(key).score(*weight)),
            SortedSetOp::Select { source, selection } => {
                let Selection { range, is_reversed, offset, count } = **selection;
                write_range(out.u8(6).key(source), range).u8(is_reversed.into()).number(offset).number(count)
            }
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => SortedSetOp::Add {
                condition: ScoreCondition::read(from)?,
                members: from.many(|from| Ok((from.value()?, from.score()?)))?,
            },
            1 => SortedSetOp::Increment {
                condition: ScoreCondition::read(from)?,
                member: from.value()?,
                by: from.score()?,
            },
            2 => SortedSetOp::Remove { members: from.many(|from| from.value())? },
            3 => SortedSetOp::RemoveRange(read_range(from)?),
            4 => {
                SortedSetOp::Pop { end: End::read(from)?, count: from.number()?, others: from.many(|from| from.key())? }
            }
            5 | 7 => (if tag == 5 { SortedSetOp::Combine } else { SortedSetOp::Tally })(Combination {
                operator: SetOperator::read(from)?,
                aggregate: from.one_of(&[Aggregate::Sum, Aggregate::Min, Aggregate::Max])?,
                sources: from.many(|from| Ok((from.key()?, from.score()?)))?,
            }),
            6 => {
                let source = from.key()?;
                let range = read_range(from)?;
                let selection =
                    Selection { range, is_reversed: from.flag()?, offset: from.number()?, count: from.number()? };
                SortedSetOp::Select { source, selection: Box::new(selection) }
            }
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            SortedSetOp::Add { .. } | SortedSetOp::Increment { .. } | SortedSetOp::Remove { .. } => Reach::QUICK,
            SortedSetOp::RemoveRange(_) => Reach { scattered_count: u64::MAX, ..Reach::SLOW },
            SortedSetOp::Pop { count, others, .. } => Reach::taking(*count, others),
            SortedSetOp::Combine(_) | SortedSetOp::Tally(_) | SortedSetOp::Select { .. } => Reach::REPLACES,
        }
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            SortedSetOp::Add { .. } => "ZADD",
            SortedSetOp::Increment { .. } => "ZINCRBY",
            SortedSetOp::Remove { .. } => "ZREM",
            SortedSetOp::RemoveRange(_) => "ZREMRANGE",
            SortedSetOp::Pop { end: End::Front, .. } => "ZPOPMIN",
            SortedSetOp::Pop { end: End::Back, .. } => "ZPOPMAX",
            SortedSetOp::Combine(all) | SortedSetOp::Tally(all) => {
                ["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"][all.operator as usize]
            }
            SortedSetOp::Select { .. } => "ZRANGESTORE",
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            SortedSetOp::Add { .. }
            | SortedSetOp::Increment { .. }
            | SortedSetOp::Remove { .. }
            | SortedSetOp::RemoveRange(_)
            | SortedSetOp::Pop { .. }
            | SortedSetOp::Combine(_)
            | SortedSetOp::Select { .. } => 4,
            SortedSetOp::Tally(_) => 5,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match *self {
            SortedSetOp::Add { ref members, condition } => {
                entry.allow_growth(key, members.iter().map(|(member, _)| member_bytes(member))).or_else(|full| {
                    let set = SortedSetRef::of(entry.live(key))?;
                    if members.iter().all(|(member, _)| set.score(member).is_some()) { Ok(()) } else { Err(full) }
                })?;
                let counts = entry.edit(key, Kind::SortedSet, &["zadd"], |set| set.put_scores(members, condition))?;
                Ok(Outcome::Integers(counts.map(Some).into()))
            }
            SortedSetOp::Increment { member, by, condition } => {
                let before = SortedSetRef::of(entry.live(key))?.score(member);
                if before.is_some() && condition.lowers_none && condition.raises_none {
                    return Ok(Outcome::NotDone);
                }
                let score = Score::new(before.map_or(0.0, Score::get) + by.get()).ok_or(Outcome::NotANumber)?;
                if !condition.allows(before, score) {
                    return Ok(Outcome::NotDone);
                }
                if before != Some(score) {
                    entry.allow_growth(key, before.is_none().then_some(member_bytes(member)))?;
                    entry.edit(key, Kind::SortedSet, &["zincr"], |set| set.put_score(member, before, score))?;
                }
                Ok(Outcome::Score(score))
            }
            SortedSetOp::Remove { ref members } => entry.remove_names(key, Kind::SortedSet, &["zrem"], members),
            SortedSetOp::RemoveRange(range) => {
                let level = entry.level();
                entry.edit(key, Kind::SortedSet, notices_of_removal(range), |set| {
                    let ranks = SortedSetRef(set.elements()).ranks_at(level, range);
                    set.remove_members(ranks.clone());
                    Outcome::Count(ranks.end - ranks.start)
                })
            }
            SortedSetOp::Pop { end, count, ref others } => entry.pop(Kind::SortedSet, key, others, end, count),
            SortedSetOp::Combine(ref combination) | SortedSetOp::Tally(ref combination) => {
                let sources: Vec<_> = combination.sources.iter().map(|(key, _)| *key).collect();
                entry.store_result(
                    key,
                    (Kind::SortedSet, &sources),
                    notices_of_combination(combination.operator),
                    |out| self.write(out),
                    |entry| {
                        let room_bytes = entry.room_for(key);
                        let counts = matches!(self, SortedSetOp::Tally(_));
                        let count_max = Editor::members_count_max(room_bytes);
                        let members = combination.members_within(|key| entry.live(key), counts, count_max)?;
                        let members = members.ok_or(Outcome::OutOfMemory)?;
                        entry
                            .editor(Kind::SortedSet)
                            .filled(members.map(|(member, score)| (member, Some(score))), room_bytes)
                    },
                )
            }
            SortedSetOp::Select { source, ref selection } => entry.store_result(
                key,
                (Kind::SortedSet, &[source]),
                &["zrangestore"],
                |out| self.write(out),
                |entry| {
                    let source = SortedSetRef::of(entry.live(source))?;
                    let ranks = source.select_at(entry.level(), selection);
                    if let Some(shared) = slice_of(source, ranks.clone(), entry.room_for(key)) {
                        return Ok(entry.editor_of(LargeBuf::Trees(shared)));
                    }
                    let members = source.range(ranks);
                    entry
                        .editor(Kind::SortedSet)
                        .filled(members.map(|(member, score)| (member, Some(score))), entry.room_for(key))
                },
            ),
        }
    }
}

/// The members of these ranks without hashing them, if they are a good part of a large set.
fn slice_of(source: SortedSetRef<'_>, ranks: Range<u64>, room_bytes: u64) -> Option<Collection> {
    let Elements::Large(LargeRef::Trees(all)) = source.0 else { return None };
    let is_worthwhile = ranks.end - ranks.start > packed::COUNT_MAX.max(source.len() / 8);
    (is_worthwhile && all.size_bytes() <= room_bytes).then(|| all.slice(ranks))
}

fn notices_of_removal(range: SortedRange<'_>) -> Notices {
    match range {
        SortedRange::Indexes(..) => &["zremrangebyrank"],
        SortedRange::Scores(..) => &["zremrangebyscore"],
        SortedRange::Members(..) => &["zremrangebylex"],
    }
}

fn notices_of_combination(operator: SetOperator) -> Notices {
    match operator {
        SetOperator::Union => &["zunionstore"],
        SetOperator::Intersection => &["zinterstore"],
        SetOperator::Difference => &["zdiffstore"],
    }
}

impl Editor {
    /// Returns how many members were added, and how many others got another score.
    fn put_scores(&mut self, members: &[(&[u8], Score)], condition: ScoreCondition) -> [i64; 2] {
        if !condition.adds_none && self.fill(members.iter().map(|&(name, score)| Named::member(name, Some(score)))) {
            return [members.len() as i64, 0];
        }

        let mut counts = [0, 0];
        for &(member, score) in members {
            let before = SortedSetRef(self.elements()).score(member);
            if condition.allows(before, score) && before != Some(score) {
                self.put_score(member, before, score);
                counts[usize::from(before.is_some())] += 1;
            }
        }
        counts
    }

    /// Removes the members of these ranks from a sorted set.
    pub(crate) fn remove_members(&mut self, ranks: Range<u64>) {
        let is_named = self.wants_edits() && ranks.end - ranks.start <= QUICK_COUNT_MAX;
        let names =
            is_named.then(|| SortedSetRef(self.elements()).range(ranks.clone()).map(|(name, _)| owned(name)).collect());
        self.remove_ranks(ranks.clone());
        self.note(|| names.map_or(Edit::RanksRemoved(ranks), |names| Edit::NamesRemoved(Kind::SortedSet, names)));
    }
}

/// The size of a member for the memory limit. A large set has it in two trees, so it also has the
/// overhead of a second element.
fn member_bytes(member: &[u8]) -> usize {
    2 * (member.len() + Score::BYTES) + ELEMENT_OVERHEAD_BYTES as usize
}

fn write_range<'f, 'o, S: Sink>(out: &'f mut Fields<'o, S>, range: SortedRange<'_>) -> &'f mut Fields<'o, S> {
    match range {
        SortedRange::Indexes(first, last) => out.u8(0).signed(first).signed(last),
        SortedRange::Scores(least, greatest) => {
            [least, greatest].into_iter().fold(out.u8(1), |out, bound| write_bound(out, bound, Fields::score))
        }
        SortedRange::Members(least, greatest) => {
            [least, greatest].into_iter().fold(out.u8(2), |out, bound| write_bound(out, bound, Fields::value))
        }
    }
}

fn write_bound<'f, 'o, S: Sink, T>(
    out: &'f mut Fields<'o, S>,
    bound: Bound<T>,
    write: impl FnOnce(&'f mut Fields<'o, S>, T) -> &'f mut Fields<'o, S>,
) -> &'f mut Fields<'o, S> {
    match bound {
        Bound::Unbounded => out.u8(0),
        Bound::Included(limit) => write(out.u8(1), limit),
        Bound::Excluded(limit) => write(out.u8(2), limit),
    }
}

fn read_range<'a>(from: &mut Source<'_, 'a>) -> Result<SortedRange<'a>, OpError> {
    Ok(match from.one_of(&[0, 1, 2])? {
        0 => SortedRange::Indexes(from.signed()?, from.signed()?),
        1 => SortedRange::Scores(read_bound(from, Source::score)?, read_bound(from, Source::score)?),
        _ => SortedRange::Members(read_bound(from, Source::value)?, read_bound(from, Source::value)?),
    })
}

fn read_bound<'r, 'a, T>(
    from: &mut Source<'r, 'a>,
    read: impl FnOnce(&mut Source<'r, 'a>) -> Result<T, OpError>,
) -> Result<Bound<T>, OpError> {
    Ok(match from.one_of(&[0, 1, 2])? {
        0 => Bound::Unbounded,
        1 => Bound::Included(read(from)?),
        _ => Bound::Excluded(read(from)?),
    })
}
