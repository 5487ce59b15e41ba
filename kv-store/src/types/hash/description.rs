//! A hash as edits, and its edits as ops.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::HashRef;
use super::op::HashOp;
use crate::base::expiry::{Expiry, ExpiryCondition};
use crate::base::kind::Kind;
use crate::keyspace::journal::mutation::{Edit, ExpirySource, owned};
use crate::storage::elements::Elements;
use crate::types::piece::{Extent, Piece, Visit, in_chunks, in_slices};

impl<'a> HashRef<'a> {
    /// Expiry times come last: one that has passed can remove the key, and a later field would
    /// create it anew.
    pub(crate) fn describe<E>(self, extent: Extent, visit: Visit<'_, E>) -> Result<(), E> {
        if extent == Extent::Outline {
            return Ok(());
        }
        let fields = self.iter().map(|(name, value)| (owned(name), owned(value)));
        in_chunks(fields, |(name, value)| name.len() + value.len(), |fields| visit(Piece::Edit(Edit::Fields(fields))))?;
        if !self.has_expiry_times() {
            return Ok(());
        }
        for edit in self.iter().filter_map(|(name, _)| self.expiry_of(name, ExpirySource::Fixed)) {
            visit(Piece::Edit(edit))?;
        }
        Ok(())
    }

    pub(crate) fn has_expiry_times(self) -> bool {
        matches!(self.elements, Elements::Large(large) if large.next_expiry_ms(self.clock_ms).is_some())
    }

    /// The edit that gives a field its expiry time, if it has one.
    pub(crate) fn expiry_of(self, name: &[u8], source: ExpirySource) -> Option<Edit> {
        let at_ms = self.get_with_expiry(name)?.1?;
        Some(Edit::FieldExpiry(owned(name), Some(at_ms), source))
    }

    /// Edits that make these fields of a copy equal to its own. Those in `with_ttl` get their
    /// expiry time as a TTL.
    pub(crate) fn describe_names(self, names: &BTreeSet<Bytes>, with_ttl: &BTreeSet<Bytes>) -> Vec<Edit> {
        let mut fields = Vec::new();
        let mut removed = Vec::new();
        for name in names {
            match self.get(name) {
                Some(value) => fields.push((name.clone(), owned(value))),
                None => removed.push(name.clone()),
            }
        }
        let source = |name| if with_ttl.contains(name) { ExpirySource::Relative } else { ExpirySource::Fixed };
        let mut edits = vec![Edit::Fields(fields), Edit::NamesRemoved(Kind::Hash, removed)];
        edits.extend(names.iter().filter_map(|name| self.expiry_of(name, source(name))));
        edits
    }

    /// Adds the value of each field whose expiry time changes. The field may have expired in the
    /// copy before the change arrives.
    pub(crate) fn complete(self, mut edits: Vec<Edit>) -> Vec<Piece> {
        let field_of = |edit: &Edit| if let Edit::FieldExpiry(field, ..) = edit { Some(field.clone()) } else { None };
        let renewed: BTreeSet<Bytes> = edits.iter().filter_map(field_of).collect();
        for field in renewed {
            if let Some((value, at_ms)) = self.get_with_expiry(&field) {
                edits.push(Edit::Fields(vec![(field.clone(), owned(value))]));
                edits.push(Edit::FieldExpiry(field, at_ms, ExpirySource::Fixed));
            }
        }
        edits.into_iter().map(Piece::Edit).collect()
    }
}

impl<'a> HashOp<'a> {
    pub(crate) fn setting<E>(
        fields: &'a [(Bytes, Bytes)],
        mut visit: impl FnMut(Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let fields = fields.iter().map(|(name, value)| (&name[..], &value[..]));
        let set = |fields| visit(HashOp::Set { fields, if_absent: false });
        in_chunks(fields, |(name, value)| name.len() + value.len(), set)
    }

    pub(crate) fn removing<E>(names: &'a [Bytes], mut visit: impl FnMut(Self) -> Result<(), E>) -> Result<(), E> {
        in_slices(names, |fields| visit(HashOp::Remove { fields }))
    }

    pub(crate) fn expiring(field: &'a [u8], deadline: Expiry) -> Self {
        HashOp::Expire { fields: vec![field], deadline, condition: ExpiryCondition::Always }
    }

    /// Whether descriptions become ops of this form.
    pub(crate) fn builds(&self) -> bool {
        matches!(self, HashOp::Set { .. } | HashOp::Expire { .. })
    }
}
