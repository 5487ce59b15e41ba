//! Decides whether this node may vote with its disk. It may if a majority knows no later epoch of
//! the disk (see `state::epochs`).
//!
//! ```text
//!   Unknown --a majority, with this node, knows no later epoch--> Newest
//!      |                                                            |
//!      +----a peer knows a later epoch------------------------------+--> Older
//!                                                                          |
//!   given up <--the leader has a majority without this node----------------+
//! ```
//!
//! An older copy is not given up at once. If a whole cluster was restored from copies that were
//! made one after the other, some of them know later epochs of the others, and every copy may be
//! needed. So the node waits until a leader has a majority without it, or until an operator accepts
//! the copy.

use std::collections::BTreeMap;

use crate::driver::state::epochs::{Epoch, OwnEpochs};
use crate::message::IntroduceReply;
use crate::planted::{self, Mistake};
use crate::types::{Configuration, Member};

/// What is known about this disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Not enough peers have answered yet.
    Unknown,
    /// The disk is the newest one of this node: it may vote.
    Newest,
    /// The disk is an older copy.
    Older,
}

/// The check of this node's disk.
pub(crate) struct DiskCheck {
    me: Member,
    pub(crate) epochs: OwnEpochs,
    verdict: Verdict,
    /// The operator accepts this disk even if it is an older copy.
    is_trusted: bool,
    /// The peers that know no later epoch, with the configuration that each of them has in force.
    answered: BTreeMap<Member, Configuration>,
    /// The configuration of the last peer that knew a later epoch.
    later: Option<Configuration>,
}

impl DiskCheck {
    /// The check of a disk. `is_older` says whether it was found to be an older copy at an earlier
    /// start.
    pub(crate) fn new(me: Member, epochs: OwnEpochs, is_older: bool, is_trusted: bool) -> DiskCheck {
        let verdict = if is_older && !is_trusted { Verdict::Older } else { Verdict::Unknown };
        DiskCheck { me, epochs, verdict, is_trusted, answered: BTreeMap::new(), later: None }
    }

    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict
    }

    /// Whether an epoch that a peer knows is later than this disk.
    pub(crate) fn is_later(&self, epoch: Epoch) -> bool {
        !self.epochs.include(epoch) && !planted::is(Mistake::OlderCopyCounts)
    }

    /// Notes a peer that knows no later epoch.
    pub(crate) fn answered(&mut self, from: Member, configuration: Configuration) {
        self.answered.insert(from, configuration);
    }

    /// Takes the answer of a peer. Returns the later epoch that the peer knows, if any.
    pub(crate) fn hear(&mut self, from: Member, reply: &IntroduceReply) -> Option<Epoch> {
        let later = reply.epoch.map(Epoch::from_bits).filter(|epoch| self.is_later(*epoch));
        let configuration = Configuration::decode(&reply.configuration).unwrap_or_default();
        if later.is_some() {
            self.later = Some(configuration.clone());
        }
        if later.is_none() || self.is_trusted {
            self.answered(from, configuration);
            if reply.is_leader {
                self.accept();
            }
        }
        later
    }

    /// Decides whether enough peers have answered. This node's own configuration may be outdated,
    /// and its members may no longer exist. So a majority of any configuration in an answer is
    /// enough too.
    pub(crate) fn decide(&mut self, own: &Configuration) {
        let is_there = |member: Member| member == self.me || self.answered.contains_key(&member);
        let is_enough = |configuration: &Configuration| configuration.is_majority(is_there);
        if is_enough(own) || self.answered.values().any(is_enough) {
            self.accept();
        }
    }

    /// Accepts the disk, unless it is an older copy.
    pub(crate) fn accept(&mut self) {
        if self.verdict == Verdict::Unknown {
            self.verdict = Verdict::Newest;
        }
    }

    /// Decides about a disk of which a peer knows a later epoch. Returns true if it is used all the
    /// same: the operator accepts it, or this node is the only voter. The disk then begins a new
    /// epoch after that one.
    pub(crate) fn outlive(&mut self, later: Epoch, own: &Configuration, random: u64) -> bool {
        let is_alone = |configuration: &Configuration| configuration.is_majority(|member| member == self.me);
        let is_kept = self.is_trusted || is_alone(own) && self.later.as_ref().is_none_or(is_alone);
        if is_kept {
            self.epochs.begin_after(later, random);
        } else {
            self.verdict = Verdict::Older;
        }
        is_kept
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::types::{Incarnation, NodeId};

    fn member(id: u64, disk: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(disk))
    }

    fn three() -> Configuration {
        Configuration::new([1, 2, 3].map(|id| member(id, 1)).to_vec())
    }

    fn epochs(starts: u64) -> OwnEpochs {
        let mut epochs = OwnEpochs::default();
        for start in 1..=starts {
            epochs.begin(start << 33);
            epochs.is_told = true;
        }
        epochs
    }

    fn reply(epoch: Option<Epoch>, configuration: &Configuration) -> IntroduceReply {
        IntroduceReply {
            token: 0,
            machine_level_max: 1,
            is_leader: false,
            is_needless: false,
            epoch: epoch.map(Epoch::bits),
            configuration: configuration.encode(),
        }
    }

    fn check(starts: u64, is_trusted: bool) -> DiskCheck {
        DiskCheck::new(member(1, 1), epochs(starts), false, is_trusted)
    }

    #[test]
    fn a_disk_is_accepted_when_a_majority_knows_no_later_epoch() {
        let mut disk = check(3, false);
        disk.decide(&three());
        assert_eq!(disk.verdict(), Verdict::Unknown, "one node of three is not a majority");
        assert_eq!(disk.hear(member(2, 1), &reply(Some(epochs(2).current()), &three())), None);
        disk.decide(&three());
        assert_eq!(disk.verdict(), Verdict::Newest);
        let later = epochs(4).current();
        assert_eq!(disk.hear(member(3, 1), &reply(Some(later), &three())), Some(later), "a late answer");
        assert!(!disk.outlive(later, &three(), 9));
        disk.decide(&three());
        assert_eq!(disk.verdict(), Verdict::Older);
    }

    /// The members of an old configuration may no longer exist.
    #[test]
    fn a_majority_of_a_later_configuration_is_enough() {
        let (mut disk, now) = (check(1, false), three().with_voter(member(2, 2)).with_voter(member(3, 2)));
        disk.hear(member(2, 2), &reply(None, &now));
        disk.decide(&three());
        assert_eq!(disk.verdict(), Verdict::Newest);
        let mut malformed = check(1, false);
        malformed.hear(member(2, 2), &IntroduceReply { configuration: Bytes::from("?"), ..reply(None, &now) });
        malformed.decide(&three());
        assert_eq!(malformed.verdict(), Verdict::Unknown);
    }

    #[test]
    fn a_trusted_copy_is_accepted_and_begins_a_later_epoch() {
        let later = epochs(7).current();
        let mut disk = check(3, true);
        assert_eq!(disk.hear(member(2, 1), &reply(Some(later), &three())), Some(later));
        assert!(disk.outlive(later, &three(), 99 << 33));
        disk.decide(&three());
        assert_eq!(disk.verdict(), Verdict::Newest);
        assert!(disk.epochs.current() > later && !disk.is_later(disk.epochs.current()));
    }

    #[test]
    fn the_only_voter_is_accepted_unless_voters_were_added_since() {
        let (later, alone) = (epochs(7).current(), Configuration::new(vec![member(1, 1)]));
        for (now, is_kept) in [(alone.with_learner(member(2, 1)), true), (three(), false)] {
            let mut disk = check(3, false);
            disk.decide(&alone);
            assert_eq!(disk.verdict(), Verdict::Newest, "the only voter is a majority");
            assert_eq!(disk.hear(member(2, 1), &reply(Some(later), &now)), Some(later));
            assert_eq!(disk.outlive(later, &alone, 5), is_kept);
        }
    }
}
