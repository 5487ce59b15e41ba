//! Commands on values that are numbers: `INCR` and others.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::string::{Decimal, DecimalError};
use kv_store::{Op, Outcome};

use super::{KEY, WRITE_ONE};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "incr",
        arity: 2,
        summary: "Increments an integer value by 1.",
        arguments: &[KEY],
        run: |_, request| increment(&request[1], 1),
        ..WRITE_ONE
    },
    Command {
        name: "decr",
        arity: 2,
        summary: "Decrements an integer value by 1.",
        arguments: &[KEY],
        run: |_, request| increment(&request[1], -1),
        ..WRITE_ONE
    },
    Command {
        name: "incrby",
        arity: 3,
        summary: "Increments an integer value by the given amount.",
        arguments: &[KEY, Argument::integer("increment")],
        run: |_, request| increment(&request[1], integer(&request[2])?),
        ..WRITE_ONE
    },
    Command {
        name: "decrby",
        arity: 3,
        summary: "Decrements an integer value by the given amount.",
        arguments: &[KEY, Argument::integer("decrement")],
        run: decrby,
        ..WRITE_ONE
    },
    Command {
        name: "incrbyfloat",
        arity: 3,
        since: "2.6.0",
        summary: "Increments a decimal value by the given amount.",
        arguments: &[KEY, Argument::double("increment")],
        differs: "Arithmetic is decimal, so that all nodes agree: exact up to 38 digits, and rounded beyond. Sums above 1e38 are refused.",
        run: increment_decimal,
        ..WRITE_ONE
    },
];

fn increment(key: &Bytes, by: i64) -> Result<Action, CommandError> {
    Action::write(&Op::Increment { key, by }, reply_to_write)
}

fn decrby(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let by = integer(&request[2])?.checked_neg();
    increment(&request[1], by.ok_or(CommandError::other("ERR decrement would overflow"))?)
}

pub(crate) const OUT_OF_RANGE: &str = "ERR the number would have more than 38 digits";

/// Reads a decimal increment. `if_infinite` is the error for an infinity.
pub(crate) fn decimal(argument: &[u8], if_infinite: &'static str) -> Result<Decimal, CommandError> {
    let from_hex = kv_node_util::hex::parse_float(argument).map(|number| format!("{number:e}"));
    Decimal::parse_rounded(from_hex.as_ref().map_or(argument, String::as_bytes)).map_err(|error| match error {
        DecimalError::OutOfRange => CommandError::other(OUT_OF_RANGE),
        _ if is_infinity(argument) => CommandError::other(if_infinite),
        _ => CommandError::other("ERR value is not a valid float"),
    })
}

fn increment_decimal(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let by = decimal(&request[2], "ERR increment would produce NaN or Infinity")?;
    Action::write(&Op::IncrementDecimal { key: &request[1], by }, |outcome| match outcome {
        Outcome::Overflow => Frame::error(OUT_OF_RANGE),
        other => reply_to_write(other),
    })
}

fn is_infinity(text: &[u8]) -> bool {
    let text = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
    text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity")
}
