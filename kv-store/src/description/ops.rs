//! Turns whole [mutations](Mutation) back into ops.

use super::value::{VisitOp, describe, ops_of_edit};
use crate::base::kind::Kind;
use crate::keyspace::journal::mutation::{Edit, Mutation};
use crate::op::Op;
use crate::storage::value::StoredValueRef;
use crate::types::piece::{Extent, Piece, Visit};

/// The level that [`Mutation::for_each_op`] promises.
const PUBLIC_LEVEL: u16 = 5;

impl Mutation {
    /// Calls `visit` with ops that repeat the mutation. An expiry time that was given as a TTL is
    /// one again, counted from `now_ms`. The ops need at most [level 4](Op#levels) unless a stream
    /// has idempotency keys or the value is a JSON document, and those on strings in space 0 at
    /// most level 2.
    ///
    /// # Errors
    ///
    /// The first error of `visit`.
    ///
    /// # Panics
    ///
    /// If it replaces a key by a collection [without its elements](StoredValueRef::to_stored). No
    /// store records such a mutation.
    pub fn for_each_op<E>(&self, now_ms: u64, visit: &mut dyn FnMut(Op<'_>) -> Result<(), E>) -> Result<(), E> {
        ops_of(self, PUBLIC_LEVEL, now_ms, visit)
    }
}

/// Like [`Mutation::for_each_op`], with all that a store at `level` can take.
///
/// # Errors
///
/// The first error of `visit`.
pub fn ops_of<E>(mutation: &Mutation, level: u16, now_ms: u64, visit: VisitOp<'_, E>) -> Result<(), E> {
    match mutation {
        Mutation::Key { space: to_space, key: to, edit: Edit::Copied { space, key: from, removes_source } } => {
            let copy = Op::CopyToSpace { from, space: *to_space, to, if_absent: false, remove_source: *removes_source };
            visit(copy.in_space(*space))
        }
        Mutation::Key { space, key, edit } => {
            ops_of_edit(key, edit, level, now_ms, &mut |op| visit(op.in_space(*space)))
        }
        Mutation::Cleared(space) => visit(Op::Clear.in_space(*space)),
        Mutation::ClearedAll => visit(Op::ClearAll),
        Mutation::Swapped(a, b) => visit(Op::SwapSpaces { a: *a, b: *b }),
        Mutation::Published { channel, text, is_sharded } => {
            visit(Op::Publish { channel, text, is_sharded: *is_sharded })
        }
    }
}

/// Calls `visit` with the pieces that give a key this value, or none, whatever it holds.
///
/// # Errors
///
/// The first error of `visit`.
pub fn describe_replacement<E>(stored: Option<StoredValueRef<'_>>, visit: Visit<'_, E>) -> Result<(), E> {
    if stored.is_none_or(|stored| stored.kind() != Kind::String) {
        visit(Piece::Edit(Edit::Removed))?;
    }
    stored.map_or(Ok(()), |stored| describe(stored, Extent::Whole, visit))
}

/// An edit that changes a part of its key, with no more than a copy of that key needs. `None` if it
/// replaces or removes the key.
pub fn partial(edit: Edit) -> Option<Edit> {
    match edit {
        Edit::Replaced(stored, source) => {
            let changes = stored.changes()?.clone();
            Some(Edit::Replaced(stored.as_ref().to_stored().with_changes(changes), source))
        }
        Edit::Removed | Edit::Expired | Edit::Copied { .. } => None,
        edit => Some(edit),
    }
}
