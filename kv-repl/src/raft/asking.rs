//! Which followers a leader asks to confirm its reads.
//!
//! A quorum suffices, so a round for reads goes to the voters that have answered fastest, and to
//! those whose own reads wait. The others get it if those are late. Heartbeats go to all, and so
//! keep the choice up to date. None of this matters for safety.

use std::cmp::Reverse;
use std::time::Duration;

use super::leader::Leader;
use super::{Raft, State};
use crate::types::{Configuration, Member};

/// An answer is late after this time and two usual round trips.
const LATE: Duration = Duration::from_millis(5);

impl Leader {
    /// The present round is due for all followers.
    pub(super) fn ask_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.due_round = self.round);
        self.ask_all_at = None;
    }

    /// The present round is due for a quorum. Its readers must still be waiting.
    fn ask_quorum(&mut self, now: Duration, configuration: &Configuration, me: Member) {
        let round = self.round;
        // They need the commit index that comes with it.
        for reader in self.reads.waiting_peers() {
            self.peers.get_mut(&reader).into_iter().for_each(|peer| peer.due_round = round);
        }
        while self.majority(configuration, me, round, |peer| peer.due_round) < round {
            let others = self.peers.iter_mut().filter(|(member, peer)| {
                peer.due_round < round && peer.connection.is_some() && configuration.is_voter(**member)
            });
            let fastest = others.max_by_key(|(_, peer)| (peer.answered_round, Reverse(peer.answered_at)));
            let Some((_, peer)) = fastest else { return self.ask_all() };
            peer.due_round = round;
        }
        self.ask_all_at.get_or_insert(now + LATE + 2 * self.round_trip);
    }
}

impl Raft {
    /// Begins a round if reads want one, and asks the others if reads still wait for an earlier
    /// one.
    pub(super) fn ask_for_reads(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        if leader.reads.wants_round(self.now) && self.committed >= leader.first {
            leader.begin_round(self.now);
            leader.ask_quorum(self.now, self.configurations.effective(), self.me);
            leader.reads.start_round(self.now, leader.round, leader.read_index(self.committed));
        }
        if leader.ask_all_at.is_some_and(|at| self.now >= at) {
            leader.ask_all();
        }
    }
}
