//! The commands behind `kv-node backup`. A client begins a backup, and then asks for its bytes,
//! piece by piece. The node reads them from a view of its state, so neither the client nor the
//! number of pairs delays other requests.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_rdb::write::Dialect;
use kv_node_resp::Frame;
use kv_repl::{Obstacle, ReadError};
use kv_store::Index;
use tracing::info;

use super::admin::OWN;
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::table::Command;
use crate::export::backups::{BACKUPS_COUNT_MAX, Failure, OpenBackup};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::levels::Feature;
use crate::replication::{errors, settings};
use crate::spec::keys::Reach;
use crate::spec::{Argument, CommandError, Handling};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "kv.backup",
        reach: Reach::AllValues,
        arity: -1,
        is_in_0_1_1: true,
        summary: "Starts a backup of all acknowledged writes or, with STALE, of this node's local state.",
        arguments: &[
            Argument::word("stale", "STALE").optional(),
            Argument::one_of(
                "format",
                &[
                    Argument::word("rdb", "RDB"),
                    Argument::word("redis8rdb", "REDIS8RDB"),
                    Argument::word("valkeyrdb", "VALKEYRDB"),
                ],
            )
            .optional(),
        ],
        run: begin,
        ..OWN
    },
    Command {
        name: "kv.backupnext",
        reach: Reach::AllValues,
        handling: Handling::NOT_IN_SCRIPTS.union(Handling::NEVER_WAITS).union(Handling::ROUTINE),
        is_in_0_1_1: true,
        complexity: "O(bytes returned)",
        summary: "Returns the next chunk of this connection's backup, or nil at the end.",
        run: next,
        ..OWN
    },
];

fn begin(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[1..]);
    let may_be_stale = options.accept("STALE");
    let formats = [("RDB", Dialect::Redis), ("REDIS8RDB", Dialect::Redis8), ("VALKEYRDB", Dialect::Valkey)];
    let rdb = formats.into_iter().find(|(name, _)| options.accept(name)).map(|(_, dialect)| dialect);
    options.end()?;
    let node = Arc::clone(&client.node);
    let open = Arc::new(OpenBackup::default());
    client.backup = Some(Arc::clone(&open));
    let begin = move |node: &Arc<Node>, ready: Result<(), _>| {
        ready.map_or_else(|error| errors::read_error(&node.replication, error), |()| start(node, &open, rdb))
    };
    if may_be_stale {
        return Action::report(move || Ok(begin(&node, has_data(&node))));
    }
    Action::wait(async move { Ok(begin(&node, node.backend.barrier().await.map(drop))) })
}

/// Whether the node has a state that is worth a backup, be it an old one.
fn has_data(node: &Node) -> Result<(), ReadError> {
    match node.backend.obstacle() {
        Some(Obstacle::Diverged) => Err(ReadError::Diverged),
        Some(Obstacle::Stopped) => Err(ReadError::Stopped),
        Some(Obstacle::NotFounded | Obstacle::NoData | Obstacle::Restoring | Obstacle::OtherBackup) => {
            Err(ReadError::NoLeader)
        }
        _ => Ok(()),
    }
}

fn start(node: &Node, open: &Arc<OpenBackup>, rdb: Option<Dialect>) -> Frame {
    let Some(backup) = node.backend.backup().filter(|backup| backup.last_entry().index > Index::ZERO) else {
        return errors::read_error(&node.replication, ReadError::NoLeader);
    };
    // An earlier release that may still be a member could not restore such a file.
    let backup =
        if node.replication.has(Feature::BackupSettings) { backup.with_settings(&settings::KEPT) } else { backup };
    let last = backup.last_entry();
    let (keys, bytes) = backup.view().total_len_and_bytes();
    let fields = [("index", last.index.get()), ("term", last.term.get()), ("keys", keys), ("bytes", bytes)];
    if !open.begin(backup, rdb, Arc::clone(&node.backup_permits)) {
        return Frame::error(format!("ERR this node already has {BACKUPS_COUNT_MAX} backups in progress: retry later"));
    }
    info!(%last, keys, "backup started");
    Frame::Map(fields.map(|(name, value)| (Frame::text(name), Frame::count(value))).into())
}

fn next(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    let ended = || {
        CommandError::other(
            "ERR no backup in progress: start one with KV.BACKUP, and request each chunk within a minute",
        )
    };
    let open = client.backup.clone().ok_or_else(ended)?;
    let node = Arc::clone(&client.node);
    Action::wait(async move {
        // Copies and hashes up to a few megabytes, which must not delay other clients.
        let piece = tokio::task::spawn_blocking(move || open.next_piece());
        let piece = piece.await.map_err(|error| CommandError::other(format!("ERR the backup failed: {error}")))?;
        let piece = piece.ok_or_else(ended)?.map_err(|failure| match failure {
            Failure::Corrupt(found) => {
                node.backend.report_corruption(found);
                CommandError::other(format!("ERR the backup failed: {found}. This node is reloading its data: retry"))
            }
            Failure::Rdb(error) => CommandError::other(format!("ERR the backup failed: {error}")),
        })?;
        if piece.is_empty() {
            info!("backup completed");
            return Ok(Frame::Null);
        }
        Ok(Frame::Bulk(piece))
    })
}
