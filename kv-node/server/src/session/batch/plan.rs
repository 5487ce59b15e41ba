//! The [`Scope`] of a request in a pipeline: its action becomes a step of the batch.

use kv_node_resp::Frame;

use super::PendingWork;
use crate::command::{Executed, Handled, Read, Report, Scope, SessionAction, TransactionStep, Write, receive};
use crate::jobs::Work;
use crate::jobs::trace::Trace;
use crate::node::client::Client;
use crate::spec::Request;

pub(super) enum Planned {
    Reply(Frame),
    PendingWork(PendingWork),
    Transaction(Box<Executed>),
    Session(SessionAction),
}

struct Pipelined<'a> {
    client: &'a Client,
    has_tracked_script: bool,
}

/// Handles a request. Returns the number of its command too, unless it was refused or queued.
pub(super) fn plan(client: &mut Client, request: Request<'_>) -> (Planned, Option<u16>) {
    let Handled { action, command, has_tracked_script } = receive(client, request);
    let scope = &mut Pipelined { client, has_tracked_script };
    match action {
        Ok(action) => (action.run(scope, client, request), command),
        Err(error) => (scope.refuse(error), command),
    }
}

/// The work for a transaction, or its reply if it needs none.
pub(super) fn plan_transaction(client: &Client, mut executed: Box<Executed>) -> Result<PendingWork, Frame> {
    match executed.step.take().expect("EXEC has planned a step") {
        TransactionStep::Reply(frame) => Err(frame),
        TransactionStep::Write(write) => Ok(PendingWork::Write { write, again: Some(executed) }),
        TransactionStep::Read(read) => {
            Ok(PendingWork::Read { read, staleness: client.staleness(), again: Some(executed) })
        }
        TransactionStep::Execute(work) => Ok(job(client, work, executed.effects.has_tracked_script)),
    }
}

fn job(client: &Client, work: Work, has_tracked_script: bool) -> PendingWork {
    let trace = match &client.tracking {
        Some(tracking) => tracking.trace(&client.node.pubsub, has_tracked_script),
        None => Trace::None,
    };
    PendingWork::Execute(Work { trace, ..work })
}

impl Scope for Pipelined<'_> {
    type Output = Planned;

    fn reply(&mut self, reply: Frame) -> Planned {
        Planned::Reply(reply)
    }

    fn report(&mut self, report: Report) -> Planned {
        self.session(SessionAction::Wait(Box::pin(async move { report() })))
    }

    fn write(&mut self, write: Write) -> Planned {
        Planned::PendingWork(PendingWork::Write { write, again: None })
    }

    fn read(&mut self, read: Read) -> Planned {
        Planned::PendingWork(PendingWork::Read { read, staleness: self.client.staleness(), again: None })
    }

    fn execute(&mut self, work: Work) -> Planned {
        Planned::PendingWork(job(self.client, work, self.has_tracked_script))
    }

    fn transaction(&mut self, executed: Box<Executed>) -> Planned {
        Planned::Transaction(executed)
    }

    fn session(&mut self, action: SessionAction) -> Planned {
        Planned::Session(action)
    }
}
