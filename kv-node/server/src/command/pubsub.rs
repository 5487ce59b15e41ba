//! Pub/sub. `PUBLISH` is an op, so all nodes see all messages in one order, and each
//! [hands them](crate::pubsub::listeners) to its own subscribers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::OptionFuture;
use kv_node_resp::{Frame, Protocol};
use kv_node_util::glob;
use kv_store::{Index, Op, Outcome};

use super::action::SessionAction;
use super::table::{Command, help, misused_subcommand};
use super::{Action, catalog, may_send};
use crate::clients::mailbox::{Gate, Letter};
use crate::command::Write;
use crate::command::spec::flags::ANY_TIME;
use crate::command::spec::keys::{KeyFlags, Keys, Reach};
use crate::command::spec::{Argument, CommandError, Flags, Group, Handling, Request, Resuming, Spec};
use crate::node::client::{Client, Planning};
use crate::planted::{self, Mistake};
use crate::pubsub::subscriptions::{Kind, SWITCH_CHANNEL};
use crate::replication::errors::reply_to_write;

/// Most channels and patterns of a connection, and most bytes of their names.
const COUNT_MAX: usize = 1_000_000;
const BYTES_MAX: usize = 64 << 20;

const SUBSCRIPTION: Command = Command {
    handling: Handling::WHILE_SUBSCRIBED.union(Handling::AWAITS_MESSAGES),
    arity: -1,
    flags: Flags::PUBSUB.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE),
    group: Group::PubSub,
    since: "2.0.0",
    complexity: "O(names)",
    ..Command::DEFAULT
};
const PUBSUB: Command =
    Command { handling: Handling::empty(), flags: ANY_TIME.union(Flags::PUBSUB), since: "2.8.0", ..SUBSCRIPTION };
const PUBLISH: Command = Command {
    name: "publish",
    handling: Handling::MAY_WRITE,
    reach: Reach::Channel,
    arity: 3,
    flags: PUBSUB.flags.union(Flags::FAST),
    complexity: "O(receivers + patterns)",
    summary: "Sends a message to the subscribers on all nodes, and returns their number.",
    arguments: &[CHANNEL, Argument::string("message")],
    run: |client, request| publish(client, request, Kind::Channel),
    ..SUBSCRIPTION
};
const CHANNEL: Argument = Argument::string("channel");
const PATTERN: Argument = Argument::string("pattern");

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "subscribe",
        reach: Reach::Channels,
        arity: -2,
        resuming: Some(Resuming::Setting),
        summary: "Subscribes to channels.",
        arguments: &[CHANNEL.multiple()],
        run: |client, request| subscribe(client, request, Kind::Channel),
        ..SUBSCRIPTION
    },
    Command {
        name: "unsubscribe",
        resuming: Some(Resuming::Setting),
        summary: "Unsubscribes from the given channels, or from all.",
        arguments: &[CHANNEL.optional_multiple()],
        run: |client, request| unsubscribe(client, request, Kind::Channel),
        ..SUBSCRIPTION
    },
    Command {
        name: "psubscribe",
        reach: Reach::Patterns,
        arity: -2,
        resuming: Some(Resuming::Setting),
        summary: "Subscribes to channel patterns.",
        arguments: &[PATTERN.multiple()],
        run: |client, request| subscribe(client, request, Kind::Pattern),
        ..SUBSCRIPTION
    },
    Command {
        name: "punsubscribe",
        resuming: Some(Resuming::Setting),
        summary: "Unsubscribes from the given patterns, or from all.",
        arguments: &[PATTERN.optional_multiple()],
        run: |client, request| unsubscribe(client, request, Kind::Pattern),
        ..SUBSCRIPTION
    },
    Command {
        name: "ssubscribe",
        reach: Reach::Channels,
        arity: -2,
        keys: Keys::all(KeyFlags::NOT_KEY),
        resuming: Some(Resuming::Setting),
        since: "7.0.0",
        summary: "Subscribes to shard channels.",
        arguments: &[CHANNEL.multiple()],
        run: |client, request| subscribe(client, request, Kind::ShardChannel),
        ..SUBSCRIPTION
    },
    Command {
        name: "sunsubscribe",
        keys: Keys::all(KeyFlags::NOT_KEY),
        resuming: Some(Resuming::Setting),
        since: "7.0.0",
        summary: "Unsubscribes from the given shard channels, or from all.",
        arguments: &[CHANNEL.optional_multiple()],
        run: |client, request| unsubscribe(client, request, Kind::ShardChannel),
        ..SUBSCRIPTION
    },
    PUBLISH,
    Command {
        name: "spublish",
        keys: Keys::one(KeyFlags::NOT_KEY),
        since: "7.0.0",
        complexity: "O(receivers)",
        summary: "Sends a message to the subscribers of a shard channel, and returns their number.",
        run: |client, request| publish(client, request, Kind::ShardChannel),
        ..PUBLISH
    },
    Command {
        name: "pubsub",
        arity: -2,
        flags: Flags::empty(),
        summary: "Reports on the subscriptions of all nodes.",
        subcommands: &[
            Command {
                name: "pubsub|channels",
                arity: -2,
                resuming: Some(Resuming::Alone),
                summary: "Returns the channels that have subscribers.",
                arguments: &[PATTERN.optional()],
                run: |client, request| channels(client, request, Kind::Channel),
                ..PUBSUB
            },
            Command {
                name: "pubsub|shardchannels",
                arity: -2,
                resuming: Some(Resuming::Alone),
                since: "7.0.0",
                summary: "Returns the shard channels that have subscribers.",
                arguments: &[PATTERN.optional()],
                run: |client, request| channels(client, request, Kind::ShardChannel),
                ..PUBSUB
            },
            Command {
                name: "pubsub|numsub",
                arity: -2,
                resuming: Some(Resuming::Alone),
                summary: "Returns the number of subscribers of channels.",
                arguments: &[CHANNEL.optional_multiple()],
                run: |client, request| counts(client, request, Kind::Channel),
                ..PUBSUB
            },
            Command {
                name: "pubsub|shardnumsub",
                arity: -2,
                resuming: Some(Resuming::Alone),
                since: "7.0.0",
                summary: "Returns the number of subscribers of shard channels.",
                arguments: &[CHANNEL.optional_multiple()],
                run: |client, request| counts(client, request, Kind::ShardChannel),
                ..PUBSUB
            },
            Command {
                name: "pubsub|numpat",
                arity: 2,
                resuming: Some(Resuming::Alone),
                summary: "Returns the number of distinct patterns that have subscribers.",
                run: |client, _| {
                    let count =
                        if reports_counts(client) { client.node.pubsub.subscribed_count(Kind::Pattern) } else { 0 };
                    Ok(Action::Reply(Frame::count(count)))
                },
                ..PUBSUB
            },
            Command {
                name: "pubsub|help",
                arity: 2,
                flags: ANY_TIME,
                since: "6.2.0",
                summary: "Returns this help text.",
                run: help,
                ..PUBSUB
            },
        ],
        ..PUBSUB
    },
];

/// Refuses what a subscriber may not send. With version 3 of the protocol it may send everything,
/// because messages differ from replies.
pub(super) fn check(client: &Client, command: &Spec) -> Result<(), CommandError> {
    let is_allowed = command.handling.contains(Handling::WHILE_SUBSCRIBED);
    if command.name == "ssubscribe" && client.transaction.is_some() {
        return Err(CommandError::other("ERR Command not allowed inside a transaction"));
    }
    if is_allowed
        || client.in_transaction_or_script
        || client.subscriptions.is_empty()
        || client.protocol == Protocol::Resp3
    {
        return Ok(());
    }
    Err(CommandError::other(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        command.name
    )))
}

/// Whether a connection may still get the messages that it has asked for. Otherwise it must be
/// closed, as in Redis.
pub(crate) fn may_listen(client: &mut Client) -> bool {
    client.follow_rules();
    if client.subscriptions.permitted_by == client.rules.version && client.monitor.is_none() {
        return true;
    }
    leave_lost_channels(client);
    let may = permits(client, &listening_requests(client));
    if may {
        client.subscriptions.permitted_by = client.rules.version;
    }
    may
}

/// Ends the subscriptions to shard channels whose slots have left, even if they are back, and tells
/// the client, as Redis does.
fn leave_lost_channels(client: &mut Client) {
    let is_lost = |(name, epoch): &(&Bytes, u64)| {
        let slot = kv_store::unstable::slot_of(name);
        client.node.shards.is_some()
            && (super::slots::has_left(&client.rules, slot) || client.rules.epoch_of(slot) > *epoch)
    };
    let lost: Vec<Bytes> =
        client.subscriptions.shard_channels().filter(is_lost).map(|(name, _)| name.clone()).collect();
    for name in lost {
        client.subscriptions.lose(&name);
        let letter = Letter::at(Letter::UNLOGGED, confirmation(client, Kind::ShardChannel, "unsubscribe", Some(&name)));
        client.node.connections.post(&client.connection, &letter);
        client.connection.activity.subscriptions[Kind::ShardChannel as usize].fetch_sub(1, Relaxed);
    }
}

/// The requests that have made a connection a listener.
fn listening_requests(client: &Client) -> Vec<Vec<Bytes>> {
    let subscription = |kind| -> Vec<Bytes> {
        [name_of(kind, "subscribe").into()].into_iter().chain(client.subscriptions.names(kind).cloned()).collect()
    };
    let monitor = client.monitor.as_ref().map(|_| vec![Bytes::from_static(b"monitor")]);
    Kind::ALL.into_iter().map(subscription).filter(|request| request.len() > 1).chain(monitor).collect()
}

fn permits(client: &Client, requests: &[Vec<Bytes>]) -> bool {
    let is_permitted = |request: &Vec<Bytes>| may_send(client, catalog().resolve(request)) == Some(true);
    !client.needs_auth && !client.is_removed() && requests.iter().all(is_permitted)
}

/// Answers [`may_listen`] for a client that is busy with a request.
pub(crate) fn listening_check(client: &Client) -> impl FnMut() -> bool + use<> {
    let requests = listening_requests(client);
    let mut copy = Client::in_name_of(client.login.clone(), Arc::clone(&client.rules), Arc::clone(&client.node));
    let mut permitted_by = None;
    move || {
        copy.follow_rules();
        permitted_by.replace(copy.rules.version) == Some(copy.rules.version) || permits(&copy, &requests)
    }
}

/// Whether a request ends subscriptions. They must first get what was published before it.
pub(crate) fn ends_subscriptions(client: &Client, request: Request<'_>) -> bool {
    request.command.is_some_and(|command| command.name.ends_with("unsubscribe")) && client.subscriptions.follow_log()
}

fn name_of(kind: Kind, command: &str) -> String {
    ["", "p", "s"][kind as usize].to_owned() + command
}

/// Whether a client had a subscription before a command of a transaction has named it.
pub(crate) struct Subscribed {
    kind: Kind,
    name: Bytes,
    was_present: bool,
}

/// What undoes a change of these subscriptions. Only a transaction needs that.
fn subscribed_before(client: &Client, kind: Kind, names: &[Bytes]) -> Vec<Subscribed> {
    if !client.in_transaction_or_script {
        return Vec::new();
    }
    let subscribed =
        |name: &Bytes| Subscribed { kind, name: name.clone(), was_present: client.subscriptions.has(kind, name) };
    names.iter().map(subscribed).collect()
}

/// Undoes the changes of a transaction that was not executed. `before` is in the order of its
/// commands, so the first mention of a name counts.
pub(crate) fn restore_subscriptions(client: &mut Client, before: Vec<Subscribed>) {
    let subscriber = client.node.pubsub.subscriber(&client.connection);
    let mut restored = BTreeSet::new();
    for Subscribed { kind, name, was_present } in before {
        if !restored.insert((kind, name.clone())) {
            continue;
        }
        if was_present {
            client.subscriptions.add(&client.node.pubsub, &subscriber, kind, &name);
        } else {
            client.subscriptions.remove(kind, &name);
        }
    }
    drop(confirm(client, Vec::new(), Vec::new(), false));
}

fn subscribe(client: &mut Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let names = &request[1..];
    let subscriptions = &client.subscriptions;
    let bytes: usize = names.iter().map(Bytes::len).sum();
    if subscriptions.len() + names.len() > COUNT_MAX || subscriptions.bytes + bytes > BYTES_MAX {
        let refusal = Frame::error("ERR too many subscriptions on this connection");
        return Ok(confirm(client, vec![refusal], Vec::new(), false));
    }
    let before = subscribed_before(client, kind, names);
    let subscriber = client.node.pubsub.subscriber(&client.connection);
    let add = |name: &Bytes| {
        client.subscriptions.add(&client.node.pubsub, &subscriber, kind, name);
        confirmation(client, kind, "subscribe", Some(name))
    };
    let replies = names.iter().map(add).collect();
    Ok(confirm(client, replies, before, true))
}

fn unsubscribe(client: &mut Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    if !may_listen(client) {
        return Ok(Action::Session(SessionAction::Abort));
    }
    let names: Vec<Bytes> = match &request[1..] {
        [] => client.subscriptions.names(kind).cloned().collect(),
        names => names.to_vec(),
    };
    let before = subscribed_before(client, kind, &names);
    let remove = |name: &Bytes| {
        client.subscriptions.remove(kind, name);
        confirmation(client, kind, "unsubscribe", Some(name))
    };
    let mut confirmations: Vec<Frame> = names.iter().map(remove).collect();
    if confirmations.is_empty() {
        confirmations.push(confirmation(client, kind, "unsubscribe", None));
    }
    Ok(confirm(client, confirmations, before, false))
}

/// The reply to one name, with the number of subscriptions that are left. Shard channels are
/// counted apart.
fn confirmation(client: &Client, kind: Kind, command: &str, name: Option<&Bytes>) -> Frame {
    let shards = client.subscriptions.names(Kind::ShardChannel).len();
    let count = if kind == Kind::ShardChannel { shards } else { client.subscriptions.len() - shards };
    Frame::Push(vec![
        Frame::text(name_of(kind, command)),
        name.cloned().map_or(Frame::Null, Frame::Bulk),
        Frame::count(count),
    ])
}

/// Shows the numbers of a connection's subscriptions to the others.
pub(crate) fn publish_subscriptions(client: &Client) {
    for (kind, shown) in Kind::ALL.into_iter().zip(&client.connection.activity.subscriptions) {
        shown.store(client.subscriptions.names(kind).len(), Relaxed);
    }
}

/// Whether a new connection may have these subscriptions.
pub(crate) fn may_subscribe(client: &Client, all: &[(Kind, Bytes)]) -> bool {
    let requests = all.iter().map(|(kind, name)| vec![name_of(*kind, "subscribe").into(), name.clone()]);
    let bytes: usize = all.iter().map(|(_, name)| name.len()).sum();
    all.len() <= COUNT_MAX && bytes <= BYTES_MAX && permits(client, &requests.collect::<Vec<_>>())
}

/// Opens when the other nodes count the subscriptions as they are now. If some `are_new`, reads
/// must also see what is before them.
///
/// The client of a proxy has none: its next request waits for the confirmation, and a `SUBSCRIBE`
/// would miss messages meanwhile. It is on the leader, like all clients of proxies.
fn confirmation_gate(client: &Client, are_new: bool) -> Option<Gate> {
    if client.connection.is_sentinel() || client.attachment().is_some() {
        return None;
    }

    let presence = client.node.presence.clone();
    let version = presence.version();
    let visible = OptionFuture::from(are_new.then(|| client.node.pubsub.timeline.skipped_are_visible()));
    let opening = async move {
        tokio::join!(presence.spread(version), visible);
        Index::ZERO
    };
    Some(opening.boxed().shared())
}

/// Replies among the messages, behind a [gate](confirmation_gate).
fn confirm(client: &mut Client, replies: Vec<Frame>, before: Vec<Subscribed>, are_new: bool) -> Action {
    publish_subscriptions(client);
    // The confirmations of a transaction are a part of its reply.
    let (mailed, direct) = if client.in_transaction_or_script { (Vec::new(), replies) } else { (replies, Vec::new()) };
    // A letter, so that later changes need not wait for this one: many clients count on a
    // subscription as soon as they have sent it.
    let letter = Letter::at(Letter::UNLOGGED, Frame::Several(mailed));
    client.node.connections.post_behind(confirmation_gate(client, are_new), &client.connection, &letter);
    client.has_confirmations = true;
    let reply = Frame::Several(direct);
    if before.is_empty() { Action::Reply(reply) } else { Action::Subscribe { reply, before } }
}

/// Whether the reply to a request will go through the mailbox.
pub(crate) fn is_confirmed_by_mail(client: &Client, request: Request<'_>) -> bool {
    let is_subscription =
        |command: &Spec| command.group == Group::PubSub && command.handling.contains(Handling::WHILE_SUBSCRIBED);
    let is_valid =
        request.command.is_some_and(|command| is_subscription(command) && command.accepts(request.args.len()));
    is_valid && client.transaction.is_none() && !client.needs_auth && may_send(client, request) == Some(true)
}

fn publish(client: &mut Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    // Sentinel clients would send their password to the address in the message.
    if kind == Kind::Channel && request[1] == SWITCH_CHANNEL {
        return Err(CommandError::other(format!("ERR only the nodes themselves publish to {SWITCH_CHANNEL}")));
    }
    let count = match client.planning {
        Planning::Repeated { receivers_count } if !planted::is(Mistake::ReceiversCountedAgain) => receivers_count,
        // Now, because a subscriber may leave as soon as it has the message.
        _ => client.node.pubsub.receivers_count(kind, &request[1]).try_into().unwrap_or(u32::MAX),
    };

    let op = Op::Publish { channel: &request[1], text: &request[2], is_sharded: kind == Kind::ShardChannel };
    let reply =
        move |outcome| if outcome == Outcome::Done { Frame::Integer(count.into()) } else { reply_to_write(outcome) };
    let mut write = Write::new(op.encode()?.into(), Box::new(reply));
    write.choices.receivers_count = Some(count);
    Ok(Action::Write(write))
}

fn subscribed_names(client: &Client, kind: Kind) -> BTreeSet<Bytes> {
    let mut names = BTreeSet::new();
    client.node.pubsub.visit_subscribed(kind, |name, _| _ = names.insert(Bytes::copy_from_slice(name)));
    names
}

fn channels(client: &Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let pattern = match &request[2..] {
        [] => &b"*"[..],
        [pattern] => pattern,
        _ => {
            return Err(misused_subcommand(request));
        }
    };
    let names = subscribed_names(client, kind).into_iter().filter(|name| glob::matches(pattern, name));
    Ok(Action::Reply(Frame::Array(names.map(Frame::Bulk).collect())))
}

/// Cluster clients add up the counts of all nodes, or of all masters. So that both sums are right,
/// only the leader of a shard reports those of its nodes.
fn reports_counts(client: &Client) -> bool {
    !client.node.is_divided() || client.node.backend.role() == kv_repl::Role::Leader
}

fn counts(client: &Client, request: &[Bytes], kind: Kind) -> Result<Action, CommandError> {
    let reports = reports_counts(client);
    let count_of = |name: &Bytes| if reports { client.node.pubsub.subscribers_count(kind, name) } else { 0 };
    let count = |name: &Bytes| [Frame::Bulk(name.clone()), Frame::count(count_of(name))];
    Ok(Action::Reply(Frame::Array(request[2..].iter().flat_map(count).collect())))
}
