//! The op that gives a store the faster function of its state hash.

use super::Op;
use crate::keyspace::read_view::ReadView;
use crate::keyspace::rehash::HASH_FUNCTION_SETTING;
use crate::storage::digest::HashFunction;

impl ReadView {
    /// The op that switches this state to the faster hash. `None` if a function has been chosen.
    pub(crate) fn fast_hash_op(&self) -> Option<Op<'static>> {
        if self.setting(HASH_FUNCTION_SETTING).is_some() {
            return None;
        }

        let value = Some(HashFunction::Highway.name().as_bytes());
        let op = Op::SetSetting { name: HASH_FUNCTION_SETTING, value, is_rule: false };
        Some(op.under_rules(self.rules()))
    }
}
