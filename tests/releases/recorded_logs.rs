//! What an entry does depends on the store's level, and never on the build. So today's store must
//! replay the recorded random logs exactly as the release that introduced their level did.
//!
//! ```text
//! file := zstd((step  crc32c of the release's answer:u32)*)
//! ```

use std::fs::{self, File};

use kv_store::Store;

use super::file_of;
use super::store_replay::{SECRET, Step};

/// The releases of the lower levels could tell only the first part of an answer.
const WHOLE_ANSWERS_SINCE: u16 = 5;

#[test]
fn the_logs_of_levels_1_to_4_replay_as_in_their_releases() {
    for (commit, level) in [("31b17bd", 1), ("18e0686", 2), ("18e0686", 3), ("70b3a89b", 4)] {
        replay_all(commit, level);
    }
}

#[test]
fn the_logs_of_level_5_replay_as_in_6d95db43() {
    replay_all("6d95db43", 5);
}

#[test]
fn the_logs_of_level_6_replay_as_in_afaa303f() {
    replay_all("afaa303f", 6);
}

#[test]
fn the_logs_of_level_7_replay_as_in_19b04c3e() {
    replay_all("19b04c3e", 7);
}

#[test]
fn the_logs_of_level_8_replay_as_in_81646353() {
    replay_all("81646353", 8);
}

fn replay_all(commit: &str, level: u16) {
    let files = fs::read_dir(file_of(commit, &format!("logs-{level}"))).expect("the logs are there");
    let paths: Vec<_> = files.map(|file| file.expect("it is listed").path()).collect();
    assert!(!paths.is_empty(), "level {level} has no log");

    for path in paths {
        let records = zstd::decode_all(File::open(&path).expect("it is there")).expect("it is whole");
        let mut rest = &records[..];
        let mut store = Store::new(SECRET);
        while !rest.is_empty() {
            let step = Step::read(&mut rest);
            let mut answer = step.run(&mut store);
            if level < WHOLE_ANSWERS_SINCE {
                answer.truncate(answer.find(", next expiry").expect("it has that part"));
            }

            let found = crc32c::crc32c(answer.as_bytes()).to_le_bytes();
            let is_equal = rest.split_off(..found.len()) == Some(&found);
            assert!(is_equal, "{}: {:.3000}\ntoday: {answer:.3000}", path.display(), step.describe());
        }
    }
}
