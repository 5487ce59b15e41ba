//! Settings, and the rules among them.

use std::sync::Arc;

use crate::keyspace::applying::Applying;
use crate::keyspace::settings::Settings;
use crate::outcome::Outcome;

impl Applying<'_> {
    pub(super) fn set_setting(&mut self, name: &[u8], value: Option<&[u8]>, is_rule: bool) -> Outcome {
        match Settings::with(self.store.state.settings.as_deref(), self.index, name, value, is_rule) {
            Ok(settings) => {
                self.store.state.settings = settings.map(Arc::new);
                self.store.rehash_if_needed();
                self.store.settle_held_notices();
                Outcome::Done
            }
            Err(()) => Outcome::TooLarge,
        }
    }
}
