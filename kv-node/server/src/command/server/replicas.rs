//! `ROLE`, `WAIT`, `WAITAOF` and `KV.WAITREDIS`: what other servers have of the data.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kv_node_resp::{Frame, parse_integer};
use kv_repl::Role;
use kv_repl::health::Obstacle;
use kv_repl::unstable::Backoff;
use kv_store::Index;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::clients::connections::{Connection, UNBLOCKED, Unblocked};
use crate::command::kv::admin::OWN;
use crate::command::spec::{Argument, Category, CommandError, Flags, Group, Handling, Resuming};
use crate::command::table::Command;
use crate::command::{Action, integer};
use crate::node::Node;
use crate::node::client::Client;
use crate::node::options::split_address;
use crate::replication::errors;
use crate::replication::followers::Copies;
use crate::replication::peers::{is_online, linked_leader};

/// Pauses between two looks at the logs of the other nodes. Most have a write a moment after the
/// majority has it.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

const BLOCKING: Command = Command {
    categories: Some(&[Category::Connection]),
    flags: Flags::BLOCKING,
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "wait",
        arity: 3,
        resuming: Some(Resuming::Alone),
        since: "3.0.0",
        summary: "Waits until the given number of followers have all earlier writes on disk, and returns how many do.",
        arguments: &[Argument::integer("numreplicas"), Argument::integer("timeout")],
        run: |client, request| {
            let wanted = Copies { is_here: false, followers_count: at_least_zero(integer(&request[1])?) };
            wait(client, wanted, timeout(&request[2])?, |copies| Frame::count(copies.followers_count))
        },
        ..BLOCKING
    },
    Command {
        name: "waitaof",
        arity: 4,
        resuming: Some(Resuming::Alone),
        since: "7.2.0",
        summary: "Like WAIT, but for both this node and the followers; returns both counts.",
        arguments: &[Argument::integer("numlocal"), Argument::integer("numreplicas"), Argument::integer("timeout")],
        run: wait_aof,
        ..BLOCKING
    },
    Command {
        name: "kv.waitredis",
        arity: 3,
        flags: OWN.flags.union(Flags::BLOCKING),
        summary: "Waits until the given number of this node's Redis replicas have all acknowledged writes.",
        arguments: &[Argument::integer("numreplicas"), Argument::integer("timeout")],
        run: wait_for_redis,
        ..OWN
    },
    Command {
        name: "role",
        handling: Handling::NOT_IN_SCRIPTS,
        categories: Some(&[Category::Admin, Category::Dangerous]),
        flags: Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::FAST),
        group: Group::Server,
        resuming: Some(Resuming::Alone),
        since: "2.8.12",
        summary: "Returns this node's role, with its followers or its leader.",
        run: role,
        ..Command::DEFAULT
    },
];

fn at_least_zero(count: i64) -> usize {
    usize::try_from(count).unwrap_or(0)
}

/// When to give up; `None` for never.
fn timeout(argument: &[u8]) -> Result<Option<Instant>, CommandError> {
    let timeout_ms =
        parse_integer(argument).ok_or(CommandError::other("ERR timeout is not an integer or out of range"))?;
    let timeout_ms = u64::try_from(timeout_ms).map_err(|_| CommandError::other("ERR timeout is negative"))?;
    let until = Instant::now().checked_add(Duration::from_millis(timeout_ms));
    let until = until.ok_or(CommandError::other("ERR timeout is out of range"))?;
    Ok((timeout_ms > 0).then_some(until))
}

fn wait_aof(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let is_here = match integer(&request[1])? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::other("ERR value is out of range, value must between 0 and 1")),
    };
    let followers_count = usize::try_from(integer(&request[2])?)
        .map_err(|_| CommandError::other("ERR value is out of range, must be positive"))?;
    wait(client, Copies { is_here, followers_count }, timeout(&request[3])?, |copies| {
        Frame::Array(vec![Frame::Integer(copies.is_here.into()), Frame::count(copies.followers_count)])
    })
}

/// Waits until the wanted nodes have all writes on disk that were confirmed to the client.
fn wait(
    client: &mut Client,
    wanted: Copies,
    until: Option<Instant>,
    reply: fn(Copies) -> Frame,
) -> Result<Action, CommandError> {
    if client.in_transaction_or_script {
        return Ok(Action::Reply(reply(Copies::of_applied(&client.node.backend.status()))));
    }
    let node = Arc::clone(&client.node);
    let connection = Arc::clone(&client.connection);
    Action::wait(async move {
        let mut unblocked = connection.block();
        let _timer = connection.activity.blocked_time.start();
        let mut copies = Copies { is_here: false, followers_count: 0 };
        let applied = tokio::select! {
            biased;
            applied = within(until, apply_own_writes(&node, &connection)) => applied,
            how = &mut unblocked => return end(how, reply(copies)),
        };
        let Some(last) = applied else { return Ok(reply(copies)) };

        let mut backoff = PAUSES;
        loop {
            let counted = tokio::select! {
                counted = within(until, node.replication.copies(last)) => counted,
                how = &mut unblocked => return end(how, reply(copies)),
            };
            copies = counted.unwrap_or(copies);
            let has_all = copies.is_here >= wanted.is_here && copies.followers_count >= wanted.followers_count;
            let next = Instant::now() + backoff.advance();
            if has_all || until.is_some_and(|until| until <= Instant::now()) {
                return Ok(reply(copies));
            }
            tokio::select! {
                () = sleep_until(until.map_or(next, |until| until.min(next))) => {}
                how = &mut unblocked => return end(how, reply(copies)),
            }
        }
    })
}

/// Returns this node's last applied entry, once that is at or after all writes of a connection.
async fn apply_own_writes(node: &Node, connection: &Connection) -> Index {
    let has_remote_writes = &connection.activity.has_remote_writes;
    // A node that is cut off cannot catch up. It counts only the quorum that every write has.
    if has_remote_writes.load(Relaxed) && node.backend.obstacle() != Some(Obstacle::NoLeader) {
        let barrier = node.backend.barrier().await;
        has_remote_writes.store(barrier.is_err(), Relaxed);
    }
    node.backend.status().applied
}

/// Unlike `WAIT`, it covers the writes of all clients, through whichever node.
fn wait_for_redis(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let wanted = at_least_zero(integer(&request[1])?);
    let until = timeout(&request[2])?;
    let node = Arc::clone(&client.node);
    let connection = Arc::clone(&client.connection);
    Action::wait(async move {
        let last = match node.backend.barrier().await {
            Ok(last) => last,
            Err(error) => return Ok(errors::read_error(&node.replication, error)),
        };
        let mut unblocked = connection.block();
        let _timer = connection.activity.blocked_time.start();
        loop {
            let advanced = node.replicas.advanced.notified();
            let count = node.replicas.count_at(last);
            if count >= wanted || until.is_some_and(|until| until <= Instant::now()) {
                return Ok(Frame::count(count));
            }
            tokio::select! {
                _ = within(until, advanced) => {}
                how = &mut unblocked => return end(how, Frame::count(count)),
            }
        }
    })
}

/// The result, if it comes in time.
async fn within<T>(until: Option<Instant>, result: impl Future<Output = T>) -> Option<T> {
    match until {
        Some(until) => timeout_at(until, result).await.ok(),
        None => Some(result.await),
    }
}

fn end(how: Result<Unblocked, oneshot::error::RecvError>, reply: Frame) -> Result<Frame, CommandError> {
    match how {
        Ok(Unblocked::Error) => Err(CommandError::other(UNBLOCKED)),
        _ => Ok(reply),
    }
}

fn role(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let node = Arc::clone(&client.node);
    if client.connection.is_sentinel() {
        let masters = Frame::Array(vec![Frame::text(&node.options.sentinel_name)]);
        return Ok(Action::Reply(Frame::Array(vec![Frame::text("sentinel"), masters])));
    }
    Action::report(move || Ok(describe(&node)))
}

fn describe(node: &Node) -> Frame {
    let status = node.backend.status();
    let address = |id| {
        let peer = status.peers.iter().find(|peer| peer.id == id);
        split_address(peer.and_then(|peer| peer.client_address.as_deref()).unwrap_or_default())
    };
    let primary = |replicas| {
        Frame::Array(vec![Frame::text("master"), Frame::count(status.committed.get()), Frame::Array(replicas)])
    };
    if node.reports_as_primary() {
        return primary(Vec::new());
    }
    if status.role == Role::Leader {
        let online = status.peers.iter().filter(|peer| is_online(peer));
        let followers = online.filter_map(|peer| Some((peer.id, peer.durable?))).map(|(id, durable)| {
            let (host, port) = address(id);
            Frame::Array(vec![Frame::text(host), Frame::text(port.to_string()), Frame::text(durable.to_string())])
        });
        return primary(followers.collect());
    }
    let (host, port) = status.leader.map(address).unwrap_or_default();
    let link = match status.leader {
        Some(_) if linked_leader(&status).is_some() => "connected",
        Some(_) => "connecting",
        None => "connect",
    };
    Frame::Array(vec![
        Frame::text("slave"),
        Frame::text(host),
        Frame::Integer(port.into()),
        Frame::text(link),
        Frame::count(status.applied.get()),
    ])
}
