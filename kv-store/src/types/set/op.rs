//! The ops of sets.
//!
//! ```text
//! Add     := 0  many(bytes(member))
//! Remove  := 1  many(bytes(member))
//! Pop     := 2  count:varint  seed:varint
//! Move    := 3  bytes(target)  bytes(member)
//! Combine := 4  operator:u8 (Union, Intersection, Difference)  many(bytes(source))
//! ```

use super::{SetOperator, SetRef};
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::limits::OpError;
use crate::base::wire::Sink;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::Notices;
use crate::keyspace::editor::{Editor, Named};
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::outcome::Outcome;
use crate::storage::elements::Elements;
use crate::types::shared::{Reach, copies_for_outcome};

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
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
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

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => SetOp::Add { members: from.many(|from| from.value())? },
            1 => SetOp::Remove { members: from.many(|from| from.value())? },
            2 => SetOp::Pop { count: from.number()?, seed: from.number()? },
            3 => SetOp::Move { target: from.key()?, member: from.value()? },
            4 => SetOp::Combine { operator: SetOperator::read(from)?, sources: from.many(|from| from.key())? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            SetOp::Add { .. } | SetOp::Remove { .. } => Reach::QUICK,
            SetOp::Pop { count, .. } => Reach { scattered_count: *count, ..Reach::taking(*count, &[]) },
            SetOp::Move { target, .. } => Reach::taking(1, std::slice::from_ref(target)),
            SetOp::Combine { .. } => Reach::REPLACES,
        }
    }

    /// The best-known command of Redis that becomes this op.
    pub(crate) fn command_name(&self) -> &'static str {
        match self {
            SetOp::Add { .. } => "SADD",
            SetOp::Remove { .. } => "SREM",
            SetOp::Pop { .. } => "SPOP",
            SetOp::Move { .. } => "SMOVE",
            SetOp::Combine { operator, .. } => ["SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"][*operator as usize],
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            SetOp::Add { .. }
            | SetOp::Remove { .. }
            | SetOp::Pop { .. }
            | SetOp::Move { .. }
            | SetOp::Combine { .. } => 4,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match *self {
            SetOp::Add { ref members } => {
                entry.allow_growth(key, members.iter().map(|member| member.len()))?;
                entry.edit(key, Kind::Set, &["sadd"], |set| {
                    if set.fill(members.iter().map(|member| Named::member(member, None))) {
                        return Outcome::Count(members.len() as u64);
                    }
                    Outcome::Count(members.iter().filter(|member| set.add(member)).count() as u64)
                })
            }
            SetOp::Remove { ref members } => entry.remove_names(key, Kind::Set, &["srem"], members),
            SetOp::Pop { count, seed } => entry.edit(key, Kind::Set, &["spop"], |set| {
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
                    entry.remove_names(key, Kind::Set, &["srem"], &[member])?;
                    entry.edit(target, Kind::Set, &["sadd"], |set| set.add(member))?;
                }
                Ok(Outcome::Done)
            }
            SetOp::Combine { operator, ref sources } => {
                let notices: Notices = match operator {
                    SetOperator::Union => &["sunionstore"],
                    SetOperator::Intersection => &["sinterstore"],
                    SetOperator::Difference => &["sdiffstore"],
                };
                entry.store_result(
                    key,
                    (Kind::Set, sources),
                    notices,
                    |out| self.write(out),
                    |entry| combine(entry, operator, sources, entry.room_for(key)),
                )
            }
        }
    }
}

fn combine(entry: &Applying<'_>, operator: SetOperator, sources: &[&[u8]], room_bytes: u64) -> Result<Editor, Outcome> {
    let sets = sources.iter().map(|source| SetRef::of(entry.live(source))).collect::<Result<Vec<_>, _>>()?;
    let total: u64 = sets.iter().map(|set| set.len()).sum();
    let dominant = sets.iter().position(|set| set.len() > total - total / 4).map(|at| (at, sets[at].0));
    let (SetOperator::Union, Some((at, Elements::Large(shared)))) = (operator, dominant) else {
        let members = operator.combine(&sets);
        return entry.editor(Kind::Set).filled(members.map(|member| (member, None)), room_bytes);
    };
    // The result shares the tree of that set, so it costs only the others.
    let mut result = entry.editor_of(shared.to_buf(entry.secret()));
    for member in sets[..at].iter().chain(&sets[at + 1..]).flat_map(|set| set.iter()) {
        if result.add(member) && result.elements().size_bytes() > room_bytes {
            return Err(Outcome::OutOfMemory);
        }
    }
    Ok(result)
}

impl Editor {
    /// Returns whether the member is new. Otherwise the set does not count as changed.
    fn add(&mut self, member: &[u8]) -> bool {
        let is_new = self.elements().find(member).is_none() && self.put(member, b"");
        if is_new {
            self.note(|| Edit::Members(vec![owned(member)]));
        }
        is_new
    }
}
