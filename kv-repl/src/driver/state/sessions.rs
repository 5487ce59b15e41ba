//! Client sessions, which make sure that each command is executed exactly once (Raft paper, section
//! 8; thesis, section 6.3).
//!
//! Each node process opens a session with an entry, and numbers its commands 1, 2, 3, ... within
//! it. After a change of leader it sends all unanswered commands again, in order. A command is
//! executed only if its number is the next one of its session: a duplicate has no effect, and a
//! lost command stops the later ones until it is sent again.
//!
//! A new process of a node ends the session of the previous one, whose late commands are then
//! ignored. So each node has at most one session, and sessions need not expire. The nonce orders
//! the processes of a node, so that a delayed request of an old process does not end the session of
//! a newer one.
//!
//! This is replicated state: every node keeps the same table, and stores it in checkpoints.
//!
//! The leader sends no replies. A node gets the outcomes by applying the entries, so its client can
//! read its write there at once. A node that receives a checkpoint instead of these entries reports
//! the outcomes as unknown, as does a process whose session was superseded. Outcomes in the
//! replicated state would avoid that, but cost memory on every node.
//!
//! All clients of a process share one sequence, so a lost command delays them all. A sequence for
//! each connection would avoid that.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use bytes::{Buf, BufMut, BytesMut};

use crate::planted::{self, Mistake};
use crate::types::NodeId;

/// The open sessions by number. The number is the index of the entry that opened the session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sessions {
    open: BTreeMap<u64, Session>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Session {
    node: NodeId,
    nonce: u64,
    last_sequence: u64,
}

/// The verdict on a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It is the next one: execute it.
    Fresh,
    /// It was executed before.
    Duplicate,
    /// An earlier command is missing: do not execute it, it will be sent again.
    Gap,
    /// The session has ended: do not execute it, no client waits for it.
    Unknown,
}

impl Sessions {
    const RECORD_BYTES: usize = 32;

    /// Opens a session for the process `nonce` of `node`, unless this or a later process has one.
    /// Returns the number of the node's present session, and the nonce of its process.
    pub(crate) fn open(&mut self, index: u64, node: NodeId, nonce: u64) -> (u64, u64) {
        if let Some((number, known, _)) = self.find(node) {
            if known >= nonce {
                return (number, known);
            }
            self.open.remove(&number);
        }
        self.open.insert(index, Session { node, nonce, last_sequence: 0 });
        (index, nonce)
    }

    /// Decides whether a command may be executed. If so, it counts as executed.
    pub(crate) fn admit(&mut self, session: u64, sequence: u64) -> Admission {
        let is_outside = session == 0 && planted::is(Mistake::RetriedOutsideSession);
        let Some(session) = self.open.get_mut(&session) else {
            let is_executed = is_outside || planted::is(Mistake::UnknownSessionExecuted);
            return if is_executed { Admission::Fresh } else { Admission::Unknown };
        };
        if sequence <= session.last_sequence && planted::is(Mistake::DoubledCommandExecuted) {
            Admission::Fresh
        } else if sequence <= session.last_sequence {
            Admission::Duplicate
        } else if sequence == session.last_sequence + 1 || planted::is(Mistake::GapExecuted) {
            session.last_sequence = sequence;
            Admission::Fresh
        } else {
            Admission::Gap
        }
    }

    /// The session of a node: its number, the nonce of its process, and the sequence number of its
    /// last executed command.
    pub(crate) fn find(&self, node: NodeId) -> Option<(u64, u64, u64)> {
        let mut all = self.open.iter();
        all.find(|(_, s)| s.node == node).map(|(number, s)| (*number, s.nonce, s.last_sequence))
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.open.len() as u32);
        let mut open: Vec<_> = self.open.iter().collect();
        if planted::is(Mistake::HashOrder) {
            let order = std::hash::RandomState::new();
            open.sort_by_key(|(number, _)| order.hash_one(number));
        }
        for (number, session) in open {
            out.put_u64_le(*number);
            out.put_u64_le(session.node.get());
            out.put_u64_le(session.nonce);
            out.put_u64_le(session.last_sequence);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Sessions> {
        let count = bytes.try_get_u32_le().ok()? as usize;
        if bytes.len() < count.checked_mul(Self::RECORD_BYTES)? {
            return None;
        }
        let mut open = BTreeMap::new();
        for _ in 0..count {
            let number = bytes.get_u64_le();
            let node = NodeId::new(bytes.get_u64_le());
            let session = Session { node, nonce: bytes.get_u64_le(), last_sequence: bytes.get_u64_le() };
            open.insert(number, session);
        }
        Some(Sessions { open })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(1);

    #[test]
    fn thesis_6_3_a_command_is_executed_once_and_in_sequence() {
        let mut sessions = Sessions::default();
        let (session, _) = sessions.open(10, NODE, 1);
        assert_eq!(sessions.admit(session, 1), Admission::Fresh);
        assert_eq!(sessions.admit(session, 1), Admission::Duplicate);
        assert_eq!(sessions.admit(session, 3), Admission::Gap);
        assert_eq!(sessions.admit(session, 2), Admission::Fresh);
        assert_eq!(sessions.admit(session, 3), Admission::Fresh);
        assert_eq!(sessions.admit(session, 2), Admission::Duplicate);
    }

    #[test]
    fn a_new_process_ends_the_session_of_the_old_one() {
        let mut sessions = Sessions::default();
        let (old, _) = sessions.open(10, NODE, 1);
        assert_eq!(sessions.admit(old, 1), Admission::Fresh);
        let (other, _) = sessions.open(11, NodeId::new(2), 1);
        let (new, _) = sessions.open(12, NODE, 2);
        assert_eq!(sessions.admit(old, 2), Admission::Unknown);
        assert_eq!(sessions.admit(new, 1), Admission::Fresh);
        assert_eq!(sessions.admit(other, 1), Admission::Fresh, "the session of another node is unaffected");
    }

    #[test]
    fn opening_twice_changes_nothing() {
        let mut sessions = Sessions::default();
        let (session, _) = sessions.open(10, NODE, 1);
        sessions.admit(session, 1);
        assert_eq!(sessions.open(13, NODE, 1), (session, 1));
        assert_eq!(sessions.admit(session, 1), Admission::Duplicate);
        assert_eq!(sessions.find(NODE), Some((session, 1, 1)));
    }

    #[test]
    fn a_late_request_of_an_old_process_does_not_end_the_session() {
        let mut sessions = Sessions::default();
        sessions.open(10, NODE, 1);
        let (new, _) = sessions.open(11, NODE, 2);
        assert_eq!(sessions.open(12, NODE, 1), (new, 2), "it learns of the later process");
        assert_eq!(sessions.admit(new, 1), Admission::Fresh);
    }

    #[test]
    fn bytes_round_trip() {
        let mut sessions = Sessions::default();
        sessions.open(10, NODE, 1);
        sessions.open(20, NodeId::new(2), 7);
        sessions.admit(20, 1);
        let mut bytes = BytesMut::new();
        sessions.encode(&mut bytes);
        assert_eq!(Sessions::decode(&mut &bytes[..]), Some(sessions));
        for cut in 0..bytes.len() {
            assert_eq!(Sessions::decode(&mut &bytes[..cut]), None);
        }
    }
}
