//! Parses arbitrary bytes as a JSON text.

#![no_main]

use kv_store::unstable::testing::exercise_json;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise_json(data));
