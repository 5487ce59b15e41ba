//! Pops that wait for an element.
//!
//! A client waits on its own node, which logs nothing meanwhile. When that node has applied an
//! element, and it is the client's [turn](crate::node::waiters), it submits an ordinary pop. If
//! another node's client was faster, it waits again. So a pop happens at most once, like any write.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::poll;
use kv_store::{End, Kind, Op, Outcome};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    COUNT, DESTINATION, KEY, KEYS_COUNT, LIST, MultiPop, PER_ELEMENT, SORTED_SET, end, list, parse_score, reply_to_pop,
    sorted_set,
};
use crate::command::table::Command;
use crate::command::{Action, catalog, check_rights};
use crate::node::client::Client;
use crate::node::connections::{Connection, UNBLOCKED, Unblocked};
use crate::node::errors::read_error;
use crate::node::waiters::{Claim, Wanted};
use crate::resp::Frame;
use crate::spec::Flags;
use crate::spec::flags::{REMOVE_FAST, WRITE};
use crate::spec::keys::{self, Keys};
use crate::spec::{Argument, CommandError};

const BLOCKING: Flags = Flags::WRITE.union(Flags::BLOCKING);
const TIMEOUT: Argument = Argument::double("timeout");

/// How often a waiting client makes sure that its node still follows a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "blpop",
        arity: -3,
        flags: BLOCKING,
        keys: Keys::up_to(keys::TAKE, -2),
        since: "2.0.0",
        summary: "Pops the first element of a list, or waits for one.",
        arguments: &[KEY.multiple(), TIMEOUT],
        run: |client, request| pop_one(client, request, Kind::List, End::Front),
        ..LIST
    },
    Command {
        name: "brpop",
        arity: -3,
        flags: BLOCKING,
        keys: Keys::up_to(keys::TAKE, -2),
        since: "2.0.0",
        summary: "Pops the last element of a list, or waits for one.",
        arguments: &[KEY.multiple(), TIMEOUT],
        run: |client, request| pop_one(client, request, Kind::List, End::Back),
        ..LIST
    },
    Command {
        name: "blmpop",
        arity: -5,
        flags: BLOCKING,
        keys: Keys::counted(keys::TAKE, 2),
        since: "7.0.0",
        complexity: PER_ELEMENT,
        summary: "Pops elements from one of several lists, or waits for one.",
        arguments: &[TIMEOUT, KEYS_COUNT, KEY.multiple(), list::WHERE, COUNT.after("COUNT").optional()],
        run: |client, request| pop_many(client, request, Kind::List, list::ENDS),
        ..LIST
    },
    Command {
        name: "blmove",
        arity: 6,
        flags: BLOCKING.union(WRITE),
        keys: Keys::one(keys::TAKE).then(keys::INSERT, 2, 2),
        since: "6.2.0",
        summary: "Moves an element to another list, or waits for one.",
        arguments: &[list::SOURCE, DESTINATION.at(1), list::WHERE_FROM, list::WHERE_TO, TIMEOUT],
        run: |client, request| move_one(client, request, end(&request[3], list::ENDS)?, end(&request[4], list::ENDS)?),
        ..LIST
    },
    Command {
        name: "brpoplpush",
        arity: 4,
        flags: BLOCKING.union(WRITE),
        keys: Keys::one(keys::TAKE).then(keys::INSERT, 2, 2),
        since: "2.2.0",
        summary: "Moves the last element to the front of another list, or waits for one.",
        arguments: &[list::SOURCE, DESTINATION.at(1), TIMEOUT],
        run: |client, request| move_one(client, request, End::Back, End::Front),
        ..LIST
    },
    Command {
        name: "bzpopmin",
        arity: -3,
        flags: BLOCKING.union(REMOVE_FAST),
        keys: Keys::up_to(keys::TAKE, -2),
        since: "5.0.0",
        summary: "Pops the member with the lowest score, or waits for one.",
        arguments: &[KEY.multiple(), TIMEOUT],
        run: |client, request| pop_one(client, request, Kind::SortedSet, End::Front),
        ..SORTED_SET
    },
    Command {
        name: "bzpopmax",
        arity: -3,
        flags: BLOCKING.union(REMOVE_FAST),
        keys: Keys::up_to(keys::TAKE, -2),
        since: "5.0.0",
        summary: "Pops the member with the highest score, or waits for one.",
        arguments: &[KEY.multiple(), TIMEOUT],
        run: |client, request| pop_one(client, request, Kind::SortedSet, End::Back),
        ..SORTED_SET
    },
    Command {
        name: "bzmpop",
        arity: -5,
        flags: BLOCKING,
        keys: Keys::counted(keys::TAKE, 2),
        since: "7.0.0",
        complexity: PER_ELEMENT,
        summary: "Pops members from one of several sorted sets, or waits for one.",
        arguments: &[TIMEOUT, KEYS_COUNT, KEY.multiple(), sorted_set::WHERE, COUNT.after("COUNT").optional()],
        run: |client, request| pop_many(client, request, Kind::SortedSet, sorted_set::ENDS),
        ..SORTED_SET
    },
];

fn pop_op<'a>(pop: &MultiPop<'a>, kind: Kind) -> Op<'a> {
    if kind == Kind::List { list::pop_op(pop) } else { sorted_set::pop_op(pop) }
}

fn pop_one(client: &Client, request: &[Bytes], kind: Kind, end: End) -> Result<Action, CommandError> {
    let (timeout, keys) = request[1..].split_last().ok_or(CommandError::Syntax)?;
    let (pop, names) = (MultiPop { keys, end, count: 1 }, keys.to_vec());
    wait(client, request, timeout, (&pop, kind), pop_op(&pop, kind), move |outcome| {
        reply_to_pop(outcome, Frame::NullArray, |popped| {
            let items = [names[popped.key].clone()].into_iter().chain(popped.elements).map(Frame::Bulk);
            Frame::Array(items.chain(popped.scores.into_iter().map(super::double)).collect())
        })
    })
}

fn pop_many(client: &Client, request: &[Bytes], kind: Kind, ends: [&str; 2]) -> Result<Action, CommandError> {
    let pop = MultiPop::read(&request[2..], ends)?;
    wait(client, request, &request[1], (&pop, kind), pop_op(&pop, kind), pop.reply())
}

fn move_one(client: &Client, request: &[Bytes], from: End, to: End) -> Result<Action, CommandError> {
    let (pop, timeout) = (MultiPop { keys: &request[1..2], end: from, count: 1 }, &request[request.len() - 1]);
    wait(client, request, timeout, (&pop, Kind::List), list::move_op(request, from, to), list::moved)
}

/// The end of a timeout in seconds; `None` if it has none.
fn deadline(timeout: &[u8]) -> Result<Option<Instant>, CommandError> {
    let seconds = parse_score(timeout).ok_or(CommandError::other("ERR timeout is not a float or out of range"))?;
    match (seconds.get() * 1000.0).ceil() {
        0.0 => Ok(None),
        ..0.0 => Err(CommandError::other("ERR timeout is negative")),
        ms if ms >= i64::MAX as f64 => Err(CommandError::other("ERR timeout is out of range")),
        ms => Ok(Instant::now().checked_add(Duration::from_millis(ms as u64))),
    }
}

/// Submits `op` once one of the keys has an element. In a transaction or script, it does not wait.
fn wait(
    client: &Client,
    request: &[Bytes],
    timeout: &[u8],
    (pop, kind): (&MultiPop<'_>, Kind),
    op: Op<'_>,
    reply: impl FnOnce(Outcome) -> Frame + Send + 'static,
) -> Result<Action, CommandError> {
    let until = deadline(timeout)?;
    if client.is_executing {
        return Action::write(&op, reply);
    }
    // Copies, because a slice would keep the whole input buffer in memory.
    let copy = |arguments: &[Bytes]| arguments.iter().map(|argument| Bytes::copy_from_slice(argument)).collect();
    let mut waiter = Waiter {
        op: op.in_space(client.database).encode()?.into(),
        wanted: Wanted { space: client.database, keys: copy(pop.keys), kind, count: pop.count },
        until,
        request: copy(request),
        connection: Arc::clone(&client.connection),
        client: Client::in_name_of(client.login.clone(), Arc::clone(&client.users), Arc::clone(&client.node)),
    };
    Action::later(async move {
        Ok(match waiter.pop().await {
            Ok(Outcome::NotDone) => Frame::NullArray,
            Ok(outcome) => reply(outcome),
            Err(refusal) => refusal,
        })
    })
}

struct Waiter {
    op: Bytes,
    wanted: Wanted,
    until: Option<Instant>,
    request: Vec<Bytes>,
    connection: Arc<Connection>,
    /// Has the user and the permissions of the connection.
    client: Client,
}

/// Why a wait has ended.
enum Woken {
    Turn(Claim),
    Timeout,
    Unblocked,
}

impl Waiter {
    /// The outcome of the pop; `NotDone` if the wait has ended without an element.
    async fn pop(&mut self) -> Result<Outcome, Frame> {
        let node = Arc::clone(&self.client.node);
        // A pop needs no barrier, because the log decides. Finding nothing does.
        let mut is_current = self.wanted.first_kind(&node).is_none();
        if is_current {
            self.catch_up().await?;
        }
        if self.wanted.first_kind(&node).is_some_and(|kind| kind != self.wanted.kind) {
            match self.submit().await? {
                Outcome::NotDone => {}
                outcome => return Ok(outcome),
            }
        }
        // A client that has left during the barrier must not take what was pushed meanwhile.
        let mut is_first = !(is_current && self.connection.is_ending());
        loop {
            let claim = match self.wait(std::mem::take(&mut is_first)).await? {
                Woken::Turn(claim) => claim,
                Woken::Unblocked => return Ok(Outcome::NotDone),
                Woken::Timeout => {
                    if !is_current {
                        self.catch_up().await?;
                    }
                    // It may have been waiting only for its turn.
                    let has_element =
                        self.wanted.first_kind(&node) == Some(self.wanted.kind) && node.pause.paused().is_none();
                    return if has_element { self.submit().await } else { Ok(Outcome::NotDone) };
                }
            };
            match self.submit().await? {
                // The claim lasts until this node sees that the element is gone.
                Outcome::NotDone => self.catch_up().await?,
                outcome => return Ok(outcome),
            }
            drop(claim);
            is_current = true;
        }
    }

    /// The first time, an element that is there is taken even if the client's input has ended.
    async fn wait(&self, is_first: bool) -> Result<Woken, Frame> {
        let node = &self.client.node;
        let mut turn = pin!(async {
            let claim = node.wait_for_turn(&self.wanted).await;
            while node.pause.paused().is_some() {
                node.pause.changed().await;
            }
            claim
        });
        if is_first && let Poll::Ready(claim) = poll!(&mut turn) {
            return Ok(Woken::Turn(claim));
        }
        let unblocked = self.connection.block();
        let cut_off = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                if let Err(refusal) = self.catch_up().await {
                    return refusal;
                }
            }
        };
        tokio::select! {
            biased;
            how = unblocked => if matches!(how, Ok(Unblocked::Error)) { Err(Frame::error(UNBLOCKED)) } else { Ok(Woken::Unblocked) },
            () = sleep_until(self.until.unwrap_or_else(Instant::now)), if self.until.is_some() => Ok(Woken::Timeout),
            claim = turn => Ok(Woken::Turn(claim)),
            refusal = cut_off => Err(refusal),
        }
    }

    async fn catch_up(&self) -> Result<(), Frame> {
        let node = &self.client.node;
        node.backend.barrier().await.map(drop).map_err(|error| read_error(node, error))
    }

    /// Submits the pop, if the user may still send it.
    async fn submit(&mut self) -> Result<Outcome, Frame> {
        let node = Arc::clone(&self.client.node);
        loop {
            match node.submit(vec![self.op.clone()], self.client.users.version).await.remove(0)? {
                Outcome::OtherRules => node.learn_users().await,
                outcome => return Ok(outcome),
            };
            self.client.follow_users();
            if self.client.is_locked || self.client.is_removed() {
                return Err(CommandError::NoPassword.into_frame());
            }
            check_rights(&self.client, catalog().resolve(&self.request)).map_err(CommandError::into_frame)?;
        }
    }
}
