//! Builds a tree from sorted pairs, bottom up, in O(n).

use std::mem;

use kv_wal::Index;

use super::hashing::{BATCH_LEAVES, Hashing};
use super::leaf::OpenLeaf;
use super::remove::refill;
use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, LEAF_PAIRS_MAX, Node, Subtree, Tree, fill};
use crate::base::version::Version;
use crate::storage::chunks::Chunks;
use crate::storage::digest::{RangeDigest, Secret};
use crate::storage::value::StoredValueRef;

pub(super) const LEAF_PAIRS: usize = fill::usual(LEAF_PAIRS_MAX);
const INNER_CHILDREN: usize = fill::usual(INNER_CHILDREN_MAX);

/// Receives pairs in key order, and builds a tree from them.
#[derive(Debug)]
pub(crate) struct Builder {
    secret: Option<Secret>,
    open: OpenLeaf,
    /// Finished leaves that are not hashed yet. Their digests are still zero.
    closed: Vec<Subtree>,
    hashing: Hashing,
}

impl Builder {
    pub(crate) fn new(secret: Option<Secret>) -> Builder {
        Builder { hashing: Hashing::new(secret.clone()), secret, open: OpenLeaf::new(), closed: Vec::new() }
    }

    /// Adds a pair. Returns `false`, and does not add it, if its key is not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, key: &[u8], pair: &StoredValueRef<'_>) -> bool {
        if self.open.last_key() >= Some(key) {
            return false;
        }
        if self.open.count() == LEAF_PAIRS {
            self.close_leaf();
        }
        // It is hashed with its leaf.
        let chunks = pair.is_chunked().then(|| Chunks::new(pair.value.to_vec(), None));
        let pair = chunks.as_ref().map_or(*pair, |chunks| pair.with_chunks(chunks));
        self.open.push(key, &pair, self.secret.as_ref());
        true
    }

    /// Returns the tree of all added pairs.
    pub(crate) fn finish(mut self) -> Tree {
        if self.open.count() == 0 {
            return Tree::new(self.secret);
        }
        self.close_leaf();
        self.hashing.take(self.closed);
        Tree { root: root_of_leaves(self.hashing.finish(), self.secret.as_ref()), secret: self.secret }
    }

    fn close_leaf(&mut self) {
        let node = Node::Leaf(self.open.close());
        self.closed.push(Subtree::with_digest(node, RangeDigest::default()));
        if self.closed.len() == BATCH_LEAVES {
            self.hashing.take(mem::take(&mut self.closed));
        }
    }
}

/// Receives keys and values in any order, and builds a tree without sums from them.
#[derive(Debug, Default)]
pub(crate) struct UnsortedBuilder {
    /// The keys and values, one after the other.
    bytes: Vec<u8>,
    items: Vec<Unsorted>,
}

#[derive(Debug)]
struct Unsorted {
    /// The first bytes of the key, which decide most comparisons without a cache miss.
    head: u64,
    start: usize,
    key_bytes: u32,
    value_bytes: u32,
}

impl UnsortedBuilder {
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        let head = u64::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0)));
        let key_bytes = key.len() as u32;
        let value_bytes = value.len() as u32;
        self.items.push(Unsorted { head, start: self.bytes.len(), key_bytes, value_bytes });
        [key, value].into_iter().for_each(|part| self.bytes.extend_from_slice(part));
    }

    /// `None` if a key came twice.
    pub(crate) fn finish(self) -> Option<Tree> {
        let UnsortedBuilder { bytes, mut items } = self;
        let key = |item: &Unsorted| &bytes[item.start..][..item.key_bytes as usize];
        items.sort_unstable_by(|a, b| a.head.cmp(&b.head).then_with(|| key(a).cmp(key(b))));
        let mut builder = Builder::new(None);
        for item in &items {
            let value = &bytes[item.start + item.key_bytes as usize..][..item.value_bytes as usize];
            builder.push(key(item), &StoredValueRef::new(value, Version::default(), Index::ZERO, None)).then_some(())?;
        }
        Some(builder.finish())
    }
}

/// The root of a tree with these leaves, of which only the last may be underfull.
pub(super) fn root_of_leaves(mut leaves: Vec<Subtree>, secret: Option<&Secret>) -> Subtree {
    refill_last(&mut leaves, secret);
    root_above(leaves, secret)
}

/// The root of a tree with these nodes, which have the same depth.
pub(super) fn root_above(mut level: Vec<Subtree>, secret: Option<&Secret>) -> Subtree {
    while level.len() > 1 {
        level = level_above(level, secret);
    }
    level.pop().expect("at least one node")
}

fn level_above(level: Vec<Subtree>, secret: Option<&Secret>) -> Vec<Subtree> {
    let mut above = Vec::with_capacity(level.len().div_ceil(INNER_CHILDREN));
    let mut below = level.into_iter().peekable();
    while below.peek().is_some() {
        let children = below.by_ref().take(INNER_CHILDREN).collect();
        above.push(Subtree::new(Node::Inner(Sorted::new(children)), secret));
    }
    refill_last(&mut above, secret);
    above
}

/// Refills the last node of a level if it is underfull. Only the last one can be.
fn refill_last(level: &mut Vec<Subtree>, secret: Option<&Secret>) {
    if let [.., left, last] = &mut level[..]
        && last.node.is_underfull()
    {
        match refill(left, last.clone(), secret) {
            Some(right) => *last = right,
            None => drop(level.pop()),
        }
    }
}
