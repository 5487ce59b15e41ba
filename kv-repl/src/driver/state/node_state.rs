//! The node state: id, vote, term and epochs of a node, stored as the state blob of its log.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::epochs::OwnEpochs;
use crate::configuration::{put_member, take_member};
use crate::types::{HardState, Member, Term};

/// The older version is written while the cluster remembers no epochs.
const BLOB_VERSION: u8 = 4;
const BLOB_VERSION_WITH_EPOCHS: u8 = 5;
const BLOB_BYTES: usize = 16 + 8 + 1 + 16 + 8 + 1;

/// The identity and hard state of a node. They are synced together with the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeState {
    pub(crate) me: Member,
    pub(crate) hard_state: HardState,
    /// How often the node has been started, including this time.
    pub(crate) starts: u64,
    /// The epochs of this disk.
    pub(crate) epochs: OwnEpochs,
    /// Whether the epochs are stored. The cluster then remembers them too.
    pub(crate) has_epochs: bool,
    /// Whether this disk was given up: its log has lost data that no other node has.
    pub(crate) is_given_up: bool,
    /// Whether the state differed from the majority's at the last comparison.
    pub(crate) is_diverged: bool,
    /// Whether the disk is an older copy: the cluster knows a later epoch of it.
    pub(crate) is_older: bool,
}

impl NodeState {
    /// The state of a node with an empty disk, before its first start.
    pub(crate) fn new(me: Member) -> NodeState {
        NodeState {
            me,
            hard_state: HardState::default(),
            starts: 0,
            epochs: OwnEpochs::default(),
            has_epochs: false,
            is_given_up: false,
            is_diverged: false,
            is_older: false,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(1 + BLOB_BYTES + OwnEpochs::BYTES);
        out.put_u8(if self.has_epochs { BLOB_VERSION_WITH_EPOCHS } else { BLOB_VERSION });
        put_member(self.me, &mut out);
        out.put_u64_le(self.hard_state.term.get());
        out.put_u8(u8::from(self.hard_state.voted_for.is_some()));
        put_member(self.hard_state.voted_for.unwrap_or(self.me), &mut out);
        out.put_u64_le(self.starts);
        let flags = [self.is_given_up, self.is_diverged, self.epochs.is_told, self.is_older];
        let known = if self.has_epochs { &flags[..] } else { &flags[..2] };
        out.put_u8(known.iter().enumerate().map(|(bit, flag)| u8::from(*flag) << bit).sum());
        if self.has_epochs {
            self.epochs.put(&mut out);
        }
        out.freeze()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<NodeState> {
        let has_epochs = match bytes.try_get_u8().ok()? {
            BLOB_VERSION => false,
            BLOB_VERSION_WITH_EPOCHS => true,
            _ => return None,
        };
        if bytes.len() != BLOB_BYTES + if has_epochs { OwnEpochs::BYTES } else { 0 } {
            return None;
        }
        let me = take_member(&mut bytes);
        let term = Term::new(bytes.get_u64_le());
        let voted = bytes.get_u8() == 1;
        let voted_for = Some(take_member(&mut bytes)).filter(|_| voted);
        let starts = bytes.get_u64_le();
        let flags = Some(bytes.get_u8()).filter(|flags| *flags < if has_epochs { 16 } else { 4 })?;
        let is_given_up = flags & 1 != 0;
        let is_diverged = flags & 2 != 0;
        let epochs = if has_epochs { OwnEpochs::take(&mut bytes, flags & 4 != 0) } else { OwnEpochs::default() };
        let hard_state = HardState { term, voted_for };
        let is_older = flags & 8 != 0;
        Some(NodeState { me, hard_state, starts, epochs, has_epochs, is_given_up, is_diverged, is_older })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, NodeId};

    fn member(id: u64) -> Member {
        Member::new(NodeId::new(id), Incarnation::new(id * 10))
    }

    #[test]
    fn node_state_round_trip() {
        for voted_for in [None, Some(member(3))] {
            let hard_state = HardState { term: Term::new(5), voted_for };
            let both = [false, true];
            let flags =
                both.iter().flat_map(|one| both.iter().flat_map(move |two| both.map(|three| (*one, *two, three))));
            for (is_given_up, is_diverged, has_epochs) in flags {
                let mut epochs = OwnEpochs::default();
                if has_epochs {
                    epochs.begin(1 << 40);
                    epochs.is_told = is_diverged;
                }
                let node = NodeState { hard_state, starts: 6, epochs, has_epochs, ..NodeState::new(member(1)) };
                let state = NodeState { is_given_up, is_diverged, is_older: has_epochs && is_given_up, ..node };
                assert_eq!(NodeState::decode(&state.encode()), Some(state));
                let mut unknown = state.encode().to_vec();
                unknown[BLOB_BYTES] |= 16;
                assert_eq!(NodeState::decode(&unknown), None);
            }
        }
        assert_eq!(NodeState::decode(&[1, 2, 3]), None);
        assert_eq!(NodeState::decode(&[]), None);
    }
}
