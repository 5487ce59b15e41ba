//! Plain commands and transactions that run as jobs, because their batch has a job anyway.
//!
//! The client's node handles such a request as usual, which covers `MONITOR`, tracking and
//! statistics. A read that was refused together with writes is repeated by itself, unless a write
//! behind it may have been applied. Nothing travels as a passenger on a `READONLY` connection.

use crate::command::spec::{Flags, Group, Handling, Request};

/// Marks work that could also do without the executor, and says what it would be then.
///
/// A passenger must get the reply that it would get alone. So the executor runs it only if it is
/// small and meets no limit or refusal. Otherwise the executor *returns* it: neither it nor the
/// jobs behind it are executed, and the client's node runs it as a plain request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Passenger {
    Read,
    Write,
}

impl Passenger {
    /// Most passengers among the jobs that are sent together.
    pub(crate) const COUNT_MAX: usize = 1024;
    /// Most cost of a read, in keys. Other writes wait while it runs.
    pub(crate) const COST_MAX: usize = 256;
    /// Most bytes of an op, and of a reply.
    pub(crate) const BYTES_MAX: usize = 64 << 10;
    /// Most bytes of a reply that a receipt may take into the log. Only the leader's own clients
    /// have no receipts.
    pub(crate) const LOGGED_BYTES_MAX: usize = 512;
    /// Most bytes of the replies before a passenger.
    pub(crate) const EARLIER_BYTES_MAX: usize = 1 << 20;

    /// Whether a request depends only on the data, and not on its connection or node.
    pub(crate) fn may_have(request: Request<'_>) -> bool {
        let Some(command) = request.command else { return false };
        let is_on_data = match command.group {
            Group::Transactions | Group::Scripting | Group::Connection | Group::Server | Group::Cluster => false,
            Group::Search => false,
            Group::PubSub => command.may_write(),
            // `OBJECT` tells how the clients of its node have used a key.
            _ => !command.keys.is_none() && !command.name.starts_with("object"),
        };
        is_on_data
            && !command.flags.intersects(Flags::NOSCRIPT | Flags::ADMIN)
            && !command.handling.contains(Handling::NOT_IN_SCRIPTS)
    }
}
