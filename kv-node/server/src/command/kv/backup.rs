//! The commands behind `kv-node backup`. A client begins a backup, and then asks for its bytes,
//! piece by piece. The node reads them from a view of its state, so neither the client nor the
//! number of pairs delays other requests.
//!
//! A backup has the users only if the client asks for them, and has the permission for `ACL LIST`.

use std::sync::Arc;

use bytes::Bytes;
use kv_node_rdb::write::Dialect;
use kv_node_resp::Frame;
use kv_repl::ReadError;
use kv_repl::health::Obstacle;
use kv_store::backup::Backup;
use kv_store::unstable::{ReadViewExt, backup_with_mark, backup_without_system_keys};
use kv_store::{Index, ReadView};
use tracing::info;

use super::admin::OWN;
use crate::command::Action;
use crate::command::args::Arguments;
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Handling};
use crate::command::table::Command;
use crate::export::backups::{BACKUPS_COUNT_MAX, Failure, OpenBackup};
use crate::node::Node;
use crate::node::client::Client;
use crate::replication::{errors, settings};
use crate::shards::common::items::user_stamps_prefix;
use crate::users::acl;
use crate::users::login::Login;

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "kv.backup",
        reach: Reach::AllValues,
        arity: -1,
        summary: "Starts a backup of all acknowledged writes or, with STALE, of this node's local state.",
        arguments: &[
            Argument::word("stale", "STALE").optional(),
            Argument::one_of(
                "format",
                &[
                    Argument::word("withusers", "WITHUSERS"),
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
        complexity: "O(bytes returned)",
        summary: "Returns the next chunk of this connection's backup, or nil at the end.",
        run: next,
        ..OWN
    },
];

/// What a client has asked for.
enum Form {
    WithoutUsers,
    /// With the login that needs the permission to read them.
    WithUsers(Login),
    Rdb(Dialect),
}

fn begin(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let mut options = Arguments::new(&request[1..]);
    let may_be_stale = options.accept("STALE");
    let formats = [("RDB", Dialect::Redis), ("REDIS8RDB", Dialect::Redis8), ("VALKEYRDB", Dialect::Valkey)];
    let form = match formats.into_iter().find(|(name, _)| options.accept(name)) {
        Some((_, dialect)) => Form::Rdb(dialect),
        None if options.accept("WITHUSERS") => Form::WithUsers(client.login.clone()),
        None => Form::WithoutUsers,
    };
    options.end()?;
    let node = Arc::clone(&client.node);
    let open = Arc::new(OpenBackup::default());
    client.backup = Some(Arc::clone(&open));
    let begin = move |node: &Arc<Node>, ready: Result<(), _>| match ready {
        Ok(()) => start(node, &open, &form),
        Err(error) => Ok(errors::read_error(&node.replication, error)),
    };
    if may_be_stale {
        return Action::report(move || begin(&node, has_data(&node)));
    }
    Action::wait(async move { begin(&node, node.backend.barrier().await.map(drop)) })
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

fn start(node: &Node, open: &Arc<OpenBackup>, form: &Form) -> Result<Frame, CommandError> {
    let Some(backup) = node.backend.backup().filter(|backup| backup.last_entry().index > Index::ZERO) else {
        return Ok(errors::read_error(&node.replication, ReadError::NoLeader));
    };
    let (backup, rdb) = match form {
        Form::WithoutUsers => (without_users(backup), None),
        Form::WithUsers(login) => {
            check_may_read_users(node, login, backup.view())?;
            (with_settings(backup, &[&settings::KEPT[..], &[acl::SETTING]].concat()), None)
        }
        Form::Rdb(dialect) => (backup, Some(*dialect)),
    };

    let last = backup.last_entry();
    let (keys, bytes) = backup.view().total_len_and_bytes();
    let fields = [("index", last.index.get()), ("term", last.term.get()), ("keys", keys), ("bytes", bytes)];
    if !open.begin(backup, rdb, Arc::clone(&node.backup_permits)) {
        let text = format!("ERR this node already has {BACKUPS_COUNT_MAX} backups in progress: retry later");
        return Ok(Frame::error(text));
    }
    info!(%last, keys, "backup started");
    Ok(Frame::Map(fields.map(|(name, value)| (Frame::text(name), Frame::count(value))).into()))
}

/// The users in the saved state decide, because those that the connection knows may be older.
fn check_may_read_users(node: &Node, login: &Login, state: &ReadView) -> Result<(), CommandError> {
    let request = ["ACL", "LIST"].map(Bytes::from);
    login.check(&node.access, &node.access.rules_of(state), &request).map_err(|error| match error {
        CommandError::Denied(reason) => CommandError::Denied(format!(
            "{reason}, which a backup with the users needs. Grant that permission, or leave the users out with \
             kv-node backup --with-users=no"
        )),
        error => error,
    })
}

fn without_users(backup: Backup) -> Backup {
    // The stamp of a user has a hash of its rules, against which a password could be guessed.
    let backup = backup_without_system_keys(backup, user_stamps_prefix());
    with_settings(backup, &settings::KEPT)
}

/// Adds these settings, and the mark if the cluster has no users.
fn with_settings(backup: Backup, names: &[&[u8]]) -> Backup {
    let backup = backup.with_settings(names);
    if backup.view().setting(acl::SETTING).is_some() {
        backup
    } else {
        backup_with_mark(backup, settings::NO_USERS_MARK)
    }
}

fn next(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let ended = || {
        CommandError::other(
            "ERR no backup in progress: start one with KV.BACKUP, and request each chunk within a minute",
        )
    };
    let open = client.backup.clone().ok_or_else(ended)?;
    let node = Arc::clone(&client.node);
    let login = client.login.clone();
    let request = request.to_vec();
    Action::wait(async move {
        // A stale backup must not wait for a leader.
        if node.backend.obstacle().is_none_or(|obstacle| obstacle == Obstacle::CatchingUp) {
            node.access.await_newest_rules().await;
        }
        login.check(&node.access, &node.access.reload_rules(), &request)?;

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
