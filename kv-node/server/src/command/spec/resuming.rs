//! How the client of a proxy goes on if it loses its node during a request.
//!
//! A row need not say it for a command on data: reads and writes take the ways of a batch, which
//! are resumable. Any other command is [`Never`](Resuming::Never) resumed unless its row says so.

use kv_node_resp::Frame;

use super::{Flags, Request, Spec};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resuming {
    /// It shares a batch with others. The next leader handles it again, and then takes its reply
    /// from a receipt, drops it, or runs it. It may change only those parts of the connection's
    /// state that each token checks for changes.
    Plain,
    /// It is a batch of its own, because it waits or reports on the node. It runs again unless it
    /// has a receipt.
    Alone,
    /// The same, and it changes the state of the connection.
    Setting,
    /// It changes what all shards have in common. On a divided cluster it is `Never` resumed,
    /// because no receipt says which shards have the change. Otherwise it is like `Alone`.
    Common,
    /// It has effects without a receipt. If its reply is lost, the connection is closed.
    Never,
}

impl Resuming {
    pub(crate) fn of(request: Request<'_>) -> Resuming {
        // An unknown command only gets an error.
        request.command.map_or(Resuming::Plain, Resuming::of_command)
    }

    pub(crate) fn of_command(command: &Spec) -> Resuming {
        let is_on_data =
            (command.may_write() || command.flags.contains(Flags::READONLY)) && !command.flags.contains(Flags::ADMIN);
        match command.resuming {
            Some(resuming) => resuming,
            None if is_on_data && command.flags.contains(Flags::BLOCKING) => Resuming::Alone,
            None if is_on_data => Resuming::Plain,
            // These only report.
            None if command.own_name() == "help" || !command.subcommands.is_empty() => Resuming::Alone,
            None => Resuming::Never,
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
