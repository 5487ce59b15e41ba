//! Corrupt, missing and foreign files: each is found and named, and is skipped if no data is lost
//! by that.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::checkpoint::{self, CheckpointError, CheckpointMeta};

/// A store after a history, and its final state.
fn old_store() -> (Fixture, (Index, [u8; 32])) {
    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    history(80).iter().for_each(|made| drop(call(&fixture, &store, made).unwrap()));
    let state = state_of(&store);
    store.close().unwrap();
    assert_eq!(fixture.checkpoints().len(), 2);
    (fixture, state)
}

fn flip(path: &PathBuf, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1 << (at % 8);
    fs::write(path, bytes).unwrap();
}

#[test]
#[ignore = "tries damage at many places"]
fn damage_at_any_byte_of_the_newest_checkpoint_makes_the_store_use_the_older_one() {
    let (fixture, state) = old_store();
    let [older, newest] = fixture.checkpoints().try_into().unwrap();
    let bytes = fs::read(&newest).unwrap().len();
    // The whole header, which includes the version, and then samples.
    for at in (0..81).chain((81..bytes).step_by(bytes / 40)) {
        flip(&newest, at);
        let (store, recovered) = fixture.open(SMALL).unwrap_or_else(|error| panic!("byte {at}: {error}"));
        assert_eq!(state_of(&store), state, "byte {at}");
        let [damaged] = &recovered.damaged_checkpoints[..] else { panic!("byte {at}: {recovered:?}") };
        assert_eq!(damaged.path, newest, "the error names the file");
        assert!(older.to_str().unwrap().contains(&format!("{:016x}", recovered.checkpoint.unwrap().get())));
        flip(&newest, at);
    }
}

#[test]
fn a_damaged_checkpoint_does_not_count_as_one_of_two() {
    let (fixture, _) = old_store();
    let [older, newest] = fixture.checkpoints().try_into().unwrap();
    flip(&newest, 200);
    let (store, _) = fixture.open(SMALL).unwrap();
    store.put(b"k", b"v").unwrap();
    let state = state_of(&store);
    assert_eq!(store.checkpoint().unwrap(), state.0);
    let now = fixture.checkpoints();
    assert!(now.contains(&older) && !now.contains(&newest), "{now:?}");
    drop(store);
    flip(now.last().unwrap(), 200);
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!(state_of(&store), state, "the log goes back to the older one");
}

#[test]
fn a_truncated_log_without_a_readable_checkpoint_is_refused() {
    let (fixture, _) = old_store();
    let both = fixture.checkpoints();
    both.iter().for_each(|path| flip(path, 200));
    let error = fixture.open(SMALL).unwrap_err();
    let DurableError::Gap { checkpoint: None, log_base, damaged, .. } = &error else { panic!("{error}") };
    assert!(*log_base > Index::ZERO);
    assert_eq!(damaged.len(), 2);
    assert!(both.iter().all(|path| error.to_string().contains(path.to_str().unwrap())), "{error}");
    fs::remove_file(&both[0]).unwrap();
    flip(&both[1], 200);
    fixture.open(SMALL).unwrap();
}

#[test]
fn a_checkpoint_of_another_format_is_refused_and_not_treated_as_damaged() {
    let (fixture, _) = old_store();
    let newest = fixture.checkpoints().pop().unwrap();
    // Another version may store anything after the version field.
    let mut bytes = fs::read(&newest).unwrap();
    bytes[8] = 9;
    bytes[16..80].fill(0xAB);
    fs::write(&newest, bytes).unwrap();
    let error = fixture.open(SMALL).unwrap_err();
    let DurableError::CheckpointFormat { path, source } = &error else { panic!("{error}") };
    assert_eq!(*path, newest);
    assert!(matches!(**source, CheckpointError::UnknownVersion { found: 9 }));
}

#[test]
fn files_of_another_store_are_refused() {
    let ((fixture, _), (other, _)) = (old_store(), old_store());
    let theirs = other.checkpoints().pop().unwrap();
    let path = fixture.path().join(format!("{:016x}.checkpoint", u32::MAX));
    let expect_foreign = |what| {
        let error = fixture.open(SMALL).unwrap_err();
        assert!(matches!(&error, DurableError::Foreign { path: found } if *found == path), "{what}: {error}");
    };
    fs::copy(&theirs, &path).unwrap();
    expect_foreign("its index does not match its name");
    let mut bytes = Vec::new();
    let meta = CheckpointMeta::default();
    checkpoint::write(&Store::new([1; 32]).view(), &meta, &mut bytes).unwrap();
    fs::write(&path, bytes).unwrap();
    expect_foreign("it was not written by a durable store");
    fs::remove_file(&path).unwrap();
    fixture.checkpoints().iter().for_each(|path| fs::remove_file(path).unwrap());
    let renamed = fixture.path().join(theirs.file_name().unwrap());
    fs::copy(&theirs, &renamed).unwrap();
    let error = fixture.open(SMALL).unwrap_err();
    assert!(matches!(&error, DurableError::Foreign { path } if *path == renamed), "it has another secret: {error}");
}

#[test]
fn the_log_of_another_program_is_refused() {
    use kv_wal::{Entry, EntryId, Kind, Log, Term};
    let entry = |index| {
        let id = EntryId::new(Term::new(1), Index::new(index));
        Entry::encode(&mut bytes::BytesMut::new(), id, 0, Kind(1), b"theirs")
    };
    for state in [None, Some(&b"state of another program"[..])] {
        let fixture = Fixture::new();
        let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
        let (mut log, _) = Log::open(fixture.path(), options).unwrap();
        log.append(&[entry(1)], state).unwrap();
        log.close().unwrap();
        let error = fixture.open(SMALL).unwrap_err();
        assert!(matches!(error, DurableError::Foreign { .. }), "{error}");
    }
}

#[test]
fn an_entry_of_a_newer_release_is_refused_with_its_index() {
    use kv_wal::{Entry, Kind, Log};
    for (kind, payload, has_source) in [(Kind(77), &b""[..], false), (Kind(1), &b"\xFFnewer"[..], true)] {
        let fixture = Fixture::new();
        let (store, _) = fixture.open(SMALL).unwrap();
        store.put(b"k", b"v").unwrap();
        store.close().unwrap();
        let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
        let (mut log, _) = Log::open(fixture.path(), options).unwrap();
        let id = journal::id_of(Index::new(2));
        log.append(&[Entry::encode(&mut bytes::BytesMut::new(), id, 0, kind, payload)], None).unwrap();
        log.close().unwrap();
        let error = fixture.open(SMALL).unwrap_err();
        let DurableError::UnknownEntry { index, source } = error else { panic!("{error}") };
        assert_eq!((index, source.is_some()), (Index::new(2), has_source));
    }
}

/// Writes ten entries `<value-1>` to `<value-10>`, with an optional checkpoint after the sixth, and
/// damages the entries in `lost`.
fn with_lost(has_checkpoint: bool, lost: &[u64]) -> Fixture {
    let fixture = Fixture::new();
    let options = DurableOptions { checkpoint_log_bytes: u64::MAX, ..SMALL };
    let (store, _) = fixture.open(options).unwrap();
    for at in 1..=10 {
        store.put(b"k", format!("<value-{at}>").as_bytes()).unwrap();
        if at == 6 && has_checkpoint {
            store.checkpoint().unwrap();
        }
    }
    drop(store);
    for path in fixture.files(".wal") {
        let mut bytes = fs::read(&path).unwrap();
        for at in lost {
            let value = format!("<value-{at}>");
            let found = bytes.windows(value.len()).position(|window| window == value.as_bytes());
            bytes[found.expect("all entries are in one segment")] ^= 1;
        }
        fs::write(&path, bytes).unwrap();
    }
    fixture
}

#[test]
fn lost_writes_are_named_and_are_given_up_only_on_request() {
    for (has_checkpoint, lost, left) in
        [(false, &[4][..], 3), (false, &[4, 8], 3), (true, &[8], 7), (true, &[2, 9], 8), (true, &[7, 8], 6)]
    {
        let fixture = with_lost(has_checkpoint, lost);
        let error = fixture.open(SMALL).unwrap_err();
        assert!(matches!(error, DurableError::Lost { .. }), "{error}");
        let first = lost.iter().find(|at| !has_checkpoint || **at > 6).unwrap();
        assert!(error.to_string().contains(&first.to_string()), "{error}");
        fixture.open(SMALL).unwrap_err();
        let (store, recovered) = fixture.open(DurableOptions { give_up_lost: true, ..SMALL }).unwrap();
        assert!(!recovered.given_up.is_empty());
        assert_eq!(store.get(b"k").unwrap(), format!("<value-{left}>"), "{lost:?}");
        store.put(b"k", b"goes on").unwrap();
        let state = state_of(&store);
        assert_eq!(state.0, Index::new(left + 1));
        drop(store);
        let (store, recovered) = fixture.open(SMALL).unwrap();
        assert!(recovered.given_up.is_empty());
        assert_eq!(state_of(&store), state);
    }
}

#[test]
fn entries_that_the_checkpoint_covers_are_not_lost() {
    let fixture = with_lost(true, &[2, 3, 6]);
    let (store, recovered) = fixture.open(SMALL).unwrap();
    assert!(recovered.log.is_damaged() && recovered.given_up.is_empty());
    assert_eq!(store.get(b"k").unwrap(), "<value-10>");
    store.put(b"k", b"goes on").unwrap();
    drop(store);
    let (_, recovered) = fixture.open(SMALL).unwrap();
    assert!(!recovered.log.is_damaged(), "the damaged entries are removed");
}

#[test]
fn a_checkpoint_without_its_log_is_refused_unless_later_writes_are_given_up() {
    let fixture = with_lost(true, &[]);
    let secret = fixture.open(SMALL).map(|(store, _)| secret_of(&store)).unwrap();
    fixture.files(".wal").iter().for_each(|path| fs::remove_file(path).unwrap());
    for _ in 0..2 {
        let error = fixture.open(SMALL).unwrap_err();
        let expected = (Index::ZERO, Index::new(6));
        assert!(
            matches!(error, DurableError::LogEndsEarly { log_last, checkpoint, .. } if (log_last, checkpoint) == expected),
            "{error}"
        );
    }
    let (store, recovered) = fixture.open(DurableOptions { give_up_lost: true, ..SMALL }).unwrap();
    assert_eq!((recovered.last, recovered.given_up.len()), (Index::new(6), 1));
    assert_eq!(secret_of(&store), secret, "the checkpoint holds the secret");
    store.put(b"k", b"goes on").unwrap();
    drop(store);
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!((store.get(b"k").unwrap(), secret_of(&store)), ("goes on".into(), secret));
}

/// Each batch of the log holds the secret.
#[test]
fn the_secret_is_lost_only_with_all_writes() {
    let fixture = with_lost(false, &[]);
    let secret = fixture.open(SMALL).map(|(store, _)| secret_of(&store)).unwrap();
    let [segment] = fixture.files(".wal").try_into().unwrap();
    let spoil = |copies| {
        let mut bytes = fs::read(&segment).unwrap();
        for _ in 0..copies {
            let at = bytes.windows(32).position(|window| window == secret);
            let Some(at) = at else { break };
            bytes[at] ^= 1;
        }
        fs::write(&segment, bytes).unwrap();
    };
    spoil(1);
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!((secret_of(&store), store.get(b"k").unwrap()), (secret, "<value-10>".into()));
    drop(store);
    for path in fixture.files(".wal") {
        let bytes = fs::read(&path).unwrap();
        fs::write(&path, bytes.iter().map(|byte| byte ^ 1).collect::<Vec<_>>()).unwrap();
    }
    fixture.open(SMALL).unwrap_err();
}

/// A checkpoint after the sixth of ten entries and one after the last, which is corrupt.
fn with_damaged_newest() -> (Fixture, PathBuf) {
    let fixture = with_lost(true, &[]);
    let (store, _) = fixture.open(SMALL).unwrap();
    store.checkpoint().unwrap();
    store.close().unwrap();
    let newest = fixture.checkpoints().pop().unwrap();
    flip(&newest, 200);
    (fixture, newest)
}

/// The corrupt checkpoint covered entries that are not in the log. They are lost, although the log
/// itself shows no lost range.
#[test]
fn a_log_that_ends_before_a_damaged_checkpoint_is_refused() {
    let (fixture, newest) = with_damaged_newest();
    fixture.open(SMALL).unwrap();
    let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    let (mut log, _) = kv_wal::Log::open(fixture.path(), options).unwrap();
    log.truncate_suffix(Index::new(8)).unwrap();
    log.close().unwrap();
    let error = fixture.open(SMALL).unwrap_err();
    let expected = (Index::new(8), Index::new(10));
    assert!(
        matches!(error, DurableError::LogEndsEarly { log_last, checkpoint, .. } if (log_last, checkpoint) == expected),
        "{error}"
    );
    let (store, recovered) = fixture.open(DurableOptions { give_up_lost: true, ..SMALL }).unwrap();
    assert_eq!((recovered.last, recovered.given_up.len()), (Index::new(8), 1));
    assert_eq!(store.get(b"k").unwrap(), "<value-8>");
    assert!(!newest.exists());
    drop(store);
    fixture.open(SMALL).unwrap();
}

/// The corruption was a read error that is gone at the next opening. Data that was given up must
/// not replace what was written since.
#[test]
fn a_checkpoint_that_was_given_up_does_not_come_back() {
    let (fixture, newest) = with_damaged_newest();
    fixture.files(".wal").iter().for_each(|path| fs::remove_file(path).unwrap());
    let (store, recovered) = fixture.open(DurableOptions { give_up_lost: true, ..SMALL }).unwrap();
    assert_eq!(recovered.last, Index::new(6));
    (0..5).for_each(|_| drop(store.apply(&Op::Append { key: b"new", value: b"x" }).unwrap()));
    let state = state_of(&store);
    drop(store);
    if newest.exists() {
        flip(&newest, 200);
    }
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!(state_of(&store), state);
    assert_eq!(fixture.files(".given-up").len(), 1, "its data is kept for the operator");
}

/// The version of the identity in the log and in each checkpoint, oldest first.
fn versions(fixture: &Fixture) -> (u8, Vec<u8>) {
    let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    let (log, _) = kv_wal::Log::open(fixture.path(), options).unwrap();
    let of_checkpoint = |path| checkpoint::read(&mut fs::File::open(path).unwrap()).unwrap().1.blob[4];
    (log.state().unwrap()[4], fixture.checkpoints().into_iter().map(of_checkpoint).collect())
}

/// Release 0.1.6 refuses the versions above 8.
#[test]
fn a_restored_directory_has_a_version_that_the_previous_release_opens() {
    let (source, _) = old_store();
    let backup = source.path().join("backup");
    source.open(SMALL).unwrap().0.backup(&backup).unwrap();
    let restored = Fixture::new();
    DurableStore::restore(restored.path(), &mut fs::File::open(backup).unwrap()).unwrap();
    assert_eq!(versions(&restored), (8, vec![8, 8]));
}

/// Release 0.1.0 refuses every version but 1. It opens a directory as long as it knows all ops.
#[test]
fn the_first_op_of_a_feature_level_raises_the_version_of_the_directory() {
    let fixture = Fixture::new();
    let in_store = |work: &dyn Fn(&DurableStore)| {
        let (store, _) = fixture.open(SMALL).unwrap();
        work(&store);
        store.close().unwrap();
    };
    in_store(&|store| {
        store.put(b"k", b"v").unwrap();
        store.checkpoint().unwrap();
    });
    assert_eq!(versions(&fixture), (1, vec![1]));
    in_store(&|store| drop(store.apply_many(&[Op::Get { key: b"k" }, Op::Clock, Op::Clear]).unwrap()));
    assert_eq!(versions(&fixture), (2, vec![1]));
    in_store(&|store| {
        store.put(b"k", b"v").unwrap();
        store.checkpoint().unwrap();
    });
    assert_eq!(versions(&fixture), (2, vec![1, 2]), "the version does not go back");

    // The log is lost, and with it the version.
    fixture.files(".wal").iter().for_each(|path| fs::remove_file(path).unwrap());
    let give_up_lost = DurableOptions { give_up_lost: true, ..SMALL };
    drop(fixture.open(give_up_lost).unwrap());
    assert_eq!(versions(&fixture), (2, vec![1, 2]), "the checkpoint has it");
}

/// Release 0.1.2 knows the op, but would replay it with another effect.
#[test]
fn a_range_of_members_needs_version_5_of_the_directory() {
    use std::ops::Bound::{Included, Unbounded};

    use crate::Outcome;
    use crate::base::score::Score;
    use crate::types::sorted_set::{SortedRange, SortedSetOp, SortedSetRef};

    let fixture = Fixture::new();
    let (store, _) = fixture.open(SMALL).unwrap();
    let members = vec![(&b"a"[..], Score::ZERO), (b"b", Score::ONE), (b"c", Score::ONE)];
    store.apply(&SortedSetOp::Add { members, condition: Default::default() }.on(b"z")).unwrap();
    store.close().unwrap();
    assert_eq!(versions(&fixture).0, 4);
    let (store, _) = fixture.open(SMALL).unwrap();
    let remove = SortedSetOp::RemoveRange(SortedRange::Members(Included(b"c"), Unbounded));
    assert_eq!(store.apply(&remove.on(b"z")).unwrap(), Outcome::Count(1));
    store.close().unwrap();
    assert_eq!(versions(&fixture).0, 5);
    let (store, _) = fixture.open(SMALL).unwrap();
    assert_eq!(SortedSetRef::of(store.view().get(b"z")).unwrap().len(), 2, "the replay has the same effect");
}

#[test]
fn a_log_with_an_older_version_than_its_checkpoint_gets_the_newer_one() {
    let (fixture, _) = old_store();
    let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    let (mut log, _) = kv_wal::Log::open(fixture.path(), options).unwrap();
    let mut state = log.state().unwrap().to_vec();
    assert_eq!(std::mem::replace(&mut state[4], 1), 2);
    log.append(&[], Some(&state)).unwrap();
    log.close().unwrap();
    drop(fixture.open(SMALL).unwrap());
    assert_eq!(versions(&fixture), (2, vec![2, 2]));
}

#[test]
fn a_directory_of_a_newer_release_is_refused_by_name_and_not_changed() {
    let (fixture, _) = old_store();
    let options = kv_wal::Options::default().with_segment_bytes(64 << 10);
    let (mut log, _) = kv_wal::Log::open(fixture.path(), options).unwrap();
    let mut state = log.state().unwrap().to_vec();
    state[4] = 10;
    log.append(&[], Some(&state)).unwrap();
    log.close().unwrap();
    let files = || {
        let mut files: Vec<_> = fs::read_dir(fixture.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files.into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect::<Vec<_>>()
    };
    let before = files();
    for options in [SMALL, DurableOptions { give_up_lost: true, ..SMALL }] {
        let error = fixture.open(options).unwrap_err();
        assert!(matches!(error, DurableError::Version { found: 10, supported: 9, .. }), "{error}");
        assert!(error.to_string().contains("written by a newer release"), "{error}");
        assert!(files() == before, "the files have changed");
    }
}

#[test]
fn a_collection_raises_the_version_to_4_and_survives_in_log_and_checkpoint() {
    let fixture = Fixture::new();
    for (member, count) in [(b"a", 1), (b"b", 2), (b"c", 3)] {
        let (store, _) = fixture.open(SMALL).unwrap();
        store.apply(&crate::types::set::op::SetOp::Add { members: vec![member] }.on(b"k")).unwrap();
        assert_eq!(crate::types::set::SetRef::of(store.view().get(b"k")).unwrap().len(), count);
        assert_eq!((store.get(b"k"), store.get_stored(b"k").unwrap().kind), (None, crate::Kind::Set));
        if count == 2 {
            store.checkpoint().unwrap();
        }
        store.close().unwrap();
        assert_eq!(versions(&fixture).0, 4);
    }
}
