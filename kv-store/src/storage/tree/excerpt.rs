//! Some key ranges of a tree, and the keys in which two such excerpts differ.
//!
//! An excerpt shares the subtrees that lie within its ranges, and the leaves at their ends. A
//! shared node never changes. So a subtree that two excerpts have in common is skipped, and a
//! comparison takes O(d log n) for d differing keys. This holds for any two states: an earlier and
//! a later one, or a fork and its origin. States that share nothing are compared key by key.

use std::cmp::Ordering;
use std::ops::Range as Positions;
use std::ptr;

use triomphe::Arc;

use super::leaf::Leaf;
use super::{Node, Subtree, Tree};
use crate::storage::value::StoredValueRef;

/// After so many pairs that had to be compared byte by byte, a comparison reports one although it
/// is equal. Its caller can then stop.
const EQUAL_COUNT_MAX: usize = 1024;

/// The stored keys of some ranges at one moment, including expired keys and fields. Unlike a view,
/// it keeps no other keys in memory, and makes no writes to them copy anything.
#[derive(Clone, Debug, Default)]
pub struct Excerpt {
    /// In key order.
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug)]
enum Piece {
    Whole(Subtree),
    /// At least one pair of a leaf.
    Pairs(Arc<Node>, Positions<usize>),
}

/// A key that may differ between two excerpts. It has a value in at least one.
#[derive(Clone, Copy, Debug)]
pub struct ChangedKey<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Its value in the first excerpt.
    pub before: Option<StoredValueRef<'a>>,
    /// Its value in the second one.
    pub after: Option<StoredValueRef<'a>>,
}

impl Tree {
    pub(crate) fn excerpt(&self, from: &[u8], to: Option<&[u8]>) -> Excerpt {
        let mut excerpt = Excerpt::default();
        excerpt.add_subtree(&self.root, Some(from), to);
        excerpt
    }
}

impl Excerpt {
    /// Its keys at or after `from` and before `to`.
    pub fn range(&self, from: &[u8], to: Option<&[u8]>) -> Excerpt {
        let first = self.pieces.partition_point(|piece| piece.start() <= from).saturating_sub(1);
        let end = self.pieces.partition_point(|piece| to.is_none_or(|to| piece.start() < to));
        let mut excerpt = Excerpt::default();
        for at in first..end {
            let from = Some(from).filter(|_| at == first);
            let to = to.filter(|_| at + 1 == end);
            match &self.pieces[at] {
                Piece::Whole(subtree) => excerpt.add_subtree(subtree, from, to),
                Piece::Pairs(node, positions) => excerpt.add_pairs(node, positions.clone(), from, to),
            }
        }
        excerpt
    }

    /// Adds an excerpt whose ranges come after its own. The two may be of different states.
    pub fn followed_by(mut self, later: Excerpt) -> Excerpt {
        self.pieces.extend(later.pieces);
        self
    }

    /// The stored value of a key.
    pub fn get(&self, key: &[u8]) -> Option<StoredValueRef<'_>> {
        let at = self.pieces.partition_point(|piece| piece.start() <= key).checked_sub(1)?;
        let (mut node, positions) = match &self.pieces[at] {
            Piece::Whole(subtree) => (&*subtree.node, 0..usize::MAX),
            Piece::Pairs(node, positions) => (&**node, positions.clone()),
        };
        while let Node::Inner(children) = node {
            node = &children[children.child_of(key)].node;
        }
        let leaf = node.leaf();
        leaf.find(key).ok().filter(|at| positions.contains(at)).map(|at| leaf.stored(at).1)
    }

    /// The number of its keys.
    pub fn count(&self) -> u64 {
        let count = |piece: &Piece| match piece {
            Piece::Whole(subtree) => subtree.digest.count,
            Piece::Pairs(_, positions) => positions.len() as u64,
        };
        self.pieces.iter().map(count).sum()
    }

    /// The keys that differ in `after`, in order. Equal values that the two do not share can be
    /// among them: all large ones, and a few others.
    pub fn changes_to<'a>(&'a self, after: &'a Excerpt) -> impl Iterator<Item = ChangedKey<'a>> {
        Comparison { before: Unread::of(self), after: Unread::of(after) }
    }

    /// A bound is `None` if all keys of the subtree are within it.
    fn add_subtree(&mut self, subtree: &Subtree, from: Option<&[u8]>, to: Option<&[u8]>) {
        match &*subtree.node {
            _ if from.is_none() && to.is_none() => self.pieces.push(Piece::Whole(subtree.clone())),
            Node::Leaf(leaf) => self.add_pairs(&subtree.node, 0..leaf.count(), from, to),
            Node::Inner(children) => {
                let first = from.map_or(0, |from| children.child_of(from));
                let last = to.map_or(children.len() - 1, |to| children.child_of(to));
                for at in first..=last {
                    self.add_subtree(&children[at], from.filter(|_| at == first), to.filter(|_| at == last));
                }
            }
        }
    }

    fn add_pairs(&mut self, node: &Arc<Node>, all: Positions<usize>, from: Option<&[u8]>, to: Option<&[u8]>) {
        let position = |key| node.leaf().find(key).unwrap_or_else(|at| at).clamp(all.start, all.end);
        let positions = from.map_or(all.start, position)..to.map_or(all.end, position);
        if !positions.is_empty() {
            self.pieces.push(Piece::Pairs(node.clone(), positions));
        }
    }
}

impl Piece {
    /// No key of it is before this one, and all keys of earlier pieces are.
    fn start(&self) -> &[u8] {
        match self {
            Piece::Whole(subtree) => &subtree.from,
            Piece::Pairs(node, positions) => node.leaf().key(positions.start),
        }
    }
}

impl Node {
    fn leaf(&self) -> &Leaf {
        let Node::Leaf(leaf) = self else { unreachable!("only leaves have pairs") };
        leaf
    }
}

struct Comparison<'a> {
    before: Unread<'a>,
    after: Unread<'a>,
}

/// The rest of an excerpt: first the pairs of the open leaf, then the stack from its top.
struct Unread<'a> {
    open: Option<(&'a Leaf, Positions<usize>)>,
    stack: Vec<Closed<'a>>,
}

enum Closed<'a> {
    Subtree(&'a Subtree),
    Pairs(&'a Leaf, Positions<usize>),
}

impl<'a> Unread<'a> {
    fn of(excerpt: &'a Excerpt) -> Unread<'a> {
        let closed = |piece: &'a Piece| match piece {
            Piece::Whole(subtree) => Closed::Subtree(subtree),
            Piece::Pairs(node, positions) => Closed::Pairs(node.leaf(), positions.clone()),
        };
        Unread { open: None, stack: excerpt.pieces.iter().rev().map(closed).collect() }
    }

    /// The next pair, if its leaf is open.
    fn pair(&self) -> Option<(&'a Leaf, usize)> {
        let (leaf, positions) = self.open.as_ref()?;
        Some((leaf, positions.clone().next()?))
    }

    /// The subtree that is next, if it has not been opened.
    fn subtree(&self) -> Option<&'a Subtree> {
        match self.stack.last() {
            Some(Closed::Subtree(subtree)) if self.pair().is_none() => Some(subtree),
            _ => None,
        }
    }

    /// Goes one level down, unless a pair is next or nothing is left. Returns whether it has.
    fn descend(&mut self) -> bool {
        if self.pair().is_some() {
            return false;
        }
        match self.stack.pop() {
            None => return false,
            Some(Closed::Pairs(leaf, positions)) => self.open = Some((leaf, positions)),
            Some(Closed::Subtree(subtree)) => match &*subtree.node {
                Node::Leaf(leaf) => self.open = Some((leaf, 0..leaf.count())),
                Node::Inner(children) => self.stack.extend(children.iter().rev().map(Closed::Subtree)),
            },
        }
        true
    }

    fn take_pair(&mut self) -> Option<(&'a [u8], StoredValueRef<'a>)> {
        let (leaf, positions) = self.open.as_mut()?;
        positions.next().map(|at| leaf.stored(at))
    }
}

impl Comparison<'_> {
    /// Skips common subtrees, until a pair or the end is next on both sides.
    fn reach_pairs(&mut self) {
        loop {
            match self.before.subtree().zip(self.after.subtree()) {
                Some((before, after)) if Arc::ptr_eq(&before.node, &after.node) => {
                    self.before.stack.pop();
                    self.after.stack.pop();
                }
                // The smaller one may be a part of the larger one.
                Some((before, after)) if before.digest.count < after.digest.count => _ = self.after.descend(),
                _ if self.before.descend() || self.after.descend() => {}
                _ => return,
            }
        }
    }
}

impl<'a> Iterator for Comparison<'a> {
    type Item = ChangedKey<'a>;

    fn next(&mut self) -> Option<ChangedKey<'a>> {
        let mut equal_count = 0;
        loop {
            self.reach_pairs();
            let (order, is_same) = match (self.before.pair(), self.after.pair()) {
                (Some((before, at)), Some((after, other_at))) if ptr::eq(before.record(at), after.record(other_at)) => {
                    (Ordering::Equal, true)
                }
                (Some(before), Some(after)) if is_equal(before, after) => {
                    equal_count += 1;
                    (Ordering::Equal, equal_count < EQUAL_COUNT_MAX)
                }
                (Some((before, at)), Some((after, other_at))) => (before.key(at).cmp(after.key(other_at)), false),
                (_, None) => (Ordering::Less, false),
                (None, _) => (Ordering::Greater, false),
            };
            let before = if order.is_le() { self.before.take_pair() } else { None };
            let after = if order.is_ge() { self.after.take_pair() } else { None };
            let (key, _) = before.or(after)?;
            if !is_same {
                let [before, after] = [before, after].map(|pair| pair.map(|(_, stored)| stored));
                return Some(ChangedKey { key, before, after });
            }
        }
    }
}

/// Versions would not do: a fork gives its own writes the versions that other writes get later.
fn is_equal((before, at): (&Leaf, usize), (after, other_at): (&Leaf, usize)) -> bool {
    before.record(at) == after.record(other_at) && !before.stored(at).1.has_body()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use kv_wal::Index;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::base::version::Version;

    type Model = BTreeMap<[u8; 1], Vec<u8>>;

    /// All writes have one version. Some values are too long for a leaf.
    fn change(tree: &mut Tree, model: &mut Model, writes: &[(u8, Option<u8>)]) {
        for (key, value) in writes {
            if let Some(value) = value.map(|value| vec![value; usize::from(value) * 200]) {
                tree.insert(&[*key], StoredValueRef::new(&value, Version::default(), Index::ZERO, None));
                model.insert([*key], value);
            } else if model.remove(&[*key]).is_some() {
                tree.remove_present(&[*key]);
            }
        }
    }

    fn writes(count_max: usize) -> impl Strategy<Value = Vec<(u8, Option<u8>)>> {
        vec((any::<u8>(), proptest::option::weighted(0.7, 0..4u8)), 0..count_max)
    }

    proptest! {
        #[test]
        fn an_excerpt_of_two_states_differs_from_a_third_as_their_models_do(
            first in writes(400), second in writes(30), third in writes(30), mut bounds in any::<[u8; 3]>(),
        ) {
            bounds.sort_unstable();
            let [from, middle, to] = bounds.map(|bound| [bound]);
            let mut tree = Tree::new(None);
            let mut model = Model::new();
            change(&mut tree, &mut model, &first);
            let later = tree.excerpt(&from, Some(&to)).range(&middle, None);
            let mut mixed: Model = model.range(middle..to).map(|(key, value)| (*key, value.clone())).collect();
            change(&mut tree, &mut model, &second);
            let excerpt = tree.excerpt(&from, None).range(b"", Some(&middle)).followed_by(later);
            mixed.extend(model.range(from..middle).map(|(key, value)| (*key, value.clone())));
            change(&mut tree, &mut model, &third);
            model.retain(|key, _| (from..to).contains(key));

            prop_assert_eq!(excerpt.count(), mixed.len() as u64);
            let value = |stored: Option<StoredValueRef<'_>>| stored.map(|stored| stored.value.to_vec());
            for key in 0..=u8::MAX {
                prop_assert_eq!(value(excerpt.get(&[key])), mixed.get(&[key]).cloned());
            }
            let keys: BTreeSet<_> = mixed.keys().chain(model.keys()).collect();
            let sides = keys.into_iter().map(|key| (key.to_vec(), mixed.get(key).cloned(), model.get(key).cloned()));
            let expected: Vec<_> = sides.filter(|(_, before, after)| before != after).collect();
            let last = tree.excerpt(&from, Some(&to));
            let found = excerpt.changes_to(&last).map(|one| (one.key.to_vec(), value(one.before), value(one.after)));
            prop_assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_comparison_of_equal_trees_that_share_nothing_can_be_stopped() {
        let stored = StoredValueRef::new(b"", Version::default(), Index::ZERO, None);
        let [one, other] = [(); 2].map(|()| {
            let mut tree = Tree::new(None);
            (0..3000u32).for_each(|key| _ = tree.insert(&key.to_be_bytes(), stored));
            tree.excerpt(b"", None)
        });
        assert_eq!([&one, &other].map(|after| one.changes_to(after).count()), [0, 2]);
    }

    #[test]
    fn a_comparison_opens_only_the_leaves_around_a_change() {
        let mut tree = Tree::new(None);
        let stored = StoredValueRef::new(b"", Version::default(), Index::ZERO, None);
        (0..20_000u32).for_each(|key| _ = tree.insert(&(2 * key).to_be_bytes(), stored));
        let before = tree.excerpt(b"", None);
        (0..9u32).for_each(|key| _ = tree.insert(&(20_001 + 2 * key).to_be_bytes(), stored));
        let after = tree.excerpt(b"", None);
        let mut comparison = Comparison { before: Unread::of(&before), after: Unread::of(&after) };
        let mut read_count = 0;
        loop {
            comparison.reach_pairs();
            let [Some(one), Some(other)] = [comparison.before.pair(), comparison.after.pair()] else { break };
            if is_equal(one, other) {
                comparison.before.take_pair();
            }
            comparison.after.take_pair();
            read_count += 1;
        }
        assert!((9..100).contains(&read_count), "{read_count}");
    }
}
