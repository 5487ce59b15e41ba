//! Leadership transfer (thesis, section 3.10).
//!
//! ```text
//!   leader                                        chosen voter
//!     | takes no more proposals                        |
//!     | ------------- entries, until it has all -----> |
//!     | ------------- TimeoutNow --------------------> | begins an election, without a pre-vote
//!     | <------------ RequestVote, a later term ------ | and wins it: no log is ahead of its own
//! ```
//!
//! While the other nodes hear the leader, only the leader can cause an election, and only by
//! TimeoutNow. The leader gives up and goes on as before if the voter does not get there within
//! `election_timeout_max`, or if the connection to it breaks. A TimeoutNow that arrives later still
//! costs an election, and nothing else.
//!
//! A leader whose disk hangs while the others commit without it steps down, and sends TimeoutNow to
//! the voter with the longest log. So the cluster need not wait for an election timeout.

use std::time::Duration;

use thiserror::Error;

use super::leader::{Leader, Transfer};
use super::progress::Peer;
use super::{Cause, Raft, State};
use crate::message::{Message, TimeoutNow};
use crate::planted::{self, Mistake};
use crate::types::{Index, Member, NodeId};

/// Why a leadership transfer was refused.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let to = NodeId::new(4);
/// assert_eq!(leader().transfer_leadership(NOW, to), Err(TransferRefused::NotAnotherVoter { to }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransferRefused {
    /// For the caller: this node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// For the caller: leadership can only go to another voter.
    #[error("node {to} is not another voter of this cluster")]
    NotAnotherVoter {
        /// The requested node.
        to: NodeId,
    },
    /// For the caller, later: no node was named, and no other voter is connected.
    #[error("no other voter is connected")]
    NoSuccessor,
    /// For the caller, later: there is no connection to that node.
    #[error("node {to} is not connected")]
    NotConnected {
        /// The requested node.
        to: NodeId,
    },
}

impl Leader {
    /// The node that leadership is being transferred to.
    pub(super) fn transfer_to(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.to.id)
    }

    /// Gives up a transfer whose time is over. Otherwise returns the chosen voter, once, when it
    /// has all entries up to `last` and TimeoutNow is to be sent.
    fn transfer_due(&mut self, now: Duration, last: Index) -> Option<Member> {
        let transfer = self.transfer.as_mut()?;
        // A voter that has just started again may have the whole log, but ignores the order until
        // it follows this leader. So it must have acknowledged the log on the present connection.
        let has_all = self.peers.get(&transfer.to).is_some_and(|peer| peer.has_all(last));
        if now >= transfer.until {
            self.transfer = None;
            return None;
        }
        if !has_all || transfer.is_ordered {
            return None;
        }
        transfer.is_ordered = true;
        if !planted::is(Mistake::LeaseKeptOnTransfer) {
            self.lease.void();
        }
        Some(transfer.to)
    }
}

impl Raft {
    /// The node that this leader is transferring its leadership to.
    pub fn transfer_to(&self) -> Option<NodeId> {
        if let State::Leader(leader) = &self.state { leader.transfer_to() } else { None }
    }

    /// On a leader, the best node to lead next: the connected voter with the longest log. Voters
    /// that keep up with the leader's log come first.
    pub fn successor(&self) -> Option<NodeId> {
        let State::Leader(leader) = &self.state else { return None };
        self.best_successor(leader, |_| true).map(|member| member.id)
    }

    /// The best of these nodes to lead next, if it can do so at once.
    pub(crate) fn successor_among(&self, is_fit: impl Fn(Member) -> bool) -> Option<NodeId> {
        let State::Leader(leader) = &self.state else { return None };
        let best = self.best_successor(leader, is_fit)?;
        let is_ready = |peer: &Peer| peer.may_be_right() && peer.has_caught_up(self.catch_up_deadline());
        leader.peers.get(&best).is_some_and(is_ready).then_some(best.id)
    }

    /// Whether this voter could lead at once, and has replied lately. Only its log counts: how
    /// much of that it has applied is not known here.
    pub(crate) fn can_succeed(&self, voter: Member) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        self.is_available(leader, voter) && self.successor_among(|other| other == voter).is_some()
    }

    fn best_successor(&self, leader: &Leader, is_fit: impl Fn(Member) -> bool) -> Option<Member> {
        let voters = self.configurations.effective().voters().iter().filter(|voter| is_fit(**voter));
        let connected = voters.filter_map(|voter| leader.peers.get_key_value(voter));
        let connected = connected.filter(|(_, peer)| peer.connection.is_some());
        // A voter that has come back with a corrupt log keeps its old match index, but does not
        // catch up, and cannot lead. Neither can one whose state differs.
        connected
            .max_by_key(|(_, peer)| {
                (peer.may_be_right(), peer.has_caught_up(self.catch_up_deadline()), peer.match_index)
            })
            .map(|(member, _)| *member)
    }

    /// Begins to transfer leadership to another voter. Proposals are refused from now on.
    ///
    /// The transfer has succeeded when the role changes ([`Output::Role`](super::Output::Role)). If
    /// it has not changed after `election_timeout_max`, the leader goes on as before. A second call
    /// replaces the first.
    ///
    /// # Errors
    ///
    /// See [`TransferRefused`]; nothing has changed then.
    pub fn transfer_leadership(&mut self, now: Duration, to: NodeId) -> Result<(), TransferRefused> {
        self.note_input(now);
        let leader = self.leader();
        let until = self.now + self.options.election_timeout_max;
        let State::Leader(state) = &mut self.state else { return Err(TransferRefused::NotLeader { leader }) };
        let voter = self.configurations.effective().voter(to);
        let Some((member, peer)) = voter.and_then(|voter| state.peers.get_key_value(&voter)) else {
            return Err(TransferRefused::NotAnotherVoter { to });
        };
        if peer.connection.is_none() {
            return Err(TransferRefused::NotConnected { to });
        }
        state.transfer = Some(Transfer { to: *member, until, is_ordered: false });
        Ok(())
    }

    /// Sends TimeoutNow when the chosen voter has the whole log.
    pub(super) fn advance_transfer(&mut self) {
        let term = self.hard_state.term;
        let last = self.log.last().index;
        let State::Leader(leader) = &mut self.state else { return };
        if let Some(to) = leader.transfer_due(self.now, last) {
            self.send(to, Message::TimeoutNow(TimeoutNow { term }));
        }
    }

    /// Steps down in favour of the voter with the longest log.
    pub(super) fn step_down(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        let successor = self.best_successor(leader, |_| true);
        let term = self.hard_state.term;
        self.become_follower(term, None);
        if let Some(to) = successor {
            self.send(to, Message::TimeoutNow(TimeoutNow { term }));
        }
    }

    /// The leader orders this node to start an election. Ignored unless sent by the current leader.
    pub(super) fn handle_timeout_now(&mut self, from: Member, order: TimeoutNow) {
        if self.followed() == Some(from) && order.term == self.hard_state.term && self.may_campaign() {
            self.cause = Cause::HandedOver { leader: Some(from.id) };
            self.start_election(true);
        }
    }
}
