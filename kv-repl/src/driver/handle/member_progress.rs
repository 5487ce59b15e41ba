//! Decides when a caller has waited long enough for a change of members, and names the cause.

use std::time::Duration;

use tokio::time::Instant;

use crate::driver::error::MembershipError;
use crate::driver::shared::Shared;
use crate::driver::status::PeerProblem;
use crate::driver::traits::StateMachine;
use crate::types::{Index, Member, NodeId, Place};

/// The new node may be started after the call, so this is longer than the usual write timeout.
const PATIENCE_MIN: Duration = Duration::from_secs(60);
/// The first refusals may be older than the call, or come from an earlier address of the node.
const REFUSALS_COUNT_MAX: u64 = 4;

/// A request that was proposed, and has no outcome yet.
pub(super) struct MemberProgress {
    id: NodeId,
    place: Place,
    entry: Index,
    patience: Duration,
    deadline: Instant,
    /// The count of failed connections when the node was first seen to be in another cluster.
    refused_from: Option<u64>,
}

impl MemberProgress {
    pub(super) fn new(id: NodeId, place: Place, entry: Index, write_timeout: Duration) -> MemberProgress {
        let patience = write_timeout.max(PATIENCE_MIN);
        MemberProgress { id, place, entry, patience, deadline: Instant::now() + patience, refused_from: None }
    }

    /// Fails if waiting is of no use. `connected` is the node, if there is a connection to it.
    pub(super) fn check<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        connected: Option<Member>,
    ) -> Result<(), MembershipError> {
        let id = self.id;
        let now = Instant::now();
        let core = shared.core.borrow();
        let has_leader = core.leader.is_some();
        let is_member = connected.is_some_and(|member| core.configuration.is_member(member));
        drop(core);

        // It gets the data as a learner, which may take any time.
        if self.place == Place::Voter && is_member && has_leader {
            self.deadline = now + self.patience;
        }

        let lacks_connection = self.place != Place::Removed && connected.is_none() && shared.applied() >= self.entry;
        if lacks_connection && self.is_in_other_cluster(shared) {
            Err(MembershipError::OtherCluster { id })
        } else if now < self.deadline {
            Ok(())
        } else if lacks_connection && has_leader {
            Err(MembershipError::NotConnected { id })
        } else {
            Err(MembershipError::NoQuorum { id })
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
