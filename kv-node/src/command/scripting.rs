//! `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! The leader runs scripts, but each node knows the texts that its own clients have sent. So
//! `EVALSHA` becomes `EVAL` before the [executor](crate::executor) gets it.

use std::sync::Arc;

use bytes::Bytes;

use super::Action;
use super::table::{Command, help};
use crate::node::client::Client;
use crate::node::jobs::{Work, keys_count};
use crate::resp::Frame;
use crate::script::Digest;
use crate::spec::keys::{self, Keys};
use crate::spec::{Argument, CommandError, Flags, Group, Handling, Request};

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

const SCRIPTING: Command =
    Command { group: Group::Scripting, since: "2.6.0", flags: Flags::NOSCRIPT.union(Flags::STALE), ..Command::DEFAULT };
const EVAL: Command = Command {
    arity: -3,
    flags: Flags::NOSCRIPT.union(Flags::STALE).union(Flags::SKIP_MONITOR).union(Flags::NO_MANDATORY_KEYS),
    keys: Keys::counted(keys::READ_AND_CHANGE, 2),
    complexity: "Depends on the script",
    arguments: &[
        Argument::string("script"),
        Argument::integer("numkeys"),
        Argument::key("key").optional_multiple(),
        Argument::string("arg").optional_multiple(),
    ],
    ..SCRIPTING
};
const EVAL_RO: Command = Command {
    flags: Flags::READONLY
        .union(Flags::NOSCRIPT)
        .union(Flags::STALE)
        .union(Flags::SKIP_MONITOR)
        .union(Flags::NO_MANDATORY_KEYS),
    keys: Keys::counted(keys::READ, 2),
    since: "7.0.0",
    ..EVAL
};

pub(super) const COMMANDS: &[Command] = &[
    Command { name: "eval", handling: Handling::MAY_WRITE, summary: "Runs a Lua script.", run: eval, ..EVAL },
    Command {
        name: "evalsha",
        handling: Handling::MAY_WRITE,
        summary: "Runs a script from this node's script cache, by its SHA-1.",
        run: |client, request| eval_known(client, request, "EVAL"),
        ..EVAL
    },
    Command { name: "eval_ro", summary: "Runs a read-only Lua script.", run: eval, ..EVAL_RO },
    Command {
        name: "evalsha_ro",
        summary: "Runs a read-only script from this node's script cache, by its SHA-1.",
        run: |client, request| eval_known(client, request, "EVAL_RO"),
        ..EVAL_RO
    },
    Command {
        name: "script",
        arity: -2,
        flags: Flags::empty(),
        summary: "Manages Lua scripts.",
        subcommands: &[
            Command {
                name: "script|load",
                arity: 3,
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                complexity: "O(length of the script)",
                summary: "Caches a script on this node, and returns its SHA-1.",
                arguments: &[Argument::string("script")],
                run: load,
                ..SCRIPTING
            },
            Command {
                name: "script|exists",
                handling: Handling::MAY_WRITE,
                arity: -3,
                flags: Flags::NOSCRIPT,
                tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
                summary: "Checks which of the given scripts are cached on this node.",
                arguments: &[Argument::string("sha1").multiple()],
                run: exists,
                ..SCRIPTING
            },
            Command {
                name: "script|flush",
                arity: -2,
                flags: Flags::NOSCRIPT,
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                summary: "Clears this node's script cache.",
                arguments: &[Argument::one_of(
                    "flush-type",
                    &[Argument::word("async", "ASYNC"), Argument::word("sync", "SYNC")],
                )
                .optional()],
                run: flush,
                ..SCRIPTING
            },
            Command {
                name: "script|kill",
                arity: 2,
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
                summary: "Aborts the running script, and discards its writes.",
                run: |client, _| {
                    let node = Arc::clone(&client.node);
                    Action::later(async move { Ok(node.kill_script().await) })
                },
                ..SCRIPTING
            },
            Command {
                name: "script|debug",
                arity: 3,
                flags: Flags::NOSCRIPT,
                since: "3.2.0",
                summary: "Accepts NO only: there is no debugger.",
                arguments: &[Argument::one_of(
                    "mode",
                    &[Argument::word("yes", "YES"), Argument::word("sync", "SYNC"), Argument::word("no", "NO")],
                )],
                run: debug,
                ..SCRIPTING
            },
            Command {
                name: "script|help",
                arity: 2,
                flags: Flags::LOADING.union(Flags::STALE),
                since: "5.0.0",
                summary: "Returns this help text.",
                run: help,
                ..SCRIPTING
            },
        ],
        ..SCRIPTING
    },
];

fn eval(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    keys_count(request)?;
    client.node.scripts.add(&request[1], client.node.options.script_time_max).map_err(CommandError::other)?;
    Ok(Action::Execute(Box::new(Work::one(request.to_vec()))))
}

fn eval_known(client: &mut Client, request: &[Bytes], name: &'static str) -> Result<Action, CommandError> {
    keys_count(request)?;
    let text = Digest::parse(&request[1]).and_then(|digest| client.node.scripts.get(digest));
    let text = text.ok_or(CommandError::other(NO_SCRIPT))?;
    let mut request = request.to_vec();
    (request[0], request[1]) = (Bytes::from_static(name.as_bytes()), text);
    Ok(Action::Execute(Box::new(Work::one(request))))
}

/// Whether a script may send a request. An error has the text of the reply.
pub(crate) fn check_in_script(request: Request<'_>, is_read_only: bool) -> Result<(), &'static str> {
    let command = request.command.ok_or("ERR Unknown Redis command called from script")?;
    if !command.accepts(request.args.len()) {
        return Err("ERR Wrong number of args calling Redis command from script");
    }
    if command.flags.contains(Flags::NOSCRIPT) || command.handling.contains(Handling::NOT_IN_SCRIPTS) {
        return Err(NOT_IN_SCRIPT);
    }
    if is_read_only && command.flags.contains(Flags::WRITE) {
        return Err("ERR Write commands are not allowed from read-only scripts.");
    }
    Ok(())
}

pub(crate) const NOT_IN_SCRIPT: &str = "ERR This Redis command is not allowed from script";

fn load(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let digest =
        client.node.scripts.add(&request[2], client.node.options.script_time_max).map_err(CommandError::other)?;
    Ok(Action::Reply(Frame::text(digest.to_string())))
}

fn exists(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let is_known = |name: &Bytes| Digest::parse(name).is_some_and(|digest| client.node.scripts.get(digest).is_some());
    Ok(Action::Reply(Frame::Array(request[2..].iter().map(|name| Frame::Integer(is_known(name).into())).collect())))
}

fn flush(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match &request[2..] {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync") => {}
        _ => return Err(CommandError::other("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    client.node.scripts.clear();
    Ok(Action::Reply(Frame::OK))
}

fn debug(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match request[2].to_ascii_lowercase().as_slice() {
        b"no" => Ok(Action::Reply(Frame::OK)),
        b"yes" | b"sync" => Err(CommandError::other("ERR script debugging is not supported")),
        _ => Err(CommandError::other("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}
