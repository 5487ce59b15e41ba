use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use kv_wal::fs::RealFs;
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedReceiver;

use super::*;
use crate::driver::checkpoint::pieces::ReceivedSlot;
use crate::driver::checkpoint::transfer::{CheckpointTransfer, SnapshotTask};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::state::replicated::Replicated;
use crate::driver::test_util::state_at;
use crate::driver::traits::{BoxError, StateMachine};
use crate::message::Message;
use crate::raft::{SendSnapshot, SnapshotProgress};
use crate::types::{Incarnation, Index, Member, NodeId, Term};

const LEADER: Member = Member::new(NodeId::new(2), Incarnation::new(1));
const FOLLOWER: Member = Member::new(NodeId::new(3), Incarnation::new(1));
const PART_BYTES: usize = 2 << 10;
/// Each piece has four parts.
const PIECE_BYTES: u64 = 4 * (PART_BYTES + BLOCK_HEADER_BYTES) as u64;

/// Its state consists of parts that are each filled with one number.
struct Parts(Vec<u16>);

impl StateMachine for Parts {
    type Command = Bytes;
    type Outcome = ();
    type View = Vec<u16>;

    fn create(_secret: [u8; 32]) -> Parts {
        Parts(Vec::new())
    }

    fn apply(&mut self, _index: Index, _stamp_ms: u64, command: &Bytes) {
        self.0.extend(command.iter().copied().map(u16::from));
    }

    fn view(&self) -> Vec<u16> {
        self.0.clone()
    }

    fn save(view: &Vec<u16>, out: &mut dyn Write) -> io::Result<()> {
        view.iter().try_for_each(|part| out.write_all(&part.to_le_bytes().repeat(PART_BYTES / 2)))
    }

    fn load(input: &mut dyn Read) -> Result<Parts, BoxError> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        Ok(Parts(bytes.chunks(PART_BYTES).map(|part| u16::from_le_bytes([part[0], part[1]])).collect()))
    }
}

struct Node {
    transfer: CheckpointTransfer<Parts>,
    checkpoints: CheckpointDir,
    shared: Arc<Shared<Parts>>,
    received: ReceivedSlot<Parts>,
    events: UnboundedReceiver<NodeEvent>,
    sent: (Sender<Message>, Receiver<Message>),
    _dir: TempDir,
}

impl Node {
    /// A node with a checkpoint of these parts after this entry.
    fn new(applied: u64, parts: &[u16]) -> Node {
        let dir = tempfile::tempdir().expect("temporary directory");
        let checkpoints = CheckpointDir::open(dir.path(), Arc::new(RealFs)).expect("opens");
        let meta = state_at(applied).replication_state();
        checkpoints.write::<Parts>(parts.to_vec(), &meta, None).expect("written");
        let (core, events) = CoreSender::channel();
        let (shared, received) = (Arc::new(Shared::new(Replicated::empty())), ReceivedSlot::default());
        let transfer =
            CheckpointTransfer::new(checkpoints.clone(), shared.clone(), received.clone(), core, PIECE_BYTES);
        Node { transfer, checkpoints, shared, received, events, sent: channel(), _dir: dir }
    }

    fn sender(&self) -> Box<dyn Fn(Message) + Send> {
        let sent = self.sent.0.clone();
        Box::new(move |message| drop(sent.send(message)))
    }

    fn file(&self) -> Vec<u8> {
        fs::read(self.path()).expect("readable")
    }

    fn path(&self) -> std::path::PathBuf {
        self.checkpoints.path(self.checkpoints.list().expect("listed")[0])
    }

    /// Sends its checkpoint. Each message that `is_lost` picks by its number does not arrive. After
    /// `disconnect_at` requests, the connection ends and there is another one.
    fn send_to(&mut self, follower: &mut Node, disconnect_at: u64, is_lost: impl Fn(usize) -> bool) {
        let (mut wanted, mut count, mut requests) = (None, 0, 0);
        let mut arrives = || {
            count += 1;
            assert!(count < 2000, "the checkpoint never arrives");
            !is_lost(count)
        };
        while follower.received.lock().is_none() {
            requests += 1;
            let connection = if requests < disconnect_at { 1 } else { 2 };
            wanted = wanted.filter(|_| requests != disconnect_at);
            let request = SendSnapshot { to: FOLLOWER, term: Term::new(1), connection, wanted, needed: Index::ZERO };
            self.transfer.work(SnapshotTask::Send { request, send: self.sender() });
            for message in self.sent.1.try_iter().collect::<Vec<_>>() {
                let Message::InstallSnapshot(piece) = message else { panic!("only pieces are sent") };
                if arrives() {
                    let room = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one is free");
                    let (tell, replaces_state) = (follower.sender(), false);
                    follower.transfer.work(SnapshotTask::Piece {
                        from: LEADER,
                        piece,
                        replaces_state,
                        tell,
                        _room: room,
                    });
                }
            }
            for message in follower.sent.1.try_iter().collect::<Vec<_>>() {
                let Message::HeldBlocks(held) = message else { panic!("nothing else is told") };
                if arrives() {
                    self.transfer.work(SnapshotTask::HeldBlocks { from: FOLLOWER, held });
                }
            }
            while let Ok(NodeEvent::Snapshot { progress, .. }) = follower.events.try_recv() {
                wanted = match progress {
                    SnapshotProgress::Continue { last, offset } => Some((last, offset)),
                    _ => None,
                };
            }
        }
    }

    /// The bytes that it has received and those that it had already.
    fn bytes(&self) -> (u64, u64) {
        let counters = &self.shared.counters;
        (counters.checkpoint_bytes_received.get(), counters.checkpoint_bytes_reused.get())
    }
}

/// A hundred parts, all different.
fn parts() -> Vec<u16> {
    (0..100).collect()
}

/// Some parts differ, one is missing, one is new, and two are in another order.
fn changed() -> Vec<u16> {
    let mut parts = parts();
    parts[40..43].copy_from_slice(&[201, 202, 203]);
    parts.remove(60);
    parts.insert(70, 204);
    parts.swap(80, 81);
    parts
}

#[test]
fn only_parts_that_differ_are_sent() {
    let (mut leader, mut follower) = (Node::new(9, &changed()), Node::new(5, &parts()));
    leader.send_to(&mut follower, u64::MAX, |_| false);
    assert_eq!(follower.received.lock().take().expect("received").state.machine.0, changed());
    assert_eq!(follower.file(), leader.file());
    let (received, reused) = follower.bytes();
    assert_eq!(received + reused, leader.file().len() as u64);
    let sent_parts = received / PART_BYTES as u64;
    assert_eq!(sent_parts, 5, "three that differ, a new one, and the first with the replication state");
}

#[test]
fn lost_messages_cost_bytes_but_no_parts() {
    for every in 2..20 {
        let (mut leader, mut follower) = (Node::new(9, &changed()), Node::new(5, &parts()));
        // Spread, so that not every time the same kind of message is lost.
        leader.send_to(&mut follower, u64::MAX, |count| ((count * 0x9e37_79b1) >> 16) % every == 0);
        assert_eq!(follower.file(), leader.file(), "one of {every} is lost");
    }
}

/// The checkpoint is read twice: for the digests, and to put blocks in.
#[test]
fn damage_that_appears_in_between_is_found_and_everything_is_sent() {
    let (mut leader, mut follower) = (Node::new(9, &changed()), Node::new(5, &parts()));
    let path = follower.path();
    let damage = |path: &Path| {
        let file = fs::OpenOptions::new().write(true).open(path).expect("opens");
        file.write_all_at(b"damaged", file.metadata().expect("there").len() / 2).expect("writable");
    };
    // The leader's answer to the first digests comes after a few messages.
    leader.send_to(&mut follower, u64::MAX, |count| {
        if count == 3 {
            damage(&path);
        }
        false
    });
    assert_eq!(follower.file(), leader.file());
    assert!(follower.bytes().0 > leader.file().len() as u64, "the second time, all of it is sent");
}

#[test]
fn a_state_without_equal_parts_is_sent_in_full() {
    let others: Vec<u16> = (100..200).collect();
    let (mut leader, mut follower) = (Node::new(9, &others), Node::new(5, &parts()));
    leader.send_to(&mut follower, u64::MAX, |_| false);
    assert_eq!(follower.file(), leader.file());
    assert_eq!(follower.bytes(), (leader.file().len() as u64, 0));
}

/// The follower reads 128 parts ahead.
#[test]
fn long_ranges_of_new_and_of_removed_parts_are_passed() {
    let all: Vec<u16> = (0..2000).collect();
    for removed in [0..600, 700..1500, 1000..2000] {
        let fewer: Vec<u16> = all.iter().copied().filter(|part| !removed.contains(part)).collect();
        for (new, old, sent) in [(&fewer, &all, 0), (&all, &fewer, removed.len())] {
            let (mut leader, mut follower) = (Node::new(9, new), Node::new(5, old));
            leader.send_to(&mut follower, u64::MAX, |_| false);
            assert_eq!(follower.file(), leader.file());
            let sent_parts = follower.bytes().0 as usize / PART_BYTES;
            assert!(sent_parts < sent + 300, "{sent_parts} of {}, {removed:?}", new.len());
        }
    }
}

#[test]
fn a_new_connection_does_not_end_the_reuse() {
    let all: Vec<u16> = (0..2000).collect();
    for disconnect_at in [2, 3, 10, 100] {
        let (mut leader, mut follower) = (Node::new(9, &all), Node::new(5, &all));
        leader.send_to(&mut follower, disconnect_at, |_| false);
        assert_eq!(follower.file(), leader.file());
        let sent_parts = follower.bytes().0 as usize / PART_BYTES;
        assert!(sent_parts < 20, "{sent_parts} parts were sent, with a new connection at {disconnect_at}");
    }
}
