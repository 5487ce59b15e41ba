//! What a leader knows of one follower's log, and how it sends the follower what it lacks.
//!
//! ```text
//!            Durable                       a Mismatch, a new connection
//!   Probe -------------> Replicate ------------------------------------> Probe
//!     |                      |
//!     | next_index <= base   | next_index <= base, or the log says Gone
//!     v                      v
//!   Snapshot --------------> Replicate    when the follower holds enough for the log to go on from
//! ```
//!
//! *Probe* looks for the last common entry with one message at a time. *Replicate* sends a bounded
//! number of messages without waiting for replies (`next_index` is optimistic). *Snapshot* sends a
//! checkpoint piece by piece.
//!
//! `match_index` counts for commitment, so it rises only by what the follower reports as durable,
//! in this term and on this connection. It falls if a follower refuses twice what it once
//! acknowledged. Then the follower has lost its log. Raft does not allow for that, but the leader
//! must neither fail nor leave the follower without help (etcd #10166). Committed entries stay
//! committed.

use std::collections::VecDeque;
use std::time::Duration;

use super::divergence::Resync;
use super::log::Log;
use super::options::Options;
use crate::types::{EntryId, Index};

/// How long a follower may take to restart with a checkpoint that it has received.
pub(crate) const LOADING_TIME_MAX: Duration = Duration::from_secs(600);

/// One other member, as the leader sees it.
pub(super) struct Peer {
    /// The follower's log equals the leader's up to here, durably.
    pub(super) match_index: Index,
    /// The next entry to send.
    pub(super) next_index: Index,
    pub(super) progress: Progress,
    /// Number of the connection to it, if there is one.
    pub(super) connection: Option<u64>,
    /// When the leader last had a reply from it.
    pub(super) heard_at: Duration,
    /// The last round that it answered.
    pub(super) answered_round: u64,
    /// When it did.
    pub(super) answered_at: Duration,
    /// It must be sent this round or a later one.
    pub(super) due_round: u64,
    /// Round and commit index of the last message sent.
    pub(super) sent_round: u64,
    pub(super) sent_committed: Index,
    /// When that index was first sent.
    pub(super) sent_committed_at: Duration,
    /// Clients of the follower wait until it may apply the entries up to here.
    pub(super) awaited: Index,
    /// It may commit the entries up to here by itself, once they are on its disk.
    pub(super) granted: Index,
    /// When a newer commit index is sent, if there are no entries to send before.
    pub(super) tell_commit_at: Option<Duration>,
    /// If its state differs from the majority's, or did.
    pub(super) healing: Option<Resync>,
    catch_up: CatchUp,
    /// The checkpoint that it was receiving when its connection ended. It may be restarting to load
    /// it.
    loading: Option<Index>,
    /// Whether it has answered no piece of a checkpoint since its last connection ended.
    may_have_restarted: bool,
}

/// Whether a follower keeps up with the log. This is measured in rounds: a round ends when the
/// follower has all entries that the log had when the round began (thesis, section 4.2.1). If the
/// follower has the whole log then, the next round begins with the next entries that it is sent.
struct CatchUp {
    /// The last entry of the present round. Between two rounds: the last entry that the follower
    /// has.
    goal: Index,
    since: Duration,
    /// Whether the last round took no longer than an election may.
    is_done: bool,
}

impl CatchUp {
    /// Entries up to `last` have been sent to a follower that has all entries up to `matched`.
    fn sent(&mut self, matched: Index, last: Index, now: Duration) {
        if matched >= self.goal && last > matched {
            (self.goal, self.since) = (last, now);
        }
    }

    /// The follower has all entries up to `matched` of a log that ends at `last`. A round is too
    /// slow if it began before `deadline`.
    fn acknowledged(&mut self, matched: Index, last: Index, now: Duration, deadline: Duration) {
        if matched >= self.goal {
            let is_done = matched == last || self.since >= deadline;
            *self = CatchUp { goal: last, since: now, is_done };
        }
    }
}

pub(super) enum Progress {
    Probe {
        /// Whether the message with the entries at `next_index` has been sent.
        is_sent: bool,
    },
    Replicate {
        /// Last index of each message with entries that has not been acknowledged, once for each
        /// place that it takes in the window.
        in_flight: VecDeque<Index>,
        /// Token and first entry of the outstanding [`ReadLog`](super::ReadLog).
        reading: Option<(u64, Index)>,
    },
    /// `needed` is the last entry that the log could not provide when this began. The log's base is
    /// not enough to know, since the log may begin earlier and have a hole.
    Snapshot(SnapshotTransfer),
}

/// A checkpoint on its way to a follower.
#[derive(Clone, Copy)]
pub(super) struct SnapshotTransfer {
    /// The checkpoint must have this entry.
    pub(super) needed: Index,
    /// Checkpoint and offset that the follower wants next.
    pub(super) wanted: Option<(EntryId, u64)>,
    /// When a piece is sent, or sent again.
    pub(super) send_at: Duration,
}

impl SnapshotTransfer {
    pub(super) fn new(needed: Index, send_at: Duration) -> SnapshotTransfer {
        SnapshotTransfer { needed, wanted: None, send_at }
    }
}

impl Peer {
    /// A peer whose log is assumed to be as long as the leader's, which ends at `last`.
    pub(super) fn new(last: Index, connection: Option<u64>, now: Duration) -> Peer {
        Peer {
            match_index: Index::ZERO,
            next_index: last.next(),
            progress: Progress::Probe { is_sent: false },
            connection,
            heard_at: now,
            answered_round: 0,
            answered_at: now,
            due_round: 0,
            sent_round: 0,
            sent_committed: Index::ZERO,
            sent_committed_at: now,
            awaited: Index::ZERO,
            granted: Index::ZERO,
            tell_commit_at: None,
            healing: None,
            catch_up: CatchUp { goal: last, since: now, is_done: false },
            loading: None,
            may_have_restarted: false,
        }
    }

    /// There is a new connection, or none. Messages in flight may be lost, so the leader probes
    /// again.
    pub(super) fn reconnect(&mut self, connection: Option<u64>, last: Index) {
        if let Progress::Snapshot(SnapshotTransfer { wanted: Some((checkpoint, _)), .. }) = self.progress {
            self.loading = Some(checkpoint.index);
        }
        (self.connection, self.may_have_restarted) = (connection, true);
        (self.sent_round, self.tell_commit_at) = (0, None);
        self.catch_up.is_done = false;
        self.probe(last.next());
    }

    /// Whether a new commit index is sent alone now: it has waited for entries to be sent with for
    /// `delay`, or clients wait for it, or it is for one entry after a quiet time, so that no more
    /// are likely to follow.
    pub(super) fn must_hear_commit(&mut self, now: Duration, committed: Index, delay: Duration) -> bool {
        if self.sent_committed >= committed || !matches!(self.progress, Progress::Replicate { .. }) {
            self.tell_commit_at = None;
            return false;
        }
        let at = *self.tell_commit_at.get_or_insert(now.saturating_add(delay));
        let is_alone = committed == self.sent_committed.next() && now >= self.sent_committed_at.saturating_add(delay);
        let known = self.sent_committed.max(self.granted.min(self.match_index));
        known < self.awaited || now >= at || is_alone
    }

    /// Whether it is connected and has replied lately.
    pub(super) fn is_heard(&self, now: Duration, options: &Options) -> bool {
        self.connection.is_some() && now < self.heard_at + options.election_timeout_max
    }

    /// Whether it has acknowledged the log up to `last` on the present connection.
    pub(super) fn has_all(&self, last: Index) -> bool {
        self.match_index == last && matches!(self.progress, Progress::Replicate { .. })
    }

    /// Whether it keeps up with the log, so that the leader can count on it to commit new entries.
    /// A round is too slow if it began before `deadline`. A follower whose disk hangs replies, but
    /// does not catch up.
    pub(super) fn has_caught_up(&self, deadline: Duration) -> bool {
        let CatchUp { goal, since, is_done } = self.catch_up;
        is_done && (self.match_index >= goal || since >= deadline)
    }

    /// It has acknowledged entries of the leader's log, which ends at `last`.
    pub(super) fn advance_catch_up(&mut self, last: Index, now: Duration, deadline: Duration) {
        self.catch_up.acknowledged(self.match_index, last, now, deadline);
    }

    fn probe(&mut self, next: Index) {
        self.next_index = next;
        self.progress = Progress::Probe { is_sent: false };
    }

    fn replicate(&mut self, next: Index) {
        self.loading = None;
        self.next_index = next;
        self.progress = Progress::Replicate { in_flight: VecDeque::new(), reading: None };
    }

    /// The follower lacks entries up to `index` that the log cannot provide, so it is sent a
    /// checkpoint. The first piece is sent at `at`, not at once: a follower that cannot use the
    /// checkpoint would be sent one after the other without a pause.
    pub(super) fn need_snapshot(&mut self, index: Index, at: Duration) {
        if let Progress::Snapshot(transfer) = &mut self.progress {
            transfer.needed = index.max(transfer.needed);
        } else {
            self.progress = Progress::Snapshot(SnapshotTransfer::new(index, at));
            self.catch_up.sent(self.match_index, index, at);
        }
    }

    /// The checkpoint that it is being sent: because it is too far behind, or else because its
    /// state differs from the majority's.
    pub(super) fn snapshot_transfer(&mut self, now: Duration) -> Option<&mut SnapshotTransfer> {
        match &mut self.progress {
            Progress::Snapshot(transfer) => Some(transfer),
            Progress::Probe { .. } | Progress::Replicate { .. } => self.healing.as_mut()?.transfer(now),
        }
    }

    /// The follower could not use the last checkpoint. Begins again with the newest one, at `later`
    /// if the follower cannot go on without it.
    pub(super) fn snapshot_failed(&mut self, now: Duration, later: Duration) {
        if let Progress::Snapshot(transfer) = &mut self.progress {
            (transfer.wanted, transfer.send_at) = (None, later);
        } else if let Some(healing) = &mut self.healing {
            healing.failed(now);
        }
    }

    /// The follower has the checkpoint that ends with `last`. If it still needs another one, that
    /// is sent at `soon`.
    pub(super) fn snapshot_installed(&mut self, last: EntryId, log: &Log, now: Duration, soon: Duration) {
        self.acknowledged(last.index, log);
        if let Some(healing) = &mut self.healing {
            healing.installed(now);
        }
        // The log has been truncated beyond this checkpoint, or has a hole beyond it.
        if let Progress::Snapshot(transfer) = &mut self.progress {
            (transfer.wanted, transfer.send_at) = (None, soon);
        }
    }

    /// The follower has reported that its log equals the leader's durably up to `index`. Ignored if
    /// that is beyond the leader's log, since it cannot be true.
    pub(super) fn acknowledged(&mut self, index: Index, log: &Log) {
        if index > log.last().index {
            return;
        }
        self.match_index = self.match_index.max(index);
        let given_from = match &self.progress {
            Progress::Snapshot(transfer) => log.base().index.max(transfer.needed),
            Progress::Probe { .. } | Progress::Replicate { .. } => log.base().index,
        };
        match &mut self.progress {
            Progress::Replicate { in_flight, .. } => {
                while in_flight.front().is_some_and(|last| *last <= index) {
                    in_flight.pop_front();
                }
                self.next_index = self.next_index.max(index.next());
            }
            Progress::Probe { .. } | Progress::Snapshot(_) => {
                self.next_index = self.next_index.max(self.match_index.next());
                if self.match_index >= given_from {
                    self.replicate(self.match_index.next());
                }
            }
        }
    }

    /// The follower has refused entries after `refused`. Its log can agree with the leader's up to
    /// `hint` at most.
    pub(super) fn refused(&mut self, refused: Index, hint: EntryId, log: &Log) {
        if refused == Index::ZERO {
            return;
        }
        let bound = EntryId::new(hint.term, hint.index.min(refused.prev()));
        // `None`: the common entry is before the base, which needs a snapshot.
        let next = log.last_within(bound).map_or(log.base().index, |common| common.index.next());
        match self.progress {
            Progress::Probe { .. } if refused == self.next_index.prev() => {
                self.match_index = self.match_index.min(next.prev());
                self.probe(next);
            }
            Progress::Replicate { .. } => self.probe(next.max(self.match_index.next())),
            // A reply to an older message.
            Progress::Probe { .. } | Progress::Snapshot(_) => {}
        }
    }

    /// The follower has the checkpoint that ends with `last` up to `offset`. If it reports no
    /// progress, it is asked again at `later`.
    pub(super) fn snapshot_wanted(&mut self, last: EntryId, offset: u64, now: Duration, later: Duration) {
        let is_needed = matches!(self.progress, Progress::Snapshot(_));
        let may_have_restarted = std::mem::take(&mut self.may_have_restarted);
        if let Some(SnapshotTransfer { wanted, send_at, .. }) = self.snapshot_transfer(now) {
            // Otherwise an answer with offset 0 is only a late one.
            let may_be_lost = |(before, held)| held > 0 && (may_have_restarted || before != last);
            if !is_needed && offset == 0 && wanted.is_some_and(may_be_lost) {
                return self.snapshot_failed(now, later);
            }
            // A repeated reply follows from a repeated piece. Sending the next piece for each of
            // them would never end, and as long as replies come, no piece is known to be lost.
            let is_new = *wanted != Some((last, offset));
            (*wanted, *send_at) = (Some((last, offset)), if is_new { now } else { later });
        }
    }

    /// The log after this entry should be kept for it; `None` if it is not expected back soon.
    pub(super) fn needs_after(&self, now: Duration, options: &Options) -> Option<Index> {
        match self.is_heard(now, options) {
            true => Some(self.holds()),
            false => self.loading.filter(|_| now < self.heard_at + LOADING_TIME_MAX),
        }
    }

    /// The last entry that the follower has, or will have when the present checkpoint has arrived.
    /// It needs all entries after that.
    pub(super) fn holds(&self) -> Index {
        match self.progress {
            Progress::Snapshot(SnapshotTransfer { wanted: Some((last, _)), .. }) => last.index,
            // It will be sent the newest checkpoint, and the log is never truncated beyond that
            // one.
            Progress::Snapshot(_) => Index::new(u64::MAX),
            Progress::Probe { .. } | Progress::Replicate { .. } => self.match_index,
        }
    }

    /// Whether another message with entries can be sent now. A follower that catches up from the
    /// disk gets only full messages, which it holds several times in memory until they are durable.
    pub(super) fn has_window(&self, log: &Log, options: &Options) -> bool {
        let all = options.inflight_messages_max;
        let messages_max = if self.next_index < log.tail_first() { (all / 4).max(4).min(all) } else { all };
        match &self.progress {
            Progress::Probe { is_sent } => !is_sent,
            Progress::Replicate { in_flight, reading } => {
                // However long the messages are, one can travel while the follower syncs another.
                let has_only_one = all > 1 && in_flight.front() == in_flight.back();
                reading.is_none() && (in_flight.len() < messages_max || has_only_one)
            }
            Progress::Snapshot(_) => false,
        }
    }

    /// Entries up to `last` have been sent after `next_index`, in a message that takes so many
    /// places in the window.
    pub(super) fn sent(&mut self, last: Index, places_count: usize, now: Duration) {
        self.catch_up.sent(self.match_index, last, now);
        match &mut self.progress {
            Progress::Probe { is_sent } => *is_sent = true,
            Progress::Replicate { in_flight, .. } => {
                in_flight.extend(std::iter::repeat_n(last, places_count));
                self.next_index = last.next();
            }
            Progress::Snapshot(_) => unreachable!("no entries are sent while a snapshot is"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{entries, id, index};

    const NOW: Duration = Duration::ZERO;

    /// Terms 1 1 1 2 2 2 3 3 3, a leader's log.
    fn log() -> Log {
        let mut log = Log::new(EntryId::ZERO, Vec::new(), Index::ZERO);
        log.append([entries(1, 1..=3), entries(2, 4..=6), entries(3, 7..=9)].concat().into());
        log.take_unwritten();
        log
    }

    fn replicating(match_index: u64) -> Peer {
        let mut peer = Peer::new(index(9), Some(1), NOW);
        peer.acknowledged(index(match_index), &log());
        peer
    }

    #[test]
    fn the_search_skips_whole_terms() {
        let mut peer = Peer::new(index(9), Some(1), NOW);
        assert_eq!(peer.next_index, index(10));
        peer.refused(index(9), id(1, 9), &log());
        assert_eq!(peer.next_index, index(4), "nothing of terms 2 and 3 can be in that log");
        peer.refused(index(3), id(0, 0), &log());
        assert_eq!(peer.next_index, index(1));
    }

    #[test]
    fn an_old_refusal_does_not_move_a_probe() {
        let mut peer = Peer::new(index(9), Some(1), NOW);
        peer.refused(index(5), id(1, 2), &log());
        assert_eq!(peer.next_index, index(10));
    }

    #[test]
    fn a_refusal_always_moves_the_probe_down() {
        let mut peer = Peer::new(index(9), Some(1), NOW);
        for refused in (1..=9).rev() {
            assert_eq!(peer.next_index.prev(), index(refused));
            peer.refused(index(refused), id(3, refused), &log());
        }
        assert_eq!(peer.next_index, index(1), "even if the hints of the peer make no sense");
        peer.refused(index(0), id(3, 9), &log());
        assert_eq!(peer.next_index, index(1));
    }

    #[test]
    fn an_acknowledgement_beyond_the_log_is_ignored() {
        let mut peer = replicating(4);
        peer.acknowledged(index(10), &log());
        assert_eq!((peer.match_index, peer.next_index), (index(4), index(5)));
    }

    #[test]
    fn an_old_acknowledgement_changes_nothing() {
        let mut peer = replicating(6);
        peer.sent(index(9), 1, NOW);
        peer.acknowledged(index(5), &log());
        assert_eq!((peer.match_index, peer.next_index), (index(6), index(10)));
    }

    fn has_window(peer: &Peer, inflight_messages_max: usize) -> bool {
        peer.has_window(&log(), &Options { inflight_messages_max, ..Options::default() })
    }

    #[test]
    fn one_acknowledgement_frees_all_messages_before_it() {
        let mut peer = replicating(2);
        for last in [4, 6, 9] {
            assert!(has_window(&peer, 3));
            peer.sent(index(last), 1, NOW);
        }
        assert!(!has_window(&peer, 3));
        peer.acknowledged(index(6), &log());
        assert!(has_window(&peer, 2));
    }

    #[test]
    fn long_messages_fill_the_window_sooner_but_two_always_fit() {
        let mut peer = replicating(2);
        peer.sent(index(4), 16, NOW);
        assert!(has_window(&peer, 8) && !has_window(&peer, 1));
        peer.sent(index(6), 16, NOW);
        assert!(!has_window(&peer, 32));
        peer.acknowledged(index(4), &log());
        assert!(has_window(&peer, 32));
    }

    /// Its disk hangs after entry 6, and then works again.
    #[test]
    fn a_peer_that_stops_acknowledging_soon_counts_as_behind() {
        let (mut peer, at) = (Peer::new(index(6), Some(1), NOW), Duration::from_secs);
        peer.acknowledged(index(6), &log());
        peer.advance_catch_up(index(6), at(0), at(0));
        assert!(peer.has_caught_up(at(99)), "it has the whole log, for however long");
        peer.sent(index(7), 1, at(100));
        peer.sent(index(9), 1, at(101));
        assert!(peer.has_caught_up(at(100)), "it has some time to acknowledge");
        assert!(!peer.has_caught_up(at(101)));
        peer.acknowledged(index(7), &log());
        peer.advance_catch_up(index(9), at(110), at(109));
        assert!(!peer.has_caught_up(at(109)), "that round was too slow, and more entries wait");
        peer.acknowledged(index(9), &log());
        peer.advance_catch_up(index(9), at(111), at(110));
        assert!(peer.has_caught_up(at(999)));
    }

    #[test]
    fn the_match_index_falls_only_when_entries_are_refused_twice() {
        let mut peer = replicating(9);
        peer.refused(index(9), id(1, 2), &log());
        assert_eq!((peer.match_index, peer.next_index), (index(9), index(10)), "the refusal may be old: probe again");
        peer.refused(index(9), id(1, 2), &log());
        assert_eq!((peer.match_index, peer.next_index), (index(2), index(3)), "the follower has lost its log");
    }

    #[test]
    fn after_two_refusals_the_match_index_is_before_the_next_entry() {
        let mut peer = replicating(9);
        peer.refused(index(9), id(1, 5), &log());
        peer.refused(index(9), id(1, 5), &log());
        assert_eq!((peer.match_index, peer.next_index), (index(3), index(4)), "entry 4 of that log is of another term");
    }

    #[test]
    fn a_peer_behind_the_base_gets_to_the_base() {
        let mut log = log();
        log.truncate_prefix(id(2, 5));
        let mut peer = Peer::new(index(9), Some(1), NOW);
        peer.refused(index(9), id(1, 3), &log);
        assert!(peer.next_index <= log.base().index, "so it needs a snapshot");
    }

    #[test]
    fn a_snapshot_ends_when_the_log_can_go_on() {
        let mut log = log();
        log.truncate_prefix(id(2, 5));
        let mut peer = Peer::new(index(9), Some(1), NOW);
        peer.need_snapshot(index(5), NOW);
        peer.acknowledged(index(4), &log);
        assert!(matches!(peer.progress, Progress::Snapshot(_)), "the log has no entry 5 any more");
        peer.acknowledged(index(5), &log);
        assert!(matches!(peer.progress, Progress::Replicate { .. }));
        assert_eq!(peer.next_index, index(6));
    }

    #[test]
    fn a_repeated_answer_does_not_send_a_piece_again() {
        let mut peer = Peer::new(index(9), Some(1), NOW);
        peer.need_snapshot(index(5), NOW);
        let later = Duration::from_secs(5);
        peer.snapshot_wanted(id(2, 5), 100, NOW, later);
        assert!(matches!(peer.progress, Progress::Snapshot(transfer) if transfer.send_at == NOW));
        peer.snapshot_wanted(id(2, 5), 100, NOW, later);
        assert!(matches!(peer.progress, Progress::Snapshot(transfer) if transfer.send_at == later));
    }
}
