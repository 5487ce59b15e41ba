//! Carries out the outputs of the Raft core.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::{KEPT_CHECKPOINTS_MAX, Task};
use crate::driver::checkpoint::transfer::{SendMessage, SnapshotTask};
use crate::driver::events::NodeEvent;
use crate::driver::peers::connection::Link;
use crate::driver::stats::Counters;
use crate::driver::traits::{LogReader, StateMachine};
use crate::driver::workers::applier::ApplyTask;
use crate::driver::workers::log_writer::{GiveUpReason, LogTask};
use crate::message::Message;
use crate::raft::{Apply, LogRead, LogReadResult, Output, ReadLog, Role};
use crate::types::{Entry, Index, Member, NodeId};

impl<S: StateMachine, R: LogReader> Task<S, R> {
    pub(super) fn carry_out(&mut self, now: Duration, output: Output) {
        match output {
            Output::Send { .. } if self.has_withdrawn => {}
            Output::Send { to, message } => {
                self.show_lease();
                if let Message::TimeoutNow(order) = &message {
                    self.announce_timeout_now(to, order.term);
                }
                self.send(to, message);
            }
            Output::Write(write) => {
                self.keep_epochs(now);
                let first = write.reset.map(|_| Index::ZERO).or(write.entries.first().map(Entry::index));
                if let Some(first) = first.filter(|first| *first <= self.shared.core.borrow().last) {
                    self.shared.overwrites.lock().push(first);
                }
                self.introductions.see(&write.entries);
                self.time.see(&write.entries);
                self.tell_log(now, LogTask::Write(write));
            }
            Output::Apply(apply) => self.carry_out_apply(apply),
            Output::Restore { last } => {
                let received = self.received.lock().take().expect("the core restores only states that were received");
                assert_eq!(received.state.applied, last, "no other state is received before this one is restored");
                let restore = if self.is_replacing { ApplyTask::Replace } else { ApplyTask::Restore };
                self.fail_unless(self.apply.push(restore(received)));
            }
            Output::Compare(agreed) => self.fail_unless(self.apply.push(ApplyTask::Compare(agreed))),
            Output::ReadLog(request) => self.read_log(request),
            Output::Repair(entries) => self.tell_log(now, LogTask::Repair(entries)),
            Output::ForgetPrefix(upto) => {
                info!(%upto, "the received checkpoint covers the lost log entries up to this index");
                self.tell_log(now, LogTask::Truncate(upto));
            }
            Output::StoreAgain(copies) => self.repair_suspects(now, copies, None),
            Output::LogLost { first } => self.give_up(now, GiveUpReason::Lost { first }),
            Output::Unreadable { first } if self.repairs_log => {
                warn!(%first, "log entry lost on disk; fetching it from peers");
                self.raft.handle_read_failure(now, first);
            }
            Output::Unreadable { first } => self.fail(format!(
                "log: entry {first} is unreadable and may be uncommitted; restart this node to fetch it from peers"
            )),
            Output::SendSnapshot(request) => {
                let send = self.sender_to(request.to);
                self.tell_snapshots(SnapshotTask::Send { request, send });
            }
            Output::VerifySnapshot { last } => self.tell_snapshots(SnapshotTask::Verify(last)),
            Output::SnapshotPiece { from, piece } => {
                if let Ok(room) = self.pieces.clone().try_acquire_owned() {
                    let replaces_state = self.raft.takes_state(piece.last);
                    let tell = self.sender_to(from);
                    self.tell_snapshots(SnapshotTask::Piece { from, piece, replaces_state, tell, _room: room });
                }
            }
            Output::ReadReady { token, index } => {
                let callers = self.reads.answered(now, token);
                self.shared.answer_when_applied(index, callers.into_iter());
            }
            Output::ReadRejected { token } => self.reads.rejected(now, token),
            Output::Role(change) => {
                let leader = change.leader.map(NodeId::get);
                let cause = self.raft.cause();
                info!(role = ?change.role, term = %change.term, leader, %cause, "Raft state changed");
                self.reads.leader_changed();
                self.pump_reads(now);
                self.settling.look(now);
                self.see_role(now, change.role);
                self.shared.counters.elections_won.add(u64::from(change.role == Role::Leader));
                self.shared.counters.leader_changes.add(u64::from(change.leader.is_some()));
                if change.role != Role::Leader {
                    self.drop_level_request();
                    self.tell_snapshots(SnapshotTask::Stop);
                }
            }
        }
    }

    /// Tells how far the log on the disk is final.
    pub(super) fn show_committed_on_disk(&self) {
        let last = self.raft.committed().min(self.raft.durable());
        self.shared.committed_on_disk.fetch_max(last.get(), Ordering::Release);
    }

    fn carry_out_apply(&mut self, apply: Apply) {
        // Before a caller gets its outcome: it may read its entry next.
        self.show_committed_on_disk();
        let applied = match apply {
            Apply::Stored { first, last } => self.apply.push(ApplyTask::Stored { first, last }),
            Apply::Entries(pieces) => self.apply.apply(pieces, self.raft.durable()),
        };
        self.fail_unless(applied);
    }

    /// Reads old entries for a peer on another thread, because it may wait for the disk.
    fn read_log(&self, request: ReadLog) {
        let reader = self.reader.clone();
        let core = self.core.clone();
        let read = move || {
            let range = request.from..reader.last().index.next();
            match reader.read(range, request.bytes_max) {
                Ok(entries) if !entries.is_empty() => LogReadResult::Entries(entries.into()),
                Ok(_) => LogReadResult::Gone,
                Err(error) => {
                    debug!(%error, from = %request.from, "the log does not have the entries that a peer needs");
                    LogReadResult::Gone
                }
            }
        };
        self.host.run_aside(Box::new(move || {
            // The core sends nothing to the peer until this answers, so it must always answer.
            let result = catch_unwind(AssertUnwindSafe(read)).unwrap_or(LogReadResult::Gone);
            core.tell(NodeEvent::LogRead(LogRead { peer: request.peer, token: request.token, result }));
        }));
    }

    /// Shows the lease to readers. Below the floor there is none, because no read is answered.
    pub(super) fn show_lease(&self) {
        self.shared.lease.show(self.raft.lease().filter(|_| self.raising.has_floor));
    }

    pub(crate) fn send(&self, to: Member, message: Message) {
        let is_sent = self.link(to.id).is_some_and(|link| link.send(message));
        count_unless_sent(is_sent, to, &self.shared.counters);
    }

    /// A function that does the same from other threads, until the link to this peer is dropped.
    pub(super) fn sender_to(&self, to: Member) -> SendMessage {
        let link = self.link(to.id).map(Link::downgrade);
        let shared = self.shared.clone();
        Box::new(move |message| {
            let is_sent = link.as_ref().is_some_and(|link| link.send(message));
            count_unless_sent(is_sent, to, &shared.counters);
        })
    }

    pub(crate) fn link(&self, to: NodeId) -> Option<&Link> {
        self.links.iter().find(|link| link.peer == to)
    }

    pub(crate) fn set_disconnected(&self, peer: NodeId) {
        // Its connection may end after the node was removed.
        if let Some(view) = self.shared.peers.lock().get_mut(&peer) {
            view.connected = None;
        }
    }

    // If the queue of a thread is closed, the thread has failed, and its `NodeEvent::Failed` stops
    // the node.

    pub(crate) fn tell_log(&mut self, now: Duration, task: LogTask) {
        match (self.log)(task) {
            Some(NodeEvent::Failed(reason)) => self.fail(reason),
            Some(event) => self.handle_event(now, event),
            None => {}
        }
    }

    pub(super) fn fail_unless(&self, done: Result<(), String>) {
        if let Err(reason) = done {
            self.fail(reason);
        }
    }

    /// Stops the node at the next turn.
    pub(crate) fn fail(&self, reason: String) {
        self.core.tell(NodeEvent::Failed(reason));
    }

    pub(super) fn tell_snapshots(&self, task: SnapshotTask) {
        (self.snapshots)(task);
    }

    /// Whether the log back to the oldest checkpoint, which ends with `index`, is short enough to
    /// be kept for others. A follower that needs more is faster with a checkpoint.
    fn has_room_for_log_after(&self, index: Index) -> bool {
        let is_short = || self.reader.bytes_after(index).is_none_or(|bytes| bytes <= self.kept_log_bytes_max);
        match self.covered.len() {
            0..=1 => true,
            2..=KEPT_CHECKPOINTS_MAX => is_short(),
            _ => false,
        }
    }

    /// Whether the log after this entry may stay for a program that is copying it. Unlike a
    /// follower, that cannot make up for lost entries.
    fn has_room_for_copier(&self, index: Index) -> bool {
        let bytes_max = self.kept_log_bytes_max.saturating_add(self.copied_log_bytes_max);
        self.shared.is_copier_alive.load(Ordering::Acquire)
            && self.reader.bytes_after(index).is_some_and(|bytes| bytes <= bytes_max)
    }

    /// Truncates the part of the log that checkpoints cover and that neither a follower nor the
    /// program still needs.
    pub(super) fn truncate(&mut self, now: Duration) {
        if self.is_replacing {
            return;
        }
        let needed_after = Index::new(self.shared.needed_after.load(Ordering::Acquire));
        let floor = self.raft.truncation_floor();
        let leads = self.raft.role() == Role::Leader;
        let is_disk_low = self.shared.is_disk_low();
        // Without the entries after it, the state that is being received could not replace the
        // present one. A floor of zero means that none is being received yet.
        let is_kept = !leads && floor > Index::ZERO;
        while let Some(upto) = self.covered.front().copied() {
            let for_nodes = upto.index > floor && (leads || !is_disk_low);
            let for_program = upto.index > needed_after;
            if for_nodes && is_kept || (for_nodes || for_program) && self.has_room_for_log_after(upto.index) {
                return;
            }
            if for_program && !is_disk_low && self.has_room_for_copier(upto.index) {
                return;
            }
            self.covered.pop_front();
            if self.raft.handle_truncated(upto) {
                self.tell_log(now, LogTask::Truncate(upto));
            }
        }
    }
}

fn count_unless_sent(is_sent: bool, to: Member, counters: &Counters) {
    if !is_sent {
        counters.messages_dropped.add(1);
        debug!(%to, "dropped a message: the peer is not connected, or its queue is full");
    }
}
