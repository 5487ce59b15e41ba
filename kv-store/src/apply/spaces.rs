//! Ops in other spaces, and on whole spaces.

use super::Applying;
use crate::outcome::Outcome;
use crate::space::Space;

impl Applying<'_> {
    /// Does something with this space selected.
    pub(crate) fn in_space<T>(&mut self, space: Space, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.store.select(space);
        let result = work(self);
        self.store.select(before);
        result
    }

    /// The selected space.
    pub(crate) fn space(&self) -> Space {
        self.store.selected
    }

    pub(super) fn clear_all(&mut self) -> Outcome {
        let spaces: Vec<Space> = self.store.spaces().map(|(space, _)| space).collect();
        for space in spaces.into_iter().filter(|space| *space != Space::SYSTEM) {
            self.in_space(space, |entry| entry.store.clear());
        }
        self.changes += 1;
        Outcome::Done
    }

    pub(super) fn swap_spaces(&mut self, a: Space, b: Space) -> Outcome {
        if a != b {
            self.store.swap(a, b);
            self.changes += 1;
        }
        Outcome::Done
    }
}
