//! The calls that tell whether a node can serve, and why not.

use std::sync::atomic::Ordering;

use super::topics::Health;
use crate::driver::audit::StateCorruption;
use crate::driver::auditor::stop_corrupt;
use crate::driver::error::ReadError;
use crate::driver::obstacle::Obstacle;
use crate::driver::shared::{Looking, Stage};
use crate::driver::traits::StateMachine;
use crate::types::Index;

impl<S: StateMachine> Health<'_, S> {
    /// Why this node cannot answer reads and writes at present, if it knows a reason.
    pub fn obstacle(&self) -> Option<Obstacle> {
        if self.replica.inner.shared.may_be_wrong() {
            return Some(Obstacle::Diverged);
        }
        if self.replica.inner.shared.lifecycle.has_reached(Stage::Stopped) {
            return Some(Obstacle::Stopped);
        }
        if self.replica.inner.shared.is_halted() {
            return Some(Obstacle::Halted);
        }
        let closed = self.replica.inner.gate.obstacle();
        if self.replica.inner.cluster.borrow().is_none() {
            return closed.or(Some(Obstacle::NotFounded));
        }
        let core = self.replica.inner.shared.core.borrow();
        let obstacle = core.obstacle;
        let has_leader = core.leader.is_some();
        drop(core);
        let passing = || match has_leader {
            false => Some(Obstacle::NoLeader),
            true => self.replica.inner.shared.is_behind().then_some(Obstacle::CatchingUp),
        };
        obstacle.or(closed).or_else(passing)
    }

    /// Like [`Replica::local`](crate::Replica::local), for code that must outlast a failure.
    ///
    /// # Errors
    ///
    /// [`ReadError::Stopped`] if the state is [poisoned](crate::guides::lifecycle).
    pub fn try_local<T>(&self, look: impl FnOnce(&S, Index) -> T) -> Result<T, ReadError> {
        let state = self.replica.inner.shared.look_if_whole().ok_or(ReadError::Stopped)?;
        let _looking = Looking::begin();
        Ok(look(&state.machine, state.applied.index))
    }

    /// Whether the state may have half of a command. If not, every earlier look has seen a whole
    /// one.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.replica.inner.shared.lifecycle.is(Stage::Poisoned)
    }

    /// Whether the state of this node differs from the majority's. Such a node refuses reads and
    /// writes and does not lead, but goes on voting. It gets the state from the leader, and serves
    /// again when a comparison has shown that both are equal. Until then,
    /// [`Replica::local`](crate::Replica::local) and [`Marks::get`](crate::marks::Marks::get) show
    /// a wrong or older state.
    pub fn is_diverged(&self) -> bool {
        self.replica.inner.shared.is_diverged.load(Ordering::Acquire)
    }

    /// Whether the log could not grow, and the last room on the disk is kept for commands that
    /// remove data. Only the program knows which these are: it should refuse its clients all
    /// others. The same if it is the disks of other nodes, without which nothing can be committed.
    pub fn is_short_of_disk(&self) -> bool {
        self.replica.inner.shared.is_short_of_disk.load(Ordering::Acquire) || self.is_cluster_short_of_disk()
    }

    /// Whether no majority of the nodes has room on its disk for more than commands that remove
    /// data. It makes no difference then which node a client uses.
    pub fn is_cluster_short_of_disk(&self) -> bool {
        self.replica.inner.shared.is_cluster_short_of_disk.load(Ordering::Acquire)
    }

    /// Whether the node has stopped because it can no longer use its data directory or its state in
    /// memory, and should be opened again. It then loads its state from its disk, or
    /// joins as a new member, or waits until the other nodes have a majority without its disk.
    pub fn starts_again(&self) -> bool {
        self.replica.inner.shared.starts_again.load(Ordering::Acquire)
    }

    /// Tells the node that its state in memory is corrupt, for example because a backup has found
    /// that. As after a failed [audit](StateMachine::audit), it refuses all requests, stops, and
    /// [should be opened again](Health::starts_again).
    pub fn report_corruption(&self, corruption: &StateCorruption) {
        stop_corrupt(&self.replica.inner.shared, &self.replica.inner.core, corruption);
    }
}
