//! Commands of Redis 8 and Valkey 9 that write a string depending on its value. The leader decides,
//! and logs plain ops.

use bytes::Bytes;
use kv_store::{Condition, Decimal, Expiry, ExpiryCondition, Op, Outcome, StoredValueRef};
use xxhash_rust::xxh3::xxh3_64;

use super::numbers::{OUT_OF_RANGE, decimal};
use super::put::time_or;
use super::{KEY, VALUE, WRITE_ONE};
use crate::command::Action;
use crate::command::args::{Arguments, Keyword};
use crate::command::generic::expiry::Unit;
use crate::command::table::Command;
use crate::node::client::Client;
use crate::node::replication::errors::reply_to_write;
use crate::node::replication::levels::Feature;
use crate::resp::{Frame, parse_integer};
use crate::spec::flags::{READ_FAST, REMOVE_FAST};
use crate::spec::keys::{self, KeyFlags, Keys, Reach};
use crate::spec::{Argument, CommandError};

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
        run: |client, request| {
            let comparison = Comparison::of(b"IFEQ").map(|comparison| (comparison, request[2].clone()));
            delete_if(client, &request[1], comparison, reply_to_write(Outcome::WrongType))
        },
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
                stored.map_or(Frame::Null, |stored| Frame::text(digest(stored.value)))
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

fn digest(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

/// One of [`COMPARISONS`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    is_by_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    pub(super) fn of(option: &[u8]) -> Option<Comparison> {
        let at = [&b"IFEQ"[..], b"IFNE", b"IFDEQ", b"IFDNE"].iter().position(|name| *name == option)?;
        Some(Comparison { is_by_digest: at >= 2, wants_equal: at % 2 == 0 })
    }

    fn holds(self, stored: Option<StoredValueRef<'_>>, operand: &[u8]) -> Result<bool, CommandError> {
        let is_equal = match stored {
            None => false,
            Some(stored) if !self.is_by_digest => stored.value == operand,
            Some(stored) if operand.len() == 16 => digest(stored.value).as_bytes().eq_ignore_ascii_case(operand),
            Some(_) => return Err(CommandError::other("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.wants_equal)
    }
}

/// `SET` with a comparison that [`Condition`] lacks.
pub(super) fn set_if(
    client: &Client,
    request: &[Bytes],
    (comparison, operand): (Comparison, &Bytes),
    deadline: Expiry,
    wants_previous: bool,
) -> Result<Action, CommandError> {
    client.node.replication.require(Feature::Redis8Commands)?;
    let (space, key, value, operand) = (client.database, request[1].clone(), request[2].clone(), operand.clone());
    Ok(Action::derive(space, move |view| {
        let stored = view.string(&key)?;
        let put = Op::Put { key: &key, value: &value, condition: Condition::Always, deadline, want_previous: false };
        let put = comparison.holds(stored, &operand)?.then_some(put);
        let reply = match wants_previous {
            true => stored.map(|stored| Frame::Bulk(stored.value_bytes())),
            false => put.is_some().then_some(Frame::OK),
        };
        Ok((Action::encode_all(space, put)?, reply.unwrap_or(Frame::Null)))
    }))
}

fn delex(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match request {
        [_, key] => Action::write_present(&Op::Delete { keys: vec![key] }, key, Outcome::Count(0), reply_to_write),
        [_, key, option, operand] => {
            let comparison =
                Comparison::of(Keyword::new(option).upper()).map(|comparison| (comparison, operand.clone()));
            delete_if(
                client,
                key,
                comparison,
                Frame::error("ERR Key should be of string type if conditions are specified"),
            )
        }
        _ => Err(CommandError::Arity("delex")),
    }
}

/// As in Redis, an unknown comparison is an error only if there is a string to compare.
fn delete_if(
    client: &Client,
    key: &Bytes,
    comparison: Option<(Comparison, Bytes)>,
    wrong_type: Frame,
) -> Result<Action, CommandError> {
    client.node.replication.require(Feature::Redis8Commands)?;
    let (space, key) = (client.database, key.clone());
    Ok(Action::derive(space, move |view| {
        let holds = match (view.string(&key), comparison) {
            (Err(_), _) => return Ok((Vec::new(), wrong_type)),
            (Ok(None), _) => false,
            (Ok(stored), Some((comparison, operand))) => comparison.holds(stored, &operand)?,
            (Ok(_), None) => return Err(CommandError::other("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        };
        Ok((Action::encode_all(space, holds.then(|| Op::Delete { keys: vec![&key] }))?, Frame::Integer(holds.into())))
    }))
}

/// The arguments of `INCREX`. Integers are decimals too.
struct Increment {
    is_float: bool,
    by: Decimal,
    /// The lower and the upper one.
    bounds: [Option<Decimal>; 2],
    saturates: bool,
    deadline: Expiry,
    condition: ExpiryCondition,
}

fn whole(number: i64) -> Decimal {
    Decimal::new(number.into(), 0).expect("it has at most 19 digits")
}

fn sum(a: Decimal, b: Decimal) -> Result<Decimal, CommandError> {
    a.rounded_add(b).ok_or(CommandError::other(OUT_OF_RANGE))
}

impl Increment {
    fn read(mut arguments: Arguments<'_>) -> Result<Increment, CommandError> {
        let ([mut by, mut lower, mut upper], mut time) = ([None; 3], None);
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
        let (by, limit) = (number(by, "Increment")?.unwrap_or(whole(1)), |limit| (!is_float).then(|| whole(limit)));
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
        let condition = if if_none { ExpiryCondition::IfNone } else { ExpiryCondition::Always };
        Ok(Increment { is_float, by, bounds, saturates, deadline, condition })
    }

    /// What it adds to a number; `None` if that would exceed a bound.
    fn step(&self, number: Decimal) -> Result<Option<Decimal>, CommandError> {
        let wanted = sum(number, self.by)?;
        let exceeded = match self.bounds {
            [Some(lower), _] if sum(wanted, -lower)?.is_negative() => lower,
            [_, Some(upper)] if sum(upper, -wanted)?.is_negative() => upper,
            _ => return Ok(Some(self.by)),
        };
        self.saturates.then(|| sum(exceeded, -number)).transpose()
    }

    fn expiry_op<'a>(&self, key: &'a [u8]) -> Option<Op<'a>> {
        let (condition, want_value) = (self.condition, false);
        Some(match self.deadline {
            Expiry::In(ms) => Op::ExpireIn { key, after_ms: ms.cast_signed(), condition, want_value },
            Expiry::At(ms) => Op::SetDeadline { key, deadline: Some(ms), condition, want_value },
            Expiry::None => Op::SetDeadline { key, deadline: None, condition: ExpiryCondition::IfAny, want_value },
            _ => return None,
        })
    }
}

fn increx(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let increment = Increment::read(Arguments::new(&request[2..]))?;
    client.node.replication.require(Feature::Redis8Commands)?;
    let (space, key) = (client.database, request[1].clone());
    Ok(Action::derive(space, move |view| {
        let number = match view.string(&key)? {
            None => Decimal::default(),
            Some(stored) if increment.is_float => Decimal::parse_rounded(stored.value)
                .map_err(|_| CommandError::other("ERR value is not a valid float"))?,
            Some(stored) => whole(parse_integer(stored.value).ok_or(CommandError::NotAnInteger)?),
        };
        let step = increment.step(number)?;
        let by = step.unwrap_or_default();
        let texts = [sum(number, by)?, by].map(|number| number.to_string());
        let (op, reply) = match texts.each_ref().map(|text| parse_integer(text.as_bytes())) {
            _ if increment.is_float => {
                (Op::IncrementDecimal { key: &key, by }, texts.map(|text| Frame::Double(text.into())))
            }
            [Some(after), Some(by)] => (Op::Increment { key: &key, by }, [after, by].map(Frame::Integer)),
            _ => return Err(CommandError::other("ERR applied increment would overflow")),
        };
        let ops = [op].into_iter().chain(increment.expiry_op(&key)).filter(|_| step.is_some());
        Ok((Action::encode_all(space, ops)?, Frame::Array(reply.into())))
    }))
}
