//! Sets, and how they are read and combined.

mod description;
pub(crate) mod op;

use std::collections::HashSet;

use crate::base::fields::Source;
use crate::base::kind::{Kind, WrongType};
use crate::base::limits::OpError;
use crate::base::ranks::random_ranks;
use crate::base::score::Score;
use crate::storage::elements::Elements;
use crate::storage::value::StoredValueRef;

/// A union of so few sources searches the earlier ones for each member. Large sets have the same
/// order, so these searches stay in the cache, unlike those in a table of all members.
pub(super) const SEARCHED_SOURCES_MAX: usize = 4;

/// The members of a set, borrowed from a store or a view. A small set of integers has them in
/// ascending order.
///
/// ```
/// use kv_store::values::set::{SetOp, SetRef};
/// use kv_store::{Index, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// store.apply(Index::new(1), 0, &SetOp::Add { members: vec![b"red", b"green"] }.on(b"tags").encode()?);
/// assert!(SetRef::of(store.get(b"tags"))?.contains(b"red"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct SetRef<'a>(Elements<'a>);

impl<'a> SetRef<'a> {
    /// The set of a pair. An absent key is an empty set.
    ///
    /// # Errors
    ///
    /// The pair has another type.
    pub fn of(stored: Option<StoredValueRef<'a>>) -> Result<SetRef<'a>, WrongType> {
        Elements::of(stored, Kind::Set).map(SetRef)
    }

    /// The number of members.
    pub fn len(self) -> u64 {
        self.0.len()
    }

    /// Whether the key is absent.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Whether it has this member.
    pub fn contains(self, member: &[u8]) -> bool {
        self.0.find(member).is_some()
    }

    /// The member with `rank` members before it, in O(log n).
    pub fn nth(self, rank: u64) -> Option<&'a [u8]> {
        self.0.nth(rank).map(|(member, _)| member)
    }

    /// A function like [`nth`](SetRef::nth), which is quicker for about `count` calls.
    pub fn by_rank(self, count: u64) -> impl Fn(u64) -> Option<&'a [u8]> {
        // Each rank of the packed form takes a walk.
        let is_listed = count > 1 && matches!(self.0, Elements::Packed(_));
        let listed: Vec<_> = if is_listed { self.iter().collect() } else { Vec::new() };
        move |rank| if is_listed { listed.get(usize::try_from(rank).ok()?).copied() } else { self.nth(rank) }
    }

    /// All members.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.0.range(0..u64::MAX).map(|(member, _)| member)
    }

    /// Up to `count` distinct members, chosen at random.
    pub fn sample(self, count: u64, seed: u64) -> impl Iterator<Item = &'a [u8]> {
        random_ranks(count, self.len(), seed).filter_map(self.by_rank(count))
    }

    /// Like [`HashRef::scan`](crate::values::hash::HashRef::scan).
    pub fn scan(self, cursor: u32, count: usize) -> (Vec<&'a [u8]>, u32) {
        let (found, next) = self.0.scan(cursor, count);
        (found.into_iter().map(|(member, _)| member).collect(), next)
    }
}

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperator {
    /// The members of any set.
    Union,
    /// The members of all sets.
    Intersection,
    /// The members of the first set that no other one has.
    Difference,
}

impl SetOperator {
    /// The members of the result, each once.
    pub fn combine<'s, 'a: 's>(self, sets: &'s [SetRef<'a>]) -> impl Iterator<Item = &'a [u8]> + 's {
        self.members(sets.iter().map(|set| set.0).collect())
    }

    /// The same for sets and sorted sets.
    pub(super) fn members(self, mut sources: Vec<Elements<'_>>) -> impl Iterator<Item = &[u8]> {
        if self == SetOperator::Intersection {
            sources.sort_by_key(|source| source.len());
        }
        // Each further source of a difference costs the lesser of its own length and that of the
        // first one. So the short ones mark their members there.
        let mut is_excluded = Vec::new();
        if self == SetOperator::Difference && sources.len() > SEARCHED_SOURCES_MAX {
            let first = sources[0];
            is_excluded.resize(first.len() as usize, false);
            let members = sources.extract_if(1.., |source| source.len() < first.len()).flat_map(names_of);
            for rank in members.filter_map(first.ranks_of_members()) {
                is_excluded[rank as usize] = true;
            }
        }

        // Only lookups use the table, so its order does not matter.
        let mut returned = HashSet::new();
        let walked_count = if self == SetOperator::Union { sources.len() } else { 1 };
        let walked = sources.clone().into_iter().take(walked_count).enumerate();
        let names = walked.flat_map(|(at, source)| names_of(source).map(move |member| (at, member)));
        names.enumerate().filter_map(move |(rank, (at, member))| {
            let has = |source: &Elements<'_>| source.find(member).is_some();
            let is_in_result = match self {
                SetOperator::Union if sources.len() > SEARCHED_SOURCES_MAX => returned.insert(member),
                SetOperator::Union => !sources[..at].iter().any(has),
                SetOperator::Intersection => sources[1..].iter().all(has),
                SetOperator::Difference => is_excluded.get(rank) != Some(&true) && !sources[1..].iter().any(has),
            };
            is_in_result.then_some(member)
        })
    }

    pub(super) fn read(from: &mut Source<'_, '_>) -> Result<SetOperator, OpError> {
        from.one_of(&[SetOperator::Union, SetOperator::Intersection, SetOperator::Difference])
    }
}

/// The members of a set or a sorted set.
fn names_of(source: Elements<'_>) -> impl Iterator<Item = &[u8]> {
    let skipped = if source.kind() == Kind::SortedSet { Score::BYTES } else { 0 };
    source.range(0..u64::MAX).map(move |(key, _)| &key[skipped..])
}
