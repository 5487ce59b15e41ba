//! Iteration over a range, from both ends.
//!
//! Ranks are cheap to compute, so a range is stored as two of them. The two cursors start there,
//! and the number of pairs between them tells when they meet.

use std::iter::FusedIterator;
use std::ops::Range as Positions;
use std::slice;

use super::leaf::Leaf;
use super::query::skip_while;
use super::{Node, Subtree, Tree};
use crate::storage::value::StoredValueRef;

/// The stored pairs of a key range, in key order. Iterates from both ends, and knows how many pairs
/// are left. [`ReadView::stored_range`](crate::ReadView::stored_range) returns it.
#[derive(Clone, Debug)]
pub struct Range<'a> {
    front: Cursor<'a>,
    back: Cursor<'a>,
    remaining: u64,
}

/// A position between two pairs: the unread rest of a leaf, and of each node above it.
#[derive(Clone, Debug)]
struct Cursor<'a> {
    above: Vec<slice::Iter<'a, Subtree>>,
    leaf: &'a Leaf,
    positions: Positions<usize>,
}

impl Tree {
    /// The pairs at or after `from` and before `to`.
    pub(crate) fn range(&self, from: &[u8], to: Option<&[u8]>) -> Range<'_> {
        self.range_of_ranks(self.rank(from)..to.map_or(self.total().count, |to| self.rank(to)))
    }

    /// The pairs of these ranks. Neither end may exceed the number of pairs.
    pub(crate) fn range_of_ranks(&self, Positions { start: first, end }: Positions<u64>) -> Range<'_> {
        Range { front: self.cursor_after(first), back: self.cursor_before(end), remaining: end.saturating_sub(first) }
    }

    /// A cursor before the pair with this rank, for reading forwards.
    fn cursor_after(&self, mut rank: u64) -> Cursor<'_> {
        let mut above = Vec::new();
        let mut node = &*self.root.node;
        loop {
            match node {
                Node::Leaf(leaf) => return Cursor { above, leaf, positions: rank as usize..leaf.count() },
                Node::Inner(children) => {
                    // The position after the last pair is at the end of the last child.
                    let all_but_last = &children[..children.len() - 1];
                    let at = skip_while(all_but_last, &mut rank, |rank, count| rank >= count);
                    above.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
            }
        }
    }

    /// A cursor before the pair with this rank, for reading backwards.
    fn cursor_before(&self, mut rank: u64) -> Cursor<'_> {
        let mut above = Vec::new();
        let mut node = &*self.root.node;
        loop {
            match node {
                Node::Leaf(leaf) => return Cursor { above, leaf, positions: 0..rank as usize },
                Node::Inner(children) => {
                    let at = skip_while(children, &mut rank, |rank, count| rank > count);
                    above.push(children[..at].iter());
                    node = &children[at].node;
                }
            }
        }
    }
}

impl<'a> Cursor<'a> {
    fn next(&mut self) -> Option<(&'a [u8], StoredValueRef<'a>)> {
        loop {
            if let Some(at) = self.positions.next() {
                return Some(self.leaf.stored(at));
            }
            match self.above.last_mut()?.next() {
                None => drop(self.above.pop()),
                Some(child) => self.enter(child, |children| children.next()),
            }
        }
    }

    fn next_back(&mut self) -> Option<(&'a [u8], StoredValueRef<'a>)> {
        loop {
            if let Some(at) = self.positions.next_back() {
                return Some(self.leaf.stored(at));
            }
            match self.above.last_mut()?.next_back() {
                None => drop(self.above.pop()),
                Some(child) => self.enter(child, |children| children.next_back()),
            }
        }
    }

    /// Moves down to a leaf, following the outermost child of each node. Leaves are scattered in
    /// memory, so this prefetches one more step of this leaf and of the next two.
    fn enter(&mut self, child: &'a Subtree, outermost: impl Fn(&mut slice::Iter<'a, Subtree>) -> Option<&'a Subtree>) {
        let mut node = &*child.node;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    (self.leaf, self.positions) = (leaf, 0..leaf.count());
                    leaf.prefetch_records();
                    let mut later = self.above.last().cloned().unwrap_or_default();
                    if let Some(Node::Leaf(next)) = outermost(&mut later).map(|next| &*next.node) {
                        next.prefetch_heads();
                    }
                    outermost(&mut later).into_iter().for_each(Subtree::prefetch_node);
                    return;
                }
                Node::Inner(children) => {
                    let mut rest = children.iter();
                    node = &outermost(&mut rest).expect("an inner node has children").node;
                    self.above.push(rest);
                }
            }
        }
    }
}

impl Range<'_> {
    /// Counts one pair as read, if there is one left.
    fn take(&mut self) -> Option<()> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(())
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = (&'a [u8], StoredValueRef<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.take()?;
        Some(self.front.next().expect("the counts of the nodes are correct"))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining as usize, Some(self.remaining as usize))
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.take()?;
        Some(self.back.next_back().expect("the counts of the nodes are correct"))
    }
}

impl ExactSizeIterator for Range<'_> {}

impl FusedIterator for Range<'_> {}
