//! Pops that keep a copy of their elements, so that these can return if nobody has received them.
//!
//! ```text
//! Pop    := 0  bytes(name)  is sorted:u8  end  count:varint  many(bytes(other key))
//! Return := 1  bytes(name)
//! ```
//!
//! The copy is a list in the system space. Its first element is `space:u32  kind:u8  end:u8  key`.
//! The taken elements follow, and in a sorted set each is followed by its score.

use super::list::ListRef;
use super::shared::Reach;
use crate::base::fields::{Fields, Source};
use crate::base::kind::Kind;
use crate::base::levels::DROPPED_SINCE;
use crate::base::limits::OpError;
use crate::base::ranks::End;
use crate::base::score::Score;
use crate::base::space::Space;
use crate::base::wire::{Reader, Sink};
use crate::keyspace::applying::Applying;
use crate::keyspace::editor::Editor;
use crate::outcome::Outcome;
use crate::storage::value::StoredValueRef;

/// The names that it looks at. The system space may have many other keys.
const NAME_RANGES: [(&[u8], &[u8]); 2] = [(b"parked:", b"parked;"), (b"popped:", b"popped;")];

/// Delivers the elements of a list or sorted set at least once. Both ops work at the memory limit.
/// To confirm a delivery, delete the name in [`Space::SYSTEM`]. Since [level 5](crate::Op#levels),
/// clearing a space deletes its copies whose names begin with `parked:` or `popped:`.
///
/// ```
/// use kv_store::values::{End, ParkOp};
/// use kv_store::unstable::Parked;
/// use kv_store::values::list::{ListOp, ListRef};
/// use kv_store::{Index, Kind, Space, Store};
///
/// let mut store = Store::new([7; 32]);
/// store.set_level(Store::LEVEL_MAX);
/// let push = ListOp::Push { end: End::Back, values: vec![b"job"], if_present: false };
/// store.apply(Index::new(1), 0, &push.on(b"jobs").encode()?);
/// let pop = ParkOp::Pop { name: b"worker 1", kind: Kind::List, end: End::Front, count: 1, others: vec![] };
/// store.apply(Index::new(2), 0, &pop.on(b"jobs").encode()?);
///
/// let parked = store.get_in(Space::SYSTEM, b"worker 1").and_then(Parked::of).expect("it is parked");
/// let back = ParkOp::Return { name: b"worker 1" }.on(parked.key).in_space(parked.space).encode()?;
/// store.apply(Index::new(3), 0, &back);
/// assert_eq!(ListRef::of(store.get(b"jobs"))?.get(0), Some(&b"job"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParkOp<'a> {
    /// Like [`ListOp::Pop`](crate::values::list::ListOp::Pop), and parks what it takes. Outcome
    /// `Invalid` if the name is in use.
    Pop {
        /// The key of the copy in [`Space::SYSTEM`].
        name: &'a [u8],
        /// [`Kind::SortedSet`]; any other kind means a list.
        kind: Kind,
        /// The end.
        end: End,
        /// Most elements to take.
        count: u64,
        /// If the key is absent, it takes them from the first of these that is present.
        others: Vec<&'a [u8]>,
    },
    /// Puts parked elements back where they came from, which must be this key. A member that is
    /// present keeps its score. If the key has another type by now, they are dropped. Outcome
    /// `Done`, or `NotDone` if nothing of this key is parked under the name.
    Return {
        /// The key of the copy.
        name: &'a [u8],
    },
}

/// Where parked elements came from. See [`ParkOp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parked<'a> {
    /// The space of their key.
    pub space: Space,
    /// Their key.
    pub key: &'a [u8],
    /// The end that they were taken from.
    pub end: End,
    is_sorted: bool,
}

impl<'a> Parked<'a> {
    /// `None` unless the key has parked elements.
    pub fn of(stored: StoredValueRef<'a>) -> Option<Parked<'a>> {
        let mut head = Reader::new(ListRef::of(Some(stored)).ok()?.get(0)?);
        let space = Space::new(head.u32()?);
        let is_sorted = head.u8()? == Kind::SortedSet as u8;
        let end = End::read(&mut Source::new(&mut head)).ok()?;
        Some(Parked { space, is_sorted, end, key: head.bytes(head.remaining())? })
    }
}

impl<'a> ParkOp<'a> {
    pub(crate) fn write<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            ParkOp::Pop { name, kind, end, count, others } => {
                out.u8(0).key(name).u8((*kind == Kind::SortedSet).into()).u8(*end as u8);
                out.number(*count).many(others, |out, key| out.key(key))
            }
            ParkOp::Return { name } => out.u8(1).key(name),
        };
    }

    pub(crate) fn read(tag: u8, from: &mut Source<'_, 'a>) -> Result<Self, OpError> {
        Ok(match tag {
            0 => ParkOp::Pop {
                name: from.key()?,
                kind: from.one_of(&[Kind::List, Kind::SortedSet])?,
                end: End::read(from)?,
                count: from.number()?,
                others: from.many(|from| from.key())?,
            },
            1 => ParkOp::Return { name: from.key()? },
            found => return Err(OpError::UnknownTag { found }),
        })
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            ParkOp::Pop { count, others, .. } => Reach::taking(*count, others),
            ParkOp::Return { .. } => Reach::SLOW,
        }
    }

    /// The [feature level](crate::Op#levels) that has brought the op.
    pub(crate) fn level(&self) -> u16 {
        match self {
            ParkOp::Pop { .. } | ParkOp::Return { .. } => 4,
        }
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Result<Outcome, Outcome> {
        match *self {
            ParkOp::Pop { name, .. } if entry.in_space(Space::SYSTEM, |entry| entry.live(name).is_some()) => {
                Err(Outcome::Invalid)
            }
            ParkOp::Pop { name, kind, end, count, ref others } => {
                let outcome = entry.pop(kind, key, others, end, count)?;
                let Outcome::Popped { key: position, elements, scores } = &outcome else { return Ok(outcome) };
                let key = position.checked_sub(1).map_or(key, |other| others[other as usize]);
                let head = [&entry.space().get().to_le_bytes()[..], &[kind as u8, end as u8], key].concat();
                let park = |copy: &mut Editor| {
                    copy.push(End::Back, &[&head]);
                    for (at, element) in elements.iter().enumerate() {
                        copy.push(End::Back, &[element]);
                        scores.get(at).inspect(|score| copy.push(End::Back, &[&score.to_bytes()]));
                    }
                };
                entry.in_space(Space::SYSTEM, |entry| entry.edit(name, Kind::List, &[], park))?;
                Ok(outcome)
            }
            ParkOp::Return { name } => Ok(entry.return_parked(key, name).map_or(Outcome::NotDone, |()| Outcome::Done)),
        }
    }
}

impl Applying<'_> {
    /// Deletes the copies from the spaces that are cleared, so that no element of them returns.
    pub(super) fn drop_parked(&mut self, is_cleared: impl Fn(Space) -> bool) {
        if self.level() < DROPPED_SINCE {
            return;
        }
        self.in_space(Space::SYSTEM, |entry| {
            for (from, to) in NAME_RANGES {
                let names: Vec<Vec<u8>> =
                    entry.store.stored_range(from, Some(to)).map(|(name, _)| name.to_vec()).collect();
                for name in names {
                    if entry.live(&name).and_then(Parked::of).is_some_and(|from| is_cleared(from.space)) {
                        entry.remove(&name, &[]);
                    }
                }
            }
        });
    }

    fn return_parked(&mut self, key: &[u8], name: &[u8]) -> Option<()> {
        let space = self.space();
        let (is_sorted, end, elements) = self.in_space(Space::SYSTEM, |entry| {
            let copy = entry.live(name)?;
            let Parked { is_sorted, end, .. } =
                Parked::of(copy).filter(|from| (from.space, from.key) == (space, key))?;
            let elements: Vec<Vec<u8>> = ListRef::of(Some(copy)).ok()?.range(1..u64::MAX).map(Vec::from).collect();
            entry.remove(name, &[]);
            Some((is_sorted, end, elements))
        })?;
        // An error means that the key has another type.
        let _ = match is_sorted {
            false => {
                self.edit(key, Kind::List, &[], |list| elements.iter().rev().for_each(|value| list.push(end, &[value])))
            }
            true => self.edit(key, Kind::SortedSet, &[], |set| {
                for [member, score] in elements.as_chunks().0 {
                    let score = Score::split_key(score).filter(|_| set.elements().find(member).is_none());
                    score.inspect(|(_, score)| set.put_score(member, None, *score));
                }
            }),
        };
        Some(())
    }
}
