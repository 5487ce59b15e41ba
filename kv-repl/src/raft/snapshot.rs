//! Installing a checkpoint on a follower (Raft paper, section 7 and figure 13).
//!
//! The driver stores the pieces. When the file is complete, verified and durable, the core decides
//! what happens to the log:
//!
//! | the checkpoint's last entry | log | state machine |
//! |---|---|---|
//! | is committed here | stays | stays, unless it differs from the majority's (see `divergence`) or lacks an entry (`entry_repair`) |
//! | is in the log | stays, with all entries after it (rule 6) | loads the checkpoint |
//! | is not in the log | starts again after that entry (rule 7) | loads the checkpoint |
//!
//! The state machine loads the checkpoint when the last reset of the log is durable.
//!
//! See `log_repair` for a log that has lost entries.
//!
//! A follower that kept a suffix which contradicts the checkpoint would refuse the leader's entries
//! for ever (hashicorp #697). `Installed` counts towards commitment like any other acknowledgement,
//! so it waits for the disk.

use super::io::{Output, SnapshotProgress};
use super::{Doubt, Raft, State};
use crate::message::{InstallSnapshot, InstallSnapshotReply, Message, SnapshotResult};
use crate::planted::{self, Mistake};
use crate::types::{Configuration, EntryId, Index, Member};

impl Raft {
    pub(super) fn handle_install_snapshot(&mut self, from: Member, piece: InstallSnapshot) {
        if piece.term < self.hard_state.term {
            return self.reply_to_snapshot(from, piece.connection, piece.last, SnapshotResult::StaleTerm);
        }
        if piece.last.term > piece.term || !self.accept_leader(from, piece.term, None) {
            return;
        }
        let takes_state = self.takes_state(piece.last);
        let is_needed = takes_state || self.covers_lost(piece.last);
        let State::Follower(follower) = &mut self.state else { return };
        if piece.last.index <= self.committed && !is_needed {
            // The leader repeats an offer that gets no answer, but pauses long after a refusal.
            if self.doubt != Doubt::None {
                return;
            }
            follower.installed_due = Some((piece.last, piece.connection));
            self.release();
        } else {
            follower.snapshot_connection = piece.connection;
            follower.taken_state = Some(piece.last.index).filter(|_| takes_state);
            self.outputs.push_back(Output::SnapshotPiece { from, piece });
        }
    }

    /// Takes the driver's answer to [`Output::SnapshotPiece`].
    pub fn handle_snapshot(&mut self, now: std::time::Duration, from: Member, progress: SnapshotProgress) {
        self.note_input(now);
        // If this node has stopped following meanwhile, it does not need the checkpoint: its log
        // goes on.
        let State::Follower(follower) = &mut self.state else { return };
        if let SnapshotProgress::Failed { .. } = progress {
            follower.taken_state = None;
        }
        let connection = Some(follower.snapshot_connection).filter(|_| follower.leader == Some(from));
        match progress {
            SnapshotProgress::Received { last, stamp_ms, configuration } => {
                self.install(last, stamp_ms, configuration, connection);
                // Earlier stamps say nothing about later ones: the time may have stepped back.
                if last == self.log.last() {
                    self.stamp_ms = stamp_ms;
                }
            }
            SnapshotProgress::Continue { last, offset } => {
                self.reply_if(connection, from, last, SnapshotResult::Continue { offset });
            }
            SnapshotProgress::Failed { last } => self.reply_if(connection, from, last, SnapshotResult::Failed),
        }
    }

    /// Installs a durable checkpoint of committed entries; see the table above.
    fn install(&mut self, last: EntryId, stamp_ms: u64, configuration: Configuration, connection: Option<u64>) {
        if last.index > self.committed {
            let is_kept = self.cover_corruption(last, &configuration);
            let is_kept = is_kept || planted::is(Mistake::ConflictingSuffixKept) && last.index <= self.log.last().index;
            if !is_kept {
                self.log.reset(last);
                self.stamp_ms = stamp_ms;
                self.configurations.reset(configuration);
                self.writes.reset(last);
            }
            self.no_longer_lost(Index::ZERO, if is_kept { last.index.next() } else { Index::new(u64::MAX) });
            self.committed = last.index;
            self.restore(last);
        } else if self.takes_state(last) || self.covers_lost(last) {
            self.no_longer_lost(Index::ZERO, last.index.next());
            self.restore(last);
        }
        if let State::Follower(follower) = &mut self.state {
            follower.installed_due = connection.map(|connection| (last, connection));
        }
        self.release();
    }

    /// Whether a checkpoint has the effect of an entry that this node cannot apply, because the
    /// disk has lost it.
    fn covers_lost(&self, last: EntryId) -> bool {
        self.lacks_entry_to_apply().is_some_and(|lost| lost <= last.index)
    }

    /// The state machine continues after this checkpoint.
    fn restore(&mut self, last: EntryId) {
        self.restore = Some(last);
        self.handed_out = last.index;
        self.state_replaced();
    }

    /// Reports a checkpoint as installed when everything up to its end is durable.
    pub(super) fn release_installed(&mut self) {
        let is_durable = self.writes.is_reset_durable() && self.restore.is_none();
        let State::Follower(follower) = &mut self.state else { return };
        let (Some(leader), Some((last, connection))) = (follower.leader, follower.installed_due) else { return };
        if is_durable && self.writes.durable() >= last.index {
            follower.installed_due = None;
            self.reply_to_snapshot(leader, connection, last, SnapshotResult::Installed);
        }
    }

    fn reply_if(&mut self, connection: Option<u64>, to: Member, last: EntryId, result: SnapshotResult) {
        if let Some(connection) = connection {
            self.reply_to_snapshot(to, connection, last, result);
        }
    }

    fn reply_to_snapshot(&mut self, to: Member, connection: u64, last: EntryId, result: SnapshotResult) {
        let reply = InstallSnapshotReply { term: self.hard_state.term, connection, last, result };
        self.send(to, Message::InstallSnapshotReply(reply));
    }
}
