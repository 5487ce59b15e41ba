//! The op that sets an expiry time in any of its forms.

use super::Op;
use crate::base::expiry::{Expiry, ExpiryCondition};

impl<'a> Op<'a> {
    /// The op that gives a key this expiry time, or none.
    pub(crate) fn expiring(key: &'a [u8], deadline: Expiry) -> Op<'a> {
        let condition = ExpiryCondition::Always;
        match deadline {
            Expiry::In(after_ms) => Op::ExpireIn {
                key,
                after_ms: i64::try_from(after_ms).unwrap_or(i64::MAX),
                condition,
                want_value: false,
            },
            Expiry::At(at_ms) => Op::SetDeadline { key, deadline: Some(at_ms), condition, want_value: false },
            Expiry::None | Expiry::Keep => Op::SetDeadline { key, deadline: None, condition, want_value: false },
        }
    }
}
