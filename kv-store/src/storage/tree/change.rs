//! Changes a value outside its record in place, in one descent.

use triomphe::Arc;

use super::{Node, Subtree, Tree};
use crate::base::version::Version;
use crate::storage::digest::{RangeDigest, Secret};
use crate::storage::key_tree::Footprint;
use crate::storage::value::Body;

/// Returns the changed value, and its version unless it is the same as before.
pub(crate) trait Change: FnOnce(Body) -> (Body, Option<Version>) {}

impl<F: FnOnce(Body) -> (Body, Option<Version>)> Change for F {}

impl Tree {
    /// Changes the value of `key`, which must be present and outside its record. Returns its
    /// footprints before and after.
    pub(crate) fn change_body(&mut self, key: &[u8], change: impl Change) -> (Footprint, Footprint) {
        let [(_, before), (_, after)] = self.root.change(key, self.secret.as_ref(), change);
        (before, after)
    }
}

impl Subtree {
    /// Describes the pair before and after the change.
    fn change(&mut self, key: &[u8], secret: Option<&Secret>, change: impl Change) -> [(RangeDigest, Footprint); 2] {
        let [removed, added] = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => {
                let at = leaf.find(key).expect("the key is present");
                let (stored_key, stored) = leaf.stored(at);
                let removed = (leaf.digest_of_stored(at, stored_key, &stored, secret), Footprint::of(&stored));
                [removed, leaf.change_body(at, key, secret, change)]
            }
            Node::Inner(children) => {
                let at = children.child_of(key);
                children.at_mut(at).change(key, secret, change)
            }
        };
        self.digest += added.0;
        self.digest -= removed.0;
        [removed, added]
    }
}
