//! A fixed history has fixed hashes. If a hash changes, replicas of different releases diverge, and
//! a restored checkpoint does not agree with the cluster. Such a change needs a new feature level,
//! not a new file here.

use std::path::Path;

use kv_store::checkpoint::CheckpointMeta;
use kv_store::{Index, Store, checkpoint};

use crate::commands::{Place, command, stamp_ms};
use crate::hex;
use crate::random::Random;

const ENTRIES: u64 = 6000;
const KEYS: u64 = 500;

/// The transcript has a line for each this many entries, with the state hash and a checksum of all
/// outcomes so far.
const EVERY: u64 = 250;

/// The next entry of the history. It depends only on the random numbers.
fn entry(random: &mut Random, index: u64, clock_ms: &mut u64, level: u16) -> (u64, Vec<u8>) {
    let stamp_ms = stamp_ms(random, *clock_ms);
    *clock_ms = stamp_ms.max(*clock_ms);
    (stamp_ms, command(random, Place { index, clock_ms: *clock_ms, keys: KEYS, memory_bytes: 30_000, level, rules: 0 }))
}

/// The transcript of the whole history, at a feature level.
fn transcript(level: u16) -> String {
    let (mut store, mut random, mut clock_ms) = (Store::new([0x42; 32]), Random(42), 0);
    store.set_level(level);
    let mut lines = String::from("index stored state outcomes\n");
    let mut outcomes = Vec::new();
    for index in 1..=ENTRIES {
        let (stamp_ms, command) = entry(&mut random, index, &mut clock_ms, level);
        store.apply(Index::new(index), stamp_ms, &command).encode(&mut outcomes);
        if index % EVERY == 0 {
            let (state, crc) = (hex(&store.digest()), crc32c::crc32c(&outcomes));
            lines += &format!("{index} {} {state} {crc:08x}\n", store.len());
        }
    }
    assert_eq!(store.audit(), store.range_digest(b"", None));
    lines
}

/// `KV_UPDATE=1` rewrites the files. Do that only together with a new format version, or after a
/// change to the commands that `commands.rs` generates. Then the effect of each command must stay
/// the same.
#[test]
#[ignore = "applies a long history"]
fn a_fixed_history_has_fixed_hashes() {
    check(1, "history-v3.txt");
    check(2, "history-v3-level-2.txt");
}

fn check(level: u16, name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(name);
    let transcript = transcript(level);
    if std::env::var_os("KV_UPDATE").is_some() {
        std::fs::write(&path, &transcript).expect("writable");
    }
    let golden = std::fs::read_to_string(&path).expect("readable");
    for (found, expected) in transcript.lines().zip(golden.lines()) {
        assert_eq!(found, expected);
    }
    assert_eq!(transcript.len(), golden.len());
}

#[test]
fn the_hash_of_the_empty_state_does_not_depend_on_the_secret() {
    assert_eq!(Store::new([1; 32]).digest(), Store::new([2; 32]).digest());
}

/// A replica that restarts from checkpoints ends in the same state as one that applies the whole
/// history.
#[test]
#[ignore = "applies a long history"]
fn a_restored_replica_agrees_with_the_others() {
    let (mut random, mut clock_ms) = (Random(7), 0);
    let (mut replayed, mut restored) = (Store::new([5; 32]), Store::new([5; 32]));
    let mut most = 0;
    for index in 1..=ENTRIES {
        let (stamp_ms, command) = entry(&mut random, index, &mut clock_ms, 1);
        let outcome = replayed.apply(Index::new(index), stamp_ms, &command);
        assert_eq!(restored.apply(Index::new(index), stamp_ms, &command), outcome);
        most = most.max(replayed.len());
        if index % 500 == 0 {
            let mut bytes = Vec::new();
            checkpoint::write(&restored.view(), &CheckpointMeta::default(), &mut bytes).expect("memory");
            restored = checkpoint::read(&mut &bytes[..]).expect("undamaged").0;
        }
    }
    assert!(most > 200, "the history is too small: {most} pairs");
    assert_eq!(restored.digest(), replayed.digest());
    assert!(restored.stored().eq(replayed.stored()));
}
