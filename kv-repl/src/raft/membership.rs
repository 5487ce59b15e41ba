//! Changes of membership (Raft paper, section 6; thesis, chapter 4).
//!
//! ```text
//!   change_membership                 committed                     committed
//!   ------------------> joint entry ------------> entry of the new ------------> done; a leader that
//!                       (only if voters change)   voters alone                   is no voter steps down
//! ```
//!
//! There is one change at a time, and none before the leader has committed an entry of its own
//! term. A new leader completes the change that it finds in its log.
//!
//! A node must be a learner with the whole log before it becomes a voter. Otherwise every commit
//! could depend on it at once, and would wait until it has the log (thesis, section 4.2.1). A
//! change is refused if no majority of the new voters is available: the leader would have to step
//! down after it. It also waits if it would take away the majority that a voter with a wrong state
//! needs to be repaired.
//!
//! A node that comes back with an empty disk is another member with a known id. The leader makes it
//! a learner by itself, and later puts it in the place of the voter that the node was before. Until
//! then that voter counts as silent; see `steps`.

use std::time::Duration;

use thiserror::Error;

use super::leader::Leader;
use super::progress::Peer;
use super::steps::replacement;
use super::{Cause, Raft, State};
use crate::types::{Configuration, Index, Member, NodeId, kind};

/// Why the configuration was not changed.
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let target = three().with_voter(member(4));
/// assert_eq!(leader().change_membership(NOW, &target), Err(ChangeError::NotCaughtUp { member: member(4) }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// For the caller: this node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// For the caller, soon: leadership is being transferred to another node.
    #[error("leadership is being transferred to node {to}")]
    Transferring {
        /// That node.
        to: NodeId,
    },
    /// For the caller, later: the last change is not complete.
    #[error("the membership change at entry {index} is still in progress")]
    InProgress {
        /// Index of its entry in the log.
        index: Index,
    },
    /// For the caller, soon: this leader has not committed an entry of its own term yet.
    #[error("this leader has not committed anything yet")]
    TooEarly,
    /// For the caller: only the leader makes joint configurations.
    #[error("the target must not be a joint configuration")]
    Joint,
    /// For the caller: make the node a learner first, and wait until it has the log.
    #[error("node {member} has not caught up with the log; it must be a learner before it becomes a voter")]
    NotCaughtUp {
        /// The member that is to become a voter.
        member: Member,
    },
    /// For the caller: too many of the new voters do not answer, or are behind.
    #[error("no quorum of the new voters is reachable and caught up, so nothing could be committed")]
    NoMajority,
    /// For the caller, later: the state of a voter differs from the majority's. It could not be
    /// repaired any more if every majority of the new voters needed this one.
    #[error(
        "the state of node {member} has diverged and must be repaired first: every quorum of the new voters would \
         include it"
    )]
    StateDiffers {
        /// That voter.
        member: Member,
    },
}

impl Raft {
    /// Changes the configuration to `target`, step by step. Returns the index of the first entry of
    /// the change.
    ///
    /// The change is complete when [`Raft::configuration`] is `target` and committed. It may be
    /// undone before that if this node loses its leadership. If `target` is in force already,
    /// nothing happens.
    ///
    /// The entries of a change are appended even while proposals are refused because the disk is
    /// full or too many bytes wait.
    ///
    /// # Errors
    ///
    /// See [`ChangeError`]; nothing has changed then.
    pub fn change_membership(&mut self, now: Duration, target: &Configuration) -> Result<Index, ChangeError> {
        // A quiet leader has to find out again which voters are available.
        self.wake(now);
        let leader = self.leader();
        let State::Leader(state) = &self.state else { return Err(ChangeError::NotLeader { leader }) };
        if target.is_joint() {
            return Err(ChangeError::Joint);
        }
        if let Some(to) = state.transfer_to() {
            return Err(ChangeError::Transferring { to });
        }
        if self.committed < state.first() {
            return Err(ChangeError::TooEarly);
        }
        let index = self.configurations.index();
        let effective = self.configurations.effective();
        let target = &target.with_levels(target.levels().at_least(effective.levels()));
        if self.committed < index || effective.is_joint() {
            return Err(ChangeError::InProgress { index });
        }
        if effective == target {
            return Ok(index);
        }
        let mut new_voters = target.voters().iter().copied().filter(|voter| !effective.is_voter(*voter));
        if let Some(member) = new_voters.find(|voter| !state.has_caught_up(*voter, self.catch_up_deadline())) {
            return Err(ChangeError::NotCaughtUp { member });
        }
        if !target.is_majority(|voter| self.is_available(state, voter)) {
            return Err(ChangeError::NoMajority);
        }
        if let Some(member) = self.would_need_wrong_state(state, target) {
            return Err(ChangeError::StateDiffers { member });
        }
        let next = effective.towards(target);
        self.append_configuration(&next);
        Ok(self.log.last().index)
    }

    /// A voter whose state differs from the majority's, if `target` takes away the majority without
    /// such voters. That majority proves which state is right: see `divergence`.
    fn would_need_wrong_state(&self, leader: &Leader, target: &Configuration) -> Option<Member> {
        let is_right = |voter: &Member| leader.peers.get(voter).is_none_or(Peer::may_be_right);
        let is_majority =
            |of: &Configuration| of.is_majority(|voter| is_right(&voter) && self.is_available(leader, voter));
        let is_taken = is_majority(self.configurations.effective()) && !is_majority(target);
        target.voters().iter().copied().find(|voter| is_taken && !is_right(voter))
    }

    /// Whether this node leads, and a majority follows it now.
    pub(crate) fn has_majority(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        self.configurations.effective().is_majority(|voter| self.is_available(leader, voter))
    }

    /// Whether a member could help to commit the next entry: it answers, and keeps up with the log.
    /// A member with a corrupt log only answers.
    pub(super) fn is_available(&self, leader: &Leader, member: Member) -> bool {
        let is_heard = |peer: &Peer| peer.is_heard(self.now, &self.options);
        member == self.me
            || leader.peers.get(&member).is_some_and(is_heard) && leader.has_caught_up(member, self.catch_up_deadline())
    }

    /// A catch-up round is too slow if it takes longer than an election may: it must have begun at
    /// this time or later.
    pub(super) fn catch_up_deadline(&self) -> Duration {
        self.now.saturating_sub(self.options.election_timeout_min)
    }

    fn append_configuration(&mut self, configuration: &Configuration) {
        self.append_own(kind::CONFIGURATION, configuration.encode());
    }

    /// Takes the next step of a change, when the step before is committed.
    pub(super) fn advance_membership(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        if self.committed < self.configurations.index() || self.committed < leader.first() {
            return;
        }
        let effective = self.configurations.effective();
        if effective.is_joint() {
            let settled = effective.settled();
            self.append_configuration(&settled);
        } else if !effective.is_voter(self.me) {
            self.cause = Cause::Removed;
            self.step_down();
        }
    }

    /// Takes the next step to replace a member that has lost its disk. Due with each heartbeat.
    pub(super) fn replace_wiped_members(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        if let Some(next) = self.next_replacement(leader) {
            self.append_configuration(&next);
        }
    }

    fn next_replacement(&self, leader: &Leader) -> Option<Configuration> {
        let effective = self.configurations.effective();
        let is_complete = self.committed >= self.configurations.index().max(leader.first()) && !effective.is_joint();
        if !is_complete || leader.transfer.is_some() || self.is_disk_full {
            return None;
        }
        let connected = self.connections.keys().copied();
        let deadline = self.catch_up_deadline();
        let target = replacement(effective, connected, |member| leader.has_caught_up(member, deadline))?;
        // As for any change: without a majority of the new voters this node could lead no more.
        let is_safe = target.is_majority(|voter| self.is_available(leader, voter));
        is_safe.then(|| effective.towards(&target))
    }

    /// Another configuration may be in force: a leader feeds exactly its members.
    pub(super) fn configuration_changed(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        let effective = self.configurations.effective();
        let last = self.log.last().index;
        let now = self.now;
        leader.peers.retain(|member, _| effective.is_member(*member));
        for member in effective.members().filter(|member| *member != self.me) {
            let connection = self.connections.get(&member).copied();
            leader.peers.entry(member).or_insert_with(|| Peer::new(last, connection, now));
        }
    }
}
