//! `CLIENT`: shows and changes the connections of this node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use tokio::time::Instant;

use super::kill::kill;
use super::tracking;
use crate::clients::connections::{Connection, Unblocked};
use crate::clients::filter::{FILTERS, Filter, id_of};
use crate::clients::list::{connection_line, lines_of_other_nodes};
use crate::clients::pause::Paused;
use crate::command::args::Keyword;
use crate::command::spec::flags::{ADMIN_OUTSIDE, ANY_TIME, OUTSIDE};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, keys, quote};
use crate::command::table::{Command, help};
use crate::command::{Action, catalog, integer};
use crate::node::client::{Client, Replies};

const CLIENT: Command = Command {
    handling: Handling::NOT_IN_SCRIPTS.union(Handling::NOT_PAUSED),
    flags: OUTSIDE,
    group: Group::Connection,
    since: "2.4.0",
    ..Command::DEFAULT
};
const ON_OTHERS: Handling = CLIENT.handling.union(Handling::AWAITS_EARLIER);
const ADMIN: Command = Command { flags: ADMIN_OUTSIDE, ..CLIENT };

const ID: Argument = Argument::integer("client-id");
const ON_OR_OFF: &[Argument] =
    &[Argument::one_of("enabled", &[Argument::word("on", "ON"), Argument::word("off", "OFF")])];

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "client",
    handling: Handling::NOT_IN_SCRIPTS,
    arity: -2,
    flags: Flags::empty(),
    summary: "Manages client connections.",
    subcommands: SUBCOMMANDS,
    ..CLIENT
}];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "client|id",
        arity: 2,
        resuming: Some(Resuming::Plain),
        since: "5.0.0",
        summary: "Returns the id of the connection.",
        run: |client, _| Ok(Action::Reply(Frame::count(client.id()))),
        ..CLIENT
    },
    Command {
        name: "client|info",
        arity: 2,
        tips: &["nondeterministic_output"],
        resuming: Some(Resuming::Alone),
        since: "6.2.0",
        summary: "Describes this connection in one line.",
        run: |client, _| {
            client.publish();
            Ok(Action::Reply(Frame::verbatim(connection_line(catalog(), &client.connection))))
        },
        ..CLIENT
    },
    Command {
        name: "client|list",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        arity: -2,
        tips: &["nondeterministic_output"],
        resuming: Some(Resuming::Alone),
        complexity: "O(connections)",
        summary: "Describes each client connection of this node, one per line.",
        arguments: FILTERS,
        run: list,
        ..ADMIN
    },
    Command {
        name: "client|kill",
        handling: ON_OTHERS,
        arity: -3,
        complexity: "O(connections)",
        summary: "Disconnects the client with this address, or all clients that match the filters.",
        arguments: &[Argument::one_of("filter", &[Argument::string("ip:port"), Argument::block("filters", FILTERS)])],
        differs: "A filter with `USER` reaches all nodes and shards. With `--list-all-clients`, an id or an address can \
                  name a client of another node of the shard. If a node does not answer, the command kills the clients of \
                  the others, and then fails. In a transaction it reaches only its own node, so `USER` fails there. \
                  Clients of different nodes can have the same address, so prefer the id.",
        run: kill,
        ..ADMIN
    },
    Command {
        name: "client|getname",
        arity: 2,
        resuming: Some(Resuming::Plain),
        since: "2.6.9",
        summary: "Returns the name set with CLIENT SETNAME.",
        run: |client, _| {
            let name = client.connection.names().name.clone();
            Ok(Action::Reply(name.map_or(Frame::Null, Frame::Bulk)))
        },
        ..CLIENT
    },
    Command {
        name: "client|setname",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        arity: 3,
        resuming: Some(Resuming::Setting),
        since: "2.6.9",
        summary: "Names this connection.",
        arguments: &[Argument::string("connection-name")],
        run: |client, request| {
            set_name(client, &request[2])?;
            Ok(Action::Reply(Frame::OK))
        },
        ..CLIENT
    },
    Command {
        name: "client|setinfo",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        arity: 4,
        resuming: Some(Resuming::Setting),
        since: "7.2.0",
        summary: "Tells the server which library the client uses.",
        arguments: &[Argument::one_of(
            "attr",
            &[Argument::string("libname").after("LIB-NAME"), Argument::string("libver").after("LIB-VER")],
        )],
        run: set_info,
        ..CLIENT
    },
    Command {
        name: "client|capa",
        arity: -3,
        resuming: Some(Resuming::Setting),
        since: "8.0.0",
        summary: "Tells the server what the client can do. No reply depends on it, because every node accepts writes.",
        arguments: &[Argument::string("capability").multiple()],
        run: |client, request| {
            client.connection.activity.follows_redirects.fetch_or(keys::has_option(request, 2, &["redirect"]), Relaxed);
            Ok(Action::Reply(Frame::OK))
        },
        ..CLIENT
    },
    Command {
        name: "client|reply",
        arity: 3,
        resuming: Some(Resuming::Setting),
        since: "3.2.0",
        summary: "Turns replies on or off for this connection, or skips the next reply.",
        arguments: &[Argument::one_of(
            "action",
            &[Argument::word("on", "ON"), Argument::word("off", "OFF"), Argument::word("skip", "SKIP")],
        )],
        run: reply,
        ..CLIENT
    },
    Command {
        name: "client|pause",
        // As in Redis, a second pause begins when that of all requests has ended. If both were
        // merged, a long pause of writes would hold the reads too.
        handling: ON_OTHERS.difference(Handling::NOT_PAUSED),
        arity: -3,
        since: "3.0.0",
        summary: "Pauses all requests, or only writes, from this node's clients.",
        arguments: &[
            Argument::integer("timeout"),
            Argument::one_of("mode", &[Argument::word("write", "WRITE"), Argument::word("all", "ALL")]).optional(),
        ],
        run: pause,
        ..ADMIN
    },
    Command {
        name: "client|unpause",
        handling: ON_OTHERS,
        arity: 2,
        since: "6.2.0",
        summary: "Resumes paused clients.",
        run: |client, _| {
            client.node.pause.end();
            Ok(Action::Reply(Frame::OK))
        },
        ..ADMIN
    },
    Command {
        name: "client|unblock",
        handling: ON_OTHERS,
        arity: -3,
        since: "5.0.0",
        summary: "Interrupts another client's blocking command, by default as if it had timed out.",
        arguments: &[
            ID,
            Argument::one_of("how", &[Argument::word("timeout", "TIMEOUT"), Argument::word("error", "ERROR")])
                .optional(),
        ],
        run: unblock,
        ..ADMIN
    },
    Command {
        name: "client|no-evict",
        handling: ADMIN.handling.union(Handling::ROUTINE),
        arity: 3,
        resuming: Some(Resuming::Setting),
        since: "7.0.0",
        summary: "Has no effect: clients are never evicted to free memory.",
        arguments: ON_OR_OFF,
        run: |client, request| {
            client.connection.activity.is_never_evicted.store(is_on(&request[2])?, Relaxed);
            Ok(Action::Reply(Frame::OK))
        },
        ..ADMIN
    },
    Command {
        name: "client|no-touch",
        arity: 3,
        resuming: Some(Resuming::Setting),
        since: "7.2.0",
        summary: "Sets whether the requests of this client count as uses of their keys, for eviction.",
        arguments: ON_OR_OFF,
        run: |client, request| {
            client.connection.activity.touches_nothing.store(is_on(&request[2])?, Relaxed);
            Ok(Action::Reply(Frame::OK))
        },
        ..CLIENT
    },
    Command {
        name: "client|tracking",
        arity: -3,
        handling: CLIENT.handling.union(Handling::AWAITS_MESSAGES),
        resuming: Some(Resuming::Setting),
        since: "6.0.0",
        summary: "Turns invalidation messages for a client-side cache on or off.",
        arguments: tracking::ARGUMENTS,
        differs: "`REDIRECT` names a client of the same node.",
        run: tracking::switch,
        ..CLIENT
    },
    Command {
        name: "client|caching",
        arity: 3,
        resuming: Some(Resuming::Plain),
        since: "6.0.0",
        summary: "Says whether the keys of the next command are tracked.",
        arguments: &[Argument::one_of("mode", &[Argument::word("yes", "YES"), Argument::word("no", "NO")])],
        run: tracking::caching,
        ..CLIENT
    },
    Command {
        name: "client|getredir",
        arity: 2,
        resuming: Some(Resuming::Alone),
        since: "6.0.0",
        summary: "Returns the id of the client that gets this one's invalidation messages.",
        run: |client, _| Ok(Action::Reply(Frame::Integer(client.connection.activity.redirect.load(Relaxed)))),
        ..CLIENT
    },
    Command {
        name: "client|trackinginfo",
        arity: 2,
        resuming: Some(Resuming::Alone),
        since: "6.2.0",
        summary: "Returns how this connection tracks keys.",
        run: tracking::info,
        ..CLIENT
    },
    Command {
        name: "client|help",
        arity: 2,
        flags: ANY_TIME,
        since: "5.0.0",
        summary: "Returns this help text.",
        run: help,
        ..CLIENT
    },
];

pub(super) fn is_on(word: &Bytes) -> Result<bool, CommandError> {
    match Keyword::new(word).upper() {
        b"ON" => Ok(true),
        b"OFF" => Ok(false),
        _ => Err(CommandError::Syntax),
    }
}

/// Whether a client may name another connection. As on a separate Sentinel, a client of the
/// Sentinel port sees only the connections to that port.
pub(super) fn can_see(client: &Client, other: &Connection) -> bool {
    !client.connection.is_sentinel() || other.is_sentinel()
}

/// Whether a client may also name the connections of the other nodes. A transaction cannot wait for
/// them.
pub(super) fn sees_other_nodes(client: &Client) -> bool {
    client.node.options.lists_all_clients && !client.connection.is_sentinel() && !client.in_transaction_or_script
}

fn list(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    client.publish();
    let connections = &client.node.connections;
    let listed: Vec<Arc<Connection>> = match &request[2..] {
        [] => connections.all(),
        [by, ids @ ..]
            if by.eq_ignore_ascii_case(b"id")
                && (ids.len() == 1 || ids.len() > 1 && ids.iter().all(|id| parse_integer(id).is_some())) =>
        {
            let ids = ids.iter().map(|id| id_of(id).ok_or(CommandError::other("ERR Invalid client ID")));
            ids.collect::<Result<Vec<u64>, _>>()?.into_iter().filter_map(|id| connections.get(id)).collect()
        }
        options => {
            let filter = Filter::parse(options, &client.rules, false)?;
            let is_listed =
                |one: &Arc<Connection>| filter.matches(one) && !(filter.spares_caller && one.id == client.id());
            connections.all().into_iter().filter(is_listed).collect()
        }
    };
    let visible = listed.iter().filter(|connection| can_see(client, connection));
    let lines: String = visible.map(|connection| connection_line(catalog(), connection)).collect();
    if request.len() > 2 || !sees_other_nodes(client) {
        return Ok(Action::Reply(Frame::verbatim(lines)));
    }
    let node = Arc::clone(&client.node);
    Action::wait(async move { Ok(Frame::verbatim(lines + &lines_of_other_nodes(&*node.backend).await)) })
}

fn reply(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    client.replies = match Keyword::new(&request[2]).upper() {
        b"ON" => Replies::On,
        b"OFF" => Replies::Off,
        b"SKIP" if client.replies == Replies::Off => Replies::Off,
        b"SKIP" => Replies::SkipTwo,
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Reply(Frame::OK))
}

fn pause(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let timeout_ms =
        parse_integer(&request[2]).ok_or(CommandError::other("ERR timeout is not an integer or out of range"))?;
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| CommandError::other("ERR timeout is negative"))?;
    let what = match &request[3..] {
        [] => Paused::Everything,
        [mode] if mode.eq_ignore_ascii_case(b"all") => Paused::Everything,
        [mode] if mode.eq_ignore_ascii_case(b"write") => Paused::Writes,
        _ => return Err(CommandError::other("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let until = Instant::now().checked_add(Duration::from_millis(timeout_ms));
    client.node.pause.begin(what, until.ok_or(CommandError::other("ERR timeout is out of range"))?);
    Ok(Action::Reply(Frame::OK))
}

fn unblock(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let how = match &request[3..] {
        [] => Unblocked::Timeout,
        [how] if how.eq_ignore_ascii_case(b"timeout") => Unblocked::Timeout,
        [how] if how.eq_ignore_ascii_case(b"error") => Unblocked::Error,
        _ => return Err(CommandError::other("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let other = u64::try_from(integer(&request[2])?).ok().and_then(|id| client.node.connections.get(id));
    Ok(Action::Reply(Frame::Integer(other.is_some_and(|other| can_see(client, &other) && other.unblock(how)).into())))
}

/// Whether a text has no spaces or special characters, as Redis requires of client and library
/// names.
fn is_plain(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

pub(crate) fn set_name(client: &mut Client, name: &Bytes) -> Result<(), CommandError> {
    if !is_plain(name) {
        return Err(CommandError::other("ERR Client names cannot contain spaces, newlines or special characters."));
    }
    // A copy, because a slice would keep the whole read buffer in memory while the connection
    // lives.
    client.connection.names().name = (!name.is_empty()).then(|| Bytes::copy_from_slice(name));
    Ok(())
}

fn set_info(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let attribute = &request[2];
    let value = &request[3];
    let names = &mut client.connection.names();
    let (name, field) = if attribute.eq_ignore_ascii_case(b"lib-name") {
        ("lib-name", &mut names.library)
    } else if attribute.eq_ignore_ascii_case(b"lib-ver") {
        ("lib-ver", &mut names.library_version)
    } else {
        return Err(CommandError::other(format!("ERR Unrecognized option '{}'", quote(attribute, 128))));
    };
    if !is_plain(value) {
        return Err(CommandError::other(format!("ERR {name} cannot contain spaces, newlines or special characters.")));
    }
    *field = Bytes::copy_from_slice(value);
    Ok(Action::Reply(Frame::OK))
}
