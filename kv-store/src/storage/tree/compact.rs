//! Moves nodes to new allocations. Nodes that a view shares stay, because that would copy them.

use triomphe::Arc;

use super::{Node, Subtree, Tree};
use crate::storage::window::Window;

impl Tree {
    /// Moves the nodes that begin in the window, and the window past this tree.
    pub(crate) fn compact(&mut self, window: &mut Window) {
        self.root.compact(window);
    }
}

impl Subtree {
    fn compact(&mut self, window: &mut Window) {
        let Some(mut window) = window.pass(self.digest).filter(|_| self.node.is_unique()) else { return };
        if window.has_start() {
            self.node = Arc::new(Node::clone(&self.node));
        }
        match Arc::get_mut(&mut self.node).expect("it is not shared") {
            Node::Leaf(leaf) => leaf.compact(window),
            Node::Inner(children) => (0..children.len()).for_each(|at| children.at_mut(at).compact(&mut window)),
        }
    }
}
