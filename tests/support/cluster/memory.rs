//! Corrupts the memory of a child process.

#![cfg(target_os = "linux")]

use std::fs::File;
use std::os::unix::fs::FileExt;

/// With a flipped bit, it says 9000.
pub const MARKER: &str = "<1000 euros>";

/// Flips a bit in each copy of the marker that comes directly after this text.
pub fn flip_bits(pid: u64, before: &str) {
    let memory = File::options().read(true).write(true).open(format!("/proc/{pid}/mem")).expect("it is a child");
    let (record, mut flipped) = (format!("{before}{MARKER}"), 0);
    for line in std::fs::read_to_string(format!("/proc/{pid}/maps")).expect("it is a child").lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (start, end) = fields[0].split_once('-').expect("a range");
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).expect("an address"));
        let is_heap = fields[1] == "rw-p" && fields[4] == "0";
        // Parts overlap, so that each record is whole in one of them.
        let mut part = vec![0; (1 << 20) + record.len() - 1];
        for at in (start..end).step_by(1 << 20).filter(|_| is_heap) {
            let length = part.len().min((end - at) as usize);
            let Ok(read) = memory.read_at(&mut part[..length], at) else { continue };
            if !part[..read].contains(&b'<') {
                continue;
            }
            for (offset, _) in part[..read].windows(record.len()).enumerate().filter(|(_, is)| *is == record.as_bytes())
            {
                memory.write_all_at(&[b'1' ^ 8], at + (offset + before.len() + 1) as u64).expect("writable");
                flipped += 1;
            }
        }
    }
    assert!(flipped > 0, "the value is in the memory of process {pid}");
}
