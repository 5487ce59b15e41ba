//! Sets of document ids, and the maps from values to them.
//!
//! Each knows an upper estimate of its memory in O(1).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use roaring::RoaringBitmap;

use crate::budget::Budget;
use crate::error::Result;
use crate::text::Pattern;

/// Names a document within the tables of one node.
pub(super) type Id = u32;

/// More ids are kept in a bitmap. That takes an allocation for each 65,536 ids of its span.
const FEW_COUNT_MAX: usize = if cfg!(test) { 8 } else { 512 };
const CONTAINER_BYTES: usize = 96;
const CONTAINER_VALUES_BYTES_MAX: usize = 8192;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Add,
    Remove,
}

/// The share of one entry in the memory of a B-tree, whose nodes may be half empty.
pub(super) const fn entry_bytes<T>() -> usize {
    size_of::<T>() * 9 / 4 + 8
}

/// The memory of an allocation of this size.
pub(super) fn allocated_bytes(bytes: usize) -> usize {
    (bytes + bytes / 8).next_multiple_of(16)
}

/// What a [`Dictionary`] has for each term.
pub(super) trait List: Default {
    /// The number of its documents.
    fn count(&self) -> usize;

    fn size_bytes(&self) -> usize;
}

/// A set of documents, such as those with one tag.
pub(super) enum Postings {
    /// In order.
    Few(Vec<Id>),
    Many(Box<Many>),
}

#[derive(Default)]
pub(super) struct Many {
    ids: RoaringBitmap,
    count: usize,
    /// A bitmap keeps the memory of removed ids, until it is copied.
    peak_count: usize,
    peak_id: Id,
}

impl Default for Postings {
    fn default() -> Postings {
        Postings::Few(Vec::new())
    }
}

impl Postings {
    /// Repeating an edit has no effect.
    pub(super) fn edit(&mut self, edit: Edit, id: Id) {
        match (&mut *self, edit) {
            (Postings::Few(ids), Edit::Add) if ids.len() == FEW_COUNT_MAX => {
                let mut many = Box::<Many>::default();
                ids.iter().chain([&id]).for_each(|id| many.add(*id));
                *self = Postings::Many(many);
            }
            (Postings::Few(ids), Edit::Add) if ids.is_empty() => *ids = vec![id],
            (Postings::Few(ids), Edit::Add) if ids.last().is_some_and(|last| *last < id) => ids.push(id),
            (Postings::Few(ids), _) => match (ids.binary_search(&id), edit) {
                (Err(at), Edit::Add) => ids.insert(at, id),
                (Ok(at), Edit::Remove) => {
                    ids.remove(at);
                    ids.shrink_to(2 * ids.len().next_power_of_two());
                }
                _ => {}
            },
            (Postings::Many(many), Edit::Add) => many.add(id),
            (Postings::Many(many), Edit::Remove) => {
                many.count -= usize::from(many.ids.remove(id));
                if many.count <= FEW_COUNT_MAX / 2 {
                    *self = Postings::Few(many.ids.iter().collect());
                } else if many.count < many.peak_count / 2 {
                    many.ids = many.ids.clone();
                    many.peak_count = many.count;
                }
            }
        }
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        match self {
            Postings::Few(ids) => ids.binary_search(&id).is_ok(),
            Postings::Many(many) => many.ids.contains(id),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Id> {
        let (few, many) = match self {
            Postings::Few(ids) => (&ids[..], None),
            Postings::Many(many) => (&[][..], Some(&many.ids)),
        };
        few.iter().copied().chain(many.into_iter().flatten())
    }

    /// How many of its documents are among these.
    pub(super) fn count_among(&self, among: &RoaringBitmap, budget: &Budget) -> Result<u64> {
        budget.spend(8 + self.size_bytes() / 4)?;
        Ok(match self {
            Postings::Few(ids) => ids.iter().filter(|id| among.contains(**id)).count() as u64,
            Postings::Many(many) => many.ids.intersection_len(among),
        })
    }
}

impl List for Postings {
    fn count(&self) -> usize {
        match self {
            Postings::Few(ids) => ids.len(),
            Postings::Many(many) => many.count,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Postings::Few(ids) => allocated_bytes(ids.capacity() * size_of::<Id>()),
            Postings::Many(many) => {
                let containers_count = (many.peak_id >> 16) as usize + 1;
                let values_bytes = (4 * many.peak_count).min(containers_count * CONTAINER_VALUES_BYTES_MAX);
                size_of::<Many>() + (containers_count + 1) * CONTAINER_BYTES + values_bytes
            }
        }
    }
}

impl Many {
    fn add(&mut self, id: Id) {
        self.count += usize::from(self.ids.insert(id));
        self.peak_count = self.peak_count.max(self.count);
        self.peak_id = self.peak_id.max(id);
    }
}

/// Gathers ids in any order.
#[derive(Default)]
pub(super) struct Union {
    few: Vec<Id>,
    many: RoaringBitmap,
}

impl Union {
    pub(super) fn add(&mut self, postings: &Postings, budget: &Budget) -> Result {
        match postings {
            Postings::Few(ids) => ids.iter().try_for_each(|id| self.add_id(*id, budget)),
            Postings::Many(many) => budget.spend(postings.size_bytes() / 4).map(|()| self.many |= &many.ids),
        }
    }

    pub(super) fn add_id(&mut self, id: Id, budget: &Budget) -> Result {
        const GATHERED_COUNT_MAX: usize = 1 << 16;
        self.few.push(id);
        if self.few.len() == GATHERED_COUNT_MAX {
            self.settle();
        }
        budget.spend(8)
    }

    fn settle(&mut self) {
        self.few.sort_unstable();
        self.many |= self.few.drain(..).collect::<RoaringBitmap>();
    }

    pub(super) fn finish(mut self) -> RoaringBitmap {
        self.settle();
        self.many
    }

    /// Those of its ids that are among these.
    pub(super) fn within(self, within: &RoaringBitmap) -> RoaringBitmap {
        self.finish() & within
    }
}

/// The words or tags of a field, with their documents.
#[derive(Default)]
pub(super) struct Dictionary<T = Postings> {
    terms: BTreeMap<Box<[u8]>, T>,
    bytes: usize,
}

impl<T: List> Dictionary<T> {
    /// Changes the documents of a term. Returns whether the term has come or gone by that.
    pub(super) fn edit(&mut self, term: &[u8], change: impl FnOnce(&mut T)) -> bool {
        let term_bytes = entry_bytes::<(Box<[u8]>, T)>() + allocated_bytes(term.len());
        let Some(list) = self.terms.get_mut(term) else {
            let mut list = T::default();
            change(&mut list);
            if list.count() == 0 {
                return false;
            }
            self.bytes += term_bytes + list.size_bytes();
            self.terms.insert(term.into(), list);
            return true;
        };

        self.bytes -= list.size_bytes();
        change(list);
        if list.count() > 0 {
            self.bytes += list.size_bytes();
            return false;
        }
        self.bytes -= term_bytes;
        self.terms.remove(term);
        true
    }

    pub(super) fn get(&self, term: &[u8]) -> Option<&T> {
        self.terms.get(term)
    }

    /// The number of its terms.
    pub(super) fn count(&self) -> usize {
        self.terms.len()
    }

    /// All terms in order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &T)> {
        self.terms.iter().map(|(term, list)| (&term[..], list))
    }

    /// The terms that have to be compared with a pattern, in order.
    pub(super) fn near<'a>(&'a self, pattern: &Pattern) -> impl Iterator<Item = (&'a [u8], &'a T)> {
        let (start, count_max) = match pattern {
            Pattern::Exact(text) => (&text[..], 1),
            Pattern::Prefix(text) => (&text[..], usize::MAX),
            _ => (&[][..], usize::MAX),
        };
        let later = self.terms.range::<[u8], _>((Bound::Included(start), Bound::Unbounded)).take(count_max);
        later.map(|(term, postings)| (&term[..], postings)).take_while(move |(term, _)| term.starts_with(start))
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes
    }
}

/// Numbers in order, each with a document.
#[derive(Default)]
pub(super) struct Ordered<T>(BTreeSet<(T, Id)>);

impl<T: Copy + Ord> Ordered<T> {
    pub(super) fn edit(&mut self, edit: Edit, value: T, id: Id) {
        match edit {
            Edit::Add => self.0.insert((value, id)),
            Edit::Remove => self.0.remove(&(value, id)),
        };
    }

    pub(super) fn range(&self, values: RangeInclusive<T>) -> impl DoubleEndedIterator<Item = (T, Id)> + use<'_, T> {
        let (first, last) = values.into_inner();
        (first <= last).then(|| self.0.range((first, 0)..=(last, Id::MAX))).into_iter().flatten().copied()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.0.len() * entry_bytes::<(T, Id)>()
    }
}

/// An integer that compares as the number does, which must not be NaN.
pub(super) fn rank_of(number: f64) -> u64 {
    // The sum turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The ranks of the numbers between two bounds.
pub(super) fn ranks_between((min, max): (Bound<f64>, Bound<f64>)) -> RangeInclusive<u64> {
    let rank = |bound: Bound<f64>, unbounded, step| match bound {
        Bound::Included(number) => rank_of(number),
        Bound::Excluded(number) => rank_of(number).saturating_add_signed(step),
        Bound::Unbounded => unbounded,
    };
    rank(min, 0, 1)..=rank(max, u64::MAX, -1)
}
