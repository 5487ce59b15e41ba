//! Writes of a string that depend on its value, beyond the conditions of a put.
//!
//! ```text
//! Put       := 0  comparison  bytes(value)  expiry  wants previous:u8
//! Delete    := 1  comparison
//! Increment := 2  is integer:u8  saturates:u8  if no expiry:u8  decimal(by)
//!              optional(decimal(least))  optional(decimal(greatest))  expiry
//! comparison := by digest:u8  wants equal:u8  bytes(operand)
//! decimal(x) := mantissa:signed  scale:u8
//! ```
//!
//! `expiry` is as in the ops of hashes.

use xxhash_rust::xxh3::xxh3_64;

use super::put::Condition;
use crate::base::decimal::Decimal;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::fields::{Fields, Source, some};
use crate::base::integer::parse_integer;
use crate::base::limits::OpError;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::journal::mutation::ExpirySource;
use crate::outcome::Outcome;

const DIGEST_BYTES: usize = 16;

/// A write of a string that depends on its value. A collection is `WrongType`. Since
/// [level 6](crate::Op#levels).
///
/// ```
/// use kv_store::values::string::{Comparison, ConditionalOp};
/// use kv_store::{Index, Op, Outcome, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// store.apply(Index::new(1), 0, &Op::Append { key: b"lock", value: b"ada" }.encode()?);
///
/// let release = |holder| ConditionalOp::Delete(Comparison::equal(holder)).on(b"lock").encode();
/// assert_eq!(store.apply(Index::new(2), 0, &release(b"grace")?), Outcome::Count(0));
/// assert_eq!(store.apply(Index::new(3), 0, &release(b"ada")?), Outcome::Count(1));
/// # Ok::<(), kv_store::OpError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConditionalOp<'a> {
    /// Like [`Op::Put`](crate::Op::Put), if a comparison holds (Redis: SET IFNE).
    Put {
        /// The condition.
        comparison: Comparison<'a>,
        /// The new value.
        value: &'a [u8],
        /// The new expiry time.
        deadline: Expiry,
        /// Whether the outcome is `Previous`.
        want_previous: bool,
    },
    /// Removes the key if a comparison holds (Redis: DELEX). Outcome `Count`.
    Delete(Comparison<'a>),
    /// Adds to a number within bounds (Redis: INCREX). Outcome `Decimals`: the number afterwards,
    /// and what was added.
    Increment(Box<BoundedIncrement>),
}

/// Compares the value of a key with an operand. An absent key equals nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison<'a> {
    /// The other value, or its digest.
    pub operand: &'a [u8],
    /// Whether the operand is a [digest](Comparison::digest_of), in either letter case. If it has
    /// another length and the key is present, the outcome is `NotANumber`.
    pub is_by_digest: bool,
    /// Whether it holds if they are equal, or if they differ.
    pub wants_equal: bool,
}

/// The fields of [`ConditionalOp::Increment`]. An absent key counts as 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundedIncrement {
    /// What is added.
    pub by: Decimal,
    /// Whether the value and what is added must be integers of 64 bits.
    pub is_integer: bool,
    /// The least result.
    pub least: Option<Decimal>,
    /// The greatest result.
    pub greatest: Option<Decimal>,
    /// Whether a result beyond a bound becomes that bound. Otherwise nothing changes.
    pub saturates: bool,
    /// The expiry time afterwards.
    pub deadline: Expiry,
    /// Whether a key that has an expiry time keeps it.
    pub if_no_expiry: bool,
}

impl<'a> ConditionalOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            ConditionalOp::Put { comparison, value, deadline, want_previous } => {
                out.u8(0).comparison(*comparison).value(value).expiry(*deadline).u8((*want_previous).into())
            }
            ConditionalOp::Delete(comparison) => out.u8(1).comparison(*comparison),
            ConditionalOp::Increment(increment) => {
                let BoundedIncrement { by, is_integer, least, greatest, saturates, deadline, if_no_expiry } =
                    **increment;
                out.u8(2).u8(is_integer.into()).u8(saturates.into()).u8(if_no_expiry.into()).decimal(by);
                out.optional(least, Fields::decimal).optional(greatest, Fields::decimal).expiry(deadline)
            }
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => ConditionalOp::Put {
                comparison: from.comparison()?,
                value: from.value()?,
                deadline: from.expiry()?,
                want_previous: from.flag()?,
            },
            1 => ConditionalOp::Delete(from.comparison()?),
            2 => ConditionalOp::Increment(Box::new(BoundedIncrement {
                is_integer: from.flag()?,
                saturates: from.flag()?,
                if_no_expiry: from.flag()?,
                by: from.decimal()?,
                least: from.optional(Source::decimal)?,
                greatest: from.optional(Source::decimal)?,
                deadline: from.expiry()?,
            })),
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    /// The expiry time that the key has if the op writes it.
    pub(crate) fn expiry(&self) -> Expiry {
        match self {
            ConditionalOp::Put { deadline, .. } => *deadline,
            ConditionalOp::Delete(_) => Expiry::None,
            ConditionalOp::Increment(increment) if increment.if_no_expiry && increment.deadline == Expiry::None => {
                Expiry::Keep
            }
            ConditionalOp::Increment(increment) => increment.deadline,
        }
    }

    pub(crate) fn expiry_mut(&mut self) -> Option<&mut Expiry> {
        match self {
            ConditionalOp::Put { deadline, .. } => Some(deadline),
            ConditionalOp::Delete(_) => None,
            ConditionalOp::Increment(increment) => Some(&mut increment.deadline),
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        let present = entry.string(key)?;
        let old = present.map(|stored| stored.value);
        Ok(match *self {
            ConditionalOp::Put { comparison, value, deadline, want_previous } => match comparison.holds(old)? {
                true => entry.put(key, value, Condition::Always, deadline, want_previous),
                false if want_previous => {
                    Outcome::Previous { value: present.map(|stored| stored.value_bytes()), done: false }
                }
                false => Outcome::NotDone,
            },
            ConditionalOp::Delete(comparison) if comparison.holds(old)? => entry.delete(&[key]),
            ConditionalOp::Delete(_) => Outcome::Count(0),
            ConditionalOp::Increment(ref increment) => {
                let number = increment.number_of(old)?;
                increment.apply(entry, key, number)?
            }
        })
    }
}

impl<'a> Comparison<'a> {
    /// Holds if the key has this value.
    pub fn equal(value: &'a [u8]) -> Self {
        Comparison { operand: value, is_by_digest: false, wants_equal: true }
    }

    /// The XXH3 of a value as 16 hexadecimal digits (Redis: DIGEST).
    pub fn digest_of(value: &[u8]) -> String {
        format!("{:0DIGEST_BYTES$x}", xxh3_64(value))
    }

    fn holds(self, value: Option<&[u8]>) -> Result<bool, Outcome> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.is_by_digest => value == self.operand,
            Some(_) if self.operand.len() != DIGEST_BYTES => return Err(Outcome::NotANumber),
            Some(value) => Comparison::digest_of(value).as_bytes().eq_ignore_ascii_case(self.operand),
        };
        Ok(is_equal == self.wants_equal)
    }
}

impl BoundedIncrement {
    fn number_of(&self, value: Option<&[u8]>) -> Result<Decimal, Outcome> {
        match value {
            None => Ok(Decimal::default()),
            Some(text) if self.is_integer => {
                parse_integer(text).and_then(|number| Decimal::new(number.into(), 0)).ok_or(Outcome::NotAnInteger)
            }
            Some(text) => Decimal::parse_rounded(text).map_err(|_| Outcome::NotANumber),
        }
    }

    /// What it adds to a number; `None` if that would exceed a bound.
    fn step(&self, number: Decimal) -> Result<Option<Decimal>, Outcome> {
        let wanted = sum(number, self.by)?;
        let exceeded = match (self.least, self.greatest) {
            (Some(least), _) if sum(wanted, -least)?.is_negative() => least,
            (_, Some(greatest)) if sum(greatest, -wanted)?.is_negative() => greatest,
            _ => return Ok(Some(self.by)),
        };
        self.saturates.then(|| sum(exceeded, -number)).transpose()
    }

    fn apply(&self, entry: &mut Applying<'_>, key: &[u8], number: Decimal) -> Result<Outcome, Outcome> {
        let Some(by) = self.step(number)? else { return Ok(Outcome::Decimals(vec![number, Decimal::default()])) };
        let after = sum(number, by)?;
        let written = match self.is_integer {
            true => entry.increment(key, by.to_integer().ok_or(Outcome::Overflow)?),
            false => entry.increment_decimal(key, by),
        };
        if written.is_failure() {
            return Err(written);
        }
        self.set_expiry(entry, key);
        Ok(Outcome::Decimals(vec![after, by]))
    }

    /// The memory limit never refuses this.
    fn set_expiry(&self, entry: &mut Applying<'_>, key: &[u8]) {
        let Some((deadline, condition)) = self.expiry_change() else { return };
        let at_ms = match deadline {
            Expiry::At(at_ms) => Some(at_ms),
            Expiry::In(after_ms) => Some(entry.now_ms().saturating_add(after_ms)),
            Expiry::None | Expiry::Keep => None,
        };
        let source = if matches!(deadline, Expiry::In(_)) { ExpirySource::Relative } else { ExpirySource::Fixed };
        entry.set_expiry(key, (at_ms, source), condition, false);
    }

    /// The expiry time that it gives a key after the increment, and when; `None` if that stays.
    fn expiry_change(&self) -> Option<(Expiry, ExpiryCondition)> {
        match (self.deadline, self.if_no_expiry) {
            (Expiry::Keep, _) | (Expiry::None, true) => None,
            (Expiry::None, false) => Some((Expiry::None, ExpiryCondition::IfAny)),
            (deadline, true) => Some((deadline, ExpiryCondition::IfNone)),
            (deadline, false) => Some((deadline, ExpiryCondition::Always)),
        }
    }
}

fn sum(a: Decimal, b: Decimal) -> Result<Decimal, Outcome> {
    a.rounded_add(b).ok_or(Outcome::Overflow)
}

impl<S: Sink> Fields<'_, S> {
    fn comparison(&mut self, comparison: Comparison<'_>) -> &mut Self {
        self.u8(comparison.is_by_digest.into()).u8(comparison.wants_equal.into()).value(comparison.operand)
    }

    fn decimal(&mut self, number: Decimal) -> &mut Self {
        self.raw(|out| number.write(out))
    }
}

impl<'a> Source<'_, 'a> {
    fn comparison(&mut self) -> Result<Comparison<'a>, OpError> {
        Ok(Comparison { is_by_digest: self.flag()?, wants_equal: self.flag()?, operand: self.value()? })
    }

    fn decimal(&mut self) -> Result<Decimal, OpError> {
        some(Decimal::read(self.reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Index, Op, Store};

    fn whole(number: i64) -> Decimal {
        Decimal::new(number.into(), 0).unwrap()
    }

    /// Counts up to 2 in a window of a second.
    fn limiter() -> BoundedIncrement {
        let (by, greatest, deadline) = (whole(1), Some(whole(2)), Expiry::In(1000));
        BoundedIncrement { by, is_integer: true, least: None, greatest, saturates: false, deadline, if_no_expiry: true }
    }

    /// Golden bytes: logs and archives have them.
    #[test]
    fn the_ops_have_these_bytes_and_need_level_6() {
        let comparison = Comparison { operand: b"x", is_by_digest: false, wants_equal: false };
        let put = ConditionalOp::Put { comparison, value: b"v", deadline: Expiry::In(9), want_previous: true };
        let golden: [(_, &[u8]); _] = [
            (put, b"k\x08\x00\x00\x00\x01x\x01v\x03\x09\x01"),
            (ConditionalOp::Delete(Comparison::equal(b"x")), b"k\x08\x01\x00\x01\x01x"),
            (ConditionalOp::Increment(limiter().into()), b"k\x08\x02\x01\x00\x01\x02\x00\x00\x01\x04\x00\x03\xe8\x07"),
        ];
        for (op, bytes) in golden {
            let op = op.on(b"k");
            let encoded = op.encode().unwrap();
            assert!(encoded.ends_with(bytes), "{}", encoded.escape_ascii());
            assert_eq!((Op::decode(&encoded), Op::level_of(&encoded)), (Ok(op), 6));
        }
    }

    #[test]
    fn an_increment_stops_at_its_bound_and_keeps_the_first_ttl() {
        let mut store = Store::new([7; 32]);
        store.set_level(Store::LEVEL_MAX);
        let op = ConditionalOp::Increment(limiter().into()).on(b"k").encode().unwrap();
        let outcomes = [1, 500, 1000, 1001].map(|at_ms| store.apply(Index::new(at_ms), at_ms, &op));
        let expected = [[1, 1], [2, 1], [2, 0], [1, 1]].map(|numbers| Outcome::Decimals(numbers.map(whole).into()));
        assert_eq!(outcomes, expected);
        let mut bytes = Vec::new();
        expected[1].encode(&mut bytes);
        assert_eq!(bytes, [25, 2, 4, 0, 2, 0]);
        assert_eq!(Outcome::decode(&bytes.into()).as_ref(), Ok(&expected[1]));
    }

    #[test]
    fn the_ttls_of_the_ops_can_be_extended() {
        let comparison = Comparison::equal(b"");
        let ops = |ms| {
            let deadline = Expiry::In(ms);
            let put = ConditionalOp::Put { comparison, value: b"v", deadline, want_previous: false };
            [put, ConditionalOp::Increment(BoundedIncrement { deadline, ..limiter() }.into())].map(|op| op.on(b"k"))
        };
        let mut extended = ops(100);
        assert!(extended.iter_mut().all(|op| op.change_ttls(&mut |ms| ms + 50)));
        assert_eq!(extended, ops(150));
    }
}
