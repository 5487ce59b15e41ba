//! Reads that see every write confirmed before them, without a log entry (ReadIndex; thesis,
//! section 6.4).
//!
//! The leader notes its commit index, then makes sure that it still leads: a majority must answer a
//! message that was sent after the read came. Three rules make this correct.
//!
//! 1. The leader notes the index only once an entry of its own term is committed. Before that a new
//!    leader may not know how much its predecessors have committed.
//! 2. The leader notes the index before the round starts, and every round has a new number.
//!    Messages carry the newest number and replies repeat it. A reply with number `n` or a later
//!    one comes from a node that knew of no later term after the round had begun. If a majority has
//!    replied so, no later leader had committed anything when the round began. A reply to an older
//!    message has an older number, and does not count (etcd #20418).
//! 3. A node that stops leading refuses the reads that wait.
//!
//! Every read is answered within `election_timeout_max`. A leader refuses if it cannot commit an
//! entry of its own term, or gets no replies to its rounds; a follower refuses if its leader does
//! not answer.
//!
//! All reads that wait share the next round, which may wait for the one before (see [`Pace`]). A
//! follower asks the leader. Its own reader reads when the follower has applied the index that the
//! leader names.
//!
//! # Three numbers
//!
//! | number | made by | answers |
//! |---|---|---|
//! | token of a read | the driver, in [`Raft::read`] | Which reader is this output for? |
//! | token of a request | a follower, in [`ReadIndex`] | Which request is this reply to? |
//! | round | the leader, in AppendEntries | Was this reply sent after the read came? |

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::time::Duration;

use super::io::Output;
use super::{Pace, Raft, State};
use crate::message::{Message, ReadIndex, ReadIndexReply};
use crate::types::{Index, Member};

/// Where the answer to a read goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// To this node's driver, with the token of the read.
    Local(u64),
    /// To another node, with the token of its request.
    Peer(Member, u64),
}

/// The reads that wait on a leader.
#[derive(Default)]
pub(super) struct ReadQueue {
    /// The readers that take part in the next round.
    waiting: Vec<Reader>,
    /// When all in `waiting` are refused. The first of them sets it.
    waiting_until: Duration,
    /// The unanswered rounds, in the order of their numbers.
    rounds: VecDeque<Round>,
    pace: Pace,
}

struct Round {
    number: u64,
    index: Index,
    readers: Vec<Reader>,
    until: Duration,
}

impl ReadQueue {
    /// Adds a reader that waits until `deadline` at most. Deadlines never go back.
    pub(super) fn add(&mut self, reader: Reader, deadline: Duration) {
        if self.waiting.is_empty() {
            self.waiting_until = deadline;
        }
        self.waiting.push(reader);
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The other nodes among the readers that wait.
    pub(super) fn waiting_peers(&self) -> impl Iterator<Item = Member> {
        self.waiting.iter().filter_map(|reader| if let Reader::Peer(peer, _) = reader { Some(*peer) } else { None })
    }

    /// Whether a round with readers has not been answered by a majority yet.
    pub(super) fn is_asking(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Whether a round is due for the readers that wait.
    pub(super) fn wants_round(&self, now: Duration) -> bool {
        self.is_waiting() && !self.pace.must_wait(now)
    }

    /// When a round is due for the readers that wait, if the one before is not answered earlier.
    pub(super) fn round_at(&self) -> Option<Duration> {
        self.pace.deadline().filter(|_| self.is_waiting())
    }

    /// Begins round `number` with all readers that wait.
    pub(super) fn start_round(&mut self, now: Duration, number: u64, committed: Index) {
        assert!(self.rounds.back().is_none_or(|round| round.number < number), "each round has a new number");
        self.pace.sent(now, number);
        let readers = mem::take(&mut self.waiting);
        self.rounds.push_back(Round { number, index: committed, readers, until: self.waiting_until });
    }

    /// A majority has answered round `number` or a later one. Returns the readers of the oldest
    /// round up to it, and the index to read at.
    pub(super) fn confirmed(&mut self, now: Duration, number: u64) -> Option<(Index, Vec<Reader>)> {
        self.pace.answered(now, number);
        let round = self.rounds.pop_front_if(|round| round.number <= number)?;
        Some((round.index, round.readers))
    }

    /// When the next reader has to be refused.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let waiting = self.is_waiting().then_some(self.waiting_until);
        self.rounds.front().map(|round| round.until).or(waiting)
    }

    /// Removes the readers whose deadline has passed.
    pub(super) fn expired(&mut self, now: Duration) -> Vec<Reader> {
        let mut expired = Vec::new();
        while let Some(round) = self.rounds.pop_front_if(|round| round.until <= now) {
            expired.extend(round.readers);
        }
        if self.is_waiting() && self.waiting_until <= now {
            expired.append(&mut self.waiting);
        }
        expired
    }

    /// All readers without an answer.
    pub(super) fn into_readers(self) -> impl Iterator<Item = Reader> {
        self.rounds.into_iter().flat_map(|round| round.readers).chain(self.waiting)
    }
}

/// The reads that wait on a follower for the leader's answer.
#[derive(Default)]
pub(super) struct AskedReads {
    /// Token of the request -> token of the read, and its deadline.
    asked: BTreeMap<u64, (u64, Duration)>,
}

impl AskedReads {
    pub(super) fn add(&mut self, request: u64, read: u64, deadline: Duration) {
        self.asked.insert(request, (read, deadline));
    }

    /// The token of the read that this request was sent for, if it still waits.
    pub(super) fn answered(&mut self, request: u64) -> Option<u64> {
        self.asked.remove(&request).map(|(read, _)| read)
    }

    /// Tokens of requests grow and all wait equally long, so the first request is the next to
    /// expire.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.asked.first_key_value().map(|(_, (_, deadline))| *deadline)
    }

    pub(super) fn expired(&mut self, now: Duration) -> Option<u64> {
        let first = self.asked.first_entry()?;
        if first.get().1 <= now { Some(first.remove().0) } else { None }
    }

    pub(super) fn into_tokens(self) -> impl Iterator<Item = u64> {
        self.asked.into_values().map(|(read, _)| read)
    }
}

impl Raft {
    /// Asks for the index at which a linearizable read may be done. Works on the leader and on
    /// followers.
    ///
    /// The answer is [`Output::ReadReady`] or [`Output::ReadRejected`] with the same token, within
    /// `election_timeout_max`.
    pub fn read(&mut self, now: Duration, token: u64) {
        self.wake(now);
        let request = self.fresh_token();
        let deadline = self.now + self.options.election_timeout_max;
        match &mut self.state {
            State::Leader(leader) => leader.reads.add(Reader::Local(token), deadline),
            State::Follower(follower) if follower.leader.is_some() => {
                let to = follower.leader.expect("just looked");
                follower.reads.add(request, token, deadline);
                let request = ReadIndex { term: self.hard_state.term, token: request };
                self.send(to, Message::ReadIndex(request));
            }
            _ => self.outputs.push_back(Output::ReadRejected { token }),
        }
    }

    pub(super) fn handle_read_index(&mut self, from: Member, request: ReadIndex) {
        let deadline = self.now + self.options.election_timeout_max;
        match &mut self.state {
            State::Leader(leader) if request.term == self.hard_state.term => {
                leader.reads.add(Reader::Peer(from, request.token), deadline);
            }
            _ => self.answer_reader(Reader::Peer(from, request.token), None),
        }
    }

    pub(super) fn handle_read_index_reply(&mut self, from: Member, reply: ReadIndexReply) {
        let State::Follower(follower) = &mut self.state else { return };
        if follower.leader != Some(from) {
            return;
        }
        if let Some(token) = follower.reads.answered(reply.token) {
            self.answer_reader(Reader::Local(token), reply.index);
        }
    }

    /// Answers a read with the index to read at, or refuses it with `None`.
    pub(super) fn answer_reader(&mut self, reader: Reader, index: Option<Index>) {
        match (reader, index) {
            (Reader::Local(token), Some(index)) => self.outputs.push_back(Output::ReadReady { token, index }),
            (Reader::Local(token), None) => self.outputs.push_back(Output::ReadRejected { token }),
            (Reader::Peer(to, token), index) => {
                let reply = ReadIndexReply { term: self.hard_state.term, token, index };
                self.send(to, Message::ReadIndexReply(reply));
            }
        }
    }

    /// Refuses the reads that waited for an answer in a role that has ended.
    pub(super) fn refuse_readers(&mut self, ended: State) {
        match ended {
            State::Leader(leader) => leader.reads.into_readers().for_each(|reader| self.answer_reader(reader, None)),
            State::Follower(follower) => self.refuse_asked(follower.reads),
            State::PreCandidate(_) | State::Candidate(_) => {}
        }
    }

    /// The connection to `peer` has changed. Refuses the reads that were asked of it, since request
    /// or reply may be lost.
    pub(super) fn refuse_reads_asked_of(&mut self, peer: Member) {
        if let State::Follower(follower) = &mut self.state
            && follower.leader == Some(peer)
        {
            let asked = mem::take(&mut follower.reads);
            self.refuse_asked(asked);
        }
    }

    fn refuse_asked(&mut self, asked: AskedReads) {
        asked.into_tokens().for_each(|token| self.answer_reader(Reader::Local(token), None));
    }

    /// Refuses the reads whose deadline has passed.
    pub(super) fn refuse_expired_reads(&mut self) {
        let now = self.now;
        // The answers may have come with this event.
        self.confirm_reads();
        if let State::Leader(leader) = &mut self.state {
            for reader in leader.reads.expired(now) {
                self.answer_reader(reader, None);
            }
        }
        while let State::Follower(follower) = &mut self.state {
            let Some(token) = follower.reads.expired(now) else { return };
            self.answer_reader(Reader::Local(token), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::index;

    const NOW: Duration = Duration::ZERO;
    const SOON: Duration = Duration::from_secs(1);

    #[test]
    fn waiting_readers_share_the_next_round() {
        let mut queue = ReadQueue::default();
        queue.add(Reader::Local(1), SOON);
        queue.add(Reader::Local(2), SOON);
        queue.start_round(NOW, 5, index(10));
        queue.add(Reader::Local(3), SOON);
        assert!(!queue.wants_round(NOW), "the answer will come soon");
        assert!(queue.wants_round(SOON), "it may be lost");
        assert_eq!(queue.confirmed(NOW, 4), None, "an answer to an older round");
        assert_eq!(queue.confirmed(NOW, 5), Some((index(10), vec![Reader::Local(1), Reader::Local(2)])));
        assert_eq!(queue.confirmed(NOW, 9), None, "a later reader waits for its own round");
    }

    #[test]
    fn a_later_round_confirms_earlier_ones_at_their_own_index() {
        let mut queue = ReadQueue::default();
        queue.add(Reader::Local(1), SOON);
        queue.start_round(NOW, 1, index(10));
        queue.add(Reader::Local(2), SOON);
        queue.start_round(NOW, 2, index(20));
        assert_eq!(queue.confirmed(NOW, 2), Some((index(10), vec![Reader::Local(1)])));
        assert_eq!(queue.confirmed(NOW, 2), Some((index(20), vec![Reader::Local(2)])));
        assert_eq!(queue.confirmed(NOW, 2), None);
    }

    #[test]
    fn a_reader_without_an_answer_is_not_forgotten() {
        let mut queue = ReadQueue::default();
        queue.add(Reader::Local(1), SOON);
        queue.start_round(NOW, 1, index(10));
        queue.add(Reader::Local(2), SOON);
        assert_eq!(queue.into_readers().collect::<Vec<_>>(), [Reader::Local(1), Reader::Local(2)]);
    }

    #[test]
    fn readers_expire_at_their_deadline() {
        let mut queue = ReadQueue::default();
        assert_eq!(queue.deadline(), None);
        queue.add(Reader::Local(1), SOON);
        queue.start_round(NOW, 1, index(10));
        queue.add(Reader::Local(2), SOON * 2);
        queue.add(Reader::Local(3), SOON * 3);
        assert_eq!(queue.deadline(), Some(SOON));
        assert_eq!(queue.expired(SOON), [Reader::Local(1)]);
        assert_eq!(queue.confirmed(NOW, 1), None);
        assert_eq!(queue.deadline(), Some(SOON * 2));
        assert_eq!(queue.expired(SOON * 2), [Reader::Local(2), Reader::Local(3)], "they share the next round, or none");
        assert_eq!(queue.deadline(), None);
    }
}
