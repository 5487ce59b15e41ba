//! Opens, reads, scrubs, repairs and writes a log with an arbitrary segment file, with and without
//! corrected checksums. Nothing may panic.

#![no_main]

use std::fs;

use kv_wal::unstable::testing::{exercise, reseal};
use libfuzzer_sys::fuzz_target;

/// Offset of the segment number in the header. The file name must contain the same number.
const SEQ_AT: usize = 32;

fuzz_target!(|data: &[u8]| {
    let seq = data.get(SEQ_AT..SEQ_AT + 8).map_or(1, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()));
    let mut sealed = data.to_vec();
    reseal(&mut sealed);
    for bytes in [data, &sealed] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join(format!("{seq:016x}.wal")), bytes).expect("room for a file");
        exercise(dir.path());
    }
});
