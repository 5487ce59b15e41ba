//! Membership requests from any node: a follower passes them on to the leader.
//!
//! ```text
//!   handle --ChangeMember--> event loop of the leader: proposes the entry
//!      ^-------CallReply-------'  with the id of the entry, or the refusal
//! ```
//!
//! The caller then waits until its own state has the entry, as on the leader. Only the leader knows
//! whether a new voter is catching up, so the caller asks it in the same way, with only the id.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;

use super::Task;
use crate::driver::error::{CallError, MembershipError};
use crate::driver::shared::LearnerProgress;
use crate::driver::state::members::DesiredMembers;
use crate::driver::traits::{LogReader, StateMachine};
use crate::message::{Call, CallReply, Message};
use crate::raft::Role;
use crate::types::{EntryId, Index, Member, NodeId, Term};

/// The result of a request: its entry, or why there is none.
type Proposed = Result<EntryId, MembershipError>;

mod code {
    pub(super) const PROPOSED: u8 = 0;
    pub(super) const NOT_LEADER: u8 = 1;
    pub(super) const TRY_AGAIN: u8 = 2;
    pub(super) const TOO_MANY_VOTERS: u8 = 3;
    pub(super) const TOO_MANY_LEARNERS: u8 = 4;
    pub(super) const NEVER_A_MEMBER: u8 = 5;
    pub(super) const LAST_VOTER: u8 = 6;
    pub(super) const INVALID: u8 = 7;
    pub(super) const CATCHING_UP: u8 = 8;
    pub(super) const STALLED: u8 = 9;
}

impl LearnerProgress {
    /// The request that asks the leader for it.
    pub(crate) fn question(id: NodeId) -> Bytes {
        Bytes::copy_from_slice(&id.get().to_le_bytes())
    }

    fn encode(self) -> Bytes {
        let code = if self.is_stalled { code::STALLED } else { code::CATCHING_UP };
        let number = |number: Option<u64>| number.map_or(0, |number| number + 1);
        answer(code, number(self.durable.map(Index::get)), number(self.checkpoint_offset))
    }

    /// `None` if the node no longer leads, or if its release does not know the question.
    pub(crate) fn decode(answer: Bytes) -> Option<LearnerProgress> {
        let (code @ (code::CATCHING_UP | code::STALLED), durable, offset) = parse(answer)? else { return None };
        Some(LearnerProgress {
            durable: durable.checked_sub(1).map(Index::new),
            checkpoint_offset: offset.checked_sub(1),
            is_stalled: code == code::STALLED,
        })
    }
}

/// An answer of the leader: a code, and two numbers.
fn answer(code: u8, first: u64, second: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(17);
    out.put_u8(code);
    out.put_u64_le(first);
    out.put_u64_le(second);
    out.freeze()
}

fn parse(mut answer: Bytes) -> Option<(u8, u64, u64)> {
    Some((answer.try_get_u8().ok()?, answer.try_get_u64_le().ok()?, answer.try_get_u64_le().ok()?))
}

fn encode(proposed: Proposed) -> Bytes {
    let (code, first, second) = match proposed {
        Ok(entry) => (code::PROPOSED, entry.term.get(), entry.index.get()),
        Err(MembershipError::NotLeader { leader }) => (code::NOT_LEADER, leader.map_or(0, NodeId::get), 0),
        Err(MembershipError::TooManyVoters) => (code::TOO_MANY_VOTERS, 0, 0),
        Err(MembershipError::TooManyLearners) => (code::TOO_MANY_LEARNERS, 0, 0),
        Err(MembershipError::NeverAMember { id }) => (code::NEVER_A_MEMBER, id.get(), 0),
        Err(MembershipError::LastVoter { id }) => (code::LAST_VOTER, id.get(), 0),
        Err(MembershipError::Invalid) => (code::INVALID, 0, 0),
        Err(
            MembershipError::TryAgain
            | MembershipError::Superseded
            | MembershipError::Stopped
            | MembershipError::Removed
            | MembershipError::OtherCluster { .. }
            | MembershipError::NotConnected { .. }
            | MembershipError::NoQuorum { .. }
            | MembershipError::Stalled { .. }
            | MembershipError::Unavailable(_),
        ) => (code::TRY_AGAIN, 0, 0),
    };
    answer(code, first, second)
}

/// Decodes the leader's answer. An unknown one may come from a later release.
pub(crate) fn decode(answer: Bytes) -> Proposed {
    let (code, first, second) = parse(answer).ok_or(MembershipError::TryAgain)?;
    let id = NodeId::new(first);
    Err(match code {
        code::PROPOSED => return Ok(EntryId::new(Term::new(first), Index::new(second))),
        code::NOT_LEADER => MembershipError::NotLeader { leader: Some(id).filter(|id| id.get() > 0) },
        code::TOO_MANY_VOTERS => MembershipError::TooManyVoters,
        code::TOO_MANY_LEARNERS => MembershipError::TooManyLearners,
        code::NEVER_A_MEMBER => MembershipError::NeverAMember { id },
        code::LAST_VOTER => MembershipError::LastVoter { id },
        code::INVALID => MembershipError::Invalid,
        _ => MembershipError::TryAgain,
    })
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// Passes a membership request on to the leader.
    pub(super) fn ask_leader(
        &mut self,
        now: Duration,
        request: Bytes,
        reply: oneshot::Sender<Result<Bytes, CallError>>,
    ) {
        // A quiet follower would not notice that its leader fails to answer.
        self.raft.wake(now);
        let leader = self.raft.leader().filter(|leader| *leader != self.raft.me().id);
        let connected = leader.and_then(|leader| self.raft.connected().find(|peer| peer.id == leader));
        let refusal = match connected {
            Some(peer) => {
                let call = self.calls.begin(peer, request, reply);
                let id = call.id;
                if !self.link(peer.id).is_some_and(|link| link.send(Message::ChangeMember(call))) {
                    self.calls.end(id, Err(CallError::Busy));
                }
                return;
            }
            None => CallError::Busy,
        };
        // The caller may have given up.
        let _ = reply.send(Err(refusal));
    }

    /// Proposes the request of another node, or answers its question, if this one is the leader.
    pub(super) fn handle_change_member(&mut self, now: Duration, from: Member, call: Call) {
        let answer = if let Some((id, wanted)) = DesiredMembers::parse(&call.request) {
            encode(self.propose_member(now, id, wanted))
        } else if let Ok(id) = call.request[..].try_into()
            && self.raft.role() == Role::Leader
        {
            let id = NodeId::new(u64::from_le_bytes(id));
            self.shared.learner_progress(id).encode()
        } else {
            encode(Err(MembershipError::Invalid))
        };
        self.send(from, Message::CallReply(CallReply { id: call.id, answer: Ok(answer) }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_arrives_as_it_was_given() {
        let id = NodeId::new(0x0102);
        for answer in [
            Ok(EntryId::new(Term::new(3), Index::new(70))),
            Err(MembershipError::NotLeader { leader: Some(id) }),
            Err(MembershipError::NotLeader { leader: None }),
            Err(MembershipError::TryAgain),
            Err(MembershipError::TooManyVoters),
            Err(MembershipError::TooManyLearners),
            Err(MembershipError::NeverAMember { id }),
            Err(MembershipError::LastVoter { id }),
            Err(MembershipError::Invalid),
        ] {
            assert_eq!(decode(encode(answer)), answer);
        }
        // Golden bytes: later releases must send and read the same.
        let refused = encode(Err(MembershipError::LastVoter { id }));
        assert_eq!(refused[..], [6, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode(Bytes::from_static(b"?")), Err(MembershipError::TryAgain));
    }

    #[test]
    fn the_progress_of_a_learner_arrives_as_it_was_given() {
        let stalled = LearnerProgress { durable: Some(Index::new(0)), checkpoint_offset: Some(0), is_stalled: true };
        for progress in [LearnerProgress::default(), stalled] {
            assert_eq!(LearnerProgress::decode(progress.encode()), Some(progress));
        }
        assert_eq!(stalled.encode()[..], [9, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
        // So a leader that does not know the question changes nothing, and refuses it.
        assert!(DesiredMembers::parse(&LearnerProgress::question(NodeId::new(2))).is_none());
        assert_eq!(LearnerProgress::decode(encode(Err(MembershipError::Invalid))), None);
    }
}
