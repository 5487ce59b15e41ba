//! The ops of lists.
//!
//! ```text
//! Push    := 0  end  if present:u8  many(bytes(value))
//! Pop     := 1  end  count:varint  many(bytes(other key))
//! Move    := 2  end  bytes(target)  end
//! Replace := 3  index:signed  bytes(value)
//! Insert  := 4  end  bytes(pivot)  bytes(value)
//! Remove  := 5  end  count:varint  bytes(value)
//! Trim    := 6  first:signed  last:signed
//! end     := u8 (Front, Back)
//! ```

use bytes::Bytes;

use super::ListRef;
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::limits::OpError;
use crate::base::ranks::{End, ranks_between};
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::editor::Editor;
use crate::keyspace::journal::mutation::{Edit, ListEdit, owned};
use crate::outcome::Outcome;
use crate::types::shared::Reach;

/// A change of a list. See [`ListRef`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListOp<'a> {
    /// Adds elements at an end, one after the other (Redis: LPUSH, RPUSHX). Outcome `Length`.
    Push {
        /// The end.
        end: End,
        /// The elements.
        values: Vec<&'a [u8]>,
        /// Whether an absent key stays absent.
        if_present: bool,
    },
    /// Takes elements from an end (Redis: LPOP, LMPOP). Outcome `Popped`, or `NotDone` if all keys
    /// are absent.
    Pop {
        /// The end.
        end: End,
        /// Most elements to take.
        count: u64,
        /// If the key is absent, it takes them from the first of these that is present.
        others: Vec<&'a [u8]>,
    },
    /// Moves one element to a list, also at the memory limit (Redis: LMOVE). Outcome `Popped`, or
    /// `NotDone` if the key is absent.
    Move {
        /// The end that it is taken from.
        from: End,
        /// The key of the list that gets it, which may be the same one.
        target: &'a [u8],
        /// The end of that list.
        to: End,
    },
    /// Replaces an element (Redis: LSET). Outcome `Done`, `NoSource` if the key is absent, or
    /// `NotDone` if it has no such element.
    Replace {
        /// Its index. A negative one counts from the back.
        index: i64,
        /// The new element.
        value: &'a [u8],
    },
    /// Inserts beside the first element that equals `pivot` (Redis: LINSERT). Outcome `Length`,
    /// which is 0 if the key is absent, or `NotDone` if there is no such element.
    Insert {
        /// The side of the pivot.
        side: End,
        /// The element to look for.
        pivot: &'a [u8],
        /// The new element.
        value: &'a [u8],
    },
    /// Removes elements that equal a value (Redis: LREM). Outcome `Count`.
    Remove {
        /// Where the search begins.
        from: End,
        /// Most elements to remove.
        count: u64,
        /// The value.
        value: &'a [u8],
    },
    /// Keeps only a range, as [`ranks_between`] gives it (Redis: LTRIM). Outcome `Done`.
    Trim {
        /// The index of the first element to keep.
        first: i64,
        /// That of the last one.
        last: i64,
    },
}

impl<'a> ListOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match *self {
            ListOp::Push { end, ref values, if_present } => {
                out.u8(0).u8(end as u8).u8(if_present.into()).many(values, |out, value| out.value(value))
            }
            ListOp::Pop { end, count, ref others } => {
                out.u8(1).u8(end as u8).number(count).many(others, |out, key| out.key(key))
            }
            ListOp::Move { from, target, to } => out.u8(2).u8(from as u8).key(target).u8(to as u8),
            ListOp::Replace { index, value } => out.u8(3).signed(index).value(value),
            ListOp::Insert { side, pivot, value } => out.u8(4).u8(side as u8).value(pivot).value(value),
            ListOp::Remove { from, count, value } => out.u8(5).u8(from as u8).number(count).value(value),
            ListOp::Trim { first, last } => out.u8(6).signed(first).signed(last),
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => ListOp::Push {
                end: End::read(from)?,
                if_present: from.flag()?,
                values: from.many(|from| from.value())?,
            },
            1 => ListOp::Pop { end: End::read(from)?, count: from.number()?, others: from.many(|from| from.key())? },
            2 => ListOp::Move { from: End::read(from)?, target: from.key()?, to: End::read(from)? },
            3 => ListOp::Replace { index: from.signed()?, value: from.value()? },
            4 => ListOp::Insert { side: End::read(from)?, pivot: from.value()?, value: from.value()? },
            5 => ListOp::Remove { from: End::read(from)?, count: from.number()?, value: from.value()? },
            6 => ListOp::Trim { first: from.signed()?, last: from.signed()? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            ListOp::Push { .. } | ListOp::Replace { .. } => Reach::QUICK,
            ListOp::Pop { count, others, .. } => Reach::taking(*count, others),
            ListOp::Move { target, .. } => Reach::taking(1, std::slice::from_ref(target)),
            ListOp::Remove { count, .. } => Reach { scattered_count: *count, ..Reach::SLOW },
            ListOp::Insert { .. } | ListOp::Trim { .. } => Reach::SLOW,
        }
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            ListOp::Push { end: End::Front, .. } => "LPUSH",
            ListOp::Push { end: End::Back, .. } => "RPUSH",
            ListOp::Pop { end: End::Front, .. } => "LPOP",
            ListOp::Pop { end: End::Back, .. } => "RPOP",
            ListOp::Move { .. } => "LMOVE",
            ListOp::Replace { .. } => "LSET",
            ListOp::Insert { .. } => "LINSERT",
            ListOp::Remove { .. } => "LREM",
            ListOp::Trim { .. } => "LTRIM",
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            ListOp::Push { .. }
            | ListOp::Pop { .. }
            | ListOp::Move { .. }
            | ListOp::Replace { .. }
            | ListOp::Insert { .. }
            | ListOp::Remove { .. }
            | ListOp::Trim { .. } => 4,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match *self {
            ListOp::Push { if_present: true, .. } if ListRef::of(entry.live(key))?.is_empty() => Ok(Outcome::Length(0)),
            ListOp::Push { end, ref values, .. } => {
                entry.allow_growth(key, values.iter().map(|value| value.len()))?;
                entry.edit(key, Kind::List, pushed(end), |list| {
                    list.push(end, values);
                    Outcome::Length(list.elements().len())
                })
            }
            ListOp::Pop { end, count, ref others } => entry.pop(Kind::List, key, others, end, count),
            ListOp::Move { from, target, to } => {
                let Some(value) = ListRef::of(entry.live(key))?.get(if from == End::Front { 0 } else { -1 }) else {
                    return Ok(Outcome::NotDone);
                };
                let value = Bytes::copy_from_slice(value);
                // First, so that a list of one element that is moved to itself keeps its expiry
                // time. From an end to the same end, the pop then takes the copy.
                entry.edit(target, Kind::List, pushed(to), |list| list.push(to, &[&value]))?;
                entry.edit(key, Kind::List, if from == End::Front { &["lpop"] } else { &["rpop"] }, |list| {
                    list.pop(from, 1)
                })?;
                Ok(Outcome::Popped { key: 0, elements: vec![value], scores: Vec::new() })
            }
            ListOp::Replace { index, value } => {
                let list = ListRef::of(entry.live(key))?;
                let Some(rank) = list.rank(index) else {
                    return if list.is_empty() { Err(Outcome::NoSource) } else { Ok(Outcome::NotDone) };
                };
                entry.allow_growth(key, [value.len()])?;
                entry.edit(key, Kind::List, &["lset"], |list| {
                    list.replace_at(rank, value);
                    list.note(|| Edit::List(ListEdit::Replaced(rank, owned(value))));
                    Outcome::Done
                })
            }
            ListOp::Insert { side, pivot, value } => {
                let list = ListRef::of(entry.live(key))?;
                let Some((rank, _)) = list.ranked_from(End::Front).find(|(_, other)| *other == pivot) else {
                    return Ok(if list.is_empty() { Outcome::Length(0) } else { Outcome::NotDone });
                };
                let length = Outcome::Length(list.len() + 1);
                entry.allow_growth(key, [value.len()])?;
                entry.edit(key, Kind::List, &["linsert"], |list| {
                    list.insert_at(rank + u64::from(side == End::Back), value);
                    list.note(|| Edit::List(ListEdit::Inserted { side, pivot: owned(pivot), value: owned(value) }));
                    length
                })
            }
            ListOp::Remove { from, count, value } => entry.edit(key, Kind::List, &["lrem"], |list| {
                let equal = ListRef(list.elements()).ranked_from(from).filter(|(_, other)| *other == value);
                let mut ranks: Vec<u64> =
                    equal.map(|(rank, _)| rank).take(usize::try_from(count).unwrap_or(usize::MAX)).collect();
                ranks.sort_unstable();
                ranks.iter().rev().for_each(|rank| list.remove_ranks(*rank..rank + 1));
                list.note(|| Edit::List(ListEdit::EqualRemoved(from, ranks.len() as u64, owned(value))));
                Outcome::Count(ranks.len() as u64)
            }),
            ListOp::Trim { first, last } => entry.edit(key, Kind::List, &["ltrim"], |list| {
                let len = list.elements().len();
                let kept = Some(ranks_between(first, last, len)).filter(|kept| !kept.is_empty()).unwrap_or(0..0);
                list.pop(End::Back, len - kept.end);
                list.pop(End::Front, kept.start);
                Outcome::Done
            }),
        }
    }
}

fn pushed(end: End) -> Notices {
    if end == End::Front { &["lpush"] } else { &["rpush"] }
}

impl Editor {
    /// Adds elements to an end of a list, one after the other.
    pub(crate) fn push(&mut self, end: End, values: &[&[u8]]) {
        match end {
            _ if values.is_empty() => return,
            End::Front => values.iter().for_each(|value| self.insert_at(0, value)),
            End::Back => self.append(values),
        }
        self.note(|| Edit::List(ListEdit::Pushed(end, values.iter().map(|value| owned(value)).collect())));
    }

    /// Removes up to `count` elements from an end of a list.
    pub(crate) fn pop(&mut self, end: End, count: u64) {
        let ranks = end.ranks(count, self.elements().len());
        if !ranks.is_empty() {
            self.remove_ranks(ranks.clone());
            self.note(|| Edit::List(ListEdit::Popped(end, ranks.end - ranks.start)));
        }
    }
}
