//! Tells removed nodes that they were removed.
//!
//! ```text
//!   another node                                          removed node
//!     | applies the removal, or is connected again          |
//!     | ----------- Removed, with the members that go on -> | refuses requests, and names them
//! ```
//!
//! A removed node gets no more entries. It may have been down or cut off meanwhile. Then its own
//! log still names it as a member.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;
use tracing::warn;

use super::Task;
use crate::driver::state::members::DesiredMembers;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::{Message, Removed};
use crate::types::{Configuration, Index, NodeId};

/// The removed nodes, as far as this one knows them.
#[derive(Default)]
pub(super) struct Removals {
    /// The nodes whose removal was requested.
    requested: BTreeSet<NodeId>,
    /// The removal of this node, as another one has told it: the last entry applied there, and the
    /// configuration.
    told: Option<(Index, Configuration)>,
    /// Each closes the last connection from a peer that this node dials, with a reason.
    refusals: BTreeMap<NodeId, oneshot::Sender<String>>,
}

impl Removals {
    pub(super) fn new(desired: &DesiredMembers) -> Removals {
        let mut removals = Removals::default();
        removals.update(desired);
        removals
    }

    /// Takes over the applied requests.
    pub(super) fn update(&mut self, desired: &DesiredMembers) {
        self.requested = desired.iter().map(|(id, _)| id).filter(|id| desired.is_removed(*id)).collect();
    }

    /// Whether the removal of this node was requested.
    pub(super) fn is_requested(&self, id: NodeId) -> bool {
        self.requested.contains(&id)
    }

    /// A peer that this node dials has connected. `refusal` closes that connection.
    pub(super) fn greeted(&mut self, peer: NodeId, refusal: oneshot::Sender<String>) {
        self.refusals.insert(peer, refusal);
    }

    /// The configuration without this node, if another one has told it. A node that has applied
    /// more than that one was added again.
    fn told(&self, applied: Index) -> Option<&Configuration> {
        self.told.as_ref().filter(|(index, _)| *index > applied).map(|(_, configuration)| configuration)
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Whether another node has told this one that it was removed.
    pub(super) fn was_told_removal(&self) -> bool {
        self.removals.told(self.shared.applied()).is_some()
    }

    /// The newest configuration that this node knows. That of its log may be outdated if the node
    /// was removed.
    pub(super) fn newest_configuration(&self) -> &Configuration {
        self.removals.told(self.shared.applied()).unwrap_or(self.raft.configuration())
    }

    /// Tells a removed peer before its link is dropped. If the link has no connection, the peer's
    /// own connection is closed instead: it connects again, is dialed, and is told then.
    pub(super) fn dismiss(&mut self, peer: NodeId) {
        let refusal = self.removals.refusals.remove(&peer);
        if self.raft.connected().any(|member| member.id == peer) {
            self.tell_removal(peer);
        } else if let Some(refusal) = refusal {
            // The connection may have ended already.
            let _ = refusal.send(format!("node {peer} was removed from the cluster"));
        }
    }

    /// Whether the removal of a peer was requested, and the newest configuration is without it.
    pub(super) fn is_removed(&self, peer: NodeId) -> bool {
        let configuration = self.raft.configuration();
        let is_member = configuration.is_joint() || configuration.members().any(|member| member.id == peer);
        self.removals.is_requested(peer) && !is_member
    }

    /// Tells a peer that it was removed, if that is certain.
    pub(super) fn tell_removal(&self, peer: NodeId) {
        if !self.is_removed(peer) || !self.raft.connected().any(|member| member.id == peer) {
            return;
        }
        let notice = Removed { applied: self.shared.applied(), configuration: self.raft.configuration().encode() };
        if let Some(link) = self.link(peer) {
            // If it is lost, the peer is told when it connects again.
            link.send(Message::Removed(notice));
        }
    }

    pub(super) fn handle_removal(&mut self, notice: &Removed) {
        let me = self.raft.me().id;
        let configuration = Configuration::decode(&notice.configuration);
        let configuration = configuration.filter(|members| members.members().all(|member| member.id != me));
        let Some(configuration) = configuration.filter(|_| notice.applied > self.shared.applied()) else { return };
        if !self.was_told_removal() {
            warn!("this node was removed from the cluster and refuses requests; stop it");
        }
        self.removals.told = Some((notice.applied, configuration));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::state::members::DesiredMember;
    use crate::types::Place;

    #[test]
    fn a_node_that_was_added_again_ignores_an_older_removal() {
        let told = Some((Index::new(9), Configuration::default()));
        let removals = Removals { told, ..Removals::default() };
        assert!(removals.told(Index::new(8)).is_some(), "the removal is among the entries that it lacks");
        assert!(removals.told(Index::new(9)).is_none(), "its own state has the members after that entry");
    }

    #[test]
    fn only_requested_removals_count() {
        let mut desired = DesiredMembers::default();
        for (id, place) in [(1, Place::Voter), (2, Place::Removed), (3, Place::Learner)] {
            let wanted = DesiredMember { place, address: String::new() };
            desired.apply(&DesiredMembers::payload(NodeId::new(id), &wanted));
        }
        let removals = Removals::new(&desired);
        assert_eq!([1, 2, 3, 4].map(|id| removals.is_requested(NodeId::new(id))), [false, true, false, false]);
    }
}
