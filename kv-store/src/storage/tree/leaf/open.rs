//! A leaf that receives its pairs in key order. Appending moves nothing, and the heads are computed
//! once, when the leaf is closed.

use std::mem;

use super::{Leaf, fits_into_leaf};
use crate::storage::digest::{Secret, Sum};
use crate::storage::tree::buffer::Buffer;
use crate::storage::tree::{Large, record};
use crate::storage::value::StoredValueRef;

#[derive(Debug)]
pub(in crate::storage::tree) struct OpenLeaf {
    /// Lacks its heads and its small records.
    leaf: Leaf,
    count: usize,
    /// The small records. This memory serves one leaf after the other.
    records: Vec<u8>,
}

impl OpenLeaf {
    pub(in crate::storage::tree) fn new() -> OpenLeaf {
        OpenLeaf { leaf: Leaf::new(), count: 0, records: Vec::new() }
    }

    pub(in crate::storage::tree) fn count(&self) -> usize {
        self.count
    }

    pub(in crate::storage::tree) fn last_key(&self) -> Option<&[u8]> {
        let at = self.count.checked_sub(1)?;
        let last: &[u8] =
            if self.leaf.is_large(at) { self.leaf.large.last()? } else { &self.records[self.leaf.span(at)] };
        Some(record::key(last))
    }

    /// Appends a pair. Its contribution is zero until [`Leaf::hash`].
    pub(in crate::storage::tree) fn push(&mut self, key: &[u8], stored: &StoredValueRef<'_>, secret: Option<&Secret>) {
        let contribution = record::kept(key, stored, secret, Sum::ZERO);
        let bytes = record::bytes(key, stored, contribution);
        let body = stored.body();
        let write = |out: &mut [u8]| record::write(key, stored, contribution, out);
        if fits_into_leaf(bytes, body.as_ref()) {
            let start = self.records.len();
            self.records.resize(start + bytes, 0);
            write(&mut self.records[start..]);
        } else {
            self.add_large(Large::of(bytes, body, write));
        }
        self.end_record();
    }

    /// Appends the pair that `from` has at `at`, without decoding it.
    pub(in crate::storage::tree) fn push_from(&mut self, from: &Leaf, at: usize) {
        match from.is_large(at).then(|| &from.large[from.large_before(at)]) {
            Some(large) if !fits_into_leaf(large.len(), large.body()) => self.add_large(large.clone()),
            _ => self.records.extend_from_slice(from.record(at)),
        }
        self.end_record();
    }

    /// Returns a leaf with all pairs that uses no more memory than they need, and becomes empty.
    pub(in crate::storage::tree) fn close(&mut self) -> Leaf {
        let mut leaf = mem::replace(&mut self.leaf, Leaf::new());
        leaf.records = Buffer::of(&[&self.records]);
        leaf.large.shrink_to_fit();
        leaf.rebuild(mem::take(&mut self.count));
        self.records.clear();
        leaf
    }

    fn add_large(&mut self, record: Large) {
        self.leaf.large.push(record);
        self.leaf.large_places.add(self.count);
    }

    fn end_record(&mut self) {
        self.leaf.ends[self.count] = self.records.len() as u16;
        self.count += 1;
    }
}
