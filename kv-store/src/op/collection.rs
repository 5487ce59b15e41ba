//! What the ops of all types of collections have in common.
//!
//! ```text
//! op := 1 to 4  op of a hash, list, set or sorted set, as the file of its type has it
//!     | 5  optional(time:varint)  op of a stream
//!     | 0  op of `parking`
//!     | 6  op of a HyperLogLog
//!     | 7  requirement
//!     | 8  conditional op of a string
//!     | 9  op of a JSON document
//! optional(x) := 0 | 1 x
//! ```

use super::Op;
use super::effects::{Effect, NewExpiry};
use crate::base::expiry::Expiry;
use crate::base::fields::{Fields, Source};
use crate::base::limits::OpError;
use crate::base::space::Space;
use crate::base::wire::{Counter, Sink};
use crate::keyspace::applying::Applying;
use crate::outcome::Outcome;
use crate::types::hash::op::HashOp;
use crate::types::hyperloglog::op::HyperLogLogOp;
use crate::types::json::{JsonChange, JsonOp};
use crate::types::list::op::ListOp;
use crate::types::parking::ParkOp;
use crate::types::requirement::Requirement;
use crate::types::set::op::SetOp;
use crate::types::shared::{QUICK_COUNT_MAX, Reach};
use crate::types::sorted_set::SortedSetOp;
use crate::types::stream::{GroupOp, StreamOp};
use crate::types::string::conditional::ConditionalOp;

/// The first byte of each op.
const PARKING: u8 = 0;
const HASH: u8 = 1;
const LIST: u8 = 2;
const SET: u8 = 3;
const SORTED_SET: u8 = 4;
const STREAM: u8 = 5;
const HYPERLOGLOG: u8 = 6;
const REQUIREMENT: u8 = 7;
const CONDITIONAL: u8 = 8;
const JSON: u8 = 9;

/// An op on a collection: see [`Op::Collection`]. `on` of each type makes the whole op.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionOp<'a> {
    /// On a hash.
    Hash(HashOp<'a>),
    /// On a list.
    List(ListOp<'a>),
    /// On a set.
    Set(SetOp<'a>),
    /// On a sorted set.
    SortedSet(SortedSetOp<'a>),
    /// On a stream.
    Stream {
        /// The change.
        op: StreamOp<'a>,
        /// The time for ids and idle times, in place of the replicated clock, when an op is
        /// replayed.
        at_ms: Option<u64>,
    },
    /// On a list or sorted set whose elements are parked when they are taken.
    Park(ParkOp<'a>),
    /// On a string that is a HyperLogLog.
    HyperLogLog(HyperLogLogOp<'a>),
    /// A condition on an element.
    Require(Requirement<'a>),
    /// On a string, depending on its value.
    Conditional(ConditionalOp<'a>),
    /// On a JSON document. The handle [`Document`](crate::collections::Document) makes these.
    Json(JsonOp<'a>),
}

impl<'a> CollectionOp<'a> {
    pub(super) fn on(self, key: &'a [u8]) -> Op<'a> {
        Op::Collection { key, op: self }
    }

    pub(crate) fn write<S: Sink>(&self, out: &mut S) {
        self.write_fields(&mut Fields::new(out));
    }

    /// The number of items that it lists, or the limit that it exceeds.
    pub(crate) fn check(&self) -> Result<usize, OpError> {
        let mut counter = Counter::default();
        let mut fields = Fields::new(&mut counter);
        self.write_fields(&mut fields);
        fields.checked.map(|()| fields.items_count)
    }

    fn write_fields<S: Sink>(&self, out: &mut Fields<'_, S>) {
        match self {
            CollectionOp::Hash(op) => op.write(out.u8(HASH)),
            CollectionOp::List(op) => op.write(out.u8(LIST)),
            CollectionOp::Set(op) => op.write(out.u8(SET)),
            CollectionOp::SortedSet(op) => op.write(out.u8(SORTED_SET)),
            CollectionOp::Stream { op, at_ms } => op.write(out.u8(STREAM).optional(*at_ms, Fields::number)),
            CollectionOp::Park(op) => op.write(out.u8(PARKING)),
            CollectionOp::HyperLogLog(op) => op.write(out.u8(HYPERLOGLOG)),
            CollectionOp::Require(op) => op.write(out.u8(REQUIREMENT)),
            CollectionOp::Conditional(op) => op.write(out.u8(CONDITIONAL)),
            CollectionOp::Json(op) => op.write(out.u8(JSON)),
        }
    }

    pub(crate) fn read(from: &mut Source<'_, 'a>) -> Result<CollectionOp<'a>, OpError> {
        Ok(match from.u8()? {
            HASH => CollectionOp::Hash(HashOp::read(from.u8()?, from)?),
            LIST => CollectionOp::List(ListOp::read(from.u8()?, from)?),
            SET => CollectionOp::Set(SetOp::read(from.u8()?, from)?),
            SORTED_SET => CollectionOp::SortedSet(SortedSetOp::read(from.u8()?, from)?),
            STREAM => {
                CollectionOp::Stream { at_ms: from.optional(Source::number)?, op: StreamOp::read(from.u8()?, from)? }
            }
            PARKING => CollectionOp::Park(ParkOp::read(from.u8()?, from)?),
            HYPERLOGLOG => CollectionOp::HyperLogLog(HyperLogLogOp::read(from.u8()?, from)?),
            REQUIREMENT => CollectionOp::Require(Requirement::read(from.u8()?, from)?),
            CONDITIONAL => CollectionOp::Conditional(ConditionalOp::read(from.u8()?, from)?),
            JSON => CollectionOp::Json(JsonOp::read(from.u8()?, from)?),
            found => return Err(OpError::UnknownFlags { found }),
        })
    }

    pub(crate) fn level(&self) -> u16 {
        match self {
            CollectionOp::Hash(op) => op.level(),
            CollectionOp::List(op) => op.level(),
            CollectionOp::Set(op) => op.level(),
            CollectionOp::SortedSet(op) => op.level(),
            CollectionOp::Stream { op, .. } => op.level(),
            CollectionOp::Park(op) => op.level(),
            CollectionOp::HyperLogLog(op) => op.level(),
            CollectionOp::Require(op) => op.level(),
            CollectionOp::Conditional(_) | CollectionOp::Json(_) => 6,
        }
    }

    pub(crate) fn reach(&self) -> Reach<'_, 'a> {
        match self {
            CollectionOp::Hash(_) | CollectionOp::Require(_) | CollectionOp::Conditional(_) => Reach::QUICK,
            CollectionOp::List(op) => op.reach(),
            CollectionOp::Set(op) => op.reach(),
            CollectionOp::SortedSet(op) => op.reach(),
            CollectionOp::Stream { op, .. } => op.reach(),
            CollectionOp::Park(op) => op.reach(),
            CollectionOp::HyperLogLog(op) => op.reach(),
            CollectionOp::Json(op) => op.reach(),
        }
    }

    /// Calls `visit` with each key that it may change, if `key` of `space` is its own.
    pub(crate) fn for_each_effect(&self, space: Space, key: &'a [u8], visit: &mut dyn FnMut(Effect<'a>)) {
        let Reach { others, replaces, .. } = self.reach();
        let deadline = match self {
            CollectionOp::Require(_) => return,
            CollectionOp::Hash(op) if op.has_fixed_expiry() => NewExpiry::Fixed,
            CollectionOp::Conditional(op) => op.expiry().into(),
            _ if replaces => NewExpiry::None,
            _ => NewExpiry::Kept,
        };
        visit(Effect::Key(space, key, deadline));
        others.iter().for_each(|other| visit(Effect::Key(space, other, NewExpiry::Kept)));
        if let CollectionOp::Park(ParkOp::Pop { name, .. } | ParkOp::Return { name }) = self {
            visit(Effect::Key(Space::SYSTEM, name, NewExpiry::None));
        }
    }

    /// Whether it is in the table of [`Transaction::strict`](crate::Transaction::strict).
    pub(super) fn can_find_nothing(&self) -> bool {
        match self {
            CollectionOp::Hash(op) => matches!(op, HashOp::Remove { .. }),
            CollectionOp::List(op) => {
                matches!(op, ListOp::Pop { .. } | ListOp::Move { .. } | ListOp::Replace { .. } | ListOp::Remove { .. })
            }
            CollectionOp::Set(op) => matches!(op, SetOp::Remove { .. } | SetOp::Pop { .. } | SetOp::Move { .. }),
            CollectionOp::SortedSet(op) => matches!(op, SortedSetOp::Remove { .. } | SortedSetOp::Pop { .. }),
            CollectionOp::Stream { op, .. } => matches!(op, StreamOp::Remove { .. }),
            CollectionOp::Json(JsonOp::At { path, change: JsonChange::Set { .. } | JsonChange::Merge(_) }) => {
                !path.is_root()
            }
            CollectionOp::Json(op) => matches!(op, JsonOp::At { .. }),
            CollectionOp::Park(_)
            | CollectionOp::HyperLogLog(_)
            | CollectionOp::Require(_)
            | CollectionOp::Conditional(_) => false,
        }
    }

    /// The expiry time that it gives, if it has one.
    pub(crate) fn expiry_mut(&mut self) -> Option<&mut Expiry> {
        match self {
            CollectionOp::Hash(op) => op.expiry_mut(),
            CollectionOp::Conditional(op) => op.expiry_mut(),
            CollectionOp::List(_) | CollectionOp::Set(_) | CollectionOp::SortedSet(_) | CollectionOp::Stream { .. } => {
                None
            }
            CollectionOp::Park(_) | CollectionOp::HyperLogLog(_) | CollectionOp::Require(_) | CollectionOp::Json(_) => {
                None
            }
        }
    }

    /// The name of the first element that it changes, for prefetching. Only its head has been read,
    /// and `rest` begins with the first item of its list.
    pub(super) fn first_name(&self, rest: &mut Source<'_, 'a>) -> Option<&'a [u8]> {
        match *self {
            CollectionOp::Hash(HashOp::Increment { field: name, .. })
            | CollectionOp::SortedSet(SortedSetOp::Increment { member: name, .. }) => Some(name),
            CollectionOp::Hash(_)
            | CollectionOp::Set(SetOp::Add { .. } | SetOp::Remove { .. })
            | CollectionOp::SortedSet(SortedSetOp::Remove { .. }) => rest.value().ok(),
            _ => None,
        }
    }

    #[cfg(feature = "durable")]
    pub(crate) fn adds_decimal(&self) -> bool {
        matches!(self, CollectionOp::Hash(HashOp::IncrementDecimal { .. }))
    }

    /// See [`Op::command_name`].
    pub(super) fn command_name(&self) -> Option<&'static str> {
        match self {
            CollectionOp::Hash(op) => Some(op.command_name()),
            CollectionOp::List(op) => Some(op.command_name()),
            CollectionOp::Set(op) => Some(op.command_name()),
            CollectionOp::SortedSet(op) => Some(op.command_name()),
            CollectionOp::Stream { op, .. } => Some(op.command_name()),
            CollectionOp::Json(op) => Some(op.command_name()),
            CollectionOp::HyperLogLog(_) => Some("PFADD"),
            CollectionOp::Conditional(ConditionalOp::Put { .. }) => Some("SET"),
            CollectionOp::Conditional(ConditionalOp::Delete(_)) => Some("DELEX"),
            CollectionOp::Conditional(ConditionalOp::Increment(_)) => Some("INCREX"),
            CollectionOp::Park(ParkOp::Pop { .. }) => Some("a blocking pop"),
            CollectionOp::Park(ParkOp::Return { .. }) | CollectionOp::Require(_) => None,
        }
    }

    /// See [`Op::pin`].
    pub(crate) fn pin(&mut self, outcome: &Outcome, clock_ms: u64) -> bool {
        match self {
            CollectionOp::Hash(op) => op.pin(outcome),
            CollectionOp::Stream { at_ms: at_ms @ None, .. } => at_ms.replace(clock_ms).is_none(),
            _ => false,
        }
    }

    /// Whether it can take long, if it lists so many items. Each element of a sparse HyperLogLog
    /// costs a scan of it.
    pub(crate) fn is_slow(&self, listed_count: u64) -> bool {
        self.reach().is_slow || matches!(self, CollectionOp::HyperLogLog(_)) && listed_count > QUICK_COUNT_MAX
    }

    pub(crate) fn apply(&self, entry: &mut Applying<'_>, key: &[u8]) -> Outcome {
        let applied = match self {
            CollectionOp::Hash(op) => op.apply(entry, key),
            CollectionOp::List(op) => op.apply(entry, key),
            CollectionOp::Set(op) => op.apply(entry, key),
            CollectionOp::SortedSet(op) => op.apply(entry, key),
            CollectionOp::Stream { op, at_ms } => op.apply(entry, key, at_ms.unwrap_or(entry.now_ms())),
            CollectionOp::Park(op) => op.apply(entry, key),
            CollectionOp::HyperLogLog(op) => op.apply(entry, key),
            CollectionOp::Require(op) => op.apply(entry.live(key)),
            CollectionOp::Conditional(op) => op.apply(entry, key),
            CollectionOp::Json(op) => op.apply(entry, key),
        };
        applied.unwrap_or_else(|failure| failure)
    }
}

impl<'a> HashOp<'a> {
    /// The op for the hash of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Hash(self).on(key)
    }
}

impl<'a> ListOp<'a> {
    /// The op for the list of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::List(self).on(key)
    }
}

impl<'a> SetOp<'a> {
    /// The op for the set of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Set(self).on(key)
    }
}

impl<'a> SortedSetOp<'a> {
    /// The op for the sorted set of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::SortedSet(self).on(key)
    }
}

impl<'a> StreamOp<'a> {
    /// The op for the stream of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Stream { op: self, at_ms: None }.on(key)
    }
}

impl<'a> GroupOp<'a> {
    /// The op for this group of the stream of this key.
    pub fn on(self, key: &'a [u8], group: &'a [u8]) -> Op<'a> {
        StreamOp::Group { name: group, op: self }.on(key)
    }
}

impl<'a> ParkOp<'a> {
    /// The op for the collection of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Park(self).on(key)
    }
}

impl<'a> HyperLogLogOp<'a> {
    /// The op for the HyperLogLog of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::HyperLogLog(self).on(key)
    }
}

impl<'a> Requirement<'a> {
    /// The op for the collection of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Require(self).on(key)
    }
}

impl<'a> ConditionalOp<'a> {
    /// The op for the string of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Conditional(self).on(key)
    }
}

impl<'a> JsonOp<'a> {
    /// The op for the document of this key.
    pub fn on(self, key: &'a [u8]) -> Op<'a> {
        CollectionOp::Json(self).on(key)
    }
}
