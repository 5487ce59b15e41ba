//! Comparisons of JSON values, and conditions on the parts of documents.

use std::cmp::Ordering;
use std::ops::Bound;

use bytes::Bytes;

use super::{Binary, JsonKind, JsonRef, Number, Path};
use crate::base::kind::WrongType;
use crate::keyspace::read_view::ReadView;

/// A condition on the value at one path of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartCondition {
    pub(crate) key: Bytes,
    pub(crate) path: Path,
    pub(crate) expected: Expected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Present,
    Absent,
    Value(Binary),
    Between(Bound<Number>, Bound<Number>),
}

impl PartCondition {
    pub(crate) fn holds(&self, view: &ReadView) -> Result<bool, WrongType> {
        let root = view.get(&self.key).map(JsonRef::of).transpose()?;
        let Some(value) = root.and_then(|root| root.at(self.path.as_ref())) else {
            return Ok(self.expected == Expected::Absent);
        };

        Ok(match &self.expected {
            Expected::Present => true,
            Expected::Absent => false,
            Expected::Value(other) => are_equal(value, other.json(), |a, b| a.compare(b).is_eq()),
            Expected::Between(start, end) => value.number().is_some_and(|number| is_between(number, *start, *end)),
        })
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
#[doc(hidden)]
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
