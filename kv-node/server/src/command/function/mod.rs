//! `FUNCTION`, `FCALL` and `FCALL_RO`.
//!
//! Libraries are [`stored`] in the replicated state. The [executor](crate::jobs::executor)
//! loads them and calls their functions, as it runs scripts.

mod payload;
mod stored;

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_node_lua::{Declaration, Library, Limits, LoadError};
use kv_node_resp::Frame;
use kv_node_util::glob;
use kv_store::Space;

use self::stored::Policy;
use super::args::Arguments;
use super::collection::bulk;
use super::read::LONG;
use super::table::{Command, help, misused_subcommand};
use super::{Action, Read};
use crate::command::action::Derived;
use crate::command::spec::flags::{ANY_TIME, WRITE};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, quote};
use crate::jobs::Work;
use crate::node::client::Client;

pub(crate) use self::stored::Libraries;

const FUNCTION: Command =
    Command { arity: 2, flags: Flags::NOSCRIPT, group: Group::Scripting, since: "7.0.0", ..Command::DEFAULT };
const CHANGE: Command = Command {
    flags: Flags::WRITE.union(Flags::NOSCRIPT),
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    complexity: "O(functions)",
    ..FUNCTION
};
const FCALL: Command = Command {
    name: "fcall",
    arity: -3,
    flags: Flags::NOSCRIPT.union(Flags::STALE).union(Flags::SKIP_MONITOR).union(Flags::NO_MANDATORY_KEYS),
    handling: Handling::MAY_WRITE,
    keys: Keys::counted(keys::READ_AND_CHANGE, 2),
    complexity: "Depends on the function",
    summary: "Calls a function.",
    arguments: &[
        Argument::string("function"),
        Argument::integer("numkeys"),
        Argument::key("key").optional_multiple(),
        Argument::string("arg").optional_multiple(),
    ],
    differs: "The variables of a library are not replicated, and can start over at any call.",
    run: call,
    ..FUNCTION
};

pub(super) const COMMANDS: &[Command] = &[
    FCALL,
    Command {
        name: "fcall_ro",
        flags: FCALL.flags.union(Flags::READONLY),
        handling: Handling::empty(),
        keys: Keys::counted(keys::READ, 2),
        summary: "Calls a function that has the flag no-writes.",
        differs: "",
        ..FCALL
    },
    Command {
        name: "function",
        arity: -2,
        flags: Flags::empty(),
        summary: "Manages libraries of functions.",
        subcommands: SUBCOMMANDS,
        ..FUNCTION
    },
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "function|load",
        arity: -3,
        flags: WRITE.union(Flags::NOSCRIPT),
        resuming: Some(Resuming::Common),
        summary: "Adds or replaces a library, and returns its name.",
        arguments: &[Argument::word("replace", "REPLACE").optional(), Argument::string("function-code")],
        run: load,
        ..CHANGE
    },
    Command {
        name: "function|delete",
        arity: 3,
        resuming: Some(Resuming::Common),
        summary: "Removes a library.",
        arguments: &[Argument::string("library-name")],
        run: delete,
        ..CHANGE
    },
    Command {
        name: "function|flush",
        arity: -2,
        resuming: Some(Resuming::Common),
        summary: "Removes all libraries.",
        arguments: &[Argument::one_of(
            "flush-type",
            &[Argument::word("async", "ASYNC"), Argument::word("sync", "SYNC")],
        )
        .optional()],
        run: flush,
        ..CHANGE
    },
    Command {
        name: "function|list",
        arity: -2,
        tips: &["nondeterministic_output_order"],
        resuming: Some(Resuming::Plain),
        complexity: "O(functions)",
        summary: "Returns the libraries with their functions.",
        arguments: &[
            Argument::string("library-name-pattern").after("LIBRARYNAME").optional(),
            Argument::word("withcode", "WITHCODE").optional(),
        ],
        run: list,
        ..FUNCTION
    },
    Command {
        name: "function|stats",
        flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        resuming: Some(Resuming::Alone),
        summary: "Returns the running function, and the numbers of libraries and functions.",
        differs: "Shows a running function only on the node that runs it: the leader, except for `FCALL_RO`.",
        run: stats,
        ..FUNCTION
    },
    Command {
        name: "function|kill",
        handling: Handling::AUDITED,
        flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        summary: "Aborts the running function, and discards its writes.",
        differs: "The same as `SCRIPT KILL`: both abort a function or a script, even after it has written.",
        run: crate::command::scripting::kill,
        ..FUNCTION
    },
    Command {
        name: "function|dump",
        resuming: Some(Resuming::Plain),
        complexity: "O(length of the libraries)",
        summary: "Serializes all libraries in Redis' format.",
        run: |_, _| {
            Ok(read(|libraries| Frame::Bulk(payload::encode(libraries.sources().map(|(_, source)| source)).into())))
        },
        ..FUNCTION
    },
    Command {
        name: "function|restore",
        arity: -3,
        flags: WRITE.union(Flags::NOSCRIPT),
        resuming: Some(Resuming::Common),
        summary: "Adds the libraries of a FUNCTION DUMP payload of this server or of Redis.",
        arguments: &[
            Argument::string("serialized-value"),
            Argument::one_of(
                "policy",
                &[
                    Argument::word("flush", "FLUSH"),
                    Argument::word("append", "APPEND"),
                    Argument::word("replace", "REPLACE"),
                ],
            )
            .optional(),
        ],
        run: restore,
        ..CHANGE
    },
    Command { name: "function|help", flags: ANY_TIME, summary: "Returns this help text.", run: help, ..FUNCTION },
];

fn call(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    Ok(Action::Execute(Box::new(Work::one(client.database, request.to_vec()))))
}

fn read(run: impl FnOnce(&Libraries) -> Frame + Send + 'static) -> Action {
    let mut read = Read::new(LONG, move |view| run(&Libraries::of(view.state()))).of_elements().of_state();
    read.space = Space::SYSTEM;
    Action::Read(read)
}

/// Lets the executor compute a change. Only its thread has the stack that Lua may need.
fn change(
    client: &Client,
    run: impl FnOnce(&Libraries, Limits) -> Derived + Send + 'static,
) -> Result<Action, CommandError> {
    let limits = Limits::of(client.node.options.script_time_max);
    Ok(Action::derive(Space::SYSTEM, move |view| run(&Libraries::of(view.state()), limits)))
}

fn refusal(error: LoadError) -> CommandError {
    match error {
        LoadError::Mistake(text) => CommandError::other(text),
        LoadError::Limit(text) => CommandError::LoadLimit(text),
    }
}

fn load(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let (source, options) = request[2..].split_last().ok_or(CommandError::Syntax)?;
    if let Some(unknown) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"replace")) {
        return Err(CommandError::other(format!("ERR Unknown option given: {}", quote(unknown, 1024))));
    }
    let source = source.clone();
    let policy = if options.is_empty() { Policy::Append } else { Policy::Replace };
    let name = Library::name_of(&source).map_err(CommandError::other)?;
    let is_divided = client.node.is_divided();
    change(client, move |libraries, limits| {
        // A cluster client sends it to every shard, and the first one passes it on.
        if is_divided && libraries.source(name.as_bytes()) == Some(&source) {
            return Ok((Vec::new(), Frame::text(name)));
        }
        if policy == Policy::Append && libraries.has(name.as_bytes()) {
            return Err(CommandError::other(format!("ERR Library '{name}' already exists")));
        }
        let added = Library::load_all([&source[..]], limits).map_err(refusal)?;
        Ok((libraries.add(&added, policy)?, Frame::text(name)))
    })
}

fn restore(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if request.len() > 4 {
        return Err(misused_subcommand(request));
    }
    let policy = match request.get(3).map(|policy| policy.to_ascii_uppercase()).as_deref() {
        None | Some(b"APPEND") => Policy::Append,
        Some(b"REPLACE") => Policy::Replace,
        Some(b"FLUSH") => Policy::Flush,
        Some(_) => {
            return Err(CommandError::other(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
    };
    let payload = request[2].clone();
    let is_divided = client.node.is_divided();
    change(client, move |libraries, limits| {
        let sources = payload::decode(&payload)?;
        let added = Library::load_all(sources.iter().map(Vec::as_slice), limits).map_err(refusal)?;
        if is_divided
            && policy == Policy::Append
            && added.iter().all(|(one, source)| libraries.source(one.name.as_bytes()) == Some(source))
        {
            return Ok((Vec::new(), Frame::OK));
        }
        let mut names = added.iter().map(|(library, _)| &library.name);
        match names.find(|name| policy == Policy::Append && libraries.has(name.as_bytes())) {
            Some(name) => Err(CommandError::other(format!("ERR Library {name} already exists"))),
            None => Ok((libraries.add(&added, policy)?, Frame::OK)),
        }
    })
}

fn delete(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let name = request[2].clone();
    let is_divided = client.node.is_divided();
    change(client, move |libraries, _| match is_divided || libraries.has(&name) {
        true => Ok((libraries.remove(&HashSet::from([&name[..]]))?, Frame::OK)),
        false => Err(CommandError::other("ERR Library not found")),
    })
}

fn flush(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match &request[2..] {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync") => {}
        [_] => return Err(CommandError::other("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => return Err(misused_subcommand(request)),
    }
    change(client, |libraries, _| Ok((libraries.add(&[], Policy::Flush)?, Frame::OK)))
}

fn list(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[2..]);
    let mut with_code = false;
    let mut pattern = None;
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"WITHCODE" if !with_code => with_code = true,
            b"LIBRARYNAME" if pattern.is_none() => {
                let given =
                    options.value().map_err(|_| CommandError::other("ERR library name argument was not given"))?;
                pattern = Some(given.to_ascii_lowercase());
            }
            _ => return Err(CommandError::other(format!("ERR Unknown argument {}", quote(option.written, 128)))),
        }
    }
    Ok(read(move |libraries| {
        let mut functions = libraries.functions();
        let is_wanted =
            |name: &[u8]| pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &name.to_ascii_lowercase()));
        let listed = libraries.sources().filter(|(name, _)| is_wanted(name)).map(|(name, source)| {
            let functions = functions.remove(name).unwrap_or_default().into_iter().map(describe).collect();
            let fields =
                [("library_name", bulk(name)), ("engine", Frame::text("LUA")), ("functions", Frame::Array(functions))];
            let fields = fields.into_iter().chain(with_code.then(|| ("library_code", bulk(source))));
            Frame::Map(fields.map(|(field, value)| (Frame::text(field), value)).collect())
        });
        Frame::Array(listed.collect())
    }))
}

fn describe(function: Declaration) -> Frame {
    Frame::map([
        ("name", Frame::text(function.name)),
        ("description", function.description.map_or(Frame::Null, |text| Frame::Bulk(text.into()))),
        ("flags", Frame::Set(function.flags.into_iter().map(|flag| Frame::Simple(flag.into())).collect())),
    ])
}

fn stats(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    Ok(read(move |libraries| {
        let running = node.process.function.lock().clone().map_or(Frame::Null, |(request, started)| {
            Frame::map([
                ("name", Frame::Bulk(request[1].clone())),
                ("command", Frame::Array(request.into_iter().map(Frame::Bulk).collect())),
                ("duration_ms", Frame::count(started.elapsed().as_millis())),
            ])
        });
        let (libraries, functions) = libraries.counts();
        let counts =
            Frame::map([("libraries_count", Frame::count(libraries)), ("functions_count", Frame::count(functions))]);
        Frame::map([("running_script", running), ("engines", Frame::map([("LUA", counts)]))])
    }))
}
