//! The [`Scope`] of a request in a pipeline: its action becomes a step of the batch.

use super::{Again, PendingWork};
use crate::command::{Read, Report, Scope, SessionAction, Write, receive};
use crate::node::client::Client;
use crate::node::jobs::Work;
use crate::node::jobs::trace::Trace;
use crate::node::replication::staleness::Staleness;
use crate::resp::Frame;
use crate::spec::Request;

pub(super) enum Planned<'a> {
    Reply(Frame),
    PendingWork(PendingWork<'a>),
    Session(SessionAction),
}

struct Pipelined<'a> {
    request: Request<'a>,
    staleness: Staleness,
    again: Again,
    trace: Trace,
}

/// Handles a request.
pub(super) fn plan<'a>(client: &mut Client, request: Request<'a>) -> Planned<'a> {
    let action = receive(client, request);
    let trace = client.tracking.as_mut().map_or(Trace::None, |tracking| tracking.take_trace(&client.node.pubsub));
    let mut scope = Pipelined { request, staleness: client.staleness(), again: client.executed.take(), trace };
    action.run(&mut scope, client, request)
}

impl<'a> Scope for Pipelined<'a> {
    type Output = Planned<'a>;

    fn reply(&mut self, reply: Frame) -> Planned<'a> {
        Planned::Reply(reply)
    }

    fn report(&mut self, report: Report) -> Planned<'a> {
        self.session(SessionAction::Wait(Box::pin(async move { report() })))
    }

    fn write(&mut self, write: Write) -> Planned<'a> {
        Planned::PendingWork(PendingWork::Write { write, again: self.again.take() })
    }

    fn read(&mut self, read: Read) -> Planned<'a> {
        Planned::PendingWork(PendingWork::Read {
            read,
            request: self.request,
            staleness: self.staleness,
            again: self.again.take(),
        })
    }

    fn execute(&mut self, work: Work) -> Planned<'a> {
        Planned::PendingWork(PendingWork::Execute(Work { trace: self.trace, ..work }))
    }

    fn session(&mut self, action: SessionAction) -> Planned<'a> {
        Planned::Session(action)
    }
}
