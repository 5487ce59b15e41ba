use std::cell::RefCell;
use std::collections::VecDeque;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::channel;

use bytes::Bytes;
use kv_wal::fs::RealFs;
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedReceiver;

use super::*;
use crate::driver::test_util::{Counter, state_at};
use crate::types::{Incarnation, Index, NodeId, Term};

const LEADER: Member = Member::new(NodeId::new(2), Incarnation::new(1));
const FOLLOWER: Member = Member::new(NodeId::new(3), Incarnation::new(1));

const REQUEST: SendSnapshot =
    SendSnapshot { to: FOLLOWER, term: Term::new(1), connection: 1, wanted: None, needed: Index::ZERO };

fn stored(piece: InstallSnapshot) -> SnapshotTask {
    let room = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one is free");
    SnapshotTask::Piece { from: LEADER, piece, replaces_state: false, tell: Box::new(drop), _room: room }
}

fn piece_of(message: Message) -> InstallSnapshot {
    match message {
        Message::InstallSnapshot(piece) => piece,
        _ => panic!("only pieces are sent"),
    }
}

fn write(checkpoints: &CheckpointDir, applied: u64) {
    let state = state_at(applied);
    checkpoints.write::<Counter>(state.machine.view(), &state.replication_state(), None).expect("written");
}

/// The file of a checkpoint of `applied` entries, as a leader sends it.
fn whole(applied: u64) -> InstallSnapshot {
    let dir = tempfile::tempdir().expect("temporary directory");
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    write(&checkpoints, applied);
    let Outgoing { last, file_bytes, file, .. } =
        checkpoints.open_newest(Index::ZERO, Index::ZERO).expect("readable").expect("just written");
    let mut data = vec![0; file_bytes as usize];
    file.read_exact_at(&mut data, 0).expect("readable");
    InstallSnapshot {
        term: Term::new(1),
        connection: 1,
        last,
        file_bytes,
        offset: 0,
        data: Bytes::from(data),
        is_short: false,
    }
}

#[test]
fn the_rate_is_limited_only_while_commands_arrive() {
    let (counters, mut pace) =
        (Counters::default(), Pace { bytes_per_second: 1 << 20, passed: 0, executed: 0, owed: 0.0 });
    let mut passed = 0;
    let mut pause = |more: u64, commands| {
        passed += more;
        counters.commands_executed.add(commands);
        pace.pause(passed, &counters).as_millis()
    };
    assert_eq!(pause(0, 0), 0);
    assert_eq!(pause(1 << 20, 0), 0, "there are no commands");
    assert_eq!(pause(0, 1), 0, "nothing was sent");
    assert_eq!(pause(1 << 19, 0), 500);
    assert_eq!(pause(1 << 19, 0), 0, "no command since");
    for (more, ms) in [(5 << 18, 1000), (5 << 18, 1000), (1, 500)] {
        assert_eq!(pause(more, 1), ms, "a pause beyond the longest one is made up later");
    }
}

#[test]
fn nothing_is_received_until_the_last_state_is_taken() {
    let mut node = Node::with_checkpoint(0);
    let slot = node.transfer.received.clone();
    let mut receive = |applied| {
        node.transfer.work(stored(whole(applied)));
        match node.events.try_recv() {
            Ok(NodeEvent::Snapshot { progress: SnapshotProgress::Received { last, .. }, .. }) => Some(last),
            Ok(_) => panic!("the checkpoint is complete"),
            Err(_) => None,
        }
    };
    let last = receive(5).expect("received");
    assert_eq!(receive(9), None);
    assert_eq!(slot.lock().take().expect("there with its event").state.applied, last);
    let last = receive(9).expect("received");
    assert_eq!(slot.lock().take().expect("there with its event").state.applied, last);
}

#[test]
fn a_damaged_checkpoint_is_detected_when_refused_and_the_previous_one_is_sent() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    [5, 9].into_iter().for_each(|applied| write(&checkpoints, applied));
    let Outgoing { last: newest, file_bytes, .. } =
        checkpoints.open_newest(Index::ZERO, Index::ZERO).expect("readable").expect("there are two");
    std::fs::write(checkpoints.path(newest), vec![0xff; file_bytes as usize]).expect("writable");

    let (shared, received) = (Arc::new(Shared::new(state_at(9))), ReceivedSlot::default());
    let (queue, ending) = start::<Counter>(checkpoints, shared, received, CoreSender::channel().0, u64::MAX, None);
    let (sent, pieces) = channel();
    let request = || {
        let sent = sent.clone();
        SnapshotTask::Send { request: REQUEST, send: Box::new(move |message| drop(sent.send(message))) }
    };
    [request(), SnapshotTask::Verify(newest), request()].into_iter().for_each(&queue);
    drop(queue);
    ending();
    drop(sent);
    let indexes = pieces.iter().map(|message| piece_of(message).last.index.get());
    assert_eq!(indexes.collect::<Vec<_>>(), [9, 5]);
}

#[test]
fn a_leader_sends_no_checkpoint_while_its_hash_is_in_doubt() {
    let mut leader = Node::with_checkpoint(5);
    for is_outvoted in [true, false] {
        leader.transfer.shared.is_outvoted.store(is_outvoted, Ordering::Release);
        assert_eq!(leader.answer(&REQUEST).is_empty(), is_outvoted);
    }
}

#[test]
fn a_checkpoint_that_ends_too_early_is_not_sent_and_a_newer_one_is_requested() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    write(&checkpoints, 5);
    let mut leader = Node::of(checkpoints, dir, 5);
    for (needed, is_sent) in [(5, true), (6, false)] {
        let needed = Index::new(needed);
        assert_eq!(leader.answer(&SendSnapshot { needed, ..REQUEST }).len(), usize::from(is_sent));
        let wanted = leader.events.try_recv();
        assert_eq!(matches!(wanted, Ok(NodeEvent::CheckpointWanted { needed: at }) if at == needed), !is_sent);
    }
}

#[test]
fn a_checkpoint_that_a_majority_has_confirmed_is_preferred() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    [5, 9].into_iter().for_each(|applied| write(&checkpoints, applied));
    let mut leader = Node::of(checkpoints, dir, 9);
    for (agreed, needed, sent) in [(0, 0, 9), (4, 0, 9), (5, 0, 5), (8, 5, 5), (8, 6, 9), (9, 0, 9)] {
        leader.transfer.shared.has_agreed(Index::new(agreed));
        let pieces = leader.answer(&SendSnapshot { needed: Index::new(needed), ..REQUEST });
        assert_eq!(pieces[0].last.index.get(), sent, "agreed {agreed}, needed {needed}");
    }
}

/// A node that sends checkpoints in pieces of 16 bytes.
struct Node {
    transfer: CheckpointTransfer<Counter>,
    events: UnboundedReceiver<NodeEvent>,
    _dir: TempDir,
}

const FEW_BYTES: u64 = 16;

impl Node {
    /// A node with a checkpoint of this many entries, or without one if it is zero.
    fn with_checkpoint(applied: u64) -> Node {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        if applied > 0 {
            write(&checkpoints, applied);
        }
        Node::of(checkpoints, dir, applied)
    }

    fn of(checkpoints: CheckpointDir, dir: TempDir, applied: u64) -> Node {
        let (core, events) = CoreSender::channel();
        let shared = Arc::new(Shared::new(state_at(applied)));
        let transfer = CheckpointTransfer::new(checkpoints, shared, ReceivedSlot::default(), core, FEW_BYTES);
        Node { transfer, events, _dir: dir }
    }

    /// The pieces that it sends for a request.
    fn answer(&mut self, request: &SendSnapshot) -> Vec<InstallSnapshot> {
        let pieces = RefCell::new(Vec::new());
        self.transfer.send(request, &|message| pieces.borrow_mut().push(piece_of(message)));
        pieces.into_inner()
    }

    /// The pieces that it sends when a follower requests a checkpoint from this offset on.
    fn sent(&mut self, wanted: Option<(EntryId, u64)>) -> Vec<InstallSnapshot> {
        self.answer(&SendSnapshot { wanted, ..REQUEST })
    }
}

#[test]
fn a_file_stays_open_until_its_last_piece_is_requested_and_reopens_if_that_is_lost() {
    let mut leader = Node::with_checkpoint(5);
    let begun = leader.sent(None).pop().expect("there is one");
    assert_eq!((begun.data.len(), leader.transfer.outgoing.len()), (0, 1));
    let last_piece = (begun.file_bytes - 1) / FEW_BYTES * FEW_BYTES;
    for _ in 0..3 {
        let sent = leader.sent(Some((begun.last, last_piece))).pop().expect("one piece");
        assert_eq!((sent.offset, sent.offset + sent.data.len() as u64), (last_piece, begun.file_bytes));
        assert!(leader.transfer.outgoing.is_empty());
    }
    leader.sent(None);
    leader.answer(&SendSnapshot { to: Member::new(FOLLOWER.id, Incarnation::new(9)), ..REQUEST });
    assert_eq!(leader.transfer.outgoing.len(), 1, "the follower has another disk now");
    leader.transfer.work(SnapshotTask::Stop);
    assert!(leader.transfer.outgoing.is_empty(), "this node is no longer the leader");
}

#[test]
fn each_answer_allows_more_pieces_up_to_a_limit() {
    let mut leader = Node::with_checkpoint(5);
    let begun = leader.sent(None).pop().expect("there is one");
    let mut sent = |held| {
        let pieces = leader.sent(Some((begun.last, held * FEW_BYTES)));
        pieces.iter().map(|piece| piece.offset / FEW_BYTES).collect::<Vec<_>>()
    };
    assert_eq!(sent(0), [0, 1]);
    assert_eq!(sent(1), [2, 3]);
    assert_eq!(sent(2), [4, 5]);
    assert_eq!(sent(2), [2], "a piece was lost");
    assert_eq!(sent(3), [3, 4]);
    assert_eq!(sent(u64::MAX / FEW_BYTES), [0], "an invalid offset starts the transfer again");
}

/// One of every `lost` pieces is lost. Then the follower's last answer is repeated, as the core
/// does after a while.
#[test]
fn a_checkpoint_arrives_although_pieces_are_lost() {
    for lost in 2..20 {
        let (mut leader, mut follower) = (Node::with_checkpoint(5), Node::with_checkpoint(0));
        let (mut wanted, mut sent) = (None, 0);
        let state = loop {
            assert!(sent < 1000, "the checkpoint never arrives");
            for piece in leader.sent(wanted) {
                sent += 1;
                if sent % lost > 0 {
                    follower.transfer.work(stored(piece));
                }
            }
            if let Some(received) = follower.transfer.received.lock().take() {
                break received.state;
            }
            while let Ok(event) = follower.events.try_recv() {
                match event {
                    NodeEvent::Snapshot { progress: SnapshotProgress::Continue { last, offset }, .. } => {
                        wanted = Some((last, offset));
                    }
                    _ => panic!("the checkpoint is valid"),
                }
            }
        };
        assert_eq!(state.applied, state_at(5).applied);
    }
}

/// The follower was paused while the leader repeated its offer. No message is lost or reordered.
#[test]
fn a_follower_that_answers_the_offers_of_two_checkpoints_gets_the_second() {
    let (mut leader, mut follower) = (Node::with_checkpoint(5), Node::with_checkpoint(0));
    let mut pieces = VecDeque::from(leader.sent(None));
    write(&leader.transfer.checkpoints, 9);
    pieces.extend(leader.sent(None));

    let mut wanted = None;
    for _ in 0..1000 {
        follower.transfer.work(stored(pieces.pop_front().expect("the transfer needs no timeout")));
        match follower.events.try_recv() {
            Ok(NodeEvent::Snapshot { progress: SnapshotProgress::Continue { last, offset }, .. }) => {
                // The core ignores a repeated answer.
                if wanted.replace((last, offset)) != Some((last, offset)) {
                    pieces.extend(leader.sent(wanted));
                }
            }
            Ok(NodeEvent::Snapshot { progress: SnapshotProgress::Received { last, .. }, .. }) => {
                return assert_eq!(last.index.get(), 9);
            }
            _ => panic!("both checkpoints are valid"),
        }
    }
    panic!("no checkpoint has arrived, and {} pieces are on their way", pieces.len());
}

/// A directory can be opened like a file, but not read.
#[test]
fn an_unreadable_checkpoint_is_renamed_and_the_previous_one_is_sent() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
    [5, 9].into_iter().for_each(|applied| write(&checkpoints, applied));
    let newest = checkpoints.list().expect("listed")[0];
    let path = checkpoints.path(newest);
    std::fs::remove_file(&path).expect("removed");
    std::fs::create_dir(&path).expect("made");

    let mut leader = Node::of(checkpoints, dir, 9);
    let mut sent = |wanted| leader.sent(wanted).first().map(|piece| piece.last.index.get());
    assert_eq!(sent(None), Some(9));
    assert_eq!(sent(Some((newest, 0))), None);
    assert_eq!(sent(Some((newest, 0))), Some(5));
}
