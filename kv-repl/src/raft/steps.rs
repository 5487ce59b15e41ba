//! The steps by which nodes become members, voters, or neither. Each is a change of the
//! configuration, which [`Raft::change_membership`](super::Raft::change_membership) may still
//! refuse.
//!
//! | requested | the node is | next |
//! |---|---|---|
//! | removed | a member | removed |
//! | learner | a voter | a learner |
//! | learner or voter | connected, and not a member | a learner |
//! | voter | a learner that has the log | a voter |
//! | nothing | a member, and connected with a new disk | also a learner, with that disk |
//! | nothing | such a learner that has the log, and the old disk is not connected | a voter with the new disk only |
//!
//! Requests come from users (see `driver::state::members`). A lost disk is replaced without one.

use crate::types::{Configuration, MEMBERS_MAX, Member, NodeId, Place};

/// The next step to the requested place of a node. `connected` are the connected peers.
pub(crate) fn requested(id: NodeId, place: Place, now: &Configuration, connected: &[Member]) -> Option<Configuration> {
    let voter = now.voter(id);
    let learner = now.learner(id);
    let has_room = now.learners().len() < MEMBERS_MAX;
    let next = match (place, voter, learner) {
        (Place::Removed, ..) => now.without(id),
        (Place::Learner, Some(voter), _) if has_room => now.with_learner(voter),
        (Place::Voter, None, Some(learner)) => now.with_voter(learner),
        (_, None, None) if has_room => now.with_learner(*connected.iter().find(|member| member.id == id)?),
        _ => return None,
    };
    // The last voter cannot be removed.
    (next != *now).then_some(next)
}

/// The next step to a configuration with the present disks of all members. `connected` are the
/// connected peers.
pub(super) fn replacement(
    configuration: &Configuration,
    connected: impl Iterator<Item = Member> + Clone,
    has_caught_up: impl Fn(Member) -> bool,
) -> Option<Configuration> {
    let is_known = |id: NodeId| configuration.voter(id).is_some() || configuration.learner(id).is_some();
    let is_connected = |member: Member| connected.clone().any(|other| other == member);
    let takes_over = |member: Member| {
        let voter = configuration.voter(member.id);
        voter.is_some_and(|voter| voter != member && !is_connected(voter)) && has_caught_up(member)
    };
    let has_room = |id: NodeId| configuration.learners().len() < MEMBERS_MAX || configuration.learner(id).is_some();
    for member in connected.clone() {
        if !configuration.is_member(member) && is_known(member.id) && has_room(member.id) {
            return Some(configuration.with_learner(member));
        }
        if configuration.learner(member.id) == Some(member) && takes_over(member) {
            return Some(configuration.with_voter(member));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    fn member(id: u64, incarnation: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(incarnation))
    }

    /// The rows of the table without a request, and the cases in which there is no step.
    #[test]
    fn a_wiped_node_becomes_a_learner_and_then_replaces_its_old_self() {
        let three = Configuration::new(vec![member(1, 1), member(2, 1), member(3, 1)]);
        let next = |of: &Configuration, connected: &[Member], caught_up: bool| {
            replacement(of, connected.iter().copied(), |_| caught_up)
        };
        let (two, new) = (member(2, 1), member(3, 2));
        assert_eq!(next(&three, &[two, member(3, 1)], true), None, "no node has lost its disk");
        assert_eq!(next(&three, &[two, member(4, 1)], true), None, "an unknown node is added only on request");
        let learning = three.with_learner(new);
        assert_eq!(next(&three, &[two, new], true), Some(learning.clone()));
        assert_eq!(next(&learning, &[two, new], false), None, "it needs the log first");
        assert_eq!(next(&learning, &[two, new, member(3, 1)], true), None, "the voter is still connected");
        assert_eq!(next(&learning, &[two, member(3, 3)], true), Some(three.with_learner(member(3, 3))), "wiped again");
        assert_eq!(next(&learning, &[two, member(3, 1)], true), None, "the old disk is back");
        assert_eq!(next(&learning, &[two, new], true), Some(three.with_voter(new)));
        let one_learns = three.with_learner(member(4, 1));
        assert_eq!(next(&one_learns, &[member(4, 2)], true), Some(three.with_learner(member(4, 2))));
        assert_eq!(
            next(&one_learns, &[member(4, 1)], true),
            None,
            "a learner that never voted is promoted only on request"
        );
        let full = (0..MEMBERS_MAX as u64).fold(three, |full, id| full.with_learner(member(10 + id, 1)));
        assert_eq!(next(&full, &[new], true), None, "there is no room for another learner");
        assert_eq!(next(&full, &[member(10, 2)], true), Some(full.with_learner(member(10, 2))));
    }
}
