//! Hashes.
//!
//! ```text
//! Set              := 0  if absent:u8  many(bytes(field)  bytes(value))
//! Remove           := 1  many(bytes(field))
//! Increment        := 2  bytes(field)  by:signed
//! IncrementDecimal := 3  bytes(field)  mantissa:signed  scale:u8
//! ```

use super::fields::{Fields, Source};
use super::{CollectionOp, Elements, Kind, WrongType};
use crate::apply::{Applying, add_decimal, add_integer};
use crate::decimal::Decimal;
use crate::op::{Op, OpError};
use crate::outcome::Outcome;
use crate::pair::PairRef;
use crate::wire::Sink;

/// The fields of a hash, borrowed from a store or a view. A small hash has them in the order in
/// which they were added.
///
/// ```
/// use kv_store::{HashOp, HashRef, Index, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let op = HashOp::Set { fields: vec![(b"name", b"ada"), (b"born", b"1815")], if_absent: false };
/// assert_eq!(store.apply(Index::new(1), 0, &op.on(b"user:1").encode()?), Outcome::Count(2));
///
/// let user = HashRef::of(store.get(b"user:1"))?;
/// assert_eq!((user.len(), user.get(b"name")), (2, Some(&b"ada"[..])));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct HashRef<'a>(Elements<'a>);

impl<'a> HashRef<'a> {
    /// The hash of a pair. An absent key is an empty hash.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(pair: Option<PairRef<'a>>) -> Result<HashRef<'a>, WrongType> {
        Elements::of(pair, Kind::Hash).map(HashRef)
    }

    /// The number of fields.
    pub fn len(self) -> u64 {
        self.0.len()
    }

    /// Whether the key is absent.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The value of a field.
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.0.find(field)
    }

    /// The field with `rank` fields before it, and its value, in O(log n).
    pub fn nth(self, rank: u64) -> Option<(&'a [u8], &'a [u8])> {
        self.0.nth(rank)
    }

    /// All fields with their values.
    pub fn iter(self) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> {
        self.0.range(0..u64::MAX)
    }

    /// About `count` fields from `cursor` on, and the next cursor. A scan begins and ends with 0.
    /// It returns every field that exists throughout, whichever replicas it asks.
    #[expect(clippy::type_complexity, reason = "an alias would hide what the pairs are")]
    pub fn scan(self, cursor: u32, count: usize) -> (Vec<(&'a [u8], &'a [u8])>, u32) {
        self.0.scan(cursor, count)
    }
}

/// A change of a hash. See [`HashRef`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashOp<'a> {
    /// Sets fields (Redis: HSET, HSETNX). Outcome `Count`: the number of new ones.
    Set {
        /// The fields with their values.
        fields: Vec<(&'a [u8], &'a [u8])>,
        /// Whether present fields keep their values.
        if_absent: bool,
    },
    /// Removes fields (Redis: HDEL). Outcome `Count`: the number that were present.
    Remove {
        /// The fields.
        fields: Vec<&'a [u8]>,
    },
    /// Like [`Op::Increment`], for a field (Redis: HINCRBY).
    Increment {
        /// The field.
        field: &'a [u8],
        /// The number to add.
        by: i64,
    },
    /// Like [`Op::IncrementDecimal`], for a field (Redis: HINCRBYFLOAT).
    IncrementDecimal {
        /// The field.
        field: &'a [u8],
        /// The number to add.
        by: Decimal,
    },
}

impl<'a> HashOp<'a> {
    /// The op for the hash of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Hash(self).on(key)
    }

    pub(super) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            HashOp::Set { fields, if_absent } => {
                out.u8(0).u8((*if_absent).into()).many(fields, |out, (field, value)| out.value(field).value(value))
            }
            HashOp::Remove { fields } => out.u8(1).many(fields, |out, field| out.value(field)),
            HashOp::Increment { field, by } => out.u8(2).value(field).signed(*by),
            HashOp::IncrementDecimal { field, by } => out.u8(3).value(field).raw(|out| by.write(out)),
        };
    }

    pub(super) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => HashOp::Set { if_absent: from.flag()?, fields: from.many(|from| Ok((from.value()?, from.value()?)))? },
            1 => HashOp::Remove { fields: from.many(|from| from.value())? },
            2 => HashOp::Increment { field: from.value()?, by: from.signed()? },
            3 => {
                HashOp::IncrementDecimal { field: from.value()?, by: Decimal::read(from.0).ok_or(OpError::Malformed)? }
            }
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(super) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        let (field, number, outcome) = match self {
            HashOp::Set { fields, if_absent } => {
                entry.allow_growth(key, fields.iter().map(|(field, value)| field.len() + value.len()))?;
                return entry.edit(key, Kind::Hash, |hash| {
                    let mut add =
                        |field, value| !(*if_absent && hash.elements().find(field).is_some()) && hash.put(field, value);
                    Outcome::Count(fields.iter().filter(|(field, value)| add(field, value)).count() as u64)
                });
            }
            HashOp::Remove { fields } => return entry.remove_names(key, Kind::Hash, fields),
            HashOp::Increment { field, by } => {
                let sum = add_integer(HashRef::of(entry.live(key))?.get(field), *by)?;
                (field, sum.to_string(), Outcome::Integer(sum))
            }
            HashOp::IncrementDecimal { field, by } => {
                let sum = add_decimal(HashRef::of(entry.live(key))?.get(field), *by)?;
                (field, sum.to_string(), Outcome::Decimal(sum))
            }
        };
        entry.allow_growth(key, [field.len() + number.len()])?;
        entry.edit(key, Kind::Hash, |hash| hash.put(field, number.as_bytes()))?;
        Ok(outcome)
    }
}

impl Applying<'_> {
    /// Removes fields or members, and counts those that were present.
    pub(super) fn remove_names(&mut self, key: &[u8], kind: Kind, names: &[&[u8]]) -> Result<Outcome, Outcome> {
        self.edit(key, kind, |editor| Outcome::Count(names.iter().filter(|name| editor.remove(name)).count() as u64))
    }
}
