//! The call with which a follower asks its leader to transfer leadership.
//!
//! ```text
//! request := "\0kv-repl transfer 1"  term:u64le  to:u64le
//! answer  := one byte: see `Answer`
//! ```
//!
//! It needs no feature level: a release that does not know the call refuses it as not served. The
//! term keeps a delayed request from deposing a later leader.

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::driver::events::{CoreSender, NodeEvent};
use crate::driver::shared::Shared;
use crate::driver::traits::StateMachine;
use crate::raft::{Role, TransferRefused};
use crate::types::{NodeId, Term};

const PREFIX: &[u8] = b"\0kv-repl transfer 1";

/// A request to the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) term: Term,
    pub(crate) to: NodeId,
}

/// The leader's answer, when the transfer has ended for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    SteppedDown = 0,
    GaveUp = 1,
    NotLeader = 2,
    NotAnotherVoter = 3,
    NotConnected = 4,
}

impl Request {
    pub(crate) fn encode(self) -> Bytes {
        [PREFIX, &self.term.get().to_le_bytes(), &self.to.get().to_le_bytes()].concat().into()
    }

    pub(crate) fn decode(request: &[u8]) -> Option<Request> {
        let (term, to) = request.strip_prefix(PREFIX)?.split_first_chunk()?;
        let to = u64::from_le_bytes(to.try_into().ok()?);
        Some(Request { term: Term::new(u64::from_le_bytes(*term)), to: NodeId::new(to) })
    }

    /// Carries the request out on the node that has received it.
    pub(crate) async fn answer<S: StateMachine>(self, shared: &Shared<S>, core: &CoreSender) -> Answer {
        let mut views = shared.core.subscribe();
        if views.borrow().term != self.term {
            return Answer::NotLeader;
        }

        let (reply, begun) = oneshot::channel();
        core.tell(NodeEvent::Transfer { to: Some(self.to), reply });
        match begun.await {
            Ok(Ok(_)) => {}
            Ok(Err(TransferRefused::NotLeader { .. })) | Err(_) => return Answer::NotLeader,
            Ok(Err(TransferRefused::NotAnotherVoter { .. })) => return Answer::NotAnotherVoter,
            Ok(Err(TransferRefused::NotConnected { .. })) => return Answer::NotConnected,
            Ok(Err(TransferRefused::NoSuccessor)) => return Answer::GaveUp,
        }

        // The core gives a transfer up after an election timeout.
        let ended = views.wait_for(|view| view.transfer_to.is_none()).await;
        if ended.is_ok_and(|view| view.role == Role::Leader) { Answer::GaveUp } else { Answer::SteppedDown }
    }
}

impl Answer {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&[self as u8])
    }

    /// An unknown answer may be a refusal of a later release.
    pub(crate) fn decode(answer: &[u8]) -> Answer {
        let others = [Answer::SteppedDown, Answer::NotLeader, Answer::NotAnotherVoter, Answer::NotConnected];
        others.into_iter().find(|known| answer == [*known as u8]).unwrap_or(Answer::GaveUp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must send and read the same bytes.
    #[test]
    fn requests_and_answers_have_their_golden_bytes() {
        let request = Request { term: Term::new(7), to: NodeId::new(3) };
        let bytes = b"\0kv-repl transfer 1\x07\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0";
        assert_eq!(request.encode(), bytes[..]);
        assert_eq!(Request::decode(bytes), Some(request));
        assert!((0..bytes.len()).all(|cut| Request::decode(&bytes[..cut]).is_none()));

        let all =
            [Answer::SteppedDown, Answer::GaveUp, Answer::NotLeader, Answer::NotAnotherVoter, Answer::NotConnected];
        for (code, answer) in (0..).zip(all) {
            assert_eq!(answer.encode(), [code][..]);
            assert_eq!(Answer::decode(&[code]), answer);
        }
        assert_eq!(Answer::decode(b"?"), Answer::GaveUp);
    }
}
