//! The layout of a large collection with many elements: a shared handle to copy-on-write trees.

use std::ops::{ControlFlow, Range};

use triomphe::Arc;

use super::LargeRef;
use super::element::{self, ELEMENT_OVERHEAD_BYTES, NAME_HASH_BYTES, Number, delivery_key, index_entry, number_of};
use super::flat::{self, FlatBuf};
use super::garbage::free_elsewhere;
use super::sequence::{Hasher, Sequence};
use crate::base::kind::{Kind, Layout};
use crate::storage::corruption::Corruption;
use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::stream_records;
use crate::storage::tree::Tree;
use crate::storage::value::StoredValueRef;
use crate::storage::window::Window;

/// Freeing this many elements takes long enough to be worth a thread.
pub(super) const FREED_ELSEWHERE_MIN: u64 = 100_000;
/// A range removal from a sorted set rebuilds the index if it takes more than one member in so
/// many.
const REINDEXED_FROM_ONE_IN: u64 = 12;

/// Cloning is O(1).
#[derive(Clone, Debug)]
pub(crate) struct Collection(Arc<Trees>);

#[derive(Clone, Debug)]
pub(super) struct Trees {
    pub(super) kind: Kind,
    pub(super) secret: Secret,
    /// The elements of a list, or the entries of a stream. They come before all others.
    pub(super) numbered: Option<Sequence>,
    pub(super) keyed: Option<Tree>,
    /// The elements in a second order, as [`index_entry`] gives it. It is in no file and no hash.
    pub(super) index: Option<Tree>,
    /// The pending entries of a stream, as [`delivery_key`] orders them. It is in no file and no
    /// hash either. Nor does it count in the size, which is replicated state.
    pub(super) by_delivery: Option<Tree>,
}

impl From<Trees> for Collection {
    fn from(trees: Trees) -> Collection {
        Collection(Arc::new(trees))
    }
}

impl Collection {
    pub(crate) fn new(kind: Kind, secret: &Secret) -> Collection {
        Trees::new(kind, secret).into()
    }

    pub(crate) fn kind(&self) -> Kind {
        self.0.kind
    }

    pub(super) fn numbered(&self) -> Option<&Sequence> {
        self.0.numbered.as_ref()
    }

    pub(crate) fn keyed(&self) -> Option<&Tree> {
        self.0.keyed.as_ref()
    }

    pub(super) fn index(&self) -> Option<&Tree> {
        self.0.index.as_ref()
    }

    pub(super) fn by_delivery(&self) -> Option<&Tree> {
        self.0.by_delivery.as_ref()
    }

    /// The tree that finds an element by [`name_key`](element::name_key).
    pub(crate) fn by_name(&self) -> Option<&Tree> {
        if self.kind().layout() == Layout::ScoredNames { self.index() } else { self.keyed() }
    }

    pub(super) fn numbered_count(&self) -> u64 {
        self.numbered().map_or(0, |numbered| numbered.total().count)
    }

    pub(super) fn total(&self) -> RangeDigest {
        match (self.numbered(), self.keyed()) {
            (None, Some(keyed)) => keyed.total(),
            (numbered, keyed) => numbered.map(Sequence::total).into_iter().chain(keyed.map(Tree::total)).sum(),
        }
    }

    /// What it counts against the memory limit.
    pub(crate) fn size_bytes(&self) -> u64 {
        let size = |total: RangeDigest| total.bytes + total.count * ELEMENT_OVERHEAD_BYTES;
        size(self.total()) + self.index().map_or(0, |index| size(index.total()))
    }

    pub(super) fn rank(&self, key: &[u8]) -> u64 {
        match number_of(self.kind(), key) {
            Some(number) => self.numbered().map_or(0, |numbered| numbered.find(number).0),
            None => self.numbered_count() + self.keyed().map_or(0, |keyed| keyed.rank(key)),
        }
    }

    pub(super) fn insert(&mut self, key: &[u8], new: StoredValueRef<'_>) {
        Arc::make_mut(&mut self.0).insert(key, new);
    }

    /// Adds list elements or stream entries behind the last one, which must exist.
    pub(super) fn append<'v>(&mut self, elements: impl Iterator<Item = (Number, &'v [u8])>) {
        let Trees { kind, secret, numbered, .. } = Arc::make_mut(&mut self.0);
        numbered.as_mut().expect("it has a last element").append(elements, Hasher { kind: *kind, secret });
    }

    /// Removes an element, which must be present.
    pub(super) fn remove(&mut self, key: &[u8]) {
        if number_of(self.kind(), key).is_some() {
            let rank = self.rank(key);
            return self.remove_ranks(rank..rank + 1);
        }
        Arc::make_mut(&mut self.0).unindex(key);
        self.remove_unindexed(key);
    }

    /// The same, but its entry in the index stays.
    pub(super) fn remove_unindexed(&mut self, key: &[u8]) {
        Arc::make_mut(&mut self.0).keyed.as_mut().expect("the element is present").remove_present(key);
    }

    /// Removes the elements of these ranks, which must exist.
    pub(super) fn remove_ranks(&mut self, ranks: Range<u64>) {
        let skipped = self.numbered_count();
        let trees = Arc::make_mut(&mut self.0);
        trees.remove_keyed(ranks.start.saturating_sub(skipped)..ranks.end.saturating_sub(skipped));
        trees.remove_numbered(ranks.start.min(skipped)..ranks.end.min(skipped));
    }

    /// A sorted set with only the members of these ranks. It shares their leaves.
    pub(crate) fn slice(&self, ranks: Range<u64>) -> Collection {
        let mut trees = Trees::clone(&self.0);
        let total_count = self.total().count;
        let outside = [ranks.end..total_count, 0..ranks.start];
        if is_worth_reindexing(total_count - (ranks.end - ranks.start), total_count) {
            trees.filter_index(self.keyed().expect("the ranks exist"), ranks, true);
            let members = trees.keyed.as_mut().expect("the ranks exist");
            outside.into_iter().for_each(|ranks| members.remove_ranks(ranks));
        } else {
            outside.into_iter().for_each(|ranks| trees.remove_keyed(ranks));
        }
        trees.into()
    }

    /// Takes over the sum that the same elements had in another layout. It differs only if they are
    /// corrupt, which the audit then finds.
    pub(super) fn expect_sum(&mut self, sum: Sum) {
        let difference = sum - self.total().sum;
        match Arc::make_mut(&mut self.0) {
            Trees { numbered: Some(numbered), .. } => numbered.add_to_sum(difference),
            Trees { keyed: Some(keyed), .. } => keyed.add_to_sum(difference),
            _ => {}
        }
    }

    /// From now on, its sums mean nothing.
    pub(crate) fn stop_hashing(&mut self) {
        if !self.0.secret.is_stopped() {
            let trees = Arc::make_mut(&mut self.0);
            trees.secret.stop_hashing();
            trees.keyed.iter_mut().for_each(Tree::stop_hashing);
        }
    }

    /// The flat layout, if it has shrunk to a fraction of what that holds.
    pub(crate) fn to_flat_if_small(&self) -> Option<FlatBuf> {
        let RangeDigest { count, bytes, .. } = self.total();
        let count_max = flat::count_max(self.kind());
        let bytes_max = flat::bytes_max(self.kind()) as u64;
        if count == 0 || count > count_max / 2 || bytes > bytes_max * 3 / 4 {
            return None;
        }
        let mut flat = FlatBuf::new(self.kind(), &self.0.secret);
        let _ = LargeRef::Trees(self).visit_from(0, |key, element| {
            flat.insert(key, element);
            ControlFlow::<()>::Continue(())
        });
        // Hashing them again must not hide corruption from the audit.
        (LargeRef::Flat(flat.as_ref()).sum(&self.0.secret) == self.total().sum).then_some(flat)
    }

    /// Moves the nodes that begin in the window to new allocations.
    pub(crate) fn compact(&mut self, mut window: Window) {
        if window.has_start() && self.0.is_unique() {
            self.0 = Arc::new(Trees::clone(&self.0));
        }
        if let Some(trees) = Arc::get_mut(&mut self.0) {
            trees.numbered.iter_mut().for_each(|numbered| numbered.compact(&mut window));
            for tree in [&mut trees.keyed, &mut trees.index, &mut trees.by_delivery].into_iter().flatten() {
                tree.compact(&mut window);
            }
        }
    }

    /// Whether at least `count` elements are in memory that no other collection shares.
    #[cfg(test)]
    pub(crate) fn owns_at_least(&self, count: u64) -> bool {
        self.0.owns_at_least(count)
    }

    /// Flips a bit of an element, as faulty memory would.
    #[cfg(test)]
    pub(crate) fn flip_bit(&mut self, from_end: usize) {
        let trees = Arc::make_mut(&mut self.0);
        match (&mut trees.numbered, &mut trees.keyed) {
            (Some(numbered), _) => numbered.flip_bit(from_end),
            (None, keyed) => {
                let keyed = keyed.as_mut().expect("it is not empty");
                let key = keyed.nth(0).expect("it is not empty").0.to_vec();
                keyed.flip_bit(&key, from_end);
            }
        }
    }

    /// Verifies its trees against their sums and each other.
    pub(super) fn audit(&self, secret: &Secret) -> Result<(), Corruption> {
        self.numbered().map_or(Ok(()), |numbered| numbered.audit(Hasher { kind: self.kind(), secret }))?;
        let mut indexed_count = 0;
        let mut delivered_count = 0;
        let check = |key: &[u8], element: &StoredValueRef<'_>| {
            if let Some(delivery) = delivery_key(self.kind(), key, element) {
                delivered_count += 1;
                self.by_delivery().and_then(|tree| tree.get(&delivery)).ok_or(Corruption::Index)?;
            }
            let Some((indexed, value)) = index_entry(self.kind(), key, element) else { return Ok(()) };
            indexed_count += 1;
            let found = self.index().and_then(|index| index.get(&indexed));
            if found.is_some_and(|found| found.value == value) { Ok(()) } else { Err(Corruption::Index) }
        };
        self.keyed().map(|keyed| keyed.audit(b"", u64::MAX, check)).transpose()?;
        let count_of = |tree: Option<&Tree>| tree.map_or(0, |tree| tree.total().count);
        let is_whole = indexed_count == count_of(self.index()) && delivered_count == count_of(self.by_delivery());
        if is_whole { Ok(()) } else { Err(Corruption::Index) }
    }
}

impl Trees {
    pub(super) fn new(kind: Kind, secret: &Secret) -> Trees {
        Trees { kind, secret: secret.clone(), numbered: None, keyed: None, index: None, by_delivery: None }
    }

    pub(super) fn insert(&mut self, key: &[u8], new: StoredValueRef<'_>) {
        if let Some(number) = number_of(self.kind, key) {
            if let Some((rank, true)) = self.numbered.as_ref().map(|numbered| numbered.find(number)) {
                self.remove_numbered(rank..rank + 1);
            }
            let hasher = Hasher { kind: self.kind, secret: &self.secret };
            return match &mut self.numbered {
                Some(numbered) => numbered.insert(number, new.value, hasher),
                None => self.numbered = Some(Sequence::of(number, new.value, hasher)),
            };
        }
        if self.kind.layout() == Layout::NamedValues
            || self.kind.layout() == Layout::Records && stream_records::is_pending(key)
        {
            self.unindex(key);
        }
        self.keyed.get_or_insert_with(|| Tree::new(Some(self.secret.clone()))).insert(key, new);
        if let Some((indexed, value)) = index_entry(self.kind, key, &new) {
            self.index.get_or_insert_with(|| Tree::new(None)).insert(&indexed, element::of(value, None));
        }
        if let Some(delivery) = delivery_key(self.kind, key, &new) {
            self.by_delivery.get_or_insert_with(|| Tree::new(None)).insert(&delivery, element::of(b"", None));
        }
    }

    /// Removes what the stored element of `key` has in the indexes.
    fn unindex(&mut self, key: &[u8]) {
        let Some(index) = &mut self.index else { return };
        let stored = match self.kind.layout() {
            // Its key says everything.
            Layout::ScoredNames => Some(element::of(b"", None)),
            _ => self.keyed.as_ref().and_then(|keyed| keyed.get(key)),
        };
        if let Some((indexed, _)) = stored.and_then(|stored| index_entry(self.kind, key, &stored)) {
            index.remove_present(&indexed);
        }
        if let Some(by_delivery) = &mut self.by_delivery
            && let Some(delivery) = stored.and_then(|stored| delivery_key(self.kind, key, &stored))
        {
            by_delivery.remove_present(&delivery);
        }
    }

    fn remove_numbered(&mut self, ranks: Range<u64>) {
        let Some(numbered) = self.numbered.as_mut().filter(|_| !ranks.is_empty()) else { return };
        if ranks.end - ranks.start < numbered.total().count {
            numbered.remove_ranks(ranks, Hasher { kind: self.kind, secret: &self.secret });
        } else if let Some(all) = self.numbered.take().filter(|all| all.owns_at_least(FREED_ELSEWHERE_MIN)) {
            free_elsewhere(all);
        }
    }

    fn remove_keyed(&mut self, ranks: Range<u64>) {
        let Some(mut keyed) = self.keyed.take_if(|_| !ranks.is_empty()) else { return };
        let count = ranks.end - ranks.start;
        let total_count = keyed.total().count;
        if count == total_count {
            let kind = self.kind;
            let secret = self.secret.clone();
            let index = self.index.take();
            let by_delivery = self.by_delivery.take();
            return drop(Trees { kind, secret, numbered: None, keyed: Some(keyed), index, by_delivery });
        }
        if self.kind.layout() == Layout::ScoredNames && is_worth_reindexing(count, total_count) {
            self.filter_index(&keyed, ranks.clone(), false);
        } else if let Some(index) = &mut self.index {
            let indexed =
                keyed.range_of_ranks(ranks.clone()).filter_map(|(key, old)| index_entry(self.kind, key, &old));
            indexed.for_each(|(key, _)| index.remove_present(&key));
        }
        if let Some(by_delivery) = &mut self.by_delivery {
            let deliveries =
                keyed.range_of_ranks(ranks.clone()).filter_map(|(key, old)| delivery_key(self.kind, key, &old));
            deliveries.for_each(|key| by_delivery.remove_present(&key));
        }
        let before = (count >= FREED_ELSEWHERE_MIN).then(|| keyed.clone());
        keyed.remove_ranks(ranks);
        before.into_iter().for_each(free_elsewhere);
        self.keyed = Some(keyed);
    }

    /// Keeps in the index of a sorted set those of its `members` that have these ranks, or the
    /// others.
    fn filter_index(&mut self, members: &Tree, ranks: Range<u64>, keeps_inside: bool) {
        let Some(index) = self.index.take() else { return };
        let member_at = |rank| members.nth(rank).and_then(|(key, _)| key.split_first_chunk()).expect("the rank exists");
        let [first, last] =
            [ranks.start, ranks.end - 1].map(member_at).map(|(score, name)| (u64::from_be_bytes(*score), name));
        self.index = Some(index.filtered(|named, score| {
            let score = u64::from_be_bytes(score.try_into().expect("the index holds scores"));
            (first..=last).contains(&(score, &named[NAME_HASH_BYTES..])) == keeps_inside
        }));
        if index.owns_at_least(FREED_ELSEWHERE_MIN) {
            free_elsewhere(index);
        }
    }

    fn owns_at_least(&self, count: u64) -> bool {
        self.numbered.as_ref().is_some_and(|numbered| numbered.owns_at_least(count))
            || [&self.keyed, &self.index, &self.by_delivery].into_iter().flatten().any(|tree| tree.owns_at_least(count))
    }
}

impl Drop for Trees {
    fn drop(&mut self) {
        // The copy in a view or an undo log usually shares all but a few nodes with the store.
        if self.owns_at_least(FREED_ELSEWHERE_MIN) {
            free_elsewhere((self.numbered.take(), self.keyed.take(), self.index.take(), self.by_delivery.take()));
        }
    }
}

/// Whether a pass over the index of a sorted set beats a lookup for each member that is removed.
fn is_worth_reindexing(removed_count: u64, total_count: u64) -> bool {
    removed_count > total_count / REINDEXED_FROM_ONE_IN
}
