//! Decides when a caller has waited long enough for a change of members, and names the cause.

use std::time::Duration;

use tokio::time::Instant;

use crate::driver::error::MembershipError;
use crate::driver::obstacle::Obstacle;
use crate::driver::shared::{CoreView, LearnerProgress, Shared};
use crate::driver::status::PeerProblem;
use crate::driver::traits::StateMachine;
use crate::raft::{LOADING_TIME_MAX, Role};
use crate::types::{Index, Member, NodeId, Place};

/// The new node may be started after the call, so this is longer than the usual write timeout.
const PATIENCE_MIN: Duration = Duration::from_secs(60);
/// How often a caller looks how far a learner has got.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The first refusals may be older than the call, or come from an earlier address of the node.
const REFUSALS_COUNT_MAX: u64 = 4;

/// A request that was proposed, and has no outcome yet.
pub(super) struct MemberProgress {
    id: NodeId,
    place: Place,
    entry: Index,
    patience: Duration,
    deadline: Instant,
    looks_at: Instant,
    /// The count of failed connections when the node was first seen to be in another cluster.
    refused_from: Option<u64>,
    /// The node's last durable entry, and the most that it has had of a checkpoint since then.
    reached: Option<(Option<Index>, Option<u64>)>,
}

impl MemberProgress {
    pub(super) fn new(id: NodeId, place: Place, entry: Index, write_timeout: Duration) -> MemberProgress {
        let patience = write_timeout.max(PATIENCE_MIN);
        let now = Instant::now();
        MemberProgress {
            id,
            place,
            entry,
            patience,
            deadline: now + patience,
            looks_at: now,
            refused_from: None,
            reached: None,
        }
    }

    /// Fails if waiting is of no use. `connected` is the node, if there is a connection to it.
    /// `ask_leader` says how far it has got.
    pub(super) async fn check<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        connected: Option<Member>,
        ask_leader: impl Future<Output = Option<LearnerProgress>>,
    ) -> Result<(), MembershipError> {
        let id = self.id;
        let now = Instant::now();
        let core = shared.core.borrow().clone();
        let has_leader = core.leader.is_some();
        let is_applied = shared.applied() >= self.entry;
        let own_obstacle = obstacle_to_applying(shared, &core);

        let mut is_stalled = false;
        if has_leader && own_obstacle.is_none() {
            let is_member = connected.is_some_and(|member| core.configuration.is_member(member));
            let is_learning = self.place == Place::Voter && is_member;
            let is_behind =
                !is_applied && (core.leader_committed >= self.entry || core.obstacle == Some(Obstacle::NoData));
            if is_learning && (now >= self.looks_at || now >= self.deadline) {
                self.looks_at = now + LOOK_INTERVAL;
                let learner =
                    if core.role == Role::Leader { Some(shared.learner_progress(id)) } else { ask_leader.await };
                self.see_learner(now, learner);
                is_stalled = learner.is_some_and(|learner| learner.is_stalled);
            }
            if is_behind {
                self.deadline = self.deadline.max(now + self.patience);
            }
        }

        let lacks_connection = self.place != Place::Removed && connected.is_none() && is_applied;
        if lacks_connection && self.is_in_other_cluster(shared) {
            Err(MembershipError::OtherCluster { id })
        } else if now < self.deadline {
            Ok(())
        } else if let Some(obstacle) = own_obstacle {
            Err(MembershipError::Unavailable(obstacle))
        } else if is_stalled {
            Err(MembershipError::Stalled { id })
        } else if lacks_connection && has_leader {
            Err(MembershipError::NotConnected { id })
        } else {
            Err(MembershipError::NoQuorum { id })
        }
    }

    /// Postpones the deadline if the node has got further than before. A transfer that keeps
    /// failing and starting again does not count. If the leader does not say, it may have.
    fn see_learner(&mut self, now: Instant, learner: Option<LearnerProgress>) {
        let Some(learner) = learner else {
            self.deadline = self.deadline.max(now + self.patience);
            return;
        };
        let is_further = |(durable, offset)| learner.durable != durable || learner.checkpoint_offset > offset;
        if self.reached.is_none_or(is_further) {
            self.reached = Some((learner.durable, learner.checkpoint_offset));
            // A node reports nothing while it loads a checkpoint.
            let loading_time = if learner.checkpoint_offset.is_some() { LOADING_TIME_MAX } else { Duration::ZERO };
            self.deadline = now + self.patience.max(loading_time);
        }
    }

    fn is_in_other_cluster<S: StateMachine>(&mut self, shared: &Shared<S>) -> bool {
        let peers = shared.peers.lock();
        match peers.get(&self.id) {
            Some(peer) if peer.problem.as_ref().is_some_and(PeerProblem::is_other_cluster) => {
                let first = *self.refused_from.get_or_insert(peer.connections_failed);
                peer.connections_failed >= first + REFUSALS_COUNT_MAX
            }
            _ => {
                self.refused_from = None;
                false
            }
        }
    }
}

/// What keeps this node from applying entries until an operator acts.
fn obstacle_to_applying<S: StateMachine>(shared: &Shared<S>, core: &CoreView) -> Option<Obstacle> {
    if shared.is_halted() { Some(Obstacle::Halted) } else { core.is_disk_full.then_some(Obstacle::DiskFull) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_learner_that_gets_further_postpones_the_deadline() {
        let start = Instant::now();
        let mut progress = MemberProgress::new(NodeId::new(2), Place::Voter, Index::new(9), Duration::ZERO);
        for (now_s, durable, checkpoint_offset, deadline_s) in [
            (10, 5, None, 70),
            (20, 5, None, 70),
            // It has lost its disk.
            (30, 0, None, 90),
            (40, 0, Some(0), 640),
            (50, 0, Some(100), 650),
            // The transfer has failed.
            (60, 0, Some(0), 650),
            (70, 0, Some(100), 650),
            (80, 0, Some(200), 680),
            (90, 7, None, 150),
        ] {
            let learner = LearnerProgress { durable: Some(Index::new(durable)), checkpoint_offset, is_stalled: false };
            progress.see_learner(start + Duration::from_secs(now_s), Some(learner));
            assert_eq!(progress.deadline, start + Duration::from_secs(deadline_s), "at {now_s} s");
        }
    }
}
