//! Keeps the last room on full disks for commands that remove data, whichever node the clients talk
//! to.
//!
//! Every entry of the log takes room on every disk. So it is not enough that a node with a full
//! disk refuses its own clients: see `start::disk`. Nodes tell each other when that begins and
//! ends.
//!
//! | full | what happens |
//! |---|---|
//! | the leader's disk | it hands over to a voter that has room |
//! | so many disks that no majority has room | all nodes refuse commands that add data |
//! | other disks | the cluster goes on. These nodes fall behind when their reserves are used up |
//!
//! A voter that is away counts as full: the others need each other's disks to commit anything.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::Task;
use crate::driver::obstacle::Obstacle;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::Message;
use crate::raft::Role;

/// The pause before a leader with a full disk tries again to hand over.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(5);

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Tells the peers about this node's disk, and acts upon what is known of all disks.
    pub(super) fn share_disk_room(&mut self, now: Duration) {
        let is_short = self.shared.is_short_of_disk.load(Ordering::Acquire);
        for (peer, news) in self.introductions.set_short(is_short) {
            if self.link(peer.id).is_some_and(|link| link.send(Message::Introduce(news))) {
                self.introductions.told_short(peer);
            }
        }
        let is_any_short = self.is_any_disk_short();
        self.raft.set_any_disk_short(is_any_short);

        let introductions = &self.introductions;
        let configuration = self.raft.configuration();
        // Without a majority, it is unknown what the disks of the others are like.
        let is_cluster_short = is_any_short
            && configuration.is_majority(|member| introductions.is_present(member))
            && !configuration.is_majority(|member| introductions.has_room(member));
        if self.shared.is_cluster_short_of_disk.load(Ordering::Acquire) != is_cluster_short {
            self.shared.is_cluster_short_of_disk.store(is_cluster_short, Ordering::Release);
            if is_cluster_short {
                warn!("a majority of nodes are out of disk space: refusing commands that add data");
            } else {
                info!("a majority of nodes have disk space again: accepting commands that add data");
            }
        }
        if self.hand_over_deadline().is_some_and(|at| now >= at) {
            self.hand_over_full_disk(now);
        }
    }

    /// When to try to hand over, if this node leads with a full disk.
    pub(super) fn hand_over_deadline(&self) -> Option<Duration> {
        let is_short = self.shared.is_short_of_disk.load(Ordering::Acquire);
        (is_short && self.raft.role() == Role::Leader && self.raft.transfer_to().is_none()).then_some(self.hand_over_at)
    }

    /// Whether the disk of any member is short of room, as far as this node knows.
    pub(super) fn is_any_disk_short(&self) -> bool {
        self.raft.configuration().members().any(|member| self.introductions.is_short(member))
    }

    fn hand_over_full_disk(&mut self, now: Duration) {
        self.hand_over_at = now + HAND_OVER_PAUSE;
        let Some(to) = self.raft.successor_among(|voter| self.introductions.has_room(voter)) else { return };
        match self.raft.transfer_leadership(now, to) {
            Ok(()) => info!(%to, "transferring leadership because this node's disk is full"),
            Err(error) => debug!(%error, "cannot transfer leadership"),
        }
    }
}

/// Logs that the disk has stalled, or works again, when the node's obstacle changes.
pub(super) fn log_stall(before: Option<Obstacle>, now: Option<Obstacle>) {
    match [before, now].map(|obstacle| obstacle == Some(Obstacle::DiskStalled)) {
        [false, true] => {
            tracing::warn!("the disk has stalled: a sync of the log does not return, so this node cannot serve")
        }
        [true, false] if now.is_none() => tracing::info!("the disk responds again"),
        _ => {}
    }
}
