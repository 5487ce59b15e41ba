//! The peers that this node dials, and the leader's work of adding and removing members (see
//! `state::members`).
//!
//! Addresses come from the node's list of peers and from membership requests. Both may be outdated,
//! so they are tried in turn. The last one is the address that a member has announced in its
//! greeting (see `peers::route`). It counts only if the greeting has the incarnation that the
//! configuration names: another process may use the same id.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::Task;
use crate::driver::config::VOTERS_MAX;
use crate::driver::error::MembershipError;
use crate::driver::peers::connection::Greeting;
use crate::driver::state::members::{DesiredMember, DesiredMembers};
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::Proposal;
use crate::raft::{ChangeError, Role};
use crate::types::{Configuration, EntryId, MEMBERS_MAX, Member, NodeId, Place, kind};

/// The pause between attempts to change the configuration, until it matches the requests.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Most addresses that are tried for one peer.
const ADDRESSES_MAX: usize = 3;

/// When the leader next compares the requests with the configuration, and the last request that it
/// has proposed.
#[derive(Default)]
pub(crate) struct Settling {
    at: Option<Duration>,
    proposed: EntryId,
    /// Why the next change has to wait, as it was last logged.
    waits_for: Option<ChangeError>,
}

impl Settling {
    /// The time of the next comparison.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.at
    }

    /// Compares them at the next turn, because something may have changed.
    pub(crate) fn look(&mut self, now: Duration) {
        self.at = Some(now);
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Updates the dialed peers to the applied requests and configuration.
    pub(crate) fn update_peers(&mut self, now: Duration, desired: &DesiredMembers, configuration: &Configuration) {
        self.settling.look(now);
        self.connect_new_peers(now, desired);
        self.disconnect_removed_peers(now, desired, configuration);
    }

    /// Dials the peers that the disk names, when the node starts.
    pub(crate) fn connect_on_start(&mut self, now: Duration, desired: &DesiredMembers) {
        let epochs = self.shared.state.read().epochs().clone();
        self.apply_epochs(now, &epochs);
        let configuration = self.raft.configuration().clone();
        self.update_peers(now, desired, &configuration);
    }

    /// Dials new members, and allows them to connect without data.
    fn connect_new_peers(&mut self, now: Duration, desired: &DesiredMembers) {
        self.peer_set.set_members(desired);
        let me = self.raft.me().id;
        for (id, wanted) in desired.iter().filter(|(id, wanted)| *id != me && wanted.place != Place::Removed) {
            if !self.link(id).is_some_and(|link| link.addresses.contains(&wanted.address)) {
                self.dial(now, id, &wanted.address);
            }
            if let Some(view) = self.shared.peers.lock().get_mut(&id) {
                view.is_removed = false;
                view.is_requested = true;
            }
        }
    }

    /// Handles the greeting of a peer whose address this node may not know. The peer may have
    /// moved. Or this node is new and knows only one other, or was away for long: then it needs the
    /// leader's address before the leader can send it anything.
    pub(crate) fn handle_greeting(&mut self, now: Duration, greeting: Greeting, address: &str) {
        let member = greeting.member;
        let id = greeting.member.id;
        let configuration = self.raft.configuration();
        let named: Vec<Member> = configuration.members().filter(|other| other.id == id).collect();
        let connected = self.raft.connected().find(|other| other.id == id);
        let may_lead = !greeting.is_empty && self.raft.leader().is_none_or(|leader| leader == id);
        match trust(member, &named, connected, may_lead) {
            Trust::None => {
                let there = self.shared.peers.lock().get(&id).map(|view| view.peer_address.clone()).unwrap_or_default();
                // The peer may have closed the connection.
                let _ = greeting.refusal.send(format!(
                    "node {id} is already running at {there} with another data directory; give this node a unique id, \
                     or stop the other one first"
                ));
            }
            trust => {
                let is_known = !named.is_empty() || self.links.len() < MEMBERS_MAX;
                match self.link(id) {
                    _ if address.is_empty() => {}
                    Some(link) if trust == Trust::Full => link.announce(member, address),
                    Some(_) => {}
                    // A new node only knows the founders' disks, and the leader may have another
                    // one by now.
                    None if is_known && !greeting.is_empty => self.dial(now, id, address),
                    None => {}
                }
                if trust == Trust::Full
                    && let Some(view) = self.shared.peers.lock().get_mut(&id)
                {
                    view.client_address = Some(greeting.client_address);
                }
                if self.link(id).is_some() {
                    self.removals.greeted(id, greeting.refusal);
                }
            }
        }
    }

    /// Dials a peer at a new address, and at its earlier ones.
    fn dial(&mut self, now: Duration, id: NodeId, address: &str) {
        info!(%id, address, "connecting to a peer at a new address");
        let before = self.link(id).map(|link| link.addresses.clone()).unwrap_or_default();
        let addresses = [address.to_owned()].into_iter().chain(before).take(ADDRESSES_MAX).collect();
        self.drop_link(now, id);
        let is_removed = self.is_removed(id);
        {
            let mut peers = self.shared.peers.lock();
            let view = peers.entry(id).or_default();
            (view.peer_address, view.is_removed) = (address.to_owned(), is_removed);
        }
        self.links.push(self.peer_set.dial(id, addresses));
    }

    /// Drops the link to a peer, and tells the core that it is disconnected: the link itself does
    /// not report that.
    fn drop_link(&mut self, now: Duration, id: NodeId) {
        self.links.retain(|link| link.peer != id);
        self.set_disconnected(id);
        let connected = self.raft.connected().find(|member| member.id == id);
        if let Some(member) = connected {
            self.introductions.disconnected(member);
            self.calls.disconnected(member);
            self.raft.handle_disconnected(now, member);
        }
    }

    /// Stops dialing removed members, but only when the removal is committed and the peer is
    /// neither the leader nor in the newest configuration. A leader that removes itself still needs
    /// answers, and this node may be behind.
    fn disconnect_removed_peers(&mut self, now: Duration, desired: &DesiredMembers, configuration: &Configuration) {
        let newest = self.raft.configuration();
        let is_needed = |id: NodeId| {
            self.raft.leader() == Some(id) || newest.members().any(|member| member.id == id) || newest.is_joint()
        };
        let is_removed = |id: NodeId| {
            desired.get(id).is_some_and(|wanted| wanted.place == Place::Removed)
                && desired.is_settled(id, configuration)
        };
        let links = self.links.iter().map(|link| link.peer);
        let removed: Vec<NodeId> = links.filter(|id| is_removed(*id) && !is_needed(*id)).collect();
        for id in removed {
            info!(%id, "a node was removed from the cluster");
            self.dismiss(id);
            self.drop_link(now, id);
            self.shared.peers.lock().remove(&id);
        }
    }

    /// Appends a membership request to the log, if this node is the leader. It also appends the
    /// addresses of founders without a request, because a new node does not know them. Returns the
    /// entry of the request.
    pub(crate) fn propose_member(
        &mut self,
        now: Duration,
        id: NodeId,
        wanted: DesiredMember,
    ) -> Result<EntryId, MembershipError> {
        if self.raft.role() != Role::Leader {
            return Err(MembershipError::NotLeader { leader: self.raft.leader() });
        }
        let term = self.raft.term();
        // Does not wait for the lock: a reader may hold it for long, and heartbeats are due.
        let Some(state) = self.shared.state.try_read() else { return Err(MembershipError::TryAgain) };
        let is_last_applied = self.settling.proposed.term < term || self.settling.proposed.index <= state.applied.index;
        // All earlier requests must be applied before this one is checked.
        if state.applied.term != term || !is_last_applied {
            return Err(MembershipError::TryAgain);
        }
        let desired = state.desired_members().clone();
        drop(state);
        let configuration = self.raft.configuration();
        check(id, wanted.place, &desired, configuration)?;
        let without_request =
            configuration.voters().iter().filter(|voter| voter.id != id && desired.get(voter.id).is_none());
        let known = without_request.filter_map(|voter| {
            let address = self.address_of(voter.id).filter(|address| !address.is_empty())?;
            Some((voter.id, DesiredMember { place: Place::Voter, address }))
        });
        let proposal = |(id, wanted): (NodeId, DesiredMember)| Proposal {
            kind: kind::SEAT,
            payload: DesiredMembers::payload(id, &wanted),
        };
        let proposals: Vec<Proposal> = known.chain([(id, wanted)]).map(proposal).collect();
        let stamp_ms = self.stamp_ms();
        let proposed = self.raft.propose(now, stamp_ms, &proposals);
        self.settling.proposed = proposed.map_err(|_| MembershipError::TryAgain)?;
        Ok(self.settling.proposed)
    }

    fn address_of(&self, id: NodeId) -> Option<String> {
        if id == self.raft.me().id { Some(self.address.clone()) } else { self.link(id)?.addresses.first().cloned() }
    }

    /// The leader changes the configuration towards the requests.
    pub(crate) fn settle_members(&mut self, now: Duration) {
        if self.settling.at.is_none_or(|at| now < at) {
            return;
        }
        self.settling.at = None;
        if self.raft.role() != Role::Leader {
            return;
        }
        // If the last applied entry is of this term, the state has all requests of earlier terms.
        let state = self.shared.state.try_read().filter(|state| state.applied.term == self.raft.term());
        let Some(desired) = state.map(|state| state.desired_members().clone()) else {
            self.settling.at = Some(now + RETRY_PAUSE);
            return;
        };
        if desired.are_settled(self.raft.configuration()) {
            return;
        }
        self.settling.at = Some(now + RETRY_PAUSE);
        let connected: Vec<Member> = self.raft.connected().collect();
        for next in desired.steps(self.raft.configuration(), &connected) {
            match self.raft.change_membership(now, &next) {
                Ok(_) => {
                    self.settling.waits_for = None;
                    return;
                }
                // This can take long.
                Err(error @ ChangeError::StateDiffers { .. }) if self.settling.waits_for != Some(error) => {
                    self.settling.waits_for = Some(error);
                    warn!(%error, "membership change postponed");
                }
                Err(error) => debug!(%error, "could not propose the membership change"),
            }
        }
    }
}

/// How far a greeting is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    /// Its messages and its addresses are used.
    Full,
    /// Its messages are accepted, and the core decides whether they count. Its address is used only
    /// if there is no other.
    Messages,
    /// The peer is refused.
    None,
}

/// The configuration and the present connections may have other members with the peer's id:
///
/// | in the configuration | connected | trust |
/// |---|---|---|
/// | the peer, or none | any | `Full` |
/// | another disk | that disk | `None`: two nodes use the id (see below) |
/// | another disk | none, or a third disk | `Messages`: the peer has lost its disk, or this node is behind |
///
/// A peer that may be the leader is never refused, because it knows newer configurations:
/// `Messages`.
fn trust(from: Member, named: &[Member], connected: Option<Member>, may_lead: bool) -> Trust {
    if named.is_empty() || named.contains(&from) {
        Trust::Full
    } else if !may_lead && connected.is_some_and(|connected| named.contains(&connected)) {
        Trust::None
    } else {
        Trust::Messages
    }
}

/// Checks a request against the limits of the cluster and the other requests.
fn check(
    id: NodeId,
    place: Place,
    desired: &DesiredMembers,
    configuration: &Configuration,
) -> Result<(), MembershipError> {
    let place_of = |id: NodeId| desired.get(id).map(|wanted| wanted.place);
    if place == Place::Removed && place_of(id).is_none() && configuration.members().all(|member| member.id != id) {
        return Err(MembershipError::NeverAMember { id });
    }
    let founders = configuration.voters().iter().map(|voter| voter.id).filter(|id| place_of(*id).is_none());
    let requested = desired.iter().filter(|(_, wanted)| wanted.place == Place::Voter).map(|(id, _)| id);
    let voters: BTreeSet<NodeId> = founders.chain(requested).filter(|voter| *voter != id).collect();
    match place {
        Place::Voter if voters.len() >= VOTERS_MAX => Err(MembershipError::TooManyVoters),
        Place::Learner | Place::Removed if voters.is_empty() => Err(MembershipError::LastVoter { id }),
        Place::Learner if configuration.learner(id).is_none() && configuration.learners().len() >= MEMBERS_MAX => {
            Err(MembershipError::TooManyLearners)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    /// Every row of the table above [`trust`].
    #[test]
    fn only_the_member_in_the_configuration_is_fully_trusted() {
        let disk = |incarnation| Member::new(NodeId::new(2), Incarnation::new(incarnation));
        let (named, other) = (disk(1), disk(2));
        for connected in [None, Some(named), Some(other)] {
            for may_lead in [false, true] {
                assert_eq!(trust(named, &[named], connected, may_lead), Trust::Full);
                assert_eq!(trust(other, &[], connected, may_lead), Trust::Full, "this node does not know the peer yet");
                assert_eq!(
                    trust(other, &[named, other], connected, may_lead),
                    Trust::Full,
                    "the peer replaces its old disk"
                );
                let is_second = connected == Some(named) && !may_lead;
                let expected = if is_second { Trust::None } else { Trust::Messages };
                assert_eq!(trust(other, &[named], connected, may_lead), expected);
            }
        }
    }
}
