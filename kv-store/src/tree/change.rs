//! Changes a chunked value in place, in one descent.

use triomphe::Arc;

use super::{Node, Subtree, Tree};
use crate::chunks::Chunks;
use crate::digest::{RangeDigest, Secret};
use crate::pair::Version;

impl Tree {
    /// Changes the value of `key`, which must be present and chunked, and gives it this version.
    pub(crate) fn change_chunks(&mut self, key: &[u8], version: Version, change: impl FnOnce(&mut Chunks)) {
        self.root.change(key, version, self.secret.as_ref(), change);
    }
}

impl Subtree {
    /// Returns the digests of the pair before and after the change.
    fn change(
        &mut self,
        key: &[u8],
        version: Version,
        secret: Option<&Secret>,
        change: impl FnOnce(&mut Chunks),
    ) -> (RangeDigest, RangeDigest) {
        let (removed, added) = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => {
                let at = leaf.find(key).expect("the key is present");
                (leaf.digest_at(at, secret), leaf.change_chunks(at, key, version, secret, change))
            }
            Node::Inner(children) => {
                let at = children.child_of(key);
                children.at_mut(at).change(key, version, secret, change)
            }
        };
        self.digest += added;
        self.digest -= removed;
        (removed, added)
    }
}
