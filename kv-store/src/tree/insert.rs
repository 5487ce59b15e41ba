//! Insertion: down to the leaf, then back up, splitting nodes that are too full.

use triomphe::Arc;

use super::leaf::Leaf;
use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, Node, Subtree, Tree, digest_of};
use crate::digest::{RangeDigest, Secret};
use crate::pair::PairRef;

/// The pair to insert.
struct Insertion<'a> {
    key: &'a [u8],
    pair: PairRef<'a>,
    /// The digest of the pair.
    digest: RangeDigest,
    secret: Option<&'a Secret>,
}

/// What the caller needs to know of a replaced pair.
pub(crate) struct Replaced {
    /// Its deadline.
    pub(crate) deadline_ms: Option<u64>,
    /// Its digest.
    digest: RangeDigest,
}

/// The result of an insertion below a node.
struct Inserted {
    replaced: Option<Replaced>,
    /// The right part of the node, if it had to be split.
    right: Option<Subtree>,
}

impl Tree {
    /// Sets the pair of `key`. Returns the deadline and digest of the pair that it replaces.
    pub(crate) fn insert(&mut self, key: &[u8], pair: PairRef<'_>) -> Option<Replaced> {
        if key < &*self.root.from {
            self.root.from = key.into();
        }
        let secret = self.secret.as_ref();
        let insertion = Insertion { key, pair, digest: digest_of(key, &pair, secret), secret };
        let Inserted { replaced, right } = self.root.insert(&insertion);
        if let Some(right) = right {
            // The root of an empty tree begins at the empty key. Use the first real key now, so
            // that the heads of the new root can tell its children apart.
            let left = Subtree { from: self.root.node.from(), ..self.root.clone() };
            self.root = Subtree::new(Node::Inner(Sorted::new(vec![left, right])), secret);
        }
        replaced
    }
}

impl Subtree {
    fn insert(&mut self, insertion: &Insertion<'_>) -> Inserted {
        let inserted = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => insert_pair(leaf, insertion),
            Node::Inner(children) => insert_below(children, insertion),
        };
        self.digest += insertion.digest;
        if let Some(replaced) = &inserted.replaced {
            self.digest -= replaced.digest;
        }
        if let Some(right) = &inserted.right {
            self.digest -= right.digest;
        }
        inserted
    }
}

fn insert_pair(leaf: &mut Leaf, insertion: &Insertion<'_>) -> Inserted {
    let Insertion { key, pair, digest, secret } = insertion;
    match leaf.find(key) {
        Ok(at) => {
            let deadline_ms = leaf.pair(at).1.deadline_ms;
            let replaced = Replaced { deadline_ms, digest: leaf.digest_at(at, *secret) };
            leaf.replace(at, key, pair, digest.sum);
            Inserted { replaced: Some(replaced), right: None }
        }
        Err(at) => {
            let right = leaf.insert_or_split(at, key, pair, digest.sum);
            Inserted { replaced: None, right: right.map(|leaf| Subtree::new(Node::Leaf(leaf), *secret)) }
        }
    }
}

fn insert_below(children: &mut Sorted<Subtree, INNER_CHILDREN_MAX>, insertion: &Insertion<'_>) -> Inserted {
    let at = children.child_of(insertion.key);
    // The first child is the only one that can begin after the key.
    if at == 0 && insertion.key < &*children[0].from {
        lower_first(children, insertion.key);
    }
    let Inserted { replaced, right } = children.at_mut(at).insert(insertion);
    let right = right.and_then(|right| children.insert_or_split(at + 1, right));
    Inserted { replaced, right: right.map(|children| Subtree::new(Node::Inner(children), insertion.secret)) }
}

fn lower_first(children: &mut Sorted<Subtree, INNER_CHILDREN_MAX>, key: &[u8]) {
    let first = children.remove(0);
    children.insert(0, Subtree { from: key.into(), ..first });
}
