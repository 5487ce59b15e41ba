//! Each test makes the directory of a node, and recovers it.

use std::fs;

use bytes::{Bytes, BytesMut};
use kv_wal::{Kind, Log, Options};
use tempfile::TempDir;

use super::survivor::Tail;
use super::*;
use crate::driver::config::{ReplicaConfig, StartError};
use crate::driver::handle::replica::Replica;
use crate::driver::state::replicated::SessionCommand;
use crate::testing::Counter;
use crate::transport::memory::MemoryNetwork;
use crate::types::{Entry, Term, kind};

fn config(dir: &Path) -> ReplicaConfig {
    let mut config = ReplicaConfig::new(1, dir, [(1, "one")]);
    config.log_segment_bytes = 1 << 20;
    config
}

async fn open(dir: &Path) -> Result<Replica<Counter>, StartError> {
    Replica::open(config(dir), MemoryNetwork::new().transport("one")).await
}

/// The directory of a node that has counted to 9. Each command is an entry in a batch of its own.
async fn counted_to_nine() -> TempDir {
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = open(dir.path()).await.expect("it starts");
    for number in 1..=9 {
        assert_eq!(node.write(Bytes::from(format!("<command-{number}>"))).await, Ok(number));
    }
    node.shutdown().await;
    dir
}

async fn recover(dir: &Path, give_up_from: Option<Index>) -> Result<Recovered, RecoverError> {
    let options = RecoverOptions { give_up_from, ..RecoverOptions::new(dir) };
    crate::recovery::recover::<Counter>(options, MemoryNetwork::new().transport("one")).await
}

fn plan(dir: &Path) -> Result<RecoveryPlan, RecoverError> {
    crate::recovery::plan::<Counter>(dir)
}

/// Starts the node, and returns the result of one more command.
async fn next_count(dir: &Path) -> u64 {
    let node = open(dir).await.expect("it starts");
    let count = node.write(Bytes::from_static(b"next")).await.expect("confirmed");
    node.shutdown().await;
    count
}

/// Flips a bit of each of these texts in the files of a log.
fn spoil(log: &Path, texts: &[&str]) {
    let mut spoiled = 0;
    for file in fs::read_dir(log).expect("a log").map(|file| file.expect("a file").path()) {
        let mut bytes = fs::read(&file).expect("readable");
        for text in texts {
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
                bytes[at] ^= 1;
                spoiled += 1;
            }
        }
        fs::write(&file, bytes).expect("writable");
    }
    assert_eq!(spoiled, texts.len(), "each text is in the log once");
}

/// The names and bytes of all files.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("its name").path()) {
        if path.is_dir() { found.extend(content(&path)) } else { found.push((path.clone(), fs::read(&path).unwrap())) }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "fills and recovers a real directory"]
async fn a_plan_changes_nothing_and_the_whole_log_is_kept() {
    let dir = counted_to_nine().await;
    let before = content(dir.path());
    let plan = plan(dir.path()).expect("readable");
    assert_eq!(content(dir.path()), before);
    assert_eq!((plan.id, &plan.lost[..], plan.last), (NodeId::new(1), &[][..], plan.log_last));
    assert_eq!(plan.committed, plan.last.index, "it was the only voter");
    let member = RecoveryMember { id: plan.id, is_voter: true, addresses: vec!["one".to_owned()] };
    assert_eq!(plan.members, [member]);

    let refused = recover(dir.path(), Some(plan.last.index)).await;
    assert!(matches!(refused, Err(RecoverError::NotLost { .. })));
    let recovered = recover(dir.path(), None).await.expect("recovered");
    assert_eq!((recovered.id, recovered.last.index), (plan.id, plan.last.index));
    assert_eq!(next_count(dir.path()).await, 10);
    assert_eq!(next_count(&recovered.old_files).await, 10, "one can go back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_is_left_alone() {
    let dir = counted_to_nine().await;
    let node = open(dir.path()).await.expect("it starts");
    assert!(matches!(plan(dir.path()), Err(RecoverError::InUse { .. })));
    assert!(matches!(recover(dir.path(), None).await, Err(RecoverError::InUse { .. })));
    node.shutdown().await;
    assert!(plan(dir.path()).is_ok());
}

/// A leader has written the entry, and was lost before it could commit or apply it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "fills and recovers a real directory"]
async fn an_entry_that_was_never_committed_is_kept() {
    let dir = counted_to_nine().await;
    let Survivor { state, .. } = Survivor::<Counter>::read(dir.path()).expect("readable");
    let (session, _, sequence) = state.session(NodeId::new(1)).expect("it has written");
    let command = SessionCommand::new(kind::COMMAND, session, sequence + 1, "late".into());
    let id = id(state.applied.term.get() + 1, state.applied.index.get() + 1);
    let entry = Entry::encode(&mut BytesMut::new(), id, 0, kind::COMMAND, &command.payload().concat());
    let (mut log, _) =
        Log::open(&dir.path().join("log"), Options::default().with_segment_bytes(1 << 20)).expect("it opens");
    log.append(&[entry], None).expect("taken");
    log.close().expect("synced");
    assert_eq!(recover(dir.path(), None).await.expect("recovered").last, id);
    assert_eq!(next_count(dir.path()).await, 11);
}

/// Stops before each step in turn. The old directory is usable, or the next attempt finishes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "fills and recovers a real directory"]
async fn a_recovery_can_be_interrupted_at_every_step() {
    let dir = counted_to_nine().await;
    fs::create_dir_all(dir.path().join("recovery.tmp/log")).expect("created");
    assert_eq!(next_count(dir.path()).await, 10, "while the new files are written, the old ones are in use");

    for moves in 0.. {
        let old = plan(dir.path()).expect("readable");
        let survivor = Survivor::<Counter>::read(dir.path()).expect("readable");
        replace::write_new(dir.path(), survivor).expect("written");
        let mut done = 0;
        while done < moves && replace::move_next(dir.path()).expect("moved") {
            done += 1;
        }
        assert!(matches!(plan(dir.path()), Err(RecoverError::Unfinished { .. })), "after {done} moves");
        assert!(matches!(open(dir.path()).await, Err(StartError::Unfinished { .. })), "after {done} moves");
        let recovered = recover(dir.path(), None).await.expect("finished");
        assert_eq!(recovered.last.index, old.last.index);
        assert_eq!(plan(&recovered.old_files).expect("readable"), old, "the old directory is whole");
        assert_eq!(next_count(dir.path()).await, 11 + moves, "after {done} moves");
        if done < moves {
            assert_eq!(done, 7, "three old names, three new ones, and the directory of the old ones");
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "fills and recovers a real directory"]
async fn entries_after_damage_are_given_up_only_on_request() {
    let dir = counted_to_nine().await;
    let whole = plan(dir.path()).expect("readable");
    spoil(&dir.path().join("log"), &["<command-4>", "<command-7>"]);
    let plan = plan(dir.path()).expect("readable");
    let first = plan.lost[0].first;
    assert_eq!(plan.lost.len(), 2);
    assert_eq!((plan.log_last, plan.last.index), (whole.last, first.prev()));
    for wrong in [first.prev(), first.next()] {
        assert!(matches!(recover(dir.path(), Some(wrong)).await, Err(RecoverError::NotLost { .. })));
    }
    let refused = recover(dir.path(), None).await.expect_err("it is damaged");
    assert!(matches!(refused, RecoverError::Damaged { lost, .. } if lost == plan.lost[0]), "{refused}");
    recover(dir.path(), Some(first)).await.expect("recovered");
    assert_eq!(next_count(dir.path()).await, 4, "three commands are before the damage");
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}

/// Reads a log after entry `base` of term 1 up to entry 9. Entries from 6 on are of term 3. These
/// texts in it are corrupt: `<entry-4>` is in the payload of entry 4, and `<state-4>` in the header
/// of its batch.
fn tail_after(checkpoint: EntryId, base: u64, damaged: &[&str]) -> (u64, Vec<(u64, Option<u64>)>) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (mut log, _) = Log::open(dir.path(), Options::default().with_segment_bytes(1 << 20)).expect("it opens");
    log.reset(id(1, base)).expect("reset");
    for at in base + 1..=9 {
        let (term, payload) = (if at < 6 { 1 } else { 3 }, format!("<entry-{at}>"));
        let entry = Entry::encode(&mut BytesMut::new(), id(term, at), 0, Kind(0), payload.as_bytes());
        log.append(&[entry], Some(format!("<state-{at}>").as_bytes())).expect("taken");
        log.sync().expect("synced");
    }
    drop(log);
    spoil(dir.path(), damaged);
    let tail = Tail::after(checkpoint, &kv_wal::scan(dir.path()).expect("readable")).expect("readable");
    let lost = tail.lost.iter().map(|lost| (lost.first.get(), lost.last.map(Index::get)));
    (tail.end.get(), lost.collect())
}

/// Every row of the table in `survivor`.
#[test]
#[ignore = "writes and syncs many batches"]
fn the_log_after_a_checkpoint() {
    for (checkpoint, base, damaged, end, lost) in [
        (id(1, 5), 0, &[][..], 10, vec![]),
        (id(1, 5), 5, &[], 10, vec![]),
        (id(3, 9), 0, &[], 10, vec![]),
        // The checkpoint is newer than the log.
        (id(3, 12), 0, &[], 13, vec![]),
        (id(4, 8), 0, &[], 9, vec![]),
        (id(4, 5), 0, &["<entry-4>", "<entry-5>"], 6, vec![]),
        // The log begins too late.
        (id(1, 3), 5, &[], 4, vec![(4, Some(5))]),
        (id(1, 3), 5, &["<entry-7>"], 4, vec![(4, Some(5)), (7, Some(7))]),
        // Entries are corrupt.
        (id(1, 5), 0, &["<entry-2>", "<entry-3>"], 10, vec![]),
        (id(1, 5), 0, &["<entry-4>", "<entry-5>"], 10, vec![]),
        (id(1, 5), 0, &["<entry-5>", "<entry-6>"], 6, vec![(6, Some(6))]),
        (id(1, 5), 0, &["<entry-8>"], 8, vec![(8, Some(8))]),
        (id(1, 5), 0, &["<state-9>"], 9, vec![(9, None)]),
        (id(3, 12), 0, &["<state-9>"], 13, vec![(13, None)]),
    ] {
        let found = tail_after(checkpoint, base, damaged);
        assert_eq!(found, (end, lost), "checkpoint {checkpoint}, log after {base}, damaged {damaged:?}");
    }
}
