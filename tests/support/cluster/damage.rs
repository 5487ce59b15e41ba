//! Damages the files of a node, as a faulty disk would.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Flips a bit of `value`, which must be in exactly one file of the directory.
pub fn flip_value(dir: &Path, value: &str) {
    flip_near(dir, value, |at| at);
}

/// The same, but at the offset that `choose` computes from that of the value.
pub fn flip_near(dir: &Path, value: &str, choose: impl Fn(usize) -> usize) {
    let mut flipped_count = 0;
    for entry in fs::read_dir(dir).expect("it exists") {
        let path = entry.expect("readable").path();
        // A running node may have removed it.
        let bytes = fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(value.len()).position(|part| part == value.as_bytes()).map(&choose) {
            let file = File::options().write(true).open(&path).expect("writable");
            file.write_all_at(&[bytes[at] ^ 1], at as u64).expect("written");
            flipped_count += 1;
        }
    }
    assert_eq!(flipped_count, 1, "{value} is in one file");
}
