//! Changes the [`HashFunction`] of a store, by building all its trees again.
//!
//! A store begins with SHA-256, which is up to half of a follower's work. The terms of the sums
//! have a secret key, so they need only a pseudorandom function, such as `HighwayHash`. The state
//! hash itself and the hashes of backups and archives have no secret, and stay SHA-256.
//!
//! The function is a setting, so one entry changes it on all replicas. That entry verifies the old
//! sums, or it would hide corruption from the audit. A condition on a range fails if the switch
//! comes between its read and its entry.
//!
//! | instead | why not |
//! |---|---|
//! | XXH3, or another plain hash | clients choose the data and can see sums, and conditions rely on them |
//! | SipHash-2-4 | it has had more analysis, but is no faster than SHA instructions for long values |
//! | both sums, while the keys change over one by one | each node of each tree would grow, and every reader of a sum would have two cases for ever |

use std::mem::replace;
use std::ops::ControlFlow;

use super::read_view::ReadView;
use super::store::Store;
use crate::base::space::{Space, SpaceMap};
use crate::keyspace::item::Item;
use crate::keyspace::loading::Loading;
use crate::storage::digest::{HashFunction, RangeDigest, Secret, Sum};
use crate::storage::expiry::ExpiryIndex;
use crate::storage::key_tree::KeyTree;
use crate::storage::tree::{Tree, digest_of};

/// The name of the [setting](crate::Op::SetSetting) whose value is the
/// [name](HashFunction::name) of the function. The entry that changes the function reads all keys
/// and values.
pub const HASH_FUNCTION_SETTING: &[u8] = b"state-hash-function";

impl ReadView {
    /// The function that [`HASH_FUNCTION_SETTING`] chooses.
    pub fn hash_function(&self) -> HashFunction {
        self.setting(HASH_FUNCTION_SETTING).and_then(|name| HashFunction::of_name(name)).unwrap_or_default()
    }
}

impl Store {
    /// From now on, its sums keep their function, whatever the [settings](ReadView::hash_function)
    /// choose. This is for the replay of a log under another secret, whose sums differ anyway.
    pub(crate) fn keep_hash_function(&mut self) {
        self.keeps_hash_function = true;
    }

    /// Gives all sums the function that the settings choose.
    ///
    /// Old nodes are freed as soon as they are read, so this takes little memory unless a view
    /// shares them.
    pub(crate) fn rehash_if_needed(&mut self) {
        let old = self.secret().clone();
        let new = old.with_function(self.hash_function());
        if self.keeps_hash_function || new.function() == old.function() {
            return;
        }
        let emptied = ReadView {
            tree: KeyTree::of(Tree::new(Some(new)), 0),
            others: SpaceMap::EMPTY,
            // Its checkpoints have the newest version, and so have those of a store that loads one.
            is_extended: true,
            settings: self.state.settings.clone(),
            reserved: None,
            ..self.state
        };
        let state = replace(&mut self.state, emptied);
        let trees: Vec<(Space, Tree)> =
            state.trees().into_iter().map(|(space, tree)| (space, Tree::clone(tree))).collect();
        drop(state);
        self.expiry = ExpiryIndex::new();
        self.other_expiry = SpaceMap::EMPTY;

        let mut loading = Loading::new(self.state.clone());
        let mut corrupt = Vec::new();
        for (space, tree) in trees {
            if !copy(space, tree, &old, &mut loading) {
                corrupt.push(space);
            }
        }
        Store { state: self.state, expiry: self.expiry, other_expiry: self.other_expiry, .. } = loading.finish();
        // New sums must not hide corruption from the audit.
        for space in corrupt {
            let selected = self.select(space);
            self.state.tree.add_to_sum(Sum::from_bytes([1; 32]));
            self.select(selected);
        }
    }
}

/// Adds the pairs of a tree to `loading`. Returns whether they had the sum that the tree keeps.
fn copy(space: Space, tree: Tree, secret: &Secret, loading: &mut Loading) -> bool {
    const IS_CORRUPT: &str = "the memory of the store is corrupt: its keys or elements are not in order";
    let total = tree.total();
    let mut hashed = RangeDigest::default();
    let drained = tree.drain(|key, stored| {
        hashed += digest_of(key, &stored, Some(secret));
        let _ = Item::visit_all(key, stored, 0, |item| {
            assert!(loading.push(space, item), "{IS_CORRUPT}");
            ControlFlow::<()>::Continue(())
        });
        Ok(())
    });
    drained.expect("the visitor does not fail");
    assert!(loading.close_collection(), "{IS_CORRUPT}");
    hashed == total
}
