//! The commands of Redis 8 with which a consumer ends its work on entries: it deletes them, or
//! hands them back.

use bytes::Bytes;
use kv_store::values::stream::{Deliveries, GroupOp, StreamId, StreamOp};

use super::{GROUP, ID, REFERENCES, STREAM, id, no_key_or_group, references, reply};
use crate::command::Action;
use crate::command::args::{Arguments, Keyword};
use crate::command::collection::{KEY, PER_ELEMENT, at_least};
use crate::command::spec::flags::REMOVE_FAST;
use crate::command::spec::keys::{self, KeyFlags, Keys};
use crate::command::spec::{Argument, CommandError, quote};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

const IDS: Argument = Argument::block("ids", &[Argument::integer("numids"), ID.multiple()]).after("IDS");
const SETTLING: Command = Command { flags: REMOVE_FAST, since: "8.2.0", complexity: PER_ELEMENT, ..STREAM };

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "xdelex",
        arity: -5,
        keys: Keys::one(keys::SHRINK),
        summary: "Deletes entries, with regard to the groups that have not acknowledged them.",
        arguments: &[KEY, REFERENCES, IDS],
        run: |_, request| discard(&request[1], None, &request[2..]),
        ..SETTLING
    },
    Command {
        name: "xackdel",
        arity: -6,
        keys: Keys::one(keys::CHANGE.union(KeyFlags::DELETE)),
        summary: "Acknowledges pending entries, and deletes them.",
        arguments: &[KEY, GROUP, REFERENCES, IDS],
        run: |_, request| discard(&request[1], Some(&request[2]), &request[3..]),
        ..SETTLING
    },
    Command {
        name: "xnack",
        arity: -7,
        keys: Keys::one(keys::CHANGE),
        since: "8.8.0",
        summary: "Releases pending entries, so that any consumer can claim them at once.",
        arguments: &[
            KEY,
            GROUP,
            Argument::one_of(
                "mode",
                &[Argument::word("silent", "SILENT"), Argument::word("fail", "FAIL"), Argument::word("fatal", "FATAL")],
            ),
            IDS,
            Argument::integer("count").after("RETRYCOUNT").optional(),
            Argument::word("force", "FORCE").optional(),
        ],
        run: release,
        ..SETTLING
    },
];

/// Reads what follows `IDS`. The errors are those for an invalid count, and for too few ids.
fn ids(arguments: &mut Arguments<'_>, [no_count, too_few]: [&'static str; 2]) -> Result<Vec<StreamId>, CommandError> {
    let count = at_least(1, arguments.value()?, no_count)?;
    arguments.several(count).map_err(|_| CommandError::other(too_few))?.iter().map(|argument| id(argument)).collect()
}

fn discard(key: &[u8], group: Option<&[u8]>, options: &[Bytes]) -> Result<Action, CommandError> {
    const ERRORS: [&str; 2] = [
        "ERR Number of IDs must be a positive integer",
        "ERR The `numids` parameter must match the number of arguments",
    ];
    let mut arguments = Arguments::new(options);
    let mut given = None;
    let mut listed = None;
    while let Some(option) = arguments.keyword() {
        match references(option.upper()) {
            Some(references) if given.is_none() => given = Some(references),
            _ if option.upper() == b"IDS" => listed = Some(ids(&mut arguments, ERRORS)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    let ids = listed.ok_or(CommandError::other("ERR IDS option is required"))?;
    Action::write(&StreamOp::Discard { ids, group, references: given.unwrap_or_default() }.on(key), reply_to_write)
}

fn release(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    const ERRORS: [&str; 2] = ["ERR numids must be a positive integer", "ERR number of IDs doesn't match numids"];
    let mut deliveries = match Keyword::new(&request[3]).upper() {
        b"SILENT" => Deliveries::Undo,
        b"FAIL" => Deliveries::Keep,
        b"FATAL" => Deliveries::Set(i64::MAX.unsigned_abs()),
        _ => return Err(CommandError::other("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let mut arguments = Arguments::new(&request[4..]);
    let mut listed = None;
    let mut force = false;
    while let Some(option) = arguments.keyword() {
        match (option.upper(), arguments.rest().len()) {
            (b"FORCE", _) => force = true,
            (b"IDS", 1..) => listed = Some(ids(&mut arguments, ERRORS)?),
            (b"RETRYCOUNT", 1..) => {
                let count = u64::try_from(arguments.integer()?);
                deliveries = Deliveries::Set(
                    count.map_err(|_| CommandError::other("ERR Invalid RETRYCOUNT value, must be >= 0"))?,
                );
            }
            _ => {
                return Err(CommandError::other(format!(
                    "ERR Unrecognized XNACK option '{}'",
                    quote(option.written, 128)
                )));
            }
        }
    }
    let ids = listed.ok_or(CommandError::other("ERR syntax error, expected IDS keyword"))?;
    let key = request[1].clone();
    let group = request[2].clone();
    Action::write(&GroupOp::Release { ids, deliveries, force }.on(&request[1], &request[2]), move |outcome| {
        reply(outcome, |_| no_key_or_group(&key, &group))
    })
}
