//! Decodes arbitrary bytes as a checkpoint, also with corrected checksums.

#![no_main]

use kv_store::unstable::testing::exercise_checkpoint;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise_checkpoint(data));
