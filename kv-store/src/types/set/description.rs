//! A set as edits, and its edits as ops.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::SetRef;
use super::op::SetOp;
use crate::base::kind::Kind;
use crate::keyspace::journal::mutation::{Edit, owned};
use crate::types::piece::{Extent, Piece, Visit, in_chunks, in_slices};

impl SetRef<'_> {
    pub(crate) fn describe<E>(self, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
        let members = extent.unordered(self.iter()).map(owned);
        in_chunks(members, Bytes::len, |members| visit(Piece::Edit(Edit::Members(members))))
    }

    /// Edits that make these members of a copy equal to its own.
    pub(crate) fn describe_names(self, names: &BTreeSet<Bytes>) -> Vec<Edit> {
        let (present, removed) = names.iter().cloned().partition(|name| self.contains(name));
        vec![Edit::Members(present), Edit::NamesRemoved(Kind::Set, removed)]
    }
}

impl<'a> SetOp<'a> {
    pub(crate) fn adding<E>(members: &'a [Bytes], mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
        in_slices(members, |members| visit(SetOp::Add { members }))
    }

    pub(crate) fn removing<E>(members: &'a [Bytes], mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
        in_slices(members, |members| visit(SetOp::Remove { members }))
    }

    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        matches!(self, SetOp::Add { .. })
    }
}
