//! Adds and removes the entries of streams.

use bytes::Bytes;
use kv_node_resp::Frame;
use kv_store::values::stream::{
    IdempotencyKey, NewId, References, StreamError, StreamId, StreamOp, StreamOutcome, Trim, TrimBy,
};
use kv_store::{Kind, Outcome};

use super::idempotency::{ONCE, Once, require_as};
use super::{ID, REFERENCES, STREAM, id, number, references, reply};
use crate::command::Action;
use crate::command::args::{Arguments, Keyword};
use crate::command::collection::{KEY, PER_ELEMENT, RANDOM};
use crate::command::spec::flags::{READ_FAST, REMOVE, REMOVE_FAST, WRITE_FAST};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

/// Most entries that a trim with `~` removes unless it has a `LIMIT`, as in Redis.
const DEFAULT_LIMIT: u64 = 10_000;

const TRIM: Argument = Argument::block(
    "trim",
    &[
        Argument::one_of("strategy", &[Argument::word("maxlen", "MAXLEN"), Argument::word("minid", "MINID")]),
        Argument::one_of("operator", &[Argument::word("equal", "="), Argument::word("approximately", "~")]).optional(),
        Argument::string("threshold"),
        Argument::integer("count").after("LIMIT").optional(),
    ],
);
const NEW_ID: Argument = Argument::one_of("id-selector", &[Argument::word("auto-id", "*"), ID]);
const DATA: Argument = Argument::block("data", &[Argument::string("field"), Argument::string("value")]).multiple();
const ADDED: Argument = Argument::integer("entries-added").after("ENTRIESADDED").optional();
const DELETED: Argument = Argument::string("max-deleted-id").after("MAXDELETEDID").optional();

const EXACT: &str = "`~` trims exactly, up to its `LIMIT`. Redis may keep more, depending on its blocks in memory, \
                     which are no part of the replicated state. A trim with `ACKED` that leaves gaps raises \
                     `max-deleted-entry-id`, as `XDEL` does.";

const ADD: Command = Command {
    name: "xadd",
    arity: -5,
    flags: WRITE_FAST,
    keys: Keys::one(keys::CHANGE),
    tips: RANDOM,
    summary: "Adds an entry, and returns its id.",
    arguments: &[
        KEY,
        Argument::word("nomkstream", "NOMKSTREAM").optional(),
        REFERENCES,
        ONCE,
        TRIM.optional(),
        NEW_ID,
        DATA,
    ],
    differs: EXACT,
    run: add,
    ..STREAM
};

pub(crate) const COMMANDS: &[Command] = &[
    ADD,
    Command {
        name: "kv.xadd",
        categories: Some(&[]),
        handling: Handling::NOT_IN_SCRIPTS,
        since: "0.1.4",
        summary: "Repeats an XADD with IDMP or IDMPAUTO as Redis logs it, with the id that it has got there.",
        differs: "",
        run: replay,
        ..ADD
    },
    Command {
        name: "xtrim",
        arity: -4,
        flags: REMOVE,
        keys: Keys::one(keys::SHRINK),
        tips: RANDOM,
        complexity: PER_ELEMENT,
        summary: "Deletes the oldest entries.",
        arguments: &[KEY, TRIM, REFERENCES],
        differs: EXACT,
        run: trim,
        ..STREAM
    },
    Command {
        name: "xdel",
        arity: -3,
        flags: REMOVE_FAST,
        keys: Keys::one(keys::SHRINK),
        complexity: PER_ELEMENT,
        summary: "Deletes entries by id.",
        arguments: &[KEY, ID.multiple()],
        run: delete,
        ..STREAM
    },
    Command {
        name: "xsetid",
        arity: -3,
        flags: WRITE_FAST,
        keys: Keys::one(keys::CHANGE),
        summary: "Sets the last id.",
        arguments: &[KEY, Argument::string("last-id"), ADDED, DELETED],
        run: set_id,
        ..STREAM
    },
    Command {
        name: "xlen",
        arity: 2,
        flags: READ_FAST,
        keys: Keys::one(keys::LOOK),
        summary: "Returns the number of entries.",
        arguments: &[KEY],
        run: |client, request| Action::read_length(client, &request[1], Kind::Stream),
        ..STREAM
    },
];

/// The options that say how to trim.
#[derive(Default)]
struct TrimOptions {
    by: Option<TrimBy>,
    is_approximate: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl TrimOptions {
    /// Reads the values of an option. Returns `false` if it is none of these.
    fn read(&mut self, option: &Keyword<'_>, arguments: &mut Arguments<'_>) -> Result<bool, CommandError> {
        let at_least_zero = |number: i64, name| {
            u64::try_from(number).map_err(|_| CommandError::other(format!("ERR The {name} argument must be >= 0.")))
        };
        match option.upper() {
            name if self.references.is_none() && references(name).is_some() => self.references = references(name),
            _ if arguments.rest().is_empty() => return Ok(false),
            b"MAXLEN" | b"MINID" if self.by.is_some() => {
                return Err(CommandError::other(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            name @ (b"MAXLEN" | b"MINID") => {
                if arguments.rest().len() >= 2 && !arguments.accept("=") {
                    self.is_approximate = arguments.accept("~");
                }
                self.by = Some(match name {
                    b"MAXLEN" => TrimBy::Length(at_least_zero(arguments.integer()?, "MAXLEN")?),
                    _ => TrimBy::Id(id(arguments.value()?)?),
                });
            }
            b"LIMIT" => self.limit = Some(at_least_zero(arguments.integer()?, "LIMIT")?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn finish(&self, is_required: bool) -> Result<Option<Trim>, CommandError> {
        let refuse = |why| Err(CommandError::other(format!("ERR syntax error, {why}")));
        let limit = match (self.by, self.limit, self.is_approximate) {
            (None, Some(1..), _) => return refuse("LIMIT cannot be used without specifying a trimming strategy"),
            (None, ..) if is_required => return refuse("XTRIM must be called with a trimming strategy"),
            (_, Some(_), false) => return refuse("LIMIT cannot be used without the special ~ option"),
            (_, None, true) => DEFAULT_LIMIT,
            (_, None | Some(0), _) => u64::MAX,
            (_, Some(limit), _) => limit,
        };
        Ok(self.by.map(|by| Trim { by, limit }))
    }
}

/// The arguments of `XADD`.
struct Addition<'a> {
    id: NewId,
    fields: Vec<(&'a [u8], &'a [u8])>,
    if_present: bool,
    trim: Option<Trim>,
    references: References,
    once: Option<Once<'a>>,
}

/// A client cannot give an id along with an idempotency key, but the log of Redis does.
fn read_addition(request: &[Bytes], is_logged: bool) -> Result<Addition<'_>, CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let mut trim = TrimOptions::default();
    let mut if_present = false;
    let mut once = None;
    let new = loop {
        let Some(option) = arguments.keyword() else { break None };
        match (option.upper(), option.written.strip_suffix(b"-*")) {
            (b"*", _) => break Some(NewId::Auto),
            (b"NOMKSTREAM", _) => if_present = true,
            (name @ (b"IDMP" | b"IDMPAUTO"), _) if !arguments.rest().is_empty() => {
                if once.replace(Once::read(&mut arguments, name == b"IDMP")?).is_some() {
                    return Err(CommandError::other("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
            }
            (_, Some(ms)) => break Some(NewId::At(number(ms)?)),
            _ if trim.read(&option, &mut arguments)? => {}
            _ => break Some(NewId::Exact(id(option.written)?)),
        }
    };
    if !is_logged && once.is_some() && new.is_some_and(|id| id != NewId::Auto) {
        return Err(CommandError::other("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    let references = trim.references.unwrap_or_default();
    let trim = trim.finish(false)?;
    let (Some(id), (pairs @ [_, ..], [])) = (new, arguments.rest().as_chunks()) else {
        return Err(CommandError::Arity("xadd"));
    };
    if id == NewId::Exact(StreamId::ZERO) {
        return Err(CommandError::other("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let fields = pairs.iter().map(|[field, value]| (&field[..], &value[..])).collect();
    Ok(Addition { id, fields, if_present, trim, references, once })
}

fn add(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let Addition { id, fields, if_present, trim, references, once } = read_addition(request, false)?;
    let names = once.map(|once| (once.producer, once.message(&fields)));
    let op = match (names.as_ref().map(|(producer, message)| IdempotencyKey { producer, message }), references) {
        (None, References::Keep) => StreamOp::Add { id, fields, if_present, trim },
        (once, references) => StreamOp::AddWith { id, fields, if_present, trim, references, once },
    };
    Action::write(&op.on(&request[1]), reply_to_addition)
}

/// Redis has added the entry, so it had forgotten the key, even if this stream still remembers it.
fn replay(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    require_as(client, "xadd", request)?;
    let Addition { id: id @ NewId::Exact(_), fields, if_present, trim, references, once: Some(once) } =
        read_addition(request, true)?
    else {
        return Err(CommandError::other("ERR KV.XADD needs IDMP or IDMPAUTO, and a complete ID"));
    };
    let message = once.message(&fields);
    let once = IdempotencyKey { producer: once.producer, message: &message };
    let op = StreamOp::AddAnew { id, fields, if_present, trim, references, once };
    Action::write(&op.on(&request[1]), |outcome| match outcome {
        // A repetition may be logged with the id of the first entry.
        Outcome::Stream(StreamOutcome::Refused { error: StreamError::IdTooSmall, .. }) => Frame::Null,
        other => reply_to_addition(other),
    })
}

fn reply_to_addition(outcome: Outcome) -> Frame {
    reply(outcome, |error| match error {
        StreamError::NoIdLeft => "ERR The stream has exhausted the last possible ID, unable to add more items".into(),
        _ => "ERR The ID specified in XADD is equal or smaller than the target stream top item".into(),
    })
}

fn trim(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut arguments = Arguments::new(&request[2..]);
    let mut trim = TrimOptions::default();
    while let Some(option) = arguments.keyword() {
        if !trim.read(&option, &mut arguments)? {
            return Err(CommandError::Syntax);
        }
    }
    let op = match (trim.finish(true)?.ok_or(CommandError::Syntax)?, trim.references) {
        (trim, None | Some(References::Keep)) => StreamOp::Trim(trim),
        (trim, Some(references)) => StreamOp::TrimWith(trim, references),
    };
    Action::write(&op.on(&request[1]), reply_to_write)
}

fn delete(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let ids = request[2..].iter().map(|argument| id(argument)).collect::<Result<_, _>>()?;
    Action::write(&StreamOp::Remove { ids }.on(&request[1]), reply_to_write)
}

fn set_id(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let last = id(&request[2])?;
    let mut arguments = Arguments::new(&request[3..]);
    let mut added_count = None;
    let mut greatest_removed = None;
    while let Some(option) = arguments.keyword() {
        match option.upper() {
            b"ENTRIESADDED" => {
                let count = u64::try_from(arguments.integer()?);
                added_count = Some(count.map_err(|_| CommandError::other("ERR entries_added must be positive"))?);
            }
            b"MAXDELETEDID" => match id(arguments.value()?)? {
                removed if removed <= last => greatest_removed = Some(removed).filter(|id| *id != StreamId::ZERO),
                _ => {
                    return Err(CommandError::other(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
            },
            _ => return Err(CommandError::Syntax),
        }
    }
    Action::write(&StreamOp::SetLast { last, added_count, greatest_removed }.on(&request[1]), |outcome| {
        reply(outcome, |error| {
            String::from(match error {
                StreamError::IdBeforeRemoved => {
                    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
                }
                StreamError::IdTooSmall => "ERR The ID specified in XSETID is smaller than the target stream top item",
                StreamError::CountTooSmall => {
                    "ERR The entries_added specified in XSETID is smaller than the target stream length"
                }
                _ => "ERR no such key",
            })
        })
    })
}
