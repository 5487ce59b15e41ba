//! Parses arbitrary bytes as a path of the JSON commands, and runs it on a document.

#![no_main]

use kv_node_search::path::exercise;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise(data));
