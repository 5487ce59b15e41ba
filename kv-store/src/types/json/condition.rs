//! Comparisons of JSON values, and conditions on the parts of documents.
//!
//! ```text
//! requirement := bytes(path)  expected
//! expected    := 0 (Present) | 1 (Absent) | 2 bytes(value) | 3 bound bound
//! bound       := 0 (none) | 1 number (included) | 2 number (excluded)
//! ```

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::Bytes;

use super::op::{read_binary, read_number, read_path};
use super::path::PathRef;
use super::{Binary, BinaryRef, JsonKind, JsonRef, Number, Path};
use crate::base::fields::{Fields, Source};
use crate::base::kind::WrongType;
use crate::base::limits::OpError;
use crate::base::wire::Sink;
use crate::storage::value::StoredValueRef;

/// A condition on the value at one path of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartCondition {
    pub(crate) key: Bytes,
    pub(crate) path: Path,
    pub(crate) expected: Expected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected<V = Binary> {
    Present,
    Absent,
    Value(V),
    Between(Bound<Number>, Bound<Number>),
}

/// A condition on a part of a document, as an op has it. The methods of
/// [`Part`](crate::collections::Part) make these conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartRequirement<'a> {
    path: PathRef<'a>,
    expected: Expected<BinaryRef<'a>>,
}

impl PartCondition {
    pub(crate) fn requirement(&self) -> PartRequirement<'_> {
        let expected = match self.expected {
            Expected::Present => Expected::Present,
            Expected::Absent => Expected::Absent,
            Expected::Value(ref value) => Expected::Value(value.as_ref()),
            Expected::Between(start, end) => Expected::Between(start, end),
        };
        PartRequirement { path: self.path.as_ref(), expected }
    }
}

impl<'a> PartRequirement<'a> {
    pub(crate) fn holds(&self, stored: Option<StoredValueRef<'_>>) -> Result<bool, WrongType> {
        let root = stored.map(JsonRef::of).transpose()?;
        let Some(value) = root.and_then(|root| root.at(self.path)) else {
            return Ok(self.expected == Expected::Absent);
        };

        Ok(match self.expected {
            Expected::Present => true,
            Expected::Absent => false,
            Expected::Value(other) => are_equal(value, other.json(), |a, b| a.compare(b).is_eq()),
            Expected::Between(start, end) => value.number().is_some_and(|number| is_between(number, start, end)),
        })
    }

    pub(crate) fn write<'o, 'f, S: Sink>(&self, out: &'o mut Fields<'f, S>) -> &'o mut Fields<'f, S> {
        let out = out.value(self.path.0);
        match self.expected {
            Expected::Present => out.u8(0),
            Expected::Absent => out.u8(1),
            Expected::Value(value) => out.u8(2).value(value.0),
            Expected::Between(start, end) => write_bound(write_bound(out.u8(3), start), end),
        }
    }

    pub(crate) fn read(from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        let path = read_path(from)?;
        let expected = match from.u8()? {
            0 => Expected::Present,
            1 => Expected::Absent,
            2 => Expected::Value(read_binary(from)?),
            3 => Expected::Between(read_bound(from)?, read_bound(from)?),
            found => return Err(OpError::UnknownTag { found }),
        };
        Ok(PartRequirement { path, expected })
    }
}

fn write_bound<'o, 'f, S: Sink>(out: &'o mut Fields<'f, S>, bound: Bound<Number>) -> &'o mut Fields<'f, S> {
    match bound {
        Bound::Unbounded => out.u8(0),
        Bound::Included(number) => out.u8(1).raw(|out| number.write(out)),
        Bound::Excluded(number) => out.u8(2).raw(|out| number.write(out)),
    }
}

fn read_bound(from: &mut Source<'_, '_>) -> Result<Bound<Number>, OpError> {
    match from.u8()? {
        0 => Ok(Bound::Unbounded),
        1 => read_number(from).map(Bound::Included),
        2 => read_number(from).map(Bound::Excluded),
        found => Err(OpError::UnknownTag { found }),
    }
}

fn is_between(number: Number, start: Bound<Number>, end: Bound<Number>) -> bool {
    let is_on_side = |bound, side| match bound {
        Bound::Included(limit) if number.compare(limit).is_eq() => true,
        Bound::Included(limit) | Bound::Excluded(limit) => number.compare(limit) == side,
        Bound::Unbounded => true,
    };
    is_on_side(start, Ordering::Greater) && is_on_side(end, Ordering::Less)
}

/// Whether two values are equal, whatever the order of their members. It takes at most as long as
/// reading `stored`, which must be part of a document.
pub fn are_equal(stored: JsonRef<'_>, other: JsonRef<'_>, numbers: fn(Number, Number) -> bool) -> bool {
    if stored.kind() != other.kind() {
        return false;
    }
    match stored.kind() {
        JsonKind::Null => true,
        JsonKind::Boolean => stored.boolean() == other.boolean(),
        JsonKind::Number => stored.number().zip(other.number()).is_some_and(|(a, b)| numbers(a, b)),
        JsonKind::String => stored.len() == other.len() && stored.string() == other.string(),
        JsonKind::Array => {
            let mut others = other.items_from(0);
            let is_next = |item| others.next().is_some_and(|other| are_equal(item, other, numbers));
            stored.items_from(0).all(is_next) && others.next().is_none()
        }
        JsonKind::Object => {
            let has = |(name, other)| stored.member(name).is_some_and(|member| are_equal(member, other, numbers));
            other.children().all(has) && stored.len() == other.len()
        }
    }
}
