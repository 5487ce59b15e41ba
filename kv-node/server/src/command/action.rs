//! What a handler asks for, and the one interpreter of that.
//!
//! A request runs in one of three [scopes](Scope). [`Action::run`] decides which way it takes, and
//! a scope only carries out the steps:
//!
//! | action | in a pipeline | in `MULTI` | in a job |
//! |---|---|---|---|
//! | reply | sent in its turn | kept | returned |
//! | report | made after the requests before it | made after the transaction | made at once |
//! | write | submitted with its neighbors | an op of the transaction | applied to the draft |
//! | read | after a barrier, or logged between writes | logged | from the draft |
//! | derive; a write that needs a job | a job | the transaction becomes a job | on the draft |
//! | execute | a job | the transaction becomes a job | refused |
//! | transaction | its write, read or job | cannot be queued | cannot be called |
//! | subscribe | only made in `MULTI` | kept, with what undoes it | cannot be called |
//! | session | the session waits, or ends | refused | refused |

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use kv_node_resp::Frame;
use kv_store::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use kv_store::unstable::OpExt;
use kv_store::values::Origin;
use kv_store::{Kind, Op, Outcome, Space, StoredValueRef};

use super::pubsub::Subscribed;
use super::read::CountedView;
use super::transaction::{Executed, not_allowed};
use crate::command::Read;
use crate::command::spec::{CommandError, Request};
use crate::jobs::Work;
use crate::node::client::Client;
use crate::proxy::planning::{self, Choices};

/// What has to be done for a request.
pub(crate) enum Action {
    Reply(Frame),
    /// Reply with facts about this node, which include the effects of the requests before it.
    Report(Report),
    Write(Write),
    Read(Read),
    /// Let the leader read the state, and replicate the ops that follow from it.
    Derive(Box<Derive>),
    /// Let the leader run scripts, or a transaction that no op can describe.
    Execute(Box<Work>),
    /// Run the transaction that `EXEC` has put together.
    Transaction(Box<Executed>),
    /// Reply to a command of a transaction that has changed these subscriptions.
    Subscribe {
        reply: Frame,
        before: Vec<Subscribed>,
    },
    Session(SessionAction),
}

/// An action that only the session of a connection can carry out.
pub(crate) enum SessionAction {
    /// Remember the versions of the request's keys, for the next transaction.
    Watch,
    /// Reply when this future is done. It is started after all requests before it are done.
    Wait(BoxFuture<'static, Frame>),
    /// Reply, then close the connection.
    Close(Frame),
    /// Go on with another protocol, after the earlier replies.
    Switch(Peer),
    /// Close the connection at once, without a reply.
    Abort,
}

/// A client that does not go on with requests and replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    RedisReplica,
    Proxy,
}

pub(crate) type Report = Box<dyn FnOnce() -> Frame + Send>;

/// An op to replicate.
pub(crate) struct Write {
    /// The encoded op.
    pub(crate) op: Bytes,
    pub(crate) reply: MakeReply,
    /// Set if its outcome shares collections with the store: the estimated cost of reading them.
    pub(crate) elements_cost: Option<usize>,
    pub(crate) choices: Choices,
}

impl Write {
    pub(super) fn new(op: Bytes, reply: MakeReply) -> Write {
        Write { op, reply, elements_cost: None, choices: Choices::default() }
    }
}

/// A write that no op can compute.
pub(crate) struct Derive {
    pub(crate) read: Read,
    /// Turns the result of the read into encoded ops, and the reply.
    pub(crate) write: Box<dyn FnOnce(Frame) -> Derived + Send>,
}

pub(super) type Derived = Result<(Vec<Bytes>, Frame), CommandError>;

/// Turns the outcome of an op into the reply.
pub(crate) type MakeReply = Box<dyn FnOnce(Outcome) -> Frame + Send>;

/// Where a request runs.
pub(crate) trait Scope {
    type Output;

    /// Whether the scope is a job, which has a state of its own.
    const IS_JOB: bool = false;

    fn reply(&mut self, reply: Frame) -> Self::Output;
    fn report(&mut self, report: Report) -> Self::Output;
    fn write(&mut self, write: Write) -> Self::Output;
    fn read(&mut self, read: Read) -> Self::Output;
    fn execute(&mut self, work: Work) -> Self::Output;
    fn session(&mut self, action: SessionAction) -> Self::Output;

    /// `work` makes the job that runs the request on the leader.
    fn derive(&mut self, _: Derive, work: impl FnOnce() -> Work) -> Self::Output {
        self.execute(work())
    }

    fn transaction(&mut self, _: Box<Executed>) -> Self::Output {
        self.reply(not_allowed())
    }

    fn subscribe(&mut self, reply: Frame, _: Vec<Subscribed>) -> Self::Output {
        self.reply(reply)
    }

    fn refuse(&mut self, error: CommandError) -> Self::Output {
        self.reply(error.into_frame())
    }
}

impl Action {
    /// Carries out the action of `request`.
    pub(crate) fn run<S: Scope>(self, scope: &mut S, client: &Client, request: Request<'_>) -> S::Output {
        let work = || Work::one(client.database, request.args.to_vec());
        match self {
            Action::Reply(reply) => scope.reply(reply),
            Action::Report(report) => scope.report(report),
            Action::Write(write) if !S::IS_JOB && planning::write_needs_job(client, request, &write.op) => {
                scope.execute(work())
            }
            Action::Write(write) => scope.write(write),
            Action::Read(read) => scope.read(read),
            Action::Derive(derive) => scope.derive(*derive, work),
            Action::Execute(work) => scope.execute(*work),
            Action::Transaction(executed) => scope.transaction(executed),
            Action::Subscribe { reply, before } => scope.subscribe(reply, before),
            Action::Session(action) => scope.session(action),
        }
    }

    pub(super) fn write(
        op: &Op<'_>,
        reply: impl FnOnce(Outcome) -> Frame + Send + 'static,
    ) -> Result<Action, CommandError> {
        Ok(Action::Write(Write::new(op.encode()?.into(), Box::new(reply))))
    }

    /// Replicates an op that changes only a key that is present. A key above the limit cannot be:
    /// then the reply is that to `absent`.
    pub(super) fn write_present(
        op: &Op<'_>,
        key: &[u8],
        absent: Outcome,
        reply: impl FnOnce(Outcome) -> Frame + Send + 'static,
    ) -> Result<Action, CommandError> {
        if key.len() > KEY_BYTES_MAX { Ok(Action::Reply(reply(absent))) } else { Action::write(op, reply) }
    }

    /// Lets the leader compute ops and the reply from the keys of `space`: those that the request
    /// names, or else all.
    pub(super) fn derive(space: Space, compute: impl FnOnce(&CountedView<'_>) -> Derived + Send + 'static) -> Action {
        let (sender, mut result) = oneshot::channel();
        let mut read = Read::new(1, move |view| {
            drop(sender.send(compute(view)));
            Frame::Null
        });
        read.space = space;
        let write = move |_| match result.try_recv().ok().flatten().expect("the read runs first") {
            // Unlike a limit, a mistake does not discard the transaction.
            Err(mistake) if !mistake.is_limit() => Ok((Vec::new(), mistake.into_frame())),
            derived => derived,
        };
        Action::Derive(Box::new(Derive { read, write: Box::new(write) }))
    }

    /// Notes that a [`Derive`] reads the search index that its request names.
    pub(super) fn of_index(self) -> Action {
        let Action::Derive(derive) = self else { return self };
        Action::Derive(Box::new(Derive { read: derive.read.of_index(), ..*derive }))
    }

    /// The ops of a [`Derive`] on the keys of `space`.
    pub(super) fn encode_all<'a>(
        space: Space,
        ops: impl IntoIterator<Item = Op<'a>>,
    ) -> Result<Vec<Bytes>, CommandError> {
        ops.into_iter().map(|op| Ok(op.in_space(space).encode()?.into())).collect()
    }

    /// Makes a reply that waits for other tasks. Transactions and scripts refuse it unstarted.
    pub(super) fn wait(
        answer: impl Future<Output = Result<Frame, CommandError>> + Send + 'static,
    ) -> Result<Action, CommandError> {
        // An async block around it would have room for it twice.
        let answer = answer.map(|answer| answer.unwrap_or_else(CommandError::into_frame));
        Ok(Action::Session(SessionAction::Wait(Box::pin(answer))))
    }

    pub(super) fn report(
        report: impl FnOnce() -> Result<Frame, CommandError> + Send + 'static,
    ) -> Result<Action, CommandError> {
        Ok(Action::Report(Box::new(move || report().unwrap_or_else(CommandError::into_frame))))
    }

    /// The ops of a [`Derive`] that replace a key of `space` by the value that `ops` build.
    pub(super) fn encode_rebuild(
        space: Space,
        key: &[u8],
        origin: Origin,
        ops: Vec<Op<'_>>,
    ) -> Result<Vec<Bytes>, CommandError> {
        match (Op::Rebuild { key, origin, if_absent: false, ops: ops.clone() }).in_space(space).encode() {
            Ok(op) if op.len() <= VALUE_BYTES_MAX => Ok(vec![op.into()]),
            // The job may span entries, but one op cannot.
            _ => {
                let first = Op::Delete { keys: vec![key] };
                Action::encode_all(space, [first].into_iter().chain(ops))
            }
        }
    }

    /// Moves the action to the keys of another database than 0.
    pub(super) fn in_database(self, space: Space) -> Action {
        match self {
            Action::Write(write) => Action::Write(Write { op: Op::encode_in(space, &write.op).into(), ..write }),
            Action::Read(mut read) => {
                read.space = space;
                Action::Read(read)
            }
            Action::Derive(mut derive) if derive.read.space != Space::SYSTEM => {
                derive.read.space = space;
                Action::Derive(derive)
            }
            other => other,
        }
    }

    /// Reads the string of a key.
    pub(super) fn read_string(
        key: &Bytes,
        run: impl FnOnce(Option<StoredValueRef<'_>>) -> Frame + Send + 'static,
    ) -> Action {
        let key = key.clone();
        Action::Read(Read::typed(1, move |view| view.string(&key).map(run)))
    }

    /// Reads the length of a key's value, which must have this type.
    pub(super) fn read_length(client: &Client, key: &Bytes, kind: Kind) -> Result<Action, CommandError> {
        Ok(Action::Read(Read::of_length(key.clone(), kind, &client.node)))
    }

    /// Reads up to so many keys.
    pub(super) fn read(keys_count: usize, run: impl FnOnce(&CountedView<'_>) -> Frame + Send + 'static) -> Action {
        Action::Read(Read::new(keys_count, run))
    }
}
