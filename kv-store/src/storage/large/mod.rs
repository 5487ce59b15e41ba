//! The large form of a collection: elements with ordered keys, each of which has its own hash.
//!
//! The sum of the elements depends neither on the key of the collection nor on its version. So a
//! rename, a copy or a new TTL touches no element.
//!
//! The form is replicated state, but its layout in memory is not. Hashes, files and the memory
//! limit see only the elements, so two replicas may use different layouts:
//!
//! | layout | for | memory beside keys and values |
//! |---|---|---|
//! | [`flat`], in the record of the key | few elements | 2 bytes each |
//! | [`sequence`] of blocks | list elements, stream entries | 2 to 5 bytes each, and no keys |
//! | [`Tree`] | all others | about 20 bytes each |

pub(super) mod block;
mod build;
pub(crate) mod element;
pub(crate) mod flat;
mod garbage;
pub(crate) mod sequence;
pub(crate) mod trees;

use std::ops::{ControlFlow, Range};

use self::element::{EXPIRY_BYTES, ElementValue, Number, name_key, number_of};
use self::flat::{Flat, FlatBuf};
use self::trees::Collection;
use crate::base::kind::Kind;
use crate::base::score::Score;
use crate::storage::corruption::Corruption;
use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::packed::is_same;
use crate::storage::tree::{self, Tree};
use crate::storage::value::StoredValueRef;

pub(crate) use self::build::CollectionBuilder;

/// A large collection in either layout, borrowed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LargeRef<'a> {
    Flat(Flat<'a>),
    Trees(&'a Collection),
}

/// The same, owned. It changes from the flat layout to trees by itself.
pub(crate) enum LargeBuf {
    Flat(FlatBuf),
    Trees(Collection),
}

/// An element's key, with its value and expiry time.
pub(crate) type Keyed<'a> = (&'a [u8], StoredValueRef<'a>);

impl<'a> LargeRef<'a> {
    pub(crate) fn kind(self) -> Kind {
        match self {
            LargeRef::Flat(flat) => flat.kind(),
            LargeRef::Trees(trees) => trees.kind(),
        }
    }

    pub(crate) fn len(self) -> u64 {
        match self {
            LargeRef::Flat(flat) => flat.len(),
            LargeRef::Trees(trees) => trees.total().count,
        }
    }

    /// What it counts against the memory limit.
    pub(crate) fn size_bytes(self) -> u64 {
        match self {
            LargeRef::Flat(flat) => flat.size_bytes(),
            LargeRef::Trees(trees) => trees.size_bytes(),
        }
    }

    /// The sum of its elements, as it is kept.
    pub(crate) fn sum(self, secret: &Secret) -> Sum {
        match self {
            LargeRef::Flat(flat) => flat.kept_sum().unwrap_or_else(|| self.sum_under(secret)),
            LargeRef::Trees(trees) => trees.total().sum,
        }
    }

    /// The sum of its elements, computed from their bytes.
    pub(crate) fn sum_under(self, secret: &Secret) -> Sum {
        let mut digest = RangeDigest::default();
        let _ = self.visit_from(0, |key, element| {
            digest += tree::digest_of(key, &element, Some(secret));
            ControlFlow::<()>::Continue(())
        });
        digest.sum
    }

    /// Visits the elements from a rank on, with the keys and values that files and hashes have.
    pub(crate) fn visit_from<B>(
        self,
        rank: u64,
        mut visit: impl FnMut(&[u8], StoredValueRef<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let numbered_count = if let LargeRef::Trees(trees) = self { trees.numbered_count() } else { 0 };
        let mut buffer = Vec::new();
        for (number, value) in self.numbered(rank.min(numbered_count)..numbered_count) {
            element::with_key(self.kind(), number, |key| visit(key, element::of(value.whole(&mut buffer), None)))?;
        }
        self.keyed(rank.max(numbered_count)..self.len()).try_for_each(|(key, element)| visit(key, element))
    }

    /// The element with this key, which must not be that of a list element or stream entry.
    pub(crate) fn get(self, key: &[u8]) -> Option<StoredValueRef<'a>> {
        match self {
            LargeRef::Flat(flat) => flat.elements().find(|element| element.0 == key).map(|(_, element)| element),
            LargeRef::Trees(trees) => trees.keyed()?.get(key),
        }
    }

    /// The value of a field or member of a set, or the bytes of a member's score.
    pub(crate) fn find(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            LargeRef::Flat(flat) => flat.named().find(|named| is_same(named.0, name)).map(|(_, value)| value),
            LargeRef::Trees(trees) => Some(trees.by_name()?.get(&name_key(name))?.value),
        }
    }

    /// The number of elements before this key.
    pub(crate) fn rank(self, key: &[u8]) -> u64 {
        match self {
            LargeRef::Flat(flat) => flat.elements().take_while(|element| element.0 < key).count() as u64,
            LargeRef::Trees(trees) => trees.rank(key),
        }
    }

    /// The element with this rank, which must not be a list element or stream entry.
    pub(crate) fn nth_keyed(self, rank: u64) -> Option<Keyed<'a>> {
        match self {
            LargeRef::Flat(flat) => flat.elements().nth(usize::try_from(rank).ok()?),
            LargeRef::Trees(trees) => trees.keyed()?.nth(rank - trees.numbered_count()),
        }
    }

    /// The same for some ranks, which must exist.
    pub(crate) fn keyed(self, ranks: Range<u64>) -> Run<tree::Range<'a>> {
        match self {
            _ if ranks.is_empty() => Run::of([]),
            LargeRef::Flat(flat) => Run::of(flat.range(ranks)),
            LargeRef::Trees(trees) => {
                let tree = trees.keyed().expect("the ranks exist");
                let skipped = trees.numbered_count();
                Run::Walk(tree.range_of_ranks(ranks.start - skipped..ranks.end - skipped))
            }
        }
    }

    /// The list element or stream entry with this rank.
    pub(crate) fn nth_numbered(self, rank: u64) -> Option<(Number, ElementValue<'a>)> {
        match self {
            LargeRef::Flat(_) => self.number(self.nth_keyed(rank)?),
            LargeRef::Trees(trees) => trees.numbered()?.nth(rank),
        }
    }

    /// Only its number. That of the last one, which each push needs, takes no search.
    pub(crate) fn number_at(self, rank: u64) -> Option<Number> {
        match self {
            _ if rank >= self.len() => None,
            LargeRef::Trees(trees) if rank + 1 == trees.numbered_count() => Some(trees.numbered()?.last()),
            _ => self.nth_numbered(rank).map(|(number, _)| number),
        }
    }

    /// The list elements or stream entries of some ranks, which must exist.
    pub(crate) fn numbered(self, ranks: Range<u64>) -> Run<sequence::Walk<'a>> {
        match self {
            _ if ranks.is_empty() => Run::of([]),
            LargeRef::Flat(flat) => Run::of(flat.range(ranks).filter_map(|element| self.number(element))),
            LargeRef::Trees(trees) => Run::Walk(trees.numbered().expect("the ranks exist").walk(ranks)),
        }
    }

    fn number(self, (key, element): Keyed<'a>) -> Option<(Number, ElementValue<'a>)> {
        Some((number_of(self.kind(), key)?, ElementValue::of(element.value)))
    }

    /// The elements in their [second order](element::index_entry), if it keeps them so.
    pub(crate) fn index(self) -> Option<&'a Tree> {
        if let LargeRef::Trees(trees) = self { trees.index() } else { None }
    }

    /// The pending entries of a stream by their [time](element::delivery_key), if it keeps them so.
    pub(crate) fn by_delivery(self) -> Option<&'a Tree> {
        if let LargeRef::Trees(trees) = self { trees.by_delivery() } else { None }
    }

    /// The fields of a hash that have an expiry time, each with that time and in its order.
    pub(crate) fn by_expiry(self) -> impl Iterator<Item = (u64, &'a [u8])> {
        let mut few: Vec<_> = self.flat_expiries().collect();
        few.sort_unstable();
        let indexed = self.expiry_index().into_iter().flat_map(|index| index.range(b"", None));
        few.into_iter().chain(indexed.filter_map(|(key, _)| split_expiry(key)))
    }

    /// The earliest expiry time of a field that is later than `clock_ms`.
    pub(crate) fn next_expiry_ms(self, clock_ms: u64) -> Option<u64> {
        match self.expiry_index() {
            Some(index) => Some(split_expiry(index.nth(self.expired_count(clock_ms))?.0)?.0),
            None => self.flat_expiries().map(|(at_ms, _)| at_ms).filter(|at_ms| *at_ms > clock_ms).min(),
        }
    }

    /// When its last field expires, if all have an expiry time.
    pub(crate) fn end_ms(self) -> Option<u64> {
        if let Some(index) = self.expiry_index() {
            return Some(split_expiry(index.nth(self.len().checked_sub(1)?)?.0)?.0);
        }
        let (count, last_ms) = self.flat_expiries().fold((0, None), |(n, last), (ms, _)| (n + 1, last.max(Some(ms))));
        last_ms.filter(|_| count == self.len())
    }

    /// How many stored fields have expired at this time.
    pub(crate) fn expired_count(self, clock_ms: u64) -> u64 {
        match (self.expiry_index(), clock_ms.checked_add(1)) {
            (Some(index), Some(later_ms)) => index.rank(&later_ms.to_be_bytes()),
            (Some(index), None) => index.total().count,
            (None, _) => self.flat_expiries().filter(|(at_ms, _)| *at_ms <= clock_ms).count() as u64,
        }
    }

    fn expiry_index(self) -> Option<&'a Tree> {
        self.index().filter(|_| self.kind().has_expiring_elements())
    }

    fn flat_expiries(self) -> impl Iterator<Item = (u64, &'a [u8])> {
        let hash = if let LargeRef::Flat(flat) = self {
            Some(flat).filter(|flat| flat.kind().has_expiring_elements())
        } else {
            None
        };
        hash.into_iter().flat_map(Flat::elements).filter_map(|(key, field)| Some((field.deadline_ms?, key)))
    }

    /// Verifies its elements against their sums and its index.
    pub(crate) fn audit(self, secret: &Secret) -> Result<(), Corruption> {
        match self {
            LargeRef::Flat(flat) if flat.kept_sum().is_some_and(|sum| sum != self.sum_under(secret)) => {
                Err(Corruption::Pairs)
            }
            LargeRef::Flat(_) => Ok(()),
            LargeRef::Trees(trees) => trees.audit(secret),
        }
    }

    /// An owned copy. Trees are shared, in O(1).
    pub(crate) fn to_buf(self, secret: &Secret) -> LargeBuf {
        match self {
            LargeRef::Flat(flat) => LargeBuf::Flat(FlatBuf::of(flat, self.sum(secret), secret)),
            LargeRef::Trees(trees) => LargeBuf::Trees(trees.clone()),
        }
    }
}

fn split_expiry(indexed: &[u8]) -> Option<(u64, &[u8])> {
    indexed.split_first_chunk::<EXPIRY_BYTES>().map(|(at_ms, key)| (u64::from_be_bytes(*at_ms), key))
}

impl LargeBuf {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> LargeBuf {
        LargeBuf::Flat(FlatBuf::new(kind, secret))
    }

    pub(crate) fn as_ref(&self) -> LargeRef<'_> {
        match self {
            LargeBuf::Flat(flat) => LargeRef::Flat(flat.as_ref()),
            LargeBuf::Trees(trees) => LargeRef::Trees(trees),
        }
    }

    /// Sets an element. The member of a sorted set must not be present with another score.
    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.insert_until(key, value, None);
    }

    /// The same for a field, which may have an expiry time.
    pub(crate) fn insert_until(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let new = element::of(value, deadline_ms);
        match self {
            LargeBuf::Flat(flat) if flat.has_room(key, value) => flat.insert(key, new),
            LargeBuf::Flat(flat) => {
                let mut trees = Collection::new(flat.as_ref().kind(), flat.secret());
                flat.as_ref().elements().for_each(|(key, element)| trees.insert(key, element));
                trees.expect_sum(flat.sum());
                trees.insert(key, new);
                *self = LargeBuf::Trees(trees);
            }
            LargeBuf::Trees(trees) => trees.insert(key, new),
        }
    }

    /// Adds list elements or stream entries, whose numbers rise from above the last one.
    pub(crate) fn append<'v>(&mut self, mut elements: impl Iterator<Item = (Number, &'v [u8])>) {
        loop {
            match self {
                LargeBuf::Trees(trees) if trees.numbered_count() > 0 => return trees.append(elements),
                _ => {}
            }
            let Some((number, value)) = elements.next() else { return };
            element::with_key(self.as_ref().kind(), number, |key| self.insert(key, value));
        }
    }

    /// Gives a member of a sorted set, which must have the score `before`, another one.
    pub(crate) fn change_score(&mut self, member: &[u8], before: Score, score: Score) {
        match self {
            LargeBuf::Flat(_) => self.remove(&before.key(member)),
            // Its entry in the index stays where it is.
            LargeBuf::Trees(trees) => trees.remove_unindexed(&before.key(member)),
        }
        self.insert(&score.key(member), b"");
    }

    /// Removes an element, which must be present.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        match self {
            LargeBuf::Flat(flat) => {
                let rank = LargeRef::Flat(flat.as_ref()).rank(key);
                flat.remove_ranks(rank..rank + 1);
            }
            LargeBuf::Trees(trees) => trees.remove(key),
        }
    }

    /// Removes the elements of these ranks, which must exist.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<u64>) {
        match self {
            LargeBuf::Flat(flat) => flat.remove_ranks(ranks),
            LargeBuf::Trees(trees) => trees.remove_ranks(ranks),
        }
    }

    /// Removes so many fields with the earliest expiry times.
    pub(crate) fn remove_earliest(&mut self, count: u64) {
        let keys: Vec<_> = self.as_ref().by_expiry().take(count as usize).map(|(_, key)| key.to_vec()).collect();
        keys.iter().for_each(|key| self.remove(key));
    }
}

/// Consecutive elements: a few that were collected, or a walk through many.
pub(crate) enum Run<W: Iterator> {
    Few(std::vec::IntoIter<W::Item>),
    Walk(W),
}

impl<W: Iterator> Run<W> {
    fn of(few: impl IntoIterator<Item = W::Item>) -> Self {
        Run::Few(Vec::from_iter(few).into_iter())
    }
}

impl<W: Iterator> Iterator for Run<W> {
    type Item = W::Item;

    fn next(&mut self) -> Option<W::Item> {
        match self {
            Run::Few(few) => few.next(),
            Run::Walk(walk) => walk.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Run::Few(few) => few.size_hint(),
            Run::Walk(walk) => walk.size_hint(),
        }
    }
}

impl<W: DoubleEndedIterator> DoubleEndedIterator for Run<W> {
    fn next_back(&mut self) -> Option<W::Item> {
        match self {
            Run::Few(few) => few.next_back(),
            Run::Walk(walk) => walk.next_back(),
        }
    }
}

#[cfg(test)]
mod tests;
