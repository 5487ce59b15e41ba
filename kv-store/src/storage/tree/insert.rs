//! Insertion: down to the leaf, then back up, splitting nodes that are too full.

use triomphe::Arc;

use super::leaf::Leaf;
use super::sorted::Sorted;
use super::{INNER_CHILDREN_MAX, Node, Subtree, Tree, kept_digest_of, record};
use crate::storage::digest::{RangeDigest, Secret};
use crate::storage::key_tree::Footprint;
use crate::storage::value::StoredValueRef;

/// The pair to insert, and what the leaf has found out.
struct Insertion<'a, 'b> {
    key: &'a [u8],
    stored: StoredValueRef<'a>,
    /// If the present pair has not expired at this time, the key keeps its creation index.
    clock_ms: Option<u64>,
    secret: Option<&'a Secret>,
    /// The digest of the new pair.
    added: RangeDigest,
    /// The digest of the replaced pair.
    removed: RangeDigest,
    replaced: Option<Footprint>,
    observe: Option<Observe<'b>>,
}

/// Sees the stored pair, if there is one, and the pair that replaces it.
pub(crate) type Observe<'a> = &'a mut dyn FnMut(Option<StoredValueRef<'_>>, StoredValueRef<'_>);

impl Tree {
    /// Sets the pair of `key`. Returns the footprint of the pair that it replaces.
    pub(crate) fn insert(&mut self, key: &[u8], stored: StoredValueRef<'_>) -> Option<Footprint> {
        self.set(key, stored, None, None)
    }

    /// As [`Tree::insert`], but a key that is present at `clock_ms` keeps its creation index. So a
    /// write needs no lookup before it.
    pub(crate) fn overwrite(
        &mut self,
        key: &[u8],
        stored: StoredValueRef<'_>,
        clock_ms: u64,
        observe: Option<Observe<'_>>,
    ) -> Option<Footprint> {
        self.set(key, stored, Some(clock_ms), observe)
    }

    fn set(
        &mut self,
        key: &[u8],
        stored: StoredValueRef<'_>,
        clock_ms: Option<u64>,
        observe: Option<Observe<'_>>,
    ) -> Option<Footprint> {
        if key < &*self.root.from {
            self.root.from = key.into();
        }
        let secret = self.secret.as_ref();
        let none = RangeDigest::default();
        let mut insertion =
            Insertion { key, stored, clock_ms, secret, added: none, removed: none, replaced: None, observe };
        if let Some(right) = self.root.insert(&mut insertion) {
            // The root of an empty tree begins at the empty key. Use the first real key now, so
            // that the heads of the new root can tell its children apart.
            let left = Subtree { from: self.root.node.from(), ..self.root.clone() };
            self.root = Subtree::new(Node::Inner(Sorted::new(vec![left, right])), secret);
        }
        insertion.replaced
    }
}

impl Subtree {
    /// Returns the right part of the node, if it had to be split.
    fn insert(&mut self, insertion: &mut Insertion<'_, '_>) -> Option<Subtree> {
        let right = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => insert_pair(leaf, self.digest, insertion),
            Node::Inner(children) => insert_below(children, insertion),
        };
        if insertion.replaced.is_none() {
            self.lengths.erase();
        }
        self.digest += insertion.added;
        self.digest -= insertion.removed;
        right.inspect(|right| self.digest -= right.digest)
    }
}

/// `digest` is that of the leaf before the insertion.
fn insert_pair(leaf: &mut Leaf, mut digest: RangeDigest, insertion: &mut Insertion<'_, '_>) -> Option<Subtree> {
    let Insertion { key, mut stored, clock_ms, secret, .. } = *insertion;
    match leaf.find(key) {
        Ok(at) => {
            let (stored_key, present) = leaf.stored(at);
            if clock_ms.is_some_and(|clock_ms| !present.is_expired(clock_ms)) {
                stored.created = present.created;
            }
            insertion.observe.iter_mut().for_each(|observe| observe(Some(present), stored));
            insertion.replaced = Some(Footprint::of(&present));
            insertion.removed = leaf.digest_of_stored(at, stored_key, &present, secret);
            insertion.added = kept_digest_of(key, &stored, secret);
            leaf.replace(at, key, &stored, record::kept(key, &stored, secret, insertion.added.sum));
            None
        }
        Err(at) => {
            insertion.observe.iter_mut().for_each(|observe| observe(None, stored));
            insertion.added = kept_digest_of(key, &stored, secret);
            let right =
                leaf.insert_or_split(at, key, &stored, record::kept(key, &stored, secret, insertion.added.sum))?;
            if right.count() <= leaf.count() {
                return Some(Subtree::new(Node::Leaf(right), secret));
            }
            // Only the smaller part is hashed.
            digest += insertion.added;
            digest -= leaf.digest(0..leaf.count(), secret);
            Some(Subtree::with_digest(Node::Leaf(right), digest))
        }
    }
}

fn insert_below(
    children: &mut Sorted<Subtree, INNER_CHILDREN_MAX>,
    insertion: &mut Insertion<'_, '_>,
) -> Option<Subtree> {
    let at = children.child_of(insertion.key);
    // The first child is the only one that can begin after the key.
    if at == 0 && insertion.key < &*children[0].from {
        lower_first(children, insertion.key);
    }
    let right = children.at_mut(at).insert(insertion)?;
    let right = children.insert_or_split(at + 1, right)?;
    Some(Subtree::new(Node::Inner(right), insertion.secret))
}

fn lower_first(children: &mut Sorted<Subtree, INNER_CHILDREN_MAX>, key: &[u8]) {
    let first = children.remove(0);
    children.insert(0, Subtree { from: key.into(), ..first });
}
