//! Decodes arbitrary bytes as an outcome.

#![no_main]

use kv_store::unstable::testing::exercise_outcome;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise_outcome(data));
