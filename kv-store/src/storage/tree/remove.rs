//! Removal: down to the leaf, then back up, refilling nodes that are too empty from a neighbour.

use triomphe::Arc;

use super::build::root_above;
use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, LEAF_PAIRS_MAX, Node, Subtree, Tree};
use crate::storage::digest::{RangeDigest, Secret};

/// Removing one pair costs about as much as keeping the leaves of so many.
const CUT_FROM_ONE_IN: u64 = 128;

impl Tree {
    /// Removes `key` and returns its pair. If the key is absent, no node is copied.
    #[cfg(test)]
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<crate::storage::value::StoredValue> {
        let removed = self.get(key)?.to_stored();
        self.remove_present(key);
        Some(removed)
    }

    /// Removes `key`, which must be present, in one descent.
    pub(crate) fn remove_present(&mut self, key: &[u8]) {
        self.root.remove(key, self.secret.as_ref());
        if let Node::Inner(children) = &*self.root.node
            && let [only] = &**children
        {
            self.root = only.clone();
        }
    }

    /// Removes the pairs of these ranks, which must exist. If they are many, the leaves within the
    /// range are dropped without hashing, and the levels above the others are built anew.
    pub(crate) fn remove_ranks(&mut self, mut ranks: std::ops::Range<u64>) {
        let count = ranks.end - ranks.start;
        let total_count = self.total().count;
        if count > 2 * LEAF_PAIRS_MAX as u64 + total_count / CUT_FROM_ONE_IN {
            let mut leaves = Vec::new();
            self.root.add_leaves_outside(0, &ranks, &mut leaves);
            match leaves.is_empty() {
                true => *self = Tree::new(self.secret.clone()),
                false => self.root = root_above(leaves, self.secret.as_ref()),
            }
            ranks.end -= total_count - self.total().count;
        }
        for _ in ranks.clone() {
            let key = self.nth(ranks.start).expect("the rank exists").0.to_vec();
            self.remove_present(&key);
        }
    }
}

impl Subtree {
    /// Adds its leaves that have a pair outside of `ranks`. `first` is the rank of its first pair.
    fn add_leaves_outside(&self, first: u64, ranks: &std::ops::Range<u64>, leaves: &mut Vec<Subtree>) {
        match &*self.node {
            _ if ranks.start <= first && first + self.digest.count <= ranks.end => {}
            Node::Leaf(_) => leaves.push(self.clone()),
            Node::Inner(children) => {
                children.iter().fold(first, |first, child| {
                    child.add_leaves_outside(first, ranks, leaves);
                    first + child.digest.count
                });
            }
        }
    }

    /// Removes `key`, which must be present, and returns the digest of its pair.
    fn remove(&mut self, key: &[u8], secret: Option<&Secret>) -> RangeDigest {
        let removed = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => {
                let at = leaf.find(key).expect("the key is present");
                let digest = leaf.digest_at(at, secret);
                leaf.remove(at);
                digest
            }
            Node::Inner(children) => {
                let at = children.child_of(key);
                let removed = children.at_mut(at).remove(key, secret);
                if children[at].node.is_underfull() {
                    refill_child(children, at, secret);
                }
                removed
            }
        };
        self.lengths.erase();
        self.digest -= removed;
        removed
    }
}

/// Refills the child at `at` from a neighbour, or merges the two.
fn refill_child(children: &mut Sorted<Subtree, INNER_CHILDREN_MAX>, at: usize, secret: Option<&Secret>) {
    assert!(children.len() >= 2, "an inner node has at least two children");
    let at = at.saturating_sub(1);
    let right = children.remove(at + 1);
    if let Some(right) = refill(children.at_mut(at), right, secret) {
        children.insert(at + 1, right);
    }
}

/// Merges two neighbours if that leaves room in the node. Otherwise both get half, and the new
/// right one is returned.
pub(super) fn refill(left: &mut Subtree, mut right: Subtree, secret: Option<&Secret>) -> Option<Subtree> {
    left.lengths.erase();
    right.lengths.erase();
    let before = left.node.len();
    match (Arc::make_mut(&mut left.node), Arc::make_mut(&mut right.node)) {
        (Node::Leaf(left), Node::Leaf(right)) => left.share_with(right),
        (Node::Inner(left), Node::Inner(right)) => left.share_with(right),
        _ => unreachable!("neighbours have the same depth"),
    }
    if right.node.len() == 0 {
        left.digest += right.digest;
        return None;
    }
    // Only what has moved is hashed.
    let (moved, from, to) = match left.node.len() {
        after if after >= before => (left.node.digest_of(before..after, secret), &mut right, left),
        after => (right.node.digest_of(0..before - after, secret), left, &mut right),
    };
    from.digest -= moved;
    to.digest += moved;
    Some(Subtree { from: right.node.from(), ..right })
}
