//! The [`Scope`] of a request in a pipeline: its action becomes a step of the batch.

use kv_node_resp::Frame;

use super::{Again, PendingWork};
use crate::command::{Read, Report, Scope, SessionAction, Write, receive};
use crate::node::client::Client;
use crate::node::jobs::Work;
use crate::node::jobs::trace::Trace;
use crate::node::replication::staleness::Staleness;
use crate::spec::Request;

pub(super) enum Planned {
    Reply(Frame),
    PendingWork(PendingWork),
    Session(SessionAction),
}

struct Pipelined {
    staleness: Staleness,
    again: Again,
    trace: Trace,
}

/// Handles a request.
pub(super) fn plan(client: &mut Client, request: Request<'_>) -> Planned {
    let action = receive(client, request);
    let trace = client.tracking.as_mut().map_or(Trace::None, |tracking| tracking.take_trace(&client.node.pubsub));
    let mut scope = Pipelined { staleness: client.staleness(), again: client.executed.take(), trace };
    action.run(&mut scope, client, request)
}

impl Scope for Pipelined {
    type Output = Planned;

    fn reply(&mut self, reply: Frame) -> Planned {
        Planned::Reply(reply)
    }

    fn report(&mut self, report: Report) -> Planned {
        self.session(SessionAction::Wait(Box::pin(async move { report() })))
    }

    fn write(&mut self, write: Write) -> Planned {
        Planned::PendingWork(PendingWork::Write { write, again: self.again.take() })
    }

    fn read(&mut self, read: Read) -> Planned {
        Planned::PendingWork(PendingWork::Read { read, staleness: self.staleness, again: self.again.take() })
    }

    fn execute(&mut self, work: Work) -> Planned {
        Planned::PendingWork(PendingWork::Execute(Work { trace: self.trace, ..work }))
    }

    fn session(&mut self, action: SessionAction) -> Planned {
        Planned::Session(action)
    }
}
