//! Raises the cluster's feature level: to the [floor] at once, and beyond it when every member
//! supports a higher one.
//!
//! The level is part of the configuration, so a configuration entry raises it. A node that does not
//! support the new level must never receive that entry: as soon as a node has it in its log, it
//! refuses peers that do not support the level.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_wal::unstable::Backoff;
use tokio::sync::oneshot;
use tracing::{debug, info};

use super::Task;
use crate::driver::error::LevelError;
use crate::driver::floor;
use crate::driver::readiness::LevelRise;
use crate::driver::traits::{LogReader, StateMachine};
use crate::raft::Role;
use crate::types::{Levels, Member, NodeId};

/// A change is refused until the one before it is committed, so the first pause is short.
const RETRY: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));

/// When the leader checks whether it can raise the level.
pub(crate) struct Raising {
    /// Whether the leader raises the level by itself, and not only on request.
    pub(crate) is_automatic: bool,
    /// The levels that all members supported at a caller's request. A member that is upgraded after
    /// the cluster has reached them needs another request.
    wanted: Levels,
    /// The levels below which this node takes no request.
    floor: Levels,
    /// Whether this node knows that the floor is committed. Every later entry is applied there.
    pub(crate) has_floor: bool,
    /// The callers that wait until the connected members have reported their levels.
    requests: Vec<oneshot::Sender<Result<Levels, LevelError>>>,
    look_at: Duration,
    backoff: Backoff,
    /// The lowest level that peers must support.
    spoken: u16,
}

impl Raising {
    pub(crate) fn new(is_automatic: bool, floor: Levels) -> Raising {
        Raising {
            is_automatic,
            wanted: Levels::FIRST,
            floor,
            has_floor: false,
            requests: Vec::new(),
            look_at: Duration::ZERO,
            backoff: RETRY,
            spoken: 0,
        }
    }

    pub(crate) fn request(&mut self, reply: oneshot::Sender<Result<Levels, LevelError>>) {
        self.requests.push(reply);
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Refuses peers that do not support the level in the log. Returns false if this node does not
    /// support it either: then it must stop, and do nothing more.
    pub(crate) fn apply_level(&mut self) -> bool {
        let levels = self.raft.configuration().levels();
        let spoken = self.lowest_spoken_level();
        if self.raising.spoken != spoken {
            self.raising.spoken = spoken;
            self.peer_set.set_level(spoken);
        }
        let is_known = self.introductions.own_levels().covers(levels);
        if !is_known {
            self.fail(format!(
                "the cluster is at feature level {levels}, which this version does not support; upgrade this node"
            ));
        }
        is_known
    }

    /// The replication level that a peer must support.
    pub(crate) fn lowest_spoken_level(&self) -> u16 {
        self.raft.configuration().levels().at_least(self.raising.floor).replication
    }

    /// Whether the log, committed or not, ends below the floor.
    pub(crate) fn is_below_floor(&self) -> bool {
        !self.raft.configuration().levels().covers(self.raising.floor)
    }

    /// Lets requests in once the floor is committed. A floor that is only in the log can be lost.
    pub(crate) fn see_floor(&mut self) {
        if !self.raising.has_floor {
            self.raising.has_floor = !self.is_below_floor() && self.raft.is_configuration_committed();
        }
    }

    /// The highest levels that all members support. A member that is not connected counts as
    /// supporting none.
    fn supported_levels(&self) -> Levels {
        self.introductions.common_levels(self.raft.configuration())
    }

    /// The levels to go to, if they are higher than the present ones.
    fn next_levels(&self) -> Option<Levels> {
        let now = self.raft.configuration().levels();
        let supported = self.supported_levels();
        let allowed = if self.raising.is_automatic { supported } else { supported.common(self.raising.wanted) };
        let next = now.at_least(self.raising.floor).at_least(allowed);
        (next != now).then_some(next)
    }

    /// Drops a request, because another node is the leader now.
    pub(crate) fn drop_level_request(&mut self) {
        self.raising.wanted = Levels::FIRST;
    }

    /// When to check again.
    pub(crate) fn level_deadline(&self) -> Option<Duration> {
        let could_rise = !self.raft.configuration().levels().covers(self.introductions.own_levels());
        let is_due = could_rise && self.raft.role() == Role::Leader && self.next_levels().is_some();
        is_due.then_some(self.raising.look_at)
    }

    /// Raises the level if this node is the leader and all members support a higher one.
    pub(crate) fn raise_level(&mut self, now: Duration) {
        self.answer_level_requests();
        if self.level_deadline().is_none_or(|at| now < at) {
            return;
        }
        self.raising.look_at = now + self.raising.backoff.advance();
        let Some(levels) = self.next_levels() else { return };
        let lifts_machine = self.raft.configuration().levels().machine < self.raising.floor.machine;
        if lifts_machine && !floor::keeps_all_data(&self.shared, self.raft.term()) {
            return;
        }

        let target = self.raft.configuration().with_levels(levels);
        match self.raft.change_membership(now, &target) {
            Ok(_) => {
                self.raising.look_at = now + RETRY.pause();
                self.raising.backoff = RETRY;
                info!(%levels, "raising the feature level of the cluster");
            }
            Err(error) => debug!(%error, "could not raise the feature level"),
        }
    }

    /// Answers the requests, unless a member has just connected: until it has reported its levels,
    /// it looks like one of an older release.
    fn answer_level_requests(&mut self) {
        self.raising.requests.retain(|reply| !reply.is_closed());
        let is_new =
            |member| self.introductions.is_present(member) && !self.introductions.has_introduced_itself(member);
        if self.raising.requests.is_empty() || self.raft.role() == Role::Leader && self.holding_level().any(is_new) {
            return;
        }
        // The callers read the published status next.
        self.show_core();
        for reply in std::mem::take(&mut self.raising.requests) {
            drop(reply.send(self.request_level()));
        }
    }

    /// Requests the highest level that all members support, and returns it.
    fn request_level(&mut self) -> Result<Levels, LevelError> {
        if self.raft.role() != Role::Leader {
            return Err(LevelError::NotLeader { leader: self.raft.leader() });
        }
        let now = self.raft.configuration().levels();
        let held_by = self.level_held_by();
        self.raising.wanted = self.raising.wanted.at_least(self.supported_levels());
        match self.next_levels() {
            Some(next) => Ok(next),
            None if held_by.is_empty() => Ok(now),
            None => Err(LevelError::Held { by: held_by }),
        }
    }

    /// Whether the level will soon rise.
    pub(crate) fn level_rise(&self) -> LevelRise {
        let configuration = self.raft.configuration();
        let own = self.introductions.own_levels();
        if configuration.levels().covers(own) {
            return LevelRise::Expected;
        }
        // Zero stands for what a member has not reported yet.
        let is_older = |member| {
            let known = self.introductions.levels_of(member);
            (1..own.replication).contains(&known.replication) || (1..own.machine).contains(&known.machine)
        };
        let is_away = |member| self.introductions.levels_of(member).replication == 0;
        let is_new =
            |member| self.introductions.is_present(member) && !self.introductions.has_introduced_itself(member);
        let is_at_limit = self.next_levels().is_none() && !configuration.members().any(is_new);
        if !self.raising.is_automatic || configuration.members().any(is_older) && is_at_limit {
            LevelRise::Held
        } else if configuration.members().any(is_away) {
            LevelRise::Possible
        } else {
            LevelRise::Expected
        }
    }

    /// The members that keep the cluster at its level although this node supports a higher one:
    /// they are not connected, or run an older release.
    pub(crate) fn level_held_by(&self) -> Vec<NodeId> {
        if self.raft.configuration().levels().covers(self.introductions.own_levels()) {
            return Vec::new();
        }
        // A node that has lost its disk may be in the configuration twice.
        let ids: BTreeSet<NodeId> = self.holding_level().map(|member| member.id).collect();
        ids.into_iter().collect()
    }

    fn holding_level(&self) -> impl Iterator<Item = Member> {
        let now = self.raft.configuration().levels();
        let own = self.introductions.own_levels();
        self.raft.configuration().members().filter(move |member| {
            let levels = self.introductions.levels_of(*member);
            own.replication > now.replication && levels.replication < own.replication
                || own.machine > now.machine && levels.machine < own.machine
        })
    }
}
