//! A copy-on-write B+tree in which every subtree knows the count, bytes and sum of its pairs.
//!
//! ```text
//!                 Inner [ Subtree{from: "a", digest, node} , Subtree{from: "m", digest, node} , ... ]
//!                                              |                              |
//!                 Leaf  [ pair a, pair c, pair k ]            Leaf [ pair m, pair p ]
//! ```
//!
//! A snapshot is a clone of the root. A change walks down with [`Arc::make_mut`]: a node that is
//! not shared changes in place, and a shared one is copied first. That is at most one node on each
//! level. So snapshots never change, and a tree without snapshots never copies nodes.
//!
//! Invariants (tests check them with `invariants`):
//!
//! - Keys are sorted from left to right, and all leaves have the same depth.
//! - All keys of a subtree are at or after its `from`, and before the `from` of its right
//!   neighbour. The `from` of a subtree is that of its first child.
//! - The digest of a subtree is the sum of the digests of its pairs.
//! - A node is never more than full, and at least an eighth full, except the root (`fill.rs`).

mod audit;
mod buffer;
mod build;
mod cache;
mod change;
mod compact;
mod drain;
mod excerpt;
mod fill;
mod filter;
mod hashing;
mod heads;
mod insert;
#[cfg(any(test, feature = "testing"))]
mod invariants;
mod large;
mod leaf;
mod numbered;
mod places;
mod prefetch;
mod query;
mod range;
mod record;
mod remove;
mod separator;
mod sorted;

use triomphe::Arc;

use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::value::StoredValueRef;
use leaf::Leaf;
use numbered::CachedLengths;
use separator::Separator;
use sorted::{Keyed, Sorted};

pub(crate) use build::{Builder, UnsortedBuilder};
pub(crate) use change::Change;
pub use excerpt::{ChangedKey, Excerpt};
pub(crate) use insert::Observe;
pub(crate) use large::Large;
pub use numbered::KeyShape;
pub(crate) use prefetch::prefetch_all;
pub use range::Range;

/// Most pairs in a leaf. Unit tests use small nodes, so that few keys make a deep tree.
const LEAF_PAIRS_MAX: usize = if cfg!(test) { 8 } else { 32 };

/// Most children of an inner node.
const INNER_CHILDREN_MAX: usize = if cfg!(test) { 8 } else { 48 };

/// An ordered map from keys to pairs. Cloning is O(1).
///
/// A pair's contribution to the sum is stored only where hashing it again costs more than its
/// memory (see `record.rs`).
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    root: Subtree,
    /// The key of the contributions. Without it they are all zero.
    secret: Option<Secret>,
}

#[derive(Clone, Debug)]
struct Subtree {
    from: Separator,
    digest: RangeDigest,
    lengths: CachedLengths,
    node: Arc<Node>,
}

#[derive(Debug)]
enum Node {
    Leaf(Leaf),
    Inner(Sorted<Subtree, INNER_CHILDREN_MAX>),
}

impl Tree {
    pub(crate) fn new(secret: Option<Secret>) -> Tree {
        let node = Node::Leaf(Leaf::new());
        let from = Separator::from(&b""[..]);
        let lengths = CachedLengths::default();
        Tree { root: Subtree { from, digest: RangeDigest::default(), lengths, node: Arc::new(node) }, secret }
    }

    /// Count, bytes and sum of all pairs.
    pub(crate) fn total(&self) -> RangeDigest {
        self.root.digest
    }

    pub(crate) fn add_to_sum(&mut self, difference: Sum) {
        self.root.digest.sum = self.root.digest.sum + difference;
    }

    /// From now on, its sums mean nothing.
    pub(crate) fn stop_hashing(&mut self) {
        self.secret.iter_mut().for_each(Secret::stop_hashing);
    }

    /// Whether at least `count` pairs are in leaves that no other tree shares.
    pub(crate) fn owns_at_least(&self, count: u64) -> bool {
        self.total().count >= count && self.root.owned_count(count) >= count
    }

    /// The key of the contributions.
    pub(crate) fn secret(&self) -> Option<&Secret> {
        self.secret.as_ref()
    }
}

/// Like [`digest_of`], but it trusts the sum that a value outside its record keeps.
fn kept_digest_of(key: &[u8], stored: &StoredValueRef<'_>, secret: Option<&Secret>) -> RangeDigest {
    let contribution = secret.map_or(Sum::ZERO, |secret| secret.kept_contribution(key, stored));
    RangeDigest::of_one(key.len(), stored.size_bytes() as usize, contribution)
}

/// The digest of one pair, computed from its bytes.
pub(crate) fn digest_of(key: &[u8], stored: &StoredValueRef<'_>, secret: Option<&Secret>) -> RangeDigest {
    let contribution = secret.map_or(Sum::ZERO, |secret| secret.contribution(key, stored));
    RangeDigest::of_one(key.len(), stored.size_bytes() as usize, contribution)
}

impl Keyed for Subtree {
    fn key(&self) -> &[u8] {
        &self.from
    }
}

impl Subtree {
    /// A subtree with this node, which must not be empty.
    fn new(node: Node, secret: Option<&Secret>) -> Self {
        let digest = node.digest(secret);
        Subtree::with_digest(node, digest)
    }

    fn with_digest(node: Node, digest: RangeDigest) -> Self {
        Subtree { from: node.from(), digest, lengths: CachedLengths::default(), node: Arc::new(node) }
    }

    /// Counts the pairs that no other tree shares, until there are `enough`.
    fn owned_count(&self, enough: u64) -> u64 {
        match &*self.node {
            _ if enough == 0 || !self.node.is_unique() => 0,
            Node::Leaf(_) => self.digest.count,
            Node::Inner(children) => {
                children.iter().fold(0, |count, child| count + child.owned_count(enough.saturating_sub(count)))
            }
        }
    }
}

impl Clone for Node {
    fn clone(&self) -> Node {
        #[cfg(test)]
        crate::base::work::note_copied_node();
        match self {
            Node::Leaf(leaf) => Node::Leaf(leaf.clone()),
            Node::Inner(children) => {
                // Atomic increments do not overlap their cache misses. Each count is just before
                // its node.
                children.iter().for_each(|child| cache::prefetch_start(std::slice::from_ref::<Node>(&child.node)));
                Node::Inner(children.clone())
            }
        }
    }
}

impl Node {
    /// Computes the digest from the level below.
    fn digest(&self, secret: Option<&Secret>) -> RangeDigest {
        self.digest_of(0..self.len(), secret)
    }

    /// The same for the pairs or children at these positions.
    fn digest_of(&self, positions: std::ops::Range<usize>, secret: Option<&Secret>) -> RangeDigest {
        match self {
            Node::Leaf(leaf) => leaf.digest(positions, secret),
            Node::Inner(children) => children[positions].iter().map(|child| child.digest).sum(),
        }
    }

    /// The `from` of a new subtree with this node.
    fn from(&self) -> Separator {
        match self {
            Node::Leaf(leaf) => leaf.key(0).into(),
            Node::Inner(children) => children[0].from.clone(),
        }
    }

    /// The number of its pairs or children.
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.count(),
            Node::Inner(children) => children.len(),
        }
    }

    fn is_underfull(&self) -> bool {
        match self {
            Node::Leaf(leaf) => leaf.count() < fill::least(LEAF_PAIRS_MAX),
            Node::Inner(children) => children.len() < fill::least(INNER_CHILDREN_MAX),
        }
    }
}

impl Sorted<Subtree, INNER_CHILDREN_MAX> {
    /// The position of the child that `key` belongs to.
    fn child_of(&self, key: &[u8]) -> usize {
        self.find(key).unwrap_or_else(|after| after.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests;
