//! Builds a store from pairs that come in order of space and key, as in a checkpoint or a backup.

use std::mem;

use super::item::Item;
use crate::base::kind::Kind;
use crate::base::space::{Space, SpaceMap};
use crate::keyspace::read_view::ReadView;
use crate::keyspace::store::Store;
use crate::storage::expiry::{ExpiryIndex, ExpiryIndexBuilder};
use crate::storage::key_tree::{Footprint, KeyTree};
use crate::storage::large::CollectionBuilder;
use crate::storage::tree::Builder;
use crate::storage::value::StoredValueRef;

pub(crate) struct Loading {
    /// The state so far, without the pairs of the open space.
    pub(crate) state: ReadView,
    expiry: SpaceMap<ExpiryIndex>,
    open: Space,
    builder: Builder,
    deadlines: ExpiryIndexBuilder,
    surcharge_bytes: u64,
    /// The large collection whose elements are arriving, with its key and metadata.
    collection: Option<(Vec<u8>, StoredValueRef<'static>, CollectionBuilder)>,
}

impl Loading {
    /// Begins with a state without pairs.
    pub(crate) fn new(state: ReadView) -> Loading {
        let builder = Builder::new(Some(state.secret().clone()));
        Loading {
            state,
            expiry: SpaceMap::EMPTY,
            open: Space::ZERO,
            builder,
            deadlines: ExpiryIndexBuilder::default(),
            surcharge_bytes: 0,
            collection: None,
        }
    }

    /// Adds an item. Returns `false` if it cannot follow the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, space: Space, item: Item<'_>) -> bool {
        let (key, stored) = match item {
            Item::Pair(key, stored) => (key, stored),
            Item::Element(key, value, deadline_ms) => {
                return space == self.open
                    && self.collection.as_mut().is_some_and(|(.., elements)| elements.push(key, value, deadline_ms));
            }
        };
        if !self.close_collection() || space < self.open {
            return false;
        }
        if space > self.open {
            self.close_space();
            self.open = space;
        }
        if stored.kind() == Kind::String || stored.is_packed() {
            return self.push_whole(key, &stored);
        }
        self.collection =
            Some((key.to_vec(), stored.metadata(), CollectionBuilder::new(stored.kind(), self.state.secret())));
        true
    }

    /// Call this after the last item. Returns `false` if that leaves an invalid collection.
    #[must_use]
    pub(crate) fn close_collection(&mut self) -> bool {
        let Some((key, stored, elements)) = self.collection.take() else { return true };
        elements.finish().is_some_and(|collection| self.push_whole(&key, &stored.with_large(collection.as_ref(), 0)))
    }

    fn push_whole(&mut self, key: &[u8], stored: &StoredValueRef<'_>) -> bool {
        let is_next = self.builder.push(key, stored);
        if is_next {
            self.state.packed_level = self.state.packed_level.max(stored.packed_level());
            self.deadlines.add(key, stored);
            self.surcharge_bytes += Footprint::of(stored).surcharge_bytes(key);
        }
        is_next
    }

    pub(crate) fn finish(mut self) -> Store {
        self.close_space();
        let expiry = self.expiry.replace(Space::ZERO, None).unwrap_or_else(ExpiryIndex::new);
        Store::of_state(self.state, expiry, self.expiry)
    }

    fn close_space(&mut self) {
        let tree = mem::replace(&mut self.builder, Builder::new(Some(self.state.secret().clone()))).finish();
        let tree = KeyTree::of(tree, mem::take(&mut self.surcharge_bytes));
        let expiry = mem::take(&mut self.deadlines).finish();
        self.expiry.replace(self.open, (!expiry.is_empty()).then_some(expiry));
        match self.open {
            Space::ZERO => self.state.tree = tree,
            space => drop(self.state.others.replace(space, (tree.total().count > 0).then_some(tree))),
        }
    }
}
