//! A list as edits, and its edits as ops.

use bytes::Bytes;

use super::ListRef;
use super::op::ListOp;
use crate::base::ranks::End;
use crate::keyspace::journal::mutation::{Edit, ListEdit, owned};
use crate::types::piece::{Extent, Piece, Visit, in_chunks, in_slices};

impl ListRef<'_> {
    pub(crate) fn describe<E>(self, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
        let values = extent.ordered(self.range(0..self.len())).map(owned);
        in_chunks(values, Bytes::len, |values| visit(Piece::Edit(Edit::List(ListEdit::Pushed(End::Back, values)))))
    }
}

impl ListEdit {
    /// Whether an earlier edit has no effect if this one directly follows it.
    pub(crate) fn overwrites(&self, earlier: &ListEdit) -> bool {
        matches!((earlier, self), (ListEdit::Replaced(before, _), ListEdit::Replaced(rank, _)) if before == rank)
    }
}

impl<'a> ListOp<'a> {
    pub(crate) fn repeating<E>(edit: &'a ListEdit, mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
        match *edit {
            ListEdit::Pushed(end, ref values) => {
                in_slices(values, |values| visit(ListOp::Push { end, values, if_present: false }))
            }
            ListEdit::Popped(End::Front, count) => visit(ListOp::Trim { first: count as i64, last: -1 }),
            ListEdit::Popped(End::Back, count) => visit(ListOp::Trim { first: 0, last: -1 - count as i64 }),
            ListEdit::Replaced(rank, ref value) => visit(ListOp::Replace { index: rank as i64, value }),
            ListEdit::Inserted { side, ref pivot, ref value } => visit(ListOp::Insert { side, pivot, value }),
            ListEdit::EqualRemoved(from, count, ref value) => visit(ListOp::Remove { from, count, value }),
        }
    }

    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        matches!(self, ListOp::Push { .. })
    }
}
