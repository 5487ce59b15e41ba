//! What the copies of a hash lack.

use crate::types::loss::{Fact, Loss, Path};

pub(crate) const ALL: &[Loss] = &[Loss {
    fact: Fact::OrderOfLongFields,
    paths: &[Path::Redis7Whole, Path::Redis7Changes, Path::Redis8Whole, Path::Redis8Changes],
    reason: "Redis keeps such a hash in a table, whose order is random",
}];
