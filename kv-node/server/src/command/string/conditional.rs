//! Commands of Redis 8 and Valkey 9 that write a string depending on its value.

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::limits::KEY_BYTES_MAX;
use kv_store::values::string::{BoundedIncrement, Comparison, ConditionalOp, Decimal};
use kv_store::{Expiry, Op, Outcome};

use super::numbers::{OUT_OF_RANGE, decimal};
use super::put::time_or;
use super::{KEY, VALUE, WRITE_ONE};
use crate::command::Action;
use crate::command::args::{Arguments, Keyword};
use crate::command::generic::expiry::Unit;
use crate::command::spec::flags::{READ_FAST, REMOVE_FAST};
use crate::command::spec::keys::{self, KeyFlags, Keys, Reach};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(super) const COMPARISONS: [Argument; 4] = [
    Argument::string("ifeq-value").after("IFEQ"),
    Argument::string("ifne-value").after("IFNE"),
    Argument::string("ifdeq-digest").after("IFDEQ"),
    Argument::string("ifdne-digest").after("IFDNE"),
];

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "delex",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK.union(KeyFlags::VARIABLE_FLAGS)),
        reach: Reach::KeysAs(|request| if request.len() > 2 { keys::SHRINK } else { keys::REMOVE }),
        since: "8.4.0",
        summary: "Deletes a key, optionally depending on its value.",
        arguments: &[KEY, Argument::one_of("condition", &COMPARISONS).optional()],
        run: delex,
        ..WRITE_ONE
    },
    Command {
        name: "delifeq",
        arity: 3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::REMOVE),
        since: "9.0.0",
        summary: "Deletes a key if it has this value.",
        arguments: &[KEY, VALUE],
        run: |_, request| delete_if(&request[1], Comparison::equal(&request[2]), reply_to_comparison),
        ..WRITE_ONE
    },
    Command {
        name: "digest",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::ONE,
        since: "8.4.0",
        complexity: "O(length of the value)",
        summary: "Returns the XXH3 hash of a string.",
        arguments: &[KEY],
        run: |_, request| {
            Ok(Action::read_string(&request[1], |stored| {
                stored.map_or(Frame::Null, |stored| Frame::text(Comparison::digest_of(stored.value)))
            }))
        },
        ..WRITE_ONE
    },
    Command {
        name: "increx",
        arity: -2,
        since: "8.8.0",
        summary: "Increments a number within bounds, and sets its TTL.",
        arguments: &[
            KEY,
            Argument::one_of(
                "increment",
                &[Argument::double("float").after("BYFLOAT"), Argument::integer("integer").after("BYINT")],
            )
            .optional(),
            Argument::word("saturate", "SATURATE").optional(),
            Argument::string("lowerbound").after("LBOUND").optional(),
            Argument::string("upperbound").after("UBOUND").optional(),
            Argument::one_of("expiration", &time_or(Argument::word("persist", "PERSIST"))).optional(),
            Argument::word("enx", "ENX").optional(),
        ],
        run: increx,
        ..WRITE_ONE
    },
];

const NOT_A_STRING: &str = "ERR Key should be of string type if conditions are specified";

/// The comparison of an option among [`COMPARISONS`], in upper case.
pub(super) fn comparison_of<'a>(option: &[u8], operand: &'a [u8]) -> Option<Comparison<'a>> {
    let at = [&b"IFEQ"[..], b"IFNE", b"IFDEQ", b"IFDNE"].iter().position(|name| *name == option)?;
    Some(Comparison { operand, is_by_digest: at >= 2, wants_equal: at % 2 == 0 })
}

fn reply_to_comparison(outcome: Outcome) -> Frame {
    match outcome {
        Outcome::NotANumber => Frame::error("ERR must be exactly 16 hexadecimal characters"),
        outcome => reply_to_write(outcome),
    }
}

/// `SET` with a comparison that [`Condition`](kv_store::Condition) lacks.
pub(super) fn set_if(
    request: &[Bytes],
    comparison: Comparison<'_>,
    deadline: Expiry,
    want_previous: bool,
) -> Result<Action, CommandError> {
    let key = &request[1];
    let value = &request[2];
    if key.len() > KEY_BYTES_MAX && comparison.wants_equal {
        // Such a key cannot exist, and this comparison does not create one.
        return Ok(Action::Reply(Frame::Null));
    }
    Action::write(&ConditionalOp::Put { comparison, value, deadline, want_previous }.on(key), reply_to_comparison)
}

fn delex(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (key, option, operand) = match request {
        [_, key] => {
            return Action::write_present(&Op::Delete { keys: vec![key] }, key, Outcome::Count(0), reply_to_write);
        }
        [_, key, option, operand] => (key, option, operand),
        _ => return Err(CommandError::Arity("delex")),
    };
    let Some(comparison) = comparison_of(Keyword::new(option).upper(), operand) else {
        // As in Redis, an unknown comparison is an error only if there is a string to compare.
        let key = key.clone();
        return Ok(Action::read(1, move |view| match view.string(&key) {
            Ok(None) => Frame::Integer(0),
            Ok(Some(_)) => Frame::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            Err(_) => Frame::error(NOT_A_STRING),
        }));
    };
    delete_if(key, comparison, |outcome| match outcome {
        Outcome::WrongType => Frame::error(NOT_A_STRING),
        outcome => reply_to_comparison(outcome),
    })
}

fn delete_if(key: &[u8], comparison: Comparison<'_>, reply: fn(Outcome) -> Frame) -> Result<Action, CommandError> {
    Action::write_present(&ConditionalOp::Delete(comparison).on(key), key, Outcome::Count(0), reply)
}

fn whole(number: i64) -> Decimal {
    Decimal::new(number.into(), 0).expect("it has at most 19 digits")
}

fn sum(a: Decimal, b: Decimal) -> Result<Decimal, CommandError> {
    a.rounded_add(b).ok_or(CommandError::other(OUT_OF_RANGE))
}

/// Reads the options of `INCREX`.
fn increment_of(mut arguments: Arguments<'_>) -> Result<BoundedIncrement, CommandError> {
    let [mut by, mut lower, mut upper] = [None; 3];
    let mut time = None;
    let [mut is_float, mut saturates, mut if_none, mut persists] = [false; 4];
    while let Some(option) = arguments.keyword() {
        match (option.upper(), Unit::of_option(option.upper())) {
            (_, Some(unit)) if time.is_none() && !persists => time = Some((unit, arguments.value()?)),
            (b"PERSIST", _) if time.is_none() && !persists && !if_none => persists = true,
            (b"ENX", _) if !if_none && !persists => if_none = true,
            (b"SATURATE", _) if !saturates => saturates = true,
            (name @ (b"BYINT" | b"BYFLOAT"), _) if by.is_none() => {
                (by, is_float) = (Some(arguments.value()?), name == b"BYFLOAT")
            }
            (b"LBOUND", _) if lower.is_none() => lower = Some(arguments.value()?),
            (b"UBOUND", _) if upper.is_none() => upper = Some(arguments.value()?),
            _ => return Err(CommandError::Syntax),
        }
    }
    let number = |text: Option<&Bytes>, name: &str| {
        let (parsed, problem) = match is_float {
            true => (text.map(|text| decimal(text, "").ok()), "is not a valid float"),
            false => (text.map(|text| parse_integer(text).map(whole)), "is not an integer or out of range"),
        };
        parsed.map(|number| number.ok_or_else(|| CommandError::other(format!("ERR {name} {problem}")))).transpose()
    };
    let by = number(by, "Increment")?.unwrap_or(whole(1));
    let limit = |limit| (!is_float).then(|| whole(limit));
    let bounds = [number(lower, "LBOUND")?.or(limit(i64::MIN)), number(upper, "UBOUND")?.or(limit(i64::MAX))];
    if let [Some(lower), Some(upper)] = bounds
        && sum(upper, -lower)?.is_negative()
    {
        return Err(CommandError::other("ERR LBOUND can't be greater than UBOUND"));
    }
    let deadline = match time {
        Some((unit, time)) => unit.deadline(time, "increx")?,
        None if if_none => return Err(CommandError::other("ERR ENX flag requires an expiration")),
        None if persists => Expiry::None,
        None => Expiry::Keep,
    };
    let [least, greatest] = bounds;
    Ok(BoundedIncrement { by, is_integer: !is_float, least, greatest, saturates, deadline, if_no_expiry: if_none })
}

fn increx(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let increment = increment_of(Arguments::new(&request[2..]))?;
    let is_integer = increment.is_integer;
    let frame_of = move |number: Decimal| match number.to_integer() {
        Some(number) if is_integer => Frame::Integer(number),
        _ => Frame::Double(number.to_string().into()),
    };
    Action::write(&ConditionalOp::Increment(increment.into()).on(&request[1]), move |outcome| match outcome {
        Outcome::Decimals(numbers) => Frame::Array(numbers.into_iter().map(frame_of).collect()),
        Outcome::Overflow if is_integer => Frame::error("ERR applied increment would overflow"),
        Outcome::Overflow => Frame::error(OUT_OF_RANGE),
        outcome => reply_to_write(outcome),
    })
}
