//! An ordered set of deadlines: a copy-on-write B+tree of [blocks](super::block), with ranks.
//!
//! The tree of pairs would hold each key whole, and a version and a digest besides. Here, all
//! leaves have the same depth, and no node but the root is empty. A small node merges with a
//! neighbour if both fit into three quarters of one, so that a split and a merge cannot alternate.

use triomphe::Arc;

use super::block::{Block, Place, Stored};
use super::{Deadline, Subject};
use crate::storage::window::Window;

/// Most deadlines of a block, which is searched from its start, and most children of another node.
/// Unit tests use small nodes, so that few keys make a deep tree.
const ITEMS_MAX: usize = if cfg!(test) { 8 } else { 64 };
/// A block with more bytes is split too, because each change moves them.
const BLOCK_BYTES_MAX: usize = 8 << 10;
/// What a deadline counts in a [`Window`] besides its key.
const OVERHEAD_BYTES: u64 = 16;

/// Cloning is O(1).
#[derive(Clone, Debug)]
pub(super) struct Deadlines {
    root: Subtree,
}

#[derive(Clone, Debug)]
struct Subtree {
    /// All of its deadlines are at or after this, and those of its left neighbour before it. That
    /// of a first child does not count.
    from: Bound,
    count: u64,
    key_bytes: u64,
    node: Arc<Node>,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Block),
    Inner(Vec<Subtree>),
}

#[derive(Clone, Debug)]
struct Bound {
    at_ms: u64,
    subject: Subject,
    /// Absent if the time and the subject suffice.
    key: Option<Arc<[u8]>>,
}

impl Bound {
    const FIRST: Bound = Bound { at_ms: 0, subject: Subject::Pair, key: None };

    fn between(left: Deadline<'_>, right: Deadline<'_>) -> Bound {
        let needs_key = (left.at_ms, left.subject) == (right.at_ms, right.subject);
        Bound { at_ms: right.at_ms, subject: right.subject, key: needs_key.then(|| right.key.into()) }
    }

    fn get(&self) -> Deadline<'_> {
        Deadline { at_ms: self.at_ms, subject: self.subject, key: self.key.as_deref().unwrap_or_default() }
    }
}

impl Deadlines {
    pub(super) fn new() -> Deadlines {
        Deadlines { root: Subtree::leaf(Bound::FIRST, &[]) }
    }

    /// The set of these deadlines, which are distinct and in order.
    pub(super) fn of_sorted<'a>(deadlines: impl Iterator<Item = Deadline<'a>>) -> Deadlines {
        let mut deadlines = deadlines.peekable();
        let mut level = Vec::new();
        let mut block: Vec<Deadline<'_>> = Vec::new();
        while let Some(first) = deadlines.peek() {
            let from = block.last().map_or(Bound::FIRST, |last| Bound::between(*last, *first));
            block.clear();
            let mut bytes = 0;
            while is_roomy(block.len() + 1, bytes)
                && let Some(deadline) = deadlines.next()
            {
                bytes += deadline.key.len();
                block.push(deadline);
            }
            level.push(Subtree::leaf(from, &block));
        }

        while level.len() > 1 {
            level = level.chunks(ITEMS_MAX / 4 * 3).map(|children| Subtree::inner(children.to_vec())).collect();
        }
        level.pop().map_or_else(Deadlines::new, |root| Deadlines { root })
    }

    pub(super) fn len(&self) -> u64 {
        self.root.count
    }

    /// Adds a deadline that is absent.
    pub(super) fn insert(&mut self, deadline: Deadline<'_>) {
        if let Some(right) = self.root.insert(deadline) {
            self.root = Subtree::inner(vec![self.root.clone(), right]);
        }
    }

    /// Removes a deadline that is present.
    pub(super) fn remove(&mut self, deadline: Deadline<'_>) {
        self.root.remove(deadline);
        if self.root.count == 0 {
            *self = Deadlines::new();
        }
        while let Node::Inner(children) = &*self.root.node
            && let [only] = &children[..]
        {
            self.root = only.clone();
        }
    }

    /// Where a deadline is among all, or would be.
    pub(super) fn find(&self, deadline: Deadline<'_>) -> Place {
        let mut before = 0;
        let mut node = &*self.root.node;
        loop {
            match node {
                Node::Leaf(block) => {
                    let mut place = block.find(deadline);
                    place.rank += before;
                    return place;
                }
                Node::Inner(children) => {
                    let at = child_of(children, deadline);
                    before += children[..at].iter().map(|child| child.count).sum::<u64>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// The deadline with `rank` earlier ones.
    pub(super) fn nth(&self, rank: u64) -> Option<Stored<'_>> {
        let (block, _, skipped) = self.block_with(rank)?;
        block.iter().nth(skipped as usize)
    }

    /// The deadlines from this rank on.
    pub(super) fn iter_from(&self, mut rank: u64) -> impl Iterator<Item = Stored<'_>> {
        let next_block = move || {
            let (block, count, skipped) = self.block_with(rank)?;
            rank += count - skipped;
            Some(block.iter().skip(skipped as usize))
        };
        std::iter::from_fn(next_block).flatten()
    }

    /// The block with this rank, its number of deadlines, and the rank within it.
    fn block_with(&self, mut rank: u64) -> Option<(&Block, u64, u64)> {
        let mut subtree = Some(&self.root).filter(|root| rank < root.count)?;
        loop {
            match &*subtree.node {
                Node::Leaf(block) => return Some((block, subtree.count, rank)),
                Node::Inner(children) => {
                    let mut at = 0;
                    while rank >= children[at].count {
                        rank -= children[at].count;
                        at += 1;
                    }
                    subtree = &children[at];
                }
            }
        }
    }

    /// Moves the nodes that begin in the window to new allocations, and the window past this set.
    pub(super) fn compact(&mut self, window: &mut Window) {
        self.root.compact(window);
    }
}

impl Subtree {
    fn leaf(from: Bound, deadlines: &[Deadline<'_>]) -> Subtree {
        let key_bytes = deadlines.iter().map(|deadline| deadline.key.len() as u64).sum();
        Subtree { from, count: deadlines.len() as u64, key_bytes, node: Arc::new(Node::Leaf(Block::of(deadlines))) }
    }

    fn inner(children: Vec<Subtree>) -> Subtree {
        Subtree {
            from: children[0].from.clone(),
            count: children.iter().map(|child| child.count).sum(),
            key_bytes: children.iter().map(|child| child.key_bytes).sum(),
            node: Arc::new(Node::Inner(children)),
        }
    }

    /// Returns the right half if that has split the node.
    fn insert(&mut self, deadline: Deadline<'_>) -> Option<Subtree> {
        self.count += 1;
        self.key_bytes += deadline.key.len() as u64;
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(block) => block.insert(deadline),
            Node::Inner(children) => {
                let at = child_of(children, deadline);
                let right = children[at].insert(deadline)?;
                children.insert(at + 1, right);
            }
        }

        let (items_count, bytes) = self.fill();
        (items_count > ITEMS_MAX || items_count > 1 && bytes > BLOCK_BYTES_MAX).then(|| self.split())
    }

    /// Keeps the left half, and returns the right one.
    fn split(&mut self) -> Subtree {
        let (left, right) = match &*self.node {
            Node::Leaf(block) => with_deadlines(block.iter(), |all| {
                let (left, right) = all.split_at(all.len() / 2);
                let middle = Bound::between(left[left.len() - 1], right[0]);
                (Subtree::leaf(Bound::FIRST, left), Subtree::leaf(middle, right))
            }),
            Node::Inner(children) => {
                let (left, right) = children.split_at(children.len() / 2);
                (Subtree::inner(left.to_vec()), Subtree::inner(right.to_vec()))
            }
        };
        *self = Subtree { from: self.from.clone(), ..left };
        right
    }

    fn remove(&mut self, deadline: Deadline<'_>) {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(block) => block.remove(deadline),
            Node::Inner(children) => {
                let at = child_of(children, deadline);
                children[at].remove(deadline);
                if children[at].count == 0 {
                    children.remove(at);
                } else if at > 0 && children[at].fill().0 <= ITEMS_MAX / 4 {
                    // The earliest block shrinks all the time, and would take in each next one.
                    merge_with_neighbour(children, at);
                }
            }
        }
        self.count -= 1;
        self.key_bytes -= deadline.key.len() as u64;
    }

    /// The number of deadlines and bytes of a block, or the number of children.
    fn fill(&self) -> (usize, usize) {
        match &*self.node {
            Node::Leaf(block) => (self.count as usize, block.bytes()),
            Node::Inner(children) => (children.len(), 0),
        }
    }

    fn merged(&self, right: &Subtree) -> Subtree {
        let merged = match (&*self.node, &*right.node) {
            (Node::Leaf(a), Node::Leaf(b)) => {
                with_deadlines(a.iter().chain(b.iter()), |all| Subtree::leaf(Bound::FIRST, all))
            }
            (Node::Inner(a), Node::Inner(b)) => {
                let mut children = [&a[..], b].concat();
                // It is no longer a first child.
                children[a.len()].from = right.from.clone();
                Subtree::inner(children)
            }
            _ => unreachable!("neighbours have the same depth"),
        };
        Subtree { from: self.from.clone(), ..merged }
    }

    /// Nodes that a fork shares stay, because moving would copy them.
    fn compact(&mut self, window: &mut Window) {
        let own = window.pass_bytes(self.key_bytes + self.count * OVERHEAD_BYTES);
        let Some(mut window) = own.filter(|_| self.node.is_unique()) else { return };
        if window.has_start() {
            self.node = Arc::new(Node::clone(&self.node));
        }
        if let Some(Node::Inner(children)) = Arc::get_mut(&mut self.node) {
            for child in children {
                child.compact(&mut window);
            }
        }
    }
}

/// Whether a node with so many items and bytes has a quarter free.
fn is_roomy(items_count: usize, bytes: usize) -> bool {
    items_count <= ITEMS_MAX / 4 * 3 && bytes <= BLOCK_BYTES_MAX / 4 * 3
}

fn child_of(children: &[Subtree], deadline: Deadline<'_>) -> usize {
    children[1..].partition_point(|child| child.from.get() <= deadline)
}

fn merge_with_neighbour(children: &mut Vec<Subtree>, at: usize) {
    let fits = |left: &usize| {
        let Some([a, b]) = children.get(*left..*left + 2) else { return false };
        is_roomy(a.fill().0 + b.fill().0, a.fill().1 + b.fill().1)
    };
    if let Some(left) = [at - 1, at].into_iter().find(fits) {
        let right = children.remove(left + 1);
        children[left] = children[left].merged(&right);
    }
}

fn with_deadlines<'a, T>(stored: impl Iterator<Item = Stored<'a>>, look: impl FnOnce(&[Deadline<'_>]) -> T) -> T {
    let mut keys = Vec::new();
    let mut ends = Vec::with_capacity(ITEMS_MAX + 1);
    for stored in stored {
        let start = keys.len();
        stored.put_key(&mut keys);
        ends.push((stored, start..keys.len()));
    }
    let deadline =
        |(stored, span): (Stored<'_>, _)| Deadline { at_ms: stored.at_ms, subject: stored.subject, key: &keys[span] };
    look(&ends.into_iter().map(deadline).collect::<Vec<_>>())
}

#[cfg(any(test, feature = "testing"))]
impl Deadlines {
    /// Panics unless the counts are right, and each deadline is found at its rank.
    pub(super) fn invariants(&self) {
        let mut key_bytes = 0;
        let mut count = 0;
        for stored in self.iter_from(0) {
            let place = self.find(Deadline { at_ms: stored.at_ms, subject: stored.subject, key: &stored.key() });
            assert_eq!((place.rank, place.is_taken()), (count, true));
            key_bytes += stored.key().len() as u64;
            count += 1;
        }
        assert_eq!((count, key_bytes), (self.root.count, self.root.key_bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    type Owned = (u64, Subject, Vec<u8>);

    fn borrowed((at_ms, subject, key): &Owned) -> Deadline<'_> {
        Deadline { at_ms: *at_ms, subject: *subject, key }
    }

    fn all_of(deadlines: &Deadlines) -> Vec<Owned> {
        deadlines.iter_from(0).map(|stored| (stored.at_ms, stored.subject, stored.key())).collect()
    }

    /// Equal times, keys that are prefixes of each other, and keys that fill a block.
    fn deadline() -> impl Strategy<Value = Owned> {
        let at_ms = prop_oneof![0..4u64, 1000..1100u64, u64::MAX - 1..=u64::MAX];
        let prefix = prop::sample::select(vec![0, 1, 8, 254, 255, 256, 5000]);
        let end = prop_oneof!["[01a]{0,2}", "[09af]{7,10}", "[0a_Z-]{7,10}", "[a:]{7,10}"];
        (at_ms, any::<bool>(), prefix, end).prop_map(|(at_ms, is_field, bytes, end)| {
            (at_ms, if is_field { Subject::Field } else { Subject::Pair }, ("a".repeat(bytes) + &end).into_bytes())
        })
    }

    /// The memory of the blocks, and their number.
    fn size(subtree: &Subtree) -> (usize, usize) {
        match &*subtree.node {
            Node::Leaf(block) => (block.bytes(), 1),
            Node::Inner(children) => children.iter().map(size).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1)),
        }
    }

    proptest! {
        #[test]
        fn it_behaves_as_a_sorted_set(
            first in prop::collection::btree_set(deadline(), 0..200),
            added in prop::collection::vec(deadline(), 0..400),
            removed in prop::collection::vec(any::<prop::sample::Index>(), 600),
        ) {
            let mut deadlines = Deadlines::of_sorted(first.iter().map(borrowed));
            let snapshot = deadlines.clone();
            let mut model: BTreeSet<Owned> = first.clone();
            let mut added = added.into_iter();

            // It grows while there is something to add, and then shrinks to nothing.
            for (step, index) in removed.into_iter().enumerate() {
                for new in added.by_ref().take(3) {
                    let place = deadlines.find(borrowed(&new));
                    prop_assert_eq!((place.rank, place.is_taken()), (model.range(..&new).count() as u64, model.contains(&new)));
                    if !place.is_taken() {
                        deadlines.insert(borrowed(&new));
                        model.insert(new);
                    }
                }
                if model.is_empty() {
                    break;
                }
                let rank = if step % 3 == 0 { 0 } else { index.index(model.len()) };
                let old = model.iter().nth(rank).cloned().expect("the rank is in the set");
                prop_assert_eq!(deadlines.nth(rank as u64).map(|stored| stored.key()), Some(old.2.clone()));
                deadlines.remove(borrowed(&old));
                model.remove(&old);
                if step % 50 == 0 {
                    deadlines.compact(&mut Window(0..i64::MAX));
                    deadlines.invariants();
                    prop_assert_eq!(all_of(&deadlines), Vec::from_iter(model.iter().cloned()));
                }
            }
            prop_assert_eq!(all_of(&deadlines), Vec::from_iter(model));
            prop_assert_eq!(all_of(&snapshot), Vec::from_iter(first));
        }
    }

    #[test]
    fn a_common_prefix_is_stored_once_for_a_block_and_thinned_blocks_merge() {
        let session =
            |number: u64| (number, Subject::Pair, format!("{}{:08x}", "p".repeat(100), number * 7919).into_bytes());
        let mut deadlines = Deadlines::new();
        (0..1000).for_each(|number| deadlines.insert(borrowed(&session(number))));
        let (bytes, blocks_count) = size(&deadlines.root);
        assert!(bytes <= 108 * blocks_count + 1000 * (4 + 8), "{bytes} bytes in {blocks_count} blocks");

        (0..1000).filter(|number| number % 4 > 0).for_each(|number| deadlines.remove(borrowed(&session(number))));
        assert!(size(&deadlines.root).1 < blocks_count / 2);
    }
}
