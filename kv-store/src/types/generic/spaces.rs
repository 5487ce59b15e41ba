//! Ops in other spaces, and on whole spaces.

use crate::base::levels::SCHEMAS_SINCE;
use crate::base::space::Space;
use crate::keyspace::applying::Applying;
use crate::keyspace::journal::mutation::Mutation;
use crate::keyspace::read_view::end_of_prefix;
use crate::keyspace::reservation::SCHEMA_PREFIX;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(super) fn drop_schemas(&mut self) {
        if self.level() < SCHEMAS_SINCE {
            return;
        }
        self.in_space(Space::SYSTEM, |entry| {
            let end = end_of_prefix(SCHEMA_PREFIX);
            let names = entry.store.stored_range(SCHEMA_PREFIX, end.as_deref()).map(|(name, _)| name.to_vec());
            for name in names.collect::<Vec<_>>() {
                entry.remove(&name, &[]);
            }
        });
    }

    pub(crate) fn clear_all(&mut self) -> Outcome {
        self.drop_parked(|_| true);
        self.drop_schemas();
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
