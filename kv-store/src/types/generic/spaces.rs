//! Ops in other spaces, and on whole spaces.

use crate::base::space::Space;
use crate::keyspace::applying::Applying;
use crate::keyspace::journal::mutation::Mutation;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn clear_all(&mut self) -> Outcome {
        self.drop_parked(|_| true);
        let spaces: Vec<Space> = self.store.spaces().map(|(space, _)| space).collect();
        for space in spaces.into_iter().filter(|space| *space != Space::SYSTEM) {
            self.in_space(space, |entry| entry.store.clear());
        }
        self.store.journal.record(|| Mutation::ClearedAll);
        self.changes += 1;
        Outcome::Done
    }

    pub(crate) fn swap_spaces(&mut self, a: Space, b: Space) -> Outcome {
        if a != b {
            self.store.swap(a, b);
            self.store.journal.record(|| Mutation::Swapped(a, b));
            self.changes += 1;
        }
        Outcome::Done
    }
}
