//! The questions that nodes ask each other after connecting: which feature levels the peer
//! supports, and which epoch it knows of this node's disk (see `state::epochs` and `disk_check`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_wal::unstable::Backoff;
use tracing::{error, info, warn};

use super::Task;
use super::disk_check::{DiskCheck, Verdict};
use crate::driver::config::ReplicaConfig;
use crate::driver::state::epochs::{self, Epoch, LastEpochs};
use crate::driver::state::node_state::NodeState;
use crate::driver::traits::{LogReader, StateMachine};
use crate::driver::workers::log_writer::{GiveUpReason, LogTask};
use crate::message::{Introduce, IntroduceReply, Message, Proposal};
use crate::types::{Configuration, Entry, Levels, Member, kind};

/// The pauses before a question is repeated. An epoch entry always waits for the longest one.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), RETRY_PAUSE_MAX);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The feature levels and epochs of all members, as far as this node knows them.
pub(crate) struct Introductions {
    me: Member,
    /// The highest levels that this node supports.
    own_levels: Levels,
    disk: DiskCheck,
    /// The first token of this process; see [`Peer::token`].
    token: u64,
    keeping: Keeping,
    /// The newest epoch of each disk, committed or not.
    known: LastEpochs,
    /// The epoch of this disk in the applied state.
    applied: Option<Epoch>,
    /// The connected peers.
    peers: BTreeMap<Member, Peer>,
    /// Whether this node is short of disk, and which others are by their last introduction.
    is_short: bool,
    short: BTreeSet<Member>,
    ask_at: Option<Duration>,
    backoff: Backoff,
    tell_at: Duration,
    /// When the next epoch begins, if commands have been executed since. `commands` is their number
    /// when the present epoch began.
    renew_at: Option<Duration>,
    renew_every: Duration,
    commands: u64,
}

/// What a connected peer has reported.
struct Peer {
    /// Is in the questions on this connection, and in the answers to them. An answer to an earlier
    /// question may come late, from a process of another version.
    token: u64,
    /// The state machine's level is zero until the peer has reported it.
    levels: Levels,
    /// Whether it was told that this node is short of disk.
    knows_short: bool,
    /// Whether it has asked a question itself, which shows that it can send to this node.
    has_asked: bool,
}

/// Whether this disk has stored its epochs. The other nodes must not learn an epoch that the disk
/// may forget.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keeping {
    NotAsked,
    Asked,
    Kept,
}

impl Introductions {
    /// For a node that starts with this disk. `known` are the epochs in its state and its log.
    pub(crate) fn new(node: &NodeState, config: &ReplicaConfig, own_levels: Levels, known: LastEpochs) -> Self {
        Introductions {
            me: node.me,
            own_levels,
            disk: DiskCheck::new(node.me, node.epochs, node.is_older, config.trusts_older_copy),
            token: node.epochs.current().bits(),
            keeping: Keeping::NotAsked,
            known,
            applied: None,
            peers: BTreeMap::new(),
            is_short: false,
            short: BTreeSet::new(),
            ask_at: None,
            backoff: RETRY,
            tell_at: Duration::ZERO,
            renew_at: None,
            renew_every: config.epoch_interval,
            commands: 0,
        }
    }

    /// Whether this node may vote and acknowledge entries.
    pub(crate) fn is_accepted(&self) -> bool {
        self.disk.verdict() == Verdict::Newest
    }

    /// Whether this disk is an older copy, which must not vote.
    pub(crate) fn is_older(&self) -> bool {
        self.disk.verdict() == Verdict::Older
    }

    /// A peer has connected. It supports levels up to `level_max`.
    pub(crate) fn connected(&mut self, now: Duration, peer: Member, connection: u64, level_max: u16) {
        let levels = Levels { replication: level_max, machine: 0 };
        let token = self.token.wrapping_add(connection);
        self.peers.insert(peer, Peer { token, levels, knows_short: false, has_asked: false });
        self.ask_at = Some(now);
        self.backoff = RETRY;
    }

    pub(crate) fn disconnected(&mut self, peer: Member) {
        self.peers.remove(&peer);
    }

    /// Whether a connected peer has said what it supports.
    pub(crate) fn has_introduced_itself(&self, peer: Member) -> bool {
        self.levels_of(peer).machine > 0
    }

    pub(crate) fn epochs_kept(&mut self) {
        self.keeping = Keeping::Kept;
    }

    /// Notes the epochs in entries that were added to the log.
    pub(crate) fn see(&mut self, entries: &[Entry]) {
        entries.iter().for_each(|entry| self.known.see(entry));
    }

    /// Notes the epochs of a state that is on disk now.
    pub(crate) fn learn(&mut self, epochs: &LastEpochs) {
        self.known.merge(epochs);
    }

    /// The levels that all members of a configuration support. A member that is not connected
    /// counts as supporting none.
    pub(crate) fn common_levels(&self, configuration: &Configuration) -> Levels {
        configuration.members().map(|member| self.levels_of(member)).fold(self.own_levels, Levels::common)
    }

    /// The levels that a member supports; zero if it has not reported them, unless the creator of
    /// the group has assumed some.
    pub(crate) fn levels_of(&self, member: Member) -> Levels {
        let nothing = member.incarnation.assumed_levels().unwrap_or(Levels { replication: 0, machine: 0 });
        if member == self.me { self.own_levels } else { self.peers.get(&member).map_or(nothing, |peer| peer.levels) }
    }

    /// The present epoch of this disk.
    #[cfg(feature = "testing")]
    pub(crate) fn epoch(&self) -> Epoch {
        self.disk.epochs.current()
    }

    pub(crate) fn own_levels(&self) -> Levels {
        self.own_levels
    }

    /// When the next question is due.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.ask_at
    }

    /// The questions to send now.
    fn ask(&mut self, now: Duration) -> Vec<(Member, Introduce)> {
        if self.ask_at.is_none_or(|at| now < at) {
            return Vec::new();
        }
        // Peers that have answered are asked again, because one may be the leader by now.
        let asked: Vec<(Member, Introduce)> = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.levels.machine == 0 || !self.is_accepted())
            .map(|(member, peer)| (*member, self.question(peer.token)))
            .collect();
        let pause = self.backoff.advance();
        self.ask_at = (!asked.is_empty()).then_some(now + pause);
        asked
    }

    /// The question to repeat at a peer's first one. Its answer was lost if the peer had no
    /// connection to this node yet.
    fn ask_back(&mut self, from: Member) -> Option<Introduce> {
        let peer = self.peers.get_mut(&from)?;
        let is_due = !std::mem::replace(&mut peer.has_asked, true) && peer.levels.machine == 0;
        let token = peer.token;
        is_due.then(|| self.question(token))
    }

    fn question(&self, token: u64) -> Introduce {
        Introduce { token, machine_level_max: self.own_levels.machine, is_short_of_disk: self.is_short }
    }

    /// Whether the disk of a member is short of room, as far as this node knows.
    pub(crate) fn is_short(&self, member: Member) -> bool {
        if member == self.me { self.is_short } else { self.short.contains(&member) }
    }

    /// Whether a member is connected, or this node.
    pub(crate) fn is_present(&self, member: Member) -> bool {
        member == self.me || self.peers.contains_key(&member)
    }

    /// Whether a member is there, and its disk has room.
    pub(crate) fn has_room(&self, member: Member) -> bool {
        self.is_present(member) && !self.is_short(member)
    }

    /// Notes whether this node is short of disk. Returns what to tell the peers that do not know
    /// it.
    pub(crate) fn set_short(&mut self, is_short: bool) -> Vec<(Member, Introduce)> {
        self.is_short = is_short;
        let uninformed = self.peers.iter().filter(|(_, peer)| peer.knows_short != is_short);
        uninformed.map(|(member, peer)| (*member, self.question(peer.token))).collect()
    }

    /// A peer was told whether this node is short of disk.
    pub(crate) fn told_short(&mut self, peer: Member) {
        let is_short = self.is_short;
        self.peers.entry(peer).and_modify(|peer| peer.knows_short = is_short);
    }

    /// Notes what a peer has answered. Returns false if the question was asked on an earlier
    /// connection: then the answer does not count.
    fn hear(&mut self, from: Member, reply: &IntroduceReply) -> bool {
        let peer = self.peers.get_mut(&from).filter(|peer| peer.token == reply.token);
        let is_present = peer.is_some();
        if let Some(peer) = peer {
            peer.levels.machine = reply.machine_level_max.max(1);
        }
        is_present
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Sends the questions that are due, and accepts this disk when enough peers have answered.
    pub(crate) fn introduce(&mut self, now: Duration) {
        for (peer, question) in self.introductions.ask(now) {
            self.send(peer, Message::Introduce(question));
        }
        if !self.introductions.is_accepted() {
            self.introductions.disk.decide(self.raft.configuration());
        }
    }

    pub(crate) fn handle_introduce(&mut self, now: Duration, from: Member, question: Introduce) {
        // A quiet leader does not know whether it has a majority. The peer asks again.
        self.raft.wake(now);
        if question.is_short_of_disk {
            self.introductions.short.insert(from);
        } else {
            self.introductions.short.remove(&from);
        }
        if let Some(own) = self.introductions.ask_back(from) {
            self.send(from, Message::Introduce(own));
        }
        let reply = IntroduceReply {
            token: question.token,
            machine_level_max: self.introductions.own_levels.machine,
            is_leader: self.raft.has_majority(),
            is_needless: self.raft.has_majority_without(from),
            epoch: self.introductions.known.of(from).map(Epoch::bits),
            configuration: self.raft.configuration().encode(),
        };
        self.send(from, Message::IntroduceReply(reply));
    }

    pub(crate) fn handle_introduce_reply(&mut self, now: Duration, from: Member, reply: &IntroduceReply) {
        if !self.introductions.hear(from, reply) {
            return;
        }
        if let Some(later) = self.introductions.disk.hear(from, reply) {
            self.hear_later_epoch(now, later);
        }
        // The peer's next message may need the verdict.
        self.introductions.disk.decide(self.raft.configuration());
        if reply.is_needless && self.introductions.is_older() {
            self.give_up(now, GiveUpReason::OlderCopy);
        }
    }

    /// Takes over the epochs of the applied state.
    pub(crate) fn apply_epochs(&mut self, now: Duration, epochs: &LastEpochs) {
        self.introductions.learn(epochs);
        let before = self.introductions.applied;
        self.introductions.applied = epochs.of(self.introductions.me);
        let is_first = self.introductions.renew_at.is_none() && before != self.introductions.applied;
        match self.introductions.applied {
            Some(later) if self.introductions.disk.is_later(later) => self.hear_later_epoch(now, later),
            Some(epoch) if is_first && epoch == self.introductions.disk.epochs.current() => {
                info!("disk epoch committed: the cluster can now detect a stale copy of this directory");
            }
            _ => {}
        }
    }

    /// A peer knows a later epoch of this disk than the disk itself.
    fn hear_later_epoch(&mut self, now: Duration, later: Epoch) {
        let was_accepted = self.introductions.is_accepted();
        let was_older = self.introductions.is_older();
        if was_older {
            return;
        }
        let random = self.host.draw().unwrap_or_default();
        if self.introductions.disk.outlive(later, self.raft.configuration(), random) {
            self.introductions.keeping = Keeping::NotAsked;
            warn!(
                "this data directory is a stale copy, but is used anyway: writes acknowledged after the copy was made \
                 may be lost"
            );
            return;
        }
        error!(
            "this data directory is a stale copy: it may be missing acknowledged writes, so this node does not vote. \
             It rejoins as a new member once the other nodes have a quorum without it. If all nodes were restored from \
             copies and no newer data exists, start it with --trust-older-copy"
        );
        self.tell_log(now, LogTask::IsOlder { hard_state: self.raft.hard_state() });
        if was_accepted {
            self.shared.starts_again.store(true, Ordering::Release);
            self.fail("this data directory is a stale copy".to_owned());
        }
    }

    /// Gives this disk up: stores that, and stops the node.
    pub(crate) fn give_up(&mut self, now: Duration, why: GiveUpReason) {
        self.shared.starts_again.store(true, Ordering::Release);
        self.tell_log(now, LogTask::GiveUp { why, hard_state: self.raft.hard_state() });
    }

    /// Stores this disk's epochs, if the cluster remembers epochs. That happens in the same sync as
    /// the entry that raises the cluster's level.
    pub(crate) fn keep_epochs(&mut self, now: Duration) {
        if self.remembers_epochs() && self.introductions.keeping == Keeping::NotAsked {
            self.introductions.keeping = Keeping::Asked;
            self.introductions.disk.epochs.is_told = true;
            let epochs = self.introductions.disk.epochs;
            let hard_state = self.raft.hard_state();
            self.tell_log(now, LogTask::KeepEpochs { epochs, hard_state });
        }
    }

    fn remembers_epochs(&self) -> bool {
        epochs::are_remembered_at(self.raft.configuration().levels())
    }

    /// Begins a new epoch regularly, so that a copy made while the node runs is also detected
    /// later. While nothing is written, a copy lacks nothing, and the epoch stays.
    fn renew_epoch(&mut self, now: Duration) {
        let commands = self.shared.counters.commands_executed.get();
        let introductions = &mut self.introductions;
        let is_due = introductions.renew_at.is_some_and(|at| now >= at) && commands != introductions.commands;
        if is_due && let Ok(random) = self.host.draw() {
            introductions.disk.epochs.begin(random);
            introductions.keeping = Keeping::NotAsked;
        }
        if is_due || introductions.renew_at.is_none() {
            (introductions.renew_at, introductions.commands) = (Some(now + introductions.renew_every), commands);
        }
    }

    fn may_tell_epoch(&self) -> bool {
        self.introductions.is_accepted() && self.remembers_epochs() && self.raft.leader().is_some()
    }

    /// When [`Task::tell_epoch`] repeats itself, if the applied state lacks the stored epoch.
    pub(super) fn epoch_deadline(&self) -> Option<Duration> {
        let Introductions { applied, disk, keeping, tell_at, .. } = &self.introductions;
        let is_pending = *keeping == Keeping::Kept && *applied != Some(disk.epochs.current());
        (is_pending && self.may_tell_epoch()).then_some(*tell_at)
    }

    /// Tells the cluster this disk's epoch, and repeats that until the applied state has it.
    pub(crate) fn tell_epoch(&mut self, now: Duration) {
        if !self.may_tell_epoch() {
            return;
        }
        if self.introductions.applied == Some(self.introductions.disk.epochs.current()) {
            self.renew_epoch(now);
        }
        let current = self.introductions.disk.epochs.current();
        if self.introductions.applied == Some(current) || now < self.introductions.tell_at {
            return;
        }
        self.keep_epochs(now);
        if self.introductions.keeping == Keeping::Kept {
            let payload = epochs::payload(self.introductions.me, current);
            self.introductions.tell_at = now + RETRY_PAUSE_MAX;
            self.submit(now, vec![Proposal { kind: kind::EPOCH, payload }]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    #[test]
    fn a_question_is_repeated_once_when_the_peer_can_answer() {
        let [me, peer] = [1, 2].map(|id| Member::new(NodeId::new(id), Incarnation::new(id)));
        let (config, levels) =
            (ReplicaConfig::new(1, "", [(1, "")]), Levels { replication: Levels::REPLICATION_MAX, machine: 1 });
        let mut introductions = Introductions::new(&NodeState::new(me), &config, levels, LastEpochs::default());
        assert_eq!(introductions.ask_back(peer), None, "there is no connection to it");
        for connection in [1, 2] {
            introductions.connected(Duration::ZERO, peer, connection, Levels::REPLICATION_MAX);
            let (_, question) = introductions.ask(Duration::ZERO).remove(0);
            assert_eq!(introductions.ask_back(peer), Some(question));
            assert_eq!(introductions.ask_back(peer), None, "two nodes must not ask each other for ever");
        }
    }
}
