//! Removal: down to the leaf, then back up, refilling nodes that are too empty from a neighbour.

use triomphe::Arc;

use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, Node, Subtree, Tree};
use crate::storage::digest::{RangeDigest, Secret};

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
}

impl Subtree {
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
