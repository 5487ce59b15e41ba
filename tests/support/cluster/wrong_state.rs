//! Makes the state of a stopped node wrong, as a software fault or faulty memory could: its
//! contents are wrong, and its checksums are valid.

use std::path::Path;

use kv_repl::unstable::testing::alter_checkpoint;
use kv_store::{Condition, Expiry, Index, Op, Store};

/// Adds pairs with these keys and the value `fault` to a checkpoint.
pub(crate) fn add_faults(checkpoint: &Path, keys: &[&str]) {
    let make_wrong = |store: &mut Store| {
        for key in keys {
            let op = Op::Put {
                key: key.as_bytes(),
                value: b"fault",
                condition: Condition::Always,
                deadline: Expiry::None,
                want_previous: false,
            };
            Store::apply(store, Index::new(1), 0, &op.encode().expect("within limits"));
        }
    };
    alter_checkpoint(checkpoint, make_wrong).expect("a sound checkpoint");
}
