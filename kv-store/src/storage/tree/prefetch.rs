//! Loads the paths to many keys into the processor's cache at the same time.
//!
//! In a large tree, a lookup mostly waits for memory: each node names the next one. But the paths
//! of different keys do not depend on each other. So a group of keys goes down together. Each step
//! asks for the memory of all keys before the next step reads any of it, and the waits overlap.
//! (Chen, Ailamaki, Gibbons and Mowry, "Improving hash join performance through prefetching", 2004:
//! group prefetching.)

use std::slice;

use super::cache::prefetch;
use super::{Node, Subtree, Tree};

/// Keys that go down together. A processor has a few dozen loads under way at most.
const GROUP_KEYS: usize = 32;

/// A tree with fewer pairs stays in the cache, so a second walk would only cost time.
const PAIRS_MIN: u64 = if cfg!(test) { 1 } else { 8192 };

impl Tree {
    /// Whether prefetching in it would gain nothing.
    pub(crate) fn fits_in_cache(&self) -> bool {
        self.total().count < PAIRS_MIN
    }

    /// Prefetches what lookups of these keys will read.
    pub(crate) fn prefetch(&self, keys: &mut dyn Iterator<Item = &[u8]>) {
        if self.fits_in_cache() {
            return;
        }
        loop {
            let mut group = [(&[][..], &self.root); GROUP_KEYS];
            let count = group.iter_mut().zip(&mut *keys).map(|((slot, _), key)| *slot = key).count();
            // A single key has no other waits to overlap with.
            if count > 1 {
                descend(&mut group[..count]);
            }
            if count < GROUP_KEYS {
                return;
            }
        }
    }
}

/// Prefetches what the lookup of each key in its tree will read.
pub(crate) fn prefetch_all<'a>(lookups: impl Iterator<Item = (&'a Tree, Vec<u8>)>) {
    let lookups: Vec<_> = lookups.collect();
    let mut paths: Vec<_> = lookups.iter().map(|(tree, key)| (&key[..], &tree.root)).collect();
    paths.chunks_mut(GROUP_KEYS).for_each(descend);
}

/// Moves each key from its subtree down to its leaf, and prefetches its record there.
pub(super) fn descend(group: &mut [(&[u8], &Subtree)]) {
    loop {
        let mut have_arrived = true;
        for (key, subtree) in group.iter_mut() {
            match &*subtree.node {
                Node::Inner(children) => {
                    *subtree = &children[children.child_of(key)];
                    prefetch(slice::from_ref(*subtree));
                    have_arrived = false;
                }
                Node::Leaf(leaf) => leaf.prefetch_record_of(key),
            }
        }
        if have_arrived {
            return;
        }
        group.iter().for_each(|(_, subtree)| subtree.prefetch_node());
        for (_, subtree) in &*group {
            match &*subtree.node {
                Node::Inner(children) => children.prefetch_heads(),
                Node::Leaf(leaf) => leaf.prefetch_heads(),
            }
        }
    }
}

impl Subtree {
    /// Prefetches enough of the node to tell its kind, and where its contents are.
    pub(super) fn prefetch_node(&self) {
        prefetch(slice::from_ref::<Node>(&self.node));
    }
}
