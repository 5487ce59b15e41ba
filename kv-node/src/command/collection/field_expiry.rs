//! The commands on hashes that take `FIELDS`: those on the TTLs of fields, and `HGETDEL`.

use bytes::Bytes;
use kv_store::{Expiry, ExpiryCondition, HashOp, HashRef, Outcome};

use super::{HASH, KEY, PER_ELEMENT, at_least, reply_to_pop, slices};
use crate::command::args::Arguments;
use crate::command::blocked::copies;
use crate::command::table::Command;
use crate::command::{Action, Read};
use crate::node::client::Client;
use crate::node::replication::errors::reply_to_write;
use crate::resp::Frame;
use crate::spec::flags::{READ_FAST, REMOVE_FAST, WRITE_FAST};
use crate::spec::keys::{self, Keys};
use crate::spec::{Argument, CommandError};

/// The latest expiry time that Redis accepts for a field.
const EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

const FIELD_EXPIRY: Command = Command { since: "7.4.0", complexity: PER_ELEMENT, ..HASH };
const FIELDS: Argument =
    Argument::block("fields", &[Argument::integer("numfields"), Argument::string("field").multiple()]).after("FIELDS");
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
];

/// From when a time counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Base {
    Now,
    Epoch,
}

/// Reads `FIELDS count field...`. `no_count` is the error for a count that is not positive.
fn fields<'a>(mut arguments: Arguments<'a>, no_count: &'static str) -> Result<&'a [Bytes], CommandError> {
    if !arguments.accept("FIELDS") {
        return Err(CommandError::other("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = at_least(1, arguments.value()?, no_count)?;
    let mismatch = CommandError::other("ERR The `numfields` parameter must match the number of arguments");
    Some(arguments.rest()).filter(|fields| fields.len() as u64 == count).ok_or(mismatch)
}

const NOT_POSITIVE: &str = "ERR Number of fields must be a positive integer";

fn expire(client: &Client, request: &[Bytes], unit_ms: u64, base: Base) -> Result<Action, CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let time = u64::try_from(arguments.integer()?)
        .map_err(|_| CommandError::other("ERR invalid expire time, must be >= 0"))?;
    let (ms, base_ms) =
        (time.saturating_mul(unit_ms), if base == Base::Now { client.node.backend.clock_ms() } else { 0 });
    if ms.saturating_add(base_ms) > EXPIRY_MS_MAX {
        let name = String::from_utf8_lossy(&request[0]).to_lowercase();
        return Err(CommandError::other(format!("ERR invalid expire time in '{name}' command")));
    }
    let conditions = [
        ("NX", ExpiryCondition::IfNone),
        ("XX", ExpiryCondition::IfAny),
        ("GT", ExpiryCondition::IfLater),
        ("LT", ExpiryCondition::IfEarlier),
    ];
    let condition = conditions.into_iter().find(|(word, _)| arguments.accept(word)).map(|(_, condition)| condition);
    let fields = slices(fields(arguments, "ERR Parameter `numFields` should be greater than 0")?);
    let deadline = if base == Base::Now && ms > 0 { Expiry::In(ms) } else { Expiry::At(ms) };
    Action::write(
        &HashOp::Expire { fields, deadline, condition: condition.unwrap_or_default() }.on(&request[1]),
        reply_to_write,
    )
}

fn persist(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let fields = slices(fields(Arguments::new(&request[2..]), NOT_POSITIVE)?);
    let op = HashOp::Expire { fields, deadline: Expiry::None, condition: ExpiryCondition::IfAny };
    Action::write(&op.on(&request[1]), |mut outcome| {
        if let Outcome::Integers(codes) = &mut outcome {
            codes.iter_mut().filter(|code| **code == Some(0)).for_each(|code| *code = Some(-1));
        }
        reply_to_write(outcome)
    })
}

fn take(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let fields = fields(Arguments::new(&request[2..]), NOT_POSITIVE)?;
    let named = copies(fields);
    Action::write(&HashOp::Take { fields: slices(fields) }.on(&request[1]), move |outcome| {
        reply_to_pop(outcome, Frame::NullArray, |popped| {
            // The pairs are in the order of the request, and a field that is named again has none.
            let mut pairs = popped.elements.as_chunks().0.iter().peekable();
            let value = |field: &Bytes| {
                pairs.next_if(|[taken, _]| taken == field).map_or(Frame::Null, |[_, value]| Frame::Bulk(value.clone()))
            };
            Frame::Array(named.iter().map(value).collect())
        })
    })
}

fn times(request: &[Bytes], unit_ms: u64, base: Base) -> Result<Action, CommandError> {
    let (key, fields) = (request[1].clone(), fields(Arguments::new(&request[2..]), NOT_POSITIVE)?.to_vec());
    let read = Read::typed(fields.len(), move |view| {
        let (hash, base_ms) =
            (HashRef::of(view.get(&key))?, if base == Base::Now { view.state().clock_ms() } else { 0 });
        let time = |field: &Bytes| match hash.get_with_expiry(field) {
            None => Frame::Integer(-2),
            Some((_, None)) => Frame::Integer(-1),
            Some((_, Some(deadline_ms))) => Frame::count((deadline_ms - base_ms).div_ceil(unit_ms)),
        };
        Ok(Frame::Array(fields.iter().map(time).collect()))
    });
    Ok(Action::Read(if base == Base::Now { read.timed() } else { read }.of_elements()))
}
