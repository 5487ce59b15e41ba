use kv_wal::fs::RealFs;

use super::*;
use crate::driver::state::replicated::{SessionCommand, session_payload};
use crate::driver::test_util::{Counter, Reset, entry, state_at};
use crate::planted::assert_found;
use crate::types::kind;

/// An older copy of the disk is started twice. The second process finds the session of the
/// first one in the log, and must not continue it.
#[test]
fn a_process_never_continues_the_session_of_an_earlier_one() {
    let (node, seen) = (NodeId::new(1), 9 << 32 | 7);
    let asked_with = |nonce: u64, entries: Vec<Entry>| {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(3)));
        let (core, mut events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let mut applier = Applier::<Counter, _>::new(shared, Reset, checkpoints, core, (node, nonce), u64::MAX);
        assert_eq!(applier.work(ApplyTask::Entries(vec![entries.into()])), Ok(()));
        let events: Vec<NodeEvent> = std::iter::from_fn(|| events.try_recv().ok()).collect();
        assert!(
            !events.iter().any(|event| matches!(event, NodeEvent::SessionOpen(_))),
            "no session belongs to this process"
        );
        match events[..] {
            [NodeEvent::SessionReplaced { nonce }] => nonce,
            _ => panic!("it requests one new session"),
        }
    };
    let session = |at, nonce| entry(at, kind::SESSION, &session_payload(node, nonce));
    let first = asked_with(1 << 32 | 5, vec![session(4, seen)]);
    assert!(first > seen);
    let second = asked_with(2 << 32 | 6, vec![session(4, seen), session(5, first)]);
    assert!(second > seen && second != first);
}

/// Until the majority's hash is known, its own would count, although it may be that of a copy.
#[test]
fn a_replica_that_differs_reports_a_mark_only_after_the_majority() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let shared = Arc::new(Shared::new(state_at(3)));
    let (core, mut events) = CoreSender::channel();
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
    let mut reported = |entry: Entry| {
        assert_eq!(applier.work(ApplyTask::Entries(vec![vec![entry].into()])), Ok(()));
        let marked = |event| if let NodeEvent::Marked(index, _) = event { Some(index.get()) } else { None };
        std::iter::from_fn(|| events.try_recv().ok()).filter_map(marked).collect::<Vec<_>>()
    };
    let agreed = |index: u64, hash| Agreed { index: Index::new(index), hash }.encode();
    assert_eq!(reported(entry(4, kind::MARK, b"")), [4]);
    assert_eq!(reported(entry(5, kind::AGREED, &agreed(4, [9; 32]))), [4], "the leader may not know it yet");
    assert!(reported(entry(6, kind::MARK, b"")).is_empty());
    let hash = shared.hash_at(Index::new(6)).expect("noted");
    assert_eq!(reported(entry(7, kind::AGREED, &agreed(6, hash))), [6]);
    assert_eq!(reported(entry(8, kind::MARK, b"")), [8], "its state is as good as any again");
}

/// The checkpoints of the wrong state must never be loaded again.
#[test]
fn a_wrong_state_is_replaced_together_with_its_checkpoints() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let shared = Arc::new(Shared::new(state_at(10)));
    let (core, mut events) = CoreSender::channel();
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    // One of them ends with the same entry as the received one. Another one was received for
    // later entries, and the log may begin after it.
    for written in [7, 8, 10, 15].map(state_at) {
        checkpoints.write::<Counter>(written.machine.view(), &written.replication_state(), None).expect("written");
    }
    let wrong = std::fs::read(checkpoints.path(state_at(10).applied)).expect("readable");
    let own = checkpoints.clone();
    let mut applier = Applier::new(shared.clone(), Reset, own, core, (NodeId::new(1), 1), u64::MAX);
    shared.note_hash(Index::new(9), [1; 32]);
    shared.is_diverged.store(true, Ordering::Release);
    assert_eq!(applier.work(ApplyTask::Replace(received(&checkpoints, 7))), Ok(()));
    assert_eq!(checkpoints.list().expect("listed"), [15, 7].map(|at| state_at(at).applied));
    assert_eq!(std::fs::read(checkpoints.path(state_at(7).applied)).expect("readable"), b"received");
    let kept = checkpoints.path(state_at(10).applied).with_extension("replaced");
    assert_eq!(std::fs::read(kept).expect("the last one is kept"), wrong);
    assert_eq!((shared.applied(), shared.hash_at(Index::new(9))), (Index::new(7), None));
    let mut told = std::iter::from_fn(|| events.try_recv().ok());
    assert!(told.any(|event| matches!(event, NodeEvent::StateReplaced)));
    let later: Entries = (8..=12).map(|at| entry(at, kind::NOOP, b"")).collect();
    assert_eq!(applier.work(ApplyTask::Entries(vec![later])), Ok(()));
    assert_eq!(shared.applied(), Index::new(12));
}

#[test]
fn commands_after_an_older_replacement_are_executed_again() {
    assert_found(Mistake::ReplacedStateMixesIndexes, "commands are missing", || {
        let dir = tempfile::tempdir().expect("temporary directory");
        let shared = Arc::new(Shared::new(state_at(7)));
        let (core, _events) = CoreSender::channel();
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let received = received(&checkpoints, 7);
        let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
        let command = SessionCommand::new(kind::COMMAND, 8, 1, "count".into()).payload().concat();
        let log = vec![entry(8, kind::SESSION, &session_payload(NodeId::new(2), 1)), entry(9, kind::COMMAND, &command)];
        assert_eq!(applier.work(ApplyTask::Entries(vec![log.clone().into()])), Ok(()));
        shared.is_diverged.store(true, Ordering::Release);
        assert_eq!(applier.work(ApplyTask::Replace(received)), Ok(()));
        assert_eq!(applier.work(ApplyTask::Entries(vec![log.into()])), Ok(()));
        assert_eq!(shared.look().machine.count(), 1, "commands are missing from the new state");
    });
}

fn received(checkpoints: &CheckpointDir, applied: u64) -> Received<Counter> {
    let mut file = checkpoints.create().expect("created");
    std::io::Write::write_all(&mut file, b"received").expect("written");
    Received { state: Box::new(state_at(applied)), file: Some(file) }
}

/// This node serves requests again, so its state must not go back.
#[test]
fn a_state_that_turns_out_to_be_right_is_not_replaced() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let shared = Arc::new(Shared::new(state_at(10)));
    let (core, mut events) = CoreSender::channel();
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    let received = received(&checkpoints, 7);
    let mut applier = Applier::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
    assert_eq!(applier.work(ApplyTask::Replace(received)), Ok(()));
    assert_eq!(shared.applied(), Index::new(10));
    assert!(matches!(events.try_recv(), Ok(NodeEvent::StateReplaced)));
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0, "the received file is gone");
    // The core knows only that the state went back.
    let pieces = [8..=9, 10..=12, 13..=13].map(|piece| piece.map(|at| entry(at, kind::NOOP, b"")).collect());
    assert_eq!(applier.work(ApplyTask::Entries(pieces.to_vec())), Ok(()));
    assert_eq!(shared.applied(), Index::new(13));
    assert_eq!(applier.work(ApplyTask::Stored { first: Index::new(8), last: Index::new(13) }), Ok(()));
}

#[test]
fn entries_before_a_received_checkpoint_are_not_applied() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let shared = Arc::new(Shared::new(state_at(3)));
    let (core, _events) = CoreSender::channel();
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    let mut applier =
        Applier::<Counter, _>::new(shared.clone(), Reset, checkpoints, core, (NodeId::new(1), 1), u64::MAX);
    let entries = |range: std::ops::RangeInclusive<u64>| {
        ApplyTask::Entries(vec![range.map(|at| entry(at, kind::NOOP, b"")).collect()])
    };
    for task in [
        ApplyTask::Stored { first: Index::new(4), last: Index::new(9) },
        entries(10..=12),
        ApplyTask::Restore(Received { state: Box::new(state_at(20)), file: None }),
        entries(21..=22),
    ] {
        assert_eq!(applier.work(task), Ok(()));
    }
    assert_eq!(shared.applied(), Index::new(22));
}
