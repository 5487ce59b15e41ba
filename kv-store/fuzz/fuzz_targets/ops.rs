//! Applies arbitrary bytes as log entries.

#![no_main]

use kv_store::unstable::testing::exercise_ops;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise_ops(data));
