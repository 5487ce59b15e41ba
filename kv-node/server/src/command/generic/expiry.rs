//! Commands about the time at which keys expire, and `TIME`.
//!
//! A relative time counts from the time stamp of the log entry, which all replicas share. The clock
//! of the node that takes the command plays no part.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::{Expiry, ExpiryCondition, Op, Outcome, ReadView, StoredValueRef};

use crate::command::args::Arguments;
use crate::command::spec::flags::{READ_FAST, REMOVE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, quote};
use crate::command::string::{KEY, one_if_done};
use crate::command::table::Command;
use crate::command::{Action, Read, integer};
use crate::node::client::Client;

/// Longest relative time, so that its end, in milliseconds since 1970, fits into an `i64` for the
/// next thousand years.
const AFTER_MS_MAX: i64 = i64::MAX - 32_503_680_000_000;

/// What the number means that says when a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unit {
    milliseconds: i64,
    is_relative: bool,
}

const CONDITION: Argument = Argument::one_of(
    "condition",
    &[Argument::word("nx", "NX"), Argument::word("xx", "XX"), Argument::word("gt", "GT"), Argument::word("lt", "LT")],
)
.optional();

/// The options that say when a key expires.
pub(crate) const TIMES: [Argument; 4] = [
    Argument::integer("seconds").after("EX"),
    Argument::integer("milliseconds").after("PX"),
    Argument::unix_time("unix-time-seconds").after("EXAT"),
    Argument::unix_time("unix-time-milliseconds").after("PXAT"),
];

const EXPIRE: Command = Command {
    arity: -3,
    flags: REMOVE_FAST,
    keys: Keys::one(keys::CHANGE),
    complexity: "O(log n)",
    ..Command::DEFAULT
};
const TTL: Command = Command {
    handling: Handling::NO_TOUCH,
    arity: 2,
    flags: READ_FAST,
    keys: Keys::ONE,
    complexity: "O(log n)",
    arguments: &[KEY],
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "expire",
        summary: "Sets a key's TTL, in seconds.",
        arguments: &[KEY, Argument::integer("seconds"), CONDITION],
        run: |_, request| expire("expire", Unit::EX, request),
        ..EXPIRE
    },
    Command {
        name: "pexpire",
        since: "2.6.0",
        summary: "Sets a key's TTL, in milliseconds.",
        arguments: &[KEY, Argument::integer("milliseconds"), CONDITION],
        run: |_, request| expire("pexpire", Unit::PX, request),
        ..EXPIRE
    },
    Command {
        name: "expireat",
        since: "1.2.0",
        summary: "Makes a key expire at a Unix time, in seconds.",
        arguments: &[KEY, Argument::unix_time("unix-time-seconds"), CONDITION],
        run: |_, request| expire("expireat", Unit::EXAT, request),
        ..EXPIRE
    },
    Command {
        name: "pexpireat",
        since: "2.6.0",
        summary: "Makes a key expire at a Unix time, in milliseconds.",
        arguments: &[KEY, Argument::unix_time("unix-time-milliseconds"), CONDITION],
        run: |_, request| expire("pexpireat", Unit::PXAT, request),
        ..EXPIRE
    },
    Command {
        name: "persist",
        arity: 2,
        since: "2.2.0",
        summary: "Removes a key's TTL, so that it never expires.",
        arguments: &[KEY],
        run: persist,
        ..EXPIRE
    },
    Command {
        name: "ttl",
        tips: &["nondeterministic_output"],
        summary: "Returns a key's remaining TTL, in seconds.",
        run: |_, request| tell(request, Unit::EX),
        ..TTL
    },
    Command {
        name: "pttl",
        tips: &["nondeterministic_output"],
        since: "2.6.0",
        summary: "Returns a key's remaining TTL, in milliseconds.",
        run: |_, request| tell(request, Unit::PX),
        ..TTL
    },
    Command {
        name: "expiretime",
        since: "7.0.0",
        summary: "Returns a key's expiry as a Unix time, in seconds.",
        run: |_, request| tell(request, Unit::EXAT),
        ..TTL
    },
    Command {
        name: "pexpiretime",
        since: "7.0.0",
        summary: "Returns a key's expiry as a Unix time, in milliseconds.",
        run: |_, request| tell(request, Unit::PXAT),
        ..TTL
    },
    Command {
        name: "time",
        flags: Flags::FAST,
        group: Group::Server,
        tips: &["nondeterministic_output"],
        resuming: Some(Resuming::Plain),
        since: "2.6.0",
        summary: "Returns the cluster's Unix time, as seconds and microseconds.",
        differs: "Returns the replicated clock, which is used for expiry. It has millisecond resolution, and is \
             unavailable while the node is loading its data.",
        run: |_, _| Ok(Action::Read(Read::new(1, |view| time(view.state())).timed())),
        ..Command::DEFAULT
    },
];

impl Unit {
    pub(crate) const EX: Unit = Unit { milliseconds: 1000, is_relative: true };
    pub(crate) const PX: Unit = Unit { milliseconds: 1, is_relative: true };
    pub(crate) const EXAT: Unit = Unit { milliseconds: 1000, is_relative: false };
    pub(crate) const PXAT: Unit = Unit { milliseconds: 1, is_relative: false };

    /// The unit of the argument after an option, which is in capitals.
    pub(crate) fn of_option(name: &[u8]) -> Option<Unit> {
        match name {
            b"EX" => Some(Unit::EX),
            b"PX" => Some(Unit::PX),
            b"EXAT" => Some(Unit::EXAT),
            b"PXAT" => Some(Unit::PXAT),
            _ => None,
        }
    }

    /// Reads a number, and returns it in milliseconds. `command` is named in the error.
    fn ms(self, number: &[u8], command: &'static str) -> Result<i64, CommandError> {
        let ms = integer(number)?.checked_mul(self.milliseconds);
        ms.filter(|ms| !self.is_relative || *ms <= AFTER_MS_MAX).ok_or(CommandError::ExpireTime(command))
    }

    /// The same for commands that do not accept a time that has certainly passed.
    pub(crate) fn positive_ms(self, number: &[u8], command: &'static str) -> Result<i64, CommandError> {
        self.ms(number, command).and_then(|ms| if ms > 0 { Ok(ms) } else { Err(CommandError::ExpireTime(command)) })
    }

    /// The expiry time for a put.
    pub(crate) fn deadline(self, number: &[u8], command: &'static str) -> Result<Expiry, CommandError> {
        let ms = self.positive_ms(number, command)?.unsigned_abs();
        Ok(if self.is_relative { Expiry::In(ms) } else { Expiry::At(ms) })
    }

    /// The op that gives a present key an expiry time.
    pub(crate) fn expiry_op(self, key: &[u8], ms: i64, condition: ExpiryCondition, want_value: bool) -> Op<'_> {
        if self.is_relative {
            return Op::ExpireIn { key, after_ms: ms, condition, want_value };
        }
        // Keys never have an expiry time before 1970, and any past time removes the key.
        Op::SetDeadline { key, deadline: Some(u64::try_from(ms).unwrap_or(0)), condition, want_value }
    }
}

/// When `EXPIRE` and its like set the expiry time.
fn condition(options: &[Bytes]) -> Result<ExpiryCondition, CommandError> {
    let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
    let mut options = Arguments::new(options);
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => return Err(CommandError::other(format!("ERR Unsupported option {}", quote(option.written, 128)))),
        }
    }
    if nx && (xx || gt || lt) {
        let error = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(CommandError::other(error));
    }
    Ok(match (nx, xx, gt, lt) {
        (.., true, true) => {
            return Err(CommandError::other("ERR GT and LT options at the same time are not compatible"));
        }
        (true, ..) => ExpiryCondition::IfNone,
        // A key without an expiry time counts as having the latest one, so XX adds nothing to GT.
        (_, _, true, _) => ExpiryCondition::IfLater,
        (_, true, _, true) => ExpiryCondition::IfAnyAndEarlier,
        (.., true) => ExpiryCondition::IfEarlier,
        (_, true, ..) => ExpiryCondition::IfAny,
        _ => ExpiryCondition::Always,
    })
}

fn expire(command: &'static str, unit: Unit, request: &[Bytes]) -> Result<Action, CommandError> {
    let condition = condition(&request[3..])?;
    let key = &request[1];
    let ms = unit.ms(&request[2], command)?;
    Action::write_present(&unit.expiry_op(key, ms, condition, false), key, Outcome::NotDone, one_if_done)
}

fn persist(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let key = &request[1];
    let op = Op::SetDeadline { key, deadline: None, condition: ExpiryCondition::IfAny, want_value: false };
    Action::write_present(&op, key, Outcome::NotDone, one_if_done)
}

/// Replies with the expiry time of a key; -1 if it has none, and -2 if there is no such key.
fn tell(request: &[Bytes], unit: Unit) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let read = Read::new(1, move |view| {
        let tell = |stored: StoredValueRef<'_>| match stored.deadline_ms {
            None => -1,
            Some(deadline_ms) => {
                let ms = if unit.is_relative { deadline_ms - view.state().clock_ms() } else { deadline_ms };
                // Rounded, as Redis does it.
                let ms = i64::try_from(ms).unwrap_or(i64::MAX);
                if unit.milliseconds == 1 { ms } else { ms.saturating_add(500) / 1000 }
            }
        };
        Frame::Integer(view.get(&key).map_or(-2, tell))
    });
    Ok(Action::Read(if unit.is_relative { read.timed() } else { read }.without_values()))
}

fn time(view: &ReadView) -> Frame {
    let seconds = view.clock_ms() / 1000;
    let ms = view.clock_ms() % 1000;
    Frame::Array([seconds, ms * 1000].map(|number| Frame::text(number.to_string())).into())
}
