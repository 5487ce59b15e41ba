//! `MULTI`, `EXEC` and `WATCH`.
//!
//! Requests between `MULTI` and `EXEC` are checked and kept. `EXEC` makes one op of them, which all
//! replicas apply at once: the watched versions are its conditions, and reads are ops like writes.
//! If a command has no op, or a watched key was absent, the [executor](crate::executor) runs the
//! transaction instead. A transaction that only reads is a read.
//!
//! As in Redis, a command with a mistake fails alone. A limit of the server discards the whole
//! transaction.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use kv_store::{Op, Outcome, Space};

use super::read::{CountedView, LoggedRead, Read};
use super::table::Command;
use super::{Action, Reply, catalog, earlier, try_dispatch};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::errors::{self, reply_to_write};
use crate::node::jobs::{Item, Work};
use crate::node::submit::{LEVEL_OF_DATABASES, can_lower};
use crate::node::transaction::{Executed, Transaction};
use crate::node::watched::{Tracked, Watches, unchanged};
use crate::resp::{Frame, Protocol};
use crate::spec::keys::{self, Keys};
use crate::spec::{Argument, CommandError, Flags, Group, Handling, Request};

const TRANSACTION: Command = Command {
    group: Group::Transactions,
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST).union(Flags::ALLOW_BUSY),
    ..Command::DEFAULT
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "multi",
        handling: Handling::AT_ONCE,
        since: "1.2.0",
        summary: "Opens a transaction: commands are queued until EXEC.",
        run: multi,
        ..TRANSACTION
    },
    Command {
        name: "exec",
        handling: Handling::AT_ONCE.union(Handling::RUNS_QUEUED).union(Handling::AWAITS_LEVEL),
        flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::SKIP_SLOWLOG),
        since: "1.2.0",
        complexity: "Depends on the queued commands",
        summary: "Runs the queued commands atomically.",
        run: exec,
        ..TRANSACTION
    },
    Command {
        name: "discard",
        handling: Handling::AT_ONCE,
        since: "2.0.0",
        summary: "Discards the queued commands.",
        run: discard,
        ..TRANSACTION
    },
    Command {
        name: "watch",
        handling: Handling::AT_ONCE,
        arity: -2,
        keys: Keys::all(keys::LOOK),
        since: "2.2.0",
        complexity: "O(k log n) for k keys",
        summary: "Makes the next EXEC abort if any of these keys changes first.",
        arguments: &[Argument::key("key").multiple()],
        run: watch,
        ..TRANSACTION
    },
    Command {
        name: "unwatch",
        since: "2.2.0",
        summary: "Stops watching all keys.",
        run: |client, _| {
            client.watched.clear();
            Ok(Action::Reply(Frame::OK))
        },
        ..TRANSACTION
    },
];

fn multi(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    if client.transaction.is_some() {
        return Err(CommandError::other("ERR MULTI calls can not be nested"));
    }
    client.transaction = Some(Transaction::default());
    Ok(Action::Reply(Frame::OK))
}

fn discard(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    client.transaction.take().ok_or(CommandError::other("ERR DISCARD without MULTI"))?;
    client.watched.clear();
    Ok(Action::Reply(Frame::OK))
}

fn watch(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    if client.transaction.is_some() {
        return Err(CommandError::other("ERR WATCH inside MULTI is not allowed"));
    }
    Ok(Action::Watch)
}

fn exec(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let transaction = client.transaction.take().ok_or(CommandError::other("ERR EXEC without MULTI"))?;
    let watched = std::mem::take(&mut client.watched);
    if transaction.is_refused {
        return Err(CommandError::other("EXECABORT Transaction discarded because of previous errors."));
    }
    if watched.is_incomplete {
        return Err(CommandError::other("EXECABORT Transaction discarded because a WATCH before it has failed."));
    }
    let Tracked::Unwritten(absent_until) = watched.tracked() else { return Ok(Action::Reply(Frame::NullArray)) };
    let parts = match parts(client, &transaction) {
        Ok(parts) => parts,
        Err(limit) => return Ok(Action::Reply(errors::aborted(limit.into_frame()))),
    };
    let has_ops = parts.iter().any(|(_, part)| matches!(part, Part::Write(..)));
    let absent_until = absent_until.filter(|_| client.node.has_level(LEVEL_OF_DATABASES));
    let reads = || parts.iter().filter_map(|(_, part)| if let Part::Read(read, _) = part { Some(read) } else { None });
    let needs_leader =
        has_ops && (absent_until.is_some() || !reads().all(Read::can_be_logged) || may_be_split(&client.node));
    if needs_leader || parts.iter().any(|(_, part)| matches!(part, Part::Work(_))) {
        if is_too_new(&client.node, &parts, &transaction) {
            client.node.require_upgrade()?;
        }
        let items = items(parts, &transaction.requests, client.protocol);
        let watched = watched.iter().cloned().collect();
        return Ok(Action::Execute(Box::new(Work { items, watched, absent_until, is_transaction: true })));
    }
    let keys_count = watched.iter().len() + reads().map(|read| read.keys_count).sum::<usize>();
    client.executed = Some(Box::new(Executed { transaction, watched: watched.clone() }));
    let parts: Vec<Part> = parts.into_iter().map(|(_, part)| part).collect();
    if has_ops { write(parts, &watched, Arc::clone(&client.node)) } else { Ok(read(parts, watched, keys_count)) }
}

/// Handles the requests. Returns each with its database, or the limit that discards all of them.
fn parts(client: &mut Client, transaction: &Transaction) -> Result<Vec<(Space, Part)>, CommandError> {
    client.is_executing = true;
    let part = |request: &Vec<Bytes>| match (client.database, Part::of(client, catalog().resolve(request))) {
        (space, Err(error)) if !error.is_limit() || !transaction.writes => Ok((space, Part::Ready(error.into_frame()))),
        (space, part) => Ok((space, part?)),
    };
    let parts = transaction.requests.iter().map(part).collect();
    client.is_executing = false;
    parts
}

/// Whether the leader may be of an earlier release that cannot run one of the parts. It would run
/// the others without it.
fn is_too_new(node: &Node, parts: &[(Space, Part)], transaction: &Transaction) -> bool {
    if !transaction.writes || node.has_level(LEVEL_OF_DATABASES) {
        return false;
    }
    parts.iter().zip(&transaction.requests).any(|((_, part), request)| match part {
        Part::Ready(_) => false,
        Part::Write(op, _) if !node.has_level(Op::level_of(op)) && !Op::decode(op).is_ok_and(|op| can_lower(&op)) => {
            true
        }
        _ => catalog().resolve(request).command.is_some_and(|command| !earlier::has_command(command.name)),
    })
}

/// What the executor gets.
fn items(parts: Vec<(Space, Part)>, requests: &[Vec<Bytes>], protocol: Protocol) -> Vec<Item> {
    let (mut items, mut selected) = (Vec::with_capacity(parts.len()), Space::ZERO);
    for ((space, part), request) in parts.into_iter().zip(requests) {
        if std::mem::replace(&mut selected, space) != space {
            items.push(Item::Database(space));
        }
        items.push(match part {
            Part::Ready(frame) => Item::Reply(frame.to_bytes(protocol)),
            Part::Work(item) => item,
            Part::Write(..) | Part::Read(..) => Item::Request(request.clone()),
        });
    }
    items
}

fn read(parts: Vec<Part>, watched: Watches, keys_count: usize) -> Action {
    let tells_time = parts.iter().any(|part| matches!(part, Part::Read(read, _) if read.tells_time));
    let read = Read::new(keys_count, move |view| {
        if watched.tracked() == Tracked::Written || !watched.iter().all(|one| one.has_version_in(view.state())) {
            return Frame::NullArray;
        }
        Frame::Array(parts.into_iter().map(|part| part.read(view)).collect())
    });
    Action::Read(if tells_time { read.timed() } else { read }.of_state())
}

/// Whether the memory limit could refuse some ops of a transaction and let others pass, because the
/// cluster is not upgraded yet. The executor decides for all of them at every level.
fn may_be_split(node: &Node) -> bool {
    let mut has_limit = false;
    if !node.has_level(LEVEL_OF_DATABASES) {
        node.backend.read(&mut |view| has_limit = view.memory_limit_bytes().is_some());
    }
    has_limit
}

/// A command of a transaction.
enum Part {
    /// Its reply is known already.
    Ready(Frame),
    Write(Bytes, Reply),
    Read(Read, Vec<Bytes>),
    /// It has no op, and the executor runs it.
    Work(Item),
}

impl Part {
    /// Handles a request.
    fn of(client: &mut Client, request: Request<'_>) -> Result<Part, CommandError> {
        let work = || Part::Work(Item::Request(request.args.to_vec()));
        Ok(match try_dispatch(client, request)? {
            Action::Reply(frame) => Part::Ready(frame),
            Action::Write { op, .. } if client.node.must_lower(&op) => work(),
            Action::Derive(_) => work(),
            Action::Write { op, reply } => Part::Write(op, reply),
            Action::Read(read) => read.keys(request).map_or_else(work, |keys| Part::Read(read, keys)),
            Action::Later(answer) => Part::Ready(answer.now_or_never().unwrap_or_else(not_allowed)),
            Action::Execute(mut work) => work.items.pop().map_or(Part::Ready(Frame::Null), Part::Work),
            Action::Watch | Action::Reset(_) | Action::Close(_) | Action::Abort => Part::Ready(not_allowed()),
        })
    }

    fn read(self, view: &CountedView<'_>) -> Frame {
        match self {
            Part::Ready(frame) => frame,
            Part::Read(read, _) => read.run(view),
            Part::Write(..) | Part::Work(_) => unreachable!("a transaction that only reads"),
        }
    }
}

/// The reply to a command that takes part in no transaction.
pub(crate) fn not_allowed() -> Frame {
    Frame::error("ERR Command not allowed inside a transaction")
}

/// A command with its place in the outcomes of the transaction.
enum Expected {
    Ready(Frame),
    Write(Reply),
    Read(LoggedRead),
}

fn write(parts: Vec<Part>, watched: &Watches, node: Arc<Node>) -> Result<Action, CommandError> {
    let conditions = watched.iter().map(|watched| unchanged(watched.space, &watched.key, watched.version)).collect();
    let mut written = Vec::new();
    let mut expected = Vec::with_capacity(parts.len());
    for part in parts {
        written.push(if let Part::Write(op, _) = &part { op.clone() } else { Bytes::new() });
        expected.push(match part {
            Part::Ready(frame) => Expected::Ready(frame),
            Part::Write(_, reply) => Expected::Write(reply),
            Part::Read(read, keys) => Expected::Read(LoggedRead::new(read, keys)),
            Part::Work(_) => unreachable!("the executor runs such a transaction"),
        });
    }
    let mut ops = Vec::new();
    for (part, op) in expected.iter().zip(&written) {
        match part {
            Expected::Ready(_) => {}
            Expected::Write(_) => ops.push(Op::decode(op)?),
            Expected::Read(read) => ops.extend(read.ops()),
        }
    }
    let failure = node.transaction_failure();
    let op = Op::Transaction { conditions, then: ops, otherwise: Vec::new(), failure }.encode()?.into();
    Ok(Action::Write { op, reply: Box::new(move |outcome| replies(expected, outcome, &node)) })
}

fn replies(expected: Vec<Expected>, outcome: Outcome, node: &Node) -> Frame {
    let outcomes = match outcome {
        Outcome::Transaction { held: true, outcomes } => outcomes,
        Outcome::Transaction { held: false, .. } => return Frame::NullArray,
        limit @ (Outcome::OutOfMemory | Outcome::Failed { .. }) => return errors::aborted(reply_to_write(limit)),
        refused => return reply_to_write(refused),
    };
    let mut outcomes = outcomes.into_iter();
    let reply = |part| match part {
        Expected::Ready(frame) => frame,
        Expected::Write(reply) => reply(outcomes.next().unwrap_or(Outcome::Invalid)),
        Expected::Read(read) => read.reply_from(&mut outcomes, node),
    };
    Frame::Array(expected.into_iter().map(reply).collect())
}
