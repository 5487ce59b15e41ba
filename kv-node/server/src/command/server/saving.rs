//! `SAVE`, `BGSAVE`, `BGREWRITEAOF` and `LASTSAVE`, for checkpoints; and `MODULE`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use bytes::Bytes;
use kv_node_resp::Frame;
use tracing::warn;

use super::info::MODULES;
use crate::command::Action;
use crate::command::spec::flags::{ANY_TIME, ANY_TIME_FAST};
use crate::command::spec::{Argument, Category, CommandError, Flags, Group, Handling, Resuming};
use crate::command::table::{Command, help};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::backend::since_1970_ms;

const SAVING: Command = Command {
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING),
    group: Group::Server,
    complexity: "O(n)",
    ..Command::DEFAULT
};
const MODULE: Command = Command {
    arity: 2,
    flags: Flags::ADMIN.union(Flags::NOSCRIPT),
    group: Group::Server,
    since: "4.0.0",
    ..Command::DEFAULT
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "save",
        flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING).union(Flags::NO_MULTI),
        summary: "Writes a checkpoint on this node, and returns when it is on disk.",
        run: |client, _| {
            let node = Arc::clone(&client.node);
            Action::wait(async move { save(node).await.map(|()| Frame::OK) })
        },
        ..SAVING
    },
    Command {
        name: "bgsave",
        arity: -1,
        summary: "Starts a checkpoint on this node in the background.",
        arguments: &[Argument::word("schedule", "SCHEDULE").optional()],
        run: save_in_background,
        ..SAVING
    },
    Command {
        name: "bgrewriteaof",
        summary: "Starts a checkpoint on this node in the background, as BGSAVE does.",
        run: |client, _| Ok(start_saving(client, "Background append only file rewriting started")),
        ..SAVING
    },
    Command {
        name: "lastsave",
        flags: ANY_TIME_FAST,
        categories: Some(&[Category::Admin, Category::Dangerous]),
        tips: &["nondeterministic_output"],
        resuming: Some(Resuming::Alone),
        complexity: "O(1)",
        summary: "Returns the Unix time of the last checkpoint, in seconds.",
        run: |client, _| Ok(Action::Reply(Frame::count(last_save_s(&client.node)))),
        ..SAVING
    },
    Command {
        name: "module",
        handling: Handling::NOT_IN_SCRIPTS,
        arity: -2,
        flags: Flags::empty(),
        summary: "Exists for compatibility: modules cannot be loaded.",
        subcommands: &[
            Command {
                name: "module|list",
                handling: Handling::NOT_IN_SCRIPTS.union(Handling::ROUTINE),
                tips: &["nondeterministic_output_order"],
                resuming: Some(Resuming::Alone),
                summary: "Names the modules of Redis whose commands are built in: JSON and search.",
                run: |_, _| Ok(Action::Reply(Frame::Array(MODULES.map(module).into()))),
                ..MODULE
            },
            Command {
                name: "module|help",
                handling: Handling::NOT_IN_SCRIPTS,
                flags: ANY_TIME,
                since: "5.0.0",
                summary: "Returns this help text.",
                run: help,
                ..MODULE
            },
        ],
        ..MODULE
    },
];

fn module((name, version): (&str, i64)) -> Frame {
    Frame::map([
        ("name", Frame::text(name)),
        ("ver", Frame::Integer(version)),
        ("path", Frame::text("")),
        ("args", Frame::Array(Vec::new())),
    ])
}

/// Writes a checkpoint, also if the client disconnects meanwhile.
async fn save(node: Arc<Node>) -> Result<(), CommandError> {
    let saved = tokio::spawn(async move {
        node.counters.saves_running.fetch_add(1, Relaxed);
        let saved = node.backend.checkpoint().await;
        node.threads.gate.pass(Box::pin(async { node.files.refresh() })).await;
        node.counters.saves_running.fetch_sub(1, Relaxed);
        node.process.has_save_failed.store(saved.is_err(), Relaxed);
        saved.map_err(|error| CommandError::other(format!("ERR no checkpoint was written: {error}")))
    });
    saved.await.unwrap_or_else(|panic| Err(CommandError::other(format!("ERR {panic}")))).map(drop)
}

fn save_in_background(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if request.len() > 2 || request.get(1).is_some_and(|word| !word.eq_ignore_ascii_case(b"schedule")) {
        return Err(CommandError::Syntax);
    }
    Ok(start_saving(client, "Background saving started"))
}

fn start_saving(client: &Client, reply: &'static str) -> Action {
    let node = Arc::clone(&client.node);
    tokio::spawn(async move {
        if let Err(error) = save(node).await {
            warn!(%error, "BGSAVE failed");
        }
    });
    Action::Reply(Frame::Simple(reply.into()))
}

/// When the newest checkpoint was written; if there is none, when the node started, as in Redis.
pub(crate) fn last_save_s(node: &Node) -> u64 {
    let newest = node.files.recent(node.backend.stats().checkpoints_written).saved_at;
    let saved = newest.unwrap_or_else(|| SystemTime::now() - node.replication.uptime());
    since_1970_ms(saved) / 1000
}
