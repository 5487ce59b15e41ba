//! What an entry does depends on the store's level, and never on the build. So today's store must
//! apply random logs exactly as the release that introduced their level does.
//!
//! `KV_SEEDS` sets the number of logs, and `KV_SEED` repeats one. `KV_RECORD` names a
//! directory, in which it stores the logs that have passed.

mod collections;
mod draw;
mod log;
mod ops;
mod streams;

use std::fs;
use std::ops::Range;
use std::path::Path;

use kv_store::backup::Backup;
use kv_store::checkpoint::CheckpointMeta;
use kv_store::integrity::HASH_FUNCTION_SETTING;
use kv_store::journal::NOTICES_SETTING;
use kv_store::memory::{EVICTION_SETTING, MEMORY_FORMULA_SETTING};
use kv_store::unstable::SLOTS_SETTING;
use kv_store::{Op, Space, Store, checkpoint};

use self::log::Log;
use self::ops::HEADROOM_BYTES;
use crate::cluster::Release;
use crate::store_replay::Step;

const ROUNDS_COUNT: usize = 4;
const ROUND_ENTRIES_COUNT: usize = 500;

const _: () = assert!(Store::LEVEL_MAX == 9, "add the ops of the new level");

/// It shows that the comparison can fail.
#[test]
fn the_previous_release_differs_at_todays_level() {
    assert!(random_log(0, Store::LEVEL_MAX).difference_to_previous_release().is_some());
}

#[test]
fn the_level_of_the_previous_release_applies_them_as_that_does() {
    let (_, level) = Release::Previous.levels();
    for seed in seeds() {
        let log = random_log(seed, level);
        if let Some(difference) = log.difference_to_previous_release() {
            panic!("{difference}\nrepeat it: KV_SEED={seed} cargo test --test upgrade random_logs");
        }
        if let Some(dir) = std::env::var_os("KV_RECORD") {
            let dir = Path::new(&dir).join(format!("logs-{level}"));
            fs::create_dir_all(&dir).expect("it can be made");
            fs::write(dir.join(format!("{seed}.zst")), log.recording()).expect("it can be written");
        }
    }
}

fn seeds() -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    number("KV_SEED").map_or(0..number("KV_SEEDS").unwrap_or(3), |seed| seed..seed + 1)
}

/// Every second log begins with a backup, and every third one ends as a large store.
fn random_log(seed: u64, level: u16) -> Log {
    let mut log = Log::new(seed);
    if seed % 2 == 1 {
        let file = backup_at(&mut log, level);
        log = log.successor();
        log.push(Step::Level(level));
        log.push(Step::Backup(&file));
        log.append(Op::Part { number: 1, is_last: true, ops: Vec::new() });
    } else {
        // The level rises under existing data.
        for earlier in 1..level {
            log.push(Step::Level(earlier));
            log.append_random(ROUND_ENTRIES_COUNT / 4);
        }
        log.push(Step::Level(level));
    }

    for _ in 0..ROUNDS_COUNT {
        log.append_random(ROUND_ENTRIES_COUNT);
        let mut file = Vec::new();
        checkpoint::write(&log.store, &CheckpointMeta::default(), &mut file).expect("the store is intact");
        log.push(Step::Checkpoint(&file));
    }
    if seed % 3 == 2 {
        go_on_with_ballast(&mut log);
    }
    log
}

/// A backup with an index and a waiting part.
fn backup_at(log: &mut Log, level: u16) -> Vec<u8> {
    log.push(Step::Level(level));
    log.append_random(ROUND_ENTRIES_COUNT);

    // A last part is not subject to the memory limit.
    let ops = vec![log.draw().schema()];
    log.append(Op::Part { number: 0, is_last: true, ops });
    let ops = vec![log.draw().conditional_op().on(b"a:1"), Op::Append { key: b"of a part", value: b"v" }];
    log.append(Op::Part { number: 0, is_last: false, ops });

    let settings = [EVICTION_SETTING, HASH_FUNCTION_SETTING, MEMORY_FORMULA_SETTING, NOTICES_SETTING, SLOTS_SETTING];
    Backup::new(log.store.view(), log.last(), [0; 32]).with_settings(&settings).flatten().collect()
}

/// Adds so much data that writes can evict, and that transactions can exceed their budget. Copies
/// share their memory, and keys of the system space are never evicted.
fn go_on_with_ballast(log: &mut Log) {
    const VALUE_BYTES: u64 = 1 << 20;
    const SOURCE: &[u8] = b"~";

    let names: Vec<[u8; 2]> = (0..120).map(|number| [b'~', number]).collect();
    let (lasting, passing) = names.split_at((HEADROOM_BYTES / VALUE_BYTES) as usize - 1);
    let copy = |to| Op::Copy { from: SOURCE, to, if_absent: false, remove_source: false }.in_space(Space::SYSTEM);
    log.append(Op::SetMemoryLimit { bytes: None });
    log.append(Op::SetRange { key: SOURCE, offset: VALUE_BYTES, value: b"v" }.in_space(Space::SYSTEM));
    for name in lasting {
        log.append(copy(&name[..]));
    }

    for _ in 0..10 * ROUNDS_COUNT {
        log.append_random(ROUND_ENTRIES_COUNT / 10);
        let keys: Vec<&[u8]> = passing[..log.draw().pick(&[1, 63, 64, 80])].iter().map(|name| &name[..]).collect();
        let mut then: Vec<Op<'_>> = keys.iter().copied().map(copy).collect();
        then.push(Op::Delete { keys }.in_space(Space::SYSTEM));
        let failure = log.draw().failure();
        log.append(Op::Transaction { conditions: Vec::new(), then, otherwise: Vec::new(), failure });
    }
}
