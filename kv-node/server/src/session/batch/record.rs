//! All that a batch knows of one request, and the [`Scope`] that turns its action into a step.
//!
//! ```text
//! handled --> Read, Write, Job -------------> no step: the reply is final
//!    ^          |   '--> Answer -------------^
//!    |          |
//!    '------ Outdated
//! ```

use std::sync::Arc;

use kv_node_resp::Frame;
use kv_store::{Outcome, Space};

use crate::command::spec::{Flags, Request};
use crate::command::{self, Executed, Handled, MakeReply, Read, Report, Scope, SessionAction, TransactionStep, Write};
use crate::jobs::{Address, Origin, Work};
use crate::node::client::{Client, Planning};
use crate::replication::staleness::Staleness;
use crate::session::audit::Audited;
use crate::session::outbox::Reply;

/// With its request, a record has all that is needed to handle that once more, although the
/// connection may have gone on since.
pub(crate) struct Record {
    /// What is left to do for the reply.
    pub(crate) step: Option<Step>,
    pub(crate) reply: Reply,
    /// Whether the client wants the reply: see `CLIENT REPLY`.
    pub(crate) is_wanted: bool,
    /// The database that was selected before the request.
    pub(super) database: Space,
    /// The transaction, if the request is `EXEC`.
    pub(crate) executed: Option<Box<Executed>>,
    pub(super) audited: Option<Box<Audited>>,
}

pub(crate) enum Step {
    Read(Read, Staleness),
    Write(Write),
    Job(Work),
    /// The op has been applied, and its outcome shares collections with the store. The reply is
    /// made when there is room for it, at this estimated cost.
    Answer(MakeReply, Outcome, usize),
    /// It has had no effect, because other rules are in force than it was checked against. It is
    /// handled again, at the latest when the requests before it are done.
    Outdated,
}

impl Record {
    pub(super) fn new(reply: Reply, database: Space) -> Record {
        Record { step: None, reply, is_wanted: true, database, executed: None, audited: None }
    }

    /// Calls the handler of the request, which gives the record a step or a reply. Returns the
    /// number of the command unless it was refused or queued, and what only the session can do.
    pub(super) fn plan(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        planning: Planning,
    ) -> (Option<u16>, Option<SessionAction>) {
        client.planning = planning;
        let Handled { action, command, has_tracked_script } = command::receive(client, request);
        let scope = &mut Pipelined { record: self, client, has_tracked_script };
        let left = match action {
            Ok(action) => action.run(scope, client, request),
            Err(error) => scope.refuse(error),
        };
        client.planning = Planning::Usual;
        (command, left)
    }

    /// Whether the request has yet to take effect.
    pub(crate) fn is_pending(&self) -> bool {
        !matches!(self.step, None | Some(Step::Answer(..)))
    }

    pub(super) fn will_write(&self) -> bool {
        matches!(self.step, Some(Step::Write(_) | Step::Job(_)))
    }

    /// Whether its step may change data, so that the nodes keep its result for a proxy.
    pub(crate) fn has_kept_result(&self) -> bool {
        match &self.step {
            Some(Step::Job(work)) => !work.is_read_only(),
            step => matches!(step, Some(Step::Write(_))),
        }
    }

    /// Whether its step may make the data larger. A script decides that when it runs.
    pub(super) fn may_add_data(&self, request: Request<'_>) -> bool {
        self.will_write()
            && match &self.executed {
                Some(executed) => executed.transaction.adds_data,
                None => request.has_flag(Flags::DENYOOM),
            }
    }

    pub(crate) fn end_with(&mut self, frame: Frame) {
        self.step = None;
        self.reply.frame = frame;
    }
}

struct Pipelined<'a> {
    record: &'a mut Record,
    client: &'a Client,
    has_tracked_script: bool,
}

impl Scope for Pipelined<'_> {
    type Output = Option<SessionAction>;

    fn reply(&mut self, reply: Frame) -> Self::Output {
        self.record.reply.frame = reply;
        None
    }

    fn report(&mut self, report: Report) -> Self::Output {
        Some(SessionAction::Wait(Box::pin(async move { report() })))
    }

    fn write(&mut self, write: Write) -> Self::Output {
        self.record.step = Some(Step::Write(write));
        None
    }

    fn read(&mut self, read: Read) -> Self::Output {
        self.record.step = Some(Step::Read(read, self.client.staleness()));
        None
    }

    fn execute(&mut self, mut work: Work) -> Self::Output {
        if let Some(tracking) = &self.client.tracking {
            work.trace = tracking.trace(self.has_tracked_script);
        }
        work.origin = Origin::new(Address::Local(Arc::clone(&self.client.connection)));
        self.record.step = Some(Step::Job(work));
        None
    }

    fn transaction(&mut self, executed: Box<Executed>) -> Self::Output {
        self.has_tracked_script = executed.effects.has_tracked_script;
        match self.record.executed.insert(executed).step.take().expect("EXEC has planned a step") {
            TransactionStep::Reply(frame) => self.reply(frame),
            TransactionStep::Write(write) => self.write(write),
            TransactionStep::Read(read) => self.read(read),
            TransactionStep::Execute(work) => self.execute(work),
        }
    }

    fn session(&mut self, action: SessionAction) -> Self::Output {
        Some(action)
    }
}
