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

use super::{Applying, Draft};
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(super) fn copy(&mut self, from: &[u8], to: &[u8], if_absent: bool, remove_source: bool) -> Outcome {
        let Some(source) = self.live(from) else { return Outcome::NoSource };
        if if_absent && self.live(to).is_some() {
            return Outcome::NotDone;
        }
        if from == to {
            return Outcome::Done;
        }
        // The source is removed at the same time, so a rename to a key that is not longer always
        // fits.
        let freed = if remove_source { self.stored_bytes(from) } else { 0 };
        if !self.has_memory_for(to, source.value.len(), freed) {
            return Outcome::OutOfMemory;
        }
        let draft = Draft::new(source.value.to_vec(), source.deadline_ms);
        if remove_source {
            self.remove(from);
        }
        self.write(to, draft);
        Outcome::Done
    }
}
