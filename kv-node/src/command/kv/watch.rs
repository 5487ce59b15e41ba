//! `KV.WATCH`: messages about changed keys.

use std::future::pending;

use bytes::Bytes;
use kv_repl::{KeyChange, Obstacle, Pair, ReadError, Watch};

use super::admin::{OWN, log_index};
use crate::command::table::Command;
use crate::command::{Action, catalog, check_rights};
use crate::node::client::Client;
use crate::node::errors;
use crate::resp::{Frame, Protocol};
use crate::spec::{Argument, CommandError};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "kv.watch",
    arity: -2,
    summary: "Sends a push message for each change to a key with the given prefix. Requires RESP3.",
    arguments: &[Argument::string("prefix"), Argument::integer("index").after("FROM").optional()],
    run: begin,
    ..OWN
}];

fn begin(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let seen = match &request[2..] {
        [] => None,
        [from, index] if from.eq_ignore_ascii_case(b"from") => Some(log_index(index)?),
        _ => return Err(CommandError::Syntax),
    };
    if client.protocol != Protocol::Resp3 {
        return Err(CommandError::other("ERR KV.WATCH requires RESP3: send HELLO 3 first"));
    }
    if client.node.backend.obstacle() == Some(Obstacle::Diverged) {
        return Ok(Action::Reply(errors::read_error(&client.node, ReadError::Diverged)));
    }
    let Some(mut watch) = client.node.backend.watch_prefix(&request[1]) else {
        return Err(CommandError::other("ERR this node does not support KV.WATCH"));
    };
    if let Some(seen) = seen {
        watch = watch.after(seen);
    }
    let position = watch.position();
    client.key_watch = Some(watch);
    client.watch_request = request.iter().map(|word| Bytes::copy_from_slice(word)).collect();
    Ok(Action::Reply(Frame::count(position.get())))
}

/// The message, if the user of the connection may still have it. Otherwise the watch ends.
pub(crate) fn permitted_message(client: &mut Client, message: Frame) -> Frame {
    client.node.renew_users();
    client.follow_users();
    let refusal = if client.is_locked {
        Err(CommandError::NoPassword)
    } else {
        check_rights(client, catalog().resolve(&client.watch_request))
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
pub(crate) async fn next_message(open: &mut Option<Watch>) -> Frame {
    let next = match open {
        Some(watch) => watch.next().await,
        None => pending().await,
    };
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

/// Key, value before, value after, and the version of that.
fn changed(change: KeyChange) -> Frame {
    let version = change.new.as_ref().map(|pair| Frame::Bulk(pair.version.to_string().into()));
    let value = |pair: Option<Pair>| pair.map_or(Frame::Null, |pair| Frame::Bulk(pair.value));
    let (old, new) = (value(change.old), value(change.new));
    Frame::Array(vec![Frame::Bulk(change.key), old, new, version.unwrap_or(Frame::Null)])
}
