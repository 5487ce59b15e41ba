//! What the ops of all types of collections have in common.

use super::fields::{Fields, Source};
use super::{HashOp, Kind, ListOp, SetOp, SortedSetOp, WrongType};
use crate::apply::Applying;
use crate::op::{NewDeadline, Op, OpError};
use crate::outcome::Outcome;
use crate::wire::{Counter, Reader, Sink};

/// An op that takes more elements than this may be slow.
pub(super) const QUICK_COUNT_MAX: u64 = 1000;

/// An op on a collection: see [`Op::Collection`]. `on` of each type makes the whole op.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionOp<'a> {
    /// On a hash.
    Hash(HashOp<'a>),
    /// On a list.
    List(ListOp<'a>),
    /// On a set.
    Set(SetOp<'a>),
    /// On a sorted set.
    SortedSet(SortedSetOp<'a>),
}

/// What an op does beside changing the elements of its key.
pub(super) enum Reach<'o, 'a> {
    /// Nothing, and it is quick.
    Quick,
    /// Nothing, but it may look at many elements.
    Slow,
    /// It may change these keys too.
    Also(&'o [&'a [u8]], Pace),
    /// It replaces the key by what it computes from other keys.
    Replaces,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Quick,
    Slow,
}

impl Pace {
    pub(super) fn of_count(count: u64) -> Pace {
        if count > QUICK_COUNT_MAX { Pace::Slow } else { Pace::Quick }
    }
}

impl From<WrongType> for Outcome {
    fn from(_: WrongType) -> Outcome {
        Outcome::WrongType
    }
}

impl<'a> CollectionOp<'a> {
    pub(super) fn on(self, key: &'a [u8]) -> Op<'a> {
        Op::Collection { key, op: self }
    }

    pub(crate) fn write<S: Sink>(&self, out: &mut S) {
        self.write_fields(&mut Fields::new(out));
    }

    /// The number of items that it lists, or the limit that it exceeds.
    pub(crate) fn check(&self) -> Result<usize, OpError> {
        let mut counter = Counter::default();
        let mut fields = Fields::new(&mut counter);
        self.write_fields(&mut fields);
        fields.checked.map(|()| fields.items_count)
    }

    fn write_fields<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            CollectionOp::Hash(op) => op.write(out.u8(Kind::Hash as u8)),
            CollectionOp::List(op) => op.write(out.u8(Kind::List as u8)),
            CollectionOp::Set(op) => op.write(out.u8(Kind::Set as u8)),
            CollectionOp::SortedSet(op) => op.write(out.u8(Kind::SortedSet as u8)),
        }
    }

    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<CollectionOp<'a>, OpError> {
        let from = &mut Source(reader);
        let (found, tag) = (from.u8()?, from.u8()?);
        Ok(match Kind::of_byte(found) {
            Some(Kind::Hash) => CollectionOp::Hash(HashOp::read(tag, from)?),
            Some(Kind::List) => CollectionOp::List(ListOp::read(tag, from)?),
            Some(Kind::Set) => CollectionOp::Set(SetOp::read(tag, from)?),
            Some(Kind::SortedSet) => CollectionOp::SortedSet(SortedSetOp::read(tag, from)?),
            Some(Kind::String) | None => return Err(OpError::UnknownFlags { found }),
        })
    }

    fn reach(&self) -> Reach<'_, 'a> {
        match self {
            CollectionOp::Hash(_) => Reach::Quick,
            CollectionOp::List(op) => op.reach(),
            CollectionOp::Set(op) => op.reach(),
            CollectionOp::SortedSet(op) => op.reach(),
        }
    }

    /// Calls `write` with each key that it may change, if `key` is its own.
    pub(crate) fn for_each_key(&self, key: &'a [u8], mut write: impl FnMut(&'a [u8], NewDeadline<'a>)) {
        let (deadline, others) = match self.reach() {
            Reach::Quick | Reach::Slow => (NewDeadline::Kept, &[][..]),
            Reach::Also(others, _) => (NewDeadline::Kept, others),
            Reach::Replaces => (NewDeadline::None, &[][..]),
        };
        write(key, deadline);
        others.iter().for_each(|other| write(other, NewDeadline::Kept));
    }

    pub(crate) fn is_slow(&self) -> bool {
        !matches!(self.reach(), Reach::Quick | Reach::Also(_, Pace::Quick))
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Outcome {
        let applied = match self {
            CollectionOp::Hash(op) => op.apply(entry, key),
            CollectionOp::List(op) => op.apply(entry, key),
            CollectionOp::Set(op) => op.apply(entry, key),
            CollectionOp::SortedSet(op) => op.apply(entry, key),
        };
        applied.unwrap_or_else(|failure| failure)
    }
}
