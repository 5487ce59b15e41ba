//! Finds replicas whose state has diverged, by comparing state hashes at marks in the log.
//!
//! ```text
//!   log         ... | mark | ... | agreed: the hash at the mark was 7f3a... | ...
//!   replicas         note the hash       compare it with their own
//!                    | tell the leader   ^
//!                    `-> Marked ---------+ a majority of the voters had that one
//! ```
//!
//! Each replica notes its state hash when it applies a mark, and tells the leader. When a majority
//! of the voters has the same hash, the leader appends it to the log, provided that it has applied
//! the mark itself. A replica that applies this entry and has noted another hash knows that its
//! state is wrong. A leader that finds itself in the minority appends nothing, but compares at once
//! and steps down: it must neither serve clients nor be elected again and send others its state. A
//! leader that finds another replica in the minority sends it the state: see `divergence`.
//!
//! Only states that came about independently can outvote each other. A replica that differs may
//! have got a copy of the leader's state since, which says nothing about whether that state is
//! right. So it reports a mark only after it has applied the hash of the majority there: too late
//! to count.
//!
//! A replica that was restored from a checkpoint after the mark has nothing to compare. A lost
//! report can cost one comparison; each replica repeats its newest report to every new leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::io::Output;
use super::{Cause, Raft, State};
use crate::message::{Marked, Message};
use crate::planted::{self, Mistake};
use crate::types::{Configuration, Index, Member, kind};

/// Marks that a leader collects reports for, at most.
pub(crate) const MARKS_MAX: usize = 64;

/// The hash that a majority of the voters had when they applied a mark: payload of an entry of the
/// kind [`kind::AGREED`].
///
/// ```
#[doc = include_str!("../doc/core.md")]
/// let agreed = Agreed { index: Index::new(40), hash: [7; 32] };
/// let is_diverged = |index, hash| index == agreed.index && hash != agreed.hash;
/// assert!(is_diverged(Index::new(40), [8; 32]), "this replica has another state");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    /// The mark's position.
    pub index: Index,
    /// The state hash there.
    pub hash: [u8; 32],
}

impl Agreed {
    /// The payload of the entry.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(40);
        out.put_u64_le(self.index.get());
        out.put_slice(&self.hash);
        out.freeze()
    }

    /// Reads what [`Agreed::encode`] wrote.
    pub fn decode(mut bytes: &[u8]) -> Option<Agreed> {
        let index = Index::new(bytes.try_get_u64_le().ok()?);
        Some(Agreed { index, hash: bytes.try_into().ok()? })
    }
}

/// Whether different hashes prove that states differ. Equal ones always prove equal states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashTrust {
    Full,
    /// The driver checks that first. So a leader in the minority leads until it is told the result.
    AfterCheck,
    /// They prove nothing, so the comparison is missed.
    None,
}

/// Whether the driver is checking why this replica's hash differs from the majority's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    None,
    /// The replica may be about to need the leader's state.
    Outvoted,
    /// The check takes long, and the difference looks real. The replica neither serves nor leads.
    Suspended,
}

/// The state hashes that were reported to a leader.
#[derive(Default)]
pub(super) struct Reports {
    by_mark: BTreeMap<Index, BTreeMap<Member, [u8; 32]>>,
    /// The last mark that this node has applied.
    passed: Index,
    /// The last hashes that a majority had, this node included: for replicas that are late.
    agreed: VecDeque<Agreed>,
}

impl Reports {
    /// Adds the report of another node.
    ///
    /// Ignored if it is for a new mark and cannot lead to a comparison, because this node has
    /// applied that mark already and reported nothing. Also ignored if there are too many marks:
    /// the earlier ones are compared first.
    fn add(&mut self, from: Member, marked: Agreed) {
        let has_room = self.by_mark.len() < MARKS_MAX && marked.index > self.passed;
        if has_room || self.by_mark.contains_key(&marked.index) {
            self.insert(from, marked);
        }
    }

    /// Adds this node's own report. If there is no room, it replaces the earliest mark.
    fn add_own(&mut self, me: Member, marked: Agreed) {
        self.passed = self.passed.max(marked.index);
        self.insert(me, marked);
        while self.by_mark.len() > MARKS_MAX {
            self.by_mark.pop_first();
        }
    }

    fn insert(&mut self, from: Member, marked: Agreed) {
        self.by_mark.entry(marked.index).or_default().insert(from, marked.hash);
    }

    /// The last mark that this node has applied and at which a majority had the same hash, and
    /// whether `me` had it too.
    fn agreed(&self, me: Member, configuration: &Configuration) -> Option<(Agreed, bool)> {
        let agreed = |(index, reports): (&Index, &BTreeMap<Member, [u8; 32]>)| {
            let own = reports.get(&me)?;
            let is_common = |hash: &&[u8; 32]| configuration.is_majority(|voter| reports.get(&voter) == Some(*hash));
            let is_taken = |hash: &&[u8; 32]| is_common(hash) || planted::is(Mistake::AgreesWithItself) && *hash == own;
            let common = reports.values().find(is_taken)?;
            Some((Agreed { index: *index, hash: *common }, common == own))
        };
        self.by_mark.iter().rev().find_map(agreed)
    }

    /// Notes the hash of a majority. Earlier marks need no comparison any more.
    fn has_agreed(&mut self, agreed: Agreed) {
        self.agreed.truncate(MARKS_MAX - 1);
        self.agreed.push_front(agreed);
        self.forget(agreed.index);
    }

    /// The last mark that this node has applied and at which there were different hashes, none of
    /// them that of a majority.
    fn undecided(&self, me: Member) -> Option<Index> {
        let differ = |reports: &BTreeMap<Member, [u8; 32]>| {
            reports.get(&me).is_some_and(|own| reports.values().any(|hash| hash != own))
        };
        self.by_mark.iter().rev().find(|(_, reports)| differ(reports)).map(|(index, _)| *index)
    }

    /// Drops the reports for marks up to here.
    fn forget(&mut self, upto: Index) {
        self.by_mark = self.by_mark.split_off(&upto.next());
    }
}

impl Raft {
    /// This replica has applied the mark at `index`, with this state hash.
    ///
    /// A replica that [differs](Raft::handle_diverged) must not call this before it has applied the
    /// [`Agreed`] entry of that mark: its hash would count, although its state may be a copy.
    pub fn handle_marked(&mut self, now: Duration, index: Index, hash: [u8; 32]) {
        self.note_input(now);
        self.marked = Some(Agreed { index, hash });
        self.report_mark();
    }

    /// This replica has applied an [`Agreed`] entry, or got an [`Output::Compare`]. `is_diverged`
    /// says whether its own state hash was another one.
    ///
    /// A diverged replica goes on as a voter, whose log is as good as any, but does not lead. The
    /// leader sends it a checkpoint. [`Output::Restore`] may then name an entry before the last
    /// applied one, and the entries after it are applied again.
    ///
    /// Call this again if the state still differs at a mark after it was replaced.
    pub fn handle_diverged(&mut self, now: Duration, is_diverged: bool) {
        self.note_input(now);
        if is_diverged && self.hash_trust != HashTrust::Full {
            // If this node still leads, its successor should have all entries.
            self.feed_followers();
        }
        self.set_diverged(is_diverged);
    }

    pub(crate) fn set_hash_trust(&mut self, trust: HashTrust) {
        self.hash_trust = trust;
        if trust == HashTrust::None
            && let State::Leader(leader) = &mut self.state
        {
            for peer in leader.peers.values_mut() {
                peer.healing = None;
            }
        }
    }

    pub(crate) fn handle_doubt(&mut self, now: Duration, doubt: Doubt) {
        self.note_input(now);
        self.doubt = doubt;
        if doubt == Doubt::Suspended {
            // If this node leads, its successor should have all entries.
            self.feed_followers();
            self.follow_as_diverged();
        }
    }

    /// Whether this node leads, and the reported hashes suggest that any state differs.
    pub(crate) fn knows_of_difference(&self) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        self.undecided_mark().is_some() || leader.peers.values().any(|peer| !peer.may_be_right())
    }

    fn set_diverged(&mut self, is_diverged: bool) {
        (self.is_diverged, self.needs_state) = (is_diverged, is_diverged);
        if is_diverged {
            self.follow_as_diverged();
        }
    }

    fn follow_as_diverged(&mut self) {
        if matches!(self.state, State::Follower(_)) {
            return;
        }
        self.cause = Cause::Diverged;
        if matches!(self.state, State::Leader(_)) {
            self.step_down();
        } else {
            self.become_follower(self.hard_state.term, None);
        }
    }

    /// On a leader, the last mark at which replicas had different states and no majority had the
    /// same. Then it is unknown which state is right.
    pub(crate) fn undecided_mark(&self) -> Option<Index> {
        match &self.state {
            State::Leader(leader) if self.hash_trust != HashTrust::None => leader.reports.undecided(self.me),
            _ => None,
        }
    }

    /// Reports this node's last mark to the leader, which may be this node.
    pub(super) fn report_mark(&mut self) {
        let Some(Agreed { index, hash }) = self.marked else { return };
        if let State::Leader(leader) = &mut self.state {
            leader.reports.add_own(self.me, Agreed { index, hash });
            self.compare_reports();
        } else if let Some(leader) = self.followed() {
            self.send(leader, Message::Marked(Marked { term: self.hard_state.term, index, hash }));
        }
    }

    pub(super) fn handle_marked_message(&mut self, from: Member, marked: Marked) {
        let State::Leader(leader) = &mut self.state else { return };
        leader.reports.add(from, Agreed { index: marked.index, hash: marked.hash });
        let agreed = leader.reports.agreed.iter().find(|agreed| agreed.index == marked.index);
        if let Some(agreed) = agreed.copied() {
            self.compare_replica(from, marked.hash, agreed);
        }
        self.compare_reports();
    }

    /// A majority has agreed on a hash, and another replica has reported this one for the same
    /// mark.
    fn compare_replica(&mut self, replica: Member, hash: [u8; 32], agreed: Agreed) {
        // By then the replica knows that it differs, or is in doubt and leaves the offer open.
        let soon = self.now + self.options.election_timeout_max;
        if self.hash_trust != HashTrust::None
            && let State::Leader(leader) = &mut self.state
            && let Some(peer) = leader.peers.get_mut(&replica)
        {
            peer.compared(agreed.index, hash == agreed.hash, soon);
        }
    }

    /// Appends a hash that a majority agrees on, or steps down if this node had another one.
    fn compare_reports(&mut self) {
        let State::Leader(leader) = &mut self.state else { return };
        match leader.reports.agreed(self.me, self.configurations.effective()) {
            Some((agreed, true)) => {
                let reports = leader.reports.by_mark.remove(&agreed.index).unwrap_or_default();
                leader.reports.has_agreed(agreed);
                self.append_own(kind::AGREED, agreed.encode());
                for (replica, hash) in reports {
                    self.compare_replica(replica, hash, agreed);
                }
            }
            Some((agreed, false)) if self.hash_trust != HashTrust::Full => {
                leader.reports.forget(agreed.index);
                self.outputs.push_back(Output::Compare(agreed));
            }
            Some((agreed, false)) => {
                self.outputs.push_back(Output::Compare(agreed));
                // This node will not lead, so another one should have all entries.
                self.feed_followers();
                self.set_diverged(true);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::index;
    use crate::types::{Incarnation, NodeId};

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(1))
    }

    #[test]
    fn a_majority_of_the_voters_has_the_same_hash_at_the_same_mark() {
        let three = Configuration::new([1, 2, 3].map(member).to_vec()).with_learner(member(4));
        let mut reports = Reports::default();
        let mut hear = |from: u64, at: u64, hash: u8| {
            reports.add(member(from), Agreed { index: index(at), hash: [hash; 32] });
            reports.agreed(member(1), &three).map(|(agreed, is_own)| (agreed.index.get(), agreed.hash[0], is_own))
        };
        assert_eq!(hear(1, 10, 7), None);
        assert_eq!(hear(4, 10, 7), None, "a learner does not count");
        assert_eq!(hear(2, 10, 8), None, "two hashes, one each");
        assert_eq!(hear(2, 20, 7), None, "the same hash, at another mark");
        assert_eq!(hear(3, 10, 8), Some((10, 8, false)));
        assert_eq!(hear(3, 20, 7), Some((10, 8, false)), "this node is not there yet");
        assert_eq!(hear(1, 20, 7), Some((20, 7, true)), "the newest one");
    }

    #[test]
    fn few_marks_are_kept_whatever_is_reported() {
        let (mut reports, max) = (Reports::default(), MARKS_MAX as u64);
        let marked = |at| Agreed { index: index(at), hash: [1; 32] };
        (1..=max + 9).for_each(|at| reports.add(member(2), marked(at)));
        let kept = |reports: &Reports| reports.by_mark.keys().map(|at| at.get()).collect::<Vec<_>>();
        assert_eq!(kept(&reports), (1..=max).collect::<Vec<_>>(), "the first ones, which are next");
        (1..=max + 9).for_each(|at| reports.add_own(member(1), marked(at)));
        assert_eq!(kept(&reports), (10..=max + 9).collect::<Vec<_>>(), "nothing came of those before");
        reports.add(member(3), marked(max));
        assert_eq!(reports.by_mark[&index(max)].len(), 3);
        reports.forget(index(max + 7));
        assert_eq!(kept(&reports), [max + 8, max + 9]);
        reports.add(member(2), marked(max));
        assert_eq!(kept(&reports), [max + 8, max + 9], "what this node has passed takes no room");
    }

    #[test]
    fn bytes_round_trip() {
        let agreed = Agreed { index: index(9), hash: [5; 32] };
        assert_eq!(Agreed::decode(&agreed.encode()), Some(agreed));
        assert_eq!(Agreed::decode(&agreed.encode()[..39]), None);
        assert_eq!(Agreed::decode(&[0; 41]), None);
    }
}
