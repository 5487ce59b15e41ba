//! Commands on values: `GET`, `MSET`, `APPEND` and others.

pub(super) mod bitfield;
pub(super) mod bits;
pub(super) mod conditional;
pub(super) mod lcs;
pub(super) mod numbers;
pub(super) mod put;

use bytes::Bytes;
use kv_node_resp::{Frame, FrameExt};
use kv_store::{Kind, Op, Outcome, PutManyCondition, StoredValueRef};

use super::table::Command;
use super::{Action, REDIS_VALUE_BYTES_MAX, Read, integer};
use crate::command::spec::flags::{READ, READ_FAST, WRITE, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Group};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(super) const READ_ONE: Command =
    Command { flags: READ_FAST, keys: Keys::ONE, group: Group::String, complexity: "O(log n)", ..Command::DEFAULT };
pub(super) const WRITE_ONE: Command = Command { flags: WRITE_FAST, keys: Keys::one(keys::READ_AND_CHANGE), ..READ_ONE };

pub(super) const KEY: Argument = Argument::key("key");
pub(super) const VALUE: Argument = Argument::string("value");

const RANGE: &[Argument] = &[KEY, Argument::integer("start"), Argument::integer("end")];
const PAIRS: &[Argument] = &[Argument::block("data", &[KEY, VALUE]).multiple()];

const GET_RANGE: Command = Command {
    arity: 4,
    flags: READ,
    complexity: "O(log n + length of the range)",
    arguments: RANGE,
    run: get_range,
    ..READ_ONE
};

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "get", arity: 2, summary: "Returns the value of a key.", arguments: &[KEY], run: get, ..READ_ONE },
    Command {
        name: "mget",
        arity: -2,
        keys: Keys::all(keys::READ),
        tips: &["request_policy:multi_shard"],
        complexity: "O(k log n) for k keys",
        summary: "Returns the values of several keys from one consistent state.",
        arguments: &[KEY.multiple()],
        run: mget,
        ..READ_ONE
    },
    Command {
        name: "mset",
        arity: -3,
        flags: WRITE,
        keys: Keys::pairs(keys::REPLACE),
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        since: "1.0.1",
        complexity: "O(k log n) for k keys",
        summary: "Sets several keys atomically.",
        arguments: PAIRS,
        run: |_, request| put_many("mset", request, PutManyCondition::Always, reply_to_write),
        ..WRITE_ONE
    },
    Command {
        name: "msetnx",
        arity: -3,
        flags: WRITE,
        keys: Keys::pairs(keys::CREATE),
        since: "1.0.1",
        complexity: "O(k log n) for k keys",
        summary: "Sets several keys atomically, unless any of them exists.",
        arguments: PAIRS,
        run: |_, request| put_many("msetnx", request, PutManyCondition::IfNonePresent, one_if_done),
        ..WRITE_ONE
    },
    Command {
        name: "append",
        arity: 3,
        keys: Keys::one(keys::INSERT),
        since: "2.0.0",
        complexity: "O(log n + length of the change)",
        summary: "Appends to a value, and returns its new length.",
        arguments: &[KEY, VALUE],
        run: |_, request| Action::write(&Op::Append { key: &request[1], value: &request[2] }, reply_to_write),
        ..WRITE_ONE
    },
    Command {
        name: "strlen",
        arity: 2,
        keys: Keys::one(keys::LOOK),
        since: "2.2.0",
        summary: "Returns the length of a value, in bytes.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::String),
        ..READ_ONE
    },
    Command {
        name: "getrange",
        since: "2.4.0",
        summary: "Returns a byte range of a value. Negative offsets count from the end.",
        ..GET_RANGE
    },
    Command { name: "substr", summary: "Older alias of GETRANGE.", ..GET_RANGE },
    Command {
        name: "setrange",
        arity: 4,
        flags: WRITE,
        keys: Keys::one(keys::CHANGE),
        since: "2.2.0",
        complexity: "O(log n + length of the change)",
        summary: "Overwrites a value from an offset on, and returns its new length.",
        arguments: &[KEY, Argument::integer("offset"), VALUE],
        run: set_range,
        ..WRITE_ONE
    },
];

pub(super) fn get(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    Ok(Action::read_string(&request[1], value_or_null))
}

fn mget(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let keys = request[1..].to_vec();
    Ok(Action::read(keys.len(), move |view| {
        // A key may be named many times.
        let mut left_bytes = view.copied_bytes_max;
        let fitting = keys.iter().map(|key| {
            let value = value_or_null(view.string(key).unwrap_or(None));
            left_bytes = left_bytes.checked_sub(value.owned_bytes())?;
            Some(value)
        });
        fitting.collect::<Option<_>>().map_or(Frame::error(super::read::TOO_MANY_ELEMENTS), Frame::Array)
    }))
}

fn value_or_null(stored: Option<StoredValueRef<'_>>) -> Frame {
    stored.map_or(Frame::Null, |stored| Frame::Bulk(stored.value_bytes()))
}

fn get_range(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let first = integer(&request[2])?;
    let last = integer(&request[3])?;
    let reply = |part: Option<StoredValueRef<'_>>| Frame::Bulk(part.map(|part| part.value_bytes()).unwrap_or_default());
    Ok(Action::Read(Read::of_part(key, (first, last), reply)))
}

fn set_range(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let offset = u64::try_from(integer(&request[2])?).map_err(|_| CommandError::other("ERR offset is out of range"))?;
    if !request[3].is_empty() && offset + request[3].len() as u64 > REDIS_VALUE_BYTES_MAX as u64 {
        return Ok(Action::Reply(reply_to_write(Outcome::TooLarge)));
    }
    Action::write(&Op::SetRange { key: &request[1], offset, value: &request[3] }, reply_to_write)
}

fn put_many(
    name: &'static str,
    request: &[Bytes],
    condition: PutManyCondition,
    reply: fn(Outcome) -> Frame,
) -> Result<Action, CommandError> {
    let (pairs, []) = request[1..].as_chunks::<2>() else { return Err(CommandError::Arity(name)) };
    let pairs = pairs.iter().map(|[key, value]| (&key[..], &value[..])).collect();
    Action::write(&Op::PutMany { pairs, condition }, reply)
}

/// The reply of commands that say by 1 or 0 whether they have done anything.
pub(super) fn one_if_done(outcome: Outcome) -> Frame {
    match outcome {
        Outcome::Done => Frame::Integer(1),
        Outcome::NotDone => Frame::Integer(0),
        other => reply_to_write(other),
    }
}
