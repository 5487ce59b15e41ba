//! Sets.
//!
//! ```text
//! Add     := 0  many(bytes(member))
//! Remove  := 1  many(bytes(member))
//! Pop     := 2  count:varint  seed:varint
//! Move    := 3  bytes(target)  bytes(member)
//! Combine := 4  operator:u8 (Union, Intersection, Difference)  many(bytes(source))
//! ```

use std::collections::BTreeSet;

use super::fields::{Fields, Source};
use super::list::copies_for_outcome;
use super::op::{Pace, Reach};
use super::random_ranks;
use super::{CollectionOp, Elements, Kind, WrongType};
use crate::apply::Applying;
use crate::op::{Op, OpError};
use crate::outcome::Outcome;
use crate::pair::PairRef;
use crate::wire::Sink;

/// The members of a set, borrowed from a store or a view. A small set of integers has them in
/// ascending order.
///
/// ```
/// use kv_store::{Index, SetOp, SetRef, Store};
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
    pub fn of(pair: Option<PairRef<'a>>) -> Result<SetRef<'a>, WrongType> {
        Elements::of(pair, Kind::Set).map(SetRef)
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

    /// All members.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.0.range(0..u64::MAX).map(|(member, _)| member)
    }

    /// Up to `count` distinct members, which [`random_ranks`] chooses.
    pub fn sample(self, count: u64, seed: u64) -> impl Iterator<Item = &'a [u8]> {
        random_ranks(count, self.len(), seed).filter_map(move |rank| self.nth(rank))
    }

    /// Like [`HashRef::scan`](crate::HashRef::scan).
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
        let others = sources.split_off(if self == SetOperator::Union { sources.len() } else { sources.len().min(1) });
        let names = sources.into_iter().flat_map(|source| {
            let skipped = if source.kind() == Kind::SortedSet { super::Score::BYTES } else { 0 };
            source.range(0..u64::MAX).map(move |(key, _)| &key[skipped..])
        });
        let mut seen = BTreeSet::new();
        names.filter(move |member| match self {
            SetOperator::Union => seen.insert(*member),
            SetOperator::Intersection => others.iter().all(|other| other.find(member).is_some()),
            SetOperator::Difference => others.iter().all(|other| other.find(member).is_none()),
        })
    }

    pub(super) fn read(from: &mut Source<'_, '_>) -> Result<SetOperator, OpError> {
        from.one_of(&[SetOperator::Union, SetOperator::Intersection, SetOperator::Difference])
    }
}

/// A change of a set. See [`SetRef`] for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SetOp<'a> {
    /// Adds members (Redis: SADD). Outcome `Count`: the number of new ones.
    Add {
        /// The members.
        members: Vec<&'a [u8]>,
    },
    /// Removes members (Redis: SREM). Outcome `Count`: the number that were present.
    Remove {
        /// The members.
        members: Vec<&'a [u8]>,
    },
    /// Takes random members (Redis: SPOP). Outcome `Popped`, which has none if the key is absent.
    Pop {
        /// Most members to take.
        count: u64,
        /// A random number, from which all replicas compute the same choice.
        seed: u64,
    },
    /// Moves a member to another set, also at the memory limit (Redis: SMOVE). Outcome `Done`, or
    /// `NotDone` if it is absent.
    Move {
        /// The key of the other set.
        target: &'a [u8],
        /// The member.
        member: &'a [u8],
    },
    /// Replaces the key, whatever its type, by a combination of sets (Redis: SUNIONSTORE and its
    /// like). Outcome `Length`.
    Combine {
        /// How they are combined.
        operator: SetOperator,
        /// Their keys.
        sources: Vec<&'a [u8]>,
    },
}

impl<'a> SetOp<'a> {
    /// The op for the set of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Set(self).on(key)
    }

    pub(super) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            SetOp::Add { members } => out.u8(0).many(members, |out, member| out.value(member)),
            SetOp::Remove { members } => out.u8(1).many(members, |out, member| out.value(member)),
            SetOp::Pop { count, seed } => out.u8(2).number(*count).number(*seed),
            SetOp::Move { target, member } => out.u8(3).key(target).value(member),
            SetOp::Combine { operator, sources } => {
                out.u8(4).u8(*operator as u8).many(sources, |out, key| out.key(key))
            }
        };
    }

    pub(super) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => SetOp::Add { members: from.many(|from| from.value())? },
            1 => SetOp::Remove { members: from.many(|from| from.value())? },
            2 => SetOp::Pop { count: from.number()?, seed: from.number()? },
            3 => SetOp::Move { target: from.key()?, member: from.value()? },
            4 => SetOp::Combine { operator: SetOperator::read(from)?, sources: from.many(|from| from.key())? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(super) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            SetOp::Add { .. } | SetOp::Remove { .. } => Reach::Quick,
            SetOp::Pop { count, .. } => Reach::Also(&[], Pace::of_count(*count)),
            SetOp::Move { target, .. } => Reach::Also(std::slice::from_ref(target), Pace::Quick),
            SetOp::Combine { .. } => Reach::Replaces,
        }
    }

    pub(super) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match *self {
            SetOp::Add { ref members } => {
                entry.allow_growth(key, members.iter().map(|member| member.len()))?;
                entry.edit(key, Kind::Set, |set| {
                    Outcome::Count(members.iter().filter(|member| set.add(member)).count() as u64)
                })
            }
            SetOp::Remove { ref members } => entry.remove_names(key, Kind::Set, members),
            SetOp::Pop { count, seed } => entry.edit(key, Kind::Set, |set| {
                let members = SetRef(set.elements());
                let Some(elements) = copies_for_outcome(members.sample(count, seed)) else { return Outcome::TooLarge };
                elements.iter().for_each(|member| _ = set.remove(member));
                Outcome::Popped { key: 0, elements, scores: Vec::new() }
            }),
            SetOp::Move { target, member } => {
                let Some(source) = entry.live(key) else { return Ok(Outcome::NotDone) };
                SetRef::of(entry.live(target))?;
                if !SetRef::of(Some(source))?.contains(member) {
                    return Ok(Outcome::NotDone);
                }
                if key != target {
                    entry.remove_names(key, Kind::Set, &[member])?;
                    entry.edit(target, Kind::Set, |set| set.add(member))?;
                }
                Ok(Outcome::Done)
            }
            SetOp::Combine { operator, ref sources } => {
                entry.store_result(key, CollectionOp::Set(self.clone()), |entry| {
                    combine(entry, operator, sources, entry.room_for(key))
                })
            }
        }
    }
}

fn combine(
    entry: &Applying<'_>,
    operator: SetOperator,
    sources: &[&[u8]],
    room_bytes: u64,
) -> Result<super::Editor, Outcome> {
    let sets = sources.iter().map(|source| SetRef::of(entry.live(source))).collect::<Result<Vec<_>, _>>()?;
    let total: u64 = sets.iter().map(|set| set.len()).sum();
    let dominant = sets.iter().position(|set| set.len() > total - total / 4).map(|at| (at, sets[at].0));
    let (SetOperator::Union, Some((at, Elements::Large(shared)))) = (operator, dominant) else {
        return entry.editor(Kind::Set).filled(operator.combine(&sets).map(|member| (member, None)), room_bytes);
    };
    // The result shares the tree of that set, so it costs only the others.
    let mut result = entry.editor_of(shared.clone());
    for member in sets[..at].iter().chain(&sets[at + 1..]).flat_map(|set| set.iter()) {
        if result.add(member) && result.elements().size_bytes() > room_bytes {
            return Err(Outcome::OutOfMemory);
        }
    }
    Ok(result)
}

impl super::Editor {
    /// Returns whether the member is new. Otherwise the set does not count as changed.
    fn add(&mut self, member: &[u8]) -> bool {
        self.elements().find(member).is_none() && self.put(member, b"")
    }
}
