//! Calls between the programs that run the nodes: see [`Calls::send`](crate::calls::Calls::send).
//!
//! ```text
//!  program --call--> event loop --Call-------> event loop --> task that runs the program's handler
//!      ^---answer--------'  ^-----CallReply---------'  <------answer--'
//! ```
//!
//! A connection delivers each message once or ends, so a request is never repeated: only the
//! program knows whether that would be harmless. Request and answer travel on two connections,
//! one dialed by each node. When this node's ends, or the peer replaces its own, all calls to that
//! peer are lost. An answer that comes later finds no call with its id, and is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};

use super::Task;
use crate::driver::error::CallError;
use crate::driver::events::{NodeEvent, ProgramCall};
use crate::driver::intake::Announcement;
use crate::driver::rescue::calls::{Party, is_call};
use crate::driver::traits::{LogReader, StateMachine};
use crate::driver::transfer_call;
use crate::message::{CALL_BYTES_MAX, Call, CallRefusal, CallReply, Message};
use crate::raft::Role;
use crate::types::{Member, NodeId};

/// Most KiB of requests that this node's program answers at a time. A short request counts as
/// [`SHORT_KIB`], which limits their number.
const ANSWERING_KIB: usize = 256 << 10;
/// Most KiB of requests of this node's program that wait for an answer.
const CALLING_KIB: usize = 64 << 10;
const SHORT_KIB: usize = 64;

const _: () = assert!(CALL_BYTES_MAX <= CALLING_KIB << 10, "there is room for every call");

/// Room for the calls of this node's program.
pub(crate) fn calling_room() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(CALLING_KIB))
}

/// The room that a request takes.
pub(crate) fn room_for(request: &Bytes) -> u32 {
    request.len().div_ceil(1024).max(SHORT_KIB) as u32
}

/// Takes the answer to a call of this node's program.
type Reply = oneshot::Sender<Result<Bytes, CallError>>;

/// The calls that this node has sent and answers at the moment.
pub(crate) struct Calls {
    last_id: u64,
    /// The calls that leave at the end of this turn, or of a follower's hold.
    pub(super) unsent: Vec<ProgramCall>,
    waiting: BTreeMap<u64, (Member, Reply)>,
    /// The number of waiting calls at which those that the program has given up are removed.
    waiting_max: usize,
    answering: Arc<Semaphore>,
    /// The peers that have dialed this process.
    greeted: BTreeSet<Member>,
    /// Answers that wait for a connection to their caller, and the room that they take.
    held: Vec<(Member, CallReply)>,
    held_kib: usize,
}

impl Calls {
    /// The ids begin at the nonce of this process. Those of later processes are far away from them,
    /// so a late answer to an earlier process matches no call of this one.
    pub(crate) fn new(nonce: u64) -> Calls {
        let answering = Arc::new(Semaphore::new(ANSWERING_KIB));
        let (unsent, waiting, greeted, held) = Default::default();
        Calls { last_id: nonce, unsent, waiting, waiting_max: 64, answering, greeted, held, held_kib: 0 }
    }

    /// Notes a call to `to`, and returns the message.
    pub(super) fn begin(&mut self, to: Member, request: Bytes, reply: Reply) -> Call {
        if self.waiting.len() >= self.waiting_max {
            self.waiting.retain(|_, (_, reply)| !reply.is_closed());
            self.waiting_max = 64.max(2 * self.waiting.len());
        }
        self.last_id = self.last_id.wrapping_add(1);
        self.waiting.insert(self.last_id, (to, reply));
        Call { id: self.last_id, request }
    }

    /// Ends a call with its answer.
    pub(super) fn answered(&mut self, from: Member, reply: CallReply) {
        if self.waiting.get(&reply.id).is_some_and(|(to, _)| *to == from) {
            let answer = reply.answer.map_err(CallError::from);
            self.end(reply.id, answer);
        }
    }

    pub(super) fn end(&mut self, id: u64, answer: Result<Bytes, CallError>) {
        if let Some((_, reply)) = self.waiting.remove(&id) {
            // The program may have given up.
            let _ = reply.send(answer);
        }
    }

    /// The connection to a peer has ended: its answers may never come.
    pub(super) fn disconnected(&mut self, peer: Member) {
        for (_, (_, reply)) in self.waiting.extract_if(.., |_, (to, _)| *to == peer) {
            let _ = reply.send(Err(CallError::Lost));
        }
    }

    /// A peer has dialed this node. Answers on its previous connection may be lost.
    pub(super) fn greeted(&mut self, peer: Member) {
        if !self.greeted.insert(peer) {
            self.disconnected(peer);
        }
    }

    /// Keeps an answer until there is a connection. If too many wait, it replaces the peer's.
    fn hold(&mut self, to: Member, reply: CallReply) {
        if self.held_kib >= CALLING_KIB {
            self.take_held(to);
        }
        self.held_kib += room_of(&reply);
        self.held.push((to, reply));
    }

    fn take_held(&mut self, peer: Member) -> Vec<CallReply> {
        let replies: Vec<_> = self.held.extract_if(.., |(to, _)| *to == peer).map(|(_, reply)| reply).collect();
        self.held_kib -= replies.iter().map(room_of).sum::<usize>();
        replies
    }
}

fn room_of(reply: &CallReply) -> usize {
    reply.answer.as_ref().map_or(SHORT_KIB, |answer| room_for(answer) as usize)
}

impl<S: StateMachine, R: LogReader> Task<S, R> {
    /// During a [hold](super::intake_gate), a follower's calls wait, so that they arrive together.
    pub(super) fn has_due_calls(&self) -> bool {
        !self.calls.unsent.is_empty() && (self.raft.role() == Role::Leader || !self.intake.is_holding())
    }

    pub(super) fn pump_calls(&mut self, now: Duration) {
        if self.has_due_calls() {
            for call in mem::take(&mut self.calls.unsent) {
                self.call(now, call);
            }
        }
    }

    /// Sends a request of this node's program to that of another node, or to itself.
    fn call(&mut self, now: Duration, call: ProgramCall) {
        let ProgramCall { to, request, reply } = call;
        let me = self.raft.me().id;
        if to == me {
            return self.answer_call(me, request, None, |answer| drop(reply.send(answer.map_err(CallError::from))));
        }
        if self.raft.leader() == Some(to) {
            // A quiet follower would not notice that its leader fails to answer.
            self.raft.wake(now);
        }
        let connected = self.raft.connected().find(|peer| peer.id == to);
        let refusal = match connected {
            None => CallError::NotConnected { to },
            Some(peer) => {
                let call = self.calls.begin(peer, request, reply);
                let id = call.id;
                if !self.link(to).is_some_and(|link| link.send(Message::Call(call))) {
                    self.calls.end(id, Err(CallError::Busy));
                }
                return;
            }
        };
        let _ = reply.send(Err(refusal));
    }

    pub(super) fn handle_call(&mut self, now: Duration, from: Member, call: Call) {
        let is_idle = self.origin.is_idle() && !self.has_queued_writes && !self.lock.has_held();
        let leads = self.raft.role() == Role::Leader;
        let announcement = if leads { self.intake.hold_for_call(now, is_idle) } else { None };
        let core = self.core.clone();
        let id = call.id;
        self.answer_call(from.id, call.request, announcement, move |answer| {
            // Meanwhile the other node may have another address, and so another link.
            core.tell(NodeEvent::CallAnswered { to: from, reply: CallReply { id, answer } });
        });
    }

    /// A caller may have seen the handshake of a new connection before this node has.
    pub(super) fn send_answer(&mut self, to: Member, reply: CallReply) {
        if self.raft.connected().any(|peer| peer == to) {
            self.send(to, Message::CallReply(reply));
        } else {
            self.calls.hold(to, reply);
        }
    }

    pub(super) fn send_held_answers(&mut self, to: Member) {
        self.calls.take_held(to).into_iter().for_each(|reply| self.send(to, Message::CallReply(reply)));
    }

    /// Has this node's program answer a request, in a task of its own. The announcement lasts until
    /// the program first waits.
    fn answer_call(
        &self,
        from: NodeId,
        request: Bytes,
        announcement: Option<Announcement>,
        reply: impl FnOnce(Result<Bytes, CallRefusal>) + Send + 'static,
    ) {
        if let Some(party) = is_call(&request).then(|| Party::of(&self.shared, &self.core)).flatten() {
            return self.peer_set.spawn(Box::pin(async move { reply(Ok(party.answer(from, request).await)) }));
        }
        if let Some(transfer) = transfer_call::Request::decode(&request) {
            let shared = self.shared.clone();
            let core = self.core.clone();
            let answering = async move { reply(Ok(transfer.answer(&shared, &core).await.encode())) };
            return self.peer_set.spawn(Box::pin(answering));
        }
        let Some(handler) = self.shared.call_handler(&request) else { return reply(Err(CallRefusal::NotServed)) };
        let Ok(room) = self.calls.answering.clone().try_acquire_many_owned(room_for(&request)) else {
            return reply(Err(CallRefusal::Busy));
        };
        self.peer_set.spawn(Box::pin(async move {
            let (answer, ()) = futures::join!(handler(from, request), async { drop(announcement) });
            reply(if answer.len() <= CALL_BYTES_MAX { Ok(answer) } else { Err(CallRefusal::NoAnswer) });
            drop(room);
        }));
    }
}
