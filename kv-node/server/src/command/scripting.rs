//! `EVAL`, `EVALSHA` and `SCRIPT`.
//!
//! `SCRIPT LOAD` stores a script in the system space, where the [executor](crate::jobs::executor)
//! finds it by its SHA-1. The scripts of `EVAL` are only in a cache of the client's node. For them,
//! `EVALSHA` becomes `EVAL` before the executor gets it.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_lua::{Call, Digest, ScriptCache};
use kv_node_resp::Frame;
use kv_store::limits::VALUE_BYTES_MAX;
use kv_store::{Condition, Expiry, Op, Outcome, ReadView, Space, end_of_prefix};

use super::table::{Command, help};
use super::{Action, Libraries, Read};
use crate::command::spec::keys::{self, Keys};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Request, Resuming, Spec};
use crate::jobs::{Work, keys_count};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::errors::reply_to_write;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// In the system space, the key of a script is this and its SHA-1.
const KEY_PREFIX: &str = "script/";

/// More than a loaded script takes beside its text.
const ROOM_BYTES: u64 = 256;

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
        summary: "Runs a cached script, by its SHA-1.",
        run: |client, request| eval_known(client, request, "EVAL"),
        ..EVAL
    },
    Command { name: "eval_ro", summary: "Runs a read-only Lua script.", run: eval, ..EVAL_RO },
    Command {
        name: "evalsha_ro",
        summary: "Runs a cached read-only script, by its SHA-1.",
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
                resuming: Some(Resuming::Plain),
                complexity: "O(length of the script)",
                summary: "Caches a script on all nodes, and returns its SHA-1.",
                arguments: &[Argument::string("script")],
                run: load,
                ..SCRIPTING
            },
            Command {
                name: "script|exists",
                arity: -3,
                flags: Flags::NOSCRIPT,
                tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
                resuming: Some(Resuming::Plain),
                summary: "Checks which of the given scripts are cached.",
                arguments: &[Argument::string("sha1").multiple()],
                run: exists,
                ..SCRIPTING
            },
            Command {
                name: "script|show",
                arity: 3,
                resuming: Some(Resuming::Plain),
                since: "8.0.0",
                summary: "Returns the source of a cached script.",
                arguments: &[Argument::string("sha1")],
                run: show,
                ..SCRIPTING
            },
            Command {
                name: "script|flush",
                handling: Handling::AUDITED,
                arity: -2,
                flags: Flags::NOSCRIPT,
                tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
                summary: "Removes the loaded scripts, and those that this node has cached for EVAL.",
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
                handling: Handling::AUDITED,
                arity: 2,
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                flags: Flags::NOSCRIPT.union(Flags::ALLOW_BUSY),
                summary: "Aborts the running script, and discards its writes.",
                run: kill,
                ..SCRIPTING
            },
            Command {
                name: "script|debug",
                arity: 3,
                flags: Flags::NOSCRIPT,
                resuming: Some(Resuming::Alone),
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
    let digest =
        client.node.scripts.add(&request[1], client.node.options.script_time_max).map_err(CommandError::other)?;
    if let Some(attachment) = client.attachment() {
        attachment.note_script(digest, &request[1]);
    }
    Ok(Action::Execute(Box::new(Work::one(client.database, request.to_vec()))))
}

fn eval_known(client: &mut Client, request: &[Bytes], name: &'static str) -> Result<Action, CommandError> {
    keys_count(request)?;
    let digest = Digest::parse(&request[1]).ok_or(CommandError::other(NO_SCRIPT))?;
    let request = match client.node.scripts.get(digest) {
        Some(text) => {
            if let Some(attachment) = client.attachment() {
                attachment.note_script(digest, &text);
            }
            with_text(request, name, text)
        }
        None => request.to_vec(),
    };
    Ok(Action::Execute(Box::new(Work::one(client.database, request))))
}

/// The text of a loaded script in the state of this node.
fn loaded_text(node: &Node, digest: Digest) -> Option<Bytes> {
    node.backend.with_state(|state| Some(state.get_in(Space::SYSTEM, &key_of(digest))?.value_bytes()))
}

fn with_text(request: &[Bytes], name: &'static str, text: Bytes) -> Vec<Bytes> {
    [Bytes::from_static(name.as_bytes()), text].into_iter().chain(request[2..].iter().cloned()).collect()
}

/// Turns `EVALSHA` into `EVAL` with a loaded script of this state. `None` for other requests.
pub(crate) fn with_loaded_script(state: &ReadView, request: &[Bytes]) -> Option<Result<Vec<Bytes>, Frame>> {
    let names = [("evalsha", "EVAL"), ("evalsha_ro", "EVAL_RO")];
    let (_, name) = names.into_iter().find(|(by_digest, _)| request[0].eq_ignore_ascii_case(by_digest.as_bytes()))?;
    let loaded = Digest::parse(request.get(1)?).and_then(|digest| state.get_in(Space::SYSTEM, &key_of(digest)));
    Some(loaded.map(|stored| with_text(request, name, stored.value_bytes())).ok_or(Frame::error(NO_SCRIPT)))
}

/// Whether a request runs a script or function with the flag `no-writes`, as far as this node
/// knows.
pub(super) fn declares_no_writes(node: &Node, command: &Spec, request: &[Bytes]) -> bool {
    let has_flag =
        |text: &[u8]| Call { text, keys: &[], arguments: &[], is_read_only: false, function: None }.options().no_writes;
    match command.name {
        "eval" => has_flag(&request[1]),
        "evalsha" => Digest::parse(&request[1])
            .and_then(|digest| node.scripts.get(digest).or_else(|| loaded_text(node, digest)))
            .is_some_and(|text| has_flag(&text)),
        "fcall" => node.backend.with_state(|state| {
            Libraries::of(state).find(&request[1]).is_some_and(|found| found.declaration.options().no_writes)
        }),
        _ => false,
    }
}

fn key_of(digest: Digest) -> Vec<u8> {
    [KEY_PREFIX.as_bytes(), &digest.to_hex()].concat()
}

/// Whether a script may send a request. An error has the text of the reply.
pub(crate) fn check_in_script(request: Request<'_>, is_read_only: bool) -> Result<(), &'static str> {
    let command = request.command.ok_or("ERR Unknown Redis command called from script")?;
    if !command.accepts(request.args.len()) {
        return Err("ERR Wrong number of args calling Redis command from script");
    }
    let is_barred = command.handling.contains(Handling::NOT_IN_SCRIPTS) && command.own_name() != "help";
    if command.flags.contains(Flags::NOSCRIPT) || is_barred {
        return Err(NOT_IN_SCRIPT);
    }
    if is_read_only && command.may_write() {
        return Err("ERR Write commands are not allowed from read-only scripts.");
    }
    Ok(())
}

pub(crate) const NOT_IN_SCRIPT: &str = "ERR This Redis command is not allowed from script";

fn load(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    let text = request[2].clone();
    let digest = ScriptCache::check(&text, node.options.script_time_max).map_err(CommandError::other)?;
    let name = Frame::text(digest.to_string());
    let lacks_room = node.backend.with_state(|state| {
        state.memory_limit_bytes().is_some_and(|limit| state.memory_bytes() + text.len() as u64 + ROOM_BYTES > limit)
    });
    let is_full = lacks_room && node.replication.with_store(kv_store::Store::writes_evict) != Some(true);
    let stays_here = is_full || text.len() > VALUE_BYTES_MAX;
    // The rest of a transaction is handled before the op is applied.
    if stays_here || client.in_transaction_or_script {
        node.scripts.insert(digest, &text);
    }
    if stays_here {
        return Ok(Action::Reply(name));
    }
    let key = &key_of(digest);
    let op = Op::Put {
        key,
        value: &request[2],
        condition: Condition::IfAbsent,
        deadline: Expiry::None,
        want_previous: false,
    };
    Action::write(&op.in_space(Space::SYSTEM), move |outcome| match outcome {
        Outcome::Done | Outcome::NotDone => name,
        // The script may be the one that frees memory.
        Outcome::OutOfMemory => {
            node.scripts.insert(digest, &text);
            name
        }
        refused => reply_to_write(refused),
    })
}

fn exists(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let digests = request[2..].iter().map(|name| Digest::parse(name));
    let is_cached = |digest: Option<Digest>| digest.is_some_and(|digest| client.node.scripts.get(digest).is_some());
    let scripts: Vec<(Option<Digest>, bool)> = digests.map(|digest| (digest, is_cached(digest))).collect();
    let is_certain = scripts.iter().all(|(_, is_cached)| *is_cached);
    let count = scripts.len();
    let reply = move |state: &ReadView| {
        let is_loaded = |digest| state.get_in(Space::SYSTEM, &key_of(digest)).is_some();
        let exists = |(digest, is_cached): &(Option<Digest>, bool)| *is_cached || digest.is_some_and(is_loaded);
        Frame::Array(scripts.iter().map(|script| Frame::Integer(exists(script).into())).collect())
    };
    // Within a transaction the leader would answer, which has another cache.
    if is_certain || client.in_transaction_or_script {
        return Ok(Action::Reply(client.node.backend.with_state(reply)));
    }
    Ok(Action::Read(Read::new(count, move |view| reply(view.state())).of_state()))
}

fn show(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    const UNKNOWN: &str = "NOSCRIPT No matching script.";
    let digest = Digest::parse(&request[2]).ok_or(CommandError::other(UNKNOWN))?;
    let cached = client.node.scripts.get(digest);
    let read = Read::new(1, move |view| {
        let loaded = || Some(view.state().get_in(Space::SYSTEM, &key_of(digest))?.value_bytes());
        cached.or_else(loaded).map_or(Frame::error(UNKNOWN), Frame::Bulk)
    });
    Ok(Action::Read(read.of_state()))
}

fn flush(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match &request[2..] {
        [] => {}
        [mode] if mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync") => {}
        _ => return Err(CommandError::other("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    client.node.scripts.clear();
    let end = end_of_prefix(KEY_PREFIX.as_bytes());
    let op = Op::DeleteRange { from: KEY_PREFIX.as_bytes(), to: end.as_deref() };
    Action::write(&op.in_space(Space::SYSTEM), |outcome| match outcome {
        Outcome::Count(_) => Frame::OK,
        refused => reply_to_write(refused),
    })
}

fn debug(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    match request[2].to_ascii_lowercase().as_slice() {
        b"no" => Ok(Action::Reply(Frame::OK)),
        b"yes" | b"sync" => Err(CommandError::other("ERR script debugging is not supported")),
        _ => Err(CommandError::other("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

pub(super) fn kill(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    if client.in_transaction_or_script {
        Action::report(move || Ok(node.jobs.kill_local_script()))
    } else {
        Action::wait(async move { Ok(node.jobs.kill_script().await) })
    }
}
