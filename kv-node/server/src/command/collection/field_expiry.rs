//! The commands on hashes that take `FIELDS`: those on the TTLs of fields, and those of Redis 8.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::hash::{HashOp, HashRef};
use kv_store::{Expiry, ExpiryCondition, Outcome, PutManyCondition};

use super::hash::HASH;
use super::{KEY, PER_ELEMENT, at_least, reply_to_pop, slices};
use crate::command::args::Arguments;
use crate::command::blocked::copies;
use crate::command::generic::expiry::TIMES;
use crate::command::spec::flags::{READ_FAST, REMOVE_FAST, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, quote};
use crate::command::table::Command;
use crate::command::{Action, Read};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// The latest expiry time that Redis accepts for a field.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

const FIELD_EXPIRY: Command = Command { since: "7.4.0", complexity: PER_ELEMENT, ..HASH };
const FIELDS: Argument =
    Argument::block("fields", &[Argument::integer("numfields"), Argument::string("field").multiple()]).after("FIELDS");
const PAIRS: Argument = Argument::block("data", &[Argument::string("field"), Argument::string("value")]).multiple();
const CONDITION: Argument = Argument::one_of(
    "condition",
    &[Argument::word("nx", "NX"), Argument::word("xx", "XX"), Argument::word("gt", "GT"), Argument::word("lt", "LT")],
)
.optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "hexpire",
        arity: -6,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Sets the TTL of fields in seconds.",
        arguments: &[KEY, Argument::integer("seconds"), CONDITION, FIELDS],
        run: |client, request| expire(client, request, 1000, Base::Now),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hpexpire",
        arity: -6,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Sets the TTL of fields in milliseconds.",
        arguments: &[KEY, Argument::integer("milliseconds"), CONDITION, FIELDS],
        run: |client, request| expire(client, request, 1, Base::Now),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hexpireat",
        arity: -6,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Makes fields expire at a Unix time in seconds.",
        arguments: &[KEY, Argument::unix_time("unix-time-seconds"), CONDITION, FIELDS],
        run: |client, request| expire(client, request, 1000, Base::Epoch),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hpexpireat",
        arity: -6,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Makes fields expire at a Unix time in milliseconds.",
        arguments: &[KEY, Argument::unix_time("unix-time-milliseconds"), CONDITION, FIELDS],
        run: |client, request| expire(client, request, 1, Base::Epoch),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hpersist",
        arity: -5,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Removes the TTL of fields.",
        arguments: &[KEY, FIELDS],
        run: persist,
        ..FIELD_EXPIRY
    },
    Command {
        name: "httl",
        arity: -5,
        flags: READ_FAST,
        summary: "Returns the TTL of fields in seconds.",
        arguments: &[KEY, FIELDS],
        run: |_, request| times(request, 1000, Base::Now),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hpttl",
        arity: -5,
        flags: READ_FAST,
        summary: "Returns the TTL of fields in milliseconds.",
        arguments: &[KEY, FIELDS],
        run: |_, request| times(request, 1, Base::Now),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hexpiretime",
        arity: -5,
        flags: READ_FAST,
        summary: "Returns when fields expire, as Unix times in seconds.",
        arguments: &[KEY, FIELDS],
        run: |_, request| times(request, 1000, Base::Epoch),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hpexpiretime",
        arity: -5,
        flags: READ_FAST,
        summary: "Returns when fields expire, as Unix times in milliseconds.",
        arguments: &[KEY, FIELDS],
        run: |_, request| times(request, 1, Base::Epoch),
        ..FIELD_EXPIRY
    },
    Command {
        name: "hgetdel",
        arity: -5,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::TAKE),
        since: "8.0.0",
        complexity: PER_ELEMENT,
        summary: "Returns the values of fields, and deletes the fields.",
        arguments: &[KEY, FIELDS],
        run: take,
        ..HASH
    },
    Command {
        name: "hgetex",
        arity: -5,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::READ_AND_CHANGE),
        since: "8.0.0",
        summary: "Returns the values of fields, and optionally sets or removes their TTL.",
        arguments: &[
            KEY,
            Argument::one_of(
                "expiration",
                &[TIMES[0], TIMES[1], TIMES[2], TIMES[3], Argument::word("persist", "PERSIST")],
            )
            .optional(),
            FIELDS,
        ],
        run: get_until,
        ..FIELD_EXPIRY
    },
    Command {
        name: "hsetex",
        arity: -6,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        since: "8.0.0",
        summary: "Sets fields and their TTL.",
        arguments: &[
            KEY,
            Argument::one_of("key-condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::one_of("condition", &[Argument::word("fnx", "FNX"), Argument::word("fxx", "FXX")]).optional(),
            Argument::one_of(
                "expiration",
                &[TIMES[0], TIMES[1], TIMES[2], TIMES[3], Argument::word("keepttl", "KEEPTTL")],
            )
            .optional(),
            Argument::block("fields", &[Argument::integer("numfields"), PAIRS]).after("FIELDS"),
        ],
        run: set_until,
        ..FIELD_EXPIRY
    },
];

/// From when a time counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Base {
    Now,
    Epoch,
}

const MISMATCH: &str = "ERR The `numfields` parameter must match the number of arguments";

/// Reads `FIELDS count field...`. `no_count` is the error for a count that is not positive.
fn fields<'a>(arguments: &mut Arguments<'a>, no_count: &'static str) -> Result<&'a [Bytes], CommandError> {
    if !arguments.accept("FIELDS") {
        return Err(CommandError::other("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = at_least(1, arguments.value()?, no_count)?;
    arguments.several(count).map_err(|_| CommandError::other(MISMATCH))
}

/// The fields of a request that has no other argument after its key.
fn only_fields(request: &[Bytes]) -> Result<&[Bytes], CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let fields = fields(&mut arguments, "ERR Number of fields must be a positive integer")?;
    arguments.end().map_err(|_| CommandError::other(MISMATCH))?;
    Ok(fields)
}

/// Reads the conditions that come next.
fn conditions(arguments: &mut Arguments<'_>) -> Vec<ExpiryCondition> {
    let all = [
        ("NX", ExpiryCondition::IfNone),
        ("XX", ExpiryCondition::IfAny),
        ("GT", ExpiryCondition::IfLater),
        ("LT", ExpiryCondition::IfEarlier),
    ];
    let next = || all.into_iter().find(|(word, _)| arguments.accept(word)).map(|(_, condition)| condition);
    std::iter::from_fn(next).collect()
}

fn deadline(client: &Client, request: &[Bytes], time: i64, unit_ms: u64, base: Base) -> Result<Expiry, CommandError> {
    let time = u64::try_from(time).map_err(|_| CommandError::other("ERR invalid expire time, must be >= 0"))?;
    let ms = time.saturating_mul(unit_ms);
    let base_ms = if base == Base::Now { client.node.backend.clock_ms() } else { 0 };
    if ms.saturating_add(base_ms) > EXPIRY_MS_MAX {
        let name = String::from_utf8_lossy(&request[0]).to_lowercase();
        return Err(CommandError::other(format!("ERR invalid expire time in '{name}' command")));
    }
    Ok(if base == Base::Now && ms > 0 { Expiry::In(ms) } else { Expiry::At(ms) })
}

fn expire(client: &Client, request: &[Bytes], unit_ms: u64, base: Base) -> Result<Action, CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let deadline = deadline(client, request, arguments.integer()?, unit_ms, base)?;
    // Since Redis 8, the condition may also follow the fields, and be repeated.
    let before = conditions(&mut arguments);
    let fields = slices(fields(&mut arguments, "ERR Parameter `numFields` should be greater than 0")?);
    let after = conditions(&mut arguments);
    arguments.end().map_err(|_| CommandError::other(MISMATCH))?;
    let condition = before.first().or(after.first()).copied().unwrap_or_default();
    if before.iter().chain(&after).any(|other| *other != condition) {
        return Err(CommandError::other("ERR Multiple condition flags specified"));
    }
    Action::write(&HashOp::Expire { fields, deadline, condition }.on(&request[1]), reply_to_write)
}

fn persist(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let fields = slices(only_fields(request)?);
    let op = HashOp::Expire { fields, deadline: Expiry::None, condition: ExpiryCondition::IfAny };
    Action::write(&op.on(&request[1]), |mut outcome| {
        if let Outcome::Integers(codes) = &mut outcome {
            codes.iter_mut().filter(|code| **code == Some(0)).for_each(|code| *code = Some(-1));
        }
        reply_to_write(outcome)
    })
}

fn take(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let fields = only_fields(request)?;
    write_for_values(HashOp::Take { fields: slices(fields) }, &request[1], fields)
}

fn write_for_values(op: HashOp<'_>, key: &[u8], fields: &[Bytes]) -> Result<Action, CommandError> {
    let named = copies(fields);
    Action::write(&op.on(key), move |outcome| {
        reply_to_pop(outcome, Frame::NullArray, |popped| {
            // The pairs are in the order of the request, and a field that was removed has only one.
            let mut pairs = popped.elements.as_chunks().0.iter().peekable();
            let value = |field: &Bytes| {
                pairs.next_if(|[taken, _]| taken == field).map_or(Frame::Null, |[_, value]| Frame::Bulk(value.clone()))
            };
            Frame::Array(named.iter().map(value).collect())
        })
    })
}

/// The arguments of `HGETEX` and `HSETEX`, in any order.
#[derive(Default)]
struct Options<'a> {
    items: Option<&'a [Bytes]>,
    deadline: Option<Expiry>,
    condition: Option<PutManyCondition>,
    if_key_present: Option<bool>,
}

impl<'a> Options<'a> {
    fn read(client: &Client, request: &'a [Bytes], is_set: bool) -> Result<Options<'a>, CommandError> {
        let mut found = Options::default();
        let mut arguments = Arguments::new(&request[2..]);
        let only_one = |names: &str| CommandError::other(format!("ERR Only one of {names} arguments can be specified"));
        while let Some(option) = arguments.keyword() {
            let mut time = |unit_ms, base| deadline(client, request, arguments.integer()?, unit_ms, base).map(Some);
            match (option.upper(), is_set) {
                (b"EX" | b"PX" | b"EXAT" | b"PXAT", _) | (b"KEEPTTL", true) | (b"PERSIST", false)
                    if found.deadline.is_some() =>
                {
                    return Err(only_one(if is_set {
                        "EX, PX, EXAT, PXAT or KEEPTTL"
                    } else {
                        "EX, PX, EXAT, PXAT or PERSIST"
                    }));
                }
                (b"EX", _) => found.deadline = time(1000, Base::Now)?,
                (b"PX", _) => found.deadline = time(1, Base::Now)?,
                (b"EXAT", _) => found.deadline = time(1000, Base::Epoch)?,
                (b"PXAT", _) => found.deadline = time(1, Base::Epoch)?,
                (b"KEEPTTL", true) => found.deadline = Some(Expiry::Keep),
                (b"PERSIST", false) => found.deadline = Some(Expiry::None),
                (b"FNX" | b"FXX", true) if found.condition.is_some() => return Err(only_one("FXX or FNX")),
                (b"FNX", true) => found.condition = Some(PutManyCondition::IfNonePresent),
                (b"FXX", true) => found.condition = Some(PutManyCondition::IfAllPresent),
                (b"NX" | b"XX", true) if found.if_key_present.is_some() => return Err(only_one("XX or NX")),
                (name @ (b"NX" | b"XX"), true) => found.if_key_present = Some(name == b"XX"),
                (b"FIELDS", _) if found.items.is_none() => {
                    let count = at_least(1, arguments.value()?, "ERR invalid number of fields")?;
                    let items = arguments.several(count.saturating_mul(1 + u64::from(is_set)));
                    found.items = Some(items.map_err(|_| CommandError::other("ERR wrong number of arguments"))?);
                }
                _ => return Err(CommandError::other(format!("ERR unknown argument: {}", quote(option.written, 128)))),
            }
        }
        Ok(found)
    }

    fn items(&self) -> Result<&'a [Bytes], CommandError> {
        self.items.ok_or(CommandError::other("ERR missing FIELDS argument"))
    }
}

fn get_until(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = Options::read(client, request, false)?;
    let fields = options.items()?;
    if let Some(deadline) = options.deadline {
        return write_for_values(HashOp::GetUntil { fields: slices(fields), deadline }, &request[1], fields);
    }
    super::hash::get_many(client, &[&request[..2], fields].concat())
}

fn set_until(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let options = Options::read(client, request, true)?;
    let op = HashOp::SetUntil {
        fields: options.items()?.as_chunks().0.iter().map(|[field, value]| (&field[..], &value[..])).collect(),
        deadline: options.deadline.unwrap_or_default(),
        condition: options.condition.unwrap_or_default(),
        if_key_present: options.if_key_present,
    };
    Action::write(&op.on(&request[1]), |outcome| match outcome {
        Outcome::Done | Outcome::NotDone => Frame::Integer((outcome == Outcome::Done).into()),
        refused => reply_to_write(refused),
    })
}

fn times(request: &[Bytes], unit_ms: u64, base: Base) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let fields = only_fields(request)?.to_vec();
    let read = Read::typed(fields.len(), move |view| {
        let hash = HashRef::of(view.get(&key))?;
        let base_ms = if base == Base::Now { view.state().clock_ms() } else { 0 };
        let time = |field: &Bytes| match hash.get_with_expiry(field) {
            None => Frame::Integer(-2),
            Some((_, None)) => Frame::Integer(-1),
            Some((_, Some(deadline_ms))) => Frame::count((deadline_ms - base_ms).div_ceil(unit_ms)),
        };
        Ok(Frame::Array(fields.iter().map(time).collect()))
    });
    Ok(Action::Read(if base == Base::Now { read.timed() } else { read }.of_elements()))
}
