//! When a follower gives its leader up, and how the voters then agree on the next one quickly.
//!
//! By default a node that has heard a leader *promises* not to help replace it for
//! `election_timeout_min`. A lease rests on that promise (see `lease`), so nothing shortens it. But
//! a leader that serves no lease reads says so in each AppendEntries, by a [`LeaseWaiver`]. Such a
//! leader gets no promise. Its followers *watch* it instead:
//!
//! ```text
//!            silent for nearly             still silent, while
//!            the timeout                   this node was running
//!   Heard ----------------------> Overdue -----------------------> Lost
//!     |                              |                              ^
//!     +-- its connection has closed, and a new one has failed ------+
//! ```
//!
//! Any message of the leader leads back to `Heard`, and a later term ends the watch. `Lost` only
//! starts a pre-vote, which voters grant if they have lost the leader too. So none of this matters
//! for safety: a wrong guess of a majority costs an election. A leader with a short lease is
//! watched too, and also gets a promise of [`SHORT_PROMISE`], which outlasts `Lost`.
//!
//! The voters lose a leader at nearly the same moment, and must not split their votes. They take
//! turns in the order of their ids, again and again, since a turn may come before the others have
//! noticed. A node whose log is behind is refused as always. A node that grants a pre-vote gives
//! way, and of two pre-candidates with equal logs only the higher id does. If there is no new term
//! after `election_timeout_max`, or that term gets no leader, random timeouts take over.
//!
//! A node with configured timeouts neither sends a waiver nor uses one. Such a timeout is
//! documented as the least time before an election, and is often set to outlast a restart.
//!
//! | instead | why not |
//! |---|---|
//! | a closed connection is enough | a firewall can reset all connections of a live leader at once |
//! | shorter timeouts for every leader | a lease would have to shrink with them |
//! | each voter goes by its own setting for lease reads | the setting can differ between nodes, and only the leader's counts |
//! | a waiver also ends the wait after a start | the previous process may have answered a later leader, before that term was durable |
//! | short random timeouts | the voters notice a death in the same millisecond, and a split vote costs a term and two syncs |
//! | a timeout from the mean and deviation of the delays | under load nearly all are microseconds, and the rare pause is what matters |

use std::time::Duration;

use super::options::SHORT_PROMISE;
use super::{Cause, Raft, State};
use crate::message::LeaseWaiver;
use crate::planted::{self, Mistake};
use crate::types::{EntryId, Member, NodeId};

/// The shortest timeout: four heartbeats.
const TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// The last part of the timeout. It counts only if this node is running meanwhile.
const OVERDUE: Duration = Duration::from_millis(50);
/// The time between the turns of two voters, besides a round trip.
const TURN: Duration = Duration::from_millis(10);
/// A silence is remembered for one to two such periods.
const PERIOD: Duration = Duration::from_secs(30);

/// What a node knows of the health of its leaders.
#[derive(Default)]
pub(super) struct Failover {
    /// This node helps to elect no other leader before, unless its leader orders that. Never falls.
    promised_until: Duration,
    /// The leader of this term, if it has waived its lease.
    watched: Option<Watched>,
    /// The last leader that was given up for its silence, and when it was last heard.
    suspect: Option<(Member, Duration)>,
    silences: Silences,
}

struct Watched {
    leader: Member,
    waiver: LeaseWaiver,
    heard_at: Duration,
    /// When the last connection to it ended.
    closed_at: Option<Duration>,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Heard { until: Duration },
    Overdue { until: Duration },
    Lost { at: Duration, cause: Cause },
}

/// The longest recent silences of leaders that turned out to be alive. They show the jitter of the
/// network, and the pauses of both nodes.
#[derive(Default)]
struct Silences {
    period_ends_at: Duration,
    longest: Duration,
    longest_before: Duration,
}

impl Silences {
    fn add(&mut self, now: Duration, silence: Duration) {
        if now >= self.period_ends_at {
            self.longest_before = self.longest(now);
            (self.longest, self.period_ends_at) = (Duration::ZERO, now + PERIOD);
        }
        self.longest = self.longest.max(silence);
    }

    fn longest(&self, now: Duration) -> Duration {
        match now.checked_sub(self.period_ends_at) {
            None => self.longest.max(self.longest_before),
            Some(since) if since < PERIOD => self.longest,
            Some(_) => Duration::ZERO,
        }
    }
}

impl Failover {
    /// For a node that has just started. The process before it may have made a promise that lasts
    /// so long.
    pub(super) fn new(promised_until: Duration) -> Failover {
        Failover { promised_until, ..Failover::default() }
    }

    /// When the watched leader reaches its next stage. `None` if there is none, or it is lost.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.watched.as_ref()?.stage {
            Stage::Heard { until } | Stage::Overdue { until } => Some(until),
            Stage::Lost { .. } => None,
        }
    }

    /// Why the watched leader was given up, if it was.
    pub(super) fn cause(&self) -> Option<Cause> {
        if let Stage::Lost { cause, .. } = self.watched.as_ref()?.stage { Some(cause) } else { None }
    }
}

impl Raft {
    /// Whether this node, as the leader, lets its followers watch it. That lasts for its whole
    /// term, because the options of a process never change.
    pub(super) fn waives_lease(&self) -> bool {
        self.options.is_failover_fast() && self.options.served_lease().is_none()
    }

    /// The time between two heartbeats. Followers that watch this leader wait less long for it.
    pub(super) fn heartbeat_interval(&self) -> Duration {
        self.options.heartbeat_interval / if self.waives_lease() { 2 } else { 1 }
    }

    /// What this node tells its followers, if it leads and waives its lease.
    pub(super) fn waiver(&self) -> Option<LeaseWaiver> {
        let State::Leader(leader) = &self.state else { return None };
        let has_short_lease = self.options.served_short_lease().is_some();
        self.waives_lease()
            .then(|| LeaseWaiver::new(leader.round_trip, self.failover.silences.longest(self.now), has_short_lease))
    }

    /// Whether this node refuses to help another node to replace the leader.
    pub(super) fn hears_a_leader(&self) -> bool {
        !planted::is(Mistake::VoteClearedOnStepDown)
            && (self.now < self.failover.promised_until || self.failover.deadline().is_some())
    }

    /// When to start a pre-vote. `None` while this node may not campaign, its last vote is not
    /// durable yet, or it watches a leader that is not lost. A node's vote for itself must keep its
    /// promise too.
    pub(super) fn election_deadline(&self) -> Option<Duration> {
        let is_free = self.failover.deadline().is_none() && self.may_campaign() && self.writes.is_hard_state_durable();
        is_free.then_some(self.election_at.max(self.failover.promised_until))
    }

    /// The leader of this term has sent a message, perhaps with a waiver.
    pub(super) fn hear_leader(&mut self, leader: Member, waiver: Option<LeaseWaiver>) {
        self.election_at = self.now + self.election_timeout;
        (self.heard_leader_at, self.leaderless_terms) = (Some(self.now), 0);
        let before = self.failover.watched.take();
        let assumed = planted::is(Mistake::WaiverAssumed).then(LeaseWaiver::default);
        let waiver = waiver.or(before.as_ref().map(|before| before.waiver)).or(assumed);
        let Some(waiver) = waiver.filter(|_| self.options.is_failover_fast()) else {
            self.failover.promised_until = self.now + self.options.election_timeout_min;
            return;
        };
        if waiver.asks_short_promise {
            self.failover.promised_until = self.failover.promised_until.max(self.now + SHORT_PROMISE);
        }
        self.note_silence(before.as_ref().map_or(self.now, |before| before.heard_at));
        let usual = self.failover.silences.longest(self.now).max(waiver.silence()) + waiver.round_trip();
        let timeout = (usual * 2).clamp(TIMEOUT_MIN, self.options.election_timeout_max);
        let stage = Stage::Heard { until: self.now + timeout - OVERDUE };
        let closed_at = before.and_then(|before| before.closed_at);
        self.failover.watched = Some(Watched { leader, waiver, heard_at: self.now, closed_at, stage });
    }

    /// The leader was silent by agreement until now. Its timeout begins anew.
    pub(super) fn excuse_silence(&mut self) {
        let now = self.now;
        let heard_at = self.heard_leader_at;
        if let Some(watched) = &mut self.failover.watched {
            watched.heard_at = now;
        }
        if let Some(leader) = self.followed() {
            self.hear_leader(leader, None);
        }
        self.heard_leader_at = heard_at;
    }

    /// Any message has arrived. If its sender was given up, that was needless, and the timeout
    /// grows.
    pub(super) fn hear_peer(&mut self, peer: Member) {
        if let Some((_, heard_at)) = self.failover.suspect.take_if(|(suspect, _)| *suspect == peer) {
            self.note_silence(heard_at);
        }
    }

    /// A silence has ended. One that no timeout would have outlasted was an outage, and says
    /// nothing about the next.
    fn note_silence(&mut self, since: Duration) {
        let silence = Some(self.now - since).filter(|silence| *silence < self.options.election_timeout_max);
        self.failover.silences.add(self.now, silence.unwrap_or_default());
    }

    /// Moves a silent leader to its next stage, if that is due.
    ///
    /// After a pause of this node, the leader's messages may still be in a socket, or the leader
    /// was paused as well. So `Overdue` begins when this node gets to it, and begins again if its
    /// end is noticed late.
    pub(super) fn watch_leader(&mut self) {
        let now = self.now;
        let Some(due_at) = self.failover.deadline().filter(|at| now >= *at) else { return };
        let Some(watched) = &mut self.failover.watched else { return };
        let leader = watched.leader;
        let silence = now - watched.heard_at;
        let was_paused = now > due_at + OVERDUE / 2 && silence < self.options.election_timeout_max;
        let waits = matches!(watched.stage, Stage::Heard { .. }) || was_paused;
        if waits && !planted::is(Mistake::OwnPauseBlamedOnLeader) {
            watched.stage = Stage::Overdue { until: now + OVERDUE };
        } else {
            self.failover.suspect = Some((leader, watched.heard_at));
            self.lose_leader(Cause::LeaderSilent { leader: Some(leader.id), silence: Some(silence) });
        }
    }

    /// The connection to `peer` has ended. That alone proves nothing: the network may have reset
    /// it.
    pub(super) fn note_closed(&mut self, peer: Member) {
        self.failover.suspect.take_if(|(suspect, _)| *suspect == peer);
        if let Some(watched) = self.failover.watched.as_mut().filter(|watched| watched.leader == peer) {
            watched.closed_at = Some(self.now);
            if planted::is(Mistake::ResetTakenForDeath) {
                self.handle_unreachable(self.now, peer.id);
            }
        }
    }

    /// An attempt to connect to `peer` has failed. If it is the leader, and its connection has just
    /// ended, its process has probably died: see [`Options::fast_failover`](super::Options).
    pub fn handle_unreachable(&mut self, now: Duration, peer: NodeId) {
        self.note_input(now);
        // If only the way to the leader stays broken, not every attempt may start a pre-vote.
        let is_recent = |at: Duration| self.now < at + self.options.election_timeout_min;
        let is_gone = |watched: &Watched| watched.leader.id == peer && watched.closed_at.is_some_and(is_recent);
        if self.failover.deadline().is_some() && self.failover.watched.as_ref().is_some_and(is_gone) {
            self.lose_leader(Cause::LeaderUnreachable { leader: peer });
        }
    }

    /// A part of a long message from `peer` has arrived. On a slow link, heartbeats and their
    /// replies wait behind it, so it counts as one of them. It confirms no read and no lease.
    pub fn handle_receiving(&mut self, now: Duration, peer: Member) {
        self.note_input(now);
        let peer = self.configurations.counted_as(peer);
        if self.followed() == Some(peer) {
            self.hear_leader(peer, None);
            self.repeat_alive();
        } else if let State::Leader(leader) = &mut self.state
            && let Some(peer) = leader.peers.get_mut(&peer)
        {
            peer.heard_at = self.now;
        }
    }

    /// Gives the watched leader up, and waits for this node's first turn.
    fn lose_leader(&mut self, cause: Cause) {
        let Some(watched) = &mut self.failover.watched else { return };
        watched.stage = Stage::Lost { at: self.now, cause };
        if planted::is(Mistake::PromiseEndsWithConnection) {
            self.failover.promised_until = self.now;
        }
        let free_at = self.now.max(self.failover.promised_until);
        self.election_at = free_at + self.turns_of(|voter| voter < self.me.id).unwrap_or_default();
        if planted::is(Mistake::LostLeaderSkipsPreVote) && self.may_campaign() {
            self.start_election(false);
        }
    }

    /// The term has ended. So do the turns: the next one would disturb the new election.
    pub(super) fn end_watch(&mut self) {
        if self.failover.watched.take().is_some_and(|watched| matches!(watched.stage, Stage::Lost { .. })) {
            self.reset_election_timer();
        }
    }

    /// How long the turns of these voters take. `None` unless the voters are taking turns.
    fn turns_of(&self, is_counted: impl Fn(NodeId) -> bool) -> Option<Duration> {
        let watched = self.failover.watched.as_ref()?;
        let Stage::Lost { at, .. } = watched.stage else { return None };
        let voters = self.configuration().all_voters().filter(|voter| *voter != watched.leader && is_counted(voter.id));
        let turns = (TURN + watched.waiver.round_trip()) * voters.count() as u32;
        (self.now < at + self.options.election_timeout_max).then_some(turns)
    }

    /// The time from one turn of this node to its next, while the voters are taking turns.
    pub(super) fn turn_interval(&self) -> Option<Duration> {
        self.turns_of(|_| true).map(|turns| turns.max(TURN))
    }

    /// Whether this node asks for pre-votes too, and comes before `other` with its log.
    pub(super) fn comes_before(&self, other: Member, last: EntryId) -> bool {
        let is_rival = matches!(self.state, State::PreCandidate(_)) && self.turn_interval().is_some();
        is_rival && last == self.log.last() && self.me.id < other.id
    }

    /// This node has granted a pre-vote. It leaves the other node time to begin its term.
    pub(super) fn give_way(&mut self) {
        let Some(interval) = self.turn_interval() else { return };
        self.election_at = self.now + interval * 2;
        if matches!(self.state, State::PreCandidate(_)) {
            self.become_follower(self.hard_state.term, None);
        }
    }
}
