//! Rare heartbeats in an idle group, for processes that run many groups.
//!
//! The driver *monitors* a connection if it has one heartbeat for all groups on it, and reports its
//! silence or its end to each of them ([`Raft::handle_silence`]). A leader with only such
//! connections goes through these stages:
//!
//! ```text
//!        heartbeat          heartbeat               a majority has answered
//!   Busy ---------> Idle -------------> Announcing ------------------------> Quiet
//!    ^               ^                      ^-------- a rare heartbeat ------+ |
//!    |               +-- a follower wakes, a node campaigns, a peer is silent -+
//!    +------------------ from any stage: there is work
//! ```
//!
//! It is busy until each connected follower has the whole log. From `Announcing` on, its heartbeats
//! tell the followers to be quiet too.
//!
//! A quiet follower stops its election timer. Any other message of the leader starts it again. So
//! does a request, a campaign of another node, a change or silence of the connection to the leader,
//! or a missing rare heartbeat. Then the follower asks for a heartbeat, and the usual timeout runs.
//!
//! Safety depends on none of this. It only postpones heartbeats and elections: a lease runs out as
//! always, a read needs a round of its own, and a follower counts as available only by its replies.
//! A follower that misses the announcement starts a pre-vote, which wakes the others. They refuse
//! it, because their timeouts have only just begun.
//!
//! A quiet leader whose process dies is replaced as fast as a busy one, and one that hangs or is
//! cut off 300 ms later. If only its group hangs, that is noticed at the next request on a
//! follower, or after 25 s.
//!
//! | instead | why not |
//! |---|---|
//! | one message with the heartbeats of all groups | each group would still be woken for each heartbeat |
//! | no heartbeat at all | a lost message or a group that hangs alone would go unnoticed until the next request |
//! | the connection's heartbeat renews leases, or counts as a reply | it does not show that a voter still follows this leader |

use std::collections::BTreeSet;
use std::time::Duration;

use super::leader::Leader;
use super::progress::Peer;
use super::steps::replacement;
use super::{Raft, State};
use crate::planted::{self, Mistake};
use crate::types::Member;

/// The time between the heartbeats of a quiet leader.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_secs(20);
/// A quiet follower wakes if it hears no heartbeat for this long.
pub(crate) const QUIET_TIMEOUT: Duration = Duration::from_secs(25);

/// What a node needs to be quiet, in any role.
#[derive(Default)]
pub(super) struct Quiet {
    pub(super) is_allowed: bool,
    /// The peers whose present connections are monitored.
    pub(super) monitored: BTreeSet<Member>,
    /// When this node wakes by itself, if it is a quiet follower.
    pub(super) until: Option<Duration>,
}

/// The stage of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Busy,
    Idle,
    Announcing { round: u64 },
    Quiet,
}

impl Activity {
    /// Whether heartbeats tell followers to be quiet.
    pub(super) fn is_announced(self) -> bool {
        matches!(self, Activity::Announcing { .. } | Activity::Quiet)
    }
}

impl Leader {
    /// A heartbeat is due, and will begin the next round. The next flush takes this back if there
    /// is work.
    pub(super) fn count_heartbeat(&mut self, now: Duration) {
        let next = match self.activity {
            Activity::Busy => Activity::Idle,
            announcing @ Activity::Announcing { .. } => announcing,
            Activity::Idle | Activity::Quiet => Activity::Announcing { round: self.round + 1 },
        };
        self.set_activity(next, now, Duration::ZERO);
    }

    /// If this ends a quiet time, the next heartbeat is due after `pause`.
    fn set_activity(&mut self, activity: Activity, now: Duration, pause: Duration) {
        if std::mem::replace(&mut self.activity, activity) == Activity::Quiet {
            (self.woke_at, self.heartbeat_at) = (now, now + pause);
        }
    }
}

impl Raft {
    /// Lets this node go quiet when it leads an idle group.
    pub(crate) fn allow_quiet(&mut self) {
        self.quiet.is_allowed = true;
    }

    /// The present connection to `peer` is monitored, by both of its ends.
    pub(crate) fn handle_monitored(&mut self, now: Duration, peer: Member) {
        self.note_input(now);
        if self.connections.contains_key(&peer) {
            self.quiet.monitored.insert(peer);
        }
    }

    /// A monitored connection from `peer` has fallen silent, or has ended.
    pub(crate) fn handle_silence(&mut self, now: Duration, peer: Member) {
        let matters = self.followed().is_none_or(|leader| leader.id == peer.id);
        if matters && !planted::is(Mistake::SilenceIgnoredWhileQuiet) {
            self.wake(now);
        }
    }

    /// Whether this node neither sends nor expects regular heartbeats.
    pub(super) fn is_quiet(&self) -> bool {
        match &self.state {
            State::Leader(leader) => leader.activity == Activity::Quiet,
            _ => self.quiet.until.is_some(),
        }
    }

    /// Whether this node is quiet, or is a leader that only waits for the replies to be so.
    pub(crate) fn is_resting(&self) -> bool {
        self.is_quiet() || matches!(&self.state, State::Leader(leader) if leader.activity.is_announced())
    }

    /// Makes a quiet node check on the others: a leader sends a heartbeat, and a follower asks for
    /// one.
    pub(crate) fn wake(&mut self, now: Duration) {
        self.note_input(now);
        if let State::Leader(leader) = &mut self.state {
            if leader.activity.is_announced() {
                leader.set_activity(Activity::Idle, self.now, Duration::ZERO);
            }
        } else if self.quiet.until.is_some() {
            self.end_quiet();
            self.ask_for_heartbeat();
        }
    }

    /// The leader has told this follower to be quiet.
    pub(super) fn begin_quiet(&mut self) {
        self.quiet.until = Some(self.now + QUIET_TIMEOUT);
    }

    /// Starts the timers of a quiet follower again.
    pub(super) fn end_quiet(&mut self) {
        if self.quiet.until.take().is_some() {
            self.excuse_silence();
        }
    }

    /// A later term begins. A quiet follower starts its election timer, but promises nothing more
    /// to the leader of the last one.
    pub(super) fn end_quiet_term(&mut self) {
        if self.quiet.until.take().is_some() {
            self.reset_election_timer();
        }
    }

    /// Whether this node is a quiet follower. Wakes it if the rare heartbeat is overdue.
    pub(super) fn stays_quiet(&mut self) -> bool {
        if self.quiet.until.is_some_and(|until| self.now >= until) {
            self.wake(self.now);
        }
        self.quiet.until.is_some()
    }

    /// Makes a leader busy if it has work, and quiet if a majority has answered its announcement.
    pub(super) fn update_activity(&mut self) {
        let State::Leader(leader) = &self.state else { return };
        if leader.activity == Activity::Busy {
            return;
        }
        let is_idle = self.is_idle(leader);
        let interval = self.heartbeat_interval();
        let State::Leader(leader) = &mut self.state else { return };
        if !is_idle {
            leader.set_activity(Activity::Busy, self.now, interval);
        } else if let Activity::Announcing { round } = leader.activity
            && leader.majority(self.configurations.effective(), self.me, round, |peer| peer.answered_round) >= round
        {
            (leader.activity, leader.heartbeat_at) = (Activity::Quiet, self.now + QUIET_INTERVAL);
        }
    }

    /// Whether this leader may go quiet, and needs its heartbeats for nothing else.
    fn is_idle(&self, leader: &Leader) -> bool {
        let configuration = self.configuration();
        let last = self.log.last().index;
        let is_content = |peer: &Peer| peer.connection.is_none() || peer.has_all(last) && peer.may_be_right();
        self.quiet.is_allowed
            && self.committed.min(self.writes.durable()) == last
            && !(leader.reads.is_waiting() || leader.reads.is_asking())
            && leader.transfer.is_none()
            && self.mending.is_none()
            && self.connected().all(|peer| self.quiet.monitored.contains(&peer))
            && leader.peers.values().all(is_content)
            && replacement(configuration, self.connections.keys().copied(), |_| true).is_none()
    }
}
