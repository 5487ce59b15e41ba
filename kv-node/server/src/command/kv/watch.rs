//! `KV.WATCH`: messages about changed keys.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use kv_node_resp::{Frame, Protocol};
use kv_repl::changes::KeyChange;
use kv_repl::health::Obstacle;
use kv_repl::unstable::ReplicaExt;
use kv_repl::{ReadError, Space, StoredValue};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::admin::{OWN, log_index};
use crate::command::args::Arguments;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::command::{Action, catalog, check_permissions_in};
use crate::node::client::{Client, KeyWatch};
use crate::replication::errors;

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.watch",
    handling: OWN.handling.union(Handling::ROUTINE),
    reach: Reach::Prefix,
    arity: -2,
    summary: "Sends a push message for each change to a key with the given prefix. Requires RESP3.",
    arguments: &[
        Argument::string("prefix"),
        Argument::integer("index").after("FROM").optional(),
        Argument::integer("milliseconds").after("PROGRESS").optional(),
    ],
    run: begin,
    ..OWN
}];

fn begin(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut seen = None;
    let mut progress = None;
    let mut options = Arguments::new(&request[2..]);
    while let Some(option) = options.keyword() {
        match option.upper() {
            b"FROM" => seen = Some(log_index(options.value()?)?),
            b"PROGRESS" => progress = Some(progress_interval(options.integer()?)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    if client.protocol != Protocol::Resp3 {
        return Err(CommandError::other("ERR KV.WATCH requires RESP3: send HELLO 3 first"));
    }
    if client.node.backend.obstacle() == Some(Obstacle::Diverged) {
        return Ok(Action::Reply(errors::read_error(&client.node.replication, ReadError::Diverged)));
    }
    let watch = match client.node.replication.store() {
        Some(store) => Some(store.watch_prefix_in(client.database, &request[1]).require_leader(store.write_timeout())),
        None => client.node.backend.watch_prefix(&request[1]).filter(|_| client.database == Space::ZERO),
    };
    let mut watch = watch.ok_or(CommandError::other("ERR this node does not support KV.WATCH"))?;
    if let Some(seen) = seen {
        watch = watch.after(seen);
    }
    let position = watch.position();
    let request = request.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    client.key_watch = Some(Box::new(KeyWatch { changes: watch, request, database: client.database, progress }));
    Ok(Action::Reply(Frame::count(position.get())))
}

fn progress_interval(milliseconds: i64) -> Result<Interval, CommandError> {
    let period = u32::try_from(milliseconds).ok().filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into()));
    let period = period.ok_or(CommandError::other("ERR PROGRESS must be from 1 to 4294967295 milliseconds"))?;
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Ok(interval)
}

/// The message, if the user of the connection may still have it. Otherwise the watch ends.
pub(crate) fn permitted_message(client: &mut Client, message: Frame) -> Frame {
    client.node.access.reload_rules();
    client.follow_rules();
    let refusal = match client.key_watch.as_deref() {
        _ if client.needs_auth => Err(CommandError::NoPassword),
        Some(watch) => check_permissions_in(client, catalog().resolve(&watch.request), watch.database),
        // The message says why the watch has ended.
        None => Ok(()),
    };
    match refusal {
        Ok(()) => message,
        Err(error) => {
            client.key_watch = None;
            Frame::Push(vec![Frame::text("kv.watch-end"), Frame::text(error.to_string())])
        }
    }
}

/// Waits for the next message of a connection's watch; for ever, if it has none. Cancel safe.
pub(crate) async fn next_message(open: &mut Option<Box<KeyWatch>>) -> Frame {
    let Some(KeyWatch { changes, progress, .. }) = open.as_deref_mut() else { return pending().await };
    let next = tokio::select! {
        biased;
        next = changes.next() => next,
        Some(_) = OptionFuture::from(progress.as_mut().map(Interval::tick)) => {
            return Frame::Push(vec![Frame::text("kv.watch-progress"), Frame::count(changes.position().get())]);
        }
    };
    progress.iter_mut().for_each(Interval::reset);
    match next {
        Some(Ok(update)) => {
            let changes = update.changes.into_iter().map(changed).collect();
            Frame::Push(vec![Frame::text("kv.watch"), Frame::count(update.index.get()), Frame::Array(changes)])
        }
        Some(Err(error)) => {
            *open = None;
            Frame::Push(vec![Frame::text("kv.watch-end"), Frame::Bulk(error.to_string().into())])
        }
        // The node stops, and ends the connection.
        None => pending().await,
    }
}

/// Key, value before, value after, and the version of that. A collection is an array with its type.
fn changed(change: KeyChange) -> Frame {
    let version = change.new.as_ref().map(|stored| Frame::Bulk(stored.version.to_string().into()));
    let value = |stored: Option<StoredValue>| match stored {
        None => Frame::Null,
        Some(StoredValue { kind: kv_store::Kind::String, value, .. }) => Frame::Bulk(value),
        Some(StoredValue { kind, .. }) => Frame::Array(vec![Frame::Simple(kind.name().into())]),
    };
    let old = value(change.old);
    let new = value(change.new);
    Frame::Array(vec![Frame::Bulk(change.key), old, new, version.unwrap_or(Frame::Null)])
}
