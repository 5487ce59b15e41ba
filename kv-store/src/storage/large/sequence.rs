//! The elements of a list, or the entries of a stream: a copy-on-write tree of [blocks](Block), in
//! which every subtree knows the count, bytes and sum of its elements.
//!
//! A push or pop hashes one element. A trim cuts off whole subtrees, and hashes at most half a
//! block at each end of its range.
//!
//! No node is empty, and all blocks have the same depth. Neighbours are merged when they fit into
//! one node, but nothing is rebalanced: the depth then grows with the logarithm of the insertions
//! (Sen and Tarjan, "Deletion without rebalancing in multiway search trees", 2009).

use std::iter::Peekable;
use std::ops::Range;

use triomphe::Arc;

use super::block::{Block, Cursor};
use super::element::{self, ElementValue, Number};
use super::garbage::free_elsewhere;
use super::trees::FREED_ELSEWHERE_MIN;
use crate::base::kind::Kind;
use crate::storage::corruption::Corruption;
use crate::storage::digest::{RangeDigest, Secret, Sum};
use crate::storage::tree;
use crate::storage::window::{MOVED_BYTES_MAX, Window};

const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 32 };

/// It is never empty. Cloning is O(1).
#[derive(Clone, Debug)]
pub(super) struct Sequence(Subtree);

#[derive(Clone, Debug)]
struct Subtree {
    /// The number of its last element.
    last: Number,
    digest: RangeDigest,
    node: Arc<Node>,
}

#[derive(Debug)]
enum Node {
    Block(Block),
    Inner(Vec<Subtree>),
}

impl Clone for Node {
    fn clone(&self) -> Node {
        #[cfg(test)]
        crate::base::work::note_copied_node();
        match self {
            Node::Block(block) => Node::Block(block.clone()),
            Node::Inner(children) => Node::Inner(children.clone()),
        }
    }
}

/// Computes the digests of elements.
#[derive(Clone, Copy)]
pub(super) struct Hasher<'a> {
    pub(super) kind: Kind,
    pub(super) secret: &'a Secret,
}

impl Hasher<'_> {
    fn digest<'v>(self, elements: impl IntoIterator<Item = (Number, ElementValue<'v>)>) -> RangeDigest {
        let mut buffer = Vec::new();
        elements.into_iter().map(|(number, value)| self.digest_of_one(number, value.whole(&mut buffer))).sum()
    }

    fn digest_of_one(self, number: Number, value: &[u8]) -> RangeDigest {
        element::with_key(self.kind, number, |key| tree::digest_of(key, &element::of(value, None), Some(self.secret)))
    }

    /// The digest of some elements of a block with the digest `whole`. It hashes them or the
    /// others.
    fn digest_of_part(self, block: &Block, mut whole: RangeDigest, ranks: Range<u64>) -> RangeDigest {
        let start = ranks.start as usize;
        let end = ranks.end as usize;
        if 2 * (ranks.end - ranks.start) <= block.len() {
            return self.digest(block.elements().take(end).skip(start));
        }
        whole -= self.digest(block.elements().take(start).chain(block.elements().skip(end)));
        whole
    }
}

impl Sequence {
    pub(super) fn add_to_sum(&mut self, difference: Sum) {
        self.0.digest.sum = self.0.digest.sum + difference;
    }

    pub(super) fn of(number: Number, value: &[u8], hasher: Hasher<'_>) -> Sequence {
        Sequence(Subtree::of_one(number, value, hasher))
    }

    pub(super) fn total(&self) -> RangeDigest {
        self.0.digest
    }

    pub(super) fn nth(&self, rank: u64) -> Option<(Number, ElementValue<'_>)> {
        let (block, rank) = self.block_at(rank)?;
        block.elements().nth(rank as usize)
    }

    /// The number of the last element, in O(1).
    pub(super) fn last(&self) -> Number {
        self.0.last
    }

    /// The number of elements before `number`, and whether it is present.
    pub(super) fn find(&self, number: Number) -> (u64, bool) {
        if number > self.0.last {
            return (self.0.digest.count, false);
        }
        let mut before = 0;
        let mut node = &*self.0.node;
        loop {
            match node {
                Node::Block(block) => {
                    let next = (0..).zip(block.elements()).find(|(_, element)| element.0 >= number);
                    return next.map_or((before, false), |(rank, element)| (before + rank, element.0 == number));
                }
                Node::Inner(children) => {
                    let at = child_of(children, number);
                    before += children[..at].iter().map(|child| child.digest.count).sum::<u64>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// The elements of these ranks, which must exist.
    pub(super) fn walk(&self, ranks: Range<u64>) -> Walk<'_> {
        Walk { sequence: self, ranks, front: None, back: Vec::new() }
    }

    /// The block that has this rank, and the rank within it.
    fn block_at(&self, mut rank: u64) -> Option<(&Block, u64)> {
        let mut subtree = Some(&self.0).filter(|root| rank < root.digest.count)?;
        loop {
            let children = match &*subtree.node {
                Node::Block(block) => return Some((block, rank)),
                Node::Inner(children) => children,
            };
            let mut left = children.iter();
            subtree = loop {
                let child = left.next()?;
                match rank.checked_sub(child.digest.count) {
                    Some(rest) => rank = rest,
                    None => break child,
                }
            };
        }
    }

    /// Adds an element whose number is absent.
    pub(super) fn insert(&mut self, number: Number, value: &[u8], hasher: Hasher<'_>) {
        if number > self.0.last {
            return self.append([(number, value)].into_iter(), hasher);
        }
        let right = self.0.insert((number, ElementValue::of(value)), hasher.digest_of_one(number, value), hasher);
        self.grow(right);
    }

    /// Adds elements whose numbers rise, from above the last one.
    pub(super) fn append<'v>(&mut self, elements: impl Iterator<Item = (Number, &'v [u8])>, hasher: Hasher<'_>) {
        let (_, right) = self.0.append(&mut elements.peekable(), hasher);
        self.grow(right);
    }

    /// Puts levels above the root and its new right neighbours.
    fn grow(&mut self, mut right: Vec<Subtree>) {
        while !right.is_empty() {
            let mut children = right;
            children.insert(0, self.0.clone());
            right = split_off_excess(&mut children);
            self.0 = Subtree::of_children(children);
        }
    }

    /// Removes the elements of these ranks, which must exist and must not be all.
    pub(super) fn remove_ranks(&mut self, ranks: Range<u64>, hasher: Hasher<'_>) {
        let mut cut = Vec::new();
        self.0.remove_ranks(ranks, hasher, &mut cut);
        while let Node::Inner(children) = &*self.0.node
            && let [only] = &children[..]
        {
            self.0 = only.clone();
        }
        if cut.iter().map(|subtree| subtree.owned_count(FREED_ELSEWHERE_MIN)).sum::<u64>() >= FREED_ELSEWHERE_MIN {
            free_elsewhere(cut);
        }
    }

    /// Moves the nodes that begin in the window to new allocations, and the window past them all.
    pub(super) fn compact(&mut self, window: &mut Window) {
        self.0.compact(window);
    }

    /// Whether at least `count` elements are in blocks that no other sequence shares.
    pub(super) fn owns_at_least(&self, count: u64) -> bool {
        self.total().count >= count && self.0.owned_count(count) >= count
    }

    /// Verifies the elements against their sums, and their order.
    pub(super) fn audit(&self, hasher: Hasher<'_>) -> Result<(), Corruption> {
        self.0.audit(&mut None, hasher)
    }

    /// Flips a bit of an element, as faulty memory would.
    #[cfg(test)]
    pub(super) fn flip_bit(&mut self, from_end: usize) {
        let mut node = Arc::make_mut(&mut self.0.node);
        loop {
            match node {
                Node::Block(block) => return block.flip_bit(from_end),
                Node::Inner(children) => node = Arc::make_mut(&mut children[0].node),
            }
        }
    }
}

/// The position of the child that `number` belongs to.
fn child_of(children: &[Subtree], number: Number) -> usize {
    children[..children.len() - 1].partition_point(|child| child.last < number)
}

/// Leaves as many children as a node can have, and returns nodes with the others. All but the last
/// are full, because the next elements are likely to follow these.
fn split_off_excess(children: &mut Vec<Subtree>) -> Vec<Subtree> {
    let excess = children.get(CHILDREN_MAX..).unwrap_or_default();
    let right = excess.chunks(CHILDREN_MAX).map(|part| Subtree::of_children(part.to_vec())).collect();
    children.truncate(CHILDREN_MAX);
    children.shrink_to_fit();
    right
}

impl Subtree {
    fn of_one(number: Number, value: &[u8], hasher: Hasher<'_>) -> Subtree {
        Subtree::of_block(Block::of(hasher.kind, number, ElementValue::of(value)), hasher.digest_of_one(number, value))
    }

    fn of_block(block: Block, digest: RangeDigest) -> Subtree {
        Subtree { last: block.last(), digest, node: Arc::new(Node::Block(block)) }
    }

    fn of_children(children: Vec<Subtree>) -> Subtree {
        let last = children[children.len() - 1].last;
        let digest = children.iter().map(|child| child.digest).sum();
        Subtree { last, digest, node: Arc::new(Node::Inner(children)) }
    }

    /// Adds all elements behind its own. Returns their digest, and the new right neighbours of this
    /// subtree, which have those that it has no room for.
    fn append<'v>(
        &mut self,
        elements: &mut Peekable<impl Iterator<Item = (Number, &'v [u8])>>,
        hasher: Hasher<'_>,
    ) -> (RangeDigest, Vec<Subtree>) {
        let mut right = Vec::new();
        if matches!(*self.node, Node::Block(_)) {
            let mut added = self.fill(elements, hasher);
            while let Some((number, value)) = elements.next() {
                let mut next = Subtree::of_one(number, value, hasher);
                next.fill(elements, hasher);
                added += next.digest;
                right.push(next);
            }
            return (added, right);
        }

        let Node::Inner(children) = Arc::make_mut(&mut self.node) else { unreachable!("it is no block") };
        let (added, new) = children.last_mut().expect("no node is empty").append(elements, hasher);
        self.digest += added;
        if !new.is_empty() {
            children.reserve_exact(new.len());
            children.extend(new);
            right = split_off_excess(children);
            self.digest -= right.iter().map(|next| next.digest).sum();
        }
        self.last = children[children.len() - 1].last;
        (added, right)
    }

    /// Adds as many elements to this block as fit. Returns their digest.
    fn fill<'v>(
        &mut self,
        elements: &mut Peekable<impl Iterator<Item = (Number, &'v [u8])>>,
        hasher: Hasher<'_>,
    ) -> RangeDigest {
        let mut added = RangeDigest::default();
        let fits = |block: &Block, (_, value): &(Number, &[u8])| block.has_room(ElementValue::of(value));
        // A full block is not worth a copy.
        let takes_any = matches!((&*self.node, elements.peek()), (Node::Block(block), Some(next)) if fits(block, next));
        let node = if takes_any { Some(Arc::make_mut(&mut self.node)) } else { Arc::get_mut(&mut self.node) };
        let Some(Node::Block(block)) = node else { return added };

        while let Some((number, value)) = elements.next_if(|next| fits(block, next)) {
            assert!(number > self.last, "the numbers rise");
            block.push(number, ElementValue::of(value));
            added += hasher.digest_of_one(number, value);
            self.last = number;
        }
        if elements.peek().is_some() {
            block.seal();
        }
        self.digest += added;
        added
    }

    /// Adds an element with the digest `added`, which is not the last one. Returns the new right
    /// neighbours of this subtree.
    fn insert(&mut self, new: (Number, ElementValue<'_>), added: RangeDigest, hasher: Hasher<'_>) -> Vec<Subtree> {
        if let Node::Block(block) = &*self.node
            && !block.has_room(new.1)
        {
            return self.split_for(Subtree::of_block(Block::of(hasher.kind, new.0, new.1), added), hasher);
        }
        let mut right = Vec::new();
        self.digest += added;
        match Arc::make_mut(&mut self.node) {
            Node::Block(block) => {
                let rank = block.elements().take_while(|element| element.0 < new.0).count() as u64;
                block.replace(rank..rank, Some(new));
            }
            Node::Inner(children) => {
                let at = child_of(children, new.0);
                let split = children[at].insert(new, added, hasher);
                if !split.is_empty() {
                    children.reserve_exact(split.len());
                    let end = at + 1 + split.len();
                    children.splice(at + 1..at + 1, split);
                    merge_around(children, at..end);
                }
                if children.len() > CHILDREN_MAX {
                    // At the front, the next elements are likely to precede the new one.
                    let keep = if at == 0 { 2 } else { CHILDREN_MAX / 2 };
                    right.push(Subtree::of_children(children.split_off(keep)));
                    children.shrink_to_fit();
                    self.last = children[keep - 1].last;
                    self.digest -= right[0].digest;
                }
            }
        }
        right
    }

    /// Puts a block of one element before or between the parts of this full block.
    fn split_for(&mut self, new: Subtree, hasher: Hasher<'_>) -> Vec<Subtree> {
        if let Some(Node::Block(block)) = Arc::get_mut(&mut self.node) {
            block.seal();
        }
        let Node::Block(block) = &*self.node else { unreachable!("only a block is full") };
        let rank = block.elements().take_while(|element| element.0 < new.last).count() as u64;
        if rank == 0 {
            return vec![std::mem::replace(self, new)];
        }
        let moved = hasher.digest_of_part(block, self.digest, rank..block.len());
        let mut left = block.clone();
        let right = Subtree::of_block(left.split_off(rank), moved);
        self.digest -= moved;
        *self = Subtree::of_block(left, self.digest);
        vec![new, right]
    }

    /// Removes some of its elements, but not all. Adds the subtrees that go to `cut`.
    fn remove_ranks(&mut self, ranks: Range<u64>, hasher: Hasher<'_>, cut: &mut Vec<Subtree>) {
        let children = match Arc::make_mut(&mut self.node) {
            Node::Block(block) => {
                let removed = hasher.digest_of_part(block, self.digest, ranks.clone());
                block.replace(ranks, None);
                self.digest -= removed;
                self.last = block.last();
                return;
            }
            Node::Inner(children) => children,
        };
        let mut at = 0;
        let mut start = 0;
        let mut changed = None;
        while start < ranks.end {
            let count = children[at].digest.count;
            let before = children[at].digest;
            let own = ranks.start.saturating_sub(start).min(count)..(ranks.end - start).min(count);
            start += count;
            if !own.is_empty() {
                changed.get_or_insert(at);
                self.digest -= before;
                if own.end - own.start == count {
                    cut.push(children.remove(at));
                    continue;
                }
                children[at].remove_ranks(own, hasher, cut);
                self.digest += children[at].digest;
            }
            at += 1;
        }
        merge_around(children, changed.unwrap_or(at)..at);
        self.last = children[children.len() - 1].last;
    }

    fn compact(&mut self, window: &mut Window) {
        let Some(mut window) = window.pass(self.digest).filter(|_| self.node.is_unique()) else { return };
        let has_own_pages = matches!(*self.node, Node::Block(_)) && self.digest.bytes > MOVED_BYTES_MAX as u64;
        if window.has_start() && !has_own_pages {
            self.node = Arc::new(Node::clone(&self.node));
        }
        if let Some(Node::Inner(children)) = Arc::get_mut(&mut self.node) {
            children.iter_mut().for_each(|child| child.compact(&mut window));
        }
    }

    /// Counts the elements that no other sequence shares, until there are `enough`.
    fn owned_count(&self, enough: u64) -> u64 {
        match &*self.node {
            _ if enough == 0 || !self.node.is_unique() => 0,
            Node::Block(_) => self.digest.count,
            Node::Inner(children) => {
                children.iter().fold(0, |count, child| count + child.owned_count(enough.saturating_sub(count)))
            }
        }
    }

    /// `previous` is the number of the element before it, and afterwards that of its last one.
    fn audit(&self, previous: &mut Option<Number>, hasher: Hasher<'_>) -> Result<(), Corruption> {
        let (digest, is_whole) = match &*self.node {
            Node::Block(block) => {
                let is_sorted = block.elements().all(|(number, _)| previous.replace(number) < Some(number));
                (
                    hasher.digest(block.elements()),
                    is_sorted && (block.last(), block.len()) == (self.last, self.digest.count),
                )
            }
            Node::Inner(children) => {
                children.iter().try_for_each(|child| child.audit(previous, hasher))?;
                (children.iter().map(|child| child.digest).sum(), !children.is_empty())
            }
        };
        match (digest == self.digest, is_whole && *previous == Some(self.last)) {
            (true, true) => Ok(()),
            (true, false) => Err(Corruption::Index),
            (false, _) => Err(Corruption::Pairs),
        }
    }
}

/// Merges the children at these positions, and their neighbours, where they are small.
fn merge_around(children: &mut Vec<Subtree>, changed: Range<usize>) {
    for at in (changed.start.max(1)..=changed.end.min(children.len() - 1)).rev() {
        let fits = match (&*children[at - 1].node, &*children[at].node) {
            (Node::Block(left), Node::Block(right)) => left.can_merge(right),
            (Node::Inner(left), Node::Inner(right)) => left.len() + right.len() <= CHILDREN_MAX / 2,
            _ => unreachable!("neighbours have the same depth"),
        };
        if fits {
            let right = children.remove(at);
            let left = &mut children[at - 1];
            match (Arc::make_mut(&mut left.node), &*right.node) {
                (Node::Block(left), Node::Block(right)) => right.elements().for_each(|next| left.push(next.0, next.1)),
                (Node::Inner(left), Node::Inner(right)) => left.extend_from_slice(right),
                _ => unreachable!("neighbours have the same depth"),
            }
            left.digest += right.digest;
            left.last = right.last;
        }
    }
}

/// Consecutive elements, from both ends. A block can only be read forwards, so the back end decodes
/// one at a time.
pub(crate) struct Walk<'a> {
    sequence: &'a Sequence,
    /// The ranks that neither end has returned.
    ranks: Range<u64>,
    /// The rest of a block, from the first of these ranks on.
    front: Option<Cursor<'a>>,
    /// The beginning of a block, up to the last of these ranks.
    back: Vec<(Number, ElementValue<'a>)>,
}

impl<'a> Iterator for Walk<'a> {
    type Item = (Number, ElementValue<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next()?;
        self.front.as_mut().and_then(Cursor::next).or_else(|| {
            let (block, skipped) = self.sequence.block_at(rank)?;
            self.front.insert(block.elements()).nth(skipped as usize)
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Walk<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        if self.back.is_empty() {
            let (block, last) = self.sequence.block_at(rank)?;
            let count = last.min(rank - self.ranks.start) + 1;
            self.back.reserve(count as usize);
            self.back.extend(block.elements().skip((last + 1 - count) as usize).take(count as usize));
        }
        self.back.pop()
    }
}
