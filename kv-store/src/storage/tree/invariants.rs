//! The invariants of a tree, checked from the leaves up. For tests.

use super::{INNER_CHILDREN_MAX, LEAF_PAIRS_MAX, Node, Subtree, Tree, fill};
use crate::storage::digest::Secret;

impl Tree {
    /// Panics if an invariant is violated.
    pub(crate) fn invariants(&self) {
        if let Node::Inner(children) = &*self.root.node {
            assert!(children.len() >= 2, "a root with one child is replaced by that child");
        }
        let mut keys = Vec::new();
        depth(&self.root, None, &mut keys, self.secret());
        assert!(keys.is_sorted_by(|a, b| a < b), "keys are sorted");
        assert_eq!(keys.len() as u64, self.total().count);
        assert_eq!(self.audit(b"", u64::MAX, |_, _| Ok(())).map(|slice| slice.next), Ok(None));
    }
}

/// Checks `subtree`, whose keys must all be before `to`, and returns its depth.
fn depth(subtree: &Subtree, to: Option<&[u8]>, keys: &mut Vec<Vec<u8>>, secret: Option<&Secret>) -> usize {
    assert_eq!(subtree.digest, subtree.node.digest(secret), "the digest is the sum of the digests below");
    match &*subtree.node {
        Node::Leaf(leaf) => {
            for at in 0..leaf.count() {
                let key = leaf.key(at);
                assert!(
                    *subtree.from <= *key && to.is_none_or(|to| key < to),
                    "keys are in the range of their subtree"
                );
                assert_eq!(leaf.find(key), Ok(at));
                keys.push(key.to_vec());
            }
            0
        }
        Node::Inner(children) => {
            assert_eq!(*children[0].from, *subtree.from, "a subtree begins where its first child begins");
            let ends = children.iter().skip(1).map(|child| Some(&*child.from)).chain([to]);
            let depths: Vec<usize> =
                children.iter().zip(ends).map(|(child, to)| depth(child, to, keys, secret)).collect();
            assert!(children.iter().all(|child| match &*child.node {
                Node::Leaf(leaf) => leaf.count() >= fill::least_after_split(LEAF_PAIRS_MAX),
                Node::Inner(children) => children.len() >= fill::least_after_split(INNER_CHILDREN_MAX),
            }));
            assert!(depths.iter().all(|depth| *depth == depths[0]), "all leaves have the same depth");
            depths[0] + 1
        }
    }
}
