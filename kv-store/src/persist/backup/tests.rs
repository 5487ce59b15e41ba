//! Every byte of a backup counts: what was changed, cut off or added is refused.

use std::io::{Cursor, Read};
use std::path::Path;

use kv_wal::{Index, Term};

use super::*;
use crate::backup::format::{HEADER_BYTES, KIND_PAIRS};
use crate::base::expiry::Expiry;
use crate::keyspace::store::Store;
use crate::op::Op;
use crate::types::json::{Binary, JsonChange, JsonOp, PathRef};
use crate::types::string::put::Condition;
use crate::{Outcome, Space, Version};

const LAST: EntryId = EntryId::new(Term::new(3), Index::new(4));
const CLUSTER: [u8; 32] = [5; 32];

fn put<'a>(key: &'a [u8], value: &'a [u8], deadline: Expiry) -> Op<'a> {
    Op::Put { key, value, condition: Condition::Always, deadline, want_previous: false }
}

/// A store with the clock 1000, in which one pair has expired.
fn store(secret: u8) -> Store {
    let mut store = Store::new([secret; 32]);
    let ops = [
        put(b"", b"an empty key", Expiry::None),
        put(b"expires", b"later", Expiry::At(5_000)),
        put(b"expired", b"long ago", Expiry::At(1_000)),
        Op::SetMemoryLimit { bytes: Some(1 << 20) },
    ];
    for (index, op) in (1..).zip(&ops) {
        assert_eq!(store.apply(Index::new(index), 900, &op.encode().unwrap()), Outcome::Done);
    }
    store
}

fn bytes_of(store: &Store) -> Vec<u8> {
    // At this time one pair has expired, and no entry has removed it yet.
    Backup::new(store.view().at(1_000), LAST, CLUSTER).flatten().collect()
}

#[test]
fn a_store_round_trips_under_another_secret() {
    let (file, again) = (bytes_of(&store(7)), bytes_of(&store(8)));
    assert_eq!(file, again, "the secret is not in it");
    let (mut restored, summary) = read(&mut &file[..], [9; 32]).unwrap();
    restored.invariants();
    let expected =
        BackupSummary { last: LAST, clock_ms: 1_000, cluster: CLUSTER, memory_limit_bytes: Some(1 << 20), ..summary };
    assert_eq!(summary, expected);
    assert_eq!((summary.pairs_count, summary.bytes), (2, 12 + 12));
    assert_eq!((verify(&mut &file[..]).unwrap(), inspect(&mut Cursor::new(&file)).unwrap()), (summary, summary));

    let stored = restored.get(b"expires").unwrap();
    assert_eq!(
        (stored.value, stored.version, stored.deadline_ms),
        (&b"later"[..], Version { index: Index::new(2), op: 0 }, Some(5_000))
    );
    assert_eq!((restored.get(b"expired"), restored.memory_limit_bytes()), (None, Some(1 << 20)));
    assert_eq!(bytes_of(&restored), file, "a backup of the restored store is the same");
    restored.advance_clock(5_000);
    assert_eq!(restored.len(), 1, "it expires when it should");
}

#[test]
fn only_the_chosen_settings_are_kept_and_every_bit_of_them_counts() {
    let mut store = store(7);
    store.set_level(Store::LEVEL_MAX);
    let with_settings = |store: &Store| -> Vec<u8> {
        Backup::new(store.view().at(1_000), LAST, CLUSTER).with_settings(&[b"kept", b"unset"]).flatten().collect()
    };
    assert_eq!(with_settings(&store), bytes_of(&store), "without any, earlier releases can read it");
    for (index, name) in (5..).zip([&b"kept"[..], b"secret"]) {
        let op = Op::SetSetting { name, value: Some(b"value"), is_rule: false };
        assert_eq!(store.apply(Index::new(index), 900, &op.encode().unwrap()), Outcome::Done);
    }
    let file = with_settings(&store);
    let (restored, summary) = read(&mut &file[..], [9; 32]).unwrap();
    assert_eq!(restored.setting(b"kept").map(|value| value.to_vec()), Some(b"value".to_vec()));
    assert!(restored.setting(b"secret").is_none());
    assert_eq!(inspect(&mut Cursor::new(&file)).unwrap(), summary);
    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1;
        assert!(verify(&mut &flipped[..]).is_err() && verify(&mut &file[..at]).is_err(), "byte {at}");
    }
}

#[test]
fn only_a_backup_with_a_json_document_has_version_4() {
    let mut store = store(7);
    store.set_level(Store::LEVEL_MAX);
    let value = Binary::parse(b"[1]").unwrap();
    let document = JsonOp::At { path: PathRef::ROOT, change: JsonChange::set(value.as_ref()) };
    let steps = [
        (Op::SetSetting { name: b"kept", value: Some(b"value"), is_rule: false }, [1, 3]),
        (document.on(b"document").in_space(Space::new(3)), [4, 4]),
        (Op::SetMemoryLimit { bytes: None }, [4, 4]),
        (Op::ClearAll, [2, 3]),
    ];
    for (index, (op, versions)) in (5..).zip(steps) {
        assert!(!store.apply(Index::new(index), 900, &op.encode().unwrap()).is_failure());
        for (names, version) in [&[][..], &[&b"kept"[..]]].into_iter().zip(versions) {
            let last = EntryId::new(Term::new(3), Index::new(index));
            let file: Vec<u8> = Backup::new(store.view(), last, CLUSTER).with_settings(names).flatten().collect();
            assert_eq!(file[8], version, "{op:?}");
            let (restored, _) = read(&mut &file[..], [9; 32]).unwrap();
            assert_eq!(restored.setting(b"kept").is_some(), !names.is_empty());
            assert_eq!(restored.memory_limit_bytes(), store.memory_limit_bytes());
            assert_eq!(restored.total_len_and_bytes(), store.total_len_and_bytes());
        }
    }
}

#[test]
fn the_hash_covers_keys_values_and_deadlines_and_no_more() {
    let hash_of = |indexes: std::ops::Range<u64>, key: &[u8], value: &[u8], deadline| {
        let mut store = Store::new([7; 32]);
        for index in indexes {
            store.apply(Index::new(index), 0, &put(key, value, deadline).encode().unwrap());
        }
        let last = EntryId::new(Term::new(1), Index::new(9));
        verify(&mut &Backup::new(store.view(), last, [0; 32]).flatten().collect::<Vec<u8>>()[..]).unwrap().hash
    };
    let hash = hash_of(1..2, b"key", b"value", Expiry::None);
    assert_eq!(hash, hash_of(3..6, b"key", b"value", Expiry::None), "another version");
    assert_ne!(hash, hash_of(1..2, b"keyv", b"alue", Expiry::None));
    assert_ne!(hash, hash_of(1..2, b"key", b"value", Expiry::At(1)));
    assert_ne!(hash, hash_of(1..1, b"key", b"value", Expiry::None));
}

#[test]
fn every_flipped_bit_and_every_cut_is_refused() {
    let file = bytes_of(&store(7));
    for at in 0..file.len() {
        let error = verify(&mut &file[..at]).unwrap_err();
        assert!(matches!(error, BackupError::Incomplete { bytes } if bytes == at as u64), "cut at {at}: {error}");
        assert!(inspect(&mut Cursor::new(&file[..at])).is_err(), "cut at {at}");
        for bit in 0..8 {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << bit;
            assert!(read(&mut &damaged[..], [0; 32]).is_err(), "bit {bit} of byte {at}");
        }
    }
    let longer = [&file[..], b"x"].concat();
    assert!(matches!(verify(&mut &longer[..]), Err(BackupError::Trailing { offset }) if offset == file.len() as u64));
}

/// Each of several blocks has a good checksum, also at another place.
#[test]
fn a_missing_or_exchanged_block_is_refused() {
    let mut store = Store::new([7; 32]);
    for (index, key) in (1..).zip([b"a", b"b", b"c"]) {
        store.apply(Index::new(index), 0, &put(key, &[1; 70_000], Expiry::None).encode().unwrap());
    }
    let pieces: Vec<_> = Backup::new(store.view(), LAST, CLUSTER).collect();
    assert_eq!(pieces.len(), 5, "header, three blocks, footer");
    let check =
        |places: &[usize]| verify(&mut &places.iter().flat_map(|at| pieces[*at].clone()).collect::<Vec<u8>>()[..]);
    assert_eq!(check(&[0, 1, 2, 3, 4]).unwrap().pairs_count, 3);
    for places in [&[0, 1, 2, 4][..], &[0, 2, 3, 4], &[0, 1, 3, 2, 4], &[0, 1, 1, 2, 3, 4], &[0, 4]] {
        assert!(matches!(check(places), Err(BackupError::Damaged { .. })), "{places:?}");
    }
}

/// Memory is taken for bytes that have arrived. These never end, and would fill any memory.
#[test]
fn a_huge_length_is_refused_at_once() {
    let file = bytes_of(&store(7));
    let start = [&file[..HEADER_BYTES], &[KIND_PAIRS], &u32::MAX.to_le_bytes(), &[0; 4]].concat();
    let error = verify(&mut start.chain(std::io::repeat(0))).unwrap_err();
    assert!(matches!(error, BackupError::Damaged { offset } if offset == HEADER_BYTES as u64), "{error}");
}

#[test]
fn other_files_and_other_versions_are_refused_by_name() {
    let mut checkpoint = Vec::new();
    crate::checkpoint::write(&store(7).view(), &crate::persist::checkpoint::CheckpointMeta::default(), &mut checkpoint)
        .unwrap();
    for foreign in [&b"hello"[..], &checkpoint] {
        assert!(matches!(verify(&mut &foreign[..]), Err(BackupError::NotABackup)));
    }
    let mut newer = bytes_of(&store(7));
    newer[8] = 7;
    assert!(matches!(verify(&mut &newer[..]), Err(BackupError::Damaged { offset: 0 })), "only the number differs");
    newer[20] ^= 1;
    assert!(matches!(verify(&mut &newer[..]), Err(BackupError::UnknownVersion { found: 7 })));
}

/// Golden bytes: a later release must read them.
#[test]
fn the_format_is_unchanged() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/backup-v1.kvbackup");
    if std::env::var_os("KV_UPDATE").is_some() {
        std::fs::write(&path, bytes_of(&store(7))).unwrap();
    }
    assert_eq!(bytes_of(&store(7)), std::fs::read(&path).unwrap());
}

#[test]
fn a_backup_is_read_in_small_parts_with_whole_keys() {
    let mut store = Store::new([7; 32]);
    store.set_level(Store::LEVEL_MAX);
    let members: Vec<[u8; 1000]> = (0..=255).map(|byte| [byte; 1000]).collect();
    for number in 0..20_u8 {
        let key = [number];
        let set = crate::types::set::op::SetOp::Add { members: members.iter().map(|member| &member[..]).collect() };
        store.apply(Index::new(1), 0, &set.on(&key).in_space(Space::new(u32::from(number % 2))).encode().unwrap());
    }
    let keys_of = |store: &Store| {
        let of_space = |(space, _)| {
            let view = store.space(space);
            view.iter().map(|(key, stored)| (space, key.to_vec(), stored.size_bytes())).collect::<Vec<_>>()
        };
        store.spaces().flat_map(of_space).collect::<Vec<_>>()
    };

    let file = bytes_of(&store);
    let mut parts = Vec::new();
    reader::read_in_parts(&mut &file[..], |part| parts.push(keys_of(&part))).unwrap();
    assert_eq!(parts.concat(), keys_of(&store));
    assert!(parts.iter().all(|part| part.len() <= 5), "{parts:?}");
    assert!(reader::read_in_parts(&mut &file[..file.len() - 1], drop).is_err());
}
