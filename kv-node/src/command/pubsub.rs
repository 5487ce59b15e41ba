//! `SUBSCRIBE` and the like. Nothing is published here. Some client libraries open a connection for
//! messages in any case, and only work if it is accepted.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::Action;
use super::table::Command;
use crate::node::client::Client;
use crate::node::subscriptions::Kind;
use crate::resp::{Frame, Protocol};
use crate::spec::keys::Reach;
use crate::spec::{Argument, CommandError, Flags, Group, Handling, Spec};

/// Most channels and patterns of a connection, and most bytes of their names.
const COUNT_MAX: usize = 10_000;
const BYTES_MAX: usize = 1 << 20;

const PUBSUB: Command = Command {
    handling: Handling::WHILE_SUBSCRIBED,
    arity: -1,
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    group: Group::PubSub,
    since: "2.0.0",
    complexity: "O(names)",
    ..Command::DEFAULT
};
const CHANNEL: Argument = Argument::string("channel");
const PATTERN: Argument = Argument::string("pattern");

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "subscribe",
        reach: Reach::Channels,
        arity: -2,
        summary: "Subscribes to channels. Nothing is ever published.",
        arguments: &[CHANNEL.multiple()],
        run: |client, request| subscribe(client, request, Kind::Channel),
        ..PUBSUB
    },
    Command {
        name: "unsubscribe",
        summary: "Unsubscribes from the given channels, or from all.",
        arguments: &[CHANNEL.optional_multiple()],
        run: |client, request| unsubscribe(client, request, Kind::Channel),
        ..PUBSUB
    },
    Command {
        name: "psubscribe",
        reach: Reach::Patterns,
        arity: -2,
        summary: "Subscribes to channel patterns. Nothing is ever published.",
        arguments: &[PATTERN.multiple()],
        run: |client, request| subscribe(client, request, Kind::Pattern),
        ..PUBSUB
    },
    Command {
        name: "punsubscribe",
        summary: "Unsubscribes from the given patterns, or from all.",
        arguments: &[PATTERN.optional_multiple()],
        run: |client, request| unsubscribe(client, request, Kind::Pattern),
        ..PUBSUB
    },
];

/// Refuses what a subscriber may not send. With version 3 of the protocol it may send everything,
/// because messages differ from replies.
pub(super) fn check(client: &Client, command: &Spec) -> Result<(), CommandError> {
    if command.group == Group::PubSub && client.transaction.is_some() {
        return Err(CommandError::other("ERR Command not allowed inside a transaction"));
    }
    let is_allowed = command.handling.contains(Handling::WHILE_SUBSCRIBED);
    if is_allowed || client.subscriptions.is_empty() || client.protocol == Protocol::Resp3 {
        return Ok(());
    }
    Err(CommandError::other(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        command.name
    )))
}

fn subscribe(client: &mut Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let (names, subscriptions) = (&request[1..], &mut client.subscriptions);
    let bytes: usize = names.iter().map(Bytes::len).sum();
    if subscriptions.names.len() + names.len() > COUNT_MAX || subscriptions.bytes + bytes > BYTES_MAX {
        return Err(CommandError::other("ERR too many subscriptions on this connection"));
    }
    let what = if kind == Kind::Channel { "subscribe" } else { "psubscribe" };
    let add = |name| {
        subscriptions.add(kind, name);
        subscriptions.told(what, Some(name))
    };
    let replies = names.iter().map(add).collect();
    Ok(told(client, replies))
}

fn unsubscribe(client: &mut Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let subscriptions = &mut client.subscriptions;
    let names: Vec<Bytes> = match &request[1..] {
        [] => subscriptions.names.iter().filter(|(other, _)| *other == kind).map(|(_, name)| name.clone()).collect(),
        names => names.to_vec(),
    };
    let what = if kind == Kind::Channel { "unsubscribe" } else { "punsubscribe" };
    let remove = |name| {
        subscriptions.remove(kind, name);
        subscriptions.told(what, Some(name))
    };
    let mut replies: Vec<Frame> = names.iter().map(remove).collect();
    if replies.is_empty() {
        replies.push(subscriptions.told(what, None));
    }
    Ok(told(client, replies))
}

fn told(client: &Client, replies: Vec<Frame>) -> Action {
    let activity = &client.connection.activity;
    activity.channels.store(client.subscriptions.count(Kind::Channel), Relaxed);
    activity.patterns.store(client.subscriptions.count(Kind::Pattern), Relaxed);
    Action::Reply(Frame::Several(replies))
}
