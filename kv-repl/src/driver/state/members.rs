//! Desired membership: the requested role and address of each node.
//!
//! ```text
//!   add_member    --> entry: voter, address --applied--> every node dials it, and accepts it
//!                                                        the leader makes it a learner, then a voter
//!   remove_member --> entry: removed        --applied--> the leader removes it
//! ```
//!
//! Requests are replicated, so they outlive the leader that received them: each leader changes the
//! configuration step by step until it matches. A node without a request is a founder, and stays a
//! voter.
//!
//! A change takes several steps and perhaps minutes, so a caller that drove them would stop halfway
//! when it or the leader fails. A leader acts only after it has applied an entry of its own term,
//! because only then does it know all earlier requests.
//!
//! Requests have the addresses, so adding a node needs no restart of the others. A node is dialed
//! until its removal is committed, because a leader that removes itself needs the replies.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::raft::steps;
use crate::types::{Configuration, Member, NodeId, Place};

/// The requested role of a node, and the address at which the others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DesiredMember {
    pub(crate) place: Place,
    pub(crate) address: String,
}

/// The requests by node: a part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DesiredMembers(BTreeMap<NodeId, DesiredMember>);

impl DesiredMembers {
    /// The payload of an entry with this request.
    pub(crate) fn payload(id: NodeId, wanted: &DesiredMember) -> Bytes {
        let mut out = BytesMut::new();
        put_member_record(id, wanted, &mut out);
        out.freeze()
    }

    /// Reads the payload of an entry with a request; `None` if it is malformed.
    pub(crate) fn parse(mut payload: &[u8]) -> Option<(NodeId, DesiredMember)> {
        take_member_record(&mut payload).filter(|_| payload.is_empty())
    }

    /// Applies the request in an entry. A malformed one changes nothing.
    pub(crate) fn apply(&mut self, payload: &[u8]) {
        self.0.extend(DesiredMembers::parse(payload));
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&DesiredMember> {
        self.0.get(&id)
    }

    /// Whether the removal of this node was requested.
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(|wanted| wanted.place == Place::Removed)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &DesiredMember)> {
        self.0.iter().map(|(id, wanted)| (*id, wanted))
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.0.len() as u32);
        self.iter().for_each(|(id, wanted)| put_member_record(id, wanted, out));
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<DesiredMembers> {
        let count = bytes.try_get_u32_le().ok()?;
        (0..count).map(|_| take_member_record(bytes)).collect::<Option<_>>().map(DesiredMembers)
    }

    /// Whether the configuration matches the request for this node.
    pub(crate) fn is_settled(&self, id: NodeId, configuration: &Configuration) -> bool {
        let is_voter = configuration.voter(id).is_some();
        let is_learner = configuration.learner(id).is_some();
        !configuration.is_joint()
            && match self.get(id).map(|wanted| wanted.place) {
                None => true,
                Some(Place::Removed) => !is_voter && !is_learner,
                Some(Place::Learner) => !is_voter && is_learner,
                Some(Place::Voter) => is_voter,
            }
    }

    /// Whether the configuration matches all requests.
    pub(crate) fn are_settled(&self, configuration: &Configuration) -> bool {
        self.0.keys().all(|id| self.is_settled(*id, configuration))
    }

    /// The next changes of the configuration, at most one for each node: see [`steps`]. They are
    /// separate, because the core may refuse one of them, and the others must not wait for it.
    /// `connected` are the connected peers.
    pub(crate) fn steps(&self, configuration: &Configuration, connected: &[Member]) -> Vec<Configuration> {
        let unsettled = self.iter().filter(|(id, _)| !self.is_settled(*id, configuration));
        unsettled.filter_map(|(id, wanted)| steps::requested(id, wanted.place, configuration, connected)).collect()
    }
}

fn put_member_record(id: NodeId, wanted: &DesiredMember, out: &mut BytesMut) {
    out.put_u64_le(id.get());
    out.put_u8(match wanted.place {
        Place::Removed => 0,
        Place::Learner => 1,
        Place::Voter => 2,
    });
    out.put_u32_le(wanted.address.len() as u32);
    out.put_slice(wanted.address.as_bytes());
}

fn take_member_record(bytes: &mut &[u8]) -> Option<(NodeId, DesiredMember)> {
    let id = NodeId::new(bytes.try_get_u64_le().ok()?);
    let place = match bytes.try_get_u8().ok()? {
        0 => Place::Removed,
        1 => Place::Learner,
        2 => Place::Voter,
        _ => return None,
    };
    let address_bytes = bytes.try_get_u32_le().ok()? as usize;
    let (address, rest) = bytes.split_at_checked(address_bytes)?;
    *bytes = rest;
    Some((id, DesiredMember { place, address: String::from_utf8(address.to_vec()).ok()? }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Incarnation, MEMBERS_MAX};

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id * 10))
    }

    fn desired(all: &[(u64, Place)]) -> DesiredMembers {
        let wanted = |place| DesiredMember { place, address: "host:1".to_owned() };
        DesiredMembers(all.iter().map(|(id, place)| (NodeId::new(*id), wanted(*place))).collect())
    }

    /// Every row of the table at the head of [`steps`] that begins with a request.
    #[test]
    fn the_configuration_changes_step_by_step_until_it_matches() {
        let three = Configuration::new([1, 2, 3].map(member).to_vec());
        let there = [member(2), member(3), member(4)];
        let next =
            |place, now: &Configuration, connected: &[Member]| desired(&[(4, place)]).steps(now, connected).pop();
        let learning = three.with_learner(member(4));
        assert_eq!(next(Place::Voter, &three, &there[..2]), None, "the new node is not connected yet");
        assert_eq!(next(Place::Voter, &three, &there), Some(learning.clone()));
        assert_eq!(next(Place::Learner, &three, &there), Some(learning.clone()));
        assert_eq!(next(Place::Learner, &learning, &there), None);
        let four = learning.with_voter(member(4));
        assert_eq!(next(Place::Voter, &learning, &there), Some(four.clone()));
        assert_eq!(next(Place::Voter, &four, &there), None);
        assert_eq!(next(Place::Learner, &four, &there), Some(learning));
        assert_eq!(next(Place::Removed, &four, &there), Some(three.clone()));
        assert_eq!(next(Place::Removed, &three, &there), None);
        let alone = Configuration::new(vec![member(4)]);
        assert_eq!(next(Place::Removed, &alone, &[]), None, "one voter has to stay");
        assert!(
            !desired(&[(4, Place::Voter)]).is_settled(NodeId::new(4), &three.towards(&four)),
            "a joint configuration is never settled"
        );
        assert_eq!(DesiredMembers::default().steps(&three, &there), [], "founders without a request stay");
    }

    /// A node that catches up slowly, or is not connected, does not delay the others.
    #[test]
    fn each_node_has_a_step_of_its_own() {
        let three = Configuration::new([1, 2, 3].map(member).to_vec());
        let now = three.with_learner(member(4));
        let requests = desired(&[(2, Place::Removed), (4, Place::Voter), (5, Place::Voter), (6, Place::Voter)]);
        let steps = [now.without(NodeId::new(2)), now.with_voter(member(4)), now.with_learner(member(6))];
        assert_eq!(requests.steps(&now, &[member(6)]), steps);
        let full = (10..).take(MEMBERS_MAX).fold(three, |full, id| full.with_learner(member(id)));
        assert_eq!(
            desired(&[(1, Place::Learner), (4, Place::Voter)]).steps(&full, &[member(4)]),
            [],
            "there is no room for another learner"
        );
    }

    #[test]
    fn bytes_round_trip_and_malformed_requests_change_nothing() {
        let all = desired(&[(1, Place::Removed), (2, Place::Learner), (9, Place::Voter)]);
        let mut bytes = BytesMut::new();
        all.encode(&mut bytes);
        assert_eq!(DesiredMembers::decode(&mut &bytes[..]), Some(all.clone()));
        for cut in 0..bytes.len() {
            assert_eq!(DesiredMembers::decode(&mut &bytes[..cut]), None);
        }
        let mut applied = DesiredMembers::default();
        for (id, wanted) in all.iter() {
            applied.apply(&DesiredMembers::payload(id, wanted));
        }
        assert_eq!(applied, all);
        let payload =
            DesiredMembers::payload(NodeId::new(3), &DesiredMember { place: Place::Voter, address: String::new() });
        applied.apply(&payload[..payload.len() - 1]);
        applied.apply(&[&payload[..], b"more"].concat());
        assert_eq!(applied, all);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = DesiredMembers::decode(&mut &bytes[..]);
            DesiredMembers::default().apply(&bytes);
        }
    }
}
