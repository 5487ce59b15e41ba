//! The members of a cluster, and its majorities (Raft paper, section 6; thesis, chapter 4).
//!
//! ```text
//!   {voters: old} ----> {voters: new, outgoing: old} ----> {voters: new}
//!                        joint: a majority of both
//! ```
//!
//! Between two sets of voters lies the joint configuration. In it every decision needs a majority
//! of each set, so the old and the new voters can never decide separately. Hence any change can be
//! made in one go. Learners receive the log and do not count, so a change of learners alone needs
//! no joint configuration.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::levels::Levels;
use super::quorum::reached_by_majority;
use super::{Incarnation, MEMBERS_MAX, Member, NodeId};

const VERSION: u8 = 1;
/// Used only if the levels are not the first ones.
const VERSION_WITH_LEVELS: u8 = 2;

/// The voters, the learners and the feature levels of a cluster.
///
/// Each list is sorted by node id and has each id once. Two incarnations of one id may be in
/// different lists: a node that has lost its disk is a learner before it replaces the voter that it
/// was.
///
/// ```
/// use kv_repl::types::{Configuration, Incarnation, Member, NodeId};
///
/// let node = |id, disk| Member::new(NodeId::new(id), Incarnation::new(disk));
/// let three = Configuration::new(vec![node(1, 10), node(2, 20), node(3, 30)]);
/// let wiped = three.with_learner(node(3, 31));
/// assert!(wiped.is_voter(node(3, 30)) && !wiped.is_voter(node(3, 31)));
/// let healed = wiped.with_voter(node(3, 31));
/// assert_eq!(healed.voters(), [node(1, 10), node(2, 20), node(3, 31)]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    voters: Vec<Member>,
    outgoing: Vec<Member>,
    learners: Vec<Member>,
    levels: Levels,
}

/// Lists each member as its id and its incarnation.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [("voters", &self.voters), ("outgoing", &self.outgoing), ("learners", &self.learners)];
        for (nth, (name, members)) in parts.into_iter().filter(|(_, members)| !members.is_empty()).enumerate() {
            f.write_str(if nth > 0 { "; " } else { "" })?;
            f.write_str(name)?;
            members.iter().try_for_each(|member| write!(f, " {member}"))?;
        }
        if self.levels == Levels::FIRST { Ok(()) } else { write!(f, "; feature level {}", self.levels) }
    }
}

impl Configuration {
    /// The configuration with these voters. (The default one has none: a node has it until it
    /// learns of a cluster.)
    ///
    /// # Panics
    ///
    /// If an id occurs twice, or there is no voter, or there are more than [`MEMBERS_MAX`].
    pub fn new(mut voters: Vec<Member>) -> Self {
        assert!(!voters.is_empty(), "a configuration has at least one voter");
        voters.sort();
        assert!(is_list(&voters), "each node once, and not too many");
        Configuration { voters, ..Configuration::default() }
    }

    /// The voters, sorted by id. In a joint configuration, the new ones.
    pub fn voters(&self) -> &[Member] {
        &self.voters
    }

    /// In a joint configuration, the old voters, sorted by id. Otherwise empty.
    pub fn outgoing(&self) -> &[Member] {
        &self.outgoing
    }

    /// The members that receive the log and do not count, sorted by id.
    pub fn learners(&self) -> &[Member] {
        &self.learners
    }

    /// The feature levels that every member knows.
    pub fn levels(&self) -> Levels {
        self.levels
    }

    /// The same members at other levels.
    #[must_use]
    pub(crate) fn with_levels(&self, levels: Levels) -> Configuration {
        Configuration { levels, ..self.clone() }
    }

    /// Whether decisions need a majority of two sets of voters.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether exactly this member is a voter, new or old.
    pub fn is_voter(&self, member: Member) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Whether exactly this member is a voter or a learner.
    pub fn is_member(&self, member: Member) -> bool {
        self.is_voter(member) || self.learners.contains(&member)
    }

    /// The voter with this id. In a joint configuration, the new one.
    pub fn voter(&self, id: NodeId) -> Option<Member> {
        find(&self.voters, id)
    }

    /// The learner with this id.
    pub fn learner(&self, id: NodeId) -> Option<Member> {
        find(&self.learners, id)
    }

    /// New and old voters, each once.
    pub fn all_voters(&self) -> impl Iterator<Item = Member> {
        let old = self.outgoing.iter().filter(|old| self.voters.binary_search(old).is_err());
        self.voters.iter().chain(old).copied()
    }

    /// All voters and learners, each once.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        let learners = self.learners.iter().filter(|learner| !self.is_voter(**learner));
        self.all_voters().chain(learners.copied())
    }

    /// With this learner, in place of another one with its id. A voter becomes a learner, unless it
    /// is the only voter.
    ///
    /// # Panics
    ///
    /// If there are too many learners.
    #[must_use]
    pub fn with_learner(&self, member: Member) -> Configuration {
        let mut new = self.clone();
        if new.voters != [member] {
            new.voters.retain(|voter| *voter != member);
            put(&mut new.learners, member);
        }
        new
    }

    /// With this voter, in place of another one with its id. A learner becomes a voter.
    ///
    /// # Panics
    ///
    /// If there are too many voters.
    #[must_use]
    pub fn with_voter(&self, member: Member) -> Configuration {
        let mut new = self.clone();
        new.learners.retain(|learner| learner.id != member.id);
        put(&mut new.voters, member);
        new
    }

    /// Without the members that have this id. The last voter stays.
    #[must_use]
    pub fn without(&self, id: NodeId) -> Configuration {
        let mut new = self.clone();
        new.learners.retain(|learner| learner.id != id);
        if new.voters.iter().any(|voter| voter.id != id) {
            new.voters.retain(|voter| voter.id != id);
        }
        new
    }

    /// The next step on the way to `target`: a joint configuration if the voters differ, otherwise
    /// `target` itself.
    ///
    /// # Panics
    ///
    /// If one of the two is joint already.
    #[must_use]
    pub fn towards(&self, target: &Configuration) -> Configuration {
        assert!(!self.is_joint() && !target.is_joint(), "there is one change at a time");
        let mut next = target.clone();
        if self.voters != target.voters {
            next.outgoing.clone_from(&self.voters);
        }
        next
    }

    /// The configuration after a joint one: the new voters alone.
    #[must_use]
    pub fn settled(&self) -> Configuration {
        Configuration { outgoing: Vec::new(), ..self.clone() }
    }

    /// The greatest value that a majority has reached. In a joint configuration, a majority of each
    /// set of voters.
    ///
    /// # Panics
    ///
    /// If there is no voter.
    pub fn reached<T: Ord + Copy>(&self, of: impl Fn(Member) -> T) -> T {
        let new = reached_by_majority(self.voters.iter().map(|voter| of(*voter)));
        if !self.is_joint() {
            return new;
        }
        new.min(reached_by_majority(self.outgoing.iter().map(|voter| of(*voter))))
    }

    /// Whether the members for which `is_in` is true are a majority. In a joint configuration, a
    /// majority of each set of voters.
    pub fn is_majority(&self, is_in: impl Fn(Member) -> bool) -> bool {
        !self.voters.is_empty() && self.reached(is_in)
    }

    /// The configuration as bytes, the same on every node.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        let has_levels = self.levels != Levels::FIRST;
        out.put_u8(if has_levels { VERSION_WITH_LEVELS } else { VERSION });
        for list in [&self.voters, &self.outgoing, &self.learners] {
            put_members(list, &mut out);
        }
        if has_levels {
            out.put_u16_le(self.levels.replication);
            out.put_u16_le(self.levels.machine);
        }
        out.freeze()
    }

    /// Reads what [`Configuration::encode`] wrote. `None` if the version is unknown, or the bytes
    /// are not a configuration.
    pub fn decode(mut bytes: &[u8]) -> Option<Configuration> {
        let version = bytes.try_get_u8().ok().filter(|version| [VERSION, VERSION_WITH_LEVELS].contains(version))?;
        let mut list = || take_members(&mut bytes);
        let voters = list()?;
        let outgoing = list()?;
        let learners = list()?;
        let levels = if version == VERSION { Levels::FIRST } else { take_levels(&mut bytes)? };
        let configuration = Configuration { voters, outgoing, learners, levels };
        (bytes.is_empty() && configuration.is_valid()).then_some(configuration)
    }

    fn is_valid(&self) -> bool {
        let is_apart = |learner: &Member| self.voters.binary_search(learner).is_err();
        !self.voters.is_empty() && self.learners.iter().all(is_apart)
    }
}

/// Each level is at least 1. Not both are 1: those are not written.
fn take_levels(bytes: &mut &[u8]) -> Option<Levels> {
    let levels = Levels { replication: bytes.try_get_u16_le().ok()?, machine: bytes.try_get_u16_le().ok()? };
    (levels.covers(Levels::FIRST) && levels != Levels::FIRST).then_some(levels)
}

fn find(list: &[Member], id: NodeId) -> Option<Member> {
    list.iter().copied().find(|member| member.id == id)
}

fn put(list: &mut Vec<Member>, member: Member) {
    list.retain(|other| other.id != member.id);
    list.push(member);
    list.sort();
    assert!(is_list(list), "not too many members");
}

fn is_list(members: &[Member]) -> bool {
    members.len() <= MEMBERS_MAX && members.windows(2).all(|pair| pair[0].id < pair[1].id)
}

/// Bytes of a member.
const MEMBER_BYTES: usize = 16;

/// Appends a member.
pub(crate) fn put_member(member: Member, out: &mut BytesMut) {
    out.put_u64_le(member.id.get());
    out.put_u64_le(member.incarnation.get());
}

/// Reads a member.
///
/// # Panics
///
/// If there are fewer bytes.
pub(crate) fn take_member(bytes: &mut &[u8]) -> Member {
    Member::new(NodeId::new(bytes.get_u64_le()), Incarnation::new(bytes.get_u64_le()))
}

/// Appends a list of members with its length.
pub(crate) fn put_members(list: &[Member], out: &mut BytesMut) {
    out.put_u16_le(list.len() as u16);
    list.iter().for_each(|member| put_member(*member, out));
}

/// Reads a list of members; `None` if it is cut off, too long, or not sorted by id with each id
/// once.
pub(crate) fn take_members(bytes: &mut &[u8]) -> Option<Vec<Member>> {
    let count = usize::from(bytes.try_get_u16_le().ok()?);
    if bytes.len() < count.checked_mul(MEMBER_BYTES)? {
        return None;
    }
    let list: Vec<Member> = (0..count).map(|_| take_member(bytes)).collect();
    is_list(&list).then_some(list)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use proptest::prelude::*;

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id * 10))
    }

    fn set(mask: u32) -> Vec<Member> {
        (1..=6).filter(|id| mask & (1 << id) != 0).map(member).collect()
    }

    /// Voters, outgoing and learners as bit masks of ids 1 to 6.
    fn configuration(voters: u32, outgoing: u32, learners: u32) -> Option<Configuration> {
        let (voters, outgoing, learners) = (set(voters), set(outgoing), set(learners));
        let configuration = Configuration { voters, outgoing, learners, levels: Levels::FIRST };
        configuration.is_valid().then_some(configuration)
    }

    fn any_configuration() -> impl Strategy<Value = Configuration> {
        let levels = (1u16..4, 1u16..4).prop_map(|(replication, machine)| Levels { replication, machine });
        ((0u32..128, 0u32..128, 0u32..128), levels)
            .prop_filter_map("valid", |((a, b, c), levels)| Some(configuration(a, b, c)?.with_levels(levels)))
    }

    /// What 0.1.0 wrote. A cluster at the first level still writes it.
    #[test]
    fn at_the_first_level_the_bytes_are_those_of_the_first_release() {
        let one = Configuration::new(vec![member(1)]).with_learner(member(2));
        let bytes = [
            &[1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 10, 0, 0, 0, 0, 0, 0, 0, 0, 0][..],
            &[1, 0, 2],
            &[0; 7],
            &[20],
            &[0; 7],
        ];
        assert_eq!(one.encode(), bytes.concat());
        let raised = one.with_levels(Levels { replication: 2, machine: 1 });
        assert_eq!(raised.encode()[1..], [&bytes.concat()[1..], &[2, 0, 1, 0]].concat());
        assert_eq!(raised.encode()[0], 2);
    }

    proptest! {
        /// The model counts: more than half of each set.
        #[test]
        fn thesis_4_3_a_majority_is_one_of_each_set(of in any_configuration(), there in 0u32..128) {
            let there: BTreeSet<Member> = set(there).into_iter().collect();
            let more_than_half =
                |list: &[Member]| 2 * list.iter().filter(|one| there.contains(one)).count() > list.len();
            let expected = more_than_half(&of.voters) && (of.outgoing.is_empty() || more_than_half(&of.outgoing));
            prop_assert_eq!(of.is_majority(|member| there.contains(&member)), expected);
        }

        /// The model tries every set of members, and takes the best value that all members of a
        /// majority have.
        #[test]
        fn thesis_4_3_reached_is_the_best_of_all_majorities(
            of in any_configuration(),
            values in proptest::collection::vec(0u64..5, 8),
        ) {
            let value = |member: Member| values[member.id.get() as usize];
            let majorities = (0u32..128).map(set).filter(|set| of.is_majority(|member| set.contains(&member)));
            let counted = |member: &Member| of.is_voter(*member);
            let lowest = |set: Vec<Member>| set.into_iter().filter(counted).map(value).min();
            prop_assert_eq!(Some(of.reached(value)), majorities.filter_map(lowest).max());
        }

        /// Section 4.3 depends on this: a majority of one configuration and a majority of the next
        /// have a member in common.
        #[test]
        fn thesis_4_3_majorities_of_one_step_always_meet(
            (from, to) in (any_configuration(), any_configuration()).prop_map(|(a, b)| (a.settled(), b.settled())),
        ) {
            let joint = from.towards(&to);
            let steps = [from, joint.clone(), joint.settled()];
            for pair in steps.windows(2) {
                for (one, other) in (0u32..128).flat_map(|one| (0u32..128).map(move |other| (set(one), set(other)))) {
                    let decide = pair[0].is_majority(|member| one.contains(&member))
                        && pair[1].is_majority(|member| other.contains(&member));
                    prop_assert!(!decide || one.iter().any(|member| other.contains(member)), "{one:?} and {other:?}");
                }
            }
        }

        #[test]
        fn bytes_round_trip(of in any_configuration()) {
            let bytes = of.encode();
            prop_assert_eq!(Configuration::decode(&bytes), Some(of));
            for cut in 0..bytes.len() {
                prop_assert_eq!(Configuration::decode(&bytes[..cut]), None);
            }
        }

        #[test]
        fn arbitrary_bytes_give_a_configuration_that_is_written_the_same_or_none(
            bytes in proptest::collection::vec(0u8..3, 0..60),
        ) {
            if let Some(configuration) = Configuration::decode(&bytes) {
                prop_assert_eq!(&configuration.encode()[..], &bytes[..]);
            }
        }
    }

    #[test]
    fn each_member_is_counted_once() {
        let joint = configuration(0b1110, 0b11100, 0b100000).expect("valid");
        assert_eq!(joint.all_voters().collect::<Vec<_>>(), [1, 2, 3, 4].map(member));
        assert_eq!(joint.members().collect::<Vec<_>>(), [1, 2, 3, 4, 5].map(member));
        let demoted = configuration(0b110, 0b1110, 0b1000).expect("an old voter may go on as a learner");
        assert_eq!(demoted.members().collect::<Vec<_>>(), [1, 2, 3].map(member));
        assert!(demoted.is_voter(member(3)) && !demoted.settled().is_voter(member(3)));
    }

    #[test]
    fn a_change_of_learners_alone_is_not_joint() {
        let three = Configuration::new([1, 2, 3].map(member).to_vec());
        assert!(!three.towards(&three.with_learner(member(4))).is_joint());
        assert!(three.towards(&three.without(NodeId::new(3))).is_joint());
    }

    #[test]
    fn a_member_is_either_a_voter_or_a_learner() {
        let three = Configuration::new([1, 2, 3].map(member).to_vec());
        let demoted = three.with_learner(member(3));
        assert_eq!((demoted.voter(NodeId::new(3)), demoted.learner(NodeId::new(3))), (None, Some(member(3))));
        assert_eq!(demoted.with_voter(member(3)), three);
        let only = Configuration::new(vec![member(1)]);
        assert_eq!(only.with_learner(member(1)), only, "the only voter stays one");
    }

    #[test]
    fn without_voters_there_is_no_majority() {
        assert!(!Configuration::default().is_majority(|_| true));
    }

    #[test]
    fn the_last_voter_cannot_be_removed() {
        let one = Configuration::new(vec![member(1)]);
        assert_eq!(one.without(NodeId::new(1)), one);
    }

    #[test]
    fn it_is_displayed_as_a_list() {
        let configuration = Configuration::new(vec![member(1), member(2)]).with_learner(member(3));
        let learning = format!("voters {} {}; learners {}", member(1), member(2), member(3));
        assert_eq!(configuration.to_string(), learning);
        assert_eq!(Configuration::default().to_string(), "");
    }
}
