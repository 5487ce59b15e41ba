//! The commands that clients can send, with one file per family.
//!
//! A handler checks the arguments and returns an [`Action`]. It never waits, and never changes the
//! replica's state itself, so the session can run many actions as one: consecutive writes become
//! one batch in the log, and consecutive reads share one barrier.

mod action;
mod args;
mod blocked;
mod cluster;
mod collection;
pub(crate) mod common;
mod connection;
mod far_time;
mod function;
mod generic;
mod geo;
mod http;
mod hyperloglog;
mod json;
mod kv;
mod pubsub;
pub(crate) mod read;
mod read_only;
mod scripting;
pub(crate) mod search;
mod server;
mod shared_collections;
pub(crate) mod slots;
pub(crate) mod spec;
mod stream;
mod string;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod transaction;

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use kv_node_lua::Digest;
use kv_node_resp::{Code, Effect, Frame, parse_integer};
use kv_store::unstable::ReadViewExt;
use kv_store::{ReadView, Space};

use self::generic::keyspace::database;
use crate::clients::list::connection_line;
use crate::clients::pause::Paused;
use crate::command::spec::{CommandError, Flags, Group, Handling, Request, Spec};
use crate::node::client::Client;
use crate::node::startup::rollback::Guard;
use crate::proxy::planning;
use crate::replication::errors;
use crate::replication::staleness::Staleness;
use crate::users::acl::Context;

pub(crate) use self::action::{Action, Derive, MakeReply, Peer, Report, Scope, SessionAction, Write};
pub(crate) use self::function::Libraries;
pub use self::kv::import::hold_clock;
pub(crate) use self::kv::watch::{next_message, permitted_message};
pub(crate) use self::pubsub::{
    Subscribed, ends_subscriptions, is_confirmed_by_mail, listening_check, may_listen, may_subscribe,
    publish_subscriptions, restore_subscriptions,
};
pub(crate) use self::read::{CountedView, LONG, LoggedRead, QUICK_COST_MAX, Read};
pub(crate) use self::scripting::{NOT_IN_SCRIPT, check_in_script, with_loaded_script};
pub(crate) use self::shared_collections::SharedCollections;
pub use self::table::catalog;
pub(crate) use self::transaction::{Executed, TransactionStep, not_allowed};
pub(crate) use kv_node_util::memory::process_memory_bytes;

/// The longest value of Redis. A command that asks for more is a mistake of the client.
const REDIS_VALUE_BYTES_MAX: usize = 512 << 20;

type Handler = fn(&mut Client, &[Bytes]) -> Result<Action, CommandError>;

/// What has become of a request.
pub(crate) struct Handled {
    pub(crate) action: Result<Action, CommandError>,
    /// The number of the command whose handler has run; `None` if the request was refused or
    /// queued.
    pub(crate) command: Option<u16>,
    /// Whether the request is a script whose reads the client tracks.
    pub(crate) has_tracked_script: bool,
}

impl Handled {
    fn without_handler(action: Result<Action, CommandError>) -> Handled {
        Handled { action, command: None, has_tracked_script: false }
    }
}

/// Handles a request as it comes from a client: one of a Redis Cluster may have to send it to
/// another node.
pub(crate) fn receive(client: &mut Client, request: Request<'_>) -> Handled {
    if client.needs_auth {
        return receive_locked(client, request);
    }
    match cluster::redirect(client, request) {
        // The other node would refuse it as well.
        Some(error) if !is_refused(client, request) => {
            client.transaction.iter_mut().for_each(|transaction| transaction.is_refused = true);
            Handled::without_handler(Err(error))
        }
        _ => dispatch(client, request),
    }
}

/// Whether a request will be refused, as its user may not send it or has the wrong password. This
/// node may not know the newest users yet.
pub(crate) fn is_refused(client: &Client, request: Request<'_>) -> bool {
    if let Some((user, password)) = connection::login_of(request.args) {
        // `AUTH password` is an error if the user `default` needs none.
        let needs_none = request.args.len() == 2 && client.node.access.accepts_anyone(&client.rules);
        return needs_none || !client.node.access.accepts_password(&client.rules, user, password);
    }
    let is_denied =
        |command| client.rules.check(&client.login.user, command, request.args, client.next_database()).is_err();
    !client.needs_auth && client.has_acl() && request.command.is_some_and(is_denied)
}

/// Whether a client may send a request before the node knows whether it will serve it: the request
/// asks how the node is, or is about the connection alone.
pub(crate) fn is_for_anyone(request: Request<'_>) -> bool {
    request.command.is_some_and(is_about_node)
}

pub(crate) fn is_login(request: Request<'_>) -> bool {
    connection::login_of(request.args).is_some()
}

fn is_about_node(command: &Spec) -> bool {
    let is_closed = command.flags.contains(Flags::ADMIN)
        || command.handling.contains(Handling::AWAITS_MESSAGES)
        || matches!(command.group, Group::PubSub | Group::Transactions);
    command.handling.contains(Handling::ABOUT_NODE) || command.flags.contains(Flags::LOADING) && !is_closed
}

/// Whether a request has to wait until the permissions of its user are certain, although it is
/// neither a read nor a write. Commands about the node itself do not wait, nor does the rest of a
/// backup. Changes of the members see to it themselves.
pub(crate) fn waits_for_permissions(client: &Client, request: Request<'_>) -> bool {
    request.command.is_some_and(|command| {
        let needs_permissions = client.has_acl() || command.flags.contains(Flags::ADMIN);
        let never_waits = command.handling.contains(Handling::NEVER_WAITS);
        needs_permissions && !command.flags.contains(Flags::LOADING) && !never_waits
    })
}

/// An error if the user of the connection may not send this request.
pub(crate) fn check_permissions(client: &Client, request: Request<'_>) -> Result<(), CommandError> {
    check_permissions_in(client, request, client.next_database())
}

/// The same, as if the connection had selected this database.
fn check_permissions_in(client: &Client, request: Request<'_>, database: Space) -> Result<(), CommandError> {
    let command = request.known()?;
    if !client.has_acl() || planning::needs_no_check(client, command) {
        return Ok(());
    }
    let user = &client.login.user;
    client.rules.check(user, command, request.args, database).map_err(|denied| {
        let is_queued = client.transaction.is_some() || client.in_transaction_or_script;
        let context = if is_queued { Context::Transaction } else { Context::TopLevel };
        client.node.access.refusals.note(&denied, context, user, connection_line(catalog(), &client.connection));
        CommandError::Denied(denied.text(user))
    })
}

/// Whether the user of the connection may send a request. Nothing is noted. `None` if there is no
/// such command.
pub(crate) fn may_send(client: &Client, request: Request<'_>) -> Option<bool> {
    let command = request.command?;
    Some(
        !client.has_acl()
            || client.rules.check(&client.login.user, command, request.args, client.next_database()).is_ok(),
    )
}

/// An error if the user may not run this script. Clients have sent it by its text or by its name,
/// and the right to either will do, also if it is the right to this script only.
pub(crate) fn check_permissions_to_script(client: &Client, request: Request<'_>) -> Result<(), CommandError> {
    if !client.has_acl() {
        return Ok(());
    }

    let by_name =
        request.args[0].to_ascii_lowercase().iter().position(|byte| *byte == b'_').map_or("evalsha", |_| "evalsha_ro");
    let by_name = catalog().find(by_name.as_bytes()).ok_or(CommandError::Syntax)?;
    let may = |request: &[Bytes]| client.rules.check(&client.login.user, by_name, request, client.database).is_ok();
    let with_name = || {
        let mut request = request.args.to_vec();
        request[1] = Digest::of(&request[1]).to_string().into();
        request
    };
    if may(request.args) || may(&with_name()) { Ok(()) } else { check_permissions(client, request) }
}

/// The same for a request of a script. An error has the text that the script gets.
pub(crate) fn check_permissions_in_script(client: &Client, request: Request<'_>) -> Result<(), String> {
    let Some(command) = request.command else { return Ok(()) };
    if !client.has_acl() {
        return Ok(());
    }
    let user = &client.login.user;
    client.rules.check(user, command, request.args, client.database).map_err(|denied| {
        client.node.access.refusals.note(
            &denied,
            Context::Script,
            user,
            connection_line(catalog(), &client.connection),
        );
        denied.text_in_script(user)
    })
}

/// Handles a request of a client that has not given the password.
fn receive_locked(client: &mut Client, request: Request<'_>) -> Handled {
    let is_open = |command: &Spec| command.flags.contains(Flags::NO_AUTH);
    if http::is_http(&request.args[0]) || request.command.is_some_and(is_open) {
        dispatch(client, request)
    } else {
        Handled::without_handler(Err(CommandError::NoPassword))
    }
}

/// Why the handler of a request refuses it, whatever the state of the node is.
pub fn syntax_error(client: &mut Client, request: Request<'_>) -> Option<Frame> {
    let action = request.known().and_then(|command| match command.accepts(request.args.len()) {
        true => table::run(command, client, request.args),
        false => Err(CommandError::Arity(command.name)),
    });
    // Some commands look at their keys before their options, as in Redis.
    let state = ReadView::of_pairs(0, []);
    let node = &client.node;
    let late = match action {
        Err(error) => return Some(error.into_frame()),
        Ok(Action::Reply(reply)) => reply,
        Ok(Action::Read(read)) => read.run(&CountedView::new(&state, node)),
        Ok(Action::Derive(derive)) => {
            let derived = (derive.write)(derive.read.run(&CountedView::new(&state, node)));
            derived.map_or_else(CommandError::into_frame, |(_, reply)| reply)
        }
        Ok(_) => return None,
    };
    Some(late).filter(|reply| *reply == CommandError::Syntax.into_frame())
}

/// Finds the command of a request, which has at least one item, and calls its handler.
pub(crate) fn dispatch(client: &mut Client, request: Request<'_>) -> Handled {
    if http::is_http(&request.args[0]) {
        return Handled::without_handler(Ok(http::refuse(client)));
    }
    let checked =
        check(client, request).and_then(|command| slots::check(client, command, request.args).map(|()| command));
    let command = match checked {
        Ok(command) => command,
        Err(error @ CommandError::Denied(_))
            if client.transaction.is_some() && request.has_handling(Handling::RUNS_QUEUED) =>
        {
            (client.transaction, client.watched) = Default::default();
            return Handled::without_handler(Ok(Action::Reply(errors::aborted(error.into_frame()))));
        }
        Err(error) => {
            client.transaction.iter_mut().for_each(|transaction| transaction.is_refused = true);
            return Handled::without_handler(Err(error));
        }
    };
    let selected = match request.args {
        [_, number] if client.transaction.is_some() && command.name == "select" => database(client, number).ok(),
        _ => None,
    };
    match &mut client.transaction {
        Some(transaction) if !command.handling.contains(Handling::AT_ONCE) => {
            if let Err(error) = transaction.queue(request.args, command) {
                return Handled::without_handler(Err(error));
            }
            transaction.selected = selected.or(transaction.selected);
            Handled::without_handler(Ok(Action::Reply(Frame::Simple("QUEUED".into()))))
        }
        _ => {
            let has_tracked_script =
                client.tracking.is_some() && connection::tracking::note_request(client, command, request);
            // A client without an id repeats a request that was counted, unless it runs a script.
            if client.node.eviction.uses.are_wanted(client.database) && (client.id() != 0 || client.in_script) {
                note_use(client, command, request);
            }
            let action = table::run(command, client, request.args);
            // A client without an id repeats a request that was shown already.
            if client.node.monitors.has_any() && client.id() != 0 {
                client.node.monitors.show(client.database, &client.connection.endpoints.client, request);
            }
            if client.tracking.is_some() {
                connection::tracking::end_exception(client, command);
            }
            let is_elsewhere =
                client.database != Space::ZERO && command.flags.intersects(Flags::WRITE | Flags::READONLY);
            let action = if is_elsewhere { action.map(|action| action.in_database(client.database)) } else { action };
            Handled { action, command: Some(command.number), has_tracked_script }
        }
    }
}

/// Counts a request as a use of its keys, for eviction. Asking about a key does not use it.
fn note_use(client: &Client, command: &Spec, request: Request<'_>) {
    if command.name == "touch" || !command.handling.contains(Handling::NO_TOUCH) && touches_keys(client) {
        client.node.eviction.uses.note(client.database, &request.keys().unwrap_or_default());
    }
}

/// Whether the keys that this client reads and writes count as used.
fn touches_keys(client: &Client) -> bool {
    client.node.eviction.uses.are_wanted(client.database) && !client.connection.activity.touches_nothing.load(Relaxed)
}

/// The command of a request, if the request is valid and the node can run it now.
fn check(client: &Client, request: Request<'_>) -> Result<&'static Spec, CommandError> {
    let command = request.known()?;
    if client.connection.is_sentinel() && !server::sentinel::has_command(command) {
        return Err(CommandError::unknown(request.args));
    }
    client.connection.activity.command.store(command.number, Relaxed);
    if !command.accepts(request.args.len()) {
        return Err(CommandError::Arity(command.name));
    }
    if planning::needs_no_check(client, command) {
        return Ok(command);
    }
    check_permissions(client, request)?;
    cluster::check(&client.node, command)?;
    if client.node.options.is_read_only && !read_only::allows(command) {
        return Err(CommandError::other("READONLY You can't write against a read only replica."));
    }
    if client.node.backend.is_loading() && !command.flags.contains(Flags::LOADING) {
        return Err(CommandError::loading());
    }
    // The commands of a refused `MULTI` would run one by one. They are refused themselves.
    let is_bracket = command.group == Group::Transactions && command.keys.is_none();
    if client.admission_pending && !is_about_node(command) && !is_bracket {
        return Err(CommandError::Refused(errors::obstacle(&client.node.replication)));
    }
    if client.node.replication.holds_clients() && is_held_back(client, command, request.args) {
        let effect = if command.may_write() { Effect::NotWritten } else { Effect::NotRead };
        return Err(CommandError::Refused(errors::obstacle(&client.node.replication).with(effect)));
    }
    let backend = &client.node.backend;
    if backend.is_short_of_disk() && command.flags.contains(Flags::DENYOOM) {
        let reason = if backend.is_cluster_short_of_disk() {
            "no quorum has free disk space, so the cluster accepts only commands that remove data: free disk space"
        } else {
            "this node's disk is full, so it accepts only commands that remove data: free disk space, or use \
             another node"
        };
        return Err(CommandError::NotReady(Code::DiskFull.because(reason).with(Effect::NotWritten)));
    }
    pubsub::check(client, command)?;
    Ok(command)
}

/// Whether a request has to wait while its node holds clients back.
pub(crate) fn is_held_back(client: &Client, command: &Spec, args: &[Bytes]) -> bool {
    let replication = &client.node.replication;
    // The look at the archive and the rise to the floor need a quorum. These must work without one.
    let is_stale_backup = command.name == "kv.backup" && args.iter().any(|word| word.eq_ignore_ascii_case(b"stale"));
    let is_stale_read = client.staleness() == Staleness::Any && !command.may_write() && !replication.is_below_floor();
    let awaits_quorum = !replication.is_bootstrapping() && replication.rollback_guard() != Guard::Held;
    needs_bootstrap(client, command) && !(awaits_quorum && (is_stale_backup || is_stale_read))
}

/// Whether a request needs the level and the settings of a new cluster. That of a job, whose client
/// has no id, comes from a node that has them.
fn needs_bootstrap(client: &Client, command: &Spec) -> bool {
    // A copy of a cluster that has lost its data would replace a good backup, or empty a replica.
    let copies_data = matches!(command.name, "kv.backup" | "sync" | "psync");
    client.id() != 0 && (slots::uses_data(command) || command.group == Group::Scripting || copies_data)
}

/// Whether a request has to wait while these are paused. Most commands about clients do not, so
/// that a pause can be ended.
pub(crate) fn is_paused(client: &Client, request: Request<'_>, paused: Paused) -> bool {
    let Some(command) = request.command else { return false };
    match paused {
        Paused::Everything => !command.handling.contains(Handling::NOT_PAUSED),
        Paused::Writes if client.transaction.is_none() => {
            command.may_write()
                && command.accepts(request.args.len())
                && !scripting::declares_no_writes(&client.node, command, request.args)
        }
        Paused::Writes => {
            command.handling.contains(Handling::RUNS_QUEUED)
                && client.transaction.as_ref().is_some_and(|open| open.writes)
        }
    }
}

fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_integer(argument).ok_or(CommandError::NotAnInteger)
}
