//! Parses arbitrary bytes as a query with its options, and runs it on some documents.

#![no_main]

use kv_node_search::testing::exercise;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exercise(data));
