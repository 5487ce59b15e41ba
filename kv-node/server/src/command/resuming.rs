//! How the client of a proxy goes on if it loses its node during a request.
//!
//! Commands on data need no entry here: their reads and writes take the ways of a batch, which are
//! resumable. Any other command is [`Never`](Resuming::Never) resumed until a list here names it.

use std::sync::LazyLock;

use kv_node_resp::Frame;

use super::catalog;
use crate::spec::{Flags, Request, Spec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resuming {
    /// It shares a batch with others. The next leader handles it again, and then takes its reply
    /// from a receipt, drops it, or runs it.
    Plain,
    /// It is a batch of its own, because it waits or reports on the node. It runs again unless it
    /// has a receipt.
    Alone,
    /// The same, and it changes the state of the connection.
    Setting,
    /// It has effects without a receipt. If its reply is lost, the connection is closed.
    Never,
}

/// They have no effect but on those parts of the state that each token checks for changes.
const PLAIN: &str = "ping echo select multi exec discard unwatch client|caching client|id client|getname time \
    script|load script|exists script|show function|list function|dump";
const ALONE: &str = "acl|whoami acl|users acl|list acl|getuser acl|cat acl|dryrun acl|genpass asking client|info \
    client|list client|getredir client|trackinginfo command config|get function|stats info lastsave latency|latest \
    latency|history latency|histogram latency|doctor memory|stats memory|doctor module|list quit role \
    script|debug slowlog|get slowlog|len wait waitaof kv.status";
const SETTINGS: &str = "auth hello reset watch readonly readwrite client|setname client|setinfo client|capa \
    client|reply client|no-evict client|no-touch client|tracking subscribe unsubscribe psubscribe punsubscribe \
    ssubscribe sunsubscribe";
/// Commands on data that also use another server, or a cursor that only this node has.
const NEVER: &str = "migrate ft.cursor|read ft.cursor|del";

/// By the number of the command.
static TABLE: LazyLock<Vec<Resuming>> =
    LazyLock::new(|| catalog().by_number().iter().map(|command| Resuming::of_command(command)).collect());

impl Resuming {
    pub(crate) fn of(request: Request<'_>) -> Resuming {
        // An unknown command only gets an error.
        request.command.map_or(Resuming::Plain, |command| TABLE[usize::from(command.number)])
    }

    fn of_command(command: &Spec) -> Resuming {
        let is_among = |names: &str| names.split_whitespace().any(|name| name == command.name);
        let is_on_data = (command.may_write() || command.flags.contains(Flags::READONLY))
            && !command.flags.contains(Flags::ADMIN)
            && !is_among(NEVER);
        let only_reports = command.own_name() == "help"
            || !command.subcommands.is_empty()
            || ["command|", "cluster|", "pubsub|"].iter().any(|family| command.name.starts_with(family));

        match is_on_data {
            _ if is_among(SETTINGS) => Resuming::Setting,
            true if command.flags.contains(Flags::BLOCKING) => Resuming::Alone,
            true => Resuming::Plain,
            false if is_among(PLAIN) => Resuming::Plain,
            false if is_among(ALONE) || only_reports => Resuming::Alone,
            false => Resuming::Never,
        }
    }

    /// Whether this reply of a blocking command's job says that it has found nothing. The job may
    /// still have written, and so have a receipt, but the client goes on waiting.
    pub(crate) fn is_empty_attempt(reply: &Frame) -> bool {
        match reply {
            Frame::Encoded(reply) => matches!(&reply[..], b"*-1\r\n" | b"$-1\r\n" | b"_\r\n"),
            reply => matches!(reply, Frame::Null | Frame::NullArray),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_name_commands_and_administration_is_never_resumed() {
        let of = |name: &str| {
            Resuming::of_command(catalog().find_any(name.as_bytes()).unwrap_or_else(|| panic!("no {name}")))
        };
        for (names, expected) in [
            (PLAIN, Resuming::Plain),
            (
                "get set eval evalsha_ro fcall publish flushall function|load ft.create ft.search json.set",
                Resuming::Plain,
            ),
            (ALONE, Resuming::Alone),
            ("blpop bzmpop xread xreadgroup pubsub|numsub acl|help", Resuming::Alone),
            (SETTINGS, Resuming::Setting),
            (NEVER, Resuming::Never),
            (
                "acl|setuser config|set client|kill script|flush script|kill monitor psync kv.import kv.watch",
                Resuming::Never,
            ),
        ] {
            for name in names.split_whitespace() {
                assert_eq!(of(name), expected, "{name}");
            }
        }
    }
}
