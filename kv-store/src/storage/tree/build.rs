//! Builds a tree from sorted pairs, bottom up, in O(n).

use std::mem;

use triomphe::Arc;

use super::hashing::{BATCH_LEAVES, Hashing};
use super::leaf::Leaf;
use super::remove::refill;
use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, LEAF_PAIRS_MAX, Node, Subtree, Tree, fill};
use crate::storage::chunks::Chunks;
use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::value::StoredValueRef;

const LEAF_PAIRS: usize = fill::usual(LEAF_PAIRS_MAX);
const INNER_CHILDREN: usize = fill::usual(INNER_CHILDREN_MAX);

/// Receives pairs in key order, and builds a tree from them.
#[derive(Debug)]
pub(crate) struct Builder {
    secret: Option<Secret>,
    /// The leaf that is being filled. Its memory is reused, and finished leaves get only as much as
    /// they need.
    open: Leaf,
    /// Finished leaves that are not hashed yet. Their digests are still zero.
    closed: Vec<Subtree>,
    hashing: Hashing,
}

impl Builder {
    pub(crate) fn new(secret: Option<Secret>) -> Builder {
        Builder { hashing: Hashing::new(secret.clone()), secret, open: Leaf::new(), closed: Vec::new() }
    }

    /// Adds a pair. Returns `false`, and does not add it, if its key is not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, key: &[u8], pair: &StoredValueRef<'_>) -> bool {
        let count = self.open.count();
        if count > 0 && self.open.key(count - 1) >= key {
            return false;
        }
        if count == LEAF_PAIRS {
            self.close_leaf();
        }
        // It is hashed with its leaf.
        let chunks = pair.is_chunked().then(|| Chunks::new(pair.value.to_vec(), None));
        let pair = chunks.as_ref().map_or(*pair, |chunks| pair.with_chunks(chunks));
        self.open.insert(self.open.count(), key, &pair, Sum::ZERO);
        true
    }

    /// Returns the tree of all added pairs.
    pub(crate) fn finish(mut self) -> Tree {
        if self.open.count() == 0 {
            return Tree::new(self.secret);
        }
        self.close_leaf();
        self.hashing.take(self.closed);
        let (secret, mut level) = (self.secret.as_ref(), self.hashing.finish());
        refill_last(&mut level, secret);
        while level.len() > 1 {
            level = level_above(level, secret);
        }
        Tree { root: level.pop().expect("at least one leaf"), secret: self.secret }
    }

    fn close_leaf(&mut self) {
        let node = Node::Leaf(self.open.take());
        self.closed.push(Subtree { from: node.from(), digest: RangeDigest::default(), node: Arc::new(node) });
        if self.closed.len() == BATCH_LEAVES {
            self.hashing.take(mem::take(&mut self.closed));
        }
    }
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
