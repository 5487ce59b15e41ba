//! Reads a snapshot of the tree once, and releases each node as soon as it has been read.
//!
//! The store copies a shared node before it changes it. A slow reader that holds the root until its
//! end lets random writes copy nearly the whole tree. With this reader, the part behind it changes
//! in place again, and the memory of its old nodes is free for the next copies.

use std::io;

use triomphe::Arc;

use super::{Node, Tree};
use crate::storage::value::StoredValueRef;

impl Tree {
    /// Calls `visit` with each pair in key order, until it fails.
    pub(crate) fn drain(self, mut visit: impl FnMut(&[u8], StoredValueRef<'_>) -> io::Result<()>) -> io::Result<()> {
        // The next node is the last one.
        let mut unread = vec![self.root.node];
        while let Some(node) = unread.pop() {
            match &*node {
                Node::Inner(children) => {
                    children.iter().for_each(|child| child.prefetch_node());
                    unread.extend(children.iter().rev().map(|child| Arc::clone(&child.node)));
                }
                Node::Leaf(leaf) => {
                    if let Some(Node::Leaf(next)) = unread.last().map(|next| &**next) {
                        next.prefetch_heads();
                        next.prefetch_records();
                    }
                    (0..leaf.count()).map(|at| leaf.stored(at)).try_for_each(|(key, stored)| visit(key, stored))?;
                }
            }
        }
        Ok(())
    }
}
