//! Finds the keys in which two stores differ, by bisection.
//!
//! Two ranges with equal digests are equal. So only ranges with different digests are split, at the
//! middle key by count. The search asks for the digest of the left half, and computes that of the
//! right half as the difference. A range that is short on both sides is listed and compared key by
//! key. This takes O(d log n) questions for d differing keys.
//!
//! Both sides must be fixed views of stores with the same secret, at the same index. The search
//! compares stored keys, including expired keys that have not been removed yet. Two states may
//! also differ only in the clock or in the memory limit. Then the state hashes differ, but no key
//! does.
//!
//! Questions and answers are plain data, so a side may be on another machine: implement
//! [`DigestSource`] for it. A remote side is not trusted. If its answers contradict each other, the
//! search ends with [`DiffError::Inconsistent`]; this also happens if its store changes meanwhile.
//! Each split leaves a part on both sides, so the search ends whatever the answers are.

use std::cmp::Ordering;
use std::convert::Infallible;

use bytes::Bytes;
use thiserror::Error;

use super::read_view::ReadView;
use crate::base::version::Version;
use crate::storage::digest::{RangeDigest, Sum};

/// Most keys in one answer of [`DigestSource::pairs_of`].
pub const PAIRS_COUNT_MAX: usize = 32;

/// The keys from `from`, inclusive, to `to`, exclusive. Without `to`, the range has no end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key that may be in the range.
    pub from: Bytes,
    /// The first key after the range.
    pub to: Option<Bytes>,
}

/// Enough of a stored value to tell whether two stores have the same one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValueSummary {
    /// The key.
    pub key: Bytes,
    /// The version of its last write.
    pub version: Version,
    /// The share of the key in the sum of a [`RangeDigest`], computed from its bytes.
    pub contribution: Sum,
}

/// One side of a comparison: a fixed view, local or remote. [`ReadView`] implements it.
pub trait DigestSource {
    /// Why a question was not answered.
    type Error;

    /// Returns the count, bytes and sum of the keys in a range.
    ///
    /// # Errors
    ///
    /// The side did not answer.
    fn digest_of(&mut self, range: &KeyRange) -> Result<RangeDigest, Self::Error>;

    /// Returns the key in the middle of a range: half of the keys are before it. Returns `None` if
    /// the range has fewer than two keys.
    ///
    /// # Errors
    ///
    /// The side did not answer.
    fn middle_of(&mut self, range: &KeyRange) -> Result<Option<Bytes>, Self::Error>;

    /// Returns the pairs of a range in order, at most the first [`PAIRS_COUNT_MAX`].
    ///
    /// # Errors
    ///
    /// The side did not answer.
    fn pairs_of(&mut self, range: &KeyRange) -> Result<Vec<StoredValueSummary>, Self::Error>;
}

/// How two stores differ in a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// Only the first store has the key.
    OnlyInA,
    /// Only the second store has the key.
    OnlyInB,
    /// Both stores have the key, but the value, version, creation index or expiry time differs.
    Differs,
}

/// A key in which two stores differ.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The key.
    pub key: Bytes,
    /// How the stores differ in it.
    pub kind: DifferenceKind,
}

/// Why a comparison could not be finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DiffError<A, B> {
    /// The first side did not answer.
    #[error("the first side: {0}")]
    A(A),
    /// The second side did not answer.
    #[error("the second side: {0}")]
    B(B),
    /// The answers of one side contradict each other: its store changed meanwhile, its digests are
    /// wrong, or it lies.
    #[error("the {} side returned inconsistent replies", if *.first { "first" } else { "second" })]
    Inconsistent {
        /// Whether it is the first side.
        first: bool,
    },
}

/// Returns the keys in which `a` and `b` differ, in order, at most the first `limit`.
///
/// ```
/// use kv_store::{Index, Op, PutManyCondition, Store, diff::diff};
///
/// let (mut a, mut b) = (Store::new([7; 32]), Store::new([7; 32]));
/// let pairs = vec![(&b"k"[..], &b"v"[..]), (b"l", b"w")];
/// let op = Op::PutMany { pairs, condition: PutManyCondition::Always }.encode().unwrap();
/// a.apply(Index::new(1), 0, &op);
/// b.apply(Index::new(1), 0, &op);
/// b.apply(Index::new(2), 0, &Op::Delete { keys: vec![b"l"] }.encode().unwrap());
///
/// let found = diff(&mut a.view(), &mut b.view(), 10).unwrap();
/// assert_eq!(found[0].key, "l");
/// ```
///
/// # Errors
///
/// A side did not answer, or its answers contradict each other.
pub fn diff<A: DigestSource, B: DigestSource>(
    a: &mut A,
    b: &mut B,
    limit: usize,
) -> Result<Vec<Difference>, DiffError<A::Error, B::Error>> {
    let range = KeyRange::default();
    let digest_a = a.digest_of(&range).map_err(DiffError::A)?;
    let digest_b = b.digest_of(&range).map_err(DiffError::B)?;
    // The leftmost range is on top of the stack, so differences are found in key order.
    let mut spans = vec![Span { range, a: digest_a, b: digest_b }];
    let mut found = Vec::new();
    while found.len() < limit {
        let Some(span) = spans.pop() else { break };
        if span.a == span.b {
            continue;
        }
        if span.a.count.max(span.b.count) <= PAIRS_COUNT_MAX as u64 {
            compare(a, b, &span, &mut found)?;
        } else {
            let (left, right) = cut(a, b, span)?;
            spans.push(right);
            spans.push(left);
        }
    }
    found.truncate(limit);
    Ok(found)
}

/// A range and its digest on each side.
struct Span {
    range: KeyRange,
    a: RangeDigest,
    b: RangeDigest,
}

/// Splits a range at the middle key of the side with more keys, so that the greater count falls
/// with each split.
fn cut<A: DigestSource, B: DigestSource>(
    a: &mut A,
    b: &mut B,
    span: Span,
) -> Result<(Span, Span), DiffError<A::Error, B::Error>> {
    let by_a = span.a.count >= span.b.count;
    let at = if by_a {
        a.middle_of(&span.range).map_err(DiffError::A)?
    } else {
        b.middle_of(&span.range).map_err(DiffError::B)?
    };
    let inconsistent = |first| DiffError::Inconsistent { first };
    let at = at.filter(|at| span.range.has_inside(at)).ok_or(inconsistent(by_a))?;
    let left = KeyRange { from: span.range.from, to: Some(at.clone()) };
    let right = KeyRange { from: at, to: span.range.to };

    let left_a = a.digest_of(&left).map_err(DiffError::A)?;
    let left_b = b.digest_of(&left).map_err(DiffError::B)?;
    let right_a = span.a.checked_sub(left_a).ok_or(inconsistent(true))?;
    let right_b = span.b.checked_sub(left_b).ok_or(inconsistent(false))?;
    let halves = if by_a { (left_a, right_a) } else { (left_b, right_b) };
    if halves.0.count == 0 || halves.1.count == 0 {
        return Err(inconsistent(by_a));
    }
    Ok((Span { range: left, a: left_a, b: left_b }, Span { range: right, a: right_a, b: right_b }))
}

/// Lists a short range on both sides and compares the lists.
fn compare<A: DigestSource, B: DigestSource>(
    a: &mut A,
    b: &mut B,
    span: &Span,
    found: &mut Vec<Difference>,
) -> Result<(), DiffError<A::Error, B::Error>> {
    let pairs_a = a.pairs_of(&span.range).map_err(DiffError::A)?;
    let pairs_b = b.pairs_of(&span.range).map_err(DiffError::B)?;
    if !adds_up(&pairs_a, &span.range, &span.a) {
        return Err(DiffError::Inconsistent { first: true });
    }
    if !adds_up(&pairs_b, &span.range, &span.b) {
        return Err(DiffError::Inconsistent { first: false });
    }
    merge(&pairs_a, &pairs_b, found);
    Ok(())
}

/// Whether these keys can be the contents of a range with this digest.
fn adds_up(pairs: &[StoredValueSummary], range: &KeyRange, digest: &RangeDigest) -> bool {
    let sum = pairs.iter().fold(Sum::ZERO, |sum, stored| sum + stored.contribution);
    pairs.is_sorted_by(|left, right| left.key < right.key)
        && pairs.iter().all(|stored| stored.key == range.from || range.has_inside(&stored.key))
        && pairs.len() as u64 == digest.count
        && sum == digest.sum
}

/// Merges two sorted lists. The lesser of the two first keys is the next one.
fn merge(mut a: &[StoredValueSummary], mut b: &[StoredValueSummary], found: &mut Vec<Difference>) {
    loop {
        let order = match (a.first(), b.first()) {
            (Some(left), Some(right)) => left.key.cmp(&right.key),
            (_, None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let in_a = if order.is_le() { a.split_off_first() } else { None };
        let in_b = if order.is_ge() { b.split_off_first() } else { None };
        let (stored, kind) = match (in_a, in_b) {
            (None, None) => return,
            (Some(left), Some(right)) if left == right => continue,
            (Some(left), Some(_)) => (left, DifferenceKind::Differs),
            (Some(left), None) => (left, DifferenceKind::OnlyInA),
            (None, Some(right)) => (right, DifferenceKind::OnlyInB),
        };
        found.push(Difference { key: stored.key.clone(), kind });
    }
}

impl KeyRange {
    /// Whether `key` is after the first possible key and before the end, so that the range can be
    /// split there.
    fn has_inside(&self, key: &Bytes) -> bool {
        self.from < *key && self.to.as_ref().is_none_or(|to| key < to)
    }
}

impl DigestSource for ReadView {
    type Error = Infallible;

    fn digest_of(&mut self, range: &KeyRange) -> Result<RangeDigest, Infallible> {
        Ok(self.range_digest(&range.from, range.to.as_deref()))
    }

    fn middle_of(&mut self, range: &KeyRange) -> Result<Option<Bytes>, Infallible> {
        let count = self.range_digest(&range.from, range.to.as_deref()).count;
        if count < 2 {
            return Ok(None);
        }
        let middle = self.rank(&range.from) + count / 2;
        Ok(self.nth(middle).map(|(key, _)| Bytes::copy_from_slice(key)))
    }

    fn pairs_of(&mut self, range: &KeyRange) -> Result<Vec<StoredValueSummary>, Infallible> {
        let pairs = self.stored_range(&range.from, range.to.as_deref()).take(PAIRS_COUNT_MAX);
        Ok(pairs
            .map(|(key, stored)| StoredValueSummary {
                key: Bytes::copy_from_slice(key),
                version: stored.version,
                contribution: self.digest_of_one(key, &stored).sum,
            })
            .collect())
    }
}

#[cfg(test)]
mod tests;
