//! Builds a tree from some pairs of another one, in one pass that decodes only keys and values.

use std::mem;

use super::build::{LEAF_PAIRS, root_of_leaves};
use super::leaf::{Leaf, OpenLeaf};
use super::{Node, Subtree, Tree, record};
use crate::storage::digest::{RangeDigest, Sum};

struct Filter<F> {
    keeps: F,
    open: OpenLeaf,
    /// The digest of the pairs in `open`.
    digest: RangeDigest,
    closed: Vec<Subtree>,
}

impl Tree {
    /// The pairs whose key and value `keeps` accepts. The tree must be an index: it has no sums,
    /// and its values are short strings.
    pub(crate) fn filtered(&self, keeps: impl Fn(&[u8], &[u8]) -> bool) -> Tree {
        assert!(self.secret.is_none(), "an index has no sums");
        let mut filter = Filter { keeps, open: OpenLeaf::new(), digest: RangeDigest::default(), closed: Vec::new() };
        filter.visit(&self.root.node);
        if filter.open.count() == 0 {
            return Tree::new(None);
        }
        filter.close_leaf();
        Tree { root: root_of_leaves(filter.closed, None), secret: None }
    }
}

impl<F: Fn(&[u8], &[u8]) -> bool> Filter<F> {
    fn visit(&mut self, node: &Node) {
        let children = match node {
            Node::Leaf(leaf) => return self.visit_leaf(leaf),
            Node::Inner(children) => children,
        };
        children.iter().for_each(Subtree::prefetch_node);
        for (at, child) in children.iter().enumerate() {
            if let Some(Node::Leaf(next)) = children.get(at + 1).map(|next| &*next.node) {
                next.prefetch_heads();
                next.prefetch_records();
            }
            self.visit(&child.node);
        }
    }

    fn visit_leaf(&mut self, leaf: &Leaf) {
        for at in 0..leaf.count() {
            let (key, value) = record::key_and_value(leaf.record(at));
            if (self.keeps)(key, value) {
                if self.open.count() == LEAF_PAIRS {
                    self.close_leaf();
                }
                self.open.push_from(leaf, at);
                self.digest += RangeDigest::of_one(key.len(), value.len(), Sum::ZERO);
            }
        }
    }

    fn close_leaf(&mut self) {
        let node = Node::Leaf(self.open.close());
        self.closed.push(Subtree::with_digest(node, mem::take(&mut self.digest)));
    }
}
