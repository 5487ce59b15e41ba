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
//! The request of a follower was sent after its read came, like a reply to a round. So if it and
//! the leader are a majority, rule 2 holds without a round. The request may have been delayed, so
//! it confirms nothing but itself.
//!
//! A follower may have committed more than the leader knows (see `grant`). So the index also covers
//! all grants, and a read is answered only when it is known to be committed.
//!
//! # The request of a follower
//!
//! It replaces a round only if it has the leader's term, and its sender, with its incarnation, and
//! the leader are a quorum, of both halves in a joint configuration. Such a read does not renew the
//! leader's short lease.
//!
//! | case | why the read is safe |
//! |---|---|
//! | A read could join a request that is under way. | No release does that, so the rule needs no feature level. |
//! | The answer may reach the follower's next process. | Each process begins its tokens at a random number. |
//! | A learner, a removed node or a new disk may ask. | It makes no quorum with the leader, so it waits for a round. |
//! | The follower may have a stale copy of its disk. | It follows no leader until its disk is accepted, and so asks none. |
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
use crate::planted::{self, Mistake, rule};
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
        self.is_waiting() && self.round_at().is_none_or(|at| now >= at)
    }

    /// When a round is due for the readers that wait, if the one before is not answered earlier.
    pub(super) fn round_at(&self) -> Option<Duration> {
        self.pace.read_deadline(self.rounds.len()).filter(|_| self.is_waiting())
    }

    /// Begins round `number` with all readers that wait.
    pub(super) fn start_round(&mut self, now: Duration, number: u64, index: Index) {
        assert!(self.rounds.back().is_none_or(|round| round.number < number), "each round has a new number");
        self.pace.sent(now, number);
        let readers = mem::take(&mut self.waiting);
        self.rounds.push_back(Round { number, index, readers, until: self.waiting_until });
    }

    /// A majority has answered round `number` or a later one. Returns the readers of the oldest
    /// round up to it, and the index to read at, if that is committed.
    pub(super) fn confirmed(&mut self, now: Duration, number: u64, committed: Index) -> Option<(Index, Vec<Reader>)> {
        self.pace.answered(now, number);
        let round = self.rounds.pop_front_if(|round| round.number <= number && round.index <= committed)?;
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

/// The reads that wait on a follower, by the token of their request. Those tokens grow and all
/// reads wait equally long, so the first read is the next to expire.
#[derive(Default)]
pub(super) struct AskedReads {
    /// The reads that wait for the leader's answer.
    asked: BTreeMap<u64, AskedRead>,
    /// The reads that were answered with a grant, and wait until its index is committed.
    granted: BTreeMap<u64, (AskedRead, Index)>,
}

struct AskedRead {
    token: u64,
    deadline: Duration,
}

impl AskedReads {
    pub(super) fn add(&mut self, request: u64, token: u64, deadline: Duration) {
        self.asked.insert(request, AskedRead { token, deadline });
    }

    /// The token of the read that this request was sent for, if it still waits.
    pub(super) fn answered(&mut self, request: u64) -> Option<u64> {
        self.asked.remove(&request).map(|read| read.token)
    }

    /// The read of this request may be done at `index`, once that is committed.
    pub(super) fn granted(&mut self, request: u64, index: Index) {
        if let Some(read) = self.asked.remove(&request) {
            self.granted.insert(request, (read, index));
        }
    }

    pub(super) fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Removes the oldest granted read if its index is committed. Returns its token and index.
    fn committed(&mut self, committed: Index) -> Option<(u64, Index)> {
        let first = self.granted.first_entry().filter(|first| first.get().1 <= committed)?;
        let (read, index) = first.remove();
        Some((read.token, index))
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        let asked = self.asked.first_key_value().map(|(_, read)| read.deadline);
        let Some((_, (granted, _))) = self.granted.first_key_value() else { return asked };
        Some(asked.map_or(granted.deadline, |asked| asked.min(granted.deadline)))
    }

    pub(super) fn expired(&mut self, now: Duration) -> Option<u64> {
        if let Some(first) = self.granted.first_entry().filter(|first| first.get().0.deadline <= now) {
            return Some(first.remove().0.token);
        }
        let first = self.asked.first_entry().filter(|first| first.get().deadline <= now)?;
        Some(first.remove().token)
    }

    pub(super) fn into_tokens(self) -> impl Iterator<Item = u64> {
        let granted = self.granted.into_values().map(|(read, _)| read);
        granted.chain(self.asked.into_values()).map(|read| read.token)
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
        let reader = Reader::Peer(from, request.token);
        // The request shows that its sender follows this term, which suffices if both are a quorum.
        let is_quorum = rule(Mistake::AnyRequestConfirmsItself, self.is_quorum_with(from));
        let leader = match &mut self.state {
            State::Leader(leader) if request.term == self.hard_state.term => leader,
            _ => return self.answer_reader(reader, None),
        };

        if planted::is(Mistake::RequestConfirmsOtherReads)
            && let Some(peer) = leader.peers.get_mut(&from)
        {
            peer.answered_round = leader.round;
        }

        // Until then, a leader does not know what earlier terms have committed (thesis, 6.4).
        let has_committed = rule(Mistake::ReadBeforeFirstCommit, self.committed >= leader.first);
        if is_quorum && has_committed {
            let index = leader.read_index(self.committed);
            if index <= self.committed_for_reads() {
                return self.answer_reader(reader, Some(index));
            }
            if self.grant_read(from, request.token, index) {
                return;
            }
        }

        if let State::Leader(leader) = &mut self.state {
            leader.reads.add(reader, deadline);
        }
    }

    /// The last index at which a read may be released.
    pub(super) fn committed_for_reads(&self) -> Index {
        planted::bound(Mistake::ReadBeforeGrantIsCommitted, self.leader_committed())
    }

    /// Answers a follower's reads whose granted index is known to be committed.
    pub(super) fn release_granted_reads(&mut self) {
        let committed = self.committed_for_reads();
        while let State::Follower(follower) = &mut self.state
            && let Some((token, index)) = follower.reads.committed(committed)
        {
            self.answer_reader(Reader::Local(token), Some(index));
        }
    }

    /// Whether this node and `other` are a quorum of the configuration in force.
    pub(super) fn is_quorum_with(&self, other: Member) -> bool {
        self.configuration().is_majority(|voter| voter == self.me || voter == other)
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
                // The reader needs the commit index too.
                if let Some(index) = index {
                    self.hurry(to, index);
                }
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
    const COMMITTED: Index = Index::new(20);

    #[test]
    fn waiting_readers_share_the_next_round() {
        let mut queue = ReadQueue::default();
        queue.add(Reader::Local(1), SOON);
        queue.add(Reader::Local(2), SOON);
        queue.start_round(NOW, 5, index(10));
        queue.add(Reader::Local(3), SOON);
        assert!(!queue.wants_round(NOW), "the answer will come soon");
        assert!(queue.wants_round(SOON), "it may be lost");
        assert_eq!(queue.confirmed(NOW, 4, COMMITTED), None, "an answer to an older round");
        assert_eq!(queue.confirmed(NOW, 5, COMMITTED), Some((index(10), vec![Reader::Local(1), Reader::Local(2)])));
        assert_eq!(queue.confirmed(NOW, 9, COMMITTED), None, "a later reader waits for its own round");
    }

    #[test]
    fn a_later_round_confirms_earlier_ones_at_their_own_index() {
        let mut queue = ReadQueue::default();
        queue.add(Reader::Local(1), SOON);
        queue.start_round(NOW, 1, index(10));
        queue.add(Reader::Local(2), SOON);
        queue.start_round(NOW, 2, index(20));
        assert_eq!(queue.confirmed(NOW, 2, COMMITTED), Some((index(10), vec![Reader::Local(1)])));
        assert_eq!(queue.confirmed(NOW, 2, COMMITTED), Some((index(20), vec![Reader::Local(2)])));
        assert_eq!(queue.confirmed(NOW, 2, COMMITTED), None);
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
        assert_eq!(queue.confirmed(NOW, 1, COMMITTED), None);
        assert_eq!(queue.deadline(), Some(SOON * 2));
        assert_eq!(queue.expired(SOON * 2), [Reader::Local(2), Reader::Local(3)], "they share the next round, or none");
        assert_eq!(queue.deadline(), None);
    }
}
