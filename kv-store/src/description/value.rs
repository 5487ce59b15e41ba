//! The list of the data types. Each function here hands a value, piece or op to its type, without
//! a catch-all: a new type does not compile until it has an answer to each.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::base::expiry::Expiry;
use crate::base::integer::parse_integer;
use crate::base::kind::Kind;
use crate::keyspace::journal::mutation::{Edit, ExpirySource};
use crate::op::Op;
use crate::op::collection::CollectionOp;
use crate::storage::packed;
use crate::storage::value::StoredValueRef;
use crate::types::hash::HashRef;
use crate::types::hash::op::HashOp;
use crate::types::json::{JsonPiece, JsonRef};
use crate::types::list::ListRef;
use crate::types::list::op::ListOp;
use crate::types::loss::Loss;
use crate::types::piece::{Extent, Piece, Visit};
use crate::types::set::SetRef;
use crate::types::set::op::SetOp;
use crate::types::sorted_set::{SortedSetOp, SortedSetRef};
use crate::types::stream::{StreamOp, StreamRef};
use crate::types::string::put::Condition;

/// Longest string that Redis stores together with its metadata.
const EMBEDDED_BYTES_MAX: usize = 44;

/// A value as its type reads it. Unlike [`Kind`], it can be matched exhaustively in other crates.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "unstable", expect(missing_docs, reason = "each variant is that of `Kind`"))]
pub enum Value<'a> {
    String(&'a [u8]),
    Hash(HashRef<'a>),
    List(ListRef<'a>),
    Set(SetRef<'a>),
    SortedSet(SortedSetRef<'a>),
    Stream(StreamRef<'a>),
    Json(JsonRef<'a>),
}

impl<'a> Value<'a> {
    /// # Panics
    ///
    /// If a collection comes [without its elements](StoredValueRef::to_stored).
    pub fn of(stored: StoredValueRef<'a>) -> Value<'a> {
        let present = Some(stored);
        let value = match stored.kind() {
            Kind::String => Ok(Value::String(stored.value)),
            Kind::Hash => HashRef::of(present).map(Value::Hash),
            Kind::List => ListRef::of(present).map(Value::List),
            Kind::Set => SetRef::of(present).map(Value::Set),
            Kind::SortedSet => SortedSetRef::of(present).map(Value::SortedSet),
            Kind::Stream => StreamRef::of(present).map(Value::Stream),
            Kind::Json => JsonRef::of(stored).map(Value::Json),
        };
        value.expect("a collection comes with its elements")
    }

    /// The number of bytes of a string, or of elements of a collection.
    pub fn length(self) -> u64 {
        match self {
            Value::String(bytes) => bytes.len() as u64,
            Value::Hash(hash) => hash.len(),
            Value::List(list) => list.len(),
            Value::Set(set) => set.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => stream.len(),
            Value::Json(document) => document.len(),
        }
    }

    /// Redis' name for its form, as `OBJECT ENCODING` shows it.
    pub fn encoding(self, is_packed: bool) -> &'static str {
        match self {
            // Only integers are packed in such numbers.
            Value::Set(set) if is_packed && set.len() > packed::COUNT_MAX => "intset",
            Value::Set(set) if is_packed && set.iter().all(|member| parse_integer(member).is_some()) => "intset",
            Value::Hash(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) if is_packed => "listpack",
            Value::Hash(_) | Value::Set(_) => "hashtable",
            Value::List(_) => "quicklist",
            Value::SortedSet(_) => "skiplist",
            Value::Stream(_) => "stream",
            Value::String(bytes) if parse_integer(bytes).is_some() => "int",
            Value::String(bytes) if bytes.len() <= EMBEDDED_BYTES_MAX => "embstr",
            Value::String(_) | Value::Json(_) => "raw",
        }
    }

    /// Looks at about `count` elements from `cursor` on, and calls `visit` with the size and the
    /// [edit](Edit::FieldExpiry) of each that has an expiry time. Returns how many it has looked
    /// at, and the next cursor. A scan begins and ends with 0.
    pub fn scan_expiry_times(self, cursor: u32, count: usize, visit: &mut dyn FnMut(usize, Edit)) -> (usize, u32) {
        let Some(hash) = self.with_expiring_elements() else { return (0, 0) };
        let (fields, next) = hash.scan(cursor, count);
        for (name, value) in &fields {
            if let Some(edit) = hash.expiry_of(name, ExpirySource::Fixed) {
                visit(value.len(), edit);
            }
        }
        (fields.len(), next)
    }

    /// The edits that give these elements their expiry times as TTLs.
    pub(super) fn describe_ttls(self, names: &BTreeSet<Bytes>) -> Vec<Edit> {
        let Some(hash) = self.with_expiring_elements() else { return Vec::new() };
        names.iter().filter_map(|name| hash.expiry_of(name, ExpirySource::Relative)).collect()
    }

    fn with_expiring_elements(self) -> Option<HashRef<'a>> {
        match self {
            Value::Hash(hash) => hash.has_expiry_times().then_some(hash),
            Value::String(_)
            | Value::List(_)
            | Value::Set(_)
            | Value::SortedSet(_)
            | Value::Stream(_)
            | Value::Json(_) => None,
        }
    }

    /// Edits that make the elements with these names equal in a copy. Removals follow additions, so
    /// the copy is never empty in between. `None` if the elements of its type have no names.
    pub(super) fn describe_names(self, names: &BTreeSet<Bytes>, with_ttl: &BTreeSet<Bytes>) -> Option<Vec<Edit>> {
        match self {
            Value::Hash(hash) => Some(hash.describe_names(names, with_ttl)),
            Value::Set(set) => Some(set.describe_names(names)),
            Value::SortedSet(set) => Some(set.describe_names(names)),
            Value::String(_) | Value::List(_) | Value::Stream(_) | Value::Json(_) => None,
        }
    }
}

/// Calls `visit` with the pieces that build a value under a key that is absent. The expiry time
/// comes last: one that has passed removes the key, and a later piece would create it anew.
///
/// # Errors
///
/// The first error of `visit`.
pub fn describe<E>(stored: StoredValueRef<'_>, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
    match Value::of(stored) {
        Value::String(_) => {
            return visit(Piece::String { value: stored.value_bytes(), deadline_ms: stored.deadline_ms });
        }
        Value::Hash(hash) => hash.describe(extent, visit)?,
        Value::List(list) => list.describe(extent, visit)?,
        Value::Set(set) => set.describe(extent, visit)?,
        Value::SortedSet(set) => set.describe(extent, visit)?,
        Value::Stream(stream) => stream.describe(extent, visit)?,
        Value::Json(document) => {
            if extent == Extent::Whole {
                document.describe(&mut |piece| visit(Piece::Json(piece)))?;
            }
        }
    }
    match stored.deadline_ms {
        Some(at_ms) => visit(Piece::Edit(Edit::Expiry(Some(at_ms), ExpirySource::Fixed))),
        None => Ok(()),
    }
}

/// The pieces that an edit stands for, if it has the whole value only because [`Edit`] has no
/// variant for its changes.
pub fn changes_in(edit: &Edit) -> Option<Vec<Piece>> {
    let Edit::Replaced(stored, _) = edit else { return None };
    let changes = stored.changes()?;
    match stored.kind {
        Kind::Json => Some(JsonPiece::all_in(changes).map(Piece::Json).collect()),
        Kind::String | Kind::Hash | Kind::List | Kind::Set | Kind::SortedSet | Kind::Stream => None,
    }
}

/// The pieces for a copy that gets the journal's edits late. `stored` is the value after them.
pub fn complete(edits: Vec<Edit>, stored: StoredValueRef<'_>) -> Vec<Piece> {
    match Value::of(stored) {
        Value::Hash(hash) => hash.complete(edits),
        Value::Stream(stream) => stream.complete(edits),
        Value::String(_) | Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Json(_) => {
            edits.into_iter().flat_map(|edit| changes_in(&edit).unwrap_or_else(|| vec![Piece::Edit(edit)])).collect()
        }
    }
}

/// What the copies of a value lack.
pub fn losses(kind: Kind) -> &'static [Loss] {
    match kind {
        Kind::Hash => crate::types::hash::losses::ALL,
        Kind::Stream => crate::types::stream::losses::ALL,
        Kind::String | Kind::List | Kind::Set | Kind::SortedSet | Kind::Json => &[],
    }
}

/// Whether descriptions become ops of this form. None of these reads one key to write another.
pub fn builds_a_key(op: &Op<'_>) -> bool {
    match op {
        Op::InSpace { op, .. } => builds_a_key(op),
        Op::Put { condition: Condition::Always, .. } | Op::Delete { .. } | Op::SetDeadline { .. } => true,
        Op::Collection { op, .. } => match op {
            CollectionOp::Hash(op) => op.builds(),
            CollectionOp::List(op) => op.builds(),
            CollectionOp::Set(op) => op.builds(),
            CollectionOp::SortedSet(op) => op.builds(),
            CollectionOp::Stream { op, .. } => op.builds(),
            CollectionOp::Json(op) => op.builds(),
            CollectionOp::Park(_)
            | CollectionOp::HyperLogLog(_)
            | CollectionOp::Require(_)
            | CollectionOp::Conditional(_) => false,
        },
        _ => false,
    }
}

/// Takes ops, one after the other.
pub(super) type VisitOp<'v, E> = &'v mut dyn FnMut(Op<'_>) -> Result<(), E>;

impl Piece {
    /// Calls `visit` with the ops that apply it to `key`, in a store at `level` whose clock shows
    /// `now_ms`. Below level 6, a stream does without its counters.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    ///
    /// # Panics
    ///
    /// For [`Edit::Copied`], which involves two spaces: see [`ops_of`](super::ops_of).
    pub fn for_each_op<E>(&self, key: &[u8], level: u16, now_ms: u64, visit: VisitOp<'_, E>) -> Result<(), E> {
        match self {
            Piece::Edit(edit) => ops_of_edit(key, edit, level, now_ms, visit),
            Piece::String { value, deadline_ms } => {
                visit(put(key, value, deadline_ms.map_or(Expiry::None, Expiry::At)))
            }
            Piece::Stream(piece) => StreamOp::building(piece, level).map_or(Ok(()), |op| visit(op.on(key))),
            Piece::Json(piece) => visit(piece.op().on(key)),
        }
    }
}

pub(super) fn ops_of_edit<E>(key: &[u8], edit: &Edit, level: u16, now_ms: u64, visit: VisitOp<'_, E>) -> Result<(), E> {
    let expiry = |at_ms: Option<u64>, source| match (at_ms, source) {
        (None, _) => Expiry::None,
        (Some(at_ms), ExpirySource::Relative) => Expiry::In(at_ms.saturating_sub(now_ms)),
        (Some(at_ms), ExpirySource::Kept | ExpirySource::Fixed) => Expiry::At(at_ms),
    };
    if let Some(pieces) = changes_in(edit) {
        return pieces.iter().try_for_each(|piece| piece.for_each_op(key, level, now_ms, visit));
    }
    match edit {
        Edit::Replaced(stored, source) => {
            super::describe_replacement(Some(stored.as_ref()), &mut |piece| match piece {
                Piece::String { value, deadline_ms } => visit(put(key, &value, expiry(deadline_ms, *source))),
                Piece::Edit(Edit::Expiry(at_ms, _)) => visit(Op::expiring(key, expiry(at_ms, *source))),
                piece => piece.for_each_op(key, level, now_ms, visit),
            })
        }
        Edit::Removed | Edit::Expired => visit(Op::Delete { keys: vec![key] }),
        Edit::Copied { .. } => unreachable!("it involves two spaces, so the caller handles it"),
        Edit::Expiry(at_ms, source) => visit(Op::expiring(key, expiry(*at_ms, *source))),
        Edit::Bytes(offset, value) => visit(Op::SetRange { key, offset: *offset, value }),
        Edit::Fields(fields) => HashOp::setting(fields, |op| visit(op.on(key))),
        Edit::FieldExpiry(field, at_ms, source) => visit(HashOp::expiring(field, expiry(*at_ms, *source)).on(key)),
        Edit::FieldsExpired(names) => HashOp::removing(names, |op| visit(op.on(key))),
        Edit::Members(members) => SetOp::adding(members, |op| visit(op.on(key))),
        Edit::Scores(members) => SortedSetOp::scoring(members, |op| visit(op.on(key))),
        Edit::NamesRemoved(kind, names) => match kind {
            Kind::Hash => HashOp::removing(names, |op| visit(op.on(key))),
            Kind::Set => SetOp::removing(names, |op| visit(op.on(key))),
            Kind::SortedSet => SortedSetOp::removing(names, |op| visit(op.on(key))),
            Kind::String | Kind::List | Kind::Stream | Kind::Json => {
                unreachable!("a {} has no named elements", kind.name())
            }
        },
        Edit::RanksRemoved(ranks) => visit(SortedSetOp::removing_ranks(ranks).on(key)),
        Edit::List(edit) => ListOp::repeating(edit, |op| visit(op.on(key))),
        Edit::Stream(edit) => visit(StreamOp::repeating(edit).on(key)),
    }
}

pub(super) fn put<'a>(key: &'a [u8], value: &'a [u8], deadline: Expiry) -> Op<'a> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}
