//! The lines of the [audit log](crate::monitor::audit) that wait for the reply to a request.
//!
//! They are made when the request is first handled, on the node of its client. Whatever handles it
//! again, here or on the leader, makes none.

use kv_node_resp::{Frame, FrameExt, parse_integer};
use kv_store::Space;

use crate::clients::transaction::Transaction;
use crate::command::spec::{Handling, Request};
use crate::monitor::audit::{AuditLine, Caller, Outcome, Via};
use crate::node::client::Client;

pub(super) enum Audited {
    Request(AuditLine),
    /// The lines of `EXEC`, each with the position of its request in the transaction.
    Transaction(Vec<(usize, AuditLine)>),
}

impl Audited {
    /// The lines of the client's next request, if it has any.
    #[inline]
    pub(super) fn of(client: &mut Client, request: Request<'_>) -> Option<Box<Audited>> {
        if !request.command?.handling.intersects(Handling::AUDITED | Handling::RUNS_QUEUED) {
            return None;
        }

        let Some(open) = &mut client.transaction else { return Audited::of_request(client, request) };
        if !request.has_handling(Handling::RUNS_QUEUED) {
            open.is_audited = true;
            return None;
        }
        let open = client.transaction.as_ref().filter(|open| open.is_audited && !open.is_refused)?;
        Some(Audited::of_transaction(client, open))
    }

    #[cold]
    fn of_request(client: &Client, request: Request<'_>) -> Option<Box<Audited>> {
        let line = AuditLine::of(request, || caller(client, Via::Request))?;
        Some(Box::new(Audited::Request(line)))
    }

    #[cold]
    fn of_transaction(client: &Client, transaction: &Transaction) -> Box<Audited> {
        let mut caller = caller(client, Via::Transaction);
        let mut lines = Vec::new();
        for (position, request) in transaction.requests.iter().enumerate() {
            if let [name, number] = &request[..]
                && name.eq_ignore_ascii_case(b"select")
                && let Some(number) = parse_integer(number).and_then(|number| u32::try_from(number).ok())
                && number < client.node.databases_count()
            {
                caller.database = Space::new(number);
            }

            let line = AuditLine::of(client.node.catalog.resolve(request), || caller.clone());
            lines.extend(line.map(|line| (position, line)));
        }
        Box::new(Audited::Transaction(lines))
    }

    /// Writes the lines.
    #[cold]
    pub(super) fn end(self, reply: &Frame) {
        match self {
            Audited::Request(line) => line.write(Outcome::of(reply)),
            Audited::Transaction(lines) => {
                let replies = reply.items().unwrap_or_default();
                let of_all = if reply.is_unknown() { Outcome::Unknown } else { Outcome::Aborted };
                for (position, line) in lines {
                    line.write(replies.get(position).map_or(of_all, Outcome::of));
                }
            }
        }
    }

    /// Drops the lines of a request that was refused before its handler, as for a missing
    /// permission or by a redirect. Otherwise any client could fill the log.
    #[cold]
    pub(super) fn cancel(self) {
        match self {
            Audited::Request(line) => line.cancel(),
            Audited::Transaction(lines) => lines.into_iter().for_each(|(_, line)| line.cancel()),
        }
    }
}

fn caller(client: &Client, via: Via) -> Caller {
    let address = Some(client.connection.endpoints.client.clone());
    Caller { user: client.login.user.clone(), address, database: client.database, via }
}
