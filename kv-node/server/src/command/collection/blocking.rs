//! Pops that [wait](crate::command::blocked) for an element.

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::values::{End, ParkOp};
use kv_store::{Kind, Op, Outcome};

use super::{
    COUNT, DESTINATION, KEY, KEYS_COUNT, LIST, MultiPop, PER_ELEMENT, SORTED_SET, end, list, parse_score, reply_to_pop,
    slices, sorted_set,
};
use crate::blocking::waiters::Wanted;
use crate::clients::tickets::ParkingTicket;
use crate::command::Action;
use crate::command::blocked::{Blocked, copies, deadline};
use crate::command::spec::flags::{REMOVE_FAST, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::WAIT_CUT_SHORT;

const BLOCKING: Flags = Flags::WRITE.union(Flags::BLOCKING);
const TIMEOUT: Argument = Argument::double("timeout");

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
    let pop = MultiPop { keys, end, count: 1 };
    let names = copies(keys);
    wait(client, request, timeout, (&pop, kind), None, move |outcome| {
        reply_to_pop(outcome, Frame::NullArray, |popped| {
            let items = [names[popped.key].clone()].into_iter().chain(popped.elements).map(Frame::Bulk);
            Frame::Array(items.chain(popped.scores.into_iter().map(super::double)).collect())
        })
    })
}

fn pop_many(client: &Client, request: &[Bytes], kind: Kind, ends: [&str; 2]) -> Result<Action, CommandError> {
    let pop = MultiPop::read(&request[2..], ends)?;
    wait(client, request, &request[1], (&pop, kind), None, pop.reply())
}

fn move_one(client: &Client, request: &[Bytes], from: End, to: End) -> Result<Action, CommandError> {
    let pop = MultiPop { keys: &request[1..2], end: from, count: 1 };
    let timeout = &request[request.len() - 1];
    wait(client, request, timeout, (&pop, Kind::List), Some(list::move_op(request, from, to)), list::moved)
}

/// Pops once one of the keys has an element, or submits `moving` then. In a transaction or script,
/// it does not wait.
fn wait(
    client: &Client,
    request: &[Bytes],
    timeout: &[u8],
    (pop, kind): (&MultiPop<'_>, Kind),
    moving: Option<Op<'_>>,
    reply: impl FnOnce(Outcome) -> Frame + Send + 'static,
) -> Result<Action, CommandError> {
    let seconds = parse_score(timeout).ok_or(CommandError::other("ERR timeout is not a float or out of range"))?;
    let until = deadline((seconds.get() * 1000.0).ceil() as i64)?;
    // An element that is moved stays stored anyway.
    let needs_ticket = moving.is_none() && !client.in_transaction_or_script;
    let ticket =
        if needs_ticket { client.node.parking.ticket(client.login.user.clone(), &client.connection) } else { None };
    let parks_as = ticket.as_ref().map(|ticket| &ticket.name).or(client.parks_as.as_ref());
    let op = match (moving, parks_as) {
        (Some(op), _) => op,
        (None, None) => pop_op(pop, kind),
        (None, Some(name)) => {
            let others = slices(&pop.keys[1..]);
            ParkOp::Pop { name, kind, end: pop.end, count: pop.count, others }.on(&pop.keys[0])
        }
    };
    if client.in_transaction_or_script {
        return Action::write(&op, reply);
    }
    let op = op.in_space(client.database).encode()?.into();
    let wanted = Wanted {
        space: client.database,
        keys: copies(pop.keys),
        kind,
        group: Bytes::new(),
        count: pop.count,
        claims_idle_ms: None,
    };
    let mut blocked = Blocked::new(client, request, until);
    blocked.parks_as = parks_as.cloned();
    Action::wait(async move {
        // Its elements would only return, and be delivered twice.
        if ticket.as_ref().is_some_and(ParkingTicket::is_at_least_once) && blocked.connection.is_ended_by_node() {
            ticket.into_iter().for_each(ParkingTicket::discard);
            return Ok(Frame::Refused(WAIT_CUT_SHORT));
        }
        let taken = blocked.take(&wanted, &op).await;
        match (&taken, ticket) {
            (Ok(taken), ticket) if taken.has_popped() => *blocked.connection.ticket.lock() = ticket,
            // If the pop is executed after all, its elements return. So the client may repeat it.
            (Err(refusal), Some(_)) if refusal.is_unknown() && blocked.is_closed_when_unavailable() => {
                return Ok(Frame::Refused(WAIT_CUT_SHORT));
            }
            (Err(refusal), _) if refusal.is_unknown() => {}
            (_, ticket) => ticket.into_iter().for_each(ParkingTicket::discard),
        }
        Ok(taken.map_or_else(|refusal| refusal, |taken| taken.into_reply(reply)))
    })
}
