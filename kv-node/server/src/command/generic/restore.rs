//! `RESTORE`: sets a key from a value in the format of Redis' snapshot files.
//!
//! The client's node turns the payload into one op. If it expands too much to be kept with a
//! pipeline of others, the leader derives the ops instead.

use bytes::Bytes;
use kv_node_rdb::ops::{Builder, Unfit};
use kv_node_rdb::read::{Budget, Cause, Part, Payload, ReadError};
use kv_node_resp::Frame;
use kv_node_util::blocking::block;
use kv_repl::COMMAND_BYTES_MAX;
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::unstable::description::Piece;
use kv_store::values::Origin;
use kv_store::{Condition, Expiry, Op, OpError, Outcome, Space};

use crate::command::args::Arguments;
use crate::command::spec::flags::WRITE;
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, Category, CommandError};
use crate::command::string::KEY;
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

const BAD_FORMAT: &str = "ERR Bad data format";
const TOO_LARGE: &str = "ERR the value is too large to be replicated at once: use kv-node import";
const BAD_CHECKSUM: &str = "ERR DUMP payload version or checksum are wrong";
/// Packed elements can take so many times the room of their ops.
const PACKED_FACTOR_MAX: u64 = 3;

/// A payload becomes an op at once if that is at most so many times as long, plus so many bytes.
const EXPANSION_MAX: usize = 4;
const SMALL_BYTES_MAX: usize = 64 << 10;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "restore",
    arity: -4,
    flags: WRITE,
    keys: Keys::one(keys::REPLACE),
    categories: Some(&[Category::Keyspace, Category::Dangerous]),
    since: "2.6.0",
    complexity: "O(log n + length of the value)",
    summary: "Sets a key from a DUMP payload of this server or of Redis.",
    arguments: &[
        KEY,
        Argument::integer("ttl"),
        Argument::string("serialized-value"),
        Argument::word("replace", "REPLACE").optional(),
        Argument::word("absttl", "ABSTTL").optional(),
        Argument::integer("seconds").after("IDLETIME").optional(),
        Argument::integer("frequency").after("FREQ").optional(),
    ],
    differs: "It accepts payloads of Redis 2.6 to 8 and Valkey 9 that expand to at most 17 MiB. `IDLETIME` and `FREQ` \
              have no effect.",
    run: restore,
    ..Command::DEFAULT
}];

fn restore(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let [mut replaces, mut is_absolute] = [false; 2];
    let mut options = Arguments::new(&request[4..]);
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"REPLACE" => replaces = true,
            b"ABSTTL" => is_absolute = true,
            b"IDLETIME" => {
                if options.integer()? < 0 {
                    return Err(CommandError::other("ERR Invalid IDLETIME value, must be >= 0"));
                }
            }
            b"FREQ" => {
                if !(0..=255).contains(&options.integer()?) {
                    return Err(CommandError::other("ERR Invalid FREQ value, must be >= 0 and <= 255"));
                }
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let key = request[1].clone();
    let payload = request[3].clone();
    let parsed = deadline(&request[2], is_absolute).and_then(|deadline| {
        let checked = Payload::new(&payload).ok_or(CommandError::other(BAD_CHECKSUM))?;
        Ok((deadline, checked.is_string().then(|| string(checked)).transpose()?))
    });
    match parsed {
        Ok((deadline, Some(value))) => {
            let put =
                Op::Put { key: &key, value: &value, condition: Condition::Always, deadline, want_previous: false };
            rebuild(&key, vec![put], replaces)
        }
        Ok((deadline, None)) => {
            let bytes_max = (EXPANSION_MAX * payload.len() + SMALL_BYTES_MAX).min(VALUE_BYTES_MAX);
            let parse = || collection(&key, deadline, &payload, bytes_max);
            match if payload.len() > SMALL_BYTES_MAX { block(parse) } else { parse() } {
                Err(limit) if limit.is_limit() => Ok(derive(client.database, key, deadline, payload, replaces)),
                Err(error) => refuse(key, error, replaces),
                Ok(ops) => rebuild(&key, decode_all(&ops)?, replaces)
                    .or_else(|_| Ok(derive(client.database, key.clone(), deadline, payload, replaces))),
            }
        }
        Err(error) => refuse(key, error, replaces),
    }
}

fn rebuild(key: &[u8], ops: Vec<Op<'_>>, replaces: bool) -> Result<Action, CommandError> {
    let op = Op::Rebuild { key, origin: Origin::Restore, if_absent: !replaces, ops };
    Action::write(&op, |outcome| if outcome == Outcome::NotDone { busy() } else { reply_to_write(outcome) })
}

/// As in Redis, a key that is present is the more important error.
fn refuse(key: Bytes, error: CommandError, replaces: bool) -> Result<Action, CommandError> {
    if replaces {
        return Err(error);
    }
    Ok(Action::read(1, move |view| view.get(&key).map_or_else(|| error.into_frame(), |_| busy())))
}

fn derive(space: Space, key: Bytes, deadline: Expiry, payload: Bytes, replaces: bool) -> Action {
    Action::derive(space, move |view| {
        if !replaces && view.get(&key).is_some() {
            return Ok((Vec::new(), busy()));
        }
        let ops = collection(&key, deadline, &payload, COMMAND_BYTES_MAX)?;
        Ok((Action::encode_rebuild(space, &key, Origin::Restore, decode_all(&ops)?)?, Frame::OK))
    })
}

fn decode_all(ops: &[Bytes]) -> Result<Vec<Op<'_>>, OpError> {
    ops.iter().map(|op| Op::decode(op)).collect()
}

fn busy() -> Frame {
    Frame::error("BUSYKEY Target key name already exists.")
}

fn deadline(ttl: &[u8], is_absolute: bool) -> Result<Expiry, CommandError> {
    match u64::try_from(integer(ttl)?) {
        Err(_) => Err(CommandError::other("ERR Invalid TTL value, must be >= 0")),
        Ok(0) => Ok(Expiry::None),
        Ok(at_ms) if is_absolute => Ok(Expiry::At(at_ms)),
        Ok(after_ms) => Ok(Expiry::In(after_ms)),
    }
}

/// The budget for a value of up to `bytes_max`, whose encoding may be `factor` times as long.
fn budget(bytes_max: usize, factor: u64) -> Budget {
    Budget { decompressed_bytes: factor * bytes_max as u64, document_bytes: bytes_max }
}

fn string(payload: Payload<'_>) -> Result<Bytes, CommandError> {
    let mut value = Bytes::new();
    let read = payload.read_within(budget(VALUE_BYTES_MAX, 1), &mut |part| match part {
        Part::Piece(Piece::String { value: bytes, .. }) if bytes.len() <= VALUE_BYTES_MAX => {
            value = bytes;
            Ok(())
        }
        _ => Err(CommandError::other(BAD_FORMAT)),
    });
    // A string that is too long has the same error as a corrupt one.
    read.map(|()| value).map_err(|_| CommandError::other(BAD_FORMAT))
}

/// The ops that build the collection in a payload under an absent key.
fn collection(key: &[u8], deadline: Expiry, payload: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, CommandError> {
    let mut builder = Builder::new(Space::ZERO, key, deadline);
    let mut ops = Vec::new();
    let mut bytes = 0;
    let mut is_empty = true;
    let mut take_ops = |builder: &mut Builder| {
        ops.extend(builder.take_ops().inspect(|op| bytes += op.len()).map(Bytes::from));
        // A payload may expand a hundredfold, so this cannot wait for its end.
        if bytes > bytes_max { Err(CommandError::ValueLimit(TOO_LARGE)) } else { Ok(()) }
    };
    Payload::new(payload).ok_or(CommandError::other(BAD_CHECKSUM))?.read_within(
        budget(bytes_max, PACKED_FACTOR_MAX),
        &mut |part| {
            is_empty = false;
            builder.add(part)?;
            take_ops(&mut builder)
        },
    )?;
    builder.finish()?;
    take_ops(&mut builder)?;
    if is_empty { Err(CommandError::other(BAD_FORMAT)) } else { Ok(ops) }
}

impl From<ReadError> for CommandError {
    fn from(error: ReadError) -> CommandError {
        match error.cause {
            Cause::Unsupported(what) => Unfit::Unsupported(what).into(),
            Cause::TooLarge => CommandError::ValueLimit(TOO_LARGE),
            Cause::Io(_) | Cause::Truncated | Cause::Corrupt(_) | Cause::UnknownVersion(_) => {
                CommandError::other(BAD_FORMAT)
            }
        }
    }
}

impl From<Unfit> for CommandError {
    fn from(unfit: Unfit) -> CommandError {
        match unfit {
            Unfit::Limit(OpError::TooLong { .. }) => CommandError::ValueLimit(TOO_LARGE),
            Unfit::Limit(limit) => limit.into(),
            Unfit::Unsupported(_) => CommandError::other(format!("{BAD_FORMAT}: {unfit}")),
        }
    }
}
