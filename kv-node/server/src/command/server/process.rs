//! Commands on the process of a node: `MONITOR`, `SHUTDOWN` and `LOLWUT`.

use bytes::Bytes;
use kv_node_resp::Frame;

use crate::clients::monitors::Monitor;
use crate::command::action::SessionAction;
use crate::command::args::Arguments;
use crate::command::spec::flags::{ADMIN_OUTSIDE, READ_FAST};
use crate::command::spec::keys::Reach;
use crate::command::spec::{Argument, CommandError, Flags, Group};
use crate::command::table::Command;
use crate::command::{Action, not_allowed};
use crate::node::client::Client;
use crate::{REDIS_VERSION, SERVER_NAME};

const SERVER: Command = Command { flags: ADMIN_OUTSIDE, group: Group::Server, ..Command::DEFAULT };

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "monitor",
        reach: Reach::AllValues,
        summary: "Streams the requests that this node receives.",
        differs: "A line is cut after 1 MiB. Its user needs read access to all keys, because the lines show them.",
        run: monitor,
        ..SERVER
    },
    Command {
        name: "shutdown",
        arity: -1,
        flags: ADMIN_OUTSIDE.union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
        summary: "Stops this node gracefully.",
        arguments: &[
            Argument::one_of("save-selector", &[Argument::word("nosave", "NOSAVE"), Argument::word("save", "SAVE")])
                .optional(),
            Argument::word("now", "NOW").optional(),
            Argument::word("force", "FORCE").optional(),
            Argument::word("failover", "FAILOVER").optional(),
            Argument::word("abort", "ABORT").optional(),
        ],
        differs: "Stops this node as SIGTERM does; the connection closes before the process exits. The options have \
                  no effect, because every acknowledged write is on disk, and a leader always hands over. It \
                  cannot be aborted.",
        run: shut_down,
        ..SERVER
    },
    Command {
        name: "lolwut",
        arity: -1,
        flags: READ_FAST,
        since: "5.0.0",
        summary: "Returns the version.",
        arguments: &[Argument::integer("version").after("VERSION").optional()],
        run: |_, _| {
            let version = env!("CARGO_PKG_VERSION");
            Ok(Action::Reply(Frame::verbatim(format!("{SERVER_NAME} {version}, Redis ver. {REDIS_VERSION}\n"))))
        },
        ..SERVER
    },
];

fn monitor(client: &mut Client, _: &[Bytes]) -> Result<Action, CommandError> {
    if client.in_transaction_or_script {
        return Err(CommandError::other("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    client.monitor.get_or_insert_with(|| Monitor::begin(&client.node.monitors, &client.connection));
    Ok(Action::Reply(Frame::OK))
}

fn shut_down(client: &mut Client, request: &[Bytes]) -> Result<Action, CommandError> {
    if client.in_transaction_or_script {
        return Ok(Action::Reply(not_allowed()));
    }
    let mut options = Arguments::new(&request[1..]);
    let mut flags = [false; 6];
    let words = ["SAVE", "NOSAVE", "NOW", "FORCE", "FAILOVER", "ABORT"];
    while let Some(place) = words.iter().position(|word| options.accept(word)) {
        flags[place] = true;
    }
    options.end()?;
    match flags {
        [false, false, false, false, false, true] => return Err(CommandError::other("ERR No shutdown in progress.")),
        [true, true, ..] | [.., true] => return Err(CommandError::Syntax),
        _ => {}
    }
    let shutdown = client.node.process.shutdown.get();
    let shutdown = shutdown.ok_or(CommandError::other("ERR only the program that embeds this node can stop it"))?;
    shutdown.cancel();
    // Clients take a connection that closes without a reply for success.
    Ok(Action::Session(SessionAction::Close(Frame::Several(Vec::new()))))
}
