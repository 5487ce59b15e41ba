//! Commands on lists.

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::values::End;
use kv_store::values::list::{ListOp, ListRef};
use kv_store::values::ranks_between;
use kv_store::{Kind, Op, Outcome};

use super::{
    COUNT, DESTINATION, KEY, KEYS_COUNT, LINEAR, LIST, MultiPop, PER_ELEMENT, PER_RANGE, Popped, START, STOP, at_least,
    bulk, cost_of_up_to, count, encoded_array, end, read, reply_to_pop, signed_count, slices, span,
};
use crate::command::args::Arguments;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE, REMOVE_FAST, WRITE, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(super) const ENDS: [&str; 2] = ["LEFT", "RIGHT"];

const LEFT_OR_RIGHT: &[Argument] = &[Argument::word("left", "LEFT"), Argument::word("right", "RIGHT")];
pub(super) const WHERE: Argument = Argument::one_of("where", LEFT_OR_RIGHT);
pub(super) const WHERE_FROM: Argument = Argument::one_of("wherefrom", LEFT_OR_RIGHT);
pub(super) const WHERE_TO: Argument = Argument::one_of("whereto", LEFT_OR_RIGHT);
pub(super) const SOURCE: Argument = Argument::key("source");
const SIDE: Argument =
    Argument::one_of("where", &[Argument::word("before", "BEFORE"), Argument::word("after", "AFTER")]);
const ELEMENT: Argument = Argument::string("element");
const INDEX: Argument = Argument::integer("index");

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "lpush",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        complexity: PER_ELEMENT,
        summary: "Prepends elements.",
        arguments: &[KEY, ELEMENT.multiple()],
        run: |_, request| push(request, End::Front, false),
        ..LIST
    },
    Command {
        name: "rpush",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        complexity: PER_ELEMENT,
        summary: "Appends elements.",
        arguments: &[KEY, ELEMENT.multiple()],
        run: |_, request| push(request, End::Back, false),
        ..LIST
    },
    Command {
        name: "lpushx",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        since: "2.2.0",
        complexity: PER_ELEMENT,
        summary: "Prepends elements only if the list exists.",
        arguments: &[KEY, ELEMENT.multiple()],
        run: |_, request| push(request, End::Front, true),
        ..LIST
    },
    Command {
        name: "rpushx",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        since: "2.2.0",
        complexity: PER_ELEMENT,
        summary: "Appends elements only if the list exists.",
        arguments: &[KEY, ELEMENT.multiple()],
        run: |_, request| push(request, End::Back, true),
        ..LIST
    },
    Command {
        name: "lpop",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        complexity: PER_ELEMENT,
        summary: "Removes and returns the first elements.",
        arguments: &[KEY, COUNT.optional()],
        run: |_, request| pop(request, "lpop", End::Front),
        ..LIST
    },
    Command {
        name: "rpop",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        complexity: PER_ELEMENT,
        summary: "Removes and returns the last elements.",
        arguments: &[KEY, COUNT.optional()],
        run: |_, request| pop(request, "rpop", End::Back),
        ..LIST
    },
    Command {
        name: "lmpop",
        arity: -4,
        flags: REMOVE,
        keys: Keys::counted(keys::TAKE, 1),
        since: "7.0.0",
        complexity: PER_ELEMENT,
        summary: "Pops elements from the first of several lists that exists.",
        arguments: &[KEYS_COUNT, KEY.multiple(), WHERE, COUNT.after("COUNT").optional()],
        run: pop_from_any,
        ..LIST
    },
    Command {
        name: "lmove",
        arity: 5,
        flags: WRITE,
        keys: Keys::one(keys::TAKE).then(keys::INSERT, 2, 2),
        since: "6.2.0",
        summary: "Moves an element from an end of one list to an end of another.",
        arguments: &[SOURCE, DESTINATION.at(1), WHERE_FROM, WHERE_TO],
        run: |_, request| Action::write(&move_op(request, end(&request[3], ENDS)?, end(&request[4], ENDS)?), moved),
        ..LIST
    },
    Command {
        name: "rpoplpush",
        arity: 3,
        flags: WRITE,
        keys: Keys::one(keys::TAKE).then(keys::INSERT, 2, 2),
        since: "1.2.0",
        summary: "Moves the last element of one list to the front of another.",
        arguments: &[SOURCE, DESTINATION.at(1)],
        run: |_, request| Action::write(&move_op(request, End::Back, End::Front), moved),
        ..LIST
    },
    Command {
        name: "lset",
        arity: 4,
        flags: WRITE,
        keys: Keys::one(keys::CHANGE),
        summary: "Replaces the element at an index.",
        arguments: &[KEY, INDEX, ELEMENT],
        run: replace,
        ..LIST
    },
    Command {
        name: "linsert",
        arity: 5,
        flags: WRITE,
        keys: Keys::one(keys::INSERT),
        since: "2.2.0",
        complexity: LINEAR,
        summary: "Inserts an element before or after another one.",
        arguments: &[KEY, SIDE, Argument::string("pivot"), ELEMENT],
        run: insert,
        ..LIST
    },
    Command {
        name: "lrem",
        arity: 4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        complexity: LINEAR,
        summary: "Removes elements that equal a value.",
        arguments: &[KEY, COUNT, ELEMENT],
        run: remove,
        ..LIST
    },
    Command {
        name: "ltrim",
        arity: 4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        complexity: "O(log n) for each element removed",
        summary: "Removes the elements outside a range.",
        arguments: &[KEY, START, STOP],
        run: trim,
        ..LIST
    },
    Command {
        name: "llen",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        summary: "Returns the length of a list.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::List),
        ..LIST
    },
    Command {
        name: "lindex",
        arity: 3,
        flags: READ,
        summary: "Returns the element at an index.",
        arguments: &[KEY, INDEX],
        run: get,
        ..LIST
    },
    Command {
        name: "lrange",
        arity: 4,
        flags: READ,
        complexity: PER_RANGE,
        summary: "Returns a range of elements.",
        arguments: &[KEY, START, STOP],
        run: range,
        ..LIST
    },
    Command {
        name: "lpos",
        arity: -3,
        flags: READ,
        since: "6.0.6",
        complexity: LINEAR,
        summary: "Returns the indexes of elements that equal a value.",
        arguments: &[
            KEY,
            ELEMENT,
            Argument::integer("rank").after("RANK").optional(),
            Argument::integer("num-matches").after("COUNT").optional(),
            Argument::integer("len").after("MAXLEN").optional(),
        ],
        run: positions,
        ..LIST
    },
];

fn push(request: &[Bytes], end: End, if_present: bool) -> Result<Action, CommandError> {
    Action::write(&ListOp::Push { end, values: slices(&request[2..]), if_present }.on(&request[1]), reply_to_write)
}

fn pop(request: &[Bytes], name: &'static str, end: End) -> Result<Action, CommandError> {
    let op = |count| pop_op(&MultiPop { keys: &request[1..2], end, count });
    match &request[2..] {
        [] => Action::write(&op(1), moved),
        [wanted] => Action::write(&op(count(wanted)?), |outcome| {
            reply_to_pop(outcome, Frame::NullArray, |popped| Frame::Array(popped.all()))
        }),
        _ => Err(CommandError::Arity(name)),
    }
}

fn pop_from_any(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let pop = MultiPop::read(&request[1..], ENDS)?;
    Action::write(&pop_op(&pop), pop.reply())
}

pub(super) fn pop_op<'a>(pop: &MultiPop<'a>) -> Op<'a> {
    ListOp::Pop { end: pop.end, count: pop.count, others: slices(&pop.keys[1..]) }.on(&pop.keys[0])
}

pub(super) fn move_op(request: &[Bytes], from: End, to: End) -> Op<'_> {
    ListOp::Move { from, target: &request[2], to }.on(&request[1])
}

/// The reply to an op that takes one element.
pub(super) fn moved(outcome: Outcome) -> Frame {
    reply_to_pop(outcome, Frame::Null, Popped::first)
}

fn replace(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let index = match integer(&request[2]) {
        Ok(index) => index,
        // As in Redis, the key is looked at before the index.
        Err(error) => {
            return read(&request[1], 1, |stored| {
                Ok(if ListRef::of(stored)?.is_empty() { reply_to_write(Outcome::NoSource) } else { error.into_frame() })
            });
        }
    };
    Action::write(&ListOp::Replace { index, value: &request[3] }.on(&request[1]), |outcome| match outcome {
        Outcome::NotDone => Frame::error("ERR index out of range"),
        other => reply_to_write(other),
    })
}

fn insert(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = ListOp::Insert { side: end(&request[2], ["BEFORE", "AFTER"])?, pivot: &request[3], value: &request[4] };
    Action::write(&op.on(&request[1]), |outcome| match outcome {
        Outcome::NotDone => Frame::Integer(-1),
        other => reply_to_write(other),
    })
}

fn remove(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (from, count) = match integer(&request[2])? {
        0 => (End::Front, u64::MAX),
        count => (if count < 0 { End::Back } else { End::Front }, count.unsigned_abs()),
    };
    Action::write(&ListOp::Remove { from, count, value: &request[3] }.on(&request[1]), reply_to_write)
}

fn trim(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = ListOp::Trim { first: integer(&request[2])?, last: integer(&request[3])? };
    Action::write(&op.on(&request[1]), reply_to_write)
}

fn get(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let index = integer(&request[2]);
    read(&request[1], 1, |stored| {
        Ok(match (ListRef::of(stored)?, index) {
            (list, Ok(index)) => list.get(index).map_or(Frame::Null, bulk),
            (list, Err(_)) if list.is_empty() => Frame::Null,
            (_, Err(error)) => error.into_frame(),
        })
    })
}

fn range(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let first = integer(&request[2])?;
    let last = integer(&request[3])?;
    let needs_frames = client.in_transaction_or_script;
    read(&request[1], cost_of_up_to(&request[1], span(first, last)), move |stored| {
        let list = ListRef::of(stored)?;
        let elements = list.range(ranks_between(first, last, list.len()));
        Ok(if needs_frames {
            Frame::Array(elements.map(bulk).collect())
        } else {
            encoded_array(elements, Frame::encode_bulk)
        })
    })
}

const RANK_IS_ZERO: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                            negative to start from the end of the list";

fn positions(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut rank = 1;
    let mut count = None;
    let mut visited = 0;
    let mut options = Arguments::new(&request[3..]);
    while let Some(option) = options.keyword() {
        let value = options.value()?;
        match option.upper() {
            b"RANK" => {
                rank = Some(signed_count(value)?).filter(|rank| *rank != 0).ok_or(CommandError::other(RANK_IS_ZERO))?
            }
            b"COUNT" => count = Some(at_least(0, value, "ERR COUNT can't be negative")?),
            b"MAXLEN" => visited = at_least(0, value, "ERR MAXLEN can't be negative")?,
            _ => return Err(CommandError::Syntax),
        }
    }
    let unless_zero = |count: u64| usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
    let wanted = request[2].clone();
    let visited = unless_zero(visited);
    read(&request[1], cost_of_up_to(&request[1], visited as u64), move |stored| {
        let elements = ListRef::of(stored)?.ranked_from(if rank < 0 { End::Back } else { End::Front }).take(visited);
        let equal = elements.filter(|(_, element)| *element == wanted).map(|(index, _)| Frame::count(index));
        let mut found = equal.skip(unless_zero(rank.unsigned_abs()) - 1);
        Ok(match count {
            Some(count) => Frame::Array(found.take(unless_zero(count)).collect()),
            None => found.next().unwrap_or(Frame::Null),
        })
    })
}
