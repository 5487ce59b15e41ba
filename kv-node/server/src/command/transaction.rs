//! `MULTI`, `EXEC` and `WATCH`.
//!
//! Requests between `MULTI` and `EXEC` are checked and kept. `EXEC` makes one op of them, which all
//! replicas apply at once: the watched versions are its conditions, and reads are ops like writes.
//! A transaction that only reads is a read. The [executor](crate::jobs::executor) runs one that has
//! a command without an op, that watches an absent key, or whose reads could take much memory.
//!
//! As in Redis, a command with a mistake fails alone. A limit of the server discards the whole
//! transaction.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt, Protocol};
use kv_node_util::blocking::block;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::transactions::Failure;
use kv_store::{Index, Op, Outcome, Space};

use super::action::SessionAction;
use super::pubsub::Subscribed;
use super::read::{CountedView, LoggedRead, QUICK_COST_MAX, Read, TOO_MANY_ELEMENTS};
use super::shared_collections::SharedCollections;
use super::table::Command;
use super::{Action, catalog, dispatch};
use crate::clients::crowd::{TURN_COMMANDS_MAX, takes_turns};
use crate::clients::transaction::Transaction;
use crate::clients::watched::{Tracked, Watches, unchanged};
use crate::command::read::Cost;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Request, Resuming, Spec};
use crate::command::{Report, Scope, Write};
use crate::jobs::{Item, Passenger, Work};
use crate::node::Node;
use crate::node::client::Client;
use crate::proxy::planning::{self, Choices, Pinned};
use crate::replication::errors::{self, reply_to_write};

const TRANSACTION: Command = Command {
    group: Group::Transactions,
    flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST).union(Flags::ALLOW_BUSY),
    ..Command::DEFAULT
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "multi",
        handling: Handling::AT_ONCE,
        resuming: Some(Resuming::Plain),
        since: "1.2.0",
        summary: "Opens a transaction: commands are queued until EXEC.",
        run: multi,
        ..TRANSACTION
    },
    Command {
        name: "exec",
        handling: Handling::AT_ONCE.union(Handling::RUNS_QUEUED),
        flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::SKIP_SLOWLOG),
        resuming: Some(Resuming::Plain),
        since: "1.2.0",
        complexity: "Depends on the queued commands",
        summary: "Runs the queued commands atomically.",
        run: exec,
        ..TRANSACTION
    },
    Command {
        name: "discard",
        handling: Handling::AT_ONCE,
        resuming: Some(Resuming::Plain),
        since: "2.0.0",
        summary: "Discards the queued commands.",
        run: discard,
        ..TRANSACTION
    },
    Command {
        name: "watch",
        handling: Handling::AT_ONCE.union(Handling::NO_TOUCH),
        arity: -2,
        keys: Keys::all(keys::LOOK),
        resuming: Some(Resuming::Setting),
        since: "2.2.0",
        complexity: "O(k log n) for k keys",
        summary: "Makes the next EXEC abort if any of these keys changes first.",
        arguments: &[Argument::key("key").multiple()],
        run: watch,
        ..TRANSACTION
    },
    Command {
        name: "unwatch",
        resuming: Some(Resuming::Plain),
        since: "2.2.0",
        summary: "Stops watching all keys.",
        run: |client, _| {
            client.watched.clear();
            Ok(Action::Reply(Frame::OK))
        },
        ..TRANSACTION
    },
];

/// A transaction that `EXEC` has begun.
pub(crate) struct Executed {
    /// What has to be done. The session takes it out, and keeps the rest until it is done: the
    /// requests may have to be checked again.
    pub(crate) step: Option<TransactionStep>,
    pub(crate) transaction: Transaction,
    pub(crate) watched: Watches,
    /// The numbers of its commands.
    pub(crate) commands: Vec<u16>,
    pub(crate) effects: Effects,
}

/// What a whole transaction becomes.
pub(crate) enum TransactionStep {
    /// The transaction is refused.
    Reply(Frame),
    Write(Write),
    Read(Read),
    Execute(Work),
}

/// What the handlers of a transaction's commands have returned, beside their parts.
#[derive(Default)]
pub(crate) struct Effects {
    /// What undoes their changes of subscriptions.
    pub(crate) subscribed_before: Vec<Subscribed>,
    /// Whether one of them is a script whose reads the client tracks.
    pub(crate) has_tracked_script: bool,
    /// The memory of the large replies about the server, which no read accounts for.
    pub(crate) reply_bytes: usize,
    /// Whether one of them was refused before its handler, as for a missing permission.
    has_refusal: bool,
    /// Whether one of them has a [costly](is_costly) op.
    has_costly_op: bool,
}

impl Effects {
    /// Counts such a reply. Returns false if it does not fit into the memory of a request.
    fn reserve(&mut self, client: &Client, bytes: usize) -> bool {
        let fits = self.reply_bytes + bytes <= client.node.options.request_bytes_max;
        if fits {
            self.reply_bytes += bytes;
        }
        fits
    }
}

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
    Ok(Action::Session(SessionAction::Watch))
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
    let mut commands = Vec::with_capacity(transaction.requests.len());
    let mut slow_count = 0;
    for command in transaction.requests.iter().filter_map(|request| catalog().resolve(request).command) {
        commands.push(command.number);
        slow_count += usize::from(takes_turns(command));
    }
    // The commands of a transaction cannot take turns with other tasks.
    let mut handle_all = || parts(client, &transaction);
    let (parts, effects) = if slow_count > TURN_COMMANDS_MAX { block(handle_all) } else { handle_all() };
    let step = match parts {
        Ok(parts) => match combine(client, parts, &effects, &transaction, &watched, absent_until) {
            Ok(step) => step,
            Err(error) => TransactionStep::Reply(error.into_frame()),
        },
        Err(limit) => TransactionStep::Reply(errors::aborted(limit.into_frame())),
    };
    Ok(Action::Transaction(Box::new(Executed { step: Some(step), transaction, watched, commands, effects })))
}

/// Makes one read, one write or one job of the parts of a transaction.
fn combine(
    client: &Client,
    parts: Vec<(Space, Part)>,
    effects: &Effects,
    transaction: &Transaction,
    watched: &Watches,
    absent_until: Option<Index>,
) -> Result<TransactionStep, CommandError> {
    let node = &client.node;
    let has_ops = parts.iter().any(|(_, part)| matches!(part, Part::Write(_)));
    // An op of a proxy's client is repeated without checks, so it must have passed all of them.
    let has_work = parts.iter().any(|(_, part)| matches!(part, Part::Work(_)))
        || has_ops && effects.has_refusal && client.is_behind_proxy();
    if client.is_repeating() && !has_work {
        // Its outcome is known, so the present state must not choose another form.
        return write(without_spaces(parts), watched, None, Arc::clone(node)).map(TransactionStep::Write);
    }

    let needs_leader = has_work || has_ops && (absent_until.is_some() || needs_receipt(client, &parts, watched));
    if !needs_leader {
        if !has_ops {
            return Ok(TransactionStep::Read(read(without_spaces(parts), watched.clone())));
        }
        if let Ok(elements_cost) = measure_elements(&parts, effects, node) {
            return write(without_spaces(parts), watched, elements_cost, Arc::clone(node)).map(TransactionStep::Write);
        }
    }
    let items = items(parts, &transaction.requests, effects, client.protocol);
    let watched = watched.iter().cloned().collect();
    Ok(TransactionStep::Execute(Work { items, watched, absent_until, is_transaction: true, ..Work::default() }))
}

/// Whether the client is behind a proxy, and the outcome of these parts could not be kept for it.
fn needs_receipt(client: &Client, parts: &[(Space, Part)], watched: &Watches) -> bool {
    /// What a read or a condition takes at most beside its key. This also keeps the number of
    /// conditions below its limit.
    const KEY_OVERHEAD_BYTES: usize = 256;

    if !client.is_behind_proxy() {
        return false;
    }

    let mut pinned = Pinned::default();
    let mut ops_bytes: usize = watched.iter().map(|watched| watched.key.len() + KEY_OVERHEAD_BYTES).sum();
    let mut messages_count = 0;
    for (_, part) in parts {
        match part {
            Part::Write(write) => {
                ops_bytes += write.op.len();
                messages_count += usize::from(write.choices.receivers_count.is_some());
            }
            Part::Read(LoggedRead { read, keys }) if !pinned.add(read, keys, &client.node) => return true,
            Part::Read(LoggedRead { keys, .. }) => {
                ops_bytes += keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum::<usize>()
            }
            Part::Ready(_) | Part::Report(_) | Part::Work(_) => {}
        }
    }
    // An entry has room for the receivers of one message.
    ops_bytes > planning::OPS_BYTES_MAX || messages_count > 1
}

fn without_spaces(parts: Vec<(Space, Part)>) -> Vec<Part> {
    parts.into_iter().map(|(_, part)| part).collect()
}

/// The reads of a transaction cannot be logged.
struct NotLoggable;

/// The cost of the reads of collections, if there are any.
///
/// The replies to logged reads are made after the commit, too late to discard the transaction for
/// their size. So they must be far below the limit, as far as this node's state tells.
fn measure_elements(parts: &[(Space, Part)], effects: &Effects, node: &Node) -> Result<Option<usize>, NotLoggable> {
    const MARGIN: u64 = 8;
    let mut sharing = SharedCollections::default();
    let mut total_cost = None;
    let mut reply_bytes = 0u64;
    for (_, part) in parts {
        match part {
            Part::Write(write) => sharing.add_write(&write.op, node),
            Part::Read(LoggedRead { read, .. }) if !read.can_be_logged() => return Err(NotLoggable),
            Part::Read(LoggedRead { read, keys }) if !read.is_on_strings() => {
                sharing.add_read(read, keys.len());
                node.backend.read(&mut |state| {
                    let cost = read.cost_in(state);
                    total_cost = Some(total_cost.unwrap_or(0usize).saturating_add(cost));
                    for stored in keys.iter().filter_map(|key| state.get_in(read.space, key)) {
                        let each_bytes = stored.size_bytes().div_ceil(stored.elements_count().max(1));
                        // A fixed cost counts elements that are named, maybe many times.
                        let most_bytes = if read.fixed_cost().is_some() { u64::MAX } else { stored.size_bytes() };
                        reply_bytes =
                            reply_bytes.saturating_add(each_bytes.saturating_mul(cost as u64).min(most_bytes));
                    }
                });
            }
            Part::Read(..) | Part::Ready(_) | Part::Report(_) | Part::Work(_) => {}
        }
    }
    let may_be_too_large = (total_cost.is_some() || effects.has_costly_op) && is_large(parts);
    let fits = !may_be_too_large && !sharing.is_full() && reply_bytes <= node.options.request_bytes_max as u64 / MARGIN;
    if fits { Ok(total_cost) } else { Err(NotLoggable) }
}

/// Whether the op of a command can be much larger than its request, or write much more than its own
/// bytes, as that of a `PFADD` does.
fn is_costly(command: &Spec) -> bool {
    matches!(command.group, Group::HyperLogLog | Group::Json) || command.name == "restore"
}

/// Whether a transaction with reads of collections or costly writes could exceed a limit of the
/// store. The executor has higher ones.
fn is_large(parts: &[(Space, Part)]) -> bool {
    const KEYS_COUNT_MAX: usize = 1024;
    const OPS_BYTES_MAX: usize = 4 << 20;
    let (keys_count, ops_bytes) = parts.iter().fold((0, 0), |(count, bytes), (_, part)| match part {
        Part::Write(write) => (count + 1, bytes + write.op.len()),
        Part::Read(logged) => (count + logged.keys.len(), bytes),
        Part::Ready(_) | Part::Report(_) | Part::Work(_) => (count, bytes),
    });
    keys_count > KEYS_COUNT_MAX || ops_bytes > OPS_BYTES_MAX
}

/// Handles the requests. Returns each with its database, or the limit that discards all of them.
/// The effects are there in either case.
fn parts(client: &mut Client, transaction: &Transaction) -> (Result<Vec<(Space, Part)>, CommandError>, Effects) {
    /// A report is made later, so it counts with about the size of a full `INFO`.
    const REPORT_BYTES: usize = 8 << 10;
    client.in_transaction_or_script = true;
    let mut effects = Effects::default();
    let mut ops_bytes = 0;
    let part = |request: &Vec<Bytes>| {
        let space = client.database;
        let resolved = catalog().resolve(request);
        match Part::of(client, resolved, &mut effects) {
            // The ops of `RESTORE` can be much larger than its request, so not all are kept.
            Ok(Part::Write(write)) if resolved.command.is_some_and(is_costly) => {
                effects.has_costly_op = true;
                ops_bytes += write.op.len();
                let is_kept = ops_bytes <= COMMAND_BYTES_MAX;
                Ok((space, if is_kept { Part::Write(write) } else { Part::Work(Item::Request(request.clone())) }))
            }
            Ok(Part::Ready(reply)) if resolved.command.is_some_and(takes_turns) => {
                Ok((space, Part::Ready(fit_reply(client, reply, &mut effects))))
            }
            Ok(Part::Report(_)) if !effects.reserve(client, REPORT_BYTES) => {
                Ok((space, Part::Ready(Frame::error(TOO_MANY_ELEMENTS))))
            }
            Ok(part) => Ok((space, part)),
            Err(limit) if limit.is_limit() && transaction.writes => Err(limit),
            Err(mistake) => Ok((space, Part::Ready(mistake.into_frame()))),
        }
    };
    let parts = transaction.requests.iter().map(part).collect();
    client.in_transaction_or_script = false;
    (parts, effects)
}

/// Encodes a large reply about the server, such as that of `COMMAND LIST`, or refuses it if it
/// exceeds the limit. A small one is always kept, because it may confirm a change.
fn fit_reply(client: &Client, reply: Frame, effects: &mut Effects) -> Frame {
    const SMALL_BYTES_MAX: usize = 1024;
    if reply.size_bytes() <= SMALL_BYTES_MAX {
        return reply;
    }
    let encoded = into_bytes(reply, client.protocol);
    if effects.reserve(client, encoded.len()) { Frame::Encoded(encoded) } else { Frame::error(TOO_MANY_ELEMENTS) }
}

fn into_bytes(reply: Frame, protocol: Protocol) -> Bytes {
    match reply {
        Frame::Encoded(bytes) => bytes,
        reply => reply.to_bytes(protocol),
    }
}

/// What the executor gets.
fn items(parts: Vec<(Space, Part)>, requests: &[Vec<Bytes>], effects: &Effects, protocol: Protocol) -> Vec<Item> {
    // A permission may be back when the job runs, so the executor makes such a refusal itself.
    let is_checked_again = |request: &[Bytes]| effects.has_refusal && Passenger::may_have(catalog().resolve(request));

    let mut items = Vec::with_capacity(parts.len());
    let mut selected = Space::ZERO;
    for ((space, part), request) in parts.into_iter().zip(requests) {
        if std::mem::replace(&mut selected, space) != space {
            items.push(Item::Database(space));
        }
        items.push(match part {
            Part::Ready(_) if is_checked_again(request) => Item::Request(request.clone()),
            Part::Ready(frame) => Item::Reply(into_bytes(frame, protocol)),
            Part::Report(report) => Item::Reply(report().to_bytes(protocol)),
            Part::Work(item) => item,
            Part::Write(..) | Part::Read(..) => Item::Request(request.clone()),
        });
    }
    items
}

fn read(mut parts: Vec<Part>, watched: Watches) -> Read {
    let costs = parts.iter_mut().map(|part| match part {
        Part::Read(LoggedRead { read, .. }) => (std::mem::replace(&mut read.cost, Cost::Fixed(0)), read.space),
        // It looks at the state, which must not be locked meanwhile.
        Part::Report(_) => (Cost::Fixed(QUICK_COST_MAX + 1), Space::ZERO),
        _ => (Cost::Fixed(0), Space::ZERO),
    });
    let costs: Vec<_> = costs.collect();
    let watched_count = watched.iter().len();
    let cost = Cost::measured(move |state, _| {
        costs.iter().map(|(cost, space)| cost.of(state, *space)).fold(watched_count, usize::saturating_add)
    });
    let tells_time = parts.iter().any(|part| matches!(part, Part::Read(logged) if logged.read.tells_time));
    let read = Read::new(cost, move |view| {
        if watched.tracked() == Tracked::Written || !watched.iter().all(|one| one.has_version_in(view.state())) {
            return Frame::NullArray;
        }
        Frame::Array(parts.into_iter().map(|part| part.read(view)).collect())
    });
    if tells_time { read.timed().of_state() } else { read.of_state() }
}

/// A command of a transaction.
enum Part {
    /// The command's reply is known already.
    Ready(Frame),
    Report(Report),
    Write(Write),
    /// A read, which is logged only if the transaction writes.
    Read(LoggedRead),
    /// The command has no op, and the executor runs it.
    Work(Item),
}

impl Part {
    /// Handles a request, and adds to the effects of its transaction.
    fn of(client: &mut Client, request: Request<'_>, effects: &mut Effects) -> Result<Part, CommandError> {
        let handled = dispatch(client, request);
        effects.has_tracked_script |= handled.has_tracked_script;
        effects.has_refusal |= handled.command.is_none();
        handled.action?.run(&mut Queued { request, effects }, client, request)
    }

    fn read(self, view: &CountedView<'_>) -> Frame {
        match self {
            Part::Ready(frame) => frame,
            Part::Report(report) => report(),
            Part::Read(logged) => logged.read.run(view),
            Part::Write(..) | Part::Work(_) => unreachable!("a transaction that only reads"),
        }
    }
}

/// The scope of a request in a transaction.
struct Queued<'a> {
    request: Request<'a>,
    effects: &'a mut Effects,
}

impl Scope for Queued<'_> {
    type Output = Result<Part, CommandError>;

    fn reply(&mut self, reply: Frame) -> Self::Output {
        Ok(Part::Ready(reply))
    }

    fn report(&mut self, report: Report) -> Self::Output {
        Ok(Part::Report(report))
    }

    fn write(&mut self, write: Write) -> Self::Output {
        Ok(Part::Write(write))
    }

    fn read(&mut self, read: Read) -> Self::Output {
        Ok(match read.keys(self.request) {
            Some(keys) => Part::Read(LoggedRead::new(read, keys)),
            None => Part::Work(Item::Request(self.request.args.to_vec())),
        })
    }

    fn execute(&mut self, mut work: Work) -> Self::Output {
        Ok(work.items.pop().map_or(Part::Ready(Frame::Null), Part::Work))
    }

    fn subscribe(&mut self, reply: Frame, before: Vec<Subscribed>) -> Self::Output {
        self.effects.subscribed_before.extend(before);
        self.reply(reply)
    }

    fn session(&mut self, _: SessionAction) -> Self::Output {
        self.reply(not_allowed())
    }

    fn refuse(&mut self, error: CommandError) -> Self::Output {
        Err(error)
    }
}

/// The reply to a command that takes part in no transaction.
pub(crate) fn not_allowed() -> Frame {
    Frame::error("ERR Command not allowed inside a transaction")
}

fn write(
    mut parts: Vec<Part>,
    watched: &Watches,
    elements_cost: Option<usize>,
    node: Arc<Node>,
) -> Result<Write, CommandError> {
    let conditions = watched.iter().map(|watched| unchanged(watched.space, &watched.key, watched.version)).collect();
    let mut ops = Vec::new();
    let mut choices = Choices::default();
    for part in &parts {
        match part {
            Part::Ready(_) | Part::Report(_) => choices.add_part(None, ops.len()),
            Part::Write(write) => {
                ops.push(Op::decode(&write.op)?);
                choices.add_part(Some(&write.op), ops.len());
                choices.receivers_count = choices.receivers_count.or(write.choices.receivers_count);
            }
            Part::Read(read) => {
                ops.extend(read.ops());
                choices.add_part(None, ops.len());
            }
            Part::Work(_) => unreachable!("the executor runs such a transaction"),
        }
    }
    let failure = Failure::GoOnWithinLimits;
    let op = Op::Transaction { conditions, then: ops, otherwise: Vec::new(), failure }.encode()?.into();
    // The replies do not need the ops, which may be large.
    for part in &mut parts {
        if let Part::Write(write) = part {
            write.op = Bytes::new();
        }
    }
    Ok(Write { op, reply: Box::new(move |outcome| replies(parts, outcome, &node)), elements_cost, choices })
}

fn replies(parts: Vec<Part>, outcome: Outcome, node: &Node) -> Frame {
    let outcomes = match outcome {
        Outcome::Transaction { held: true, outcomes } => outcomes,
        Outcome::Transaction { held: false, .. } => return Frame::NullArray,
        limit @ (Outcome::OutOfMemory | Outcome::SpaceFull(_) | Outcome::Failed { .. }) => {
            return errors::aborted(reply_to_write(limit));
        }
        refused => return reply_to_write(refused),
    };
    let mut outcomes = outcomes.into_iter();
    let mut copied_bytes = 0;
    let reply = |part| match part {
        Part::Ready(frame) => frame,
        Part::Report(report) => report(),
        Part::Write(write) => (write.reply)(outcomes.next().unwrap_or(Outcome::Invalid)),
        Part::Read(read) => {
            let reply = read.reply_from(&mut outcomes, node, copied_bytes);
            copied_bytes += reply.owned_bytes();
            reply
        }
        Part::Work(_) => unreachable!("the executor runs such a transaction"),
    };
    Frame::Array(parts.into_iter().map(reply).collect())
}
