//! The options and commands of Redis 8 that make `XADD` safe to repeat.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::unstable::STREAM_NAME_BYTES_MAX;
use kv_store::values::stream::{IdempotencyKey, StreamError, StreamOp, StreamRef};

use super::{STREAM, id, reply};
use crate::command::args::Arguments;
use crate::command::collection::KEY;
use crate::command::spec::flags::{REMOVE_FAST, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::command::{Action, catalog, check_permissions};
use crate::node::client::Client;

const PRODUCER: Argument = Argument::string("pid");
const MESSAGE: Argument = Argument::string("iid");
pub(super) const ONCE: Argument = Argument::one_of(
    "idmp",
    &[PRODUCER.after("IDMPAUTO"), Argument::block("idmp", &[PRODUCER, MESSAGE]).after("IDMP")],
)
.optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "xcfgset",
        arity: -2,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::CHANGE),
        since: "8.6.0",
        summary: "Sets for how long, and for how many entries of each producer, XADD is idempotent.",
        arguments: &[
            KEY,
            Argument::integer("idmp-duration").after("IDMP-DURATION").optional(),
            Argument::integer("idmp-maxsize").after("IDMP-MAXSIZE").optional(),
        ],
        run: configure,
        ..STREAM
    },
    RECORD,
    Command {
        name: "kv.xidmprecord",
        categories: Some(&[]),
        handling: Handling::NOT_IN_SCRIPTS,
        since: "0.1.4",
        summary: "Like XIDMPRECORD, even if the entry is deleted or another one has the idempotent id.",
        run: |client, request| require_as(client, "xidmprecord", request).and_then(|()| record(request, false)),
        ..RECORD
    },
];

const RECORD: Command = Command {
    name: "xidmprecord",
    arity: 5,
    flags: WRITE_FAST,
    keys: Keys::one(keys::CHANGE),
    since: "8.6.2",
    summary: "Gives an existing entry an idempotent id.",
    arguments: &[KEY, PRODUCER, MESSAGE, Argument::string("stream-id")],
    run: |_, request| record(request, true),
    ..STREAM
};

/// For the `KV.` form of a command, which copies idempotency keys: the user needs the permission
/// for the command of Redis too.
pub(in crate::command) fn require_as(
    client: &Client,
    name: &'static str,
    request: &[Bytes],
) -> Result<(), CommandError> {
    let plain = [&[name.into()], &request[1..]].concat();
    check_permissions(client, catalog().resolve(&plain))
}

/// The option `IDMP` or `IDMPAUTO`.
pub(super) struct Once<'a> {
    pub(super) producer: &'a Bytes,
    message: Option<&'a Bytes>,
}

impl<'a> Once<'a> {
    /// Reads its values.
    pub(super) fn read(arguments: &mut Arguments<'a>, has_message: bool) -> Result<Once<'a>, CommandError> {
        let option = if has_message { "IDMP" } else { "IDMPAUTO" };
        let mut name =
            |what| name(arguments.value()?, || format!("syntax error, {option} requires a non-empty {what} ID"));
        Ok(Once { producer: name("producer")?, message: has_message.then(|| name("idempotent")).transpose()? })
    }

    /// Unless it was given, it is a hash of the fields, whatever their order.
    pub(super) fn message(&self, fields: &[(&[u8], &[u8])]) -> Bytes {
        self.message.cloned().unwrap_or_else(|| Bytes::copy_from_slice(&IdempotencyKey::automatic_message(fields)))
    }
}

fn name(given: &Bytes, if_empty: impl FnOnce() -> String) -> Result<&Bytes, CommandError> {
    match given.len() {
        0 => Err(CommandError::other(format!("ERR {}", if_empty()))),
        1..=STREAM_NAME_BYTES_MAX => Ok(given),
        _ => Err(CommandError::other(format!(
            "ERR a producer or idempotent ID exceeds the limit of {STREAM_NAME_BYTES_MAX} bytes"
        ))),
    }
}

fn configure(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let mut seconds = None;
    let mut count = None;
    while let Some(option) = arguments.keyword() {
        let (setting, name, max, unit) = match option.upper() {
            b"IDMP-DURATION" => (&mut seconds, "IDMP-DURATION", 86_400, "seconds"),
            b"IDMP-MAXSIZE" => (&mut count, "IDMP-MAXSIZE", 10_000, "entries"),
            _ => return Err(CommandError::Syntax),
        };
        if setting.is_some() {
            return Err(CommandError::other(format!("ERR {name} specified multiple times")));
        }
        let value = u64::try_from(arguments.integer()?).ok().filter(|value| (1..=max).contains(value));
        *setting =
            Some(value.ok_or_else(|| CommandError::other(format!("ERR {name} must be between 1 and {max} {unit}")))?);
    }
    seconds.or(count).ok_or(CommandError::other("ERR At least one parameter must be specified"))?;
    Action::write(&StreamOp::Deduplicate { seconds, count }.on(&request[1]), |outcome| reply(outcome, refusal))
}

fn record(request: &[Bytes], if_present: bool) -> Result<Action, CommandError> {
    let producer = name(&request[2], || "producer ID must be non-empty".into())?;
    let once = IdempotencyKey { producer, message: name(&request[3], || "idempotent ID must be non-empty".into())? };
    let op = StreamOp::Remember { once, id: id(&request[4])?, if_present };
    Action::write(&op.on(&request[1]), |outcome| reply(outcome, refusal))
}

fn refusal(error: StreamError) -> String {
    String::from(match error {
        StreamError::NoEntry => "ERR No such message in stream",
        StreamError::OtherEntry => "ERR IID already exists for this producer with a different stream ID",
        _ => "ERR no such key",
    })
}

/// The fields of `XINFO STREAM`. A stream that has never used these commands has none, as in Redis
/// 7.4.
pub(super) fn report(stream: StreamRef<'_>, now_ms: u64) -> Vec<(&'static str, Frame)> {
    let Some(settings) = stream.deduplication() else { return Vec::new() };
    let live = stream.remembered().filter(|(_, id)| !settings.has_expired(*id, now_ms));
    let (producers_count, count, _) = live.fold((0, 0, None), |(producers_count, count, last), (once, _)| {
        (producers_count + u64::from(last != Some(once.producer)), count + 1, Some(once.producer))
    });
    let fields = [
        ("idmp-duration", settings.seconds),
        ("idmp-maxsize", settings.count),
        ("pids-tracked", producers_count),
        ("iids-tracked", count),
        ("iids-added", settings.added_count),
        ("iids-duplicates", settings.repeated_count),
    ];
    fields.map(|(name, number)| (name, Frame::count(number))).into()
}
