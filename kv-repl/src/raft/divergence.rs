//! Replaces the state of a replica that differs from the majority's.
//!
//! ```text
//!   leader                                        replica that differs
//!   a majority had its hash at a mark, and
//!   the replica reported another one
//!                 -- checkpoint that has the mark -->  stores it, and takes entries as before
//!                                                      loads it, and applies the later entries again
//!                 -- next mark ---------------------->  reports its hash
//!   equal: done. Another one: again, after a pause
//! ```
//!
//! A transfer that fails, or has to begin again because the replica was restarted, is also repeated
//! after a pause only. If the replica says that it does not need the checkpoint, the next mark
//! shows whether that is so.
//!
//! Only a leader whose own hash was the majority's sends its state, and only a replica that has
//! been told to differ takes it. The checkpoint travels as it does to a follower that is too far
//! behind (see `snapshot`), but beside the entries: the replica goes on acknowledging, since the
//! cluster may need it to commit.
//!
//! The checkpoint usually ends before the last committed entry. So the replica keeps its log, and
//! its state goes back to the checkpoint.
//!
//! A replica that differs again soon after it was given the state has a fault that copies do not
//! repair, such as corrupt memory. The growing pauses keep it from being sent the state over and
//! over.
//!
//! Repairing single keys would not do. The hash also covers sessions, the clock and the membership,
//! this crate knows no keys of a program's own state machine, and a memory fault may have corrupted
//! the tree that finds them. The last checkpoint of the replaced state is kept, in case the
//! majority was wrong.

use std::time::Duration;

use super::progress::{Peer, SnapshotTransfer};
use super::{Raft, State};
use crate::types::{EntryId, Index};

/// The pause before a replica is sent the state a second time. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A replica's way to the majority's state, as the leader sees it.
pub(super) struct Resync {
    step: ResyncPhase,
    /// The pause before the present or last transfer.
    pause: Duration,
    /// When the present or last transfer begins, or began.
    began_at: Duration,
}

enum ResyncPhase {
    /// It is sent a checkpoint.
    Sending(SnapshotTransfer),
    /// It has loaded the checkpoint. The next mark shows whether its state is right.
    Loaded,
    /// Its hash was the majority's at the last mark.
    Equal,
}

impl Resync {
    /// The first transfer begins at `at`.
    fn begin(mark: Index, at: Duration) -> Resync {
        Resync { step: ResyncPhase::Sending(SnapshotTransfer::new(mark, at)), pause: Duration::ZERO, began_at: at }
    }

    /// Begins another transfer, not before `at`.
    fn again(&mut self, mark: Index, at: Duration) {
        let is_soon = !matches!(self.step, ResyncPhase::Equal) || at < self.began_at + PAUSE_MAX;
        self.pause = if is_soon { (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) } else { Duration::ZERO };
        self.began_at = at + self.pause;
        self.step = ResyncPhase::Sending(SnapshotTransfer::new(mark, self.began_at));
    }

    /// The transfer, if it has begun. Late answers to the one before it must not shorten the pause.
    pub(super) fn transfer(&mut self, now: Duration) -> Option<&mut SnapshotTransfer> {
        match &mut self.step {
            ResyncPhase::Sending(transfer) if now >= self.began_at => Some(transfer),
            _ => None,
        }
    }

    /// The replica has answered that it has the checkpoint, or does not need it.
    pub(super) fn installed(&mut self, now: Duration) {
        if self.transfer(now).is_some() {
            self.step = ResyncPhase::Loaded;
        }
    }

    /// What was sent is lost: the replica could not use it, or was restarted.
    pub(super) fn failed(&mut self, now: Duration) {
        if let Some(SnapshotTransfer { needed, .. }) = self.transfer(now).copied() {
            self.again(needed, now);
        }
    }

    /// Whether the last comparison has shown that the replica's state is right.
    pub(super) fn is_over(&self) -> bool {
        matches!(self.step, ResyncPhase::Equal)
    }
}

impl Peer {
    /// Whether its state is not known to differ from the majority's.
    pub(super) fn may_be_right(&self) -> bool {
        self.healing.as_ref().is_none_or(Resync::is_over)
    }

    /// The majority had a hash at `mark`, and this replica has reported the same or another one.
    pub(super) fn compared(&mut self, mark: Index, is_equal: bool, soon: Duration) {
        match &mut self.healing {
            None if is_equal => {}
            None => self.healing = Some(Resync::begin(mark, soon)),
            Some(healing) if is_equal => healing.step = ResyncPhase::Equal,
            Some(Resync { step: ResyncPhase::Sending(_), .. }) => {}
            Some(healing) => healing.again(mark, soon),
        }
    }
}

impl Raft {
    /// Whether a replica waits for the next mark to show that its state is right. Append a
    /// [`kind::MARK`](crate::types::kind::MARK) then, even if nothing else was written.
    pub fn wants_mark(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let waits = |peer: &Peer| matches!(&peer.healing, Some(Resync { step: ResyncPhase::Loaded, .. }));
        leader.peers.values().any(|peer| peer.connection.is_some() && waits(peer))
    }

    /// Whether this replica's state is to be replaced by the checkpoint that ends with `last`,
    /// although the log goes beyond it.
    pub(crate) fn takes_state(&self, last: EntryId) -> bool {
        self.needs_state && !self.is_damaged() && self.log.contains(last)
    }

    /// The received checkpoint that ends with `last` is about to be restored.
    pub(super) fn state_replaced(&mut self) {
        if std::mem::take(&mut self.needs_state) {
            // What it has reported was the hash of the old state.
            self.marked = None;
            self.replaces_state = true;
        }
    }

    /// Whether a checkpoint has been received since the last call that replaces a state which
    /// differs from the majority's. Its [`Output::Restore`](super::Output::Restore) may then go
    /// back to an earlier entry.
    pub(crate) fn take_replaces_state(&mut self) -> bool {
        std::mem::take(&mut self.replaces_state)
    }
}
