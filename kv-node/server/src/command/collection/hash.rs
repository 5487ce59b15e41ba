//! Commands on hashes.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::hash::{HashOp, HashRef};
use kv_store::{Kind, Outcome};

use super::random::{self, Sample};
use super::{COUNT, KEY, LINEAR, PER_ELEMENT, PER_RANGE, RANDOM, UNORDERED, bulk, cost_of, read, scan, slices};
use crate::command::read::TOO_MANY_ELEMENTS;
use crate::command::spec::flags::{READ, READ_FAST, REMOVE_FAST, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Group};
use crate::command::string::numbers::{OUT_OF_RANGE, decimal};
use crate::command::table::Command;
use crate::command::{Action, CountedView, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(super) const HASH: Command = Command { group: Group::Hash, ..super::COLLECTION };

const FIELD: Argument = Argument::string("field");
const VALUE: Argument = Argument::string("value");
const DATA: Argument = Argument::block("data", &[FIELD, VALUE]).multiple();
const WITH_VALUES: Argument = Argument::word("withvalues", "WITHVALUES").optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "hset",
        arity: -4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        since: "2.0.0",
        complexity: PER_ELEMENT,
        summary: "Sets fields, and returns how many are new.",
        arguments: &[KEY, DATA],
        run: |_, request| set(request, "hset", false, reply_to_write),
        ..HASH
    },
    Command {
        name: "hmset",
        arity: -4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        since: "2.0.0",
        complexity: PER_ELEMENT,
        summary: "Sets fields.",
        arguments: &[KEY, DATA],
        run: |_, request| set(request, "hmset", false, ok_if_counted),
        ..HASH
    },
    Command {
        name: "hsetnx",
        arity: 4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::INSERT),
        since: "2.0.0",
        summary: "Sets a field only if it does not exist.",
        arguments: &[KEY, FIELD, VALUE],
        run: |_, request| set(request, "hsetnx", true, reply_to_write),
        ..HASH
    },
    Command {
        name: "hdel",
        arity: -3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK),
        since: "2.0.0",
        complexity: PER_ELEMENT,
        summary: "Deletes fields.",
        arguments: &[KEY, FIELD.multiple()],
        run: |_, request| {
            Action::write(&HashOp::Remove { fields: slices(&request[2..]) }.on(&request[1]), reply_to_write)
        },
        ..HASH
    },
    Command {
        name: "hincrby",
        arity: 4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::READ_AND_CHANGE),
        since: "2.0.0",
        summary: "Increments the integer in a field.",
        arguments: &[KEY, FIELD, Argument::integer("increment")],
        run: increment,
        ..HASH
    },
    Command {
        name: "hincrbyfloat",
        arity: 4,
        flags: WRITE_FAST,
        keys: Keys::one(keys::READ_AND_CHANGE),
        since: "2.6.0",
        summary: "Increments the decimal number in a field.",
        arguments: &[KEY, FIELD, Argument::double("increment")],
        run: increment_decimal,
        ..HASH
    },
    Command {
        name: "hget",
        arity: 3,
        flags: READ_FAST,
        since: "2.0.0",
        summary: "Returns the value of a field.",
        arguments: &[KEY, FIELD],
        run: |_, request| read_field(request, |value| value.map_or(Frame::Null, bulk)),
        ..HASH
    },
    Command {
        name: "hexists",
        arity: 3,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        since: "2.0.0",
        summary: "Returns whether a field exists.",
        arguments: &[KEY, FIELD],
        run: |_, request| read_field(request, |value| Frame::Integer(value.is_some().into())),
        ..HASH
    },
    Command {
        name: "hstrlen",
        arity: 3,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        since: "3.2.0",
        summary: "Returns the length of a field's value.",
        arguments: &[KEY, FIELD],
        run: |_, request| read_field(request, |value| Frame::count(value.map_or(0, <[u8]>::len))),
        ..HASH
    },
    Command {
        name: "hmget",
        arity: -3,
        flags: READ_FAST,
        since: "2.0.0",
        complexity: PER_ELEMENT,
        summary: "Returns the values of fields.",
        arguments: &[KEY, FIELD.multiple()],
        run: get_many,
        ..HASH
    },
    Command {
        name: "hlen",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        since: "2.0.0",
        summary: "Returns the number of fields.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::Hash),
        ..HASH
    },
    Command {
        name: "hgetall",
        arity: 2,
        flags: READ,
        tips: UNORDERED,
        since: "2.0.0",
        complexity: LINEAR,
        summary: "Returns all fields and values.",
        arguments: &[KEY],
        run: get_all,
        ..HASH
    },
    Command {
        name: "hkeys",
        arity: 2,
        flags: READ,
        tips: UNORDERED,
        since: "2.0.0",
        complexity: LINEAR,
        summary: "Returns all fields.",
        arguments: &[KEY],
        run: |_, request| list(request, |field, _| bulk(field)),
        ..HASH
    },
    Command {
        name: "hvals",
        arity: 2,
        flags: READ,
        tips: UNORDERED,
        since: "2.0.0",
        complexity: LINEAR,
        summary: "Returns all values.",
        arguments: &[KEY],
        run: |_, request| list(request, |_, value| bulk(value)),
        ..HASH
    },
    Command {
        name: "hrandfield",
        arity: -2,
        flags: READ,
        tips: RANDOM,
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Returns random fields.",
        arguments: &[KEY, Argument::block("options", &[COUNT, WITH_VALUES]).optional()],
        differs: random::DIFFERS,
        run: random_fields,
        ..HASH
    },
    Command {
        name: "hscan",
        arity: -3,
        flags: READ,
        tips: RANDOM,
        since: "2.8.0",
        complexity: PER_RANGE,
        summary: "Iterates over fields and values.",
        arguments: &[KEY, scan::CURSOR, scan::MATCH, scan::COUNT, Argument::word("novalues", "NOVALUES").optional()],
        run: |client, request| scan::scan(client, request, &SCAN),
        ..HASH
    },
];

const SCAN: scan::Scan = scan::Scan {
    kind: Kind::Hash,
    names_only: Some(b"NOVALUES"),
    step: |stored, cursor, options| {
        let (found, next) = HashRef::of(stored)?.scan(cursor, options.count);
        Ok((options.items(found, |value| Some(bulk(value))), next))
    },
};

fn set(
    request: &[Bytes],
    name: &'static str,
    if_absent: bool,
    reply: fn(Outcome) -> Frame,
) -> Result<Action, CommandError> {
    let (pairs, []) = request[2..].as_chunks() else { return Err(CommandError::Arity(name)) };
    let fields = pairs.iter().map(|[field, value]| (&field[..], &value[..])).collect();
    Action::write(&HashOp::Set { fields, if_absent }.on(&request[1]), reply)
}

fn ok_if_counted(outcome: Outcome) -> Frame {
    if let Outcome::Count(_) = outcome { Frame::OK } else { reply_to_write(outcome) }
}

fn increment(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = HashOp::Increment { field: &request[2], by: integer(&request[3])? };
    Action::write(&op.on(&request[1]), |outcome| match outcome {
        Outcome::NotAnInteger => Frame::error("ERR hash value is not an integer"),
        other => reply_to_write(other),
    })
}

fn increment_decimal(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let op = HashOp::IncrementDecimal { field: &request[2], by: decimal(&request[3], "ERR value is NaN or Infinity")? };
    Action::write(&op.on(&request[1]), |outcome| match outcome {
        Outcome::NotANumber => Frame::error("ERR hash value is not a float"),
        Outcome::Overflow => Frame::error(OUT_OF_RANGE),
        other => reply_to_write(other),
    })
}

fn read_field(request: &[Bytes], reply: fn(Option<&[u8]>) -> Frame) -> Result<Action, CommandError> {
    let field = request[2].clone();
    read(&request[1], 1, move |stored| Ok(reply(HashRef::of(stored)?.get(&field))))
}

pub(super) fn get_many(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let fields = request[2..].to_vec();
    let bytes_max = client.node.options.request_bytes_max;
    read(&request[1], fields.len(), move |stored| {
        let hash = HashRef::of(stored)?;
        let values: Vec<_> = fields.iter().map(|field| hash.get(field)).collect();
        // A field may be named many times.
        if values.iter().flatten().map(|value| value.len()).sum::<usize>() > bytes_max {
            return Ok(Frame::error(TOO_MANY_ELEMENTS));
        }
        Ok(Frame::Array(values.into_iter().map(|value| value.map_or(Frame::Null, bulk)).collect()))
    })
}

fn get_all(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    read(&request[1], cost_of(&request[1..]), |stored| {
        Ok(Frame::Map(HashRef::of(stored)?.iter().map(|(field, value)| (bulk(field), bulk(value))).collect()))
    })
}

fn list(request: &[Bytes], item: fn(&[u8], &[u8]) -> Frame) -> Result<Action, CommandError> {
    read(&request[1], cost_of(&request[1..]), move |stored| {
        Ok(Frame::Array(HashRef::of(stored)?.iter().map(|(field, value)| item(field, value)).collect()))
    })
}

fn random_fields(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let sample = Sample::read(client, &request[2..], "WITHVALUES")?;
    read(&request[1], Sample::cost(sample, &request[1]), move |stored| {
        let hash = HashRef::of(stored)?;
        let by_rank = hash.by_rank();
        Ok(Sample::reply(sample, hash.len(), |rank| by_rank(rank).map(|(field, value)| (bulk(field), bulk(value)))))
    })
}

/// The value of a field; `None` also if the key has another type.
pub(in crate::command) fn field_of<'a>(view: &'a CountedView<'_>, key: &[u8], field: &[u8]) -> Option<&'a [u8]> {
    HashRef::of(view.get(key)).ok()?.get(field)
}
