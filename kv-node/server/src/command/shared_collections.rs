//! Bounds the memory that logged reads of collections keep until their replies are made.
//!
//! While a collection is shared, each write copies the parts of it that it changes. So a
//! submission ends before its writes could have copied too much.

use kv_store::Op;
use kv_store::unstable::OpExt;

use super::Read;
use crate::node::Node;

/// About 64 MiB.
const COPIES_COUNT_MAX: u64 = 1 << 15;
/// An op that may rewrite a whole collection counts so much. It costs at most one copy of that.
const REWRITE_COUNT: u64 = COPIES_COUNT_MAX / 4;
/// What a write copies on its way to an element.
const PATH_COUNT: u64 = 8;
const LEAF_BYTES: usize = 2048;

/// The copies that the reads and writes of one submission may cause.
#[derive(Default)]
pub(crate) struct SharedCollections<'a> {
    /// About how many leaves of trees may be copied.
    copies_count: u64,
    /// The writes before the first read. They copy nothing, so they are decoded only if it matters.
    unshared: Vec<&'a [u8]>,
    /// Whether a write may have given a key many elements that were not counted.
    has_uncounted_elements: bool,
}

impl<'a> SharedCollections<'a> {
    pub(crate) fn add_read(&mut self, read: &Read, keys_count: usize) {
        if !read.is_on_strings() {
            self.copies_count += PATH_COUNT * keys_count as u64;
        }
    }

    pub(crate) fn add_write(&mut self, encoded: &'a [u8], node: &Node) {
        if self.copies_count == 0 {
            return self.unshared.push(encoded);
        }
        let Ok(op) = Op::decode(encoded) else { return };
        self.has_uncounted_elements |= op.moves_elements();

        // A rate limiter removes a range, which could be a huge collection but has a few members.
        let mut scattered_count = op.scattered_count(None);
        if scattered_count >= REWRITE_COUNT && self.is_state_telling() {
            scattered_count = node.backend.with_state(|state| op.scattered_count(Some(state)));
        }
        self.has_uncounted_elements |= scattered_count >= REWRITE_COUNT;
        self.copies_count += scattered_count.min(REWRITE_COUNT) + (encoded.len() / LEAF_BYTES) as u64;
    }

    /// A write with logged reads of its own counts like them.
    pub(crate) fn add_transaction(&mut self, encoded: &'a [u8], node: &Node) {
        // Its length stands for the number of its reads.
        self.copies_count += (encoded.len() as u64).clamp(PATH_COUNT, COPIES_COUNT_MAX);
        self.add_write(encoded, node);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.copies_count > COPIES_COUNT_MAX
    }

    /// Whether the next write meets about the collections that the state has now.
    fn is_state_telling(&mut self) -> bool {
        let unshared_bytes: usize = self.unshared.iter().map(|encoded| encoded.len()).sum();
        let moves_elements = |encoded| Op::decode(encoded).is_ok_and(|op| op.moves_elements());
        self.has_uncounted_elements |=
            unshared_bytes as u64 > REWRITE_COUNT || self.unshared.drain(..).any(moves_elements);
        self.unshared.clear();
        !self.has_uncounted_elements
    }
}
