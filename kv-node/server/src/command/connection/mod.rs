//! Commands on the connection: `PING`, `HELLO`, `AUTH` and others.

pub(super) mod client;
mod kill;
pub(super) mod tracking;

use bytes::Bytes;
use kv_node_resp::{Frame, Protocol, parse_integer};
use kv_repl::Role;

use super::Action;
use super::connection::client::set_name;
use super::generic::keyspace::database;
use super::table::Command;
use crate::command::action::SessionAction;
use crate::command::args::Arguments;
use crate::command::spec::flags::ANY_TIME_FAST;
use crate::command::spec::keys::Reach;
use crate::command::spec::secrets::{follows, is_word};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Resuming, quote};
use crate::node::client::{Client, Replies};
use crate::pubsub::subscriptions::Subscriptions;
use crate::replication::staleness::Staleness;
use crate::users::acl::DEFAULT_USER;
use crate::{REDIS_VERSION, SERVER_NAME};

const CONNECTION: Command = Command { group: Group::Connection, flags: ANY_TIME_FAST, ..Command::DEFAULT };

/// For commands that decide on the connection itself, also before a password is given.
const SESSION: Command = Command {
    flags: Flags::NOSCRIPT
        .union(Flags::LOADING)
        .union(Flags::STALE)
        .union(Flags::FAST)
        .union(Flags::NO_AUTH)
        .union(Flags::ALLOW_BUSY),
    ..CONNECTION
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "ping",
        handling: Handling::WHILE_SUBSCRIBED.union(Handling::CHANGES_NOTHING),
        arity: -1,
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        flags: Flags::FAST,
        resuming: Some(Resuming::Plain),
        summary: "Returns PONG, or the given message.",
        arguments: &[Argument::string("message").optional()],
        run: ping,
        ..CONNECTION
    },
    Command {
        name: "echo",
        arity: 2,
        resuming: Some(Resuming::Plain),
        summary: "Returns the message.",
        arguments: &[Argument::string("message")],
        run: |_, request| Ok(Action::Reply(Frame::Bulk(request[1].clone()))),
        ..CONNECTION
    },
    Command {
        name: "quit",
        handling: Handling::AT_ONCE.union(Handling::WHILE_SUBSCRIBED),
        arity: -1,
        resuming: Some(Resuming::Alone),
        summary: "Replies OK and disconnects.",
        run: |_, _| Ok(Action::Session(SessionAction::Close(Frame::OK))),
        ..SESSION
    },
    Command {
        name: "select",
        arity: 2,
        resuming: Some(Resuming::Plain),
        summary: "Selects the database of this connection.",
        arguments: &[Argument::integer("index")],
        reach: Reach::Databases,
        run: select,
        ..CONNECTION
    },
    Command {
        name: "hello",
        secrets: is_secret_of_hello,
        handling: Handling::CHANGES_USER,
        arity: -1,
        resuming: Some(Resuming::Setting),
        since: "6.0.0",
        summary: "Selects the protocol version, and returns server details.",
        arguments: &[
            Argument::integer("protover").optional(),
            Argument::block("auth", &[Argument::string("username"), Argument::string("password")])
                .after("AUTH")
                .optional(),
            Argument::string("clientname").after("SETNAME").optional(),
        ],
        run: hello,
        ..SESSION
    },
    Command {
        name: "auth",
        secrets: |_, at| at > 0,
        handling: Handling::CHANGES_USER.union(Handling::IN_OVERFLOW),
        arity: -2,
        resuming: Some(Resuming::Setting),
        summary: "Authenticates as the given user, or as the default user.",
        arguments: &[Argument::string("username").optional(), Argument::string("password")],
        run: auth,
        ..SESSION
    },
    Command {
        name: "reset",
        handling: Handling::AT_ONCE.union(Handling::WHILE_SUBSCRIBED).union(Handling::CHANGES_USER),
        resuming: Some(Resuming::Setting),
        since: "6.2.0",
        summary: "Resets the connection to its initial state.",
        run: reset,
        ..SESSION
    },
];

fn ping(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let is_health_check = !client.in_transaction_or_script && !client.connection.is_sentinel();
    if let Some(refusal) = crate::monitor::status::health::ping_refusal(&client.node).filter(|_| is_health_check) {
        return Ok(Action::Reply(Frame::Refused(refusal)));
    }
    let is_subscriber = !client.subscriptions.is_empty() && client.protocol == Protocol::Resp2;
    match request {
        // In the form of a message, because the client expects nothing else.
        [_, rest @ ..] if is_subscriber && rest.len() < 2 => {
            let message = rest.first().cloned().unwrap_or_default();
            Ok(Action::Reply(Frame::Array(vec![Frame::text("pong"), Frame::Bulk(message)])))
        }
        [_] => Ok(Action::Reply(Frame::Simple("PONG".into()))),
        [_, message] => Ok(Action::Reply(Frame::Bulk(message.clone()))),
        _ => Err(CommandError::Arity("ping")),
    }
}

fn select(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    client.database = database(client, &request[1])?;
    Ok(Action::Reply(Frame::OK))
}

fn auth(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let access = &client.node.access;
    let (user, password) = match &request[1..] {
        // Redis' reply if no password is set. Clients with a configured password know this text and
        // continue.
        [_] if access.accepts_anyone(&client.rules) && !access.lacks_stored_users(&client.rules) => {
            return Err(CommandError::other(
                "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
            ));
        }
        [password] => (DEFAULT_USER, password),
        [user, password] => (&user[..], password),
        _ => return Err(CommandError::Syntax),
    };
    let login = client.check_login("AUTH", user, password)?;
    client.log_in(login);
    Ok(Action::Reply(Frame::OK))
}

/// The user and password that a request logs in with, if it has any.
pub(super) fn login_of(request: &[Bytes]) -> Option<(&[u8], &[u8])> {
    match request {
        [name, password] if name.eq_ignore_ascii_case(b"auth") => Some((DEFAULT_USER, password)),
        [name, user, password] if name.eq_ignore_ascii_case(b"auth") => Some((user, password)),
        [name, _, options @ ..] if name.eq_ignore_ascii_case(b"hello") => {
            let login = options.windows(3).find(|words| words[0].eq_ignore_ascii_case(b"auth"))?;
            Some((&login[1], &login[2]))
        }
        _ => None,
    }
}

/// All but the version, the options and a valid name: a client may have misspelled `AUTH`.
fn is_secret_of_hello(request: &[Bytes], at: usize) -> bool {
    let item = &request[at];
    let is_version = at == 1 && matches!(&item[..], b"2" | b"3");
    let is_option = [&b"auth"[..], b"setname"].iter().any(|option| item.eq_ignore_ascii_case(option));
    let is_name = follows(request, at, "setname", 1) && is_word(item);
    follows(request, at, "auth", 2) || !(at == 0 || is_version || is_option || is_name)
}

/// Changes nothing unless the whole request is valid.
fn hello(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let protocol = match request.get(1) {
        None => client.protocol,
        Some(version) => match parse_integer(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(CommandError::other("NOPROTO unsupported protocol version")),
            None => return Err(CommandError::other("ERR Protocol version is not an integer or out of range")),
        },
    };
    let mut name = None;
    let mut login = None;
    let mut options = Arguments::new(request.get(2..).unwrap_or_default());
    while let Some(option) = options.keyword() {
        let wrong =
            || CommandError::other(format!("ERR Syntax error in HELLO option '{}'", quote(option.written, 128)));
        let mut value = || options.value().map_err(|_| wrong());
        match option.upper() {
            b"AUTH" => login = Some(client.check_login("HELLO", value()?, value()?)?),
            b"SETNAME" => name = Some(value()?),
            _ => return Err(wrong()),
        }
    }
    if client.needs_auth && login.is_none() {
        return Err(CommandError::other(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    if let Some(name) = name {
        set_name(client, name)?;
    }
    if let Some(login) = login {
        client.log_in(login);
    }
    client.protocol = protocol;
    Ok(Action::Reply(greeting(client)))
}

/// The reply to `HELLO`. Some clients read it by position, so fields may only be added at the end.
fn greeting(client: &Client) -> Frame {
    let reports_as_primary = client.node.reports_as_primary() && !client.connection.is_sentinel();
    let is_primary = reports_as_primary || client.node.backend.status().role == Role::Leader;
    let role = if is_primary { "master" } else { "replica" };
    Frame::map([
        ("server", Frame::text(if client.node.options.announces_redis { "redis" } else { SERVER_NAME })),
        ("version", Frame::text(REDIS_VERSION)),
        ("proto", Frame::Integer(client.protocol.number())),
        ("id", Frame::count(client.id())),
        ("mode", Frame::text(if client.connection.is_sentinel() { "sentinel" } else { client.node.mode() })),
        ("role", Frame::text(role)),
        ("modules", Frame::Array(Vec::new())),
        ("kv_version", Frame::text(env!("CARGO_PKG_VERSION"))),
    ])
}

fn reset(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    client.protocol = Protocol::Resp2;
    client.replies = Replies::On;
    client.transaction = None;
    client.subscriptions = Subscriptions::default();
    client.tracking = None;
    client.watched.clear();
    client.database = kv_store::Space::ZERO;
    client.backup = None;
    client.key_watch = None;
    client.monitor = None;
    client.set_staleness(Staleness::None);
    client.connection.reset();
    client.log_out();
    Ok(Action::Reply(Frame::Simple("RESET".into())))
}
