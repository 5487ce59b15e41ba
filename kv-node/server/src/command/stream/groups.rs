//! Manages consumer groups and their pending entries.

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_store::Outcome;
use kv_store::values::stream::{Claim, Delivery, GroupOp, StreamError, StreamId, StreamOutcome};

use super::{
    CONSUMER, COUNT, GROUP, ID, START, STREAM, bound, delivery_frame, id, id_frame, no_group, no_key_or_group, reply,
    start,
};
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::collection::{KEY, PER_ELEMENT, RANDOM, at_least};
use crate::command::spec::flags::{ANY_TIME, REMOVE, REMOVE_FAST, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError};
use crate::command::table::{Command, help, misused_subcommand};
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// The greatest `COUNT` of `XAUTOCLAIM` in Redis.
const CLAIMED_COUNT_MAX: u64 = i64::MAX as u64 / 16;

const POSITION: Argument = Argument::one_of("id-selector", &[ID, Argument::word("new-id", "$")]);
const READ_COUNT: Argument = Argument::integer("entries-read").after("ENTRIESREAD").optional();
const IDLE_MIN: Argument = Argument::string("min-idle-time");
const IDS_ONLY: Argument = Argument::word("justid", "JUSTID").optional();

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "xgroup",
        arity: -2,
        keys: Keys::NONE,
        summary: "Manages consumer groups.",
        subcommands: XGROUP,
        ..STREAM
    },
    Command {
        name: "xack",
        arity: -4,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::CHANGE),
        complexity: PER_ELEMENT,
        summary: "Acknowledges pending entries.",
        arguments: &[KEY, GROUP, ID.multiple()],
        run: acknowledge,
        ..STREAM
    },
    Command {
        name: "xclaim",
        arity: -6,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::CHANGE),
        tips: RANDOM,
        complexity: PER_ELEMENT,
        summary: "Gives pending entries to another consumer.",
        arguments: &[
            KEY,
            GROUP,
            CONSUMER,
            IDLE_MIN,
            ID.multiple(),
            Argument::integer("ms").after("IDLE").optional(),
            Argument::unix_time("unix-time-milliseconds").after("TIME").optional(),
            Argument::integer("count").after("RETRYCOUNT").optional(),
            Argument::word("force", "FORCE").optional(),
            IDS_ONLY,
            Argument::string("lastid").after("LASTID").optional(),
        ],
        run: claim,
        ..STREAM
    },
    Command {
        name: "xautoclaim",
        arity: -6,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK),
        tips: RANDOM,
        since: "6.2.0",
        complexity: PER_ELEMENT,
        summary: "Gives idle pending entries to another consumer, from an id on.",
        arguments: &[KEY, GROUP, CONSUMER, IDLE_MIN, START, COUNT, IDS_ONLY],
        run: claim_idle,
        ..STREAM
    },
];

const XGROUP: &[Command] = &[
    Command {
        name: "xgroup|create",
        arity: -5,
        flags: WRITE,
        keys: Keys::at(keys::INSERT, 2),
        summary: "Creates a consumer group.",
        arguments: &[KEY, GROUP, POSITION, Argument::word("mkstream", "MKSTREAM").optional(), READ_COUNT],
        run: |_, request| position(request, true),
        ..STREAM
    },
    Command {
        name: "xgroup|setid",
        arity: -5,
        flags: REMOVE,
        keys: Keys::at(keys::CHANGE, 2),
        summary: "Sets the last delivered id of a group.",
        arguments: &[KEY, GROUP, POSITION, READ_COUNT],
        run: |_, request| position(request, false),
        ..STREAM
    },
    Command {
        name: "xgroup|destroy",
        arity: 4,
        flags: REMOVE,
        keys: Keys::at(keys::SHRINK, 2),
        complexity: PER_ELEMENT,
        summary: "Deletes a group.",
        arguments: &[KEY, GROUP],
        run: |_, request| manage(request, GroupOp::Destroy),
        ..STREAM
    },
    Command {
        name: "xgroup|createconsumer",
        arity: 5,
        flags: WRITE,
        keys: Keys::at(keys::INSERT, 2),
        since: "6.2.0",
        summary: "Adds a consumer to a group.",
        arguments: &[KEY, GROUP, CONSUMER],
        run: |_, request| manage(request, GroupOp::AddConsumer { consumer: &request[4] }),
        ..STREAM
    },
    Command {
        name: "xgroup|delconsumer",
        arity: 5,
        flags: REMOVE,
        keys: Keys::at(keys::SHRINK, 2),
        complexity: PER_ELEMENT,
        summary: "Deletes a consumer, and returns the number of its pending entries.",
        arguments: &[KEY, GROUP, CONSUMER],
        run: |_, request| manage(request, GroupOp::RemoveConsumer { consumer: &request[4] }),
        ..STREAM
    },
    Command {
        name: "xgroup|help",
        arity: 2,
        flags: ANY_TIME,
        keys: Keys::NONE,
        summary: "Returns this help text.",
        run: help,
        ..STREAM
    },
];

/// A subcommand of `XGROUP`.
fn manage(request: &[Bytes], op: GroupOp<'_>) -> Result<Action, CommandError> {
    let key = request[2].clone();
    let group = request[3].clone();
    Action::write(&op.on(&request[2], &request[3]), move |outcome| {
        reply(outcome, |error| {
            match error {
            StreamError::GroupExists => "BUSYGROUP Consumer Group name already exists".into(),
            StreamError::NoGroup => no_group(&key, &group),
            _ => "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                  option to create an empty stream automatically.".into(),
        }
        })
    })
}

fn position(request: &[Bytes], is_new: bool) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[5..]);
    let mut creates_stream = false;
    let mut read_count = None;
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"MKSTREAM" if is_new => creates_stream = true,
            b"ENTRIESREAD" if !options.rest().is_empty() => match options.integer()? {
                ..-1 => return Err(CommandError::other("ERR value for ENTRIESREAD must be positive or -1")),
                count => read_count = u64::try_from(count).ok(),
            },
            _ => {
                return Err(misused_subcommand(request));
            }
        }
    }
    let after = match &request[4][..] {
        b"$" => None,
        after => Some(if is_new { id(after)? } else { bound(after, 0)? }),
    };
    manage(
        request,
        if is_new {
            GroupOp::Create { after, read_count, creates_stream }
        } else {
            GroupOp::Seek { after, read_count }
        },
    )
}

fn acknowledge(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let ids = request[3..].iter().map(|argument| id(argument)).collect::<Result<_, _>>()?;
    Action::write(&GroupOp::Acknowledge { ids }.on(&request[1], &request[2]), reply_to_write)
}

fn named_integer(argument: &[u8], what: &str, command: &str) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or_else(|| CommandError::other(format!("ERR Invalid {what} argument for {command}")))
}

fn claim_of<'a>(request: &'a [Bytes], command: &str) -> Result<Claim<'a>, CommandError> {
    let idle_ms = named_integer(&request[4], "min-idle-time", command)?.max(0).unsigned_abs();
    Ok(Claim { consumer: &request[3], idle_ms, ids_only: false })
}

fn claim(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut claim = claim_of(request, "XCLAIM")?;
    let ids: Vec<StreamId> = request[5..].iter().map_while(|argument| id(argument).ok()).collect();
    let mut options = Arguments::new(&request[5 + ids.len()..]);
    let mut delivered_ms = None;
    let mut deliveries_count = None;
    let mut force = false;
    let mut last_delivered = StreamId::ZERO;
    while let Some(option) = options.keyword() {
        let has_value = !options.rest().is_empty();
        let mut number = |what| named_integer(options.value()?, what, "XCLAIM");
        match option.upper() {
            b"FORCE" => force = true,
            b"JUSTID" => claim.ids_only = true,
            b"IDLE" if has_value => delivered_ms = Some(number("IDLE option")?).filter(|ms| *ms > 0).map(|ms| -ms),
            b"TIME" if has_value => delivered_ms = Some(number("TIME option")?).filter(|ms| *ms >= 0),
            b"RETRYCOUNT" if has_value => deliveries_count = u64::try_from(number("RETRYCOUNT option")?).ok(),
            b"LASTID" if has_value => last_delivered = id(options.value()?)?,
            _ => {
                return Err(CommandError::other(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    String::from_utf8_lossy(option.written)
                )));
            }
        }
    }
    let op = GroupOp::Claim { claim, ids, delivered_ms, deliveries_count, force, last_delivered };
    write_claim(request, op, claim.ids_only, |[claimed, _], _| claimed)
}

fn claim_idle(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    const BAD_COUNT: &str = "ERR COUNT must be > 0";
    let mut claim = claim_of(request, "XAUTOCLAIM")?;
    let from = start(&request[5])?;
    let mut options = Arguments::new(&request[6..]);
    let mut count = 100;
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"JUSTID" => claim.ids_only = true,
            b"COUNT" => {
                let given = Some(at_least(1, options.value()?, BAD_COUNT)?).filter(|count| *count <= CLAIMED_COUNT_MAX);
                count = given.ok_or(CommandError::other(BAD_COUNT))?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    write_claim(request, GroupOp::ClaimIdle { claim, from, count }, claim.ids_only, |[claimed, gone], next| {
        Frame::Array(vec![id_frame(next), claimed, gone])
    })
}

/// `frame` gets the claimed entries with the ids of the deleted ones, and the next id.
fn write_claim(
    request: &[Bytes],
    op: GroupOp<'_>,
    ids_only: bool,
    frame: fn([Frame; 2], StreamId) -> Frame,
) -> Result<Action, CommandError> {
    let key = request[1].clone();
    let group = request[2].clone();
    Action::write(&op.on(&request[1], &request[2]), move |outcome| {
        let Outcome::Stream(StreamOutcome::Delivered { streams, next }) = outcome else {
            return reply(outcome, |_| no_key_or_group(&key, &group));
        };
        let list = |is_present: bool| {
            let shown = |one: &Delivery| if is_present && !ids_only { delivery_frame(one) } else { id_frame(one.id) };
            Frame::Array(
                streams.iter().flatten().filter(|one| one.entry().is_some() == is_present).map(shown).collect(),
            )
        };
        frame([list(true), list(false)], next)
    })
}
