//! Copies and renames.
//!
//! The rows are checked in this order:
//!
//! | source | same key | target | if absent | outcome | |
//! |---|---|---|---|---|---|
//! | absent | | | | `NoSource` | |
//! | present | | present | yes | `NotDone` | if both keys are the same, the target is present |
//! | present | yes | | no | `Done` | nothing changes |
//! | present | no | | | `Done` | the target is written, and the source removed if requested |

use crate::base::space::Space;
use crate::keyspace::applying::Applying;
use crate::keyspace::applying::report::{Notices, Report};
use crate::keyspace::journal::mutation::{Edit, ExpirySource, owned};
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(crate) fn copy(
        &mut self,
        from: &[u8],
        (space, to): (Option<Space>, &[u8]),
        if_absent: bool,
        remove_source: bool,
    ) -> Outcome {
        let [of_source, of_target]: [Notices; 2] = match (remove_source, space) {
            (false, _) => [&[], &["copy_to"]],
            (true, None) => [&["rename_from"], &["rename_to"]],
            (true, Some(_)) => [&["move_from"], &["move_to"]],
        };
        let here = self.space();
        let space = space.unwrap_or(self.space());
        let Some(length) = self.live(from).map(|source| source.size_bytes() as usize) else { return Outcome::NoSource };
        if if_absent && self.store.get_in(space, to).is_some() {
            return Outcome::NotDone;
        }
        if from == to && space == self.store.selected {
            return Outcome::Done;
        }
        // The source is removed at the same time, so a rename to a key that is not longer always
        // fits.
        let freed = if remove_source { self.stored_bytes(from) } else { 0 };
        let freed_there = if space == here { freed } else { 0 };
        if !self.in_space(space, |entry| entry.space_has_memory_for(to, length, freed_there)) {
            return Outcome::SpaceFull(space);
        }
        if !self.in_space(space, |entry| entry.has_memory_for(to, length, freed)) {
            return Outcome::OutOfMemory;
        }
        let source = self.live(from).expect("it was found above");
        let draft = self.same_value(&source, source.deadline_ms);
        let is_shared = self.shared_value(&source).is_some();
        if remove_source {
            self.count_lent(from);
            self.muted(|entry| entry.remove(from, &[]));
        } else if is_shared {
            // The next write to either key has to copy the value.
            self.copied_bytes += length;
            self.lent_bytes += length;
        }
        let replaced = self.in_space(space, |entry| {
            let replaced = entry.kind_to_replace(to);
            entry.muted(|entry| entry.write(to, draft, Report::whole(&[], ExpirySource::Kept)));
            // As in Redis, the target is new even if it replaces a key.
            let copied = || [Edit::Copied { space: here, key: owned(from), removes_source: remove_source }];
            entry.report(to, true, entry.edited(&[], copied));
            replaced
        });
        self.notify(from, of_source);
        self.in_space(space, |entry| {
            entry.notify(to, of_target);
            entry.notify_of_replacement(to, replaced);
        });
        Outcome::Done
    }
}
