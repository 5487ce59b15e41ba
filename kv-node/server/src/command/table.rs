//! The table of all commands. It finds the handler, checks the number of arguments, and is what
//! `COMMAND` returns, so that the documentation always matches the commands.

use std::sync::LazyLock;

use bytes::Bytes;
use kv_node_resp::Frame;

use super::collection::{blocking, field_expiry, hash, list, set, sorted_algebra, sorted_range, sorted_set};
use super::connection::{self, client};
use super::generic::{dump, expiry, keyspace, migrate, object, restore, sort};
use super::kv::{
    accept_rollback, admin, attach, backup, declare_successor, import, members, rehash, skip, start_empty, usage, watch,
};
use super::server::{acl, command_info, config, info, process, replicas, saving, sentinel, slow, sync};
use super::string::{self, bitfield, bits, conditional, lcs, numbers, put};
use super::{
    Action, Handler, cluster, function, geo, hyperloglog, json, pubsub, scripting, search, stream, transaction,
};
use crate::command::spec::keys::{Keys, Reach};
use crate::command::spec::{Catalog, CommandError, Flags, Group, Handling, Spec};
use crate::node::client::Client;

/// A row as it is written, with its handler.
pub(super) type Command = Spec<Handler>;

impl Command {
    /// The values that most rows share. A row sets only what differs.
    pub(super) const DEFAULT: Command = Command {
        number: 0,
        name: "",
        arity: 1,
        flags: Flags::empty(),
        handling: Handling::empty(),
        resuming: None,
        keys: Keys::NONE,
        reach: Reach::Keys,
        secrets: |_, _| false,
        group: Group::Generic,
        categories: None,
        tips: &[],
        summary: "",
        since: "1.0.0",
        complexity: "O(1)",
        arguments: &[],
        differs: "",
        run: container,
        subcommands: &[],
    };
}

/// All commands, by family. A new family needs a line here.
static FAMILIES: &[&[Command]] = &[
    connection::COMMANDS,
    client::COMMANDS,
    acl::COMMANDS,
    cluster::COMMANDS,
    replicas::COMMANDS,
    sync::COMMANDS,
    sentinel::COMMANDS,
    command_info::COMMANDS,
    config::COMMANDS,
    info::COMMANDS,
    process::COMMANDS,
    saving::COMMANDS,
    slow::COMMANDS,
    pubsub::COMMANDS,
    string::COMMANDS,
    put::COMMANDS,
    numbers::COMMANDS,
    conditional::COMMANDS,
    expiry::COMMANDS,
    keyspace::COMMANDS,
    object::COMMANDS,
    dump::COMMANDS,
    migrate::COMMANDS,
    restore::COMMANDS,
    bits::COMMANDS,
    bitfield::COMMANDS,
    lcs::COMMANDS,
    sort::COMMANDS,
    hash::COMMANDS,
    field_expiry::COMMANDS,
    list::COMMANDS,
    set::COMMANDS,
    sorted_set::COMMANDS,
    sorted_range::COMMANDS,
    sorted_algebra::COMMANDS,
    blocking::COMMANDS,
    stream::entries::COMMANDS,
    stream::reading::COMMANDS,
    stream::groups::COMMANDS,
    stream::settling::COMMANDS,
    stream::idempotency::COMMANDS,
    stream::info::COMMANDS,
    geo::COMMANDS,
    geo::search::COMMANDS,
    hyperloglog::COMMANDS,
    json::reads::COMMANDS,
    json::writes::COMMANDS,
    search::COMMANDS,
    admin::COMMANDS,
    attach::COMMANDS,
    backup::COMMANDS,
    import::COMMANDS,
    members::COMMANDS,
    super::kv::shards::COMMANDS,
    skip::COMMANDS,
    rehash::COMMANDS,
    usage::COMMANDS,
    start_empty::COMMANDS,
    accept_rollback::COMMANDS,
    declare_successor::COMMANDS,
    watch::COMMANDS,
    transaction::COMMANDS,
    scripting::COMMANDS,
    function::COMMANDS,
];

/// The catalog, and the handlers by number.
static TABLE: LazyLock<(Catalog, Vec<Handler>)> = LazyLock::new(|| Catalog::new(FAMILIES));

pub fn catalog() -> &'static Catalog {
    &TABLE.0
}

/// Calls the handler of a command.
pub(super) fn run(command: &Spec, client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let action = TABLE.1[usize::from(command.number)](client, request);
    if let Ok(action) = &action {
        super::far_time::check(&client.node, action)?;
    }
    action
}

/// The handler of containers. It is never called: without a subcommand the number of arguments is
/// wrong.
fn container(_: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    Err(CommandError::Syntax)
}

/// Replies to `HELP` of a container such as `CONFIG`, with a text made from the table.
pub(super) fn help(_: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    let container = catalog().find(&request[0]).ok_or_else(|| CommandError::unknown(request))?;
    let title = format!("{} <subcommand> [<arg> ...]. Subcommands are:", container.name.to_ascii_uppercase());
    let mut lines = vec![Frame::Simple(title.into())];
    for sub in container.subcommands {
        lines.push(Frame::Simple(sub.own_name().to_ascii_uppercase().into()));
        lines.push(Frame::Simple(format!("    {}", sub.summary).into()));
    }
    Ok(Action::Reply(Frame::Array(lines)))
}

/// The error of Redis for a subcommand with options that it does not have.
pub(super) fn misused_subcommand(request: &[Bytes]) -> CommandError {
    let [container, name] = [&request[0], &request[1]].map(|word| String::from_utf8_lossy(word));
    let container = container.to_uppercase();
    CommandError::other(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}

#[cfg(test)]
mod tests {
    use super::catalog;
    use crate::command::spec::Resuming;

    #[test]
    fn commands_on_data_are_resumed_and_administration_is_not() {
        for (names, expected) in [
            ("get set eval evalsha_ro fcall publish flushall ft.search json.set ping exec", Resuming::Plain),
            ("blpop bzmpop xread xreadgroup pubsub|numsub acl|help command info wait", Resuming::Alone),
            ("function|load ft.create", Resuming::Common),
            ("auth hello watch client|tracking subscribe", Resuming::Setting),
            ("acl|setuser config|set client|kill script|flush script|kill monitor psync", Resuming::Never),
            ("kv.import kv.watch migrate ft.cursor|read", Resuming::Never),
        ] {
            for name in names.split(' ') {
                let command = catalog().find_any(name.as_bytes()).unwrap_or_else(|| panic!("no {name}"));
                assert_eq!(Resuming::of_command(command), expected, "{name}");
            }
        }
        for name in crate::command::common::COMMANDS {
            let resuming = Resuming::of_command(catalog().find_any(name.as_bytes()).unwrap());
            assert!(matches!(resuming, Resuming::Common | Resuming::Never), "{name}");
        }
    }
}
