//! Whether another leader would cut off a voter that the present one reaches.
//!
//! A node serves its clients only while it reaches the leader. So a leader that need not hand over
//! first surveys the voters: each reports the voters that it does not reach. A report from either
//! end of a link is enough, because releases before 0.1.6 send none.
//!
//! A node reaches a peer if it is connected, and gets replies when it [reads the peer's
//! clock](super::time). These replies need the connections of both directions.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Task;
use super::priority::Notice;
use crate::driver::traits::{LogReader, StateMachine};
use crate::types::{Member, NodeId};

/// A peer that owes a reply for so long is not reached. Requests are repeated every second.
const SILENCE_MAX: Duration = Duration::from_millis(2500);
/// The shortest pause between two requests for reports.
pub(super) const SURVEY_INTERVAL: Duration = Duration::from_millis(200);
/// A survey waits this long for the first reports. It ends if it is not repeated within this time.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// What a transfer of the leadership would do to the voters that this leader reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Reports are outstanding.
    Unknown,
    /// The new leader does not reach this voter.
    CutsOff(NodeId),
    /// No voter is known to be cut off.
    Harmless,
}

/// What a node knows about the links between the voters.
#[derive(Default)]
pub(super) struct Reach {
    /// Since when each peer has owed a reply.
    owed_since: BTreeMap<NodeId, Duration>,
    survey: Option<Survey>,
}

struct Survey {
    since: Duration,
    asked_at: Duration,
    /// The voters that each voter does not reach.
    reports: BTreeMap<NodeId, Vec<NodeId>>,
}

impl Reach {
    /// This node has sent a request that every running peer answers at once.
    pub(super) fn asked(&mut self, now: Duration, peer: NodeId) {
        self.owed_since.entry(peer).or_insert(now);
    }

    pub(super) fn answered(&mut self, peer: NodeId) {
        self.owed_since.remove(&peer);
    }

    fn is_silent(&self, now: Duration, peer: NodeId) -> bool {
        self.owed_since.get(&peer).is_some_and(|since| now >= *since + SILENCE_MAX)
    }

    /// The connection to a peer has begun or ended. Another release may run there now.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.owed_since.remove(&peer);
        if let Some(survey) = &mut self.survey {
            survey.reports.remove(&peer);
        }
    }

    pub(super) fn reported(&mut self, from: NodeId, unreached: Vec<NodeId>) {
        if let Some(survey) = &mut self.survey {
            survey.reports.insert(from, unreached);
        }
    }

    /// Begins or continues the survey. Returns whether the voters are to be asked now.
    fn poll_survey(&mut self, now: Duration) -> bool {
        match &mut self.survey {
            Some(survey) if now < survey.asked_at + SURVEY_INTERVAL => return false,
            Some(survey) if now < survey.asked_at + SURVEY_TIMEOUT => survey.asked_at = now,
            _ => self.survey = Some(Survey { since: now, asked_at: now, reports: BTreeMap::new() }),
        }
        true
    }

    /// Judges a transfer to `to` by a leader that reaches these voters.
    fn verdict(&self, now: Duration, to: NodeId, reached: &[NodeId]) -> Verdict {
        let Some(Survey { since, reports, .. }) = &self.survey else { return Verdict::Unknown };
        let misses = |one: NodeId, other: NodeId| reports.get(&one).is_some_and(|report| report.contains(&other));
        if let Some(voter) = reached.iter().find(|voter| misses(to, **voter) || misses(**voter, to)) {
            return Verdict::CutsOff(*voter);
        }

        let is_complete = reached.iter().all(|voter| reports.contains_key(voter));
        if is_complete || now >= *since + SURVEY_TIMEOUT { Verdict::Harmless } else { Verdict::Unknown }
    }
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// The other voters that this node does not reach.
    pub(super) fn unreached_voters(&self, now: Duration) -> Vec<NodeId> {
        self.other_voters().filter(|voter| !self.reaches(now, *voter)).map(|voter| voter.id).collect()
    }

    /// Judges a transfer of this node's leadership, and asks the voters for newer reports. Call it
    /// again after [`SURVEY_INTERVAL`] while the verdict is unknown.
    pub(super) fn survey(&mut self, now: Duration, to: Member) -> Verdict {
        let reached: Vec<Member> = self.other_voters().filter(|voter| self.reaches(now, *voter)).collect();
        if self.reach.poll_survey(now) {
            for voter in &reached {
                self.notify(*voter, self.raft.term(), &Notice::Survey);
            }
        }

        let reached: Vec<NodeId> = reached.iter().map(|voter| voter.id).collect();
        self.reach.verdict(now, to.id, &reached)
    }

    fn other_voters(&self) -> impl Iterator<Item = Member> {
        self.raft.configuration().voters().iter().copied().filter(|voter| voter.id != self.raft.me().id)
    }

    fn reaches(&self, now: Duration, peer: Member) -> bool {
        self.raft.connected().any(|other| other == peer) && !self.reach.is_silent(now, peer.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(9);

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    /// The verdicts on node 2, at once and after the timeout, of a leader that reaches 2, 3 and 4.
    fn verdicts(reports: &[(u64, &[u64])]) -> [Verdict; 2] {
        let mut reach = Reach::default();
        reach.poll_survey(NOW);
        for (from, unreached) in reports {
            reach.reported(NodeId::new(*from), ids(unreached));
        }
        [NOW, NOW + SURVEY_TIMEOUT].map(|now| reach.verdict(now, NodeId::new(2), &ids(&[2, 3, 4])))
    }

    #[test]
    fn a_report_from_either_end_of_a_link_is_enough() {
        let cuts_off = [Verdict::CutsOff(NodeId::new(3)); 2];
        assert_eq!(verdicts(&[(2, &[3])]), cuts_off);
        assert_eq!(verdicts(&[(3, &[2])]), cuts_off);
        assert_eq!(verdicts(&[(2, &[]), (3, &[2, 5]), (4, &[])]), cuts_off);
    }

    #[test]
    fn other_links_and_voters_that_the_leader_lacks_too_do_not_count() {
        assert_eq!(verdicts(&[(2, &[5]), (3, &[4]), (4, &[3]), (5, &[2])]), [Verdict::Harmless; 2]);
    }

    #[test]
    fn a_voter_that_never_reports_delays_the_verdict_only_for_a_moment() {
        assert_eq!(verdicts(&[(2, &[]), (3, &[])]), [Verdict::Unknown, Verdict::Harmless]);
    }

    #[test]
    fn the_reports_of_an_earlier_survey_do_not_count() {
        let mut reach = Reach::default();
        let voter = NodeId::new(2);
        assert!(reach.poll_survey(NOW));
        reach.reported(voter, Vec::new());
        assert!(!reach.poll_survey(NOW + SURVEY_INTERVAL / 2));
        assert!(reach.poll_survey(NOW + SURVEY_INTERVAL));
        assert_eq!(reach.verdict(NOW + SURVEY_INTERVAL, voter, &[voter]), Verdict::Harmless);

        assert!(reach.poll_survey(NOW * 2));
        assert_eq!(reach.verdict(NOW * 2, voter, &[voter]), Verdict::Unknown);
    }

    #[test]
    fn a_peer_is_silent_from_its_first_unanswered_request_on() {
        let mut reach = Reach::default();
        let peer = NodeId::new(2);
        reach.asked(NOW, peer);
        reach.asked(NOW + SILENCE_MAX / 2, peer);
        assert!(!reach.is_silent(NOW + SILENCE_MAX / 2, peer));
        assert!(reach.is_silent(NOW + SILENCE_MAX, peer));
        reach.answered(peer);
        assert!(!reach.is_silent(NOW * 9, peer), "a quiet group asks rarely");
    }
}
