//! Builds a store from the pairs of a checkpoint or a backup, which come in order of space and key.

use std::mem;

use crate::expiry::{Deadlines, Expiry};
use crate::pair::PairRef;
use crate::read_view::ReadView;
use crate::space::{Space, SpaceMap};
use crate::store::Store;
use crate::tree::Builder;

pub(crate) struct Loading {
    /// The state so far, without the pairs of the open space.
    pub(crate) state: ReadView,
    expiry: SpaceMap<Expiry>,
    open: Space,
    builder: Builder,
    deadlines: Deadlines,
}

impl Loading {
    /// Begins with a state without pairs.
    pub(crate) fn new(state: ReadView) -> Loading {
        let builder = Builder::new(Some(state.secret().clone()));
        Loading { state, expiry: SpaceMap::EMPTY, open: Space::ZERO, builder, deadlines: Deadlines::default() }
    }

    /// Adds a pair. Returns `false`, and does not add it, if it is not after the previous one.
    #[must_use]
    pub(crate) fn push(&mut self, space: Space, key: &[u8], pair: &PairRef<'_>) -> bool {
        if space > self.open {
            self.close_space();
            self.open = space;
        }
        let is_next = space == self.open && self.builder.push(key, pair);
        if is_next {
            self.deadlines.add(key, pair);
        }
        is_next
    }

    pub(crate) fn finish(mut self) -> Store {
        self.close_space();
        let expiry = self.expiry.replace(Space::ZERO, None).unwrap_or_else(Expiry::new);
        Store::of_state(self.state, expiry, self.expiry)
    }

    fn close_space(&mut self) {
        let tree = mem::replace(&mut self.builder, Builder::new(Some(self.state.secret().clone()))).finish();
        let expiry = mem::take(&mut self.deadlines).finish();
        self.expiry.replace(self.open, (expiry.count() > 0).then_some(expiry));
        match self.open {
            Space::ZERO => self.state.tree = tree,
            space => drop(self.state.others.replace(space, (tree.total().count > 0).then_some(tree))),
        }
    }
}
