//! Sends checkpoints to followers and receives them from a leader, in pieces, on a thread of its
//! own.
//!
//! A follower answers each piece with the offset that it needs next. Each answer allows more
//! pieces, up to a limit in flight. If the follower asks for the same offset again, a piece was
//! lost, and the transfer continues from there. The sender keeps the file open until the last piece
//! is requested: so a transfer can finish even if the checkpoint is deleted meanwhile. It closes
//! the file then, or when this node is no longer the leader, to free the disk space.
//!
//! What the follower has already is not sent: see `reuse`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tracing::{info, warn};

use super::directory::CheckpointDir;
use super::pieces::{Incoming, Outgoing, ReceivedSlot};
use super::reuse::{OwnBlocks, TheirBlocks};
use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::stats::Counters;
use crate::driver::threads::{Ending, Worker};
use crate::driver::traits::StateMachine;
use crate::message::{HeldBlocks, InstallSnapshot, Message};
use crate::raft::{SendSnapshot, SnapshotProgress};
use crate::types::{EntryId, Member};

/// The bytes of a checkpoint in one message.
const PIECE_BYTES: u64 = 1 << 20;
/// Most pieces in flight to a follower.
const PIECES_IN_FLIGHT: u64 = 8;
/// The pieces that are sent after each answer.
const PIECES_AT_ONCE: u64 = 2;

/// How far a follower reads its own checkpoint before the received one, in pieces.
const PIECES_AHEAD: u64 = 4 * PIECES_IN_FLIGHT;

/// Most received pieces that wait to be stored. If the disk is too slow, further pieces are
/// dropped, as if lost on the way.
pub(crate) const PIECES_WAITING_MAX: usize = 16;

/// An incomplete received checkpoint is dropped after this time without any work: this node has
/// caught up in another way.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(60);

/// The longest single pause, so that a stopping node does not wait long.
const PAUSE_SECONDS_MAX: f64 = 1.0;

/// Sends a message to the follower of a request.
pub(crate) type SendMessage = Box<dyn Fn(Message) + Send>;

/// A task for the thread.
pub(crate) enum SnapshotTask {
    /// Send the next pieces to a follower.
    Send { request: SendSnapshot, send: SendMessage },
    /// Verify the checkpoint that ends with this entry: a follower has refused it.
    Verify(EntryId),
    /// This node is no longer the leader: close all files.
    Stop,
    /// Store a piece from the leader. It holds its permit while it waits.
    Piece {
        from: Member,
        piece: InstallSnapshot,
        /// Whether the checkpoint replaces a state that differs from the majority's.
        replaces_state: bool,
        /// Tells the leader which blocks this node has, if it makes use of that.
        tell: SendMessage,
        _room: OwnedSemaphorePermit,
    },
    /// A follower has these blocks of the checkpoint that it receives.
    HeldBlocks { from: Member, held: HeldBlocks },
}

/// The checkpoints that this node sends and receives.
pub(crate) struct CheckpointTransfer<S: StateMachine> {
    checkpoints: CheckpointDir,
    shared: Arc<Shared<S>>,
    received: ReceivedSlot<S>,
    core: CoreSender,
    outgoing: BTreeMap<Member, Outgoing>,
    /// A checkpoint that a follower refused, but that is valid.
    verified: Option<EntryId>,
    incoming: Option<Incoming<S>>,
    /// The blocks of this node that the incoming checkpoint may have too.
    own: Option<OwnBlocks>,
    /// A checkpoint could not be received. Next time, this node needs all of it.
    has_failed: bool,
    /// How far all files together have been sent, with the blocks that were left out.
    passed_bytes: u64,
    piece_bytes: u64,
    /// See [`crate::ReplicaConfig::reopens_to_catch_up_from_bytes`].
    reopens_from_bytes: Option<u64>,
}

/// What a follower's request asks for.
enum Wanted {
    /// More of a file that still exists.
    Pieces { open: Outgoing, offset: u64 },
    /// A checkpoint that was offered before the present one.
    Superseded { present: Outgoing },
    /// A new transfer.
    Newest,
}

/// Limits the rate of sent pieces while commands arrive, so that commands get the disks and the
/// network first.
struct Pace {
    bytes_per_second: u64,
    /// The bytes passed and commands executed at the last call.
    passed: u64,
    executed: u64,
    /// Seconds of pause that are still due.
    owed: f64,
}

impl Pace {
    /// The pause that is due for the bytes passed since the last call.
    fn pause(&mut self, passed: u64, counters: &Counters) -> Duration {
        let executed = counters.commands_executed.get();
        let bytes = passed - self.passed;
        let is_busy = executed > self.executed;
        if bytes == 0 {
            return Duration::ZERO;
        }
        (self.passed, self.executed) = (passed, executed);
        self.owed = if is_busy { self.owed + bytes as f64 / self.bytes_per_second as f64 } else { 0.0 };
        let seconds = self.owed.min(PAUSE_SECONDS_MAX);
        self.owed -= seconds;
        Duration::from_secs_f64(seconds)
    }
}

/// Queues a task for the thread.
pub(crate) type SnapshotQueue = Box<dyn Fn(SnapshotTask) + Send>;

/// Creates the queue of the thread, which starts when it is needed. While commands arrive, it sends
/// at most `bytes_per_second`. After [`SnapshotProgress::Received`], the state is in `received`.
pub(crate) fn start<S: StateMachine>(
    checkpoints: CheckpointDir,
    shared: Arc<Shared<S>>,
    received: ReceivedSlot<S>,
    core: CoreSender,
    bytes_per_second: u64,
    reopens_from_bytes: Option<u64>,
) -> (SnapshotQueue, Ending) {
    let mut transfer = CheckpointTransfer::new(checkpoints, shared.clone(), received, core.clone(), PIECE_BYTES);
    transfer.reopens_from_bytes = reopens_from_bytes;
    let mut pace = Pace { bytes_per_second, passed: 0, executed: 0, owed: 0.0 };
    let (worker, ending) = Worker::new("snapshot", core, GIVEN_UP_AFTER, move |task| {
        match task {
            Some(task) => transfer.work(task),
            None => (transfer.incoming, transfer.own) = (None, None),
        }
        thread::sleep(pace.pause(transfer.passed_bytes, &shared.counters));
        Ok(())
    });
    let is_sending = Cell::new(false);
    let queue = move |task| {
        // A node that sends nothing needs no thread to stop that.
        match task {
            SnapshotTask::Send { .. } => is_sending.set(true),
            SnapshotTask::Stop if !is_sending.replace(false) => return,
            SnapshotTask::HeldBlocks { .. } if !is_sending.get() => return,
            _ => {}
        }
        worker.push(task);
    };
    (Box::new(queue), ending)
}

impl<S: StateMachine> CheckpointTransfer<S> {
    pub(crate) fn new(
        checkpoints: CheckpointDir,
        shared: Arc<Shared<S>>,
        received: ReceivedSlot<S>,
        core: CoreSender,
        piece_bytes: u64,
    ) -> Self {
        let outgoing = BTreeMap::new();
        CheckpointTransfer {
            checkpoints,
            shared,
            received,
            core,
            outgoing,
            verified: None,
            incoming: None,
            own: None,
            has_failed: false,
            passed_bytes: 0,
            piece_bytes,
            reopens_from_bytes: None,
        }
    }

    pub(crate) fn work(&mut self, task: SnapshotTask) {
        match task {
            SnapshotTask::Send { request, send } => self.send(&request, &*send),
            SnapshotTask::Verify(last) => self.verify(last),
            SnapshotTask::Stop => self.outgoing.clear(),
            SnapshotTask::Piece { from, piece, replaces_state, tell, .. } => {
                self.take(from, piece, replaces_state, tell);
            }
            SnapshotTask::HeldBlocks { from, held } => self.hear_held_blocks(from, &held),
        }
    }

    fn send(&mut self, request: &SendSnapshot, send: &dyn Fn(Message)) {
        // The receiver of a wrong state would vouch for it. The core repeats its request.
        if self.shared.is_outvoted.load(Ordering::Acquire) {
            return;
        }

        match self.send_pieces(request, send) {
            Ok(true) => {}
            Ok(false) => {
                warn!(to = %request.to, needed = %request.needed, "a follower needs a newer checkpoint than this node has; writing one");
                self.core.tell(NodeEvent::CheckpointWanted { needed: request.needed });
            }
            Err(error) => {
                warn!(to = %request.to, %error, "could not read a checkpoint to send to a follower; retrying");
                // If the file is unreadable, the previous checkpoint is sent next.
                let newest = || self.checkpoints.list().ok()?.first().copied();
                let last = request.wanted.map(|(last, _)| last).or_else(newest);
                last.into_iter().for_each(|last| self.verify(last));
            }
        }
    }

    /// Sends the next pieces. Returns false if no checkpoint is new enough.
    fn send_pieces(&mut self, request: &SendSnapshot, send: &dyn Fn(Message)) -> std::io::Result<bool> {
        let open = match self.wanted(request)? {
            // A follower receives only one checkpoint at a time, so the pieces of two would restart
            // each other's transfer forever. An empty piece asks how much it has of the new one.
            Wanted::Superseded { mut present } => {
                send(self.next_piece(request, &mut present, 0)?);
                present
            }
            Wanted::Pieces { mut open, offset } => {
                // After a new connection, the follower may be of another release.
                if std::mem::replace(&mut open.connection, request.connection) != request.connection {
                    open.theirs = None;
                }
                let is_repeated = open.held_bytes.replace(offset).is_some_and(|held| offset <= held);
                let first = if is_repeated { offset } else { offset.max(open.sent_bytes) };
                let pieces = if is_repeated { 1 } else { PIECES_AT_ONCE };
                let in_flight_until = offset + PIECES_IN_FLIGHT * self.piece_bytes;
                let until = in_flight_until.min(first + pieces * self.piece_bytes).min(open.file_bytes);
                open.sent_bytes = first;
                while open.sent_bytes < until {
                    send(self.next_piece(request, &mut open, self.piece_bytes)?);
                }
                open
            }
            Wanted::Newest => {
                let newest = self.checkpoints.open_newest(request.needed, self.shared.agreed())?;
                let Some(mut open) = newest else { return Ok(false) };
                open.connection = request.connection;
                info!(
                    to = %request.to, last = %open.last, file_bytes = open.file_bytes,
                    "sending a checkpoint (Raft snapshot)"
                );
                // An empty first piece: the follower may have received this checkpoint before.
                send(self.next_piece(request, &mut open, 0)?);
                open
            }
        };
        let is_all_asked = open.held_bytes.is_some_and(|held| held + self.piece_bytes >= open.file_bytes);
        if !is_all_asked {
            // Also drops the transfer to an earlier disk of the same follower.
            self.outgoing.retain(|to, _| to.id != request.to.id);
            self.outgoing.insert(request.to, open);
        }
        Ok(true)
    }

    /// The message with the next piece of a file, of at most `bytes_max` bytes.
    fn next_piece(&mut self, request: &SendSnapshot, open: &mut Outgoing, bytes_max: u64) -> std::io::Result<Message> {
        let offset = open.sent_bytes;
        let (data, is_short) = open.next_piece(bytes_max)?;
        self.shared.counters.checkpoint_bytes_sent.add(data.len() as u64);
        self.passed_bytes += open.sent_bytes - offset;
        Ok(Message::InstallSnapshot(InstallSnapshot {
            term: request.term,
            connection: request.connection,
            last: open.last,
            file_bytes: open.file_bytes,
            offset,
            data,
            is_short,
        }))
    }

    /// Notes which blocks a follower has. If the first ones came too late, it receives all blocks:
    /// pieces may have ended within one.
    fn hear_held_blocks(&mut self, from: Member, held: &HeldBlocks) {
        let Some(open) = self.outgoing.get_mut(&from).filter(|open| open.last == held.last) else { return };
        if held.digests.is_empty() {
            open.theirs = None;
        } else if open.sent_bytes == 0 {
            open.theirs.get_or_insert_with(|| TheirBlocks::new(held.seed));
        }
        if let Some(theirs) = &mut open.theirs {
            theirs.add(held);
        }
    }

    fn wanted(&mut self, request: &SendSnapshot) -> std::io::Result<Wanted> {
        let open = self.outgoing.remove(&request.to);
        let Some((last, offset)) = request.wanted else { return Ok(Wanted::Newest) };
        let open = match open {
            Some(present) if present.last != last => return Ok(Wanted::Superseded { present }),
            Some(open) => Some(open),
            // The last piece was lost, and the file is closed already.
            None => self.checkpoints.open_if_there(last)?,
        };
        Ok(open.filter(|open| offset < open.file_bytes).map_or(Wanted::Newest, |open| Wanted::Pieces { open, offset }))
    }

    /// Verifies a checkpoint once. This reads the whole file, and a follower may refuse a valid one
    /// again and again.
    fn verify(&mut self, last: EntryId) {
        self.outgoing.values_mut().filter(|open| open.last == last).for_each(|open| open.theirs = None);
        if self.verified == Some(last) {
            return;
        }
        let machines = self.shared.look().machines().clone();
        match self.checkpoints.verify(last, (!self.is_state_large()).then_some(&machines)) {
            Ok(()) => self.verified = Some(last),
            Err(error) => {
                // A newer checkpoint may have taken its place.
                if error.kind() != std::io::ErrorKind::NotFound {
                    warn!(%last, %error, "a follower rejected this checkpoint, which is corrupt; writing a new one");
                }
                self.core.tell(NodeEvent::CheckpointWanted { needed: self.shared.applied() });
                self.outgoing.retain(|_, open| open.last != last);
                // Under the lock, so that a checkpoint that is written meanwhile is not missed.
                let mut newest = self.shared.checkpoint.lock();
                *newest = self.checkpoints.list().ok().and_then(|all| all.first().copied()).unwrap_or_default();
            }
        }
    }

    fn take(&mut self, from: Member, piece: InstallSnapshot, replaces_state: bool, tell: SendMessage) {
        if self.received.lock().is_some() {
            // The leader sends this piece again, as if it was lost on the way.
            return;
        }
        let last = piece.last;
        self.shared.counters.checkpoint_bytes_received.add(piece.data.len() as u64);
        let progress = self.store(piece, replaces_state, &*tell).unwrap_or_else(|error| {
            if error.kind() == std::io::ErrorKind::Unsupported {
                // Another attempt would fail too.
                self.core.tell(NodeEvent::Failed(format!("checkpoint: {error}; upgrade this node")));
            }
            if error.kind() == std::io::ErrorKind::StorageFull {
                warn!(%from, %last, %error, "no disk space for a received checkpoint; requesting it again");
            } else {
                warn!(%from, %last, %error, "received an invalid checkpoint; requesting it again");
            }
            (self.incoming, self.own) = (None, None);
            self.has_failed |= error.kind() != std::io::ErrorKind::StorageFull;
            SnapshotProgress::Failed { last }
        });
        self.tell_own_blocks(&*tell);
        self.core.tell(NodeEvent::Snapshot { from, progress });
    }

    fn store(
        &mut self,
        mut piece: InstallSnapshot,
        replaces_state: bool,
        tell: &dyn Fn(Message),
    ) -> std::io::Result<SnapshotProgress> {
        let same = |incoming: &Incoming<S>| incoming.is_for(piece.last, piece.file_bytes);
        if !self.incoming.as_ref().is_some_and(same) {
            if piece.offset > 0 {
                // The piece belongs to a transfer that has ended. The leader may start it again.
                return Ok(SnapshotProgress::Continue { last: piece.last, offset: 0 });
            }
            let machines = self.shared.look().machines().clone();
            let only_stores = !replaces_state && self.must_reopen();
            self.incoming = Some(self.checkpoints.receive(piece.last, piece.file_bytes, machines, only_stores)?);
            // The leader forgets the blocks of an earlier attempt.
            tell(Message::HeldBlocks(HeldBlocks { last: piece.last, first: 0, seed: 0, digests: Bytes::new() }));
            let is_worthwhile = piece.file_bytes > self.piece_bytes && !self.has_failed;
            // Without its own checkpoint, this node receives all of the leader's.
            self.own = if is_worthwhile { OwnBlocks::open(&self.checkpoints).ok().flatten() } else { None };
        } else if piece.data.is_empty() {
            self.own.iter_mut().for_each(OwnBlocks::tell_again);
        }
        let incoming = self.incoming.as_mut().expect("the transfer was just started");
        if piece.offset == incoming.held_bytes() && !piece.data.is_empty() {
            piece.data = complete(&piece, self.own.as_mut(), &self.shared.counters)?;
        }
        incoming.take(piece.offset, piece.data)?;
        if !incoming.is_complete() {
            return Ok(SnapshotProgress::Continue { last: piece.last, offset: incoming.held_bytes() });
        }
        self.has_failed = false;
        let reused_bytes = self.own.take().map_or(0, |own| own.reused_bytes());
        info!(last = %piece.last, file_bytes = piece.file_bytes, reused_bytes, "received a checkpoint (Raft snapshot)");
        let complete = self.incoming.take().expect("the transfer is complete");
        let Some(received) = self.checkpoints.accept(complete, replaces_state)? else {
            return Ok(self.reopen_with(piece.last, piece.file_bytes, replaces_state));
        };
        if !replaces_state {
            self.shared.has_checkpoint(piece.last);
            self.checkpoints.prune(self.shared.applied())?;
        }
        let stamp_ms = received.state.stamp_ms();
        let configuration = received.state.configuration().clone();
        *self.received.lock() = Some(received);
        Ok(SnapshotProgress::Received { last: piece.last, stamp_ms, configuration })
    }

    /// Whether the state is too large to load another one beside it.
    fn is_state_large(&self) -> bool {
        let saved_bytes = || S::saved_bytes(&self.shared.look().machine.view());
        self.reopens_from_bytes.is_some_and(|least| saved_bytes() >= Some(least))
    }

    /// If the last start has skipped a checkpoint, that may have been the leader's: only loading it
    /// here makes the leader verify it.
    fn must_reopen(&self) -> bool {
        self.is_state_large() && self.shared.counters.checkpoints_skipped.get() == 0
    }

    /// Stops the node, whose next start loads the checkpoint that was just stored. The disk is as
    /// after a crash between receiving a checkpoint and restoring it.
    fn reopen_with(&self, last: EntryId, file_bytes: u64, replaces_state: bool) -> SnapshotProgress {
        if replaces_state || last.index <= self.shared.applied() {
            return SnapshotProgress::Failed { last };
        }
        self.shared.starts_again.store(true, Ordering::Release);
        let reason = "a checkpoint from the leader is loaded in place of the present state, to save memory";
        self.core.tell(NodeEvent::Failed(reason.to_owned()));
        SnapshotProgress::Continue { last, offset: file_bytes }
    }

    /// Tells the leader which blocks this node has of those that it may send next.
    fn tell_own_blocks(&mut self, tell: &dyn Fn(Message)) {
        let (Some(incoming), Some(own)) = (&self.incoming, &mut self.own) else { return };
        match own.next(incoming.last(), PIECES_AHEAD * self.piece_bytes) {
            Ok(held) => held.into_iter().for_each(|held| tell(Message::HeldBlocks(held))),
            Err(error) => {
                warn!(%error, "cannot read this node's latest checkpoint; fetching the leader's in full");
                own.end();
            }
        }
    }
}

/// The bytes of the file in a piece. Blocks that this node has are put in.
fn complete(piece: &InstallSnapshot, own: Option<&mut OwnBlocks>, counters: &Counters) -> std::io::Result<Bytes> {
    match own {
        Some(own) if piece.is_short => {
            let reused_before = own.reused_bytes();
            let data = own.complete(&piece.data, piece.file_bytes - piece.offset)?;
            counters.checkpoint_bytes_reused.add(own.reused_bytes() - reused_before);
            Ok(data)
        }
        None if piece.is_short => Err(std::io::Error::other("it refers to local blocks, but none were offered")),
        own => {
            own.into_iter().for_each(OwnBlocks::none_found);
            Ok(piece.data.clone())
        }
    }
}

#[cfg(test)]
mod tests;
