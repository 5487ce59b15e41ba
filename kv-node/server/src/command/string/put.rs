//! `SET` and the commands that are like one of its forms, and `GETEX`, which shares its options.

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::limits::KEY_BYTES_MAX;
use kv_store::values::string::Comparison;
use kv_store::{Condition, Expiry, ExpiryCondition, Op, Outcome, PutManyCondition};

use super::conditional::{COMPARISONS, comparison_of, set_if};
use super::{KEY, VALUE, WRITE_ONE, get, one_if_done};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::generic::expiry::{TIMES, Unit};
use crate::command::spec::flags::{REMOVE_FAST, WRITE};
use crate::command::spec::keys::{self, Keys, Reach};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// The arguments EX, PX, EXAT and PXAT, and one more.
pub(super) const fn time_or(other: Argument) -> [Argument; 5] {
    [TIMES[0], TIMES[1], TIMES[2], TIMES[3], other]
}

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "set",
        reach: Reach::KeysAs(|request| {
            if keys::has_option(request, 3, &["get", "ifeq", "ifne", "ifdeq", "ifdne"]) {
                keys::READ_AND_CHANGE
            } else {
                keys::REPLACE
            }
        }),
        arity: -3,
        flags: WRITE,
        keys: Keys::one(keys::READ_OR_CHANGE),
        summary: "Sets the value of a key.",
        arguments: &[
            KEY,
            VALUE,
            Argument::one_of(
                "condition",
                &[
                    Argument::word("nx", "NX"),
                    Argument::word("xx", "XX"),
                    COMPARISONS[0],
                    COMPARISONS[1],
                    COMPARISONS[2],
                    COMPARISONS[3],
                ],
            )
            .optional(),
            Argument::word("get", "GET").optional(),
            Argument::one_of("expiration", &time_or(Argument::word("keepttl", "KEEPTTL"))).optional(),
        ],
        run: set,
        ..WRITE_ONE
    },
    Command {
        name: "setnx",
        arity: 3,
        keys: Keys::one(keys::CREATE),
        summary: "Sets a key, unless it already exists.",
        arguments: &[KEY, VALUE],
        run: |_, request| put(&request[1], &request[2], Condition::IfAbsent, Expiry::None, false, one_if_done),
        ..WRITE_ONE
    },
    Command {
        name: "setex",
        arity: 4,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE),
        since: "2.0.0",
        summary: "Sets a key with a TTL in seconds.",
        arguments: &[KEY, Argument::integer("seconds"), VALUE],
        run: |_, request| set_for("setex", Unit::EX, request),
        ..WRITE_ONE
    },
    Command {
        name: "psetex",
        arity: 4,
        flags: WRITE,
        keys: Keys::one(keys::REPLACE),
        since: "2.6.0",
        summary: "Sets a key with a TTL in milliseconds.",
        arguments: &[KEY, Argument::integer("milliseconds"), VALUE],
        run: |_, request| set_for("psetex", Unit::PX, request),
        ..WRITE_ONE
    },
    Command {
        name: "getset",
        arity: 3,
        summary: "Sets a key, and returns its previous value.",
        arguments: &[KEY, VALUE],
        run: |_, request| put(&request[1], &request[2], Condition::Always, Expiry::None, true, reply_to_write),
        ..WRITE_ONE
    },
    Command {
        name: "getdel",
        arity: 2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        since: "6.2.0",
        summary: "Returns the value of a key, and deletes the key.",
        arguments: &[KEY],
        run: getdel,
        ..WRITE_ONE
    },
    Command {
        name: "getex",
        arity: -2,
        flags: REMOVE_FAST,
        since: "6.2.0",
        summary: "Returns the value of a key, and optionally sets or removes its TTL.",
        arguments: &[KEY, Argument::one_of("expiration", &time_or(Argument::word("persist", "PERSIST"))).optional()],
        run: getex,
        ..WRITE_ONE
    },
    Command {
        name: "msetex",
        arity: -4,
        flags: WRITE,
        keys: Keys::counted_keys(keys::REPLACE, 1),
        since: "8.4.0",
        complexity: "O(k log n) for k keys",
        summary: "Sets several keys and their expiry atomically.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::block("data", &[KEY, VALUE]).multiple(),
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::one_of("expiration", &time_or(Argument::word("keepttl", "KEEPTTL"))).optional(),
        ],
        run: msetex,
        ..WRITE_ONE
    },
];

/// The options of `SET` or `GETEX`.
#[derive(Default)]
struct Options<'a> {
    condition: Condition<'a>,
    /// A comparison with the present value, in place of a condition.
    comparison: Option<Comparison<'a>>,
    wants_previous: bool,
    time: Option<Time<'a>>,
}

/// When the key is to expire.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Time<'a> {
    Given(Unit, &'a Bytes),
    /// `KEEPTTL`
    Kept,
    /// `PERSIST`
    Removed,
}

impl<'a> Options<'a> {
    /// Reads the options that `SET` has, or else those that `GETEX` has. As in Redis, an option may
    /// be repeated, and then the last one counts.
    fn read(options: &'a [Bytes], is_set: bool) -> Result<Options<'a>, CommandError> {
        let mut found = Options::default();
        let mut options = Arguments::new(options);
        while let Some(option) = options.keyword() {
            let name = option.upper();
            if let Some(unit) = Unit::of_option(name) {
                found.set_time(Time::Given(unit, options.value()?))?;
                continue;
            }
            match (name, is_set) {
                (b"GET", true) => found.wants_previous = true,
                (b"NX", true) => found.set_condition(Condition::IfAbsent)?,
                (b"XX", true) => found.set_condition(Condition::IfPresent)?,
                (b"IFEQ", true) => {
                    found.set_condition(Condition::IfValue(options.value()?))?;
                }
                (b"KEEPTTL", true) => found.set_time(Time::Kept)?,
                (b"PERSIST", false) => found.set_time(Time::Removed)?,
                (_, true) => {
                    let new = comparison_of(name, options.value()?).ok_or(CommandError::Syntax)?;
                    if found.comparison.is_some_and(|before| Comparison { operand: new.operand, ..before } != new) {
                        return Err(CommandError::Syntax);
                    }
                    found.comparison = Some(new);
                }
                _ => return Err(CommandError::Syntax),
            }
        }
        if found.comparison.is_some() && found.condition != Condition::Always {
            Err(CommandError::Syntax)
        } else {
            Ok(found)
        }
    }

    /// The expiry time for a put. `command` is named in the error.
    fn deadline(&self, command: &'static str) -> Result<Expiry, CommandError> {
        match self.time {
            None | Some(Time::Removed) => Ok(Expiry::None),
            Some(Time::Kept) => Ok(Expiry::Keep),
            Some(Time::Given(unit, time)) => unit.deadline(time, command),
        }
    }

    fn set_condition(&mut self, condition: Condition<'a>) -> Result<(), CommandError> {
        let is_same = std::mem::discriminant(&self.condition) == std::mem::discriminant(&condition);
        if self.condition != Condition::Always && !is_same {
            return Err(CommandError::Syntax);
        }
        self.condition = condition;
        Ok(())
    }

    fn set_time(&mut self, time: Time<'a>) -> Result<(), CommandError> {
        let is_same_kind = |before| match (before, time) {
            (Time::Given(before, _), Time::Given(now, _)) => before == now,
            (before, now) => before == now,
        };
        if !self.time.is_none_or(is_same_kind) {
            return Err(CommandError::Syntax);
        }
        self.time = Some(time);
        Ok(())
    }
}

fn set(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = Options::read(&request[3..], true)?;
    let deadline = options.deadline("set")?;
    if let Some(comparison) = options.comparison {
        return set_if(request, comparison, deadline, options.wants_previous);
    }
    put(&request[1], &request[2], options.condition, deadline, options.wants_previous, reply_to_write)
}

fn set_for(name: &'static str, unit: Unit, request: &[Bytes]) -> Result<Action, CommandError> {
    let deadline = unit.deadline(&request[2], name)?;
    put(&request[1], &request[3], Condition::Always, deadline, false, reply_to_write)
}

fn put(
    key: &[u8],
    value: &[u8],
    condition: Condition<'_>,
    deadline: Expiry,
    want_previous: bool,
    reply: impl FnOnce(Outcome) -> Frame + Send + 'static,
) -> Result<Action, CommandError> {
    if key.len() > KEY_BYTES_MAX && matches!(condition, Condition::IfPresent | Condition::IfValue(_)) {
        // Such a key cannot exist, and these conditions do not create one.
        return Ok(Action::Reply(Frame::Null));
    }
    Action::write(&Op::Put { key, value, condition, deadline, want_previous }, reply)
}

const ABSENT: Outcome = Outcome::Previous { value: None, done: false };

fn getdel(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    Action::write_present(&Op::Take { key: &request[1] }, &request[1], ABSENT, reply_to_write)
}

fn getex(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = &request[1];
    let op = match Options::read(&request[2..], false)?.time {
        None | Some(Time::Kept) => return get(client, request),
        // Without the condition, a key that does not expire would count as changed.
        Some(Time::Removed) => {
            Op::SetDeadline { key, deadline: None, condition: ExpiryCondition::IfAny, want_value: true }
        }
        Some(Time::Given(unit, time)) => match unit.positive_ms(time, "getex") {
            Ok(ms) => unit.expiry_op(key, ms, ExpiryCondition::Always, true),
            // As in Redis, an invalid time is no error if there is no key.
            Err(error) => {
                let key = key.clone();
                return Ok(Action::read(1, move |view| match view.get(&key) {
                    Some(_) => error.into_frame(),
                    None => Frame::Null,
                }));
            }
        },
    };
    Action::write_present(&op, key, ABSENT, reply_to_write)
}

fn msetex(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let count = parse_integer(&request[1]).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or(CommandError::other("ERR invalid numkeys value"))? as usize;
    let split = request[2..].split_at_checked(count * 2);
    let (pairs, options) = split.ok_or(CommandError::other("ERR wrong number of key-value pairs"))?;
    let options = Options::read(options, true)?;
    let condition = match options.condition {
        _ if options.wants_previous || options.comparison.is_some() => return Err(CommandError::Syntax),
        Condition::Always => PutManyCondition::Always,
        Condition::IfAbsent => PutManyCondition::IfNonePresent,
        Condition::IfPresent => PutManyCondition::IfAllPresent,
        _ => return Err(CommandError::Syntax),
    };
    let pairs = pairs.as_chunks::<2>().0.iter().map(|[key, value]| (&key[..], &value[..])).collect();
    Action::write(&Op::PutManyUntil { pairs, condition, deadline: options.deadline("msetex")? }, one_if_done)
}
